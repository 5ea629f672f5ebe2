# SPDX-License-Identifier: GPL-3.0-or-later
"""Runs event scripts: one event at a time per directory of scripts, for the core and for the event socket.

This is the work of upstream's ctdb-eventd, done inside the daemon. Separate tasks wait for the scripts, so
the daemon's loop never does.
"""

from __future__ import annotations

import asyncio
import errno
import logging
import os
import sys
from collections import deque
from collections.abc import Callable, Coroutine, Mapping
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any, Final

import ctdbpy
from ctdbpy.conditions import codes
from ctdbpy.conditions.condition import Condition, Level
from ctdbpy.config.parsing.loglevels import LOG_LEVELS
from ctdbpy.core.inputs import ScriptVerdicts
from ctdbpy.daemon.events import output_levels, storage_lost
from ctdbpy.daemon.events.script_starts import STARTUP, StartupTracker, merge_result
from ctdbpy.errors import HostError
from ctdbpy.host import interface_script
from ctdbpy.host.logging.lines import NOTICE
from ctdbpy.host.process.agent_calls import working_groups
from ctdbpy.host.process.children import Child, Children
from ctdbpy.host.script_files import Script, enable_script, list_scripts
from ctdbpy.host.scripts import ScriptResult, ScriptsRun, output_tail
from ctdbpy.policy.comparison import Faults
from ctdbpy.wire.script_reports import CONDITIONS_VARIABLE

log = logging.getLogger("ctdbpy.daemon")

#: The directory with the scripts for ctdb's own events.
COMPONENT: Final = "legacy"
MONITOR: Final = "monitor"
OUT_OF_SERVICE: Final = "outofservice"
#: It runs beside the other events, because it waits for some: for those that load LUNs and start scripts.
CATCH_UP: Final = "catchup"
#: Only scripts that contain the name of such an event take part in it. Those for ctdbd do not expect it.
_OPT_IN_EVENTS: Final = (OUT_OF_SERVICE, "inservice", CATCH_UP)

#: Last results are kept for this many events of a component: tools can run events of any name.
RESULTS_MAX: Final = 100
#: If this many events are waiting, further ones are refused: the scripts are too slow.
WAITING_MAX: Final = 1000
#: The script to skip in each event. The daemon has already done its work, so the script would fail.
SKIPPED_SCRIPTS: Final = dict.fromkeys(interface_script.SKIPPED_EVENTS, interface_script.NAME)
#: A `monitor` script that runs for this long is reported. After 10 s, ours print what they wait for.
HANG_AFTER_S: Final = 12.0
STACKS_TIMEOUT_S: Final = 5.0
DEBUG_TIMEOUT_S: Final = 60.0
NOTIFY_TIMEOUT_S: Final = 60.0
#: At most this many calls of notify.sh are queued.
NOTIFICATIONS_MAX: Final = 100


@dataclass(frozen=True, slots=True)
class EventRequest:
    """An event to run.

    continue_on_error: run the next script even if one fails. queue_if_busy: a monitor event waits for the
    running event instead of being refused, and is not cancelled before it has started the new scripts.
    on_hang: called each second while a script hangs, with a report.
    on_busy: called at intervals while a script runs on a CPU, or waits for one.
    known: the event goes on beyond these faults of its scripts.
    on_waiting: called when the event waits only for scripts that are known to hang.
    """

    event: str
    args: tuple[str, ...]
    timeout_s: float
    continue_on_error: bool = False
    component: str = COMPONENT
    queue_if_busy: bool = False
    on_hang: Callable[[Condition], None] | None = None
    on_busy: Callable[[], None] = lambda: None
    known: Faults = field(default_factory=Faults)
    on_waiting: Callable[[ScriptVerdicts], None] = lambda _verdicts: None


@dataclass(frozen=True, slots=True)
class EventOutcome:
    """How an event ended.

    status: 0, ENOEXEC (a script failed), ETIMEDOUT, ECANCELED, or the errno that kept all scripts from
    running. ENOENT means that this component has no directory of scripts. text: the reason.
    conditions: the reason as data; with status 0, what the scripts report, and which scripts were skipped.
        After an `outofservice` in which a script took part: why the node is unhealthy when it returns.
    is_empty: no script is enabled.
    has_nfs: a script for NFS has run.
    """

    status: int
    text: str = ""
    is_empty: bool = False
    has_nfs: bool = False
    conditions: tuple[Condition, ...] = ()
    verdicts: ScriptVerdicts = field(default_factory=ScriptVerdicts)


@dataclass(frozen=True, slots=True)
class LastEventRun:
    """Results of an event's last run that was not cancelled. `summary`: 0, or the result that failed it."""

    summary: int
    scripts: tuple[ScriptResult, ...]


class EventRun:
    """An event that is waiting or running."""

    def __init__(self, request: EventRequest, done: Callable[[EventOutcome], None]) -> None:
        self.request = request
        self.outcome: EventOutcome | None = None
        self.task: asyncio.Task[None] | None = None
        #: True while a monitor event must not be cancelled, because it has new scripts to find or to start.
        self.is_starting = False
        self._done = done

    def finish(self, outcome: EventOutcome) -> None:
        """Report the outcome. Only the first one counts."""
        if self.outcome is None:
            self.outcome = outcome
            self._done(outcome)


class EventRunner:
    """Runs the events of all script directories below `directory`, and keeps their last results.

    log_script(level, line): logs the scripts' output.
    log_error(line): logs problems for the administrator.
    """

    def __init__(
        self,
        directory: Path,
        children: Children,
        *,
        environ: Mapping[str, str],
        debug_script: Path | None,
        notify_script: Path,
        log_script: Callable[[int, str], None],
        log_error: Callable[[str], None],
        spawn: Callable[[str, Coroutine[Any, Any, None]], asyncio.Task[None]],
    ) -> None:
        self._directory = directory
        self._children = children
        self.environ = environ
        self._debug_script = debug_script
        self._notify_script = notify_script
        self._log_script = log_script
        self._log_error = log_error
        self._spawn = spawn
        self._components: dict[str, _Component] = {}
        self._is_debugging = False
        self._pending_notifications = 0
        self._notify_lock = asyncio.Lock()
        self._options: Mapping[str, Mapping[str, str]] = {}
        #: Each script's output at the last `monitor` event.
        self._last_output: dict[str, bytes] = {}

    def set_options(self, options: Mapping[str, Mapping[str, str]]) -> None:
        """From now on, give each script of COMPONENT the variables under its name and those under "all"."""
        self._options = options

    # -- events ---------------------------------------------------------------------------

    def run(self, request: EventRequest, done: Callable[[EventOutcome], None]) -> EventRun:
        """Run an event when those before it have ended, and call `done` with the outcome.

        A running monitor event is cancelled when another event comes. A new monitor event is refused while an
        event of another kind is running.
        """
        run = EventRun(request, done)
        component = self._component(request.component)
        queue = component.queue_of(request.event)
        running = queue.running
        skip_if_busy = request.event == MONITOR and not request.queue_if_busy
        if running is not None and running.request.event != MONITOR and skip_if_busy:
            run.finish(EventOutcome(errno.ECANCELED, f"event '{running.request.event}' is running"))
        elif len(queue.waiting) >= WAITING_MAX:
            run.finish(EventOutcome(errno.EBUSY, f"{WAITING_MAX} events are waiting"))
        else:
            queue.waiting.append(run)
            if running is not None and running.request.event == MONITOR and not running.is_starting:
                self._cancel(queue, running, f"event '{request.event}' is to run")
            self._run_next(component, queue)
        return run

    def stop(self, run: EventRun) -> None:
        """Cancel an event, whether it runs or waits. A new script's `startup` still runs to completion."""
        component = self._component(run.request.component)
        queue = component.queue_of(run.request.event)
        if run.is_starting:
            run.finish(EventOutcome(errno.ECANCELED, "it was stopped"))
        elif queue.running is run:
            self._cancel(queue, run, "it was stopped")
            self._run_next(component, queue)
        elif run in queue.waiting:
            queue.waiting.remove(run)
            run.finish(EventOutcome(errno.ECANCELED, "it was stopped"))

    def last_run(self, component: str, event: str) -> LastEventRun | int:
        """Return how an event last ended: ENOENT if there are no scripts, EINVAL if it has never run."""
        if not self._is_directory(component):
            return errno.ENOENT
        return self._component(component).results.get(event, errno.EINVAL)

    def enable(self, component: str, script: str, *, is_enabled: bool) -> int:
        """Enable or disable a script. Returns 0 or an errno."""
        if not self._is_directory(component):
            return errno.ENOENT
        try:
            enable_script(self._directory / component, script, is_enabled=is_enabled)
        except OSError as error:
            return error.errno or errno.EIO
        return 0

    # -- notifications for the administrator ------------------------------------------------------

    def notify(self, event: str, variables: Mapping[str, str] | None = None) -> None:
        """Run notify.sh for a change of a node's state, without waiting for it.

        The scripts run one at a time, in the order of these calls. variables: added to their environment.
        """
        if not self._notify_script.exists():
            return
        if self._pending_notifications >= NOTIFICATIONS_MAX:
            self._log_error(
                f"notification '{event}' dropped: {NOTIFICATIONS_MAX} earlier ones are still queued"
            )
            return
        self._pending_notifications += 1
        self._spawn(f"notify {event}", self._notify(event, variables or {}))

    async def _notify(self, event: str, variables: Mapping[str, str]) -> None:
        try:
            async with self._notify_lock:
                argv, environ = [str(self._notify_script), event], {**self.environ, **variables}
                exit_ = await self._children.run(argv, timeout_s=NOTIFY_TIMEOUT_S, environ=environ)
        except HostError as error:
            self._log_error(str(error))
            return
        finally:
            self._pending_notifications -= 1
        if not exit_.is_success:
            output = output_tail(exit_.output.decode(errors="replace"))
            self._log_error(f"{exit_} for notification '{event}': {output!r}")

    # -- private --------------------------------------------------------------------------------

    @property
    def _script_environ(self) -> Mapping[str, str]:
        return {**self.environ, CONDITIONS_VARIABLE: "1"}

    def _component(self, name: str) -> _Component:
        component = self._components.get(name)
        if component is None:
            component = _Component()
            if self._is_directory(name):
                self._components[name] = component
        return component

    def _is_directory(self, component: str) -> bool:
        is_name = component not in ("", ".", "..") and "/" not in component
        return is_name and (self._directory / component).is_dir()

    def _run_next(self, component: _Component, queue: _Queue) -> None:
        if queue.running is None and queue.waiting:
            run = queue.running = queue.waiting.popleft()
            if run.request.event == MONITOR and run.request.component == COMPONENT:
                run.is_starting = run.request.queue_if_busy
            run.task = self._spawn(f"event {run.request.event}", self._execute(component, run))

    def _cancel(self, queue: _Queue, run: EventRun, reason: str) -> None:
        assert run.task is not None
        run.task.cancel()
        queue.running = None
        run.finish(EventOutcome(errno.ECANCELED, f"event '{run.request.event}' was cancelled: {reason}"))

    async def _execute(self, component: _Component, run: EventRun) -> None:
        request = run.request
        queue = component.queue_of(request.event)
        options = self._options if request.component == COMPONENT else {}
        scripts_run = ScriptsRun(self._children, self._script_environ, options, request.on_busy)
        watch = (
            self._spawn("watch for hung scripts", _report_hangs(request, scripts_run))
            if request.on_hang
            else None
        )
        try:
            # In a thread, because the directory may be on a slow disk.
            scripts = await asyncio.to_thread(list_scripts, self._directory / request.component)
            component.warn_of_missing(scripts)
            if request.component == COMPONENT:
                scripts = await self._select_scripts(component, run, scripts)
            if run.outcome is not None:
                queue.running = None
                self._run_next(component, queue)
                return
            summary = await scripts_run.run(
                scripts,
                (request.event, *request.args),
                timeout_s=request.timeout_s,
                continue_on_error=request.continue_on_error
                or request.event in (storage_lost.EVENT, *_OPT_IN_EVENTS),
                may_fail=request.known.failed,
                may_hang=request.known.hung,
                on_waiting=lambda: request.on_waiting(_verdicts(request, scripts, scripts_run)),
            )
            if request.event == storage_lost.EVENT:
                await asyncio.to_thread(storage_lost.correct_results, scripts, scripts_run.results)
                summary = next((each.result for each in scripts_run.results if each.has_failed), 0)
        except OSError as error:
            outcome = EventOutcome(error.errno or errno.EIO, f"cannot read the event scripts: {error}")
        else:
            component.store_result(request.event, LastEventRun(summary, tuple(scripts_run.results)))
            if request.event == STARTUP:
                component.starts.record_node_startup(scripts_run.results, summary)
            outcome = _outcome(request, summary, scripts_run.results)
            ran = tuple(result.name for result in scripts_run.results if result.result != -errno.ENOEXEC)
            if outcome.status == 0 and request.event == MONITOR:
                reports = (each for result in scripts_run.results for each in result.reports)
                outcome = EventOutcome(0, is_empty=not ran, conditions=(*component.starts.warnings, *reports))
            elif outcome.status == 0 and request.event == OUT_OF_SERVICE and ran:
                outcome = EventOutcome(0, conditions=(codes.NODE_STARTING(),))
            verdicts = _verdicts(request, scripts, scripts_run)
            outcome = replace(outcome, has_nfs=any("nfs" in name for name in ran), verdicts=verdicts)
        finally:
            if watch is not None:
                watch.cancel()
            for child in scripts_run.hung:
                self._spawn(f"end hung event {request.event}", self._terminate_hung(request.event, child))
            for result in scripts_run.results:
                self._log_output(result, request.event)
        queue.running = None
        run.finish(outcome)
        self._run_next(component, queue)

    async def _select_scripts(
        self, component: _Component, run: EventRun, scripts: tuple[Script, ...]
    ) -> tuple[Script, ...]:
        """Choose the scripts for an event. A `monitor` event first starts newly enabled ones."""
        event = run.request.event
        if event == MONITOR and ((new := component.starts.refresh(scripts)) or run.is_starting):
            run.is_starting = True
            for script in new:
                await self._start_script(component, script, run.request.timeout_s)
            run.is_starting = False
            if component.queue_of(event).waiting:
                run.finish(
                    EventOutcome(errno.ECANCELED, f"event '{event}' was cancelled: other events are waiting")
                )
        skipped = SKIPPED_SCRIPTS.get(event)
        chosen = tuple(
            each for each in component.starts.scripts_for_event(scripts, event) if each.name != skipped
        )
        return await asyncio.to_thread(_scripts_naming, event, chosen) if event in _OPT_IN_EVENTS else chosen

    async def _start_script(self, component: _Component, script: Script, timeout_s: float) -> None:
        """Run the `startup` of one script, unless its service is already running well."""
        starts = component.starts
        if starts.was_started(script) and (await self._run_single(script, MONITOR, timeout_s)).result == 0:
            starts.mark_started(script.name)
            return
        result = await self._run_single(script, STARTUP, timeout_s)
        last = component.results.get(STARTUP)
        component.store_result(STARTUP, LastEventRun(*merge_result(last.scripts if last else (), result)))
        if result.result == 0:
            log.log(NOTICE, "event script %s, enabled while the node runs, has started", result.name)
            starts.mark_started(result.name)
        elif result.has_failed and starts.mark_failed(result):
            log.error("%s; the script is left out of all events until its 'startup' succeeds", result)

    async def _run_single(self, script: Script, event: str, timeout_s: float) -> ScriptResult:
        single = ScriptsRun(self._children, self._script_environ, self._options)
        await single.run([script], (event,), timeout_s=timeout_s)
        for child in single.hung:
            self._spawn(f"end hung event {event}", self._terminate_hung(event, child))
        self._log_output(single.results[0])
        return single.results[0]

    def _log_output(self, result: ScriptResult, event: str = "") -> None:
        """Log a script's output. Output of `monitor` events is logged only when it has changed."""
        if event == MONITOR:
            if self._last_output.get(result.name, b"") == result.output:
                return
            self._last_output[result.name] = result.output
        for line in result.output.decode(errors="replace").splitlines():
            self._log_script(output_levels.level_of(result, line), f"{result.name}: {line}")

    async def _terminate_hung(self, event: str, child: Child) -> None:
        """Log the stack of a hung script, then terminate it and its children."""
        name = os.path.basename(child.argv[0])
        try:
            # Started by its path, because PYTHONPATH in the scripts' environment may lead to another ctdbpy.
            stacks = [sys.executable, "-P", str(Path(ctdbpy.__path__[0], "host", "process", "stacks.py"))]
            stacks += map(str, working_groups(child.pid))
            await self.run_and_log(f"stack of {name}", stacks, STACKS_TIMEOUT_S)
            if self._debug_script is not None and child.is_running and not self._is_debugging:
                self._is_debugging = True
                try:
                    argv = [str(self._debug_script), str(child.pid), event]
                    await self.run_and_log("event_debug", argv, DEBUG_TIMEOUT_S)
                finally:
                    self._is_debugging = False
            await child.terminate()
        except HostError as error:
            self._log_error(str(error))

    async def run_and_log(self, label: str, argv: list[str], timeout_s: float) -> None:
        """Run a program with the scripts' environment and log its output."""
        try:
            exit_ = await self._children.run(argv, timeout_s=timeout_s, environ=self.environ)
        except HostError as error:
            self._log_error(str(error))
            return
        for line in exit_.output.decode(errors="replace").splitlines():
            self._log_error(f"{label}: {line}")
        if not exit_.is_success:
            self._log_error(f"{label}: {exit_}")


def script_environment(
    environ: Mapping[str, str], *, base: Path, log_location: str, log_level: int, is_interactive: bool
) -> dict[str, str]:
    """Return the environment of event scripts, with upstream's variables."""
    names = {level: name for name, level in LOG_LEVELS.items()}
    level = max(level for level in names if level <= log_level)
    own = {
        "CTDB_LOGGING": log_location,
        "CTDB_DEBUGLEVEL": names[level],
        # With this interpreter, scripts can import the daemon's own package (`ctdbpy.services`).
        "CTDBPY_PYTHON": sys.executable,
    }
    if is_interactive:
        own["CTDB_INTERACTIVE"] = "true"
    return {"CTDB_BASE": str(base), **environ, **own}


@dataclass(slots=True)
class _Queue:
    """Events that run one at a time."""

    running: EventRun | None = None
    waiting: deque[EventRun] = field(default_factory=deque)


class _Component:
    """One directory of scripts: its events and their results."""

    def __init__(self) -> None:
        self._queue = _Queue()
        self._catch_up_queue = _Queue()
        self.results: dict[str, LastEventRun] = {}
        self.starts = StartupTracker()
        self._missing: set[str] = set()

    def queue_of(self, event: str) -> _Queue:
        return self._catch_up_queue if event == CATCH_UP else self._queue

    def warn_of_missing(self, scripts: tuple[Script, ...]) -> None:
        """Warn once about each script that is a link to a file that does not exist."""
        missing = {str(script.path) for script in scripts if script.is_missing}
        for path in sorted(missing - self._missing):
            log.warning(
                "event script '%s' counts as disabled: it is a link to '%s', which does not exist; "
                "remove the link, or install the package that the script came with",
                path,
                os.path.realpath(path),
            )
        self._missing = missing

    def store_result(self, event: str, last: LastEventRun) -> None:
        self.results.pop(event, None)
        self.results[event] = last
        if len(self.results) > RESULTS_MAX:
            del self.results[next(iter(self.results))]


def _scripts_naming(event: str, scripts: tuple[Script, ...]) -> tuple[Script, ...]:
    return tuple(each for each in scripts if each.is_enabled and event.encode() in each.path.read_bytes())


async def _report_hangs(request: EventRequest, scripts_run: ScriptsRun) -> None:
    assert request.on_hang is not None
    is_logged = False
    while True:
        await asyncio.sleep(1)
        if hang := scripts_run.find_hang(min(HANG_AFTER_S, request.timeout_s / 2)):
            request.on_hang(hang)
            if hang.because and not is_logged:
                # This can cost the node its addresses, even if another event cancels the check.
                log.warning("%s", hang.text)
                is_logged = True


def _verdicts(request: EventRequest, scripts: tuple[Script, ...], scripts_run: ScriptsRun) -> ScriptVerdicts:
    results = scripts_run.results
    hung = frozenset(each.name for each in results if each.result == -errno.ETIMEDOUT)
    failed = frozenset(each.name for each in results if each.has_failed) - hung
    pending = frozenset(each.name for each in scripts if each.is_enabled) - {each.name for each in results}
    failing_s = sum(each.end_s - each.begin_s for each in results if each.name in request.known.failed)
    return ScriptVerdicts(failed, hung, pending, known_s=failing_s + scripts_run.idle_s)


def _outcome(request: EventRequest, summary: int, results: list[ScriptResult]) -> EventOutcome:
    if summary == 0:
        return EventOutcome(0)
    failed = [result for result in results if result.has_failed]
    if request.known:
        # A failure counts before a timeout, and a new one before a known one.
        failed.sort(key=lambda each: (each.result == -errno.ETIMEDOUT, each.name in request.known.failed))
        summary = failed[0].result
    text = f"event '{request.event}': " + "; ".join(str(result) for result in failed)
    cause = failed[0].last
    is_retry = cause is not None and cause.level is Level.OK
    failure = (
        cause
        if cause and is_retry
        else codes.SCRIPT_FAILED(script=failed[0].name, failure=text, because=cause)
    )
    status = errno.ETIMEDOUT if summary == -errno.ETIMEDOUT else errno.ENOEXEC
    return EventOutcome(status, text, conditions=(failure,))
