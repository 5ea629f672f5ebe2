# SPDX-License-Identifier: GPL-3.0-or-later
"""Vacuuming: deletes empty records, in small steps that delay no client.

A record's lmaster may delete it only after all other nodes have deleted their copies. Otherwise an old copy
would be mistaken for the current one in the next recovery, and the record would exist again.

Source: docs/reference 7.5.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from typing import Final, TypeVar

from ctdbpy.core.effects import JobKind, LogLevel
from ctdbpy.core.jobs import Jobs
from ctdbpy.core.messaging.requests import OK, Reply, refuse
from ctdbpy.core.messaging.routing import Routing
from ctdbpy.core.ports import Busy
from ctdbpy.core.procedures import Cancelled, Procedure, Runner
from ctdbpy.core.state import Database, Freeze, State
from ctdbpy.errors import ProtocolError
from ctdbpy.wire.codecs import U32
from ctdbpy.wire.constants import RecordFlag
from ctdbpy.wire.controls import Control
from ctdbpy.wire.records import HEADER, RecBuffer, RecData, RecordHeader

_T = TypeVar("_T")

#: Records handled between two pauses: about a millisecond of work.
STEP: Final = 200
_PAUSE_S: Final = 0.005
#: A database may be vacuumed earlier by this fraction of the interval.
_EARLY_PART: Final = 0.05
#: How often to check whether the requested records have arrived.
_LOOK_S: Final = 0.05
#: How long to wait while another vacuum run is in progress.
_RETRY_S: Final = 0.5
#: How many records of a database other nodes may ask this one to fetch. They ask again for the rest.
FETCHES_MAX: Final = 100_000
# Plain numbers, because testing an IntFlag costs more than reading the record.
_READ_ONLY: Final = int(RecordFlag.RO_FLAGS)
_HAS_COPIES: Final = int(RecordFlag.MIGRATED_WITH_DATA)


@dataclass(frozen=True, slots=True)
class _Sorted:
    """Empty records by what has to be done: delete here, ask other nodes first, or leave to their lmaster.

    The data of each is the header that it must still have when it is deleted.
    """

    delete_now: list[RecData]
    try_delete: list[RecData]
    elsewhere: dict[int, list[RecData]]


class Vacuum:
    """Runs vacuuming on this node, one database at a time, and handles requests of other nodes."""

    def __init__(self, state: State, runner: Runner, routing: Routing, jobs: Jobs) -> None:
        self._state = state
        self._runner = runner
        self._routing = routing
        self._jobs = jobs
        self._due_s: dict[int, float] = {}
        self._first_s: float | None = None
        self._attaches_seen = 0
        #: Databases that were due, in order. The first one is being vacuumed.
        self._turns: dict[int, None] = {}
        self._fast_runs: dict[int, int] = {}
        self._running: dict[int, Procedure[Reply]] = {}
        # By database: keys to fetch, in the order in which they were named.
        self._fetches: dict[int, dict[bytes, None]] = {}
        #: Databases from which records were deleted since their free areas were counted.
        self._thinned: set[int] = set()

    # -- runs -----------------------------------------------------------------------------------

    @property
    def deadline_s(self) -> float | None:
        """When the first database is due."""
        return self._first_s

    def settle(self) -> None:
        """Schedule new databases, forget detached ones, and stop runs that are not allowed any more."""
        databases = self._state.databases
        if self._attaches_seen != self._state.attaches:
            self._attaches_seen = self._state.attaches
            self._schedule()
        for db_id, procedure in self._running.items():
            if db_id not in databases or not self._may_run(databases[db_id]):
                procedure.cancel()

    def _schedule(self) -> None:
        databases = self._state.databases
        for db_id, database in databases.items():
            if db_id not in self._due_s and database.is_volatile:
                self._due_s[db_id] = self._state.now_s + self._interval_s
        for db_id in [each for each in self._due_s if each not in databases]:
            del self._due_s[db_id]
            self._fast_runs.pop(db_id, None)
            self._fetches.pop(db_id, None)
            self._thinned.discard(db_id)
        self._first_s = min(self._due_s.values(), default=None)

    def wake(self, now_s: float) -> None:
        """Start runs for the databases that are due."""
        # Include those that are due very soon, so that hundreds of databases do not each need a step.
        until_s = now_s + self._interval_s * _EARLY_PART
        due = [db_id for db_id, due_s in self._due_s.items() if due_s <= until_s]
        self._due_s.update(dict.fromkeys(due, now_s + self._interval_s))
        self._first_s = min(self._due_s.values(), default=None)
        if not self._turns:
            self._runner.spawn("vacuum", self._take_turns())
        self._turns.update(dict.fromkeys(due))

    async def _take_turns(self) -> None:
        while self._turns:
            db_id = next(iter(self._turns))
            if database := self._state.databases.get(db_id):
                count = self._state.tunables.vacuum_fast_path_count
                await self._run_alone(database, full=bool(count) and self._fast_runs.get(db_id, 0) >= count)
            del self._turns[db_id]

    async def run(self, database: Database, *, full: bool) -> Reply:
        """Vacuum one database for DB_VACUUM. Succeeds when the records that the run has asked for are here.

        full: first search the whole file for empty records that are not queued.

        A client of another node may keep such a record locked. Then only this answer waits, for up to
        VacuumMaxRunTime: the run itself has ended, and others continue.
        """
        state = self._state
        reply = await self._run_alone(database, full=full)
        until_s = state.now_s + state.tunables.vacuum_max_run_time
        while reply.is_good:
            if state.databases.get(database.db_id) is not database:
                return refuse(f"cannot vacuum {database.name!r}: it was detached")
            missing = state.records.count_fetches(database.db_id)
            if not missing:
                break
            if state.now_s >= until_s or not self._may_run(database):
                return refuse(f"cannot vacuum {database.name!r}: other nodes still have {missing} records")
            await self._runner.sleep(_LOOK_S)
        return reply

    async def _run_alone(self, database: Database, *, full: bool) -> Reply:
        """Do one run when no other is in progress. It does not wait for the records that it asks for."""
        if not database.is_volatile:
            return refuse(f"cannot vacuum {database.name!r}: it is not volatile")
        while self._running:
            await self._runner.sleep(_RETRY_S)
        if self._state.databases.get(database.db_id) is not database:
            return refuse(f"cannot vacuum {database.name!r}: it was detached")
        if not self._may_run(database):
            return refuse(f"cannot vacuum {database.name!r}: recovery is active or it is frozen")
        procedure = self._runner.spawn(f"vacuum {database.name}", self._run(database, full))
        self._running[database.db_id] = procedure
        limit = self._runner.sleep(self._state.tunables.vacuum_max_run_time)
        limit.when_done(procedure.cancel)
        began_s = self._state.now_s
        try:
            reply = await procedure
        except Cancelled:
            reply = refuse(f"vacuuming {database.name!r} was stopped before its end")
        finally:
            self._running.pop(database.db_id, None)
            limit.resolve(None)
        if database.db_id in self._state.databases:
            self._state.records.note_vacuum(database.db_id, self._state.now_s - began_s)
        if reply.is_good:
            self._fast_runs[database.db_id] = self._fast_runs.get(database.db_id, 0) + 1
        return reply

    async def _run(self, database: Database, full: bool) -> Reply:
        if full:
            self._fast_runs[database.db_id] = -1
            await self._scan(database)
        # Take only as many records as are queued now, so that the run ends while clients continue deleting.
        state = self._state
        fetches = self._fetches.pop(database.db_id, {})
        for _ in range(0, state.records.count_deletions(database.db_id), STEP):
            reply = await self._vacuum(database, state.records.take_deletions(database.db_id, STEP))
            if not reply.is_good:
                return reply
            await self._runner.sleep(_PAUSE_S)
        await self._fetch(database, list(fetches))
        await self._tidy(database)
        return OK

    async def _tidy(self, database: Database) -> None:
        """Repack the file if its freelist is long, which slows down every store."""
        db_id = database.db_id
        if db_id not in self._thinned:
            return
        self._thinned.discard(db_id)
        found = await self._have_done(JobKind.FREE_AREAS, database)
        if found is not None and U32.unpack(found) > self._state.tunables.repack_limit:
            await self._have_done(JobKind.REPACK, database)

    async def _fetch(self, database: Database, keys: list[bytes]) -> None:
        """Have empty records migrate here if this node is their lmaster. The next run deletes them."""
        records = self._state.records
        for batch in batches(keys, STEP):
            for key in batch:
                records.vacuum_fetch(database.db_id, key)
            await self._runner.sleep(_PAUSE_S)

    async def _scan(self, database: Database) -> None:
        """Queue every empty record that this node owns. A worker searches the file."""

        def found(part: bytes) -> None:
            if database.db_id in self._state.databases:
                for record in records_in(part):
                    self._state.records.schedule_deletion(database.db_id, record.data[:24], record.key)

        await self._have_done(JobKind.VACUUM_SCAN, database, found)

    async def _have_done(
        self, kind: JobKind, database: Database, on_part: Callable[[bytes], None] | None = None
    ) -> bytes | None:
        """Run a worker job and return its result. A failure is logged, and returns None."""
        job = self._jobs.start(kind, database.db_id, on_part=on_part)
        try:
            outcome = await job.ended
        finally:
            self._jobs.stop(job.job_id)
        if outcome.is_good:
            return outcome.data
        verb = "scan" if kind is JobKind.VACUUM_SCAN else "repack"
        self._state.log(LogLevel.WARNING, f"cannot {verb} {database.name!r}: {outcome.error}")
        return None

    async def _vacuum(self, database: Database, batch: list[tuple[bytes, bytes]]) -> Reply:
        """Delete those queued records that may be deleted."""
        state = self._state
        todo = self._sort(database, batch)
        for doomed in todo.delete_now:
            self._delete(database, doomed)
        for lmaster, theirs in todo.elsewhere.items():
            buffer = RecBuffer(database.db_id, tuple(theirs))
            self._routing.tell(lmaster, Control.VACUUM_FETCH, buffer.pack())
        if not todo.try_delete:
            return OK
        candidates = {doomed.key: doomed for doomed in todo.try_delete}
        for pnn in sorted(state.sharing()):
            if pnn == state.pnn or not candidates:
                continue
            records = tuple(candidates.values())
            reply = await self._routing.call(
                pnn, Control.TRY_DELETE_RECORDS, RecBuffer(database.db_id, records).pack()
            )
            if not reply.is_good:
                return refuse(f"cannot vacuum {database.name!r}: node {pnn}: {reply.error}")
            try:
                kept = RecBuffer.unpack(reply.data).records
            except ProtocolError as reason:
                return refuse(f"cannot vacuum {database.name!r}: node {pnn} sent an invalid answer: {reason}")
            for record in kept:
                candidates.pop(record.key, None)
        for doomed in candidates.values():
            if state.records.lmaster_of(doomed.key) == state.pnn:
                self._delete(database, doomed)
        return OK

    def _sort(self, database: Database, batch: list[tuple[bytes, bytes]]) -> _Sorted:
        records, db_id, pnn = self._state.records, database.db_id, self._state.pnn
        todo = _Sorted([], [], {})
        for key, packed in batch:
            try:
                stored = records.fetch(db_id, key)
            except Busy:
                # The record is in use. It will be queued again, or found by a full run.
                continue
            if stored is None or len(stored) != RecordHeader.SIZE:
                continue
            rsn, dmaster, _reserved, flags = HEADER.unpack(stored)
            if dmaster != pnn or rsn != HEADER.unpack(packed)[0]:
                continue
            lmaster = records.lmaster_of(key)
            if lmaster < 0:
                break
            if lmaster != pnn:
                todo.elsewhere.setdefault(lmaster, []).append(RecData(pnn, key, stored))
            elif flags & _READ_ONLY:
                continue
            elif flags & _HAS_COPIES:
                todo.try_delete.append(RecData(0, key, stored))
            else:
                todo.delete_now.append(RecData(0, key, stored))
        return todo

    def _delete(self, database: Database, doomed: RecData) -> None:
        if self._state.records.delete_if_unchanged(database.db_id, doomed.key, doomed.data):
            self._thinned.add(database.db_id)
        else:
            self._state.log(LogLevel.DEBUG, f"{database.name!r}: record {doomed.key!r} changed, kept")

    # -- for other nodes ------------------------------------------------------------------------

    def try_delete(self, buffer: RecBuffer, database: Database) -> Reply:
        """The lmaster wants to delete these records: delete stale copies here, and return those kept."""
        state = self._state
        kept = tuple(
            record
            for record in buffer.records
            if not self._gives_up(database, record, state.records.lmaster_of(record.key))
        )
        return Reply(data=RecBuffer(buffer.db_id, kept).pack())

    def _gives_up(self, database: Database, record: RecData, lmaster: int) -> bool:
        if lmaster == self._state.pnn or len(record.data) < RecordHeader.SIZE:
            return False
        rsn, _dmaster, _reserved, flags = HEADER.unpack_from(record.data)
        if flags & _READ_ONLY:
            return False
        is_deleted = self._state.records.try_delete(database.db_id, record.key, rsn)
        if is_deleted:
            self._thinned.add(database.db_id)
        return is_deleted

    def fetch(self, buffer: RecBuffer, database: Database) -> None:
        """Another node has empty records, and this node is their lmaster. The next run fetches them."""
        keys = self._fetches.setdefault(database.db_id, {})
        for record in buffer.records:
            if len(keys) >= FETCHES_MAX:
                return
            keys[record.key] = None

    # -- helpers --------------------------------------------------------------------------------

    @property
    def _interval_s(self) -> float:
        return max(self._state.tunables.vacuum_interval, 1)

    def _may_run(self, database: Database) -> bool:
        state = self._state
        return not state.is_recovering and not state.is_inactive and database.freeze is Freeze.THAWED


def records_in(part: bytes) -> Iterator[RecData]:
    """Unpack back-to-back records."""
    offset = 0
    while offset < len(part):
        record, offset = RecData.unpack_at(part, offset)
        yield record


def batches(items: Iterable[_T], size: int) -> Iterator[list[_T]]:
    """Split the items into lists of at most `size`."""
    batch: list[_T] = []
    for item in items:
        batch.append(item)
        if len(batch) == size:
            yield batch
            batch = []
    if batch:
        yield batch
