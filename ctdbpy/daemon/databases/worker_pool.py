# SPDX-License-Identifier: GPL-3.0-or-later
"""Bulk workers: processes that read and write whole databases through file handles of their own.

There are three kinds, so that one kind of work never waits for another:
- session workers do everything to frozen databases. One worker holds the locks of a frozen database and does
  all work on it; a worker may have several databases. Clients wait for them, so they have the
  daemon's priority.
- writers update persistent databases, in order for each database.
- scanners run traverses and vacuum scans.

If a client or node reads records slowly, the worker that produces them waits for it.
"""

from __future__ import annotations

import asyncio
import errno
import os
import struct
from collections import deque
from collections.abc import Callable, Iterator
from dataclasses import KW_ONLY, dataclass
from typing import Final

from ctdbpy.core import inputs
from ctdbpy.core.effects import JobKind, StartJob
from ctdbpy.core.ports import RecordLocked
from ctdbpy.daemon.databases.busy_workers import BusyWorkers
from ctdbpy.daemon.databases.forks import ForkServerClient
from ctdbpy.daemon.databases.long_waits import LockWait
from ctdbpy.daemon.databases.lost_files import LostFiles
from ctdbpy.daemon.databases.records import BulkReceiver, LocalRecords
from ctdbpy.daemon.databases.traverse_throttle import DELAY_S, TraverseThrottle
from ctdbpy.daemon.databases.worker import WorkerProcess
from ctdbpy.daemon.loop.poller import BEHIND_BYTES
from ctdbpy.errors import HostError, StoreError
from ctdbpy.store.workers import jobs
from ctdbpy.store.workers.jobs import JobDatabase, JobReply, JobRequest, SimpleTask, TaskKind
from ctdbpy.wire.constants import DbFlag
from ctdbpy.wire.lock_holders import LockHolders
from ctdbpy.wire.records import RecordHeader

WRITERS_MAX: Final = 4
SCANNERS_MAX: Final = 4
#: Includes scanners that wait for slow receivers; those do not count towards SCANNERS_MAX.
SCANNERS_TOTAL_MAX: Final = 16
#: A recovery works on all databases at once, with this many processes.
SESSION_WORKERS: Final = max(2, min(3, os.cpu_count() or 1))
FETCH_RETRY_S: Final = 0.005
FETCH_TIMEOUT_S: Final = 30.0

#: The id of requests whose reply is ignored; jobs count from 1.
_NO_JOB: Final = 0
_NO_DATABASE: Final = JobDatabase("", 0, 0, False)
_TRAVERSE: Final = struct.Struct("=IIB")
_PULL: Final = struct.Struct("=II")
_U32: Final = struct.Struct("=I")


@dataclass(eq=False, repr=False)
class WorkerPool:
    """All worker processes of the daemon.

    on_result: called on the loop with each result. backlog(client_id, pnn): bytes that wait to be sent to
    a client or node. await_drained(client_id, pnn): have `on_drained` called when few of them are left.
    """

    records: LocalRecords
    forks: ForkServerClient
    on_result: Callable[[inputs.Input], None]
    log: Callable[[str], None]
    _: KW_ONLY
    pnn: int
    backlog: Callable[[int, int], int]
    await_drained: Callable[[int, int], None]

    def __post_init__(self) -> None:
        self._writers: list[WorkerProcess] = []
        self._scanners: list[WorkerProcess] = []
        self._session_workers: list[WorkerProcess] = []
        #: For each session: the worker that has it, and the id of its database.
        self._sessions: dict[int, tuple[WorkerProcess, int]] = {}
        #: For each database: the session worker that has its file open.
        self._affinity: dict[int, WorkerProcess] = {}
        self._scans: deque[StartJob] = deque()
        #: `_backpressured`: workers that are paused because a client or node reads their records slowly.
        #: `_held`: jobs that the core has paused.
        self._backpressured: dict[WorkerProcess, BulkReceiver] = {}
        self._held: set[int] = set()
        #: The throttle of each scanner's traverse, and the scanners that it currently delays.
        self._throttles: dict[WorkerProcess, TraverseThrottle] = {}
        self._throttled: set[WorkerProcess] = set()
        self._fetches: dict[int, asyncio.TimerHandle] = {}
        self._busy = BusyWorkers(lambda: self.forks.pid, self._working, self._lock_holders, self.on_result)
        self.lost_files = LostFiles(self.records, self._is_written, self.start_job, self.on_result)
        self._is_stopped = False

    def start(self) -> None:
        """Start the first workers, so that neither a commit nor a recovery waits for a process to start."""
        self._writers.append(self._start_worker())
        for _ in range(SESSION_WORKERS):
            self._session_workers.append(self._start_worker(is_urgent=True))

    def stop(self) -> None:
        """Kill all workers. The kernel and libtdb roll back their uncommitted changes."""
        self._is_stopped = True
        self._busy.stop()
        self.lost_files.stop()
        for timer in self._fetches.values():
            timer.cancel()
        for worker in self._all():
            worker.close()

    # -- jobs -----------------------------------------------------------------------

    def start_job(self, job: StartJob) -> None:
        """Give a job to the right worker."""
        if self._is_stopped or (job.session not in self._sessions and self.lost_files.defer(job)):
            return
        if job.kind is JobKind.FETCH:
            self._fetch(job, asyncio.get_running_loop().time() + FETCH_TIMEOUT_S)
        elif job.session or job.kind in (JobKind.UPDATE, JobKind.HANDLES_UPDATE):
            try:
                self._submit(self._session_worker(job) if job.session else self._writer(job.db_id), job)
            except (HostError, StoreError) as error:
                self._fail_job(job, errno.EIO, str(error))
        else:
            self._scans.append(job)
            self._dispatch_scans()

    def stop_job(self, job_id: int) -> None:
        """Stop a job and ignore its answer."""
        self.lost_files.stop_job(job_id)
        timer = self._fetches.pop(job_id, None)
        if timer is not None:
            timer.cancel()
        self._held.discard(job_id)
        self._scans = deque(job for job in self._scans if job.job_id != job_id)
        for worker in self._all():
            if worker.jobs.pop(job_id, None) is not None:
                worker.send(JobRequest(job_id, _NO_DATABASE, SimpleTask(TaskKind.STOP)))
                # Read its answers again: it gets this request only after it has sent them all.
                self._backpressured.pop(worker, None)
                self._throttles.pop(worker, None)
                self._update_flow_control(worker)

    def hold_job(self, job_id: int, *, held: bool) -> None:
        """Stop reading the answers of a job for now, or read them again."""
        waiting = any(job.job_id == job_id for job in self._scans)
        owners = [worker for worker in self._all() if job_id in worker.jobs]
        if held and (waiting or owners):
            self._held.add(job_id)
        elif not held:
            self._held.discard(job_id)
        for worker in owners:
            self._update_flow_control(worker)

    def forget(self, db_id: int) -> None:
        """Make all workers close the database's file, before the database is detached."""
        request = JobRequest(_NO_JOB, self._database(db_id), SimpleTask(TaskKind.FORGET))
        self._affinity.pop(db_id, None)
        for worker in self._all():
            worker.send(request)

    def waits(self) -> Iterator[LockWait]:
        """Yield the freezes that currently wait for a database's locks."""
        for worker in self._session_workers:
            for job in worker.jobs.values():
                if job.kind is JobKind.FREEZE:
                    yield LockWait.of(self.records.tdb(job.db_id), job.job_id, worker.pid, is_record=False)

    def on_drained(self) -> None:
        """A slow reader has read most of its backlog, or is gone: resume the workers that waited for it."""
        for worker, receiver in list(self._backpressured.items()):
            if self.backlog(receiver.client_id, receiver.pnn) <= BEHIND_BYTES:
                del self._backpressured[worker]
                self._update_flow_control(worker)

    def _update_flow_control(self, worker: WorkerProcess) -> None:
        if (
            worker in self._backpressured
            or worker in self._throttled
            or not self._held.isdisjoint(worker.jobs)
        ):
            worker.pause()
            if self._scans:
                # Another scanner may work now.
                asyncio.get_running_loop().call_soon(self._dispatch_scans)
        else:
            worker.resume()

    def _working(self) -> dict[int, bool]:
        """The session workers for `BusyWorkers`. The fork server stands in for one that it still starts."""
        return {
            worker.pid or self.forks.pid: any(job.db_id not in worker.blocked for job in worker.jobs.values())
            for worker in self._session_workers
            if worker.jobs
        }

    def _lock_holders(self) -> set[int]:
        return {pid for worker in self._session_workers for pids in worker.blocked.values() for pid in pids}

    def _is_written(self, db_id: int) -> bool:
        return any(each == db_id for _, each in self._sessions.values()) or any(
            job.db_id == db_id for worker in self._writers for job in worker.jobs.values()
        )

    def _all(self) -> list[WorkerProcess]:
        return [*self._writers, *self._scanners, *self._session_workers]

    # -- reading one record, which needs no process -------------------------------------

    def _fetch(self, job: StartJob, deadline_s: float) -> None:
        """Read one record as soon as its chain is not locked."""
        loop = asyncio.get_running_loop()
        self._fetches.pop(job.job_id, None)
        try:
            record = self._read(job)
        except RecordLocked:
            if loop.time() >= deadline_s:
                self._fail_job(job, errno.ETIMEDOUT, "its chain stayed locked for 30 seconds")
                return
            self._fetches[job.job_id] = loop.call_later(FETCH_RETRY_S, self._fetch, job, deadline_s)
        except StoreError as error:
            self._fail_job(job, errno.EIO, str(error))
        else:
            # Answer later, from the loop: the core is still in the step that asked for this record.
            answer = inputs.JobAnswered(job.job_id, True, 0, record or b"", "")
            self._fetches[job.job_id] = loop.call_later(0, self._deliver_fetch, answer)

    def _read(self, job: StartJob) -> bytes | None:
        if not job.session:
            return self.records.fetch(job.db_id, job.data)
        if job.session not in self._sessions:
            raise StoreError(f"cannot read database 0x{job.db_id:08x}: it is not frozen any more")
        worker, _db_id = self._sessions[job.session]
        if any(
            other.kind is JobKind.FREEZE and other.session == job.session for other in worker.jobs.values()
        ):
            raise RecordLocked
        return self.records.fetch_frozen(job.db_id, job.data)

    def _deliver_fetch(self, answer: inputs.JobAnswered) -> None:
        self._fetches.pop(answer.job_id, None)
        self.on_result(answer)

    # -- choosing a worker -------------------------------------------------------------

    def _writer(self, db_id: int) -> WorkerProcess:
        for worker in self._writers:
            # Updates of one database go to the same worker, so that they stay in order.
            if any(job.db_id == db_id for job in worker.jobs.values()):
                return worker
        if all(worker.jobs for worker in self._writers) and len(self._writers) < WRITERS_MAX:
            # A transaction blocks its writer for as long as a program holds a lock of the database.
            self._writers.append(self._start_worker())
        return min(self._writers, key=lambda worker: len(worker.jobs))

    def _dispatch_scans(self) -> None:
        while self._scans and not self._is_stopped:
            worker = next((each for each in self._scanners if not (each.jobs or each.is_paused)), None)
            if worker is None:
                active = sum(not each.is_paused for each in self._scanners)
                if active >= SCANNERS_MAX or len(self._scanners) >= SCANNERS_TOTAL_MAX:
                    return
                try:
                    worker = self._start_worker()
                except HostError as error:
                    if not self._scanners:
                        self._fail_job(self._scans.popleft(), errno.EIO, str(error))
                        continue
                    return
                self._scanners.append(worker)
            job = self._scans.popleft()
            if job.kind is JobKind.TRAVERSE:
                now_s = asyncio.get_running_loop().time()
                self._throttles[worker] = TraverseThrottle(
                    now_s, self.records.calls, self.records.traverse_timeout_s
                )
            try:
                self._submit(worker, job)
                self._update_flow_control(worker)
            except StoreError as error:
                self._fail_job(job, errno.EIO, str(error))

    def _session_worker(self, job: StartJob) -> WorkerProcess:
        known = self._sessions.get(job.session)
        if known is not None:
            return known[0]
        if job.kind is not JobKind.FREEZE:
            raise StoreError(f"cannot {job.kind.value} database 0x{job.db_id:08x}: it is not frozen any more")
        if len(self._session_workers) < SESSION_WORKERS:
            self._session_workers.append(self._start_worker(is_urgent=True))
        worker = self._affinity.get(job.db_id)
        if worker is None or worker not in self._session_workers:
            worker = self._affinity[job.db_id] = min(
                self._session_workers, key=list(self._affinity.values()).count
            )
        self._sessions[job.session] = worker, job.db_id
        return worker

    def _start_worker(self, *, is_urgent: bool = False) -> WorkerProcess:
        return WorkerProcess(self.forks, self._handle_reply, self._on_worker_lost, is_urgent=is_urgent)

    # -- requests and replies -------------------------------------------------------------

    def _submit(self, worker: WorkerProcess, job: StartJob) -> None:
        request = JobRequest(job.job_id, self._database(job.db_id), self._build_task(job))
        worker.jobs[job.job_id] = job
        if job.session:
            self._busy.watch()
        worker.send(request)

    def _database(self, db_id: int) -> JobDatabase:
        tdb = self.records.tdb(db_id)
        # Use the current flags: with SEQNUM, the worker's changes must increase the sequence number too.
        flags = self.records.flags(db_id)
        is_volatile = not flags & (DbFlag.PERSISTENT | DbFlag.REPLICATED)
        inode = self.records.inode(db_id) if flags & DbFlag.PERSISTENT else 0
        return JobDatabase(tdb.path, tdb.flags, db_id, is_volatile, inode=inode, hash_size=tdb.hash_size)

    def _build_task(self, job: StartJob) -> jobs.Task:
        match job.kind:
            case JobKind.UPDATE:
                return jobs.Update(job.data, self.pnn, self.records.lmasters)
            case JobKind.HANDLES_UPDATE:
                return jobs.HandlesUpdate(job.data, self.pnn, self.records.lmasters)
            case JobKind.PUSH:
                return jobs.PushRecords(job.data, self.pnn, self.records.lmasters)
            case JobKind.TRAVERSE:
                reqid, owner, with_empty = _TRAVERSE.unpack(job.data)
                return jobs.Traverse(reqid, owner, bool(with_empty))
            case JobKind.PULL:
                lmaster, limit = _PULL.unpack(job.data)
                return jobs.PullRecords(lmaster, self.records.lmasters, limit)
            case JobKind.GATHER:
                return jobs.Gather(self.pnn, bool(job.data[0]))
            case JobKind.MERGE:
                return jobs.Merge(job.data, job.pnn)
            case JobKind.SPREAD:
                return jobs.Spread(self.pnn, self.records.lmasters, _U32.unpack(job.data)[0])
            case JobKind.DIGEST:
                return jobs.Digest(job.data)
            case JobKind.KEEP:
                return jobs.KeepCopy.unpack(job.data)
            case JobKind.VACUUM_SCAN:
                return jobs.VacuumScan(self.pnn)
            case _ if TaskKind[job.kind.name].is_of_directory:
                return jobs.DirectoryTask(TaskKind[job.kind.name], job.pnn, job.data)
            case _:
                # The other jobs have no arguments, and the same name as their task.
                return SimpleTask(TaskKind[job.kind.name])

    def _handle_reply(self, worker: WorkerProcess, answer: JobReply) -> None:
        job = worker.jobs.get(answer.job_id)
        if job is None:
            if not worker.jobs:
                self._on_idle(worker)
            return
        if job.kind is JobKind.FREEZE and answer.is_last:
            worker.blocked.pop(job.db_id, None)
        elif job.kind is JobKind.FREEZE:
            worker.blocked[job.db_id] = [each.pid for each in LockHolders.unpack(answer.data).processes]
        if not answer.is_last:
            self._handle_part(worker, answer)
            return
        error, data = "", answer.data
        del worker.jobs[answer.job_id]
        self._held.discard(answer.job_id)
        self._throttles.pop(worker, None)
        if answer.status:
            error, data = data.decode(errors="replace"), b""
        elif job.kind is JobKind.PUSH:
            for key in answer.scheduled:
                self._schedule_deletion(job.db_id, key)
            data = data[:4]
        if job.kind is JobKind.THAW or (job.kind is JobKind.FREEZE and answer.status):
            self._sessions.pop(job.session, None)
        if answer.status == errno.ESTALE:
            self.lost_files.repair(job.db_id)
            self.lost_files.defer(job)
        else:
            self.on_result(inputs.JobAnswered(answer.job_id, True, answer.status, data, error))
        self._on_idle(worker)

    def _on_idle(self, worker: WorkerProcess) -> None:
        """Give an idle worker the next scan, or stop it if there are too many scanners."""
        self._dispatch_scans()
        if worker in self._scanners and not worker.jobs and len(self._scanners) > SCANNERS_MAX:
            self._scanners.remove(worker)
            worker.close()

    def _handle_part(self, worker: WorkerProcess, answer: JobReply) -> None:
        self.records.pop_receiver()
        self.on_result(inputs.JobAnswered(answer.job_id, False, answer.status, answer.data, ""))
        receiver = self.records.pop_receiver()
        if receiver is None or answer.job_id not in worker.jobs:
            return
        if self.backlog(receiver.client_id, receiver.pnn) > BEHIND_BYTES:
            self._backpressured[worker] = receiver
            self._update_flow_control(worker)
            self.await_drained(receiver.client_id, receiver.pnn)
        loop, throttle = asyncio.get_running_loop(), self._throttles.get(worker)
        if throttle is not None and throttle.should_delay(loop.time(), self.records.calls):
            self._throttled.add(worker)
            self._update_flow_control(worker)
            loop.call_later(DELAY_S, self._unthrottle, worker)

    def _unthrottle(self, worker: WorkerProcess) -> None:
        self._throttled.discard(worker)
        self._update_flow_control(worker)

    def _schedule_deletion(self, db_id: int, key: bytes) -> None:
        try:
            record = self.records.fetch(db_id, key)
        except (RecordLocked, StoreError):
            # The next full vacuum scan will find this record.
            return
        if record is not None and len(record) == RecordHeader.SIZE:
            self.records.schedule_deletion(db_id, record, key)

    def _fail_job(self, job: StartJob, status: int, error: str) -> None:
        answer = inputs.JobAnswered(job.job_id, True, status, b"", error)
        asyncio.get_running_loop().call_soon(self.on_result, answer)

    def _on_worker_lost(self, worker: WorkerProcess, reason: str) -> None:
        if self._is_stopped:
            return
        for group in (self._writers, self._scanners, self._session_workers):
            if worker in group:
                group.remove(worker)
        self._backpressured.pop(worker, None)
        self._throttles.pop(worker, None)
        self._held.difference_update(worker.jobs)
        sessions = [(number, db_id) for number, (owner, db_id) in self._sessions.items() if owner is worker]
        for number, _db_id in sessions:
            del self._sessions[number]
        self.log(f"worker process {worker.pid} is lost: {reason}; its {len(worker.jobs)} jobs fail")
        for job in worker.jobs.values():
            self._fail_job(job, errno.EIO, f"its worker is lost: {reason}")
        for number, db_id in sessions:
            self.on_result(inputs.SessionLost(number, db_id, reason))
        self._dispatch_scans()
