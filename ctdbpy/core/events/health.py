# SPDX-License-Identifier: GPL-3.0-or-later
"""This node's health, as its event scripts report it after the first recovery.

The event `startup` is repeated until it succeeds. From then on the node is running, and the event `monitor`
checks its health at regular intervals, and when the leader asks for it.

Source: docs/reference 7.1, 7.13.
"""

from __future__ import annotations

from collections.abc import Callable, Coroutine
from dataclasses import dataclass, replace
from typing import Any, Final

from ctdbpy.conditions import codes
from ctdbpy.conditions.condition import Condition, Level
from ctdbpy.core.effects import LogLevel, NotifyServiceManager, RunNotifyScript
from ctdbpy.core.events import script_faults
from ctdbpy.core.events.events import EventResult, Events
from ctdbpy.core.events.script_reports import ScriptReports
from ctdbpy.core.inputs import ScriptVerdicts
from ctdbpy.core.messaging.routing import ControlRouter
from ctdbpy.core.procedures import Promise, Runner
from ctdbpy.core.state import State
from ctdbpy.policy.comparison import HANGS_ALONE, Faults
from ctdbpy.wire.constants import BROADCAST_CONNECTED, NodeFlag, RunState
from ctdbpy.wire.controls import Control
from ctdbpy.wire.extensions import HEALTH, CheckedFaults, CheckResult
from ctdbpy.wire.profiles import join_names
from ctdbpy.wire.srvids import SRVID_TAKEOVER_RUN
from ctdbpy.wire.structures import SrvidMessage

STARTUP_RETRY_S: Final = 5.0
FIRST_INTERVAL_S: Final = 2.0
#: Time to the next `monitor` after a change of health, to notice early if the change was only temporary.
CHANGED_INTERVAL_S: Final = 5.0
#: Retry delay after an event was cancelled, or has asked to be repeated. The health is not known yet.
CANCELLED_RETRY_S: Final = 0.5
#: The shortest timeout that a script's check can have. A quicker failure is not caused by a pause.
SLOW_FAILURE_S: Final = 1.0
#: Replaces CANCELLED_RETRY_S while the leader waits for the result.
URGENT_RETRY_S: Final = 0.1
#: A check counts as delayed if it takes twice as long as the last good one, plus this margin.
DELAYED_S: Final = 1.0

#: No pause explains these failures, however long their check has taken.
_CERTAIN: Final = (
    codes.SERVER_STOPPED,
    codes.SERVER_NOT_STOPPED,
    codes.DIRECTORY_UNMOUNTED,
    codes.DIRECTORY_READ_ONLY,
)
#: Why a node is healthy.
_HEALTHY_REASON: Final = "no event script reports a problem"


@dataclass(eq=False, repr=False)
class HealthMonitor:
    """Runs `startup` and `monitor`, and sets this node's flag UNHEALTHY.

    change_flags(add, remove, reason): sets and clears flags of this node.
    on_checked(faults): a `monitor` event has found these faults of scripts.
    knows_addresses(): public addresses are configured on this node.
    """

    _state: State
    _runner: Runner
    _routing: ControlRouter
    _events: Events
    _change_flags: Callable[[NodeFlag, NodeFlag, Condition], bool]
    _is_releasing: Callable[[], bool]
    _on_checked: Callable[[Faults], None]
    _knows_addresses: Callable[[], bool]

    def __post_init__(self) -> None:
        self.reports = ScriptReports(self._state)
        self._is_busy = False
        self._due_s: float | None = None
        self._interval_s = FIRST_INTERVAL_S
        self._timeouts = 0
        self._unhealthy_reason: Condition | None = None
        self._disk_lost: Condition | None = None
        self._last_fault: Condition | None = None
        #: Since when `monitor` has failed slowly each time, None if the last one did not.
        self._slow_since_s: float | None = None
        #: The node has been healthy at some time since its start.
        self.was_healthy = False
        #: No script has failed in the last `monitor` event.
        self.scripts_pass = False
        #: How long the last good check took.
        self._usual_duration_s = 0.0
        #: The result that `check_now` has promised, and when it was last asked for.
        self._request: Promise[CheckResult] | None = None
        self._requested_s = 0.0
        #: When the last `monitor` event began.
        self._began_s = 0.0
        #: The result that `check_faults` has promised.
        self._faults_request: Promise[CheckedFaults] | None = None
        self._script_faults = Faults()
        #: The faults of the other nodes, and the profiles that say so.
        self._elsewhere: dict[int, Faults] = {}
        self._profile_changes = 0
        #: The check that is running began before that request.
        self._is_outdated = False

    def check_now(self) -> Promise[CheckResult]:
        """The result of a check that begins after this call. A check that is running is cancelled."""
        state = self._state
        if self._request is None or self._request.done:
            self._request = Promise()
        request, self._requested_s = self._request, state.now_s
        if state.runstate is not RunState.RUNNING or self._is_out_of_service:
            request.resolve(CheckResult.UNKNOWN)
        elif state.parts.fault:
            request.resolve(CheckResult.BAD)  # Its check may hang.
        elif self._is_busy:
            # That check may have been waiting for a fault of all nodes, so its time counts as a delay.
            self._requested_s = self._began_s
            self._is_outdated = True
            self._events.stop("monitor")
        else:
            self._due_s = state.now_s
        return request

    def check_faults(self) -> Promise[CheckedFaults]:
        """Like `check_now`, but the check goes on beyond known faults, and answers despite a known hang."""
        request = self._faults_request = self._faults_request or Promise()
        if self.check_now().done:
            self._resolve_faults_request(self._flagged_result, is_complete=False)
        return request

    def on_hang(self, hang: Condition) -> None:
        """A script of the running check hangs."""
        self.reports.on_hang(hang)
        script, known = hang.fact("script"), self._script_faults
        if script not in known.hung:
            self._set_script_faults(replace(known, hung=known.hung | {script}))
            self._resolve_faults_request(self._flagged_result, is_complete=False)

    def on_waiting(self, verdicts: ScriptVerdicts) -> None:
        """The running check waits only for scripts that are known to hang."""
        if self._is_outdated:
            return
        self._set_script_faults(script_faults.updated(self._script_faults, verdicts))
        # If such a script has failed last time, only its end shows whether it still does.
        if not self._script_faults.failed & verdicts.pending:
            self._on_checked(self._script_faults)
            self._resolve_faults_request(self._flagged_result, is_complete=True)

    def require_check(self, reason: Condition) -> None:
        """Be unhealthy, as after a start, until a check passes. That runs as soon as this node serves."""
        state = self._state
        self._interval_s, self.scripts_pass = CANCELLED_RETRY_S, False
        if not state.own.flags & NodeFlag.UNHEALTHY:
            self._change_flags(NodeFlag.UNHEALTHY, NodeFlag(0), reason)
        if not self._is_busy:
            self._due_s = state.now_s

    def _resolve_request(self, result: CheckResult, *, is_complete: bool = False) -> None:
        if self._request is not None:
            self._request.resolve(result)
            self._request = None
        self._resolve_faults_request(result, is_complete=is_complete)

    def _resolve_faults_request(self, result: CheckResult, *, is_complete: bool) -> None:
        if self._faults_request is not None:
            failed, hung = join_names(self._state.faults.failed), join_names(self._state.faults.hung)
            self._faults_request.resolve(CheckedFaults(result, is_complete, failed, hung))
            self._faults_request = None

    @property
    def _flagged_result(self) -> CheckResult:
        """The result of a check that has not passed."""
        return CheckResult.BAD if self._state.own.flags & NodeFlag.UNHEALTHY else CheckResult.UNKNOWN

    def _set_script_faults(self, faults: Faults) -> None:
        """Tell the other nodes of these faults, and of those that the daemon has found."""
        self._script_faults = faults
        found = {
            HANGS_ALONE if each.code == codes.SCRIPT_HANGS else each.code.name
            for each in (self._fault, self._state.disk.lost)
            if each
        }
        self._state.faults = replace(faults, failed=faults.failed | found)

    # -- timing -------------------------------------------------------------------------------

    def reconcile(self) -> None:
        """Run the event that is due. `startup` is due as soon as the node reaches that state."""
        state = self._state
        if state.runstate is RunState.STARTUP and not self._is_busy and self._due_s is None:
            self._due_s = state.now_s
        if state.disk.lost != self._disk_lost or self._fault != self._last_fault:
            self._disk_lost, self._last_fault = state.disk.lost, self._fault
            self._set_script_faults(self._script_faults)
            if self._fault:
                # At once, because the leader would give this node addresses before a `monitor` ends.
                self._interval_s, self.scripts_pass = FIRST_INTERVAL_S, False
                self._mark_unhealthy(self._fault)
            if state.runstate is RunState.RUNNING and not self._is_busy:
                self._due_s = state.now_s
        if state.profile_changes != self._profile_changes:
            self._profile_changes = state.profile_changes
            self._follow_faults_elsewhere()
        self.wake(state.now_s)

    def _follow_faults_elsewhere(self) -> None:
        """When a fault begins or a hang ends elsewhere, only a new check shows whether this node differs."""
        state, before = self._state, self._elsewhere
        self._elsewhere = {pnn: state.faults_of(pnn) for pnn in state.linked}
        if state.runstate is not RunState.RUNNING:
            return
        for pnn, faults in self._elsewhere.items():
            earlier = before.get(pnn, Faults())
            if faults.hung - earlier.hung:
                self.reports.forget_pass()
            may_be_over = (earlier.hung - faults.hung) & self._script_faults.hung
            if (may_be_over or not faults.are_within(earlier)) and not self._is_busy:
                self._due_s = state.now_s

    @property
    def deadline_s(self) -> float | None:
        """When the next event is due. None if none may run now."""
        return self._due_s if self._may_run else None

    def wake(self, now_s: float) -> None:
        """Run the event that is due."""
        if self._due_s is None or now_s < self._due_s or not self._may_run:
            return
        if self._state.runstate is RunState.STARTUP:
            self._spawn("startup event", self._run_startup())
        elif self._is_out_of_service:
            self._resolve_request(CheckResult.UNKNOWN)
            self._due_s = now_s + self._interval_s
        else:
            self._spawn("monitor event", self._run_monitor())

    @property
    def _fault(self) -> Condition | None:
        """What makes this node unhealthy, whatever its scripts say."""
        return self._state.storage.fault or self._state.parts.fault

    @property
    def _may_run(self) -> bool:
        state = self._state
        if state.runstate is RunState.STARTUP:
            return not state.is_recovering and not state.storage.holds_servers
        return state.runstate is RunState.RUNNING

    @property
    def _is_out_of_service(self) -> bool:
        """True while this node does not serve, so that a health check would be meaningless."""
        state = self._state
        databases = state.databases.values()
        is_frozen = bool(databases) and all(database.is_frozen for database in databases)
        is_held = is_frozen or state.storage.holds_servers
        return state.is_recovering or state.is_inactive or bool(state.lease.suspended) or is_held

    def _spawn(self, name: str, procedure: Coroutine[Any, Any, None]) -> None:
        self._due_s = None
        self._is_busy = True
        self._runner.spawn(name, procedure)

    # -- startup --------------------------------------------------------------------------------

    async def _run_startup(self) -> None:
        state = self._state
        result = await self._events.run("startup")
        self._is_busy = False
        if state.runstate is not RunState.STARTUP:
            return
        if result.was_cancelled:
            self._due_s = state.now_s + CANCELLED_RETRY_S
            return
        if not result.is_good:
            failure = result.failure
            if failure.level is Level.OK:
                # A script has only asked for the event to be repeated.
                self._due_s = state.now_s + CANCELLED_RETRY_S
                state.log(LogLevel.NOTICE, failure.text)
            else:
                self._due_s = state.now_s + STARTUP_RETRY_S
                failure = codes.STARTUP_FAILED(seconds=STARTUP_RETRY_S, because=failure)
                state.log(LogLevel.ERROR, failure.text)
            self._update_reason(self._fault or failure)
            return
        state.runstate = RunState.RUNNING
        state.log(LogLevel.INFO, "runstate RUNNING")
        state.emit(NotifyServiceManager("running", True))
        state.emit(RunNotifyScript("startup"))
        self._routing.send_noreply(BROADCAST_CONNECTED, Control.STARTUP, others_only=True)
        self._due_s = state.now_s

    # -- monitor --------------------------------------------------------------------------------

    async def _run_monitor(self) -> None:
        state = self._state
        began_s, suspensions = state.now_s, state.lease.suspensions
        self._began_s, self._is_outdated = began_s, False
        known = self._faults_to_pass_over()
        result = await self._events.run("monitor", known=known)
        self._is_busy = False
        if state.runstate is not RunState.RUNNING:
            self._resolve_request(CheckResult.UNKNOWN)
            return
        if self._is_outdated:
            self._due_s = state.now_s
            return
        # An address that is being released accepts no connections, and services of a suspended node wait for
        # its databases. A script may then wrongly report its service as dead.
        was_disturbed = self._is_releasing() or state.lease.suspensions != suspensions
        if result.was_cancelled or (not result.is_good and was_disturbed):
            state.log(LogLevel.INFO, result.text)
            self._due_s = state.now_s + (CANCELLED_RETRY_S if self._request is None else URGENT_RETRY_S)
            return
        if self._may_be_pause(result, began_s, known):
            state.log(LogLevel.NOTICE, f"{result.text} (checking again, because of PauseTolerance)")
            self._due_s = state.now_s + CANCELLED_RETRY_S
            return
        self.reports.on_result(result, known)
        self._set_script_faults(script_faults.updated(self._script_faults, result.verdicts))
        self.scripts_pass = result.is_good
        if self._update_health(result):
            self._interval_s = CHANGED_INTERVAL_S
            # Upstream's leader moves addresses at this request. Ours also reacts to the changed flag.
            run = SrvidMessage(state.pnn, 0)
            state.send_message(BROADCAST_CONNECTED, SRVID_TAKEOVER_RUN, run.pack())
        if result.is_good is not bool(state.own.flags & NodeFlag.UNHEALTHY):
            self._on_checked(self._script_faults)
        # The wait for a known hang has taken the place of the interval for the other scripts.
        has_waited = bool(known.hung & result.verdicts.hung)
        self._due_s = state.now_s + (CANCELLED_RETRY_S if has_waited else self._interval_s)
        self._interval_s = min(2 * self._interval_s, max(state.tunables.monitor_interval, 1))
        self._resolve_request(self._classify(result), is_complete=not result.verdicts.pending)
        if result.is_good:
            self._usual_duration_s = state.now_s - began_s

    def _faults_to_pass_over(self) -> Faults:
        is_compared = self._knows_addresses() and script_faults.is_every_node_faulty(self._state)
        return self._script_faults if is_compared or self._faults_request else Faults()

    def _classify(self, result: EventResult) -> CheckResult:
        state = self._state
        if state.own.flags & NodeFlag.UNHEALTHY or not result.is_good:
            return self._flagged_result
        is_delayed = state.now_s - self._requested_s > 2 * self._usual_duration_s + DELAYED_S
        return CheckResult.DELAYED if is_delayed else CheckResult.GOOD

    def _may_be_pause(self, result: EventResult, began_s: float, known: Faults) -> bool:
        """True if a check may have timed out only because of a pause or a network gap that is tolerated."""
        state = self._state
        is_new = not known or not result.verdicts.failed <= known.failed
        is_slow = state.now_s - began_s - result.verdicts.known_s >= SLOW_FAILURE_S
        if result.is_good or not (is_new and is_slow) or result.failure.involves(*_CERTAIN):
            self._slow_since_s = None
            return False
        if self._slow_since_s is None:
            self._slow_since_s = state.now_s
        return state.now_s - self._slow_since_s < state.link_allowance_s

    def _update_health(self, result: EventResult) -> bool:
        """Set this node's health by the result of `monitor`. Returns True if it has changed."""
        state = self._state
        self._timeouts = self._timeouts + 1 if result.timed_out else 0
        limit = max(state.tunables.monitor_timeout_count, 1)
        if 0 < self._timeouts < limit:
            text = (
                f"{result.text} ({self._timeouts} of {limit} timeouts in a row that make this node unhealthy)"
            )
            state.log(LogLevel.WARNING, text)
            if state.own.flags & NodeFlag.UNHEALTHY and not self._state.faults.failed:
                self._update_reason(result.failure)  # The failure that has set the flag is over.
            return False
        if self._fault or not result.is_good:
            return self._mark_unhealthy(self._fault or result.failure)
        if state.disk.lost:
            return self._mark_unhealthy(state.disk.lost)
        return self._mark_healthy("no event script is enabled" if result.is_empty else _HEALTHY_REASON)

    def _mark_healthy(self, reason: str) -> bool:
        self._unhealthy_reason = None
        self.was_healthy = True
        if not self._change_flags(NodeFlag(0), NodeFlag.UNHEALTHY, codes.NOTE(text=reason)):
            return False
        self._state.emit(RunNotifyScript("healthy"))
        return True

    def _mark_unhealthy(self, reason: Condition) -> bool:
        if self._change_flags(NodeFlag.UNHEALTHY, NodeFlag(0), reason):
            self._unhealthy_reason = reason
            self._state.emit(RunNotifyScript("unhealthy"))
            return True
        if reason != self._unhealthy_reason:
            self._state.log(LogLevel.NOTICE, f"still unhealthy: {reason}")
            self._update_reason(reason)
        return False

    def _update_reason(self, reason: Condition) -> None:
        """The node is unhealthy already: make this the reason that `ctdbctl why` shows."""
        state = self._state
        self._unhealthy_reason = reason
        state.history.replace_reason(
            state.wall_us, HEALTH, state.pnn, NodeFlag.UNHEALTHY, state.own.flags, reason
        )
