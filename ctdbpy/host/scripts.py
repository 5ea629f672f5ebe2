# SPDX-License-Identifier: GPL-3.0-or-later
"""Runs event scripts one after the other.

Source: docs/reference 4.1; for results common/event_script.c, run_event.c and run_proc.c of 4.17.
"""

from __future__ import annotations

import asyncio
import errno
import os
import time
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final

from ctdbpy.conditions import codes
from ctdbpy.conditions.condition import Condition, Level
from ctdbpy.errors import HostError
from ctdbpy.host.process.activity import sample_group
from ctdbpy.host.process.agent_calls import working_groups
from ctdbpy.host.process.children import Child, ChildExit, Children
from ctdbpy.host.script_files import Script, is_executable
from ctdbpy.wire.script_reports import parse_output
from ctdbpy.wire.timeouts import BUSY_FACTOR

#: A reason quotes at most this many characters of a script's output.
QUOTED_CHARACTERS_MAX: Final = 200

#: Used instead of a script's name, it stands for all scripts.
EVERY_SCRIPT: Final = "all"

#: A running script is sampled at this interval, to see whether it is only slow.
SAMPLE_INTERVAL_S: Final = 0.5
#: A script that has hung before counts as hanging again after so many samples without work.
IDLE_SAMPLES: Final = 3

#: Exit statuses from here on stand for an errno, as with upstream's own child process.
_FIRST_ERRNO: Final = 64
_LAST_ERRNO: Final = 254
#: Except for these, with which a shell says that a command cannot be executed or does not exist (POSIX, Exit
#: Status for Commands).
_SHELL_STATUSES: Final = (126, 127)


@dataclass(frozen=True, slots=True)
class ScriptResult:
    """How a script ended. Times are those of the wall clock.

    result: 0, an exit status (1 to 63, 126, 127 or 255) or a negative errno. -ENOEXEC means that the script
    is not enabled, -ETIMEDOUT that it timed out, -EINTR that a signal killed it. With any other errno the
    script could not be run, or its exit status stood for that errno.
    reports: the problems that it has marked with TROUBLE. last: the condition of its last line, if it has
    one.
    """

    name: str
    begin_s: float
    end_s: float
    result: int
    output: bytes = b""
    reports: tuple[Condition, ...] = ()
    last: Condition | None = None

    @property
    def has_failed(self) -> bool:
        return self.result not in (0, -errno.ENOEXEC)

    def __str__(self) -> str:
        tail = output_tail(self.output.decode(errors="replace"))
        return f"{self.name} {self._describe_result()}" + (f": '{tail}'" if tail else ", and printed nothing")

    def _describe_result(self) -> str:
        match self.result:
            case 0:
                return "succeeded"
            case number if number == -errno.ENOEXEC:
                return "is not enabled"
            case number if number == -errno.ETIMEDOUT:
                return f"hung: it was given up after {self.end_s - self.begin_s:.1f} s"
            case number if number == -errno.EINTR:
                return "was ended by a signal"
            case number if number < 0:
                return f"could not be run, or ended with the status of an error: {os.strerror(-number)}"
            case 127:
                return "failed: it calls a command that this host does not have (status 127)"
            case 126:
                return "failed: it calls a file that cannot be executed (status 126)"
            case number:
                return f"failed with status {number}"


def output_tail(output: str) -> str:
    """Join as many of the output's last lines as fit. A long last line is truncated."""
    lines = [" ".join(line.split()) for line in output.splitlines() if line.strip()]
    tail = lines.pop() if lines else ""
    while lines and len(lines[-1]) + len(tail) < QUOTED_CHARACTERS_MAX:
        tail = f"{lines.pop()} {tail}"
    return tail if len(tail) <= QUOTED_CHARACTERS_MAX else f"{tail[: QUOTED_CHARACTERS_MAX - 1]}…"


@dataclass(frozen=True, slots=True)
class _Started:
    """A script's process, or the result if it has none. is_late: it began after the deadline."""

    script: Script
    child: Child | int
    begin_s: float
    monotonic_s: float
    is_late: bool


class ScriptsRun:
    """One run of scripts, in order, until one fails. Cancelling `run` kills the script that is running.

    options: variables for each script, by its name or EVERY_SCRIPT. results: of the scripts that have run.
    hung: scripts that timed out. They are left running, so that callers can examine them first.
    on_busy: called at intervals while a script runs on a CPU, or waits for one.
    """

    def __init__(
        self,
        children: Children,
        environ: Mapping[str, str],
        options: Mapping[str, Mapping[str, str]] | None = None,
        on_busy: Callable[[], None] = lambda: None,
    ) -> None:
        self._children = children
        self._environ = environ
        self._options = options or {}
        self._on_busy = on_busy
        #: When the run times out, and how far that may be postponed.
        self._deadline_s = self._latest_s = 0.0
        self.results: list[ScriptResult] = []
        self.hung: list[Child] = []
        #: For how long the run has waited to see whether scripts hang again.
        self.idle_s = 0.0
        #: The script that the run waits for.
        self._current: _Started | None = None

    def find_hang(self, after_s: float) -> Condition | None:
        """Which script has been running for `after_s`, and what it waits for. None if none has."""
        current = self._current
        if current is None or isinstance(current.child, int):
            return None
        if not current.child.is_running or time.monotonic() - current.monotonic_s < after_s:
            return None
        wait = parse_output(current.child.output).last
        hang = codes.SCRIPT_HANGS(script=current.script.name, because=wait)
        return replace(hang, level=max(hang.level, wait.level if wait else Level.OK))

    async def run(
        self,
        scripts: Sequence[Script],
        arguments: Sequence[str],
        *,
        timeout_s: float,
        continue_on_error: bool = False,
        may_fail: Collection[str] = (),
        may_hang: Collection[str] = (),
        on_waiting: Callable[[], None] = lambda: None,
    ) -> int:
        """Run the scripts with these arguments. Returns 0, or the result that made the run fail.

        Args:
            timeout_s: For all scripts together. Time in which a script runs on a CPU, or waits for one, does
                not count.
            continue_on_error: Run the next script even if one fails.
            may_fail: Run the next script even if one of these fails.
            may_hang: If one of these hangs, run the next script beside it, and wait for it at the end.
            on_waiting: Called when only such scripts are left.
        """
        now_s = asyncio.get_running_loop().time()
        self._deadline_s, self._latest_s = now_s + timeout_s, now_s + BUSY_FACTOR * timeout_s
        hanging: list[_Started] = []
        try:
            for script in scripts:
                started = self._start(script, arguments)
                if script.name in may_hang:
                    hanging.append(started)
                    if await self._stays_idle(started):
                        continue
                    hanging.pop()
                result = await self._finish(started)
                is_expected = script.name in may_fail and result.result != -errno.ETIMEDOUT
                if result.has_failed and not (continue_on_error or is_expected):
                    return self._summary()
            if hanging:
                on_waiting()
            while hanging:
                await self._finish(hanging.pop(0))
            return self._summary()
        finally:
            for each in hanging:
                if isinstance(each.child, Child):
                    each.child.kill()

    def _summary(self) -> int:
        return next((each.result for each in reversed(self.results) if each.has_failed), 0)

    def _start(self, script: Script, arguments: Sequence[str]) -> _Started:
        is_late = asyncio.get_running_loop().time() >= self._deadline_s
        begin_s, monotonic_s = time.time(), time.monotonic()
        return _Started(script, self._spawn(script, arguments), begin_s, monotonic_s, is_late)

    def _spawn(self, script: Script, arguments: Sequence[str]) -> Child | int:
        if not script.is_enabled:
            return -errno.ENOEXEC
        try:
            return self._children.spawn(
                [str(script.path), *arguments],
                environ=self._environ_of(script),
                collect_output=True,
                # Clients wait for the other events, but a health check must not take the CPU from them.
                is_urgent=arguments[0] != "monitor",
            )
        except HostError as error:
            return _spawn_error_result(script.path, error)

    async def _stays_idle(self, started: _Started) -> bool:
        """Wait until a script ends, or has done nothing for a while. Returns True for the latter."""
        child, idle_samples = started.child, 0
        if isinstance(child, int):
            return False
        while idle_samples < IDLE_SAMPLES:
            began_s = asyncio.get_running_loop().time()
            if began_s >= self._deadline_s:
                return False
            with suppress(TimeoutError):
                async with asyncio.timeout(SAMPLE_INTERVAL_S):
                    await child.wait()
                return False
            idle_samples += not self._excuse_if_busy(child, began_s)
            self.idle_s += SAMPLE_INTERVAL_S
        return True

    def _excuse_if_busy(self, child: Child, since_s: float) -> bool:
        """If a script is busy, move the deadline by the time since its last sample, and return True."""
        if not _is_busy(child):
            return False
        spent_s = asyncio.get_running_loop().time() - since_s
        self._deadline_s = min(self._deadline_s + spent_s, self._latest_s)
        self._on_busy()
        return True

    async def _finish(self, started: _Started) -> ScriptResult:
        """Wait for a script, and add its result."""
        script, self._current = started.script, started
        result, output = await self._outcome_of(started)
        if result not in (0, -errno.ETIMEDOUT) and not is_executable(script.path):
            # The administrator has disabled the script while it ran, perhaps together with its service.
            result = -errno.ENOEXEC
        printed = parse_output(output)
        reports = tuple(replace(each, origin=script.name) for each in printed.reports)
        self.results.append(
            ScriptResult(
                script.name, started.begin_s, time.time(), result, printed.text, reports, printed.last
            )
        )
        return self.results[-1]

    async def _outcome_of(self, started: _Started) -> tuple[int, bytes]:
        child = started.child
        if isinstance(child, int):
            return child, b""
        try:
            exit_ = await self._wait(child)
        except TimeoutError:
            if child.is_running:
                self.hung.append(child)
            # If the deadline had passed already, always report a timeout, however quick the script is.
            if child.is_running or started.is_late:
                return -errno.ETIMEDOUT, child.output
            # The script ended in time. This process was paused.
            exit_ = await child.wait()
        except asyncio.CancelledError:
            child.kill()
            raise
        return _result(exit_)

    async def _wait(self, child: Child) -> ChildExit:
        """Wait for a script until the deadline, which moves while the script is busy. Raises TimeoutError."""
        loop = asyncio.get_running_loop()
        while True:
            began_s = loop.time()
            try:
                async with asyncio.timeout_at(min(began_s + SAMPLE_INTERVAL_S, self._deadline_s)):
                    return await child.wait()
            except TimeoutError:
                if self._deadline_s > began_s:
                    self._excuse_if_busy(child, began_s)
                if loop.time() >= self._deadline_s:
                    raise

    def _environ_of(self, script: Script) -> Mapping[str, str]:
        return {**self._environ, **self._options.get(EVERY_SCRIPT, {}), **self._options.get(script.name, {})}


def _is_busy(script: Child) -> bool:
    """Whether a process that works for a script runs on a CPU, or waits for one."""
    return any(each.is_runnable for group in working_groups(script.pid) for each in sample_group(group))


def _spawn_error_result(path: Path, error: HostError) -> int:
    """Return the result of a script that could not be started. If it is disabled by now: -ENOEXEC."""
    if is_executable(path) and isinstance(error.__cause__, OSError) and error.__cause__.errno:
        return -error.__cause__.errno
    return -errno.ENOEXEC


def _result(exit_: ChildExit) -> tuple[int, bytes]:
    """Return upstream's result for a script that has ended, and the script's output."""
    if exit_.status is None:
        return -errno.EINTR, exit_.output
    if exit_.status in (126, 127) and exit_.output.startswith(b"setpriv: "):
        # setpriv could not run the script, perhaps because the script's interpreter is missing.
        return -errno.ENOENT if exit_.status == 127 else -errno.ENOEXEC, b""
    if exit_.status in _SHELL_STATUSES or not _FIRST_ERRNO <= exit_.status <= _LAST_ERRNO:
        return exit_.status, exit_.output
    number = exit_.status - _FIRST_ERRNO
    return -errno.ENOEXEC if number == errno.EACCES else -number, exit_.output
