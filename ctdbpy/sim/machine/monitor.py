# SPDX-License-Identifier: GPL-3.0-or-later
"""The event `monitor` of a simulated node: its scripts run in order, as in `daemon.events.runner`."""

from __future__ import annotations

import errno
from collections.abc import Callable
from enum import Enum, auto
from typing import Final

from ctdbpy.conditions import codes
from ctdbpy.core import effects, inputs
from ctdbpy.sim.machine.base import Machine

INTERFACES, EARLY, SERVICE, LATE = SCRIPTS = ("10.interface", "30.early", "50.service", "70.late")
#: A script that waits for a fault to end polls at this interval.
POLL_S: Final = 0.1
#: A script that waits is reported after this time. If it has hung before, the next one starts after less.
HANG_AFTER_S: Final = 12.0
IDLE_S: Final = 1.5


class Outcome(Enum):
    """What a script does if it runs now."""

    PASSES = auto()
    FAILS = auto()
    WAITS = auto()


class SimMonitor:
    """One run of the event. outcome_of(script) is asked again and again while that script waits."""

    def __init__(self, node: Machine, event: effects.RunEvent, outcome_of: Callable[[str], Outcome]) -> None:
        self.event_id = event.event_id
        self._node = node
        self._known = event.known
        self._outcome_of = outcome_of
        self._deadline_s = node.world.now_s + event.timeout_s
        self._incarnation = node.incarnation
        #: The scripts without a result, in the order in which the run waits for them.
        self._pending = list(SCRIPTS)
        self._began_s: dict[str, float] = {}
        #: Scripts that hang as before, and that the run waits for last.
        self._postponed: set[str] = set()
        self._reported: set[str] = set()
        self._failed: set[str] = set()
        self._is_waiting = False
        self._is_over = False

    def advance(self) -> None:
        """Run scripts until one waits or the event ends."""
        while self._pending and not self._is_over:
            script = self._pending[0]
            if script in self._postponed and not self._is_waiting:
                self._is_waiting = True
                self._node.post(inputs.MonitorWaiting(self._verdicts()))
            outcome = self._outcome_of(script)
            if outcome is not Outcome.WAITS:
                self._end_script(script, has_failed=outcome is Outcome.FAILS)
            elif not self._postpone(script):
                self._wait_for(script)
                return
        self._end()

    def cancel(self) -> None:
        """Kill the scripts, if they still run."""
        if not self._is_over and self._node.is_running(self._incarnation):
            self._node.post(inputs.EventEnded(self.event_id, errno.ECANCELED, "the event was cancelled"))
        self._is_over = True

    def _waited_s(self, script: str) -> float:
        now_s = self._node.world.now_s
        return now_s - self._began_s.setdefault(script, now_s)

    def _end_script(self, script: str, *, has_failed: bool) -> None:
        self._pending.remove(script)
        if has_failed:
            self._failed.add(script)
            if script not in self._known.failed:
                self._end()

    def _postpone(self, script: str) -> bool:
        if script not in self._known.hung - self._postponed or self._waited_s(script) < IDLE_S:
            return False
        self._postponed.add(script)
        self._pending.append(self._pending.pop(0))
        return True

    def _wait_for(self, script: str) -> None:
        if self._node.world.now_s >= self._deadline_s:
            self._pending.remove(script)
            self._end(hung=frozenset({script}))
            return
        if self._waited_s(script) >= HANG_AFTER_S and script not in self._reported:
            self._reported.add(script)
            hang = codes.SCRIPT_HANGS(script=script, because=codes.SCRIPT_WAITS(what="a share"))
            self._node.post(inputs.MonitorDelayed(hang))
        self._node.later(POLL_S, self.advance)

    def _verdicts(self, hung: frozenset[str] = frozenset()) -> inputs.ScriptVerdicts:
        known_s = IDLE_S * len(self._postponed)
        return inputs.ScriptVerdicts(frozenset(self._failed), hung, frozenset(self._pending), known_s)

    def _end(self, hung: frozenset[str] = frozenset()) -> None:
        if self._is_over:
            return
        self._is_over = True
        status, text = 0, ""
        if self._failed:
            status, text = errno.ENOEXEC, "the service does not answer"
        elif hung:
            status, text = errno.ETIMEDOUT, "the check hangs"
        self._node.post(inputs.EventEnded(self.event_id, status, text, verdicts=self._verdicts(hung)))
