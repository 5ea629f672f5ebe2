# SPDX-License-Identifier: GPL-3.0-or-later
"""Decides which job is due, which hangs, and which has failed.

A health check *offers* a job, with a digest of the job's inputs. The job then runs if the digest is new, if
its interval is over, or if it is time for a retry. So a node without health checks, such as a stopped one,
starts no periodic work. A *trigger* runs a job whatever its inputs are.

    IDLE --due--> RUNNING --finished, crashed--> IDLE
                  RUNNING --timeout--> KILLED --gone--> IDLE

A job never runs twice at once. A process that hangs in a file system survives SIGKILL, and its job stays in
KILLED for that long, so such processes do not pile up.
"""

from __future__ import annotations

import math
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Final

from ctdbpy.conditions import codes
from ctdbpy.conditions.condition import Condition

#: A watcher that has lived for so long has overcome the cause of its earlier crashes.
_STABLE_AFTER_S: Final = 10.0


@dataclass(frozen=True, slots=True)
class Schedule:
    """When a job runs, and for how long. `runtime.jobs.Job` explains the fields."""

    timeout_s: float | None
    interval_s: float | None = None
    retry_s: float = 0.0
    retry_max_s: float = 0.0


# -- inputs ------------------------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class Offered:
    """A health check has found these inputs."""

    job: str
    schedule: Schedule
    inputs: str


@dataclass(frozen=True, slots=True)
class Triggered:
    """The job has to run, and a run that has begun already does not count."""

    job: str
    schedule: Schedule


@dataclass(frozen=True, slots=True)
class Finished:
    """The job's process has exited with a result. conditions: None if it could not check them."""

    job: str
    conditions: tuple[Condition, ...] | None = ()
    needs_retry: bool = False


@dataclass(frozen=True, slots=True)
class Crashed:
    """The job's process is gone without a result, or could not be started."""

    job: str
    reason: str


@dataclass(frozen=True, slots=True)
class Woken:
    """Time has passed; see `Scheduler.deadline_s`."""


Input = Offered | Triggered | Finished | Crashed | Woken


# -- effects -----------------------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class Start:
    """Start the job's process. `Finished` or `Crashed` follows."""

    job: str
    reason: str


@dataclass(frozen=True, slots=True)
class Kill:
    """Kill the job's process, with the programs that it has started."""

    job: str
    reason: str


@dataclass(frozen=True, slots=True)
class Report:
    """The job's conditions have changed: have the node's status show these.

    is_urgent: a problem has come or gone, which is worth a health check now. Other words alone are not:
    that check offers the job again, and words that differ in each run would keep both running.
    """

    job: str
    conditions: tuple[Condition, ...]
    is_urgent: bool


Effect = Start | Kill | Report


# -- the machine -------------------------------------------------------------------------------------------


class Phase(StrEnum):
    IDLE = "idle"
    RUNNING = "running"
    KILLED = "killed"


@dataclass(slots=True)
class JobState:
    """What the scheduler knows of one job.

    since_s: when the phase began. inputs: the digest that the last run or the pending one covers, if known.
    pending: why the job runs as soon as it is idle, or "". failures: the runs in a row that need a retry.
    """

    schedule: Schedule
    phase: Phase = Phase.IDLE
    since_s: float = 0.0
    inputs: str | None = None
    pending: str = ""
    failures: int = 0
    conditions: tuple[Condition, ...] = ()

    @property
    def is_watcher(self) -> bool:
        """Whether the job is meant to keep running."""
        return self.schedule.timeout_s is None

    @property
    def deadline_s(self) -> float:
        """When the present run counts as hung."""
        if self.phase is not Phase.RUNNING or self.schedule.timeout_s is None:
            return math.inf
        return self.since_s + self.schedule.timeout_s


@dataclass(slots=True)
class Scheduler:
    """The jobs of one node, by name. A new agent goes on with the `jobs` of the last one."""

    jobs: dict[str, JobState] = field(default_factory=dict)

    @property
    def deadline_s(self) -> float:
        """When the scheduler needs `Woken`."""
        return min((each.deadline_s for each in self.jobs.values()), default=math.inf)

    def step(self, now_s: float, event: Input) -> list[Effect]:
        """Handle one input, and return what has to be done."""
        reported = {name: job.conditions for name, job in self.jobs.items()}
        match event:
            case Offered():
                self._on_offer(now_s, event)
            case Triggered():
                self._on_trigger(event)
            case Finished():
                self._on_finish(now_s, event)
            case Crashed():
                self._on_crash(now_s, event)
            case Woken():
                pass

        effects: list[Effect] = []
        for name, job in self.jobs.items():
            if now_s >= job.deadline_s:
                effects.append(_kill(now_s, name, job))
            if job.conditions != reported.get(name, ()):
                effects.append(_report(name, job, reported.get(name, ())))
            if job.pending and job.phase is Phase.IDLE:
                effects.append(_start(now_s, name, job))
        return effects

    def validate(self) -> None:
        """Assert what holds between two steps."""
        for name, job in self.jobs.items():
            assert not (job.phase is Phase.IDLE and job.pending), f"{name} is due, but does not run"
            assert job.phase is not Phase.KILLED or job.conditions, f"{name} hangs, and nothing says so"

    def _on_offer(self, now_s: float, offer: Offered) -> None:
        job = self._declare(offer.job, offer.schedule)
        if job.is_watcher and job.phase is Phase.RUNNING:
            if now_s - job.since_s >= _STABLE_AFTER_S:
                job.failures = 0
                job.conditions = ()
        elif offer.inputs != job.inputs:
            job.inputs = offer.inputs
            job.pending = "its inputs have changed"
            # New inputs end a long backoff.
            job.failures = min(job.failures, 1)
        elif job.phase is Phase.IDLE:
            job.pending = _why_due(now_s, job)

    def _on_trigger(self, trigger: Triggered) -> None:
        job = self._declare(trigger.job, trigger.schedule)
        job.pending = "it was requested"
        # This run may see inputs that change back before the next offer.
        job.inputs = None

    def _on_finish(self, now_s: float, result: Finished) -> None:
        job = self.jobs[result.job]
        if result.conditions is not None:
            job.conditions = result.conditions
        job.failures = job.failures + 1 if result.needs_retry else 0
        job.phase, job.since_s = Phase.IDLE, now_s

    def _on_crash(self, now_s: float, crash: Crashed) -> None:
        job = self.jobs[crash.job]
        if job.phase is Phase.RUNNING and job.failures == 0:
            # A command may be waiting for it, or a mount is unguarded.
            job.pending = "its process has died"
        elif job.phase is Phase.RUNNING:
            _add_failure(crash.job, job, crash.reason)
        job.failures += 1
        job.phase, job.since_s = Phase.IDLE, now_s

    def _declare(self, name: str, schedule: Schedule) -> JobState:
        job = self.jobs.setdefault(name, JobState(schedule))
        job.schedule = schedule
        return job


def _why_due(now_s: float, job: JobState) -> str:
    """Why an idle job has to run although its inputs are the same, or ""."""
    idle_s = now_s - job.since_s
    schedule = job.schedule
    if job.failures:
        backoff_s = min(job.failures * schedule.retry_s, schedule.retry_max_s)
        if idle_s >= max(schedule.retry_s, backoff_s):
            return "it is retried"
    elif job.is_watcher:
        return "it does not run"
    if schedule.interval_s is not None and idle_s >= schedule.interval_s:
        return "its interval is over"
    return ""


def _start(now_s: float, name: str, job: JobState) -> Start:
    effect = Start(name, job.pending)
    job.phase, job.since_s = Phase.RUNNING, now_s
    job.pending = ""
    return effect


def _report(name: str, job: JobState, before: tuple[Condition, ...]) -> Report:
    is_urgent = [each.code for each in job.conditions] != [each.code for each in before]
    return Report(name, job.conditions, is_urgent)


def _kill(now_s: float, name: str, job: JobState) -> Kill:
    reason = f"it did not finish within {job.schedule.timeout_s:g} s"
    job.phase, job.since_s = Phase.KILLED, now_s
    _add_failure(name, job, reason)
    return Kill(name, reason)


def _add_failure(name: str, job: JobState, reason: str) -> None:
    """A run without a result proves no repair, so the conditions of the last result stay."""
    earlier = [each for each in job.conditions if each.code != codes.JOB_FAILED]
    job.conditions = (*earlier, codes.JOB_FAILED(job=name, error=reason))
