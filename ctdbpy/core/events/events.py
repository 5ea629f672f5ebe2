# SPDX-License-Identifier: GPL-3.0-or-later
"""Runs events: a promise for each, and the rules for when and how they may run.

Source: docs/reference 4.1, 4.2.
"""

from __future__ import annotations

import errno
from dataclasses import dataclass, field
from typing import Final

from ctdbpy.conditions import codes
from ctdbpy.conditions.condition import Condition
from ctdbpy.core import progress
from ctdbpy.core.effects import GetScriptStatus, LogLevel, RunAction, RunEvent, StopEvent
from ctdbpy.core.inputs import ActionFinished, EventEnded, ScriptStatusRead, ScriptVerdicts
from ctdbpy.core.procedures import PendingRequests, Promise
from ctdbpy.core.state import State
from ctdbpy.policy.comparison import Faults


@dataclass(frozen=True, slots=True)
class EventSpec:
    """The fixed properties of an event.

    args: The number of its arguments.
    in_recovery: It may also run during a recovery. Other events are refused then.
    ignores_timeout: If its scripts take too long, they are killed, but the event counts as a success.
    """

    args: int = 0
    in_recovery: bool = False
    ignores_timeout: bool = False


EVENTS: Final = {
    "init": EventSpec(in_recovery=True),
    "setup": EventSpec(in_recovery=True),
    "startup": EventSpec(),
    "startrecovery": EventSpec(in_recovery=True, ignores_timeout=True),
    "startrelease": EventSpec(in_recovery=True),
    "storagelost": EventSpec(in_recovery=True),
    "outofservice": EventSpec(in_recovery=True),
    "inservice": EventSpec(),
    "catchup": EventSpec(),
    "recovered": EventSpec(ignores_timeout=True),
    "takeip": EventSpec(args=3, ignores_timeout=True),
    "releaseip": EventSpec(args=3, in_recovery=True, ignores_timeout=True),
    "updateip": EventSpec(args=4),
    "monitor": EventSpec(),
    "shutdown": EventSpec(in_recovery=True),
    "startipreallocate": EventSpec(in_recovery=True),
    "ipreallocated": EventSpec(in_recovery=True),
}


@dataclass(frozen=True, slots=True)
class EventResult:
    """How an event ended, as in `inputs.EventEnded`. `text` explains a failure.

    conditions: the failure as data, or the problems that the scripts of a good `monitor` report.
    is_empty: no script is enabled.
    """

    status: int
    text: str = ""
    is_empty: bool = False
    conditions: tuple[Condition, ...] = ()
    verdicts: ScriptVerdicts = field(default_factory=ScriptVerdicts)

    @property
    def failure(self) -> Condition:
        """Why the event has failed."""
        return self.conditions[0] if self.conditions else codes.SCRIPT_FAILED(failure=self.text)

    @property
    def is_good(self) -> bool:
        return self.status == 0

    @property
    def timed_out(self) -> bool:
        return self.status == errno.ETIMEDOUT

    @property
    def was_cancelled(self) -> bool:
        return self.status == errno.ECANCELED


class Events:
    """Events that have not ended. Their scripts run one event at a time, in the order of `run`."""

    def __init__(self, state: State) -> None:
        self._state = state
        self._last_id = 0
        self._running: dict[int, tuple[str, Promise[EventResult]]] = {}
        self._status_requests: PendingRequests[ScriptStatusRead] = PendingRequests()
        self._actions: PendingRequests[ActionFinished] = PendingRequests()

    def run(self, name: str, *args: str, known: Faults | None = None) -> Promise[EventResult]:
        """Run an event with these arguments. It goes on beyond the `known` faults of its scripts.

        During a recovery, an event that must not run then is cancelled at once.
        """
        event = EVENTS[name]
        assert len(args) == event.args, (name, args)
        promise: Promise[EventResult] = Promise()
        state = self._state
        if state.is_recovering and not event.in_recovery:
            promise.resolve(EventResult(errno.ECANCELED, f"event '{name}' does not run in a recovery"))
            return promise
        self._last_id += 1
        self._running[self._last_id] = (name, promise)
        state.emit(
            RunEvent(self._last_id, name, args, float(state.tunables.script_timeout), known or Faults())
        )
        if name != "monitor":
            progress.note_start(state)
        return promise

    def is_running(self, name: str) -> bool:
        """Whether an event runs, or waits for its turn."""
        return any(running == name for running, _promise in self._running.values())

    def stop(self, name: str) -> None:
        """Cancel every run of an event, whether it has begun or not."""
        for event_id, (running, _promise) in self._running.items():
            if running == name:
                self._state.emit(StopEvent(event_id))

    def on_ended(self, ended: EventEnded) -> None:
        """Handle the result of an event's scripts."""
        name, promise = self._running.pop(ended.event_id)
        self._state.has_nfs |= ended.has_nfs
        result = EventResult(ended.status, ended.text, ended.is_empty, ended.conditions, ended.verdicts)
        if result.is_good and name != "monitor":
            progress.note_progress(self._state, by_worker=False)
        if result.timed_out and EVENTS[name].ignores_timeout:
            self._state.log(LogLevel.ERROR, f"{ended.text}; treating the event as successful")
            result = EventResult(0)
        if promise.done and not result.is_good:
            self._state.log(LogLevel.ERROR, f"{result.text}; this node had stopped waiting for the event")
        promise.resolve(result)

    def script_status(self, name: str) -> Promise[ScriptStatusRead]:
        """Find out how each script ended when the event last ran."""
        request_id, promise = self._status_requests.new()
        self._state.emit(GetScriptStatus(request_id, name))
        return promise

    def on_script_status(self, result: ScriptStatusRead) -> None:
        """Handle the daemon's reply to `script_status`."""
        self._status_requests.resolve(result.request_id, result)

    def run_action(self, request: bytes, *, is_trusted: bool) -> Promise[ActionFinished]:
        """Run a node action. Unlike events, actions run concurrently, and in any state of the node."""
        request_id, promise = self._actions.new()
        self._state.emit(RunAction(request_id, request, is_trusted))
        return promise

    def on_action_finished(self, result: ActionFinished) -> None:
        """Handle the daemon's reply to `run_action`."""
        self._actions.resolve(result.request_id, result)
