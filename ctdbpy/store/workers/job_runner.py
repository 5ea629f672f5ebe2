# SPDX-License-Identifier: GPL-3.0-or-later
"""Executes bulk jobs on an open TDB: in a worker on its own handle, in the simulator on a TDB in memory."""

from __future__ import annotations

import errno
import os
from collections.abc import Generator, Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from typing import Final

from ctdbpy.errors import StoreError
from ctdbpy.store import bulk, journal
from ctdbpy.store.chains import are_empty, chain_starts
from ctdbpy.store.digests import add_records
from ctdbpy.store.kept_copies import keep_file, keep_records
from ctdbpy.store.merge import Merge
from ctdbpy.store.tdb import Tdb
from ctdbpy.store.workers import jobs
from ctdbpy.store.workers.jobs import Database, Kind, Task
from ctdbpy.wire.histories import Content
from ctdbpy.wire.records import EMPTY_COPY

#: All clients of a database wait while a file is repacked: two seconds for 150,000 records.
REPACKED_MAX: Final = 20_000


class WrongState(StoreError):
    """The database is not in the state that the job needs, frozen or in a transaction."""


class Session:
    """Runs jobs on one database, and tracks whether it is frozen and in a transaction.

    Freezing may block on other processes, so the caller does it, and then calls `mark_frozen`.
    """

    def __init__(self, tdb: Tdb, database: Database) -> None:
        self.tdb = tdb
        self.database = database
        self.is_frozen = database.is_frozen
        self.in_transaction = False
        # True once libtdb's transaction has started. Starting copies the hash table, so it is deferred until
        # the first change: many databases stay empty in a recovery.
        self._is_started = False
        # Content of a TDB in memory before its transaction. libtdb has no transactions for these.
        self._before: dict[bytes, bytes] = {}
        self._merge: Merge | None = None
        # Sequence number and digest of what the open transaction has stored since it wiped the database.
        # That saves reading the records again, which is slow within a transaction.
        self._stored: tuple[int, int] | None = None

    @property
    def before(self) -> dict[bytes, bytes] | None:
        """The content to which an in-memory TDB rolls back; None outside a transaction."""
        return self._before if self.in_transaction else None

    def frozen(self) -> bytes:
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
                walk = bulk.traverse(
                    self.tdb, reqid=task.reqid, owner=owner, with_empty=task.with_empty, limit=task.limit
                )
                return (yield from self._walk(walk))
            case jobs.Pull():
                walk = bulk.pull(
                    self.tdb,
                    db_id=self.database.db_id,
                    lmaster=task.lmaster,
                    lmasters=task.lmasters,
                    limit=task.limit,
                )
                return (yield from self._walk(walk))
            case jobs.VacuumScan():
                return (yield from self._walk(bulk.vacuum_scan(self.tdb, pnn=task.pnn, limit=task.limit)))
            case jobs.Push():
                self._need_transaction("push to")
                return jobs.pack_count(*self._push(task))
            case jobs.Gather():
                return jobs.pack_count(self._gather(task))
            case jobs.Merge():
                if self._merge is None:
                    raise WrongState(f"cannot merge into {self.database.path!r}: no merge has begun")
                return jobs.pack_count(self._merge.add(task.buffer, task.pnn))
            case jobs.Spread():
                return (yield from self._spread(task))
            case jobs.Update():
                if self.is_frozen:
                    raise WrongState(f"cannot update {self.database.path!r}: it is frozen")
                if isinstance(task, jobs.HandlesUpdate):
                    return jobs.pack_count(journal.commit(self.tdb, task.buffer, self.database.db_id))
                stored = bulk.update_records(
                    self.tdb,
                    task.buffer,
                    db_id=self.database.db_id,
                    is_volatile=self.database.is_volatile,
                    pnn=task.pnn,
                    lmasters=task.lmasters,
                    prepare=lambda: journal.checkpoint(self.tdb),
                )
                return jobs.pack_count(stored)
            case jobs.Digest():
                return Content(*self._digest(task.buffer)).pack()
            case jobs.Keep(stem, buffer):
                if buffer:
                    return os.fsencode(keep_records(self.tdb, stem, buffer, self.database.db_id))
                return os.fsencode(keep_file(self.tdb, stem))
            case jobs.Plain():
                return self._plain(task.kind)

    def _digest(self, buffer: bytes) -> tuple[int, int]:
        if buffer:
            return add_records(buffer)
        if self.in_transaction and self._stored is not None:
            return self._stored
        found = (0, 0)
        for part in self._walk(bulk.pull(self.tdb, db_id=self.database.db_id)):
            found = add_records(part, *found)
        return found

    def _gather(self, task: jobs.Gather) -> int:
        self._merge = merge = Merge(self.database.db_id, self.database.is_volatile, self.tdb.hash_size)
        if not task.with_own or are_empty(starts := self._chain_starts()):
            return 0
        with self._marked():
            return merge.add_own(self.tdb, task.pnn, starts)

    def _spread(self, task: jobs.Spread) -> Generator[bytes, None, bytes]:
        """Yield each buffer before storing it here, so that the other nodes store it in parallel."""
        self._need_transaction("spread")
        merge, self._merge = self._merge, None
        if merge is None:
            raise WrongState(f"cannot spread {self.database.path!r}: no merge has begun")
        total = 0
        while True:
            buffer, count = merge.take(task.pnn, task.limit)
            if not count:
                return jobs.pack_count(total)
            yield buffer
            self._push(jobs.Push(buffer, task.pnn, task.lmasters))
            total += count

    def _push(self, task: jobs.Push) -> tuple[int, list[bytes]]:
        self._start()
        if self._stored is not None:
            self._stored = add_records(task.buffer, *self._stored)
        return bulk.push(
            self.tdb,
            task.buffer,
            db_id=self.database.db_id,
            is_volatile=self.database.is_volatile,
            pnn=task.pnn,
            lmasters=task.lmasters,
        )

    def _walk(self, walk: bulk.Walk) -> Generator[bytes, None, bytes]:
        if not (self.is_frozen or self.database.is_volatile):
            # Read everything at once. Otherwise a slow scan could see half of a concurrent commit.
            walk.at_once()
        if are_empty(starts := self._chain_starts()):
            return jobs.pack_count(0)
        walk.skip_empty(starts)
        with self._marked():
            yield from walk
        return jobs.pack_count(walk.count)

    def _plain(self, kind: Kind) -> bytes:
        match kind:
            case Kind.BEGIN:
                self._begin()
            case Kind.COMMIT:
                self._need_transaction("commit")
                self.in_transaction = False
                self._before.clear()
                if self._is_started:
                    self._is_started = False
                    self.tdb.transaction_commit(frozen=True)
            case Kind.CANCEL:
                self._need_transaction("cancel")
                self.in_transaction = False
                self._cancel()
            case Kind.WIPE:
                self._need_transaction("wipe")
                if not are_empty(self._chain_starts()):
                    self._start()
                    self.tdb.wipe_all()
                self._stored = None if self.database.is_volatile else (0, 0)
            case Kind.CHECK:
                with self._marked():
                    self.tdb.check()
            case Kind.FREE_AREAS:
                return jobs.pack_count(0 if self.is_frozen else self.tdb.freelist_size())
            case Kind.REPACK:
                if self.is_frozen:
                    raise WrongState(f"cannot repack {self.database.path!r}: it is frozen")
                if not self.tdb.is_in_memory and bulk.count(self.tdb)[0] <= REPACKED_MAX:
                    self.tdb.repack()
            case Kind.COUNT:
                with self._marked():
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
            self.in_transaction = False
            self._cancel()
        if self.tdb.is_in_memory:
            self._before = dict(self.tdb.traverse())
        journal.checkpoint(self.tdb)
        self.in_transaction = True
        self._stored = None

    def _start(self) -> None:
        if not (self._is_started or self.tdb.is_in_memory):
            self.tdb.transaction_start(frozen=True)
            self._is_started = True

    def _cancel(self) -> None:
        if self._is_started:
            self._is_started = False
            self.tdb.transaction_cancel(frozen=True)
        elif self.tdb.is_in_memory:
            self.tdb.wipe_all()
            for key, value in self._before.items():
                self.tdb.store(key, value)
            self._before.clear()

    def thaw(self) -> None:
        """Drop merged records and cancel an open transaction. Done before the locks are released."""
        self._merge = None
        if self.in_transaction:
            self.in_transaction = False
            self._cancel()
        self.is_frozen = False

    def _chain_starts(self) -> bytes | None:
        """The result of `chain_starts`; None unless the file is frozen and has no pending changes."""
        if not self.is_frozen or self.tdb.is_in_memory or self._is_started:
            return None
        return chain_starts(self.tdb)

    def _need_transaction(self, verb: str) -> None:
        if not self.in_transaction:
            raise WrongState(f"cannot {verb} {self.database.path!r}: no transaction has begun")

    def _marked(self) -> AbstractContextManager[None]:
        # Mark the locks, which another process holds for this one. Without that, reading would wait for them.
        # A transaction has them already.
        if self.is_frozen and not self._is_started and not self.tdb.is_in_memory:
            return _mark(self.tdb)
        return nullcontext()


@contextmanager
def _mark(tdb: Tdb) -> Iterator[None]:
    tdb.lockall_mark()
    try:
        yield
    finally:
        tdb.lockall_unmark()


def status_of(error: Exception) -> int:
    """The errno to report for a job that failed with this error."""
    match error:
        case bulk.RecordRefused():
            return errno.EEXIST
        case WrongState():
            return errno.EINVAL
        case StoreError():
            return errno.EIO
        case _:
            return errno.EPROTO
