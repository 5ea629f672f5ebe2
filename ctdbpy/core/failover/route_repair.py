# SPDX-License-Identifier: GPL-3.0-or-later
"""Has the event scripts restore their routes, rules and addresses after the host's network has changed.

Scripts do that at `ipreallocated`. Only this node runs the event, and no address moves.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Any, Final

from ctdbpy.core.effects import LogLevel
from ctdbpy.core.procedures import Promise, Runner
from ctdbpy.core.state import NOBODY, State
from ctdbpy.wire.constants import RunState

#: A network manager makes several changes in a row.
DELAY_S: Final = 0.2
#: Each event cancels a running health check, and a script's own changes may cause the next event.
EVENTS_MAX, PERIOD_S = 12, 60.0


class RouteRepair:
    """Runs one event at a time, and at most EVENTS_MAX in PERIOD_S."""

    def __init__(self, state: State, runner: Runner, run_event: Callable[[str], Promise[Any]]) -> None:
        self._state = state
        self._runner = runner
        self._run_event = run_event
        self._started_s: deque[float] = deque(maxlen=EVENTS_MAX)
        self._is_due = False
        self._is_running = False

    def request(self) -> None:
        """Run the event soon. If it is running, it may have missed the change, and so runs again."""
        self._is_due = True
        if not self._is_running:
            self._is_running = True
            self._runner.spawn("restore routes", self._run())

    async def _run(self) -> None:
        state = self._state
        while self._is_due:
            await self._runner.sleep(self._delay_s())
            self._is_due = False
            if not self._is_member():
                continue
            self._started_s.append(state.now_s)
            state.log(LogLevel.INFO, "the host's network has changed: event scripts check their routes")
            result = await self._run_event("ipreallocated")
            if not result.is_good and not result.was_cancelled:
                state.log(LogLevel.WARNING, f"cannot restore the routes of event scripts: {result.text}")
        self._is_running = False

    def _delay_s(self) -> float:
        if len(self._started_s) < EVENTS_MAX:
            return DELAY_S
        return max(DELAY_S, self._started_s[0] + PERIOD_S - self._state.now_s)

    def _is_member(self) -> bool:
        """A node that is cut off would make itself the NAT gateway. A takeover run follows its return."""
        state = self._state
        is_stable = state.leader != NOBODY and not state.is_recovering and not state.lease.suspended
        return is_stable and state.runstate is RunState.RUNNING
