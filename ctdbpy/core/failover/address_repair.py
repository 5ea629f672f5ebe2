# SPDX-License-Identifier: GPL-3.0-or-later
"""Repairs: addresses that are missing on the host or should not be there, and interfaces that go down.

This node repairs at once what it can repair alone. For the rest it asks the leader for a takeover run.

Source: docs/reference 7.14.
"""

from __future__ import annotations

from typing import Final

from ctdbpy.core.effects import LogLevel
from ctdbpy.core.failover.addresses import OTHER_ORDER, Addresses, full
from ctdbpy.core.failover.table import Entry
from ctdbpy.core.inputs import HostSeen, RivalSeen
from ctdbpy.core.procedures import Runner
from ctdbpy.core.state import NOBODY, State
from ctdbpy.wire.constants import BROADCAST_CONNECTED
from ctdbpy.wire.srvids import SRVID_TAKEOVER_RUN
from ctdbpy.wire.structures import SrvidMessage

#: A node repeats its request for a run at this interval while no node serves an address that it could serve.
ASK_AGAIN_S: Final = 30.0
#: Shortest time between two repairs of the same address. Another program may undo each repair.
MEND_AGAIN_S: Final = 1.0


class AddressRepair:
    """Compares the host with the table whenever the host changes, and checks the table after each step."""

    def __init__(self, state: State, runner: Runner, addresses: Addresses) -> None:
        self._state = state
        self._runner = runner
        self._addresses = addresses
        self._table = addresses.table
        self._deeds = addresses.operations
        self._mended_s: dict[str, float] = {}
        self._mends: set[str] = set()
        #: Addresses that no node served at the last check, although this node could serve them.
        self._asked: frozenset[str] = frozenset()
        self._seen = (0, False)
        #: Interfaces for which this node has reported a warning.
        self._troubled: frozenset[str] = frozenset()
        self._ask_again_s: float | None = None

    # -- host and table --------------------------------------------------------------------------

    def see(self, seen: HostSeen) -> None:
        """The host has changed: remove addresses that should not be there, and put missing ones back."""
        if not self._state.config.puts_addresses:
            return
        self._deeds.see(seen)
        for change in self._table.see(seen):
            self._state.log(LogLevel.WARNING, change)
            self._addresses.run_reason = change
            for entry in self._table.entries.values():
                # With changed interfaces the host may be able to assign addresses that failed before.
                entry.refusals, entry.refused_until_s = 0, 0.0
        if self._state.config.moves_addresses:
            for entry in list(self._table.entries.values()):
                self._compare(entry)

    def rival_seen(self, seen: RivalSeen) -> None:
        """Another machine uses an address that this node serves, or has stopped using it."""
        text = ""
        if seen.hardware_address:
            text = (
                f"another machine, with MAC address {seen.hardware_address}, has {seen.address} too: "
                "clients may reach either of them"
            )
            self._state.log(LogLevel.ERROR, text)
        self._state.trouble(f"address {seen.address}", text)

    def mark_interface(self, name: str, is_up: bool) -> bool:
        """A script or an administrator marks an interface up or down. Returns False if no address uses it."""
        interface = self._table.interfaces.get(name)
        if interface is None:
            return False
        if self._table.mark(interface, is_up):
            self._addresses.run_reason = f"interface {name} is marked {'up' if is_up else 'down'}"
            self._state.log(LogLevel.WARNING, self._addresses.run_reason)
            for entry in list(self._table.here.values()):
                self._compare(entry)
        return True

    def _compare(self, entry: Entry) -> None:
        if self._deeds.is_busy(entry.address) or not self._is_wrong(entry):
            return
        if entry.is_here and self._state.lease.suspended and not self._deeds.carriers(entry.address):
            # The address helper removes addresses by itself when the lease ends.
            self._state.log(LogLevel.WARNING, f"{full(entry)} has left this host: this node is suspended")
            self._addresses.drop(entry)
        else:
            self._mend(entry)

    def _is_wrong(self, entry: Entry) -> bool:
        carriers = self._deeds.carriers(entry.address)
        if not entry.is_here:
            return bool(carriers)
        if not entry.is_put or entry.is_releasing:
            return False
        if not self._table.interfaces[entry.interface].is_up and self._table.better_interface(entry):
            return True
        return self._state.config.puts_addresses and carriers != {entry.interface}

    def _mend(self, entry: Entry) -> None:
        if entry.address not in self._mends:
            self._mends.add(entry.address)
            self._runner.spawn(f"mend {entry.address}", self._mend_later(entry))

    async def _mend_later(self, entry: Entry) -> None:
        """Repair an address now, or REPAIR_INTERVAL_S after its last repair: other software may undo it."""
        again_s = self._mended_s.get(entry.address, 0.0) + MEND_AGAIN_S - self._state.now_s
        if entry.address in self._mended_s and again_s > 0:
            await self._runner.sleep(again_s)
        self._mends.discard(entry.address)
        if self._deeds.is_busy(entry.address) or not self._is_wrong(entry):
            return
        self._mended_s[entry.address] = self._state.now_s
        error = await self._mend_now(entry)
        if error and error != OTHER_ORDER:
            self._state.log(LogLevel.ERROR, f"{error}; trying again")
            self._mend(entry)
        elif self._table.find(entry.address) is not entry:
            self._mended_s.pop(entry.address, None)

    async def _mend_now(self, entry: Entry) -> str:
        carriers = self._deeds.carriers(entry.address)
        where = " and ".join(sorted(carriers)) or "no interface"
        if not entry.is_here:
            self._state.log(
                LogLevel.WARNING, f"removes {full(entry)} from {where}: this node does not serve it"
            )
            return await self._deeds.remove(entry)
        if not self._table.interfaces[entry.interface].is_up:
            better = self._table.better_interface(entry)
            if better:
                return await self._addresses.update(entry, better)
        text = f"{full(entry)} is on {where}: restoring it on {entry.interface}"
        self._state.log(LogLevel.WARNING, text)
        order_number = entry.order_number
        error = await self._deeds.put(entry)
        if not error and entry.order_number == order_number:
            self._deeds.announce(entry, tuple(entry.connections))
            if entry.interface not in carriers:
                # The kernel removed the routes with the address. Scripts add them at `takeip` and
                # `ipreallocated`, and a takeover run triggers both events.
                entry.owes_scripts = True
                self._addresses.run_reason = f"{entry.address} was put back on {entry.interface}"
        return error

    # -- asking for takeover runs ------------------------------------------------------------------

    def settle(self) -> None:
        """Ask for a takeover run after each change, and every REQUEST_INTERVAL_S while one is needed.

        A run is needed while no node serves some address that this node could serve.
        """
        state = self._state
        if not self._addresses.is_settled or not state.config.moves_addresses:
            return
        is_due = self._ask_again_s is not None and state.now_s >= self._ask_again_s
        facts = (self._table.changes, self._addresses.is_well)
        if is_due or facts != self._seen:
            self._seen = facts
            self._say_troubles()
            nowhere = (entry for entry in self._addresses.available() if entry.pnn == NOBODY)
            wanted = frozenset(entry.address for entry in nowhere)
            # During a run the set shrinks as addresses are taken. That is no reason for another request.
            if wanted and (is_due or not wanted <= self._asked):
                why = f"no node serves {len(wanted)} of the addresses that this node could serve"
                self._addresses.run_reason = self._addresses.run_reason or why
                self._ask_again_s = state.now_s + ASK_AGAIN_S
            elif not wanted:
                self._ask_again_s = None
            self._asked = wanted
        if self._addresses.run_reason:
            self._ask_for_run(self._addresses.run_reason)
            self._addresses.run_reason = ""

    def _say_troubles(self) -> None:
        troubles = self._table.troubles()
        for name in self._troubled - troubles.keys():
            self._state.trouble(f"interface {name}", "")
        for name, text in troubles.items():
            self._state.trouble(f"interface {name}", text)
        self._troubled = frozenset(troubles)

    def _ask_for_run(self, why: str) -> None:
        """Ask the leader for a takeover run. Every node gets the request, because the leader may change."""
        self._state.log(LogLevel.INFO, f"requesting a takeover run: {why}")
        run = SrvidMessage(self._state.pnn, 0)
        self._state.send_message(BROADCAST_CONNECTED, SRVID_TAKEOVER_RUN, run.pack())

    @property
    def deadline_s(self) -> float | None:
        """When the request for a run is repeated."""
        return self._ask_again_s if self._addresses.is_settled else None

    def wake(self, now_s: float) -> None:
        """Repeat the request, if it is time."""
        self.settle()
