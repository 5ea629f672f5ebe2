# SPDX-License-Identifier: GPL-3.0-or-later
"""Keeps an address from moving for ever if a health check fails wherever the address is.

A node without such an address always looks healthier than the node that has it. A *relapse* shows the cause:
this node fails its first check with the address, and passes its first check without it. After repeated
relapses this node leaves the address to the node that has it, which may be unhealthy.

Here a check passes if it finds only standing faults: those that began without a new address.

Source: docs/internals/addresses.md.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from ctdbpy.conditions import codes
from ctdbpy.core.effects import LogLevel
from ctdbpy.core.failover.table import AddressEntry, AddressTable, name_addresses
from ctdbpy.core.state import State
from ctdbpy.policy import rules
from ctdbpy.policy.comparison import Faults
from ctdbpy.wire.constants import NodeFlag

#: One relapse may be chance.
RELAPSES_MIN: Final = rules.REFUSE_ADDRESS.limits["relapses"]
#: This node refuses the address for this time. Each further relapse multiplies it by _FACTOR.
REFUSAL_S: Final = rules.REFUSE_ADDRESS.limits["refusal_s"]
REFUSAL_MAX_S: Final = rules.REFUSE_ADDRESS.limits["refusal_max_s"]
_FACTOR: Final = 4


@dataclass(slots=True)
class _Suspect:
    """An address with relapses. holder: the healthy node that had it at this node's last check, if any."""

    relapses: int = 0
    refusal_s: float = 0.0
    refused_until_s: float = 0.0
    holder: int | None = None
    holder_since_s: float = 0.0
    #: Another node has stayed healthy with it, so a later fault of that node has another cause.
    was_served_well: bool = False


class Relapses:
    """Compares this node's checks with its addresses. request_run(): asks for a takeover run."""

    def __init__(self, state: State, table: AddressTable, request_run: Callable[[], None]) -> None:
        self._state = state
        self._table = table
        self._request_run = request_run
        self._suspects: dict[str, _Suspect] = {}
        #: The addresses of the last check if it passed, else None.
        self._passed_with: frozenset[str] | None = None
        #: While checks fail: the addresses that arrived just before, and were there at each of these checks.
        self._failed_with: frozenset[str] = frozenset()
        self._standing = Faults()
        self._last_inputs: tuple[int, ...] = ()
        #: The addresses that this node refuses now.
        self.refused: frozenset[str] = frozenset()

    def on_checked(self, faults: Faults) -> None:
        """A `monitor` event has found these faults."""
        held = frozenset(self._table.local)
        self._last_inputs = ()
        if not faults.are_within(self._standing):
            arrived = self._failed_with if self._passed_with is None else held - self._passed_with
            self._failed_with, self._passed_with = arrived & held, None
            if not self._failed_with:
                self._standing, self._passed_with = faults, held
            return
        for address in self._failed_with - held:
            self._count_relapse(self._suspects.setdefault(address, _Suspect()))
        self._standing, self._failed_with, self._passed_with = faults, frozenset(), held
        for address, suspect in list(self._suspects.items()):
            entry = self._table.find(address)
            if entry is None or entry.is_local:
                del self._suspects[address]
            else:
                self._watch_holder(entry, suspect)

    def reconcile(self) -> None:
        """Update `refused`. The end of a refusal's time is noticed after the next check at the latest."""
        if not self._suspects and not self.refused:
            return
        inputs = (self._table.changes, *(node.flags for node in self._state.nodes))
        if inputs == self._last_inputs:
            return
        self._last_inputs = inputs
        refused = frozenset(address for address in self._suspects if self._is_refused(address))
        if refused == self.refused:
            return
        if ended := self.refused - refused:
            self._state.log(LogLevel.NOTICE, f"this node accepts {name_addresses(ended)} again")
            self._request_run()
        warning = None
        if refused:
            warning = codes.ADDRESS_AVOIDED(address=min(refused), addresses=name_addresses(refused))
            if refused - self.refused:
                self._state.log(LogLevel.WARNING, warning.text)
        self._state.set_warning("relapses", warning)
        self.refused = refused
        self._table.changes += 1

    def _count_relapse(self, suspect: _Suspect) -> None:
        suspect.relapses += 1
        suspect.holder, suspect.was_served_well = None, False
        if suspect.relapses >= RELAPSES_MIN:
            suspect.refusal_s = min(suspect.refusal_s * _FACTOR or REFUSAL_S, REFUSAL_MAX_S)
            suspect.refused_until_s = self._state.now_s + suspect.refusal_s

    def _watch_holder(self, entry: AddressEntry, suspect: _Suspect) -> None:
        state = self._state
        holder = entry.pnn if self._is_served_well(entry) else None
        if holder != suspect.holder:
            suspect.holder, suspect.holder_since_s = holder, state.now_s
        elif (
            holder is not None and state.now_s - suspect.holder_since_s > 2 * state.tunables.monitor_interval
        ):
            suspect.was_served_well = True

    def _is_served_well(self, entry: AddressEntry) -> bool:
        flags, faults = self._holder_flags(entry), self._state.faults_of(entry.pnn)
        return not flags or (
            flags == NodeFlag.UNHEALTHY and bool(faults) and faults.are_within(self._standing)
        )

    def _is_refused(self, address: str) -> bool:
        """An address is never refused if its node is lost or out of service, or if no node has it."""
        suspect, entry = self._suspects[address], self._table.find(address)
        if entry is None or entry.is_local or self._state.now_s >= suspect.refused_until_s:
            return False
        flags = self._holder_flags(entry)
        return not flags or (flags == NodeFlag.UNHEALTHY and not suspect.was_served_well)

    def _holder_flags(self, entry: AddressEntry) -> NodeFlag:
        holder = self._state.peer(entry.pnn)
        return NodeFlag.DISCONNECTED if holder is None else holder.flags
