# SPDX-License-Identifier: GPL-3.0-or-later
"""Turns requests and the exits of processes into the scheduler's inputs, and carries out its effects."""

from __future__ import annotations

import json
import logging
import os
import signal
import time
from collections.abc import Callable, Collection, Iterable, Mapping
from contextlib import suppress
from functools import partial
from pathlib import Path

from ctdbpy.agent import children, job_process, job_store
from ctdbpy.agent.core.scheduler import (
    Crashed,
    Input,
    Kill,
    Offered,
    Report,
    Schedule,
    Start,
    Triggered,
    Woken,
)
from ctdbpy.conditions.condition import Level
from ctdbpy.runtime.agent_files import AgentFiles
from ctdbpy.runtime.declarations import Job
from ctdbpy.runtime.jobs import JobRequest
from ctdbpy.runtime.log import NOTICE
from ctdbpy.runtime.service_control import identify, open_pidfd

log = logging.getLogger(__name__)


class JobRunner:
    """Runs jobs. No method waits.

    daemon: its process, from `identify`. on_report: called when the health checks have news to show.
    """

    def __init__(
        self, files: AgentFiles, jobs: Iterable[Job], daemon: str, on_report: Callable[[], None]
    ) -> None:
        self._files = files
        self._by_name = {job.name: job for job in jobs}
        self._on_report = on_report
        self._jobs = job_store.load(files, self._by_name)
        if self._jobs.daemon != daemon:
            _end_runs(self._jobs)
            self._jobs = job_store.Jobs(daemon)
        #: By process, for those that run a job or are awaited.
        self._pidfds: dict[str, int] = {}
        self._save()

    @property
    def deadline_s(self) -> float:
        """When `poll` has to be called at the latest."""
        return self._jobs.scheduler.deadline_s

    @property
    def pidfds(self) -> Collection[int]:
        """`poll` has to be called when one of these is readable, and when the inbox changes."""
        return self._pidfds.values()

    def poll(self, ready: Collection[object]) -> None:
        """Handle all that has happened. ready: the files that are readable."""
        for process, pidfd in list(self._pidfds.items()):
            if pidfd in ready:
                self._on_exit(process, is_recent=True)
        self._watch_processes()
        self._read_inbox()
        self._step(Woken())
        self._watch_processes()

    # -- inputs --------------------------------------------------------------------------------------------

    def _read_inbox(self) -> None:
        # A request moves here first. Otherwise deleting it could delete a newer one of the same name.
        taken = self._files.directory / "request"
        if taken.exists():
            self._on_request(taken)
        self._files.unanswered.unlink(missing_ok=True)
        for path in sorted(self._files.inbox.iterdir()):
            if path != self._files.unanswered:
                self._on_request(path.rename(taken))

    def _on_request(self, path: Path) -> None:
        try:
            request = JobRequest(**json.loads(path.read_bytes()))
            schedule = self._schedule_of(request)
        except (ValueError, TypeError, KeyError) as error:
            log.warning("ignored a request for a job, perhaps from another release: %r", error)
        else:
            key = request.key
            self._jobs.requests[key] = request
            if request.inputs:
                self._step(Offered(key, schedule, request.inputs))
            elif not request.after_exit_of:
                self._step(Triggered(key, schedule))
            elif self._jobs.awaited.get(key) != request.after_exit_of:
                self._jobs.awaited[key] = request.after_exit_of
                self._save()
        path.unlink()

    def _schedule_of(self, request: JobRequest) -> Schedule:
        job = self._by_name[request.name]
        return Schedule(job.timeout_s, request.interval_s, job.retry_s, job.retry_max_s)

    def _watch_processes(self) -> None:
        """Have a pidfd of each process that matters. One that is gone already may lead to a new one."""
        while unwatched := self._processes() - self._pidfds.keys():
            process = unwatched.pop()
            pidfd = open_pidfd(process)
            if pidfd is None:
                self._on_exit(process, is_recent=False)
            else:
                self._pidfds[process] = pidfd
        for process in self._pidfds.keys() - self._processes():
            os.close(self._pidfds.pop(process))

    def _processes(self) -> set[str]:
        return {*self._jobs.running.values(), *self._jobs.awaited.values()}

    def _on_exit(self, process: str, *, is_recent: bool) -> None:
        """is_recent: it has exited just now, so its pid is not another process's yet."""
        for key in _keys_of(self._jobs.running, process):
            result = job_process.read_outcome(key, self._files.outcome(key))
            if isinstance(result, Crashed):
                log.warning("job %r: %s", key, result.reason)
                if is_recent:
                    # The programs that it has started must not run beside those of the next run.
                    _kill_group(process)
            del self._jobs.running[key]
            self._step(result)
        for key in _keys_of(self._jobs.awaited, process):
            del self._jobs.awaited[key]
            self._step(Triggered(key, self._schedule_of(self._jobs.requests[key])))

    # -- effects -------------------------------------------------------------------------------------------

    def _step(self, event: Input) -> None:
        effects = self._jobs.scheduler.step(time.monotonic(), event)
        for effect in effects:
            match effect:
                case Start():
                    log.debug("job %r starts, because %s", effect.job, effect.reason)
                    self._start(effect.job)
                case Kill():
                    _kill_group(self._jobs.running[effect.job])
                case Report():
                    _log_report(effect)
        # Most offers change nothing, and the next health check repeats them anyway.
        if effects or not isinstance(event, Offered | Woken):
            self._save()
        if any(isinstance(each, Report) and each.is_urgent for each in effects):
            self._on_report()

    def _start(self, key: str) -> None:
        request = self._jobs.requests[key]
        job = self._by_name[request.name]
        self._files.outcome(key).unlink(missing_ok=True)
        gate, opener = os.pipe()
        try:
            pid = children.fork(partial(job_process.run_forked, job, request, gate), keep=gate)
        except OSError as error:
            self._step(Crashed(key, f"cannot start its process: {error.strerror}"))
        else:
            self._jobs.running[key] = identify(pid) or str(pid)
            self._save()
            os.write(opener, b"\0")
        finally:
            os.close(gate)
            os.close(opener)

    def _save(self) -> None:
        job_store.save(self._files, self._jobs)


def _end_runs(jobs: job_store.Jobs) -> None:
    """Kill the runs that an earlier daemon has left. Its watchers know themselves when to end."""
    for key, process in jobs.running.items():
        is_alive = identify(int(process.split()[0])) == process
        if is_alive and not jobs.scheduler.jobs[key].is_watcher:
            _kill_group(process)


def _keys_of(processes: Mapping[str, str], process: str) -> list[str]:
    return [key for key, each in processes.items() if each == process]


def _kill_group(process: str) -> None:
    pid = int(process.split()[0])
    with suppress(ProcessLookupError, PermissionError):
        os.killpg(pid, signal.SIGKILL)


def _log_report(report: Report) -> None:
    if not report.conditions:
        log.log(NOTICE, "job %r reports no problem any more", report.job)
    for condition in report.conditions:
        level = logging.ERROR if condition.level is Level.ERROR else logging.WARNING
        log.log(level, "job %r: %s", report.job, condition.text)
