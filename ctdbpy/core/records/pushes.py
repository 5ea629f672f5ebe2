# SPDX-License-Identifier: GPL-3.0-or-later
"""Copies of records that their owners push to other nodes (PUSH_RECORD), to survive a crash of the owner.

smbd uses its next persistent transaction as a barrier: if that succeeds, every node must have the copies on
disk. So a copy is stored before the next control is handled, and an update is answered only after all copies
that arrived before it are on disk.

Source: ctdb_control_push_record in ctdb_daemon.c, db_ctdb_storev in dbwrap_ctdb.c (Samba 4.25).
"""

from __future__ import annotations

from dataclasses import replace
from typing import Final

from ctdbpy.core.effects import JobKind
from ctdbpy.core.jobs import Jobs
from ctdbpy.core.procedures import Procedure, Runner
from ctdbpy.core.state import Database, State
from ctdbpy.errors import StoreError
from ctdbpy.wire.constants import RecordFlag
from ctdbpy.wire.structures import PushRecord

#: Waits while a program locks the record's chain. Each is twice as long as the one before.
_BUSY_FIRST_S: Final = 0.001
_BUSY_MAX_S: Final = 0.05


class Pushes:
    """Copies that are not on disk yet. Each has a procedure that returns an error text, or ""."""

    def __init__(self, state: State, runner: Runner, jobs: Jobs) -> None:
        self._state = state
        self._runner = runner
        self._jobs = jobs
        self._under_way: dict[Procedure[str], None] = {}
        #: By database: the flush that has not begun yet, and the last one requested.
        self._next: dict[int, Procedure[str]] = {}
        self._last: dict[int, Procedure[str]] = {}

    def take(self, database: Database, pushed: PushRecord) -> Procedure[str]:
        """Store a copy, now or when its chain is not locked any more, and flush it to disk.

        Raises StoreError.
        """
        header = replace(pushed.header, flags=pushed.header.flags | RecordFlag.MIGRATED_WITH_DATA)
        pushed = replace(pushed, header=header)
        push = self._runner.spawn(
            f"push to {database.name}", self._finish(database, pushed, is_stored=self._store(pushed))
        )
        self._under_way[push] = None
        push.when_done(lambda: self._under_way.pop(push, None))
        return push

    @property
    def are_under_way(self) -> bool:
        """True if copies are not on disk yet."""
        return bool(self._under_way)

    async def finish(self) -> str:
        """Wait until all copies that have arrived so far are on disk. Returns the first error, or ""."""
        problems = [problem for push in list(self._under_way) if (problem := await push)]
        return problems[0] if problems else ""

    def _store(self, pushed: PushRecord) -> bool:
        return self._state.records.store_copy(pushed.db_id, pushed.key, pushed.header.pack(), pushed.value)

    async def _finish(self, database: Database, pushed: PushRecord, *, is_stored: bool) -> str:
        state = self._state
        limit_s = state.now_s + state.tunables.control_timeout
        wait_s = _BUSY_FIRST_S
        while not is_stored:
            await self._runner.sleep(wait_s)
            wait_s = min(2 * wait_s, _BUSY_MAX_S)
            if pushed.generation != state.generation or state.databases.get(database.db_id) is not database:
                # A recovery has given all nodes the record as its owner had it.
                return ""
            if database.generation != state.generation and database.transaction is None:
                # No node has rebuilt the database yet, so the recovery under way will do the same. A commit
                # must not wait for that: its client may hold a record of this database.
                return ""
            try:
                is_stored = self._store(pushed)
            except StoreError as error:
                return str(error)
            if not is_stored and state.now_s >= limit_s:
                return f"the chain of {pushed.key!r} in {database.name!r} stays locked"
        return await self._flush(database.db_id)

    def _flush(self, db_id: int) -> Procedure[str]:
        """Request a flush that begins after this call.

        Copies that arrive while another flush runs share one.
        """
        flush = self._next.get(db_id)
        if flush is None:
            work = self._run_flush(db_id, self._last.get(db_id))
            flush = self._next[db_id] = self._last[db_id] = self._runner.spawn("flush copies", work)
        return flush

    async def _run_flush(self, db_id: int, before: Procedure[str] | None) -> str:
        if before is not None:
            await before
        mine = self._next.pop(db_id)
        outcome = await self._jobs.start(JobKind.SYNC, db_id).ended
        if self._last.get(db_id) is mine:
            del self._last[db_id]
        return "" if outcome.is_good else outcome.error
