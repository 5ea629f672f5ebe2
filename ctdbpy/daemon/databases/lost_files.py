# SPDX-License-Identifier: GPL-3.0-or-later
"""Writes the file of a persistent database again when it is lost (`store.lost_files`). Its jobs wait."""

from __future__ import annotations

import asyncio
import errno
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import Final

from ctdbpy.conditions import codes
from ctdbpy.core.effects import StartJob
from ctdbpy.core.inputs import FileRewritten, Input, JobAnswered, WarningChanged
from ctdbpy.daemon.databases.records import LocalRecords
from ctdbpy.errors import StoreError
from ctdbpy.store.lost_files import is_lost, write_again

_POLL_S: Final = 0.1


@dataclass(eq=False, repr=False)
class LostFiles:
    """is_written(db_id): a worker commits to the database, or keeps it frozen."""

    _records: LocalRecords
    _is_written: Callable[[int], bool]
    _start_job: Callable[[StartJob], None]
    _step: Callable[[Input], None]

    def __post_init__(self) -> None:
        #: By database under repair, and by job id.
        self._deferred: dict[int, dict[int, StartJob]] = {}
        self._errors: dict[int, str] = {}
        self._warning = WarningChanged("lost file", None)
        self._is_stopped = False

    def stop(self) -> None:
        self._is_stopped = True

    def on_sampled(self, lost: list[int]) -> None:
        """The files of these databases are lost. Those of all others are not."""
        condition = None
        for db_id, tdb in self._records.files():
            if db_id in lost:
                if db_id in self._records.headers:
                    self.repair(db_id)
                condition = codes.DATABASE_FILE_LOST(path=tdb.path, error=self._errors.get(db_id, ""))
        if condition != self._warning.condition:
            self._warning = WarningChanged(self._warning.key, condition)
            self._step(self._warning)

    def repair(self, db_id: int) -> None:
        if db_id not in self._deferred:
            self._deferred[db_id] = {}
            asyncio.get_running_loop().call_soon(self._begin, db_id)

    def defer(self, job: StartJob) -> bool:
        """If the job's database is under repair, start it afterwards, and return True."""
        if job.db_id in self._deferred:
            self._deferred[job.db_id][job.job_id] = job
        return job.db_id in self._deferred

    def stop_job(self, job_id: int) -> None:
        for jobs in self._deferred.values():
            jobs.pop(job_id, None)

    def _begin(self, db_id: int) -> None:
        if self._is_stopped:
            return
        loop, records = asyncio.get_running_loop(), self._records
        tdb, inode, header = records.tdb(db_id), records.inode(db_id), records.headers[db_id]

        def write() -> list[int] | None:
            return write_again(tdb, header) if is_lost(tdb.path, inode, tdb.hash_size, tdb.fileno()) else None

        if self._is_written(db_id):
            loop.call_later(_POLL_S, self._begin, db_id)
        else:
            loop.run_in_executor(None, write).add_done_callback(partial(self._end, db_id))

    def _end(self, db_id: int, writing: asyncio.Future[list[int] | None]) -> None:
        if self._is_stopped:
            return
        jobs = [job for _, job in sorted(self._deferred.pop(db_id).items())]
        try:
            if (pids := writing.result()) is not None:
                self._records.reopen(db_id)
        except (OSError, StoreError) as error:
            self._errors[db_id] = str(error)
            for job in jobs:
                self._step(JobAnswered(job.job_id, True, errno.EIO, b"", str(error)))
            return
        self._errors.pop(db_id, None)
        for job in jobs:
            self._start_job(job)
        if pids is not None:
            self._step(FileRewritten(db_id, frozenset(pids)))
