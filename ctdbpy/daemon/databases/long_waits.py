# SPDX-License-Identifier: GPL-3.0-or-later
"""Reports long waits for database locks, and runs the administrator's lock debug script.

A process that holds such a lock, often because it hangs in a file system, blocks clients and recoveries.

Source: ctdb.conf(5), `lock debug script`; it is called with PID, RECORD or DB, the file, and MUTEX or FCNTL.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine, Iterable
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final

from ctdbpy.conditions import codes
from ctdbpy.conditions.condition import Condition
from ctdbpy.core.inputs import WarningChanged
from ctdbpy.daemon.loop.tasks import Spawn
from ctdbpy.store.lock_holders import find_holders
from ctdbpy.store.tdb import MUTEX_LOCKING, Tdb

#: Shorter waits are not logged. Longer ones are logged at this interval.
CHECK_INTERVAL_S: Final = 10.0


@dataclass(frozen=True, slots=True)
class LockWait:
    """A process that waits for one record's lock, or for those of a whole database.

    wait_id: stays the same during one wait.
    """

    wait_id: int
    pid: int
    is_record: bool
    path: str
    has_mutexes: bool
    tdb: Tdb | None = field(default=None, compare=False)

    @classmethod
    def of(cls, tdb: Tdb, wait_id: int, pid: int, *, is_record: bool) -> LockWait:
        """A wait for a lock in this file."""
        return cls(wait_id, pid, is_record, tdb.path, bool(tdb.flags & MUTEX_LOCKING), tdb)


@dataclass(eq=False, repr=False)
class LockWaitMonitor:
    """Samples all waits every ten seconds, so short waits cost nothing."""

    waits: Callable[[], Iterable[LockWait]]
    script: Path | None
    run: Callable[[list[str]], Coroutine[Any, Any, None]]
    log: Callable[[str], None]
    spawn: Spawn
    report: Callable[[WarningChanged], None] = lambda _input: None

    def __post_init__(self) -> None:
        self._intervals_waited: dict[LockWait, int] = {}
        self._is_debugging = False
        self._reported: Condition | None = None
        self._timer: asyncio.TimerHandle | None = None

    def start(self) -> None:
        self._timer = asyncio.get_running_loop().call_later(CHECK_INTERVAL_S, self._on_timer)

    def stop(self) -> None:
        if self._timer is not None:
            self._timer.cancel()

    def check(self) -> None:
        """Log the waits that were already pending at the previous check."""
        self._intervals_waited = {each: self._intervals_waited.get(each, -1) + 1 for each in self.waits()}
        overdue = {each: intervals for each, intervals in self._intervals_waited.items() if intervals}
        for wait, intervals in overdue.items():
            what = "a record" if wait.is_record else "every record"
            advice = "" if self.script else "; '[database] lock debug script' can tell which"
            held = f"a program has held {what} of '{wait.path}' locked"
            self.log(f"{held} for more than {CHECK_INTERVAL_S * intervals:g} s{advice}")
        found = next((_describe(each.tdb, each.pid) for each in overdue if each.is_record and each.tdb), None)
        if found != self._reported:
            self._reported = found
            self.report(WarningChanged("record lock", found))
        if overdue and self.script is not None and not self._is_debugging:
            self._is_debugging = True
            self.spawn("lock debug script", self._debug(self.script, next(iter(overdue))))

    def _on_timer(self) -> None:
        self.check()
        self.start()

    async def _debug(self, script: Path, wait: LockWait) -> None:
        scope, kind = "RECORD" if wait.is_record else "DB", "MUTEX" if wait.has_mutexes else "FCNTL"
        try:
            await self.run([str(script), str(wait.pid), scope, wait.path, kind])
        finally:
            self._is_debugging = False


def _describe(tdb: Tdb, waiter_pid: int) -> Condition | None:
    if find_holders(tdb, waiter_pid).processes:
        return None  # `core.records.stuck_holders` names the right one.
    return codes.RECORD_LOCKED(
        seconds=CHECK_INTERVAL_S, database=Path(tdb.path).stem, holders="an unknown process"
    )
