# SPDX-License-Identifier: GPL-3.0-or-later
"""The events of `./dev bench programs`. Each first brings the cluster into the state that it needs."""

from __future__ import annotations

import socket
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Final

from ctdbpy.lab import wait_until
from ctdbpy.lab.bed import Bed
from ctdbpy.waiting import attempts

#: By flavour: lines of shell for the node that they concern.
_DRAIN: Final = {"ctdbpy": "ctdbctl node drain --yes", "debian": "ctdb disable; ctdb stop"}
_RESUME: Final = {"ctdbpy": "ctdbctl node resume", "debian": "ctdb continue; ctdb enable"}
_MOVE: Final = {"ctdbpy": "ctdbctl ip move", "debian": "ctdb moveip"}
_CALM_S: Final = 10.0
#: A failback that has not come this long after its node is healthy waits for the clients.
_FAILBACK_S: Final = 15.0
#: With ctdbd, CephFS keeps a lost node's session for up to 300 s.
_TIMEOUT_S: Final = 420.0
_POLL_S: Final = 0.25


class Scene:
    """A bed whose first address the events hit. The other client that runs programs uses the second."""

    def __init__(self, bed: Bed, ports: Sequence[int]) -> None:
        self._bed = bed
        self._ports = ports
        self._drained = ""
        self.forget()

    def forget(self) -> None:
        """Begin to note what the next event does."""
        #: What its commands have printed.
        self.output = ""
        #: The nodes between which an address has gone back and forth.
        self.involved: set[str] = set()
        #: After a power loss, the time until the address accepted connections again.
        self.outage_s: float | None = None

    def places(self) -> list[str | None]:
        """Return the node of each address."""
        nodes = {address: host for host, own in self._bed.holders().items() for address in own}
        return [nodes.get(address) for address in self._bed.addresses]

    # --- before an event --------------------------------------------------------------------------

    def heal(self) -> None:
        """Bring all nodes back, and give the first address another node than the second."""
        lost = [host for host in self._bed.lab.nodes if self._bed.lab.power(host) != "on"]
        was_whole = not self._drained and not lost
        for host in lost:
            self._boot(host)
        if self._drained:
            self._resume()
        self._wait_healthy()
        if not was_whole:
            self._wait_for_failback()
        first, second, _third = self.places()
        if first == second:
            self.move()
        self._end_forwarding()

    def balance(self) -> None:
        """Bring all nodes back, and give each of them one address."""
        self.heal()
        for index in (0, 2):
            places = self.places()
            if places.count(places[index]) > 1:
                self._move(index, min(set(self._bed.lab.nodes) - set(places)))
        self._bed.wait_balanced()
        self._end_forwarding()

    def take_node_out(self) -> None:
        if not self._drained:
            self.balance()
            self.drain()

    # --- events -----------------------------------------------------------------------------------

    def rest(self) -> None:
        time.sleep(_CALM_S)

    def drain(self) -> None:
        self._drained = self._affected()
        self._run(self._drained, _DRAIN[self._bed.flavour])
        self._wait_until_left(self._drained)

    def move(self) -> None:
        self._move(0, min(set(self._bed.lab.nodes) - set(self.places()[:2])))

    def fail_back(self) -> None:
        self._resume()
        self._wait_healthy()
        self._wait_for_failback()

    def restart(self) -> None:
        host = self._affected()
        self._bed.restart_daemon(host)
        self.involved = {host, self._affected()}
        self._wait_healthy(host)
        self._wait_for_failback()

    def cut_power(self) -> None:
        host = self._affected()
        began_s = time.monotonic()
        self._bed.lab.power_off(host)
        with self._bed.lab.network("c0"):
            wait_until("the address serves again", self._accepts, timeout_s=_TIMEOUT_S, pause_s=0.1)
        self.outage_s = time.monotonic() - began_s

    # --- private ----------------------------------------------------------------------------------

    def _affected(self) -> str:
        return (
            wait_until("the first address has a node", lambda: self.places()[0], timeout_s=_TIMEOUT_S) or ""
        )

    def _boot(self, host: str) -> None:
        """A node that is lost in each round is flapping, and its ban would double each time."""
        self._bed.boot(host)
        unban = "ctdb nodestatus | grep -q BANNED && ctdb unban"
        script = f"ctdb nodestatus || {{ {unban}; sleep 0.7; false; }}"
        self._bed.lab.wait_for(host, script, timeout_s=_TIMEOUT_S)

    def _run(self, host: str, script: str) -> None:
        self.output += self._bed.lab.shell(host, f"exec 2>&1; {script}", timeout_s=_TIMEOUT_S)

    def _move(self, index: int, host: str) -> None:
        self._run(host, f"{_MOVE[self._bed.flavour]} {self._bed.addresses[index]} {host[1:]}")
        claim = f"'{host}' has the address"
        wait_until(claim, lambda: self.places()[index] == host, timeout_s=_TIMEOUT_S, pause_s=_POLL_S)

    def _end_forwarding(self) -> None:
        """Send the mounts to the node that has their address, so that the next event hits them there."""
        for address in {each for own in self._bed.backends().values() for each in own}:
            self._bed.ctl(f"ip move {address} {self._bed.host_of(address)} --now")
        wait_until(
            "no client is forwarded", lambda: not any(self._bed.backends().values()), timeout_s=_TIMEOUT_S
        )

    def _resume(self) -> None:
        host, self._drained = self._drained, ""
        self._run(host, _RESUME[self._bed.flavour])

    def _wait_until_left(self, host: str) -> None:
        claim = f"other nodes have the addresses of '{host}'"
        wait_until(
            claim, lambda: {host, None}.isdisjoint(self.places()), timeout_s=_TIMEOUT_S, pause_s=_POLL_S
        )

    def _wait_healthy(self, host: str = "n0") -> None:
        self._bed.lab.wait_for(host, "ctdb nodestatus all || { sleep 0.7; false; }", timeout_s=_TIMEOUT_S)
        wait_until(
            "each address has a node", lambda: all(self.places()), timeout_s=_TIMEOUT_S, pause_s=_POLL_S
        )

    def _wait_for_failback(self) -> None:
        for _ in attempts(2 * _POLL_S, _FAILBACK_S):
            if self._bed.is_balanced():
                return

    def _accepts(self) -> bool:
        try:
            for port in self._ports:
                socket.create_connection((self._bed.addresses[0], port), _POLL_S).close()
        except OSError:
            return False
        return True


@dataclass(frozen=True, slots=True)
class Event:
    """`prepare` runs without the programs, and `cause` while they work."""

    title: str
    prepare: Callable[[Scene], None]
    cause: Callable[[Scene], None]


#: In this order, each of the first events leaves the state that the next one needs.
EVENTS: Final = {
    "none": Event("no fault", Scene.heal, Scene.rest),
    "drain": Event("drain", Scene.balance, Scene.drain),
    "failback": Event("failback", Scene.take_node_out, Scene.fail_back),
    "move": Event("ip move", Scene.heal, Scene.move),
    "restart": Event("restart", Scene.balance, Scene.restart),
    "power": Event("power loss", Scene.balance, Scene.cut_power),
}
