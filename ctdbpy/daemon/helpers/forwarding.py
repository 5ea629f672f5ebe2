# SPDX-License-Identifier: GPL-3.0-or-later
"""The address helper's part of connection draining: it keeps clients, and forwards those of other nodes.

Source: docs/decisions/042.
"""

from __future__ import annotations

import ipaddress
import socket
import time
from collections.abc import Callable, Collection, Iterable
from dataclasses import replace
from typing import Final

from ctdbpy.errors import HostError
from ctdbpy.host.ip.addresses import HostAddresses
from ctdbpy.host.ip.announcements import format_address
from ctdbpy.host.ip.connections import RawSender
from ctdbpy.host.ip.forwarding.kept_clients import KeptConnections, Pair, are_idle
from ctdbpy.host.ip.forwarding.probes import PathProbes
from ctdbpy.host.ip.forwarding.rules import Admission, ForwardingRules, Route

#: The interval at which kept connections are inspected.
_INSPECT_INTERVAL_S: Final = 1.0
#: For this long after a client's reset, other nodes may still forward its packets.
_LEAVING_S: Final = 5.0


class ClientForwarding:
    """send(line): sends a line to the daemon. owner: see `DeadManSwitch`."""

    def __init__(
        self,
        host: HostAddresses,
        sender: RawSender | None,
        send: Callable[[str], None],
        log: Callable[[str], None],
        owner: str,
    ) -> None:
        self._host = host
        self._send = send
        self._log = log
        self._rules = ForwardingRules(log, owner)
        self._connections = KeptConnections()
        self.probes = PathProbes(sender)
        #: None until the daemon has sent them. The rules of an earlier helper stay in force until then.
        self._routes: tuple[Route, ...] | None = None
        #: By address: the clients that this host keeps.
        self.kept: dict[bytes, Admission] = {}
        #: Clients that get no new connection, and until when.
        self._leaving: dict[Pair, float] = {}
        self._inspect_s = 0.0

    @property
    def sockets(self) -> Collection[socket.socket]:
        """Call `poll` when one of these is readable."""
        return self.probes.sockets

    @property
    def deadline_s(self) -> float | None:
        """When to call `poll`, by the monotonic clock."""
        deadlines = (self._rules.deadline_s, self.probes.deadline_s, self._inspect_s if self.kept else None)
        return min((each for each in deadlines if each is not None), default=None)

    # -- as a forwarder -------------------------------------------------------------------------------

    def forward(self, routes: Iterable[Route]) -> None:
        """Forward exactly these clients. Raises HostError."""
        self._routes = tuple(routes)
        self._load()

    # -- as a backend ---------------------------------------------------------------------------------

    def keep(self, address: bytes, via: bytes) -> None:
        """Admit only the present SMB clients of an address, and move it to loopback. Raises HostError."""
        if not self._host.can_destroy:
            raise HostError("this kernel cannot end single connections (no CONFIG_INET_DIAG_DESTROY)")
        if address not in self.kept:
            self.kept[address] = Admission(via, frozenset())
            # The second round finds the clients that have come before the rules were in force.
            for _ in range(2):
                self._admit_present(address)
            self._report(address)
        self._host.move_to_loopback(address)

    def adopt(self, address: bytes, via: bytes, clients: Iterable[bytes]) -> None:
        """An earlier helper has kept these clients."""
        self.kept[address] = Admission(via, frozenset(clients))

    def forget(self, addresses: Iterable[bytes]) -> None:
        """These addresses are back on an interface, or have left the host with their connections."""
        if [self.kept.pop(each) for each in addresses if each in self.kept]:
            self._try_load()

    def reset(self, groups: Iterable[Collection[Pair]], idle_since_s: float | None) -> None:
        """Reset each group that has been idle since then; with None, each. Raises HostError."""
        sockets = self._connections.by_pair()
        chosen = [
            group
            for group in groups
            if idle_since_s is None or all(are_idle(sockets.get(pair, ()), idle_since_s) for pair in group)
        ]
        if not chosen:
            return
        # A client reconnects at once, and must not end up here again.
        pairs = {pair for group in chosen for pair in group if self._is_kept(pair)}
        self._leaving |= dict.fromkeys(pairs, time.monotonic() + _LEAVING_S)
        ended: set[Pair] = set()
        try:
            self._load()
            sockets = self._connections.by_pair()
            for group in chosen:
                own = [each for pair in group for each in sockets.get(pair, ())]
                if self._connections.reset_if_idle(own, idle_since_s):
                    ended.update(group)
        finally:
            for pair in pairs - ended:
                del self._leaving[pair]
            self._dismiss(pairs & ended)

    def _is_kept(self, pair: Pair) -> bool:
        return pair[0] in self.kept and pair[1] in self.kept[pair[0]].clients

    def _admit_present(self, address: bytes) -> None:
        present = {client for server, client in self._connections.by_pair() if server == address}
        remote = {each for each in present if not self._is_own(each)}
        admission = self.kept[address]
        self.kept[address] = replace(admission, clients=admission.clients | remote)
        self._leaving = {pair: until_s for pair, until_s in self._leaving.items() if pair[0] != address}
        self._load()

    def _is_own(self, client: bytes) -> bool:
        return self._host.has_address(client) or ipaddress.ip_address(client).is_loopback

    def _dismiss(self, pairs: Collection[Pair]) -> None:
        for address in {server for server, _client in pairs}:
            gone = {client for server, client in pairs if server == address}
            self.kept[address] = replace(self.kept[address], clients=self.kept[address].clients - gone)
            self._report(address)
        self._try_load()

    def _report(self, address: bytes) -> None:
        self._send(" ".join(("kept", *map(format_address, (address, *sorted(self.kept[address].clients))))))

    def _inspect(self, now_s: float) -> None:
        if any(until_s <= now_s for until_s in self._leaving.values()):
            self._leaving = {pair: until_s for pair, until_s in self._leaving.items() if until_s > now_s}
            self._load()
        for address in self._rules.find_strays() & self.kept.keys():
            self._send(f"strays {format_address(address)}")
        sockets = {pair: each for pair, each in self._connections.by_pair().items() if self._is_kept(pair)}
        for pair in self._connections.find_one_way(sockets):
            server, client = map(format_address, pair)
            self._log(f"resets the kept client {client} of {server}: this node's answers do not reach it")
            self.reset([[pair]], None)

    # -- both -------------------------------------------------------------------------------------------

    def poll(self, remaining_s: float | None, *, is_silent: bool) -> None:
        """Do what is due. remaining_s: what is left of the lease; None without one."""
        now_s = time.monotonic()
        self._rules.renew(0.0 if is_silent else remaining_s)
        self.probes.await_notices(is_silent and bool(self.kept))
        for request_id, error in self.probes.poll(now_s).items():
            self._send(f"done {request_id} {error}".rstrip())
        if self.kept and now_s >= self._inspect_s:
            self._inspect_s = now_s + _INSPECT_INTERVAL_S
            try:
                if not is_silent:
                    self._inspect(now_s)
            except HostError as error:
                self._log(str(error))

    def check_rules(self) -> None:
        """Call this when nftables or interfaces have changed."""
        if self._routes is not None:
            self._rules.check()

    def close(self) -> None:
        """Remove the rules."""
        self._routes, self.kept = (), {}
        self._try_load()
        self._connections.close()

    def _try_load(self) -> None:
        try:
            self._load()
        except HostError as error:
            self._log(str(error))

    def _load(self) -> None:
        admissions = {
            address: replace(each, leaving=frozenset(pair[1] for pair in self._leaving if pair[0] == address))
            for address, each in self.kept.items()
        }
        self._rules.replace(self._routes or (), admissions)
