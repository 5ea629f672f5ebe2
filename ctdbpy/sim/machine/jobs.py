# SPDX-License-Identifier: GPL-3.0-or-later
"""The bulk workers of a simulated node: the real jobs on TDBs in memory, each after a random delay."""

from __future__ import annotations

import errno
import struct
from collections.abc import Callable, Iterator, Mapping
from random import Random
from typing import Final

from ctdbpy.core import inputs
from ctdbpy.core.effects import JobKind, StartJob
from ctdbpy.errors import StoreError
from ctdbpy.sim.machine.base import Machine
from ctdbpy.store.workers import jobs
from ctdbpy.store.workers.job_runner import JobRunner
from ctdbpy.wire.constants import DbFlag
from ctdbpy.wire.lock_holders import REPORT_INTERVAL_S, LockHolder, LockHolders
from ctdbpy.wire.records import RecBuffer

JOB_S: Final = (0.0001, 0.003)
SLOW_JOB_S: Final = (0.01, 0.05)
#: The share of nodes that write the whole file in a directory rebuild, as a node with many records does.
REWRITE_SHARE: Final = 0.5
_WRITES: Final = (
    JobKind.UPDATE,
    JobKind.HANDLES_UPDATE,
    JobKind.BEGIN,
    JobKind.PUSH,
    JobKind.SPREAD,
    JobKind.COMMIT,
    JobKind.WIPE,
    JobKind.KEEP,
    JobKind.STORE_DIRECTORY,
)
_TRAVERSE: Final = struct.Struct("=IIB")
_PULL: Final = struct.Struct("=II")
_U32: Final = struct.Struct("=I")


class MemoryWorkers:
    """Runs jobs on one node. They continue while the daemon stalls, and it gets their answers afterwards."""

    def __init__(self, node: Machine) -> None:
        self._node = node
        self._records = node.records
        self._sessions: dict[int, JobRunner] = {}
        self._stopped: set[int] = set()
        #: By database: when its last job so far begins. Jobs on one database run in the order given.
        self._busy_until_s: dict[int, float] = {}
        self.is_disk_full = False
        self.hangs = False
        self._hung: list[StartJob] = []
        #: By job: the answers that are kept back.
        self._held: dict[int, list[Callable[[], None]]] = {}
        #: By pid: the database in which that client holds a chain lock, and what kills the client.
        self._chain_locks: dict[int, tuple[int, Callable[[], None]]] = {}
        #: By database: the freeze that waits for such clients.
        self._freezing: dict[int, StartJob] = {}
        #: Called with a database and its content, just before a recovery replaces that content.
        self.on_commit: Callable[[int, Mapping[bytes, bytes]], None] = lambda _db_id, _before: None

    # -- faults ---------------------------------------------------------------------------------

    def fill_disk(self) -> None:
        """From now on jobs that write fail: no space is left."""
        self.is_disk_full = True

    def hang(self) -> None:
        """From now on jobs that need the disk do not end."""
        self.hangs = True

    @property
    def is_healthy(self) -> bool:
        return not self.is_disk_full and not self.hangs

    def heal(self) -> None:
        """The disk works again, and jobs that hung continue."""
        self.is_disk_full = self.hangs = False
        hung, self._hung = self._hung, []
        for job in hung:
            self._run(job)

    # -- chain locks of clients ----------------------------------------------------------------

    def lock_chain(self, db_id: int, pid: int, kill: Callable[[], None]) -> None:
        """A client locks a record, so that the database cannot be frozen."""
        assert not self.is_locked(db_id)
        self._chain_locks[pid] = (db_id, kill)

    def unlock_chain(self, pid: int) -> None:
        """A client releases its lock, if it has one. A freeze that waited for it continues."""
        if (lock := self._chain_locks.pop(pid, None)) is None:
            return
        if (job := self._freezing.get(lock[0])) is not None and not self._holders(job.db_id):
            self.start(job, self._node.world.now_s)

    def kill(self, pid: int) -> None:
        """Kill a client, unless it has released its lock."""
        if pid in self._chain_locks:
            self._chain_locks[pid][1]()

    def _holders(self, db_id: int) -> tuple[LockHolder, ...]:
        return tuple(LockHolder(pid, "smbd") for pid, lock in self._chain_locks.items() if lock[0] == db_id)

    def _report_later(self, job: StartJob) -> None:
        def report() -> None:
            if self._freezing.get(job.db_id) is job:
                self._reply(job, False, 0, LockHolders(self._holders(job.db_id), True).pack(), "")
                self._report_later(job)

        self._node.host_later(REPORT_INTERVAL_S, report)

    # -- jobs -----------------------------------------------------------------------------------

    def start(self, job: StartJob, now_s: float) -> None:
        """Start a job. Its answers come later."""
        delay_s = self._node.world.random.uniform(*(SLOW_JOB_S if self._node.is_slow else JOB_S))
        begin_s = max(now_s, self._busy_until_s.get(job.db_id, 0.0)) + delay_s
        self._busy_until_s[job.db_id] = begin_s
        self._node.host_later(begin_s - now_s, lambda: self._run(job))

    def stop(self, job_id: int) -> None:
        """Drop all further answers of a job."""
        self._stopped.add(job_id)
        self._held.pop(job_id, None)

    def hold(self, job_id: int, *, held: bool) -> None:
        """Keep a job's answers back, or let them come again."""
        if held:
            self._held.setdefault(job_id, [])
            return
        for deliver in self._held.pop(job_id, []):
            self._node.later(0.0, deliver)

    def committed(self, db_id: int, key: bytes) -> bytes | None:
        """A record without the changes of a transaction that is still open."""
        before = self._session(db_id).rollback_records
        return self._records.tdb(db_id).fetch(key) if before is None else before.get(key)

    def content(self, db_id: int) -> Mapping[bytes, bytes]:
        """All records, without the changes of a transaction that is still open."""
        before = self._session(db_id).rollback_records
        return dict(self._records.tdb(db_id).traverse()) if before is None else before

    def is_locked(self, db_id: int) -> bool:
        """True if a worker locks the whole database, or waits to. Clients that want a record then hang."""
        session = self._sessions.get(db_id)
        return db_id in self._freezing or (session is not None and session.is_frozen)

    def _run(self, job: StartJob) -> None:
        if job.job_id in self._stopped:
            return
        if job.kind is JobKind.FREEZE:
            if self._holders(job.db_id):
                self._freezing[job.db_id] = job
                self._report_later(job)
                return
            self._freezing.pop(job.db_id, None)
        if self.hangs and job.kind is not JobKind.FREEZE:
            # A freeze only takes locks, which needs no disk.
            self._hung.append(job)
            return
        if self.is_disk_full and job.kind in _WRITES:
            self._reply(job, True, errno.ENOSPC, b"", "no space left on device")
            return
        if job.db_id not in self._node.node.state.databases:
            self._reply(job, True, errno.EIO, b"", "the database is detached")
            return
        try:
            parts = list(self._parts(job))
        except StoreError as error:
            self._reply(job, True, errno.EIO, b"", str(error))
            return
        for part in parts[:-1]:
            self._reply(job, False, 0, part, "")
        self._reply(job, True, 0, parts[-1], "")

    def _reply(self, job: StartJob, last: bool, status: int, data: bytes, error: str) -> None:
        def deliver() -> None:
            if job.job_id not in self._stopped:
                self._node.step(inputs.JobAnswered(job.job_id, last, status, data, error))

        if job.job_id in self._held:
            self._held[job.job_id].append(deliver)
        elif self._node.is_stalled or self._node.is_slow:
            self._node.later(0.0, deliver)
        else:
            deliver()

    def _parts(self, job: StartJob) -> Iterator[bytes]:
        """The parts of a job's answer. The last one ends the job."""
        session = self._session(job.db_id)
        match job.kind:
            case JobKind.FREEZE:
                yield session.mark_frozen()
            case JobKind.THAW:
                session.thaw()
                yield b""
            case JobKind.FETCH:
                yield self._records.tdb(job.db_id).fetch(job.data) or b""
            case JobKind.KEEP:
                yield self._save_kept_copy(job.db_id, jobs.KeepCopy.unpack(job.data)).encode()
            case _:
                yield from self._perform(session, job)

    def _save_kept_copy(self, db_id: int, task: jobs.KeepCopy) -> str:
        kept = self._node.local_disk.kept
        name = f"{task.stem}.{len(kept)}"
        if task.buffer:
            kept[name] = {each.key: each.data for each in RecBuffer.unpack(task.buffer).records}
        else:
            kept[name] = dict(self.content(db_id))
        return name

    def _perform(self, session: JobRunner, job: StartJob) -> Iterator[bytes]:
        if job.kind is JobKind.COMMIT:
            self.on_commit(job.db_id, session.rollback_records or {})
        *parts, end = _drain(session, self._task(job))
        yield from parts
        if job.kind is JobKind.PUSH:
            answer = jobs.JobReply(job.job_id, 0, True, end)
            for key in answer.scheduled:
                record = self._records.fetch(job.db_id, key)
                if record is not None and len(record) == 24:
                    self._records.schedule_deletion(job.db_id, record, key)
            end = end[:4]
        if job.kind in (JobKind.UPDATE, JobKind.HANDLES_UPDATE, JobKind.COMMIT):
            self._records.sync(job.db_id)
        yield end

    def _session(self, db_id: int) -> JobRunner:
        session = self._sessions.get(db_id)
        tdb = self._records.tdb(db_id)
        if session is None or session.tdb is not tdb:
            flags = self._records.flags(db_id)
            is_volatile = not flags & (DbFlag.PERSISTENT | DbFlag.REPLICATED)
            session = JobRunner(tdb, jobs.JobDatabase(self._records.path(db_id), 0, db_id, is_volatile))
            if Random(f"rewrite {self._node.world.seed} {self._node.pnn}").random() < REWRITE_SHARE:
                session.changes_in_place_max = 0
            self._sessions[db_id] = session
        return session

    def _task(self, job: StartJob) -> jobs.Task:
        lmasters, pnn = self._records.lmasters, self._node.pnn
        match job.kind:
            case JobKind.UPDATE:
                return jobs.Update(job.data, pnn, lmasters)
            case JobKind.HANDLES_UPDATE:
                return jobs.HandlesUpdate(job.data, pnn, lmasters)
            case JobKind.PUSH:
                return jobs.PushRecords(job.data, pnn, lmasters)
            case JobKind.TRAVERSE:
                reqid, owner, with_empty = _TRAVERSE.unpack(job.data)
                return jobs.Traverse(reqid, owner, bool(with_empty))
            case JobKind.PULL:
                lmaster, limit = _PULL.unpack(job.data)
                return jobs.PullRecords(lmaster, lmasters, limit)
            case JobKind.GATHER:
                return jobs.Gather(pnn, bool(job.data[0]))
            case JobKind.MERGE:
                return jobs.Merge(job.data, job.pnn)
            case JobKind.SPREAD:
                return jobs.Spread(pnn, lmasters, _U32.unpack(job.data)[0])
            case JobKind.DIGEST:
                return jobs.Digest(job.data)
            case JobKind.VACUUM_SCAN:
                return jobs.VacuumScan(pnn)
            case _ if jobs.TaskKind[job.kind.name].is_of_directory:
                return jobs.DirectoryTask(jobs.TaskKind[job.kind.name], job.pnn, job.data)
            case _:
                return jobs.SimpleTask(jobs.TaskKind[job.kind.name])


def _drain(session: JobRunner, task: jobs.Task) -> list[bytes]:
    """All parts of a task's answer. The last one ends the task."""
    work = session.perform(task)
    parts = []
    while True:
        try:
            parts.append(next(work))
        except StopIteration as end:
            parts.append(end.value)
            return parts
