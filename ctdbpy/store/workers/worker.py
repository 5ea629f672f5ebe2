# SPDX-License-Identifier: GPL-3.0-or-later
"""The process that does bulk jobs, on its own handles of the database files.

The fork server starts it; `python -m ctdbpy.store.workers.worker FD` runs one standalone. `jobs` describes
the messages on its socket. Jobs run in order, except that jobs for other databases overtake a blocked FREEZE.
Such a FREEZE reports the blocking processes in partial replies (`wire.lock_holders`). STOP cancels the
running job after its current chunk, or removes a queued one.

The worker exits when the socket closes or the daemon exits. It also exits if a child that keeps a database
frozen dies, because clients may then have changed that database.
"""

from __future__ import annotations

import errno
import os
import select
import socket
import sys
import time
from collections import deque
from contextlib import suppress
from dataclasses import dataclass
from typing import NoReturn

from ctdbpy.errors import ProtocolError, StoreError
from ctdbpy.store.disk_errors import describe_disk_error
from ctdbpy.store.lock_holders import find_holders
from ctdbpy.store.lost_files import is_lost
from ctdbpy.store.reserves import make_reserve_usable, reserve_space
from ctdbpy.store.tdb import SEQNUM, Tdb
from ctdbpy.store.workers.job_runner import FileLost, JobRunner, status_of
from ctdbpy.store.workers.jobs import (
    JobDatabase,
    JobReply,
    JobRequest,
    TaskKind,
    enlarge_send_buffer,
    pop_request,
)
from ctdbpy.store.workers.lock_holder import LockHolderProcess
from ctdbpy.store.workers.waiter import inherited_socket
from ctdbpy.wire.lock_holders import REPORT_INTERVAL_S

# Limit of queued request bytes. Further requests stay in the socket, as backpressure on the daemon.
_QUEUED_BYTES_MAX = 4 << 20
# A file may have grown before these jobs: by a recovery, by a commit, or by the records of clients.
_RESERVING = (TaskKind.THAW, TaskKind.UPDATE, TaskKind.HANDLES_UPDATE, TaskKind.VACUUM_SCAN)


class JobCancelled(Exception):
    """The job was stopped by STOP."""


@dataclass(frozen=True, slots=True)
class PendingFreeze:
    """A FREEZE that waits for its locks, and later jobs for the same database."""

    job_id: int
    holder: LockHolderProcess
    runner: JobRunner
    deferred: deque[JobRequest]


class RequestQueue:
    """Reads the daemon's requests, also while a job runs."""

    def __init__(self, connection: socket.socket) -> None:
        self.socket = connection
        self.running: int | None = None
        #: Ids from STOP requests that match no running or queued job. They may belong to a pending freeze.
        self.unmatched_stops: list[int] = []
        # `recv` would map and unmap this much memory for each request.
        self._buffer = memoryview(bytearray(1 << 18))
        self._received = bytearray()
        self._waiting: deque[JobRequest] = deque()
        # Bytes read since the queue was last empty.
        self._size = 0
        self._stopped = False

    @property
    def sockets(self) -> list[socket.socket]:
        """The sockets to read requests from; none while the queue is full."""
        return [self.socket] if self._size < _QUEUED_BYTES_MAX else []

    def next(self) -> JobRequest | None:
        """Remove and return the next job; None if there is none."""
        self._stopped = False
        request = self._waiting.popleft() if self._waiting else None
        if not self._waiting:
            self._size = len(self._received)
        self.running = request.job_id if request else None
        return request

    def put_back(self, requests: deque[JobRequest]) -> None:
        """Put requests back at the front of the queue."""
        self._waiting.extendleft(reversed(requests))

    def receive(self, *, block: bool) -> None:
        """Read new requests.

        Raises JobCancelled if the running job was stopped, EOFError if the daemon has closed the socket.
        """
        if block or _readable(self.sockets, 0):
            data = self._buffer[: self.socket.recv_into(self._buffer)]
            if not data:
                raise EOFError
            self._received += data
            self._size += len(data)
        while request := pop_request(self._received):
            if request.task.kind == TaskKind.STOP:
                self._stop(request.job_id)
            else:
                self._waiting.append(request)
        if self._stopped:
            raise JobCancelled

    def _stop(self, job_id: int) -> None:
        if job_id == self.running:
            self._stopped = True
            return
        waiting = [request for request in self._waiting if request.job_id == job_id]
        for request in waiting:
            self._waiting.remove(request)
            self.socket.sendall(JobReply(job_id, errno.ECANCELED, True).pack())
        if not waiting:
            self.unmatched_stops.append(job_id)


class BulkWorker:
    """Runs the daemon's jobs, with one `JobRunner` per database."""

    def __init__(self, connection: socket.socket) -> None:
        self._queue = RequestQueue(connection)
        self._connection = connection
        self._runners: dict[str, JobRunner] = {}
        #: Holds the locks of all uncontended databases. It lives on between freezes, with their files open.
        self._shared_holder: LockHolderProcess | None = None
        self._frozen: dict[str, LockHolderProcess] = {}
        self._freezing: dict[str, PendingFreeze] = {}
        #: By path: when to report next which processes block a FREEZE.
        self._reports_s: dict[str, float] = {}

    def run(self) -> None:
        """Work until the daemon closes the socket (EOFError) or a frozen database is lost (StoreError)."""
        while True:
            request = self._queue.next()
            if request is None:
                self._wait([self._connection], self._until_report_s())
                continue
            freezing = self._freezing.get(request.database.path)
            if freezing is not None:
                freezing.deferred.append(request)
            else:
                self._handle(request)
            if self._freezing:
                self._wait(self._queue.sockets, 0)

    def _wait(self, sockets: list[socket.socket], timeout_s: float | None) -> None:
        """Wait for requests on `sockets`, for a FREEZE to get its locks, or for the loss of such locks."""
        holders = {holder.socket: path for path, holder in self._frozen.items()}
        freezing = {each.holder.socket: path for path, each in self._freezing.items()}
        ready = _readable([*sockets, *holders, *freezing], timeout_s)
        for each in ready:
            if each in holders:
                raise StoreError(f"cannot keep {holders[each]!r} frozen: the process that locked it is gone")
            if each in freezing:
                self._finish_freeze(freezing[each])
        if self._connection in ready:
            self._queue.receive(block=True)
        while self._queue.unmatched_stops:
            self._stop(self._queue.unmatched_stops.pop())
        self._report_lock_holders()

    def _until_report_s(self) -> float | None:
        due_s = [self._reports_s[path] for path in self._freezing]
        return max(min(due_s) - time.monotonic(), 0.0) if due_s else None

    def _report_lock_holders(self) -> None:
        """Tell the daemon which processes hold the locks that a FREEZE has been waiting for."""
        for path, freezing in self._freezing.items():
            if time.monotonic() >= self._reports_s[path]:
                holders = find_holders(freezing.runner.tdb, freezing.holder.pid)
                self._connection.sendall(JobReply(freezing.job_id, 0, False, holders.pack()).pack())
                self._reports_s[path] = time.monotonic() + REPORT_INTERVAL_S

    def _handle(self, request: JobRequest) -> None:
        status, data = 0, b""
        try:
            if request.task.kind == TaskKind.FREEZE:
                if self._begin_freeze(request):
                    return
                data = self._runners[request.database.path].mark_frozen()
            else:
                data = self._execute(request)
        except JobCancelled:
            status = errno.ECANCELED
        except (StoreError, ProtocolError) as error:
            status = status_of(error)
            text = describe_disk_error(error, request.database.path) if status == errno.EIO else str(error)
            data = text.encode("utf-8", "replace")
        self._queue.running = None
        self._connection.sendall(JobReply(request.job_id, status, True, data).pack())
        if request.task.kind in _RESERVING and (runner := self._runners.get(request.database.path)):
            reserve_space(runner.tdb)

    def _execute(self, request: JobRequest) -> bytes:
        path = request.database.path
        if request.task.kind == TaskKind.FORGET:
            self._thaw(path)
            if forgotten := self._runners.pop(path, None):
                if self._shared_holder is not None:
                    self._shared_holder.forget(forgotten.tdb)
                forgotten.tdb.close()
            return b""
        runner = self._runner_for(request.database)
        if request.task.kind == TaskKind.THAW:
            self._thaw(path)
            return b""
        if request.task.kind == TaskKind.COMMIT and path in self._frozen:
            make_reserve_usable(runner.tdb)
        parts = runner.perform(request.task)
        try:
            while True:
                part = next(parts)
                self._connection.sendall(JobReply(request.job_id, 0, False, part).pack())
                self._queue.receive(block=False)
        except StopIteration as end:
            return bytes(end.value)
        finally:
            parts.close()

    def _begin_freeze(self, request: JobRequest) -> bool:
        """Freeze a database. Returns True if a process has to wait for its locks first."""
        path = request.database.path
        if path in self._frozen:
            return False
        runner = self._runner_for(request.database)
        if self._shared_holder is None:
            self._shared_holder = self._start_holder(list(self._runners.values()))
        if self._shared_holder.try_lock(runner.tdb):
            self._frozen[path] = self._shared_holder
            return False
        holder = self._start_holder([runner])
        holder.begin_lock(runner.tdb)
        self._reports_s[path] = time.monotonic() + REPORT_INTERVAL_S
        self._freezing[path] = PendingFreeze(request.job_id, holder, runner, deque())
        self._queue.running = None
        return True

    def _start_holder(self, runners: list[JobRunner]) -> LockHolderProcess:
        others = {
            self._shared_holder,
            *self._frozen.values(),
            *(each.holder for each in self._freezing.values()),
        }
        sockets = [self._connection, *(holder.socket for holder in others if holder is not None)]
        return LockHolderProcess([*sockets, *(each.tdb for each in runners if not each.in_transaction)])

    def _finish_freeze(self, path: str) -> None:
        """Complete a FREEZE that got its locks or failed, and requeue the jobs that waited for it."""
        freezing = self._freezing.pop(path)
        status, data = 0, b""
        try:
            freezing.holder.finish_lock(freezing.runner.tdb)
        except StoreError as error:
            freezing.holder.kill()
            status, data = status_of(error), str(error).encode("utf-8", "replace")
        else:
            self._frozen[path] = freezing.holder
            data = freezing.runner.mark_frozen()
        self._queue.put_back(freezing.deferred)
        self._connection.sendall(JobReply(freezing.job_id, status, True, data).pack())

    def _stop(self, job_id: int) -> None:
        for path, freezing in list(self._freezing.items()):
            if freezing.job_id == job_id:
                del self._freezing[path]
                freezing.holder.kill()
                self._queue.put_back(freezing.deferred)
            elif held := [request for request in freezing.deferred if request.job_id == job_id]:
                freezing.deferred.remove(held[0])
            else:
                continue
            self._connection.sendall(JobReply(job_id, errno.ECANCELED, True).pack())

    def _thaw(self, path: str) -> None:
        if runner := self._runners.get(path):
            runner.thaw()
            if holder := self._frozen.pop(path, None):
                holder.release(runner.tdb)
                if holder is not self._shared_holder:
                    holder.kill()

    def _runner_for(self, database: JobDatabase) -> JobRunner:
        runner = self._runners.get(database.path)
        if database.inode and database.path not in self._frozen:
            descriptor = runner.tdb.fileno() if runner else None
            if is_lost(database.path, database.inode, database.hash_size, descriptor):
                raise FileLost(f"cannot use {database.path!r}: it was deleted or replaced")
        if runner is None:
            tdb = Tdb.open(database.path, flags=database.tdb_flags, open_flags=os.O_RDWR)
            runner = self._runners[database.path] = JobRunner(tdb, database)
        if database.tdb_flags & SEQNUM and not runner.tdb.flags & SEQNUM:
            # libtdb counts only changes made through handles with this flag.
            runner.tdb.enable_seqnum()
        runner.database = database
        runner.is_frozen = database.is_frozen or database.path in self._frozen
        return runner


def _readable(sockets: list[socket.socket], timeout_s: float | None) -> list[socket.socket]:
    # Not `select.select`, which takes no descriptor above 1023: each database has one.
    poll = select.poll()
    for each in sockets:
        poll.register(each, select.POLLIN)
    ready = dict(poll.poll(None if timeout_s is None else timeout_s * 1000))
    return [each for each in sockets if each.fileno() in ready]


def run(connection: socket.socket) -> NoReturn:
    """Run a worker until the socket closes, then exit."""
    status = 0
    enlarge_send_buffer(connection)
    try:
        BulkWorker(connection).run()
    except (EOFError, ConnectionError):
        pass
    except (StoreError, ProtocolError) as error:
        with suppress(OSError):
            print(f"bulk worker: {error}", file=sys.stderr, flush=True)
        status = 1
    # Exit without clean-up: the kernel releases robust mutexes only if they are still mapped. Child processes
    # that hold locks end with this one.
    os._exit(status)


if __name__ == "__main__":
    run(inherited_socket())
