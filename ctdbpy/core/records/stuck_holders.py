# SPDX-License-Identifier: GPL-3.0-or-later
"""Names a process that keeps others waiting for a record, and kills it if it does nothing.

`lock_holders` does that for a process that a freeze waits for.

Source: docs/decisions/023.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from typing import Final

from ctdbpy.conditions import codes
from ctdbpy.core.model.parts import Part
from ctdbpy.core.records.lock_holders import awaits_daemon, kill_holder
from ctdbpy.core.state import FreezeState, State
from ctdbpy.policy import rules
from ctdbpy.wire.lock_holders import ContendedLock
from ctdbpy.wire.sites import LOCKS

NAME_AFTER_S: Final = 6.0
#: Only the users of one record wait. So a low PauseTolerance is no reason to kill sooner.
KILL_AFTER_S: Final = rules.KILL_RECORD_HOLDER.limits["wait_min_s"]
#: In a longer gap between two samples this host was paused, and the holder with it.
_GAP_MAX_S: Final = 2.0
_NAMED_MAX: Final = 3


@dataclass(slots=True)
class _Wait:
    cpu_time: int
    waited_s: float = 0.0
    idle_s: float = 0.0


class StuckHolders:
    def __init__(self, state: State) -> None:
        self._state = state
        self._waits: dict[ContendedLock, _Wait] = {}
        self._sampled_s = 0.0

    def on_sampled(self, locks: Iterable[ContendedLock]) -> None:
        state, before = self._state, self._waits
        gap_s, self._sampled_s = min(state.now_s - self._sampled_s, _GAP_MAX_S), state.now_s
        self._waits = {each: before.get(each) or _Wait(each.cpu_time) for each in locks if self._counts(each)}
        for lock, wait in self._waits.items():
            if lock in before:
                is_stuck = lock.cpu_time == wait.cpu_time and self._waits_for_nothing(lock)
                wait.cpu_time, wait.waited_s = lock.cpu_time, wait.waited_s + gap_s
                wait.idle_s = wait.idle_s + gap_s if is_stuck else 0.0
            if wait.idle_s >= KILL_AFTER_S and state.rules.is_due(rules.KILL_RECORD_HOLDER, wait.idle_s):
                reason = f"has done nothing for {wait.idle_s:.0f} s, while others wait"
                kill_holder(state, state.databases[lock.db_id], lock.holder, reason)
        self._warn()

    def _counts(self, lock: ContendedLock) -> bool:
        state, holder = self._state, lock.holder
        if (database := state.databases.get(lock.db_id)) is None:
            return False
        if not holder.is_stopped and (lock.may_last or database.freeze is not FreezeState.THAWED):
            return False
        # A g_lock outlives its holder, and another process may have got that pid.
        return not lock.unique_id or any(
            each.pid == holder.pid and state.records.has_srvid(each.client_id, lock.unique_id)
            for each in state.clients.values()
        )

    def _waits_for_nothing(self, lock: ContendedLock) -> bool:
        """A process that waits for another g_lock is asleep, too. But it runs to retry every 5 to 10 s."""
        state, holder = self._state, lock.holder
        if holder.is_stopped:
            return not state.lease.suspended  # A silent node pauses its servers itself.
        if lock.unique_id and state.databases[lock.db_id].name == LOCKS:
            return False  # A transaction may wait for its input, or for a domain controller.
        if state.is_recovering or state.parts.probes.get(Part.STORAGE):
            return False
        return holder.is_idle and not awaits_daemon(state, holder)

    def _warn(self) -> None:
        """A holder that does nothing comes first: the others may wait for it."""
        long = [lock for lock, wait in self._waits.items() if wait.waited_s >= NAME_AFTER_S]
        long.sort(key=lambda each: (self._waits[each].idle_s < NAME_AFTER_S, each.db_id, each.holder.pid))
        locked = None
        if long:
            database = self._state.databases[long[0].db_id]
            names = list(dict.fromkeys(str(each.holder) for each in long if each.db_id == database.db_id))
            holders = ", ".join(names[:_NAMED_MAX]) + " and others" * (len(names) > _NAMED_MAX)
            locked = codes.RECORD_LOCKED(seconds=NAME_AFTER_S, database=database.name, holders=holders)
        self._state.set_warning("record holder", locked, is_urgent=True)
