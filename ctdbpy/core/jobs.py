# SPDX-License-Identifier: GPL-3.0-or-later
"""Jobs for worker processes, and their answers."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

from ctdbpy.core import progress
from ctdbpy.core.effects import JobKind, StartJob, StopJob
from ctdbpy.core.inputs import JobAnswered
from ctdbpy.core.procedures import Promise
from ctdbpy.core.state import State


@dataclass(frozen=True, slots=True)
class JobResult:
    """How a job ended: status 0, or a positive errno and a message in `error`.

    `data` is that of its last answer.
    """

    status: int = 0
    data: bytes = b""
    error: str = ""

    @property
    def is_good(self) -> bool:
        return self.status == 0


@dataclass(frozen=True, slots=True)
class Job:
    """A job that has been started. Await `ended` for its outcome."""

    job_id: int
    ended: Promise[JobResult]


class Jobs:
    """The jobs that have not ended yet."""

    def __init__(self, state: State) -> None:
        self._state = state
        self._running: dict[int, tuple[StartJob, Promise[JobResult], Callable[[bytes], None] | None]] = {}
        self._last_id = 0
        self._last_session = 0

    def new_session(self) -> int:
        """The number for a new worker session (`effects.JobKind`)."""
        self._last_session += 1
        return self._last_session

    def start(
        self,
        kind: JobKind,
        db_id: int,
        data: bytes = b"",
        *,
        session: int = 0,
        pnn: int = -1,
        on_part: Callable[[bytes], None] | None = None,
    ) -> Job:
        """Start a job. `on_part` is called with each part of the answer before the job ends."""
        self._last_id += 1
        ended: Promise[JobResult] = Promise()
        job = StartJob(self._last_id, kind, db_id, session, data, pnn)
        self._running[self._last_id] = (job, ended, on_part)
        self._state.emit(job)
        if session:
            progress.note_start(self._state)
        return Job(self._last_id, ended)

    def stop(self, job_id: int) -> None:
        """End a job without waiting for its outcome. Its `ended` is never done."""
        if self._running.pop(job_id, None) is not None:
            self._state.emit(StopJob(job_id))

    def on_answer(self, answer: JobAnswered) -> None:
        """A worker has sent a part of its answer, or has ended."""
        entry = self._running.get(answer.job_id)
        if entry is None:
            return
        job, ended, on_part = entry
        # The parts of a freeze say what it still waits for.
        if job.session and answer.status == 0 and (answer.last or job.kind is not JobKind.FREEZE):
            progress.note_progress(self._state, by_worker=True)
        if on_part is not None and answer.status == 0 and answer.data and not answer.last:
            on_part(answer.data)
        if answer.last:
            del self._running[answer.job_id]
            ended.resolve(JobResult(answer.status, answer.data, answer.error))
