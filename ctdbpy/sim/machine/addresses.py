# SPDX-License-Identifier: GPL-3.0-or-later
"""The public addresses of a simulated machine, and its address helper, as in `daemon.helpers.address_helper`.

The kernel keeps addresses while the power is on. The helper removes the addresses that it has added when its
daemon exits, and silences them when the lease on addresses ends. It pauses with its machine, but continues
while the daemon stalls. It never learns that another host has taken an address over, which is the worst case.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from random import Random
from typing import Final

from ctdbpy.core import effects, inputs
from ctdbpy.sim.machine.base import Machine
from ctdbpy.sim.world import World

INTERFACE: Final = "pub0"
#: How long a change of an address takes.
OPERATION_S: Final = (0.0001, 0.003)
#: How long it takes after the daemon's end until its addresses are removed.
DROP_S: Final = (0.001, 0.01)
#: The daemon is told of changes on the host after this time.
NOTIFY_DELAY_S: Final = 0.01

AddressOperation = (
    effects.AddAddress
    | effects.RemoveAddress
    | effects.ProbeInterface
    | effects.HoldRequests
    | effects.WaitForIdleClients
    | effects.HoldReplies
    | effects.DrainConnections
    | effects.SilenceAddresses
    | effects.ResumeAddresses
)


class SimAddresses:
    """One machine's addresses. This object stays when the daemon or the machine is restarted."""

    def __init__(self, world: World, node: Machine, lease_end_s: Callable[[], float | None]) -> None:
        self._lease_end_s = lease_end_s
        self._world = world
        self._node = node
        # It has its own random numbers, so that runs without public addresses do not change.
        self._random = Random(f"host {node.pnn} of {world.seed}")
        #: The addresses on the interface, with their prefix lengths.
        self.assigned: dict[str, int] = {}
        #: Those of them that the current helper has added.
        self._held: set[str] = set()
        #: The addresses that the helper has silenced; None if it is not silent.
        self._silent: set[str] | None = None
        self._busy_until_s = 0.0
        self._wake_s: float | None = None
        self._is_notify_scheduled = False
        self._grace_until_s: float | None = None
        self.has_carrier = True

    @property
    def reachable(self) -> frozenset[str]:
        """The addresses that this machine answers for now."""
        return self.in_use if self._node.has_power and not self._node.is_paused else frozenset()

    @property
    def in_use(self) -> frozenset[str]:
        """The addresses on the interface that are not silent."""
        return frozenset(self.assigned.keys() - (self._silent or ()))

    def set_carrier(self, *, is_up: bool) -> None:
        """The public interface loses its link, or gets it back. It keeps its addresses."""
        self.has_carrier = is_up
        self._changed()

    # -- the daemon ---------------------------------------------------------------------------------

    def begin(self) -> None:
        """A daemon has started, and an address helper with it."""
        self._held, self._silent = set(), None
        self._wake_s = None
        self._grace_until_s = None
        self._is_notify_scheduled = False
        self._changed()

    def daemon_gone(self) -> None:
        """The daemon has exited, so its helper removes the addresses that it has added."""
        held, self._held = self._held, set()
        if not held:
            return

        def drop() -> None:
            if self._node.has_power:
                for address in sorted(held):
                    self.assigned.pop(address, None)
                self._node.on_addresses()

        self._world.later(self._random.uniform(*DROP_S), drop)

    def power_lost(self) -> None:
        """The machine has no power, so it has no addresses either."""
        self._held = set()
        self.assigned.clear()

    def handle(self, effect: effects.AddressEffect) -> None:
        """Only `smb.hosts.SmbHost` has announcements and connections of clients."""
        if isinstance(effect, AddressOperation):
            self.submit(effect)

    def submit(self, operation: effects.AddressEffect) -> None:
        """Execute an operation a moment later, after those that were asked for before."""
        now_s = self._world.now_s
        self._busy_until_s = max(self._busy_until_s, now_s) + self._random.uniform(*OPERATION_S)
        self._node.host_later(self._busy_until_s - now_s, partial(self._execute, operation))

    def _execute(self, operation: effects.AddressEffect) -> None:
        if not isinstance(operation, AddressOperation):
            return
        error = ""
        match operation:
            case effects.AddAddress(_, address, prefix):
                left_s = self._lease_left_s()
                if left_s is not None and left_s <= 0:
                    error = "the lease is over"
                elif self.refuses(address):
                    error = "the kernel refuses"
                else:
                    self.assigned[address] = prefix
                    self._held.add(address)
                    if self._silent is not None:
                        self._silent.add(address)
            case effects.RemoveAddress(_, address):
                self.assigned.pop(address, None)
                self._held.discard(address)
            case effects.ProbeInterface(_, address):
                error = "the kernel refuses" if self.refuses(address) else ""
            case (
                effects.HoldRequests()
                | effects.WaitForIdleClients()
                | effects.HoldReplies()
                | effects.DrainConnections()
            ):
                pass  # Simulated programs answer at once.
            case effects.SilenceAddresses():
                self._silent = set(self._held)
            case effects.ResumeAddresses():
                self._silent = None
        if not isinstance(operation, effects.ResumeAddresses):
            done = inputs.AddressDone(operation.operation_id, error)
            self._node.post(done)
        self.check_lease()
        self._changed()

    def refuses(self, address: str) -> bool:
        """True if the kernel fails to add this address: node 1 can never have the first one."""
        first = next((each.address for each in self._node.public_addresses), "")
        return self._node.pnn == 1 and address == first

    def _changed(self) -> None:
        self._node.on_addresses()
        if not self._is_notify_scheduled:
            self._is_notify_scheduled = True
            self._node.host_later(NOTIFY_DELAY_S, self._notify_daemon)

    def _notify_daemon(self) -> None:
        self._is_notify_scheduled = False
        links = (inputs.LinkState(INTERFACE, self.has_carrier),)
        self._node.post(inputs.InterfacesChanged(links, self._host_addresses()))

    def _host_addresses(self) -> tuple[inputs.HostAddress, ...]:
        return tuple(inputs.HostAddress(*each, INTERFACE) for each in sorted(self.assigned.items()))

    # -- the lease --------------------------------------------------------------------------------------

    def require_lease(self, grace_s: float | None) -> None:
        """Hold addresses only while there is a lease. The guard has this long to write its first one."""
        if grace_s is None:
            self._grace_until_s = None
        elif self._grace_until_s is None:
            self._grace_until_s = self._world.now_s + grace_s

    def _lease_left_s(self) -> float | None:
        until_s = self._lease_end_s()
        if until_s is None:
            until_s = self._grace_until_s
        return None if until_s is None else until_s - self._world.now_s

    def check_lease(self) -> None:
        """Silence all addresses if the lease on them has ended; otherwise check again when it will end."""
        left_s = self._lease_left_s() if self._held and self._silent is None else None
        if left_s is None:
            return
        if left_s <= 0:
            self._silent = set(self._held)
            self._world.log(f"n{self._node.pnn} silences its addresses: its lease on them is over")
            self._node.post(inputs.AddressesSilenced())
            self._node.on_addresses()
            return
        wake_s = self._world.now_s + left_s
        if self._wake_s is None or not self._world.now_s < self._wake_s <= wake_s:
            self._wake_s = wake_s
            self._node.host_later(left_s, self._wake)

    def _wake(self) -> None:
        self._wake_s = None
        self.check_lease()
