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
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any, Final

import ctdbpy
from ctdbpy.config.parsing.loglevels import LOG_LEVELS
from ctdbpy.daemon.events.script_starts import STARTUP, ScriptStarts, merged
from ctdbpy.errors import HostError
from ctdbpy.host import interface_script
from ctdbpy.host.logging.logs import NOTICE
from ctdbpy.host.process.children import Child, Children
from ctdbpy.host.scripts import Script, ScriptEnd, ScriptsRun, enable_script, last_words, list_scripts

log = logging.getLogger("ctdbpy.daemon")

#: The directory with the scripts for ctdb's own events.
COMPONENT: Final = "legacy"
MONITOR: Final = "monitor"

#: Last results are kept for this many events of a component: tools can run events of any name.
RESULTS_MAX: Final = 100
#: If this many events are waiting, further ones are refused: the scripts are too slow.
WAITING_MAX: Final = 1000
#: The script to skip in each event. The daemon has already done its work, so the script would fail.
DONE_ALREADY: Final = dict.fromkeys(interface_script.SKIPPED_EVENTS, interface_script.NAME)
STACKS_LIMIT_S: Final = 5.0
DEBUG_LIMIT_S: Final = 60.0
NOTIFY_LIMIT_S: Final = 60.0
#: At most this many calls of notify.sh are queued.
NOTICES_MAX: Final = 100


@dataclass(frozen=True, slots=True)
class Order:
    """An event to run.

    continue_on_error: run the next script even if one fails. queue_if_busy: a monitor event waits for the
    running event instead of being refused.
    """

    event: str
    args: tuple[str, ...]
    timeout_s: float
    goes_on: bool = False
    component: str = COMPONENT
    waits: bool = False


@dataclass(frozen=True, slots=True)
class Outcome:
    """How an event ended.

    status: 0, ENOEXEC (a script failed), ETIMEDOUT, ECANCELED, or the errno that kept all scripts from
    running. ENOENT means that this component has no directory of scripts. text: the reason; with status 0,
    the scripts' warnings, and which scripts were skipped. is_empty: no script is enabled. has_nfs: a script
    for NFS has run.
    """

    status: int
    text: str = ""
    is_empty: bool = False
    has_nfs: bool = False


@dataclass(frozen=True, slots=True)
class LastRun:
    """Results of an event's last run that was not cancelled. `summary`: 0, or the result that failed it."""

    summary: int
    scripts: tuple[ScriptEnd, ...]


class Run:
    """An event that is waiting or running."""

    def __init__(self, order: Order, done: Callable[[Outcome], None]) -> None:
        self.order = order
        self.outcome: Outcome | None = None
        self.task: asyncio.Task[None] | None = None
        #: True while a monitor event runs the `startup` of a new script, which must not be cancelled.
        self.is_starting = False
        self._done = done

    def finish(self, outcome: Outcome) -> None:
        """Report the outcome. Only the first one counts."""
        if self.outcome is None:
            self.outcome = outcome
            self._done(outcome)


class EventRunner:
    """Runs the events of all script directories below `directory`, and keeps their last results.

    log_script(line): logs the scripts' output. log_error(line): logs problems for the administrator.
    """

    def __init__(
        self,
        directory: Path,
        children: Children,
        *,
        environ: Mapping[str, str],
        debug_script: Path | None,
        notify_script: Path,
        log_script: Callable[[str], None],
        log_trouble: Callable[[str], None],
        spawn: Callable[[str, Coroutine[Any, Any, None]], asyncio.Task[None]],
    ) -> None:
        self._directory = directory
        self._children = children
        self._environ = environ
        self._debug_script = debug_script
        self._notify_script = notify_script
        self._log_script = log_script
        self._log_trouble = log_trouble
        self._spawn = spawn
        self._components: dict[str, _Component] = {}
        self._is_debugging = False
        self._notices = 0
        self._notify_turn = asyncio.Lock()
        self._options: Mapping[str, Mapping[str, str]] = {}
        #: Each script's output at the last `monitor` event.
        self._said: dict[str, bytes] = {}

    def use_options(self, options: Mapping[str, Mapping[str, str]]) -> None:
        """From now on, give each script of COMPONENT the variables under its name and those under "all"."""
        self._options = options

    # -- events ---------------------------------------------------------------------------

    def run(self, order: Order, done: Callable[[Outcome], None]) -> Run:
        """Run an event when those before it have ended, and call `done` with the outcome.

        A running monitor event is cancelled when another event comes. A new monitor event is refused while an
        event of another kind is running.
        """
        run = Run(order, done)
        component = self._component(order.component)
        running = component.running
        gives_way = order.event == MONITOR and not order.waits
        if running is not None and running.order.event != MONITOR and gives_way:
            run.finish(Outcome(errno.ECANCELED, f"event '{running.order.event}' is running"))
        elif len(component.waiting) >= WAITING_MAX:
            run.finish(Outcome(errno.EBUSY, f"{WAITING_MAX} events are waiting"))
        else:
            component.waiting.append(run)
            if running is not None and running.order.event == MONITOR and not running.is_starting:
                self._cancel(component, running, f"event '{order.event}' is to run")
            self._next(component)
        return run

    def stop(self, run: Run) -> None:
        """Cancel an event, whether it runs or waits. A new script's `startup` still runs to completion."""
        component = self._component(run.order.component)
        if run.is_starting:
            run.finish(Outcome(errno.ECANCELED, "it was stopped"))
        elif component.running is run:
            self._cancel(component, run, "it was stopped")
            self._next(component)
        elif run in component.waiting:
            component.waiting.remove(run)
            run.finish(Outcome(errno.ECANCELED, "it was stopped"))

    def last_run(self, component: str, event: str) -> LastRun | int:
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

    def notify(self, word: str, facts: Mapping[str, str] | None = None) -> None:
        """Run notify.sh for a change of a node's state, without waiting for it.

        The scripts run one at a time, in the order of these calls. variables: added to their environment.
        """
        if not self._notify_script.exists():
            return
        if self._notices >= NOTICES_MAX:
            self._log_trouble(f"notification '{word}' dropped: {NOTICES_MAX} earlier ones are still queued")
            return
        self._notices += 1
        self._spawn(f"notify {word}", self._notify(word, facts or {}))

    async def _notify(self, word: str, facts: Mapping[str, str]) -> None:
        try:
            async with self._notify_turn:
                argv, environ = [str(self._notify_script), word], {**self._environ, **facts}
                exit_ = await self._children.run(argv, timeout_s=NOTIFY_LIMIT_S, environ=environ)
        except HostError as error:
            self._log_trouble(str(error))
            return
        finally:
            self._notices -= 1
        if not exit_.is_success:
            said = last_words(exit_.output.decode(errors="replace"))
            self._log_trouble(f"{exit_} for notification '{word}': {said!r}")

    # -- private --------------------------------------------------------------------------------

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

    def _next(self, component: _Component) -> None:
        if component.running is None and component.waiting:
            run = component.running = component.waiting.popleft()
            run.task = self._spawn(f"event {run.order.event}", self._serve(component, run))

    def _cancel(self, component: _Component, run: Run, reason: str) -> None:
        assert run.task is not None
        run.task.cancel()
        component.running = None
        run.finish(Outcome(errno.ECANCELED, f"event '{run.order.event}' was cancelled: {reason}"))

    async def _serve(self, component: _Component, run: Run) -> None:
        order = run.order
        options = self._options if order.component == COMPONENT else {}
        scripts_run = ScriptsRun(self._children, self._environ, options)
        try:
            # In a thread, because the directory may be on a slow disk.
            scripts = await asyncio.to_thread(list_scripts, self._directory / order.component)
            component.warn_of_missing(scripts)
            if order.component == COMPONENT:
                scripts = await self._choose(component, run, scripts)
            if run.outcome is not None:
                component.running = None
                self._next(component)
                return
            summary = await scripts_run.run(
                scripts, (order.event, *order.args), timeout_s=order.timeout_s, goes_on=order.goes_on
            )
        except OSError as error:
            outcome = Outcome(error.errno or errno.EIO, f"cannot read the event scripts: {error}")
        else:
            component.keep(order.event, LastRun(summary, tuple(scripts_run.ends)))
            if order.event == STARTUP:
                component.starts.node_started(scripts_run.ends, summary)
            outcome = _outcome(order, summary, scripts_run.ends)
            ran = tuple(end.name for end in scripts_run.ends if end.result != -errno.ENOEXEC)
            if outcome.status == 0 and order.event == MONITOR:
                troubles = [component.starts.troubles, *(t for end in scripts_run.ends for t in end.troubles)]
                outcome = Outcome(0, "; ".join(filter(None, troubles)), not ran)
            outcome = replace(outcome, has_nfs=any("nfs" in name for name in ran))
        finally:
            for child in scripts_run.hung:
                self._spawn(f"end hung event {order.event}", self._end_hung(order.event, child))
            for end in scripts_run.ends:
                self._log_output(end, order.event)
        component.running = None
        run.finish(outcome)
        self._next(component)

    async def _choose(
        self, component: _Component, run: Run, scripts: tuple[Script, ...]
    ) -> tuple[Script, ...]:
        """Choose the scripts for an event. A `monitor` event first starts newly enabled ones."""
        event = run.order.event
        if event == MONITOR and (new := component.starts.look(scripts)):
            run.is_starting = True
            for script in new:
                await self._start(component, script, run.order.timeout_s)
            run.is_starting = False
            if component.waiting:
                run.finish(
                    Outcome(errno.ECANCELED, f"event '{event}' was cancelled: other events are waiting")
                )
        done_already = DONE_ALREADY.get(event)
        return tuple(
            each for each in component.starts.taking_part(scripts, event) if each.name != done_already
        )

    async def _start(self, component: _Component, script: Script, timeout_s: float) -> None:
        """Run the `startup` of one script, unless its service is already running well."""
        starts = component.starts
        if starts.may_run_still(script) and (await self._run_alone(script, MONITOR, timeout_s)).result == 0:
            starts.started(script.name)
            return
        end = await self._run_alone(script, STARTUP, timeout_s)
        last = component.results.get(STARTUP)
        component.keep(STARTUP, LastRun(*merged(last.scripts if last else (), end)))
        if end.result == 0:
            log.log(NOTICE, "event script %s, enabled while the node runs, has started", end.name)
            starts.started(end.name)
        elif end.has_failed and starts.failed(end):
            log.error("%s; the script is left out of all events until its 'startup' succeeds", end)

    async def _run_alone(self, script: Script, event: str, timeout_s: float) -> ScriptEnd:
        alone = ScriptsRun(self._children, self._environ, self._options)
        await alone.run([script], (event,), timeout_s=timeout_s)
        for child in alone.hung:
            self._spawn(f"end hung event {event}", self._end_hung(event, child))
        self._log_output(alone.ends[0])
        return alone.ends[0]

    def _log_output(self, end: ScriptEnd, event: str = "") -> None:
        """Log a script's output. Output of `monitor` events is logged only when it has changed."""
        if event == MONITOR:
            if self._said.get(end.name, b"") == end.output:
                return
            self._said[end.name] = end.output
        for line in end.output.decode(errors="replace").splitlines():
            self._log_script(f"{end.name}: {line}")

    async def _end_hung(self, event: str, child: Child) -> None:
        """Log the stack of a hung script, then terminate it and its children."""
        name = os.path.basename(child.argv[0])
        try:
            # Started by its path, because PYTHONPATH in the scripts' environment may lead to another ctdbpy.
            stacks = [sys.executable, "-P", str(Path(ctdbpy.__path__[0], "host", "process", "stacks.py"))]
            await self.log_program(f"stack of {name}", [*stacks, str(child.pid)], STACKS_LIMIT_S)
            if self._debug_script is not None and child.is_running and not self._is_debugging:
                self._is_debugging = True
                try:
                    argv = [str(self._debug_script), str(child.pid), event]
                    await self.log_program("event_debug", argv, DEBUG_LIMIT_S)
                finally:
                    self._is_debugging = False
            await child.end()
        except HostError as error:
            self._log_trouble(str(error))

    async def log_program(self, what: str, argv: list[str], limit_s: float) -> None:
        """Run a program with the scripts' environment and log its output."""
        try:
            exit_ = await self._children.run(argv, timeout_s=limit_s, environ=self._environ)
        except HostError as error:
            self._log_trouble(str(error))
            return
        for line in exit_.output.decode(errors="replace").splitlines():
            self._log_trouble(f"{what}: {line}")
        if not exit_.is_success:
            self._log_trouble(f"{what}: {exit_}")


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


class _Component:
    """One directory of scripts: its events and their results."""

    def __init__(self) -> None:
        self.running: Run | None = None
        self.waiting: deque[Run] = deque()
        self.results: dict[str, LastRun] = {}
        self.starts = ScriptStarts()
        self._missing: set[str] = set()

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

    def keep(self, event: str, last: LastRun) -> None:
        self.results.pop(event, None)
        self.results[event] = last
        if len(self.results) > RESULTS_MAX:
            del self.results[next(iter(self.results))]


def _outcome(order: Order, summary: int, ends: list[ScriptEnd]) -> Outcome:
    if summary == 0:
        return Outcome(0)
    failed = [end for end in ends if end.has_failed]
    text = f"event '{order.event}': " + "; ".join(str(end) for end in failed)
    return Outcome(errno.ETIMEDOUT if summary == -errno.ETIMEDOUT else errno.ENOEXEC, text)
