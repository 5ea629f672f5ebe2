# SPDX-License-Identifier: GPL-3.0-or-later
"""Runs events: a promise for each, and the rules for when and how they may run.

Source: docs/reference 4.1, 4.2.
"""

from __future__ import annotations

import errno
from dataclasses import dataclass
from typing import Final

from ctdbpy.core.effects import LogLevel, LookAtScripts, RunEvent, StopEvent
from ctdbpy.core.inputs import EventEnded, ScriptsSeen
from ctdbpy.core.procedures import Pending, Promise
from ctdbpy.core.state import State


@dataclass(frozen=True, slots=True)
class Event:
    """The fixed properties of an event.

    args: The number of its arguments.
    in_recovery: It may also run during a recovery. Other events are refused then.
    ignores_timeout: If its scripts take too long, they are killed, but the event counts as a success.
    """

    args: int = 0
    in_recovery: bool = False
    forgives_timeout: bool = False


EVENTS: Final = {
    "init": Event(in_recovery=True),
    "setup": Event(in_recovery=True),
    "startup": Event(),
    "startrecovery": Event(in_recovery=True, forgives_timeout=True),
    "startrelease": Event(in_recovery=True),
    "recovered": Event(forgives_timeout=True),
    "takeip": Event(args=3, forgives_timeout=True),
    "releaseip": Event(args=3, in_recovery=True, forgives_timeout=True),
    "updateip": Event(args=4),
    "monitor": Event(),
    "shutdown": Event(in_recovery=True),
    "startipreallocate": Event(in_recovery=True),
    "ipreallocated": Event(in_recovery=True),
}


@dataclass(frozen=True, slots=True)
class EventResult:
    """How an event ended, as in `inputs.EventEnded`. `text` explains a failure.

    After a success, `text` names enabled scripts that were skipped, if any. is_empty: no script is enabled.
    """

    status: int
    text: str = ""
    is_empty: bool = False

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
        self._looks: Pending[ScriptsSeen] = Pending()

    def run(self, name: str, *args: str) -> Promise[EventResult]:
        """Run an event with these arguments.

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
        state.emit(RunEvent(self._last_id, name, args, float(state.tunables.script_timeout)))
        return promise

    def stop(self, name: str) -> None:
        """Cancel every run of an event, whether it has begun or not."""
        for event_id, (running, _promise) in self._running.items():
            if running == name:
                self._state.emit(StopEvent(event_id))

    def ended(self, ended: EventEnded) -> None:
        """Handle the result of an event's scripts."""
        name, promise = self._running.pop(ended.event_id)
        if ended.has_nfs and self._state.config.scripts_first is None:
            # NFS clients reclaim their locks in a grace period, which scripts begin before an address moves.
            self._state.scripts_first = True
        result = EventResult(ended.status, ended.text, ended.is_empty)
        if result.timed_out and EVENTS[name].forgives_timeout:
            self._state.log(LogLevel.ERROR, f"{ended.text}; treating the event as successful")
            result = EventResult(0)
        if promise.done and not result.is_good:
            self._state.log(LogLevel.ERROR, f"{result.text}; this node had stopped waiting for the event")
        promise.resolve(result)

    def look(self, name: str) -> Promise[ScriptsSeen]:
        """Find out how each script ended when the event last ran."""
        look_id, promise = self._looks.new()
        self._state.emit(LookAtScripts(look_id, name))
        return promise

    def seen(self, seen: ScriptsSeen) -> None:
        """Handle the daemon's reply to `script_status`."""
        self._looks.resolve(seen.look_id, seen)

    @property
    def running(self) -> int:
        """The number of events that have not ended."""
        return len(self._running)
