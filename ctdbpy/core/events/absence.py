# SPDX-License-Identifier: GPL-3.0-or-later
"""Runs `outofservice` when this node's databases stay frozen, and `inservice` when it serves again.

winbindd waits for frozen databases, and each login on the host waits for winbindd. So its script stops it.

A node that was left out has missed changes of users, shares and exports. It takes no address until the event
`catchup` has ended. That event's failure is only logged: a node that was never away serves after one, too.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from ctdbpy.conditions.condition import Condition
from ctdbpy.core.deadlines import earliest
from ctdbpy.core.effects import LogLevel
from ctdbpy.core.events.events import Events
from ctdbpy.core.procedures import Runner
from ctdbpy.core.state import State
from ctdbpy.policy import rules
from ctdbpy.wire.constants import RunState

#: The scripts of the failover come first.
INACTIVE_S: Final = 3.0
#: Until then the sessions of a suspended node can go on, and they need its services.
SUSPENDED_S: Final = rules.DROP_ADDRESSES.delay_s
RETRY_S: Final = 5.0
CANCELLED_RETRY_S: Final = 0.1


@dataclass(eq=False, repr=False)
class AbsenceEvents:
    """require_check(reason): makes this node unhealthy until a health check passes.

    request_takeover_run(reason): asks the leader to place the addresses.
    """

    _state: State
    _runner: Runner
    _events: Events
    _require_check: Callable[[Condition], None]
    _request_takeover_run: Callable[[str], None]

    def __post_init__(self) -> None:
        self._absent_since_s: float | None = None
        self._is_busy = False
        #: `outofservice` has run in this absence.
        self._is_announced = False
        #: Why this node will be unhealthy when it returns.
        self._reason: Condition | None = None
        #: From when on `inservice` may run. None if no script has stopped anything.
        self._start_s: float | None = None
        #: From when on `catchup` may run. None if it is not needed, or runs.
        self._catch_up_s: float | None = None

    def on_left_out(self) -> None:
        """A recovery takes this node back. One that has yet to finish `startup` catches up there."""
        state = self._state
        if state.runstate is RunState.RUNNING:
            state.is_catching_up, self._catch_up_s = True, state.now_s

    def reconcile(self) -> None:
        """Notice that this node has left or returned."""
        state = self._state
        if not (state.is_inactive or state.lease.suspended):
            self._absent_since_s, self._is_announced = None, False
        elif self._absent_since_s is None:
            self._absent_since_s = state.now_s
        if self._reason and not state.is_inactive:
            # Before the recovery ends, because the leader then gives addresses to healthy nodes.
            reason, self._reason = self._reason, None
            self._require_check(reason)
        self.wake(state.now_s)

    @property
    def deadline_s(self) -> float | None:
        """When the next event is due."""
        state = self._state
        if self._is_busy or state.runstate not in (RunState.STARTUP, RunState.RUNNING):
            return None
        if self._absent_since_s is None:
            is_held = state.is_recovering or state.storage.holds_servers
            return None if is_held else earliest(self._start_s, self._catch_up_s)
        if self._is_announced:
            return None
        return self._absent_since_s + (INACTIVE_S if state.is_inactive else SUSPENDED_S)

    def wake(self, now_s: float) -> None:
        """Run the event that is due."""
        if (due_s := self.deadline_s) is None or now_s < due_s:
            return
        self._is_busy = True
        if self._absent_since_s is not None:
            self._is_announced = True
            self._runner.spawn("outofservice event", self._stop_services())
        elif self._start_s is not None and now_s >= self._start_s:
            self._runner.spawn("inservice event", self._start_services())
        else:
            self._catch_up_s = None
            self._runner.spawn("catchup event", self._catch_up())

    async def _catch_up(self) -> None:
        state = self._state
        suspensions = state.lease.suspensions
        result = await self._events.run("catchup")
        self._is_busy = False
        if result.was_cancelled or state.is_inactive or state.lease.suspensions != suspensions:
            self._catch_up_s = state.now_s + CANCELLED_RETRY_S
        elif not result.is_good:
            state.log(LogLevel.ERROR, f"{result.text}; this node serves all the same")
        if self._catch_up_s is None:
            state.is_catching_up = False
            self._request_takeover_run(f"node {state.pnn} has applied what it had missed")

    async def _stop_services(self) -> None:
        result = await self._events.run("outofservice")
        self._is_busy = False
        if not result.is_good:
            self._state.log(LogLevel.ERROR, result.text)
        if result.conditions:
            self._reason, self._start_s = result.conditions[0], self._state.now_s

    async def _start_services(self) -> None:
        result = await self._events.run("inservice")
        self._is_busy = False
        self._start_s = None if result.is_good else self._state.now_s + RETRY_S
        if not result.is_good and not result.was_cancelled:
            self._state.log(LogLevel.ERROR, f"{result.text}; trying again in {RETRY_S:g} s")
