# SPDX-License-Identifier: GPL-3.0-or-later
"""Executes bulk jobs on an open TDB: in a worker on its own handle, in the simulator on a TDB in memory."""

from __future__ import annotations

import errno
import os
from collections.abc import Generator, Iterator, Mapping
from contextlib import closing, contextmanager
from typing import Final

from ctdbpy.errors import StoreError
from ctdbpy.store import bulk, journal
from ctdbpy.store.chains import HEADER_BYTES, OFFSET_BYTES, are_empty, chain_starts
from ctdbpy.store.digests import add_records
from ctdbpy.store.directory import Directory, read_records
from ctdbpy.store.disk_errors import is_transient
from ctdbpy.store.kept_copies import keep_file, keep_records
from ctdbpy.store.lost_files import drop_damaged_recovery_area
from ctdbpy.store.merge import MergeTable
from ctdbpy.store.reserves import covers_small_transaction
from ctdbpy.store.tdb import Tdb
from ctdbpy.store.workers import jobs
from ctdbpy.store.workers.jobs import JobDatabase, Task, TaskKind
from ctdbpy.wire.codecs import U64
from ctdbpy.wire.directory import Batch, Batches, DirectoryPlan, RangeRequests
from ctdbpy.wire.histories import Content
from ctdbpy.wire.records import EMPTY_COPY, RecBuffer, RecData

#: All clients of a database wait while a file is repacked: two seconds for 150,000 records.
REPACK_RECORDS_MAX: Final = 20_000
#: With more changes than this, a directory rebuild writes the whole file again. Each change may leave a small
#: hole, and libtdb walks past all of them whenever it needs room for a larger record.
CHANGES_IN_PLACE_MAX: Final = 500


class WrongState(StoreError):
    """The database is not in the state that the job needs, frozen or in a transaction."""


class Unreadable(StoreError):
    """libtdb cannot walk through the records of a file."""


class FileLost(StoreError):
    """The path does not lead to the daemon's file any more. The job has not begun."""


class JobRunner:
    """Runs jobs on one database, and tracks whether it is frozen and in a transaction.

    Freezing may block on other processes, so the caller does it, and then calls `mark_frozen`.
    """

    def __init__(self, tdb: Tdb, database: JobDatabase) -> None:
        self.tdb = tdb
        self.database = database
        self.is_frozen = database.is_frozen
        self.in_transaction = False
        #: The simulator lowers this, because its databases are small.
        self.changes_in_place_max = CHANGES_IN_PLACE_MAX
        # True once libtdb's transaction has started. Starting copies the hash table, so it is deferred until
        # the first change: many databases stay empty in a recovery.
        self._is_started = False
        # Content of a TDB in memory before its transaction. libtdb has no transactions for these.
        self._rollback_records: dict[bytes, bytes] = {}
        self._merge: MergeTable | None = None
        self._directory: Directory | None = None
        # The directory has read the records of the file. Otherwise they are stale.
        self._is_source = False
        # Sequence number and digest of what the open transaction has stored since it wiped the database.
        # That saves reading the records again, which is slow within a transaction.
        self._running_digest: tuple[int, int] | None = None

    @property
    def rollback_records(self) -> dict[bytes, bytes] | None:
        """The content to which an in-memory TDB rolls back; None outside a transaction."""
        return self._rollback_records if self.in_transaction else None

    def mark_frozen(self) -> bytes:
        """Note that the caller has acquired all locks. Returns the reply to FREEZE."""
        self.is_frozen = True
        if not self.database.is_volatile or self.in_transaction:
            return b""
        is_empty = not bulk.count(self.tdb)[0] if self.tdb.is_in_memory else are_empty(self._chain_starts())
        return EMPTY_COPY if is_empty else b""

    def perform(self, task: Task) -> Generator[bytes, None, bytes]:
        """Yield a job's partial replies, and return the last. Raises StoreError, ProtocolError."""
        match task:
            case jobs.Traverse():
                owner = None if task.owner == jobs.NO_OWNER else task.owner
                scan = bulk.traverse(
                    self.tdb, reqid=task.reqid, owner=owner, with_empty=task.with_empty, limit=task.limit
                )
                return (yield from self._scan(scan))
            case jobs.PullRecords():
                scan = bulk.pull(
                    self.tdb,
                    db_id=self.database.db_id,
                    lmaster=task.lmaster,
                    lmasters=task.lmasters,
                    limit=task.limit,
                )
                return (yield from self._scan(scan))
            case jobs.VacuumScan():
                return (yield from self._scan(bulk.vacuum_scan(self.tdb, pnn=task.pnn, limit=task.limit)))
            case jobs.PushRecords():
                self._require_transaction("push to")
                return jobs.pack_count(*self._push(task))
            case jobs.Gather():
                return jobs.pack_count(self._begin_merge(task))
            case jobs.Merge():
                if self._merge is None:
                    raise WrongState(f"cannot merge into {self.database.path!r}: no merge has begun")
                return jobs.pack_count(self._merge.add(task.buffer, task.pnn))
            case jobs.Spread():
                return (yield from self._distribute(task))
            case jobs.Update():
                if self.is_frozen:
                    raise WrongState(f"cannot update {self.database.path!r}: it is frozen")
                if self.database.is_volatile:
                    return jobs.pack_count(self._update(task))
                new = {each.key: each.data for each in RecBuffer.unpack(task.buffer).records}
                with _reading():
                    old = {key: self.tdb.fetch(key) or b"" for key in new}
                change = self._digest_of(new) - self._digest_of(old)
                return jobs.pack_count(self._update(task)) + U64.pack(change % 2**64)
            case jobs.Digest():
                return Content(*self._digest(task.buffer)).pack()
            case jobs.KeepCopy(stem, buffer):
                if buffer:
                    return os.fsencode(keep_records(self.tdb, stem, buffer, self.database.db_id))
                return os.fsencode(keep_file(self.tdb, stem))
            case jobs.DirectoryTask():
                return self._run_directory_task(task)
            case jobs.SimpleTask():
                return self._run_simple(task.kind)

    def _update(self, task: jobs.Update) -> int:
        if isinstance(task, jobs.HandlesUpdate):
            return journal.commit(self.tdb, task.buffer, self.database.db_id)
        return bulk.update_records(
            self.tdb,
            task.buffer,
            db_id=self.database.db_id,
            is_volatile=self.database.is_volatile,
            pnn=task.pnn,
            lmasters=task.lmasters,
            prepare=lambda: journal.checkpoint(self.tdb),
        )

    def _digest_of(self, records: Mapping[bytes, bytes]) -> int:
        parts = tuple(RecData(0, key, data) for key, data in records.items())
        return add_records(RecBuffer(self.database.db_id, parts).pack())[1]

    def _digest(self, buffer: bytes) -> tuple[int, int]:
        if buffer:
            return add_records(buffer)
        if self.in_transaction and self._running_digest is not None:
            return self._running_digest
        digest = (0, 0)
        with _reading():
            for part in self._scan(bulk.pull(self.tdb, db_id=self.database.db_id)):
                digest = add_records(part, *digest)
        return digest

    def _check(self) -> None:
        with self._borrow_locks(), _reading():
            self.tdb.check()

    def _needs_wipe(self) -> bool:
        """A file without records needs one only if damage has cut them off."""
        if not are_empty(self._chain_starts()):
            return True
        has_grown = os.fstat(self.tdb.fileno()).st_size > HEADER_BYTES + OFFSET_BYTES * (
            self.tdb.hash_size + 1
        )
        try:
            if has_grown and not self.database.is_volatile:
                self._check()
        except Unreadable:
            return True
        return False

    def _begin_merge(self, task: jobs.Gather) -> int:
        self._merge = merge = MergeTable(self.database.db_id, self.database.is_volatile, self.tdb.hash_size)
        if not task.with_own or are_empty(starts := self._chain_starts()):
            return 0
        with self._borrow_locks():
            return merge.add_local(self.tdb, task.pnn, starts)

    def _distribute(self, task: jobs.Spread) -> Generator[bytes, None, bytes]:
        """Yield each buffer before storing it here, so that the other nodes store it in parallel."""
        self._require_transaction("spread")
        merge, self._merge = self._merge, None
        if merge is None:
            raise WrongState(f"cannot spread {self.database.path!r}: no merge has begun")
        total = 0
        while True:
            buffer, count = merge.next_buffer(task.pnn, task.limit)
            if not count:
                return jobs.pack_count(total)
            yield buffer
            self._push(jobs.PushRecords(buffer, task.pnn, task.lmasters))
            total += count

    def _push(self, task: jobs.PushRecords) -> tuple[int, list[bytes]]:
        self._start_tdb_transaction()
        if self._running_digest is not None:
            self._running_digest = add_records(task.buffer, *self._running_digest)
        return bulk.push(
            self.tdb,
            task.buffer,
            db_id=self.database.db_id,
            is_volatile=self.database.is_volatile,
            pnn=task.pnn,
            lmasters=task.lmasters,
        )

    def _run_directory_task(self, task: jobs.DirectoryTask) -> bytes:
        if task.kind is TaskKind.SCAN_COPIES:
            return self._scan_copies(DirectoryPlan.unpack(task.data), task.pnn).pack()
        if task.kind is TaskKind.READ_COPIES:
            with self._borrow_locks():
                return read_records(self.tdb, task.data)
        directory = self._directory
        if directory is None:
            raise WrongState(f"cannot do {task.kind.name} on {self.database.path!r}: it was not scanned")
        match task.kind:
            case TaskKind.LEARN_RANGES:
                directory.learn_ranges(task.data)
            case TaskKind.NEXT_REPORTS:
                reports = directory.next_reports()
                if not reports and not self.in_transaction:
                    # A banned or stopped node stores nothing, and may stay frozen for long.
                    self._directory = None
                return _batches(reports).pack()
            case TaskKind.ADD_REPORT:
                directory.add_report(task.pnn, task.data)
            case TaskKind.NEXT_ORPHANS:
                return _batches(directory.next_orphans()).pack()
            case TaskKind.ADD_ORPHANS:
                directory.add_orphans(task.pnn, task.data)
            case TaskKind.STORE_DIRECTORY:
                self._store_directory(directory)
            case _:
                raise AssertionError(f"{task.kind.name} is no job of a directory rebuild")
        return b""

    def _scan_copies(self, plan: DirectoryPlan, pnn: int) -> RangeRequests:
        self._directory, self._is_source = None, pnn in plan.sources
        directory = Directory(plan, pnn, self.tdb.hash_size)
        if self._is_source:
            with closing(self._scan(bulk.pull(self.tdb, db_id=plan.db_id))) as buffers:
                for buffer in buffers:
                    directory.add_local(buffer)
        self._directory = directory
        return RangeRequests(
            claims=_batches(directory.ranges(claimed=True)), lookups=_batches(directory.ranges(claimed=False))
        )

    def _store_directory(self, directory: Directory) -> None:
        self._require_transaction("store the directory of")
        self._directory = None
        changes_max = self.changes_in_place_max if covers_small_transaction(self.tdb) else 0
        is_wiped = not self._is_source or directory.changes > changes_max
        if is_wiped:
            self._run_simple(TaskKind.WIPE)
        if directory.changes:
            self._start_tdb_transaction()
        directory.store(self.tdb, is_wiped)

    def _scan(self, scan: bulk.Scan) -> Generator[bytes, None, bytes]:
        if not (self.is_frozen or self.database.is_volatile):
            # Read everything at once. Otherwise a slow scan could see half of a concurrent commit.
            scan.read_all()
        if are_empty(starts := self._chain_starts()):
            return jobs.pack_count(0)
        scan.skip_empty(starts)
        with self._borrow_locks():
            yield from scan
        return jobs.pack_count(scan.count)

    def _run_simple(self, kind: TaskKind) -> bytes:
        match kind:
            case TaskKind.BEGIN:
                self._begin()
            case TaskKind.COMMIT:
                self._require_transaction("commit")
                self.in_transaction = False
                self._rollback_records.clear()
                if self._is_started:
                    self._is_started = False
                    self.tdb.transaction_commit(frozen=True)
            case TaskKind.CANCEL:
                self._require_transaction("cancel")
                self._cancel()
            case TaskKind.WIPE:
                self._require_transaction("wipe")
                if self._needs_wipe():
                    if not (self.database.is_volatile or self._is_started):
                        drop_damaged_recovery_area(self.tdb)
                    self._start_tdb_transaction()
                    self.tdb.wipe_all()
                self._running_digest = None if self.database.is_volatile else (0, 0)
            case TaskKind.CHECK:
                self._check()
            case TaskKind.FREELIST_SIZE:
                return jobs.pack_count(0 if self.is_frozen else self.tdb.freelist_size())
            case TaskKind.REPACK:
                if self.is_frozen:
                    raise WrongState(f"cannot repack {self.database.path!r}: it is frozen")
                if not self.tdb.is_in_memory and bulk.count(self.tdb)[0] <= REPACK_RECORDS_MAX:
                    self.tdb.repack()
            case TaskKind.COUNT:
                with self._borrow_locks():
                    return jobs.pack_counts(*bulk.count(self.tdb))
            case _:
                raise WrongState(
                    f"cannot do {kind.name} on {self.database.path!r}: it is not a job on an open file"
                )
        return b""

    def _begin(self) -> None:
        if not self.is_frozen:
            raise WrongState(f"cannot begin a transaction on {self.database.path!r}: it is not frozen")
        if self.in_transaction:
            # As in upstream's daemon, a second start cancels the first transaction.
            self._cancel()
        if self.tdb.is_in_memory:
            self._rollback_records = dict(self.tdb.traverse())
        journal.checkpoint(self.tdb)
        self.in_transaction = True
        self._running_digest = None

    def _start_tdb_transaction(self) -> None:
        if not (self._is_started or self.tdb.is_in_memory):
            self.tdb.transaction_start(frozen=True)
            self._is_started = True

    def _cancel(self) -> None:
        self._directory = None
        self.in_transaction = False
        if self._is_started:
            self._is_started = False
            self.tdb.transaction_cancel(frozen=True)
        elif self.tdb.is_in_memory:
            self.tdb.wipe_all()
            for key, value in self._rollback_records.items():
                self.tdb.store(key, value)
            self._rollback_records.clear()

    def thaw(self) -> None:
        """Drop merged records and cancel an open transaction. Done before the locks are released."""
        self._merge = self._directory = None
        if self.in_transaction:
            self._cancel()
        self.is_frozen = False

    def _chain_starts(self) -> bytes | None:
        """The result of `chain_starts`; None unless the file is frozen and has no pending changes."""
        if not self.is_frozen or self.tdb.is_in_memory or self._is_started:
            return None
        return chain_starts(self.tdb)

    def _require_transaction(self, verb: str) -> None:
        if not self.in_transaction:
            raise WrongState(f"cannot {verb} {self.database.path!r}: no transaction has begun")

    @contextmanager
    def _borrow_locks(self) -> Iterator[None]:
        # Mark the locks, which another process holds for this one. Without that, reading would wait for them.
        # A transaction has them already.
        if not self.is_frozen or self._is_started or self.tdb.is_in_memory:
            yield
            return
        self.tdb.lockall_mark()
        try:
            yield
        finally:
            self.tdb.lockall_unmark()


def _batches(by_node: Mapping[int, bytes]) -> Batches:
    return Batches(tuple(Batch(pnn, data) for pnn, data in by_node.items()))


@contextmanager
def _reading() -> Iterator[None]:
    try:
        yield
    except StoreError as error:
        if is_transient(error):
            raise
        raise Unreadable(str(error)) from error


def status_of(error: Exception) -> int:
    """The errno to report for a job that failed with this error."""
    match error:
        case bulk.RecordRefused():
            return errno.EEXIST
        case WrongState():
            return errno.EINVAL
        case FileLost():
            return errno.ESTALE
        case Unreadable():
            return errno.EBADMSG
        case StoreError():
            return errno.EIO
        case _:
            return errno.EPROTO
