# SPDX-License-Identifier: GPL-3.0-or-later
"""Vacuuming: deletes empty records, in small steps that delay no client.

A record's lmaster may delete it only after all other nodes have deleted their copies. Otherwise an old copy
would be mistaken for the current one in the next recovery, and the record would exist again. For the same
reason no copy is deleted while another one has data: the deleted one may be the newer of the two, and the
lmaster may be lost before the older one is gone, too.

Source: docs/reference 7.5.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Final

from ctdbpy.core.effects import JobKind, LogLevel
from ctdbpy.core.jobs import Jobs
from ctdbpy.core.messaging.requests import OK, ControlReply, refuse
from ctdbpy.core.messaging.routing import ControlRouter
from ctdbpy.core.ports import RecordLocked
from ctdbpy.core.procedures import Cancelled, Procedure, Runner, batches
from ctdbpy.core.state import Database, FreezeState, State
from ctdbpy.errors import ProtocolError
from ctdbpy.wire.codecs import U32
from ctdbpy.wire.constants import RecordFlag
from ctdbpy.wire.controls import Control
from ctdbpy.wire.profiles import TWO_PASS_VACUUM
from ctdbpy.wire.records import HEADER, RecBuffer, RecData, RecordHeader

#: Records handled between two pauses: about a millisecond of work.
BATCH_SIZE: Final = 200
_PAUSE_S: Final = 0.005
#: A database may be vacuumed earlier by this fraction of the interval.
_EARLY_FRACTION: Final = 0.05
#: How often to check whether the requested records have arrived.
_POLL_S: Final = 0.05
#: How long to wait while another vacuum run is in progress.
_RETRY_S: Final = 0.5
#: How many records of a database other nodes may ask this one to fetch. They ask again for the rest.
FETCHES_MAX: Final = 100_000
#: Per database: how many keys a node remembers in order to notice that clients use them again, and how many
#: empty records it keeps for that reason.
RETURNED_MAX: Final = 10_000
#: Their keys are files, which clients open again. Most other keys are random.
_FILE_DATABASES: Final = ("locking.tdb", "brlock.tdb")
# Plain numbers, because testing an IntFlag costs more than reading the record.
_READ_ONLY: Final = int(RecordFlag.RO_FLAGS)
_HAS_COPIES: Final = int(RecordFlag.MIGRATED_WITH_DATA)


@dataclass(frozen=True, slots=True)
class _Candidates:
    """Empty records by what has to be done: delete here, ask other nodes first, or leave to their lmaster.

    The data of each is the header that it must still have when it is deleted.
    """

    delete_now: list[RecData]
    try_delete: list[RecData]
    by_lmaster: dict[int, list[RecData]]


class Vacuum:
    """Runs vacuuming on this node, one database at a time, and handles requests of other nodes."""

    def __init__(self, state: State, runner: Runner, routing: ControlRouter, jobs: Jobs) -> None:
        self._state = state
        self._runner = runner
        self._routing = routing
        self._jobs = jobs
        self._due_s: dict[int, float] = {}
        #: When the first database is due.
        self.deadline_s: float | None = None
        self._attaches_seen = 0
        #: Databases that were due, in order. The first one is being vacuumed.
        self._queue: dict[int, None] = {}
        self._fast_runs: dict[int, int] = {}
        self._running: dict[int, Procedure[ControlReply]] = {}
        # By database: keys to fetch, in the order in which they were named.
        self._fetches: dict[int, dict[bytes, None]] = {}
        #: By database: the last keys that were vacuumed, and those that are kept. A full run clears both.
        self._returned: dict[int, tuple[OrderedDict[bytes, None], set[bytes]]] = {}
        #: Databases from which records were deleted since their free areas were counted.
        self._fragmented: set[int] = set()
        #: Databases that may have empty records which are not queued.
        self._unscanned: set[int] = set()

    # -- runs -----------------------------------------------------------------------------------

    def reconcile(self) -> None:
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
            self._returned.pop(db_id, None)
            self._fragmented.discard(db_id)
        self.deadline_s = min(self._due_s.values(), default=None)

    def request_scan(self, database: Database) -> None:
        """Have the next run search the whole file for empty records."""
        self._unscanned.add(database.db_id)

    def wake(self, now_s: float) -> None:
        """Start runs for the databases that are due."""
        # Include those that are due very soon, so that hundreds of databases do not each need a step.
        deadline_s = now_s + self._interval_s * _EARLY_FRACTION
        due = [db_id for db_id, due_s in self._due_s.items() if due_s <= deadline_s]
        self._due_s.update(dict.fromkeys(due, now_s + self._interval_s))
        self.deadline_s = min(self._due_s.values(), default=None)
        if not self._queue:
            self._runner.spawn("vacuum", self._process_queue())
        self._queue.update(dict.fromkeys(due))

    async def _process_queue(self) -> None:
        while self._queue:
            db_id = next(iter(self._queue))
            if database := self._state.databases.get(db_id):
                count = self._state.tunables.vacuum_fast_path_count
                await self._run_exclusively(
                    database, full=bool(count) and self._fast_runs.get(db_id, 0) >= count
                )
            del self._queue[db_id]

    async def run(self, database: Database, *, full: bool) -> ControlReply:
        """Vacuum one database for DB_VACUUM. Succeeds when the records that the run has asked for are here.

        full: first search the whole file for empty records that are not queued.

        A client of another node may keep such a record locked. Then only this answer waits, for up to
        VacuumMaxRunTime: the run itself has ended, and others continue.
        """
        state = self._state
        reply = await self._run_exclusively(database, full=full)
        deadline_s = state.now_s + state.tunables.vacuum_max_run_time
        while reply.is_good:
            if state.databases.get(database.db_id) is not database:
                return refuse(f"cannot vacuum {database.name!r}: it was detached")
            missing = state.records.count_fetches(database.db_id)
            if not missing:
                break
            if state.now_s >= deadline_s or not self._may_run(database):
                return refuse(f"cannot vacuum {database.name!r}: other nodes still have {missing} records")
            await self._runner.sleep(_POLL_S)
        return reply

    async def _run_exclusively(self, database: Database, *, full: bool) -> ControlReply:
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
        timeout = self._runner.sleep(self._state.tunables.vacuum_max_run_time)
        timeout.when_done(procedure.cancel)
        began_s = self._state.now_s
        try:
            reply = await procedure
        except Cancelled:
            reply = refuse(f"vacuuming {database.name!r} was stopped before its end")
        finally:
            self._running.pop(database.db_id, None)
            timeout.resolve(None)
        if database.db_id in self._state.databases:
            self._state.records.note_vacuum(database.db_id, self._state.now_s - began_s)
        if reply.is_good:
            self._fast_runs[database.db_id] = self._fast_runs.get(database.db_id, 0) + 1
        return reply

    async def _run(self, database: Database, full: bool) -> ControlReply:
        if full:
            self._fast_runs[database.db_id] = -1
            self._returned.pop(database.db_id, None)
        if full or database.db_id in self._unscanned:
            await self._scan(database)
            self._unscanned.discard(database.db_id)
        # Take only as many records as are queued now, so that the run ends while clients continue deleting.
        state = self._state
        fetches = self._fetches.pop(database.db_id, {})
        for _ in range(0, state.records.count_deletions(database.db_id), BATCH_SIZE):
            reply = await self._vacuum_batch(
                database, state.records.pop_deletions(database.db_id, BATCH_SIZE)
            )
            if not reply.is_good:
                return reply
            await self._runner.sleep(_PAUSE_S)
        await self._fetch(database, list(fetches))
        await self._repack_if_needed(database)
        return OK

    async def _repack_if_needed(self, database: Database) -> None:
        """Repack the file if its freelist is long, which slows down every store."""
        db_id = database.db_id
        if db_id not in self._fragmented:
            return
        self._fragmented.discard(db_id)
        free_areas = await self._run_job(JobKind.FREELIST_SIZE, database)
        if free_areas is not None and U32.unpack(free_areas) > self._state.tunables.repack_limit:
            await self._run_job(JobKind.REPACK, database)

    async def _fetch(self, database: Database, keys: list[bytes]) -> None:
        """Have empty records migrate here if this node is their lmaster. The next run deletes them."""
        records = self._state.records
        for batch in batches(keys, BATCH_SIZE):
            for key in batch:
                records.vacuum_fetch(database.db_id, key)
            await self._runner.sleep(_PAUSE_S)

    async def _scan(self, database: Database) -> None:
        """Queue every empty record that this node owns. A worker searches the file."""

        def on_records(part: bytes) -> None:
            if database.db_id in self._state.databases:
                for record in iter_records(part):
                    self._state.records.schedule_deletion(database.db_id, record.data[:24], record.key)

        await self._run_job(JobKind.VACUUM_SCAN, database, on_records)

    async def _run_job(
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

    async def _vacuum_batch(self, database: Database, batch: list[tuple[bytes, bytes]]) -> ControlReply:
        """Delete those queued records that may be deleted."""
        state = self._state
        todo = self._classify(database, batch)
        for candidate in todo.delete_now:
            self._delete(database, candidate)
        for lmaster, theirs in todo.by_lmaster.items():
            buffer = RecBuffer(database.db_id, tuple(theirs))
            self._routing.send_noreply(lmaster, Control.VACUUM_FETCH, buffer.pack())
        if not todo.try_delete:
            return OK
        candidates = {candidate.key: candidate for candidate in todo.try_delete}
        for pnn, opcode in self._deletion_steps():
            if not candidates:
                break
            request = RecBuffer(database.db_id, tuple(candidates.values()))
            reply = await self._routing.call(pnn, opcode, request.pack())
            if not reply.is_good:
                return refuse(f"cannot vacuum {database.name!r}: node {pnn}: {reply.error}")
            try:
                kept = RecBuffer.unpack(reply.data).records
            except ProtocolError as reason:
                return refuse(f"cannot vacuum {database.name!r}: node {pnn} sent an invalid answer: {reason}")
            for record in kept:
                candidates.pop(record.key, None)
        for candidate in candidates.values():
            if state.records.lmaster_of(database.db_id, candidate.key) == state.pnn:
                self._delete(database, candidate)
        return OK

    def _deletion_steps(self) -> list[tuple[int, Control]]:
        """The requests that remove the other nodes' copies. All but the first node empty theirs before."""
        state = self._state
        # The next recovery still uses the copies of a member that has just been stopped.
        others = sorted((state.record_holders() | state.membership.admitted) - {state.pnn})
        emptying = [pnn for pnn in others[1:] if state.has_feature(pnn, TWO_PASS_VACUUM)]
        return [
            *((pnn, Control.TRY_EMPTY_RECORDS) for pnn in emptying),
            *((pnn, Control.TRY_DELETE_RECORDS) for pnn in others),
        ]

    def _classify(self, database: Database, batch: list[tuple[bytes, bytes]]) -> _Candidates:
        records, db_id, pnn = self._state.records, database.db_id, self._state.pnn
        todo = _Candidates([], [], {})
        for key, packed in batch:
            try:
                stored = records.fetch(db_id, key)
            except RecordLocked:
                # The record is in use. It will be queued again, or found by a full run.
                continue
            if stored is None or len(stored) != RecordHeader.SIZE:
                continue
            rsn, dmaster, _reserved, flags = HEADER.unpack(stored)
            if dmaster != pnn or rsn != HEADER.unpack(packed)[0]:
                continue
            lmaster = records.lmaster_of(db_id, key)
            if lmaster < 0:
                records.find_lmaster(db_id, key)
                records.schedule_deletion(db_id, packed, key)
                continue
            if self._retain(database, key):
                continue
            if lmaster != pnn:
                todo.by_lmaster.setdefault(lmaster, []).append(RecData(pnn, key, stored))
            elif flags & _READ_ONLY:
                continue
            elif flags & _HAS_COPIES:
                todo.try_delete.append(RecData(0, key, stored))
            else:
                todo.delete_now.append(RecData(0, key, stored))
        return todo

    def _retain(self, database: Database, key: bytes) -> bool:
        """Note that an empty record is due to be vacuumed. True if it stays here instead.

        The records of a closed file are empty, and the next open has to wait for them. So a node keeps those
        that its clients have used again, until the next full run. A remote node does so in all databases. A
        record that was used only once goes, so that other nodes need not ask here for it.
        """
        state = self._state
        is_wanted = state.own.is_remote or database.name in _FILE_DATABASES
        if not is_wanted or not state.tunables.vacuum_fast_path_count:
            return False
        if database.db_id not in self._returned:
            self._returned[database.db_id] = (OrderedDict(), set())
        returned, kept = self._returned[database.db_id]
        if key in returned and len(kept) < RETURNED_MAX:
            kept.add(key)
        if key in kept:
            return True
        returned[key] = None
        if len(returned) > RETURNED_MAX:
            returned.popitem(last=False)
        return False

    def _delete(self, database: Database, candidate: RecData) -> None:
        if self._state.records.delete_if_unchanged(database.db_id, candidate.key, candidate.data):
            self._fragmented.add(database.db_id)
        else:
            self._state.log(LogLevel.DEBUG, f"{database.name!r}: record {candidate.key!r} changed, kept")

    # -- for other nodes ------------------------------------------------------------------------

    def try_delete(self, buffer: RecBuffer, database: Database, *, keeps_headers: bool) -> ControlReply:
        """The lmaster wants to delete these records: delete or empty stale copies, and return those kept."""
        if database.prepared is not None:
            # The next recovery may still use the copies of a stopped node, which the lmaster does not ask.
            return ControlReply(data=buffer.pack())
        kept = (each for each in buffer.records if not self._try_delete_copy(database, each, keeps_headers))
        return ControlReply(data=RecBuffer(buffer.db_id, tuple(kept)).pack())

    def _try_delete_copy(self, database: Database, record: RecData, keeps_header: bool) -> bool:
        lmaster = self._state.records.lmaster_of(database.db_id, record.key)
        if lmaster == self._state.pnn or len(record.data) < RecordHeader.SIZE:
            return False
        rsn, _dmaster, _reserved, flags = HEADER.unpack_from(record.data)
        if flags & _READ_ONLY:
            return False
        is_deleted = self._state.records.try_delete(database.db_id, record.key, rsn, keeps_header)
        if is_deleted:
            self._fragmented.add(database.db_id)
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
        return not state.is_recovering and not state.is_inactive and database.freeze is FreezeState.THAWED


def iter_records(part: bytes) -> Iterator[RecData]:
    """Unpack back-to-back records."""
    offset = 0
    while offset < len(part):
        record, offset = RecData.unpack_at(part, offset)
        yield record
