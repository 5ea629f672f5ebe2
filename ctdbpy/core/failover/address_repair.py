# SPDX-License-Identifier: GPL-3.0-or-later
"""Repairs: addresses that are missing on the host or should not be there, and interfaces that go down.

This node repairs at once what it can repair alone. For the rest it asks the leader for a takeover run.

Source: docs/reference 7.14.
"""

from __future__ import annotations

from typing import Final

from ctdbpy.conditions import codes
from ctdbpy.core.effects import LOOPBACK, LogLevel
from ctdbpy.core.failover.addresses import SUPERSEDED, LocalAddresses, cidr
from ctdbpy.core.failover.table import AddressEntry, name_addresses
from ctdbpy.core.inputs import DuplicateIpDetected, InterfacesChanged
from ctdbpy.core.procedures import Runner
from ctdbpy.core.state import NOBODY, State
from ctdbpy.policy import rules
from ctdbpy.wire.constants import BROADCAST_CONNECTED
from ctdbpy.wire.srvids import SRVID_TAKEOVER_RUN
from ctdbpy.wire.structures import SrvidMessage

#: A node repeats its request for a run at this interval while no node serves an address that it could serve.
REQUEST_INTERVAL_S: Final = 30.0
#: Shortest time between two repairs of the same address. Another program may undo each repair.
REPAIR_INTERVAL_S: Final = 1.0
#: After this many failed repairs in a row, this node gives up an address that clients cannot reach.
REPAIRS_MAX: Final = 5
#: An interface that has refused an address is probed at this interval.
PROBE_INTERVAL_S: Final = 5.0


class AddressRepair:
    """Compares the host with the table whenever the host changes, and checks the table after each step."""

    def __init__(self, state: State, runner: Runner, addresses: LocalAddresses) -> None:
        self._state = state
        self._runner = runner
        self._addresses = addresses
        self._table = addresses.table
        self._operations = addresses.operations
        self._repaired_s: dict[str, float] = {}
        self._scheduled: set[str] = set()
        #: Addresses that no node served at the last check, although this node could serve them.
        self._unserved: frozenset[str] = frozenset()
        self._last_inputs = (0, False)
        #: Interfaces for which this node has reported a warning.
        self._faulty_interfaces: frozenset[str] = frozenset()
        self._next_request_s: float | None = None
        self._is_probing = False

    # -- host and table --------------------------------------------------------------------------

    def on_host_changed(self, report: InterfacesChanged) -> None:
        """The host has changed: remove addresses that should not be there, and put missing ones back."""
        if not self._state.config.manages_interfaces:
            return
        self._operations.update_from_host(report)
        for change in self._table.update_from_host(report):
            self._state.log(LogLevel.WARNING, change)
            self._addresses.takeover_run_reason = change
            for entry in self._table.entries.values():
                # With changed interfaces the host may be able to assign addresses that failed before.
                entry.error, entry.failures = "", 0
        if self._state.config.moves_addresses:
            for entry in list(self._table.entries.values()):
                self._check(entry)

    def on_duplicate_ip(self, report: DuplicateIpDetected) -> None:
        """Another machine uses an address that this node serves, or has stopped using it."""
        duplicate = None
        if report.hardware_address:
            duplicate = codes.ADDRESS_DUPLICATE(address=report.address, mac=report.hardware_address)
            self._state.log(LogLevel.ERROR, duplicate.text)
        self._state.set_warning(f"address {report.address}", duplicate)

    def mark_interface(self, name: str, is_up: bool, *, is_fault: bool) -> bool:
        """A script or an administrator marks an interface up or down. Returns False if no address uses it."""
        interface = self._table.interfaces.get(name)
        if interface is None:
            return False
        if self._table.mark(interface, is_up, is_fault=is_fault):
            self._addresses.takeover_run_reason = f"interface {name} is marked {'up' if is_up else 'down'}"
            self._state.log(LogLevel.WARNING, self._addresses.takeover_run_reason)
            for entry in list(self._table.local.values()):
                self._check(entry)
        return True

    def _check(self, entry: AddressEntry) -> None:
        if self._operations.is_busy(entry.address) or not self._needs_repair(entry):
            return
        if (
            (entry.is_local or entry.kept is not None)
            and self._state.lease.suspended
            and not self._operations.interfaces_with(entry.address)
        ):
            # The address helper removes addresses by itself when the lease ends.
            self._state.log(LogLevel.WARNING, f"{cidr(entry)} has left this host: this node is suspended")
            self._addresses.drop(entry)
        else:
            self._schedule_repair(entry)

    def _needs_repair(self, entry: AddressEntry) -> bool:
        interfaces = self._operations.interfaces_with(entry.address)
        if not entry.is_local and entry.kept is not None:
            return not entry.is_releasing and interfaces != {LOOPBACK}
        if not entry.is_local:
            return bool(interfaces)
        if not entry.is_assigned or entry.is_releasing:
            return False
        if not self._table.interfaces[entry.interface].is_up and self._table.better_interface(entry):
            return True
        return self._state.config.manages_interfaces and interfaces != {entry.interface}

    def _schedule_repair(self, entry: AddressEntry, failures: int = 0) -> None:
        if entry.address not in self._scheduled:
            self._scheduled.add(entry.address)
            self._runner.spawn(f"repair {entry.address}", self._repair_when_due(entry, failures))

    async def _repair_when_due(self, entry: AddressEntry, failures: int) -> None:
        """Repair an address now, or REPAIR_INTERVAL_S after its last repair: other software may undo it."""
        delay_s = self._repaired_s.get(entry.address, 0.0) + REPAIR_INTERVAL_S - self._state.now_s
        if entry.address in self._repaired_s and delay_s > 0:
            await self._runner.sleep(delay_s)
        self._scheduled.discard(entry.address)
        if self._operations.is_busy(entry.address) or not self._needs_repair(entry):
            return
        self._repaired_s[entry.address] = self._state.now_s
        error = await self._repair(entry)
        if not error or error == SUPERSEDED:
            if self._table.find(entry.address) is not entry:
                self._repaired_s.pop(entry.address, None)
        elif self._is_unreachable(entry) and self._has_failed_too_often(entry, failures + 1):
            self._state.log(LogLevel.ERROR, f"{error}; leaving the address to other nodes")
            self._addresses.give_up(entry, error)
            self._addresses.takeover_run_reason = f"this host cannot assign {entry.address}"
        else:
            self._state.log(LogLevel.ERROR, f"{error}; trying again")
            self._schedule_repair(entry, failures + 1)

    def _has_failed_too_often(self, entry: AddressEntry, failures: int) -> bool:
        """A restart of the network deletes a VLAN or a bond, which gets as long as a lost carrier."""
        if failures < REPAIRS_MAX:
            return False
        if self._table.interfaces[entry.interface].has_link:
            return True
        return self._state.rules.is_due(rules.MOVE_FOR_CARRIER, (failures - 1) * REPAIR_INTERVAL_S)

    def _is_unreachable(self, entry: AddressEntry) -> bool:
        """True if this node is to serve the address, but no working interface has it."""
        if not entry.is_assigned or entry.is_releasing:
            return False
        interfaces = map(self._table.interfaces.get, self._operations.interfaces_with(entry.address))
        return not any(each is not None and each.is_up for each in interfaces)

    async def _repair(self, entry: AddressEntry) -> str:
        interfaces = self._operations.interfaces_with(entry.address)
        where = " and ".join(sorted(interfaces)) or "no interface"
        if not entry.is_local and entry.kept is not None:
            self._state.log(
                LogLevel.WARNING, f"{entry.address} is on {where}: restoring it for its kept clients"
            )
            kept = entry.kept
            if (error := await self._operations.keep(entry)) and entry.kept is kept:
                # Otherwise their packets would be forwarded to a host that cannot take them.
                self._addresses.cut_kept(entry, error)
            return ""
        if not entry.is_local:
            self._state.log(
                LogLevel.WARNING, f"removes {cidr(entry)} from {where}: this node does not serve it"
            )
            return await self._operations.remove(entry)
        if not self._table.interfaces[entry.interface].is_up:
            better = self._table.better_interface(entry)
            if better:
                return await self._addresses.change_interface(entry, better)
        text = f"{cidr(entry)} is on {where}: restoring it on {entry.interface}"
        self._state.log(LogLevel.WARNING, text)
        request_serial = entry.request_serial
        error = await self._operations.assign(entry)
        if not error and entry.request_serial == request_serial:
            self._operations.announce(entry, entry.own_connections())
            if entry.interface not in interfaces:
                # The kernel removed the routes with the address. Scripts add them at `takeip` and
                # `ipreallocated`, and a takeover run triggers both events.
                entry.needs_takeip = True
                self._addresses.takeover_run_reason = f"{entry.address} was put back on {entry.interface}"
        return error

    # -- addresses that this host has refused --------------------------------------------------------

    def _report_refused(self) -> None:
        errors = {entry.address: entry.error for entry in self._table.entries.values() if entry.error}
        refusal = None
        if errors:
            first = min(errors)
            refusal = codes.ADDRESS_REFUSED(
                address=first, addresses=name_addresses(errors), error=errors[first]
            )
        self._state.set_warning("refused addresses", refusal)
        if errors and not self._is_probing:
            self._is_probing = True
            self._runner.spawn("probe interfaces", self._probe_until_accepted())

    async def _probe_until_accepted(self) -> None:
        """Offer refused addresses again when a probe passes. A failed takeover would cut off clients."""
        errors: dict[tuple[str, bool], str] = {}
        while refused := [entry for entry in self._table.entries.values() if entry.error]:
            await self._runner.sleep(PROBE_INTERVAL_S)
            earlier, errors, accepted = errors, {}, []
            for entry in refused if self._addresses.may_serve else ():
                is_due = self._table.find(entry.address) is entry and entry.error and not entry.is_local
                if not is_due or not (interface := self._table.best_interface(entry)):
                    continue
                kind = (interface, ":" in entry.address)
                if kind not in errors:
                    errors[kind] = await self._operations.probe(entry, interface)
                # If no probe has failed, the cause may be one that probes do not show.
                if not errors[kind] and (earlier.get(kind) or self._state.now_s >= entry.backoff_until_s):
                    entry.error = ""
                    self._table.changes += 1
                    accepted.append(entry.address)
            if accepted:
                self._state.log(LogLevel.NOTICE, f"this host accepts {name_addresses(accepted)} again")
                self._addresses.request_rebalance()
        self._is_probing = False

    # -- asking for takeover runs ------------------------------------------------------------------

    def reconcile(self) -> None:
        """Ask for a takeover run after each change, and every REQUEST_INTERVAL_S while one is needed.

        A run is needed while no node serves some address that this node could serve.
        """
        state = self._state
        if not self._addresses.is_stable or not state.config.moves_addresses:
            return
        is_due = self._next_request_s is not None and state.now_s >= self._next_request_s
        inputs = (self._table.changes, self._addresses.may_serve)
        if is_due or inputs != self._last_inputs:
            self._last_inputs = inputs
            self._report_interfaces()
            self._report_refused()
            unassigned = (entry for entry in self._addresses.available() if entry.pnn == NOBODY)
            unserved = frozenset(entry.address for entry in unassigned)
            # During a run the set shrinks as addresses are taken. That is no reason for another request.
            if unserved and (is_due or not unserved <= self._unserved):
                reason = f"no node serves {len(unserved)} of the addresses that this node could serve"
                self._addresses.takeover_run_reason = self._addresses.takeover_run_reason or reason
                self._next_request_s = state.now_s + REQUEST_INTERVAL_S
            elif not unserved:
                self._next_request_s = None
            self._unserved = unserved
        if self._addresses.takeover_run_reason:
            self._request_run(self._addresses.takeover_run_reason)
            self._addresses.takeover_run_reason = ""

    def _report_interfaces(self) -> None:
        faults = self._table.interface_faults()
        for name in self._faulty_interfaces - faults.keys():
            self._state.set_warning(f"interface {name}", None)
        for name, fault in faults.items():
            self._state.set_warning(f"interface {name}", fault)
        self._faulty_interfaces = frozenset(faults)

    def _request_run(self, reason: str) -> None:
        """Ask the leader for a takeover run. Every node gets the request, because the leader may change."""
        self._state.log(LogLevel.INFO, f"requesting a takeover run: {reason}")
        run = SrvidMessage(self._state.pnn, 0)
        self._state.send_message(BROADCAST_CONNECTED, SRVID_TAKEOVER_RUN, run.pack())

    @property
    def deadline_s(self) -> float | None:
        """When the request for a run is repeated."""
        return self._next_request_s if self._addresses.is_stable else None

    def wake(self, now_s: float) -> None:
        """Repeat the request, if it is time."""
        self.reconcile()
