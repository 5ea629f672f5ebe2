# SPDX-License-Identifier: GPL-3.0-or-later
"""Acquires and releases the cluster lock, and checks whether another node holds it.

Source: docs/internals/membership.md; docs/reference 7.8, 7.11.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from enum import Enum
from typing import Final

from ctdbpy.conditions import codes
from ctdbpy.conditions.condition import Condition
from ctdbpy.core.deadlines import earliest
from ctdbpy.core.effects import AcquireLock, LogLevel, ReleaseLock, WriteLockValue
from ctdbpy.core.inputs import LockAnswered, LockLost, LockOutcome, LockStalled, LockValueWritten
from ctdbpy.core.model.roles import Role
from ctdbpy.core.procedures import Promise
from ctdbpy.core.state import NOBODY, State
from ctdbpy.wire.constants import INVALID_GENERATION
from ctdbpy.wire.profiles import holds, seen
from ctdbpy.wire.timeouts import LOCK_KEPT_S

#: Waits between attempts to take the lock. The last one repeats.
RETRY_WAITS_S: Final = (0.05, 0.1, 0.2, 0.4, 0.8)
#: An attempt without an answer for this long is reported. It continues until `cluster lock timeout`.
SLOW_S: Final = 5.0
#: Timeout of a check whether the lock is free, the same as upstream's.
CHECK_TIMEOUT_S: Final = 5.0
#: The end of a recovery waits no longer than this for that check. A later result still counts.
CHECK_WAIT_S: Final = 0.1
#: A problem that repeats is logged again after this time.
LOG_INTERVAL_S: Final = 60.0

#: Key of the warning that this node reports if the lock fails or hangs.
_WARNING_KEY: Final = "taking the cluster lock"
_VALUE_WARNING_KEY: Final = "writing the cluster lock"
_HANG_HINT: Final = "its file system or its service is slow or hangs"


class LockState(Enum):
    """Whether this node holds the lock, or tries to."""

    #: It does not want the lock.
    IDLE = "idle"
    #: An attempt is in progress.
    TRYING = "trying"
    #: It waits before its next attempt.
    WAITING = "waiting"
    HELD = "held"


LOCK_TRANSITIONS: Final[Mapping[LockState, tuple[LockState, ...]]] = {
    LockState.IDLE: (LockState.TRYING,),
    LockState.TRYING: (LockState.HELD, LockState.WAITING, LockState.IDLE),
    LockState.WAITING: (LockState.TRYING, LockState.IDLE),
    LockState.HELD: (LockState.WAITING, LockState.IDLE),
}


@dataclass(slots=True)
class _Check:
    """A check in progress: could this node take the lock, although the leader should hold it?

    waiters: recoveries that wait for the result, until `wait_until_s` at the latest.
    """

    attempt: int
    leader: int
    #: What the leader had reported about the lock before the check began.
    leader_view: str
    began_s: float
    waiters: list[Promise[str]] = field(default_factory=list)
    wait_until_s: float | None = None
    #: A recovery has ended without the result. If the lock is free, another recovery is needed.
    is_late: bool = False
    #: A regular check, outside recoveries: no recovery needs the result.
    is_periodic: bool = False


class ClusterLock:
    """Tries to hold the lock between `acquire` and `release`. Otherwise checks that the leader holds it.

    on_free(leader, view): this node could take the lock although `leader` leads. `view` is what that node had
    reported about the lock before the check. Returns why a recovery must not end, or "".
    on_latency(seconds), on_check_latency(seconds): how long an attempt or a check took.
    """

    def __init__(
        self,
        state: State,
        *,
        on_free: Callable[[int, str], str],
        on_latency: Callable[[float], None],
        on_check_latency: Callable[[float], None],
    ) -> None:
        self._state = state
        self._on_free = on_free
        self._on_latency = on_latency
        self._on_check_latency = on_check_latency
        self._lock_state = LockState.IDLE
        #: Why the lock was last released or lost.
        self.release_reason = "this node has not taken it"
        #: The lock was taken from this node since `acquire`, for example with its file.
        self.is_lost = False
        self._last_attempt = 0
        self._attempt = 0
        self._began_s = 0.0
        #: While TRYING: when the attempt counts as slow, then when it is given up. While WAITING: the retry.
        self._due_s: float | None = None
        self._failures = 0
        self._check: _Check | None = None
        #: By kind of problem: the text that was logged last, and when to log it again.
        self._logged: dict[str, tuple[str, float]] = {}
        #: Result of the current recovery's check, if it came before the recovery asked for it.
        self._check_result: str | None = None
        #: The lock file has been seen on a file system that other hosts can see, too.
        self.was_mounted = False
        #: The generation that the lock file had when this node took it, or that of the last recovery which it
        #: has led since. None if the lock cannot keep one.
        self.value: int | None = None
        #: The file had no generation then, and this node has written none since.
        self.is_blank = False
        self._writes: list[Promise[None]] = []
        self._has_failed_write = False
        #: The last attempt or check has found that a node holds the lock which this one does not follow.
        self.is_held_out_of_reach = False
        #: After a long pause: by when this node knows whether it has lost a link meanwhile.
        self._unsure_until_s = 0.0

    @property
    def name(self) -> str:
        """The lock, as log lines name it."""
        return f"cluster lock {self._state.cluster_lock!r}"

    @property
    def uses_helper(self) -> bool:
        """Whether a mutex helper takes the lock. It can only check the lock by taking it for a moment."""
        return self._state.cluster_lock.startswith("!")

    @property
    def is_wanted(self) -> bool:
        return self._lock_state is not LockState.IDLE

    @property
    def is_held(self) -> bool:
        return self._lock_state is LockState.HELD

    @property
    def is_refused(self) -> bool:
        """True if more than one attempt has ended without the lock."""
        return self._failures > 1

    # -- taking and releasing -------------------------------------------------------------------

    def acquire(self) -> None:
        """Take the lock, and retry until it is held or `release` is called."""
        if self._lock_state is LockState.IDLE:
            # A check could block the attempt, and its result would be of no use now.
            self._abort_check("an election began")
            self._check_result = None
            self._failures, self.is_lost = 0, False
            self._start_attempt()

    def release(self, reason: str) -> None:
        """Release the lock, or stop trying to take it."""
        self._state.lock.is_contended = False
        if self.is_wanted:
            self._unlock(reason)
            self._enter(LockState.IDLE)

    def reacquire(self, reason: str) -> None:
        """Release and reacquire the lock, because this node cannot be sure that it still holds it.

        A leader that needs the lock steps down meanwhile.
        """
        if self._lock_state in (LockState.TRYING, LockState.HELD):
            self._unlock(reason)
            self._enter(LockState.WAITING, 0.0)

    def on_answer(self, answer: LockAnswered) -> None:
        """An attempt or a check has ended."""
        if answer.outcome in (LockOutcome.HELD, LockOutcome.CONTENDED) and self._may_be_below_mount(answer):
            if answer.outcome is LockOutcome.HELD:
                self._state.emit(ReleaseLock(answer.attempt))
            answer = LockAnswered(answer.attempt, LockOutcome.ERROR, "its file system is being mounted again")
        if self._check is not None and answer.attempt == self._check.attempt:
            self._finish_check(self._check, answer)
        elif self._lock_state is LockState.TRYING and answer.attempt == self._attempt:
            self._finish_attempt(answer)
        elif answer.outcome is LockOutcome.HELD and not (self.is_held and answer.attempt == self._attempt):
            # This attempt was aborted, but has taken the lock after all. No node could ever take it again if
            # it were not released.
            self._state.emit(ReleaseLock(answer.attempt))

    def on_lost(self, loss: LockLost) -> None:
        """The lock was held and is lost."""
        if self.is_held and loss.attempt == self._attempt:
            # A stall that has lasted too long is still only a stall.
            self.is_lost = not self._state.lock.is_stalled
            level = LogLevel.ERROR if self.is_lost else self._hang_level
            self._state.log(level, f"{self.name} is lost: {loss.reason}")
            self.release_reason = loss.reason
            self._enter(LockState.WAITING, 0.0)

    def on_stalled(self, stall: LockStalled) -> None:
        """The file system of the held lock has stopped answering, or answers again."""
        if not self.is_held or stall.attempt != self._attempt:
            return
        self._state.lock.is_stalled = stall.is_stalled
        if stall.is_stalled:
            self._report(LogLevel.WARNING, codes.LOCK_HANGS(lock=self._state.cluster_lock))
        else:
            self._state.log(LogLevel.NOTICE, f"{self.name} answers again")
            self._state.set_warning(_WARNING_KEY, None)

    def write_value(self, generation: int) -> Promise[None]:
        """Store a generation for later holders. Done when it is on the storage, or the lock is gone."""
        promise: Promise[None] = Promise()
        if self.is_held and self.value is not None:
            self._writes.append(promise)
            self._state.emit(WriteLockValue(self._attempt, generation))
        else:
            promise.resolve(None)
        return promise

    def on_value_written(self, written: LockValueWritten) -> None:
        """The oldest write has ended. If it failed, the cluster continues: clients are waiting."""
        if self._writes and written.attempt == self._attempt:
            state, self._has_failed_write = self._state, bool(written.error)
            self.is_blank &= self._has_failed_write
            failure = codes.LOCK_UNWRITABLE(lock=state.cluster_lock, error=written.error)
            state.set_warning(_VALUE_WARNING_KEY, failure if written.error else None)
            if written.error:
                self._log(LogLevel.WARNING, failure.text)
            self._writes.pop(0).resolve(None)

    def on_paused(self, seconds: float) -> None:
        """This host was paused.

        If the others have declared it dead, the file system may have done so, too.
        """
        if self._state.policy.lock_is_quorum and seconds >= self._state.heartbeat_timeout_s:
            self.reacquire(f"this host was paused for {seconds:.2f} s")
        if self._state.policy.lock_is_quorum and LOCK_KEPT_S <= seconds < self._state.heartbeat_timeout_s:
            # The others have waited, but the file system may not have. Only a node without a link to this one
            # would have taken the lock.
            self._unsure_until_s = self._state.now_s + self._state.heartbeat_timeout_s

    def reconcile(self) -> None:
        """A stalled lock counts only while all nodes of the main site are linked to this one."""
        state = self._state
        if state.now_s < self._unsure_until_s and not all(node.is_connected for node in state.main_others()):
            self._unsure_until_s = 0.0
            self.reacquire("this host was paused, and a node that cannot be reached may have it")
        if self._has_failed_write and state.is_following:
            self._has_failed_write = False
            state.set_warning(_VALUE_WARNING_KEY, None)
        if self.uses_helper and state.leadership.role is Role.FOLLOWER:
            # A mutex helper is not checked regularly, so its warning would outlast the cause. Until a node
            # leads, the failure has to count: otherwise failing nodes would pass the lead around without end.
            self._clear_failure()
        if not state.lock.is_stalled or not state.policy.lock_is_quorum:
            return
        # A stall may last for minutes, so even a node that has shut down may be back by now.
        if absent := [node.pnn for node in state.main_others() if not node.is_connected]:
            self.reacquire(f"it does not answer, and node {absent[0]}, which cannot be reached, may have it")

    def _start_attempt(self) -> None:
        state = self._state
        self._attempt, self._began_s = self._new_attempt(), state.now_s
        self._enter(LockState.TRYING, min(SLOW_S, state.config.lock_timeout_s))
        state.emit(AcquireLock(self._attempt))

    def _finish_attempt(self, answer: LockAnswered) -> None:
        state = self._state
        self._record_file_system(answer)
        state.lock.is_contended = answer.outcome is LockOutcome.CONTENDED
        self.is_held_out_of_reach = state.lock.is_contended and self._failures > 0
        if answer.outcome is LockOutcome.HELD and answer.disk and self.was_mounted:
            state.emit(ReleaseLock(answer.attempt))
            self._fail(codes.LOCK_UNMOUNTED(lock=state.cluster_lock, disk=answer.disk))
        elif answer.outcome is LockOutcome.HELD:
            took_s = state.now_s - self._began_s
            self._enter(LockState.HELD)
            self.value = answer.value
            self.is_blank = answer.value in (None, INVALID_GENERATION) and not self.uses_helper
            self._failures = 0
            self._logged.clear()
            self._clear_failure()
            self._on_latency(took_s)
            state.log(LogLevel.NOTICE, f"{self.name} is held, taken in {took_s:.3f} s")
            if took_s * 1000 > state.tunables.reclock_latency_ms:
                state.log(LogLevel.WARNING, f"{self.name} is slow: taking it took {took_s:.3f} s")
        elif answer.outcome is LockOutcome.CONTENDED:
            self._clear_failure()
            self._log(LogLevel.NOTICE, f"{self.name} is held elsewhere; this node keeps trying to take it")
            self._retry()
        elif answer.outcome is LockOutcome.TIMEOUT:
            self._time_out(answer.text or _HANG_HINT)
        else:
            self._fail(
                codes.LOCK_FAILING(lock=state.cluster_lock, error=answer.text or "no reason was given")
            )

    def _fail(self, failure: Condition) -> None:
        self._state.lock.is_failing = True
        self._report(LogLevel.ERROR, failure)
        self._retry()

    def _time_out(self, why: str) -> None:
        self._state.lock.is_failing = False
        self._report(self._hang_level, codes.LOCK_TIMEOUT(lock=self._state.cluster_lock, error=why))
        self._retry()

    def _clear_failure(self) -> None:
        self._state.lock.is_failing = False
        self._state.set_warning(_WARNING_KEY, None)

    def _retry(self) -> None:
        self._enter(LockState.WAITING, RETRY_WAITS_S[min(self._failures, len(RETRY_WAITS_S) - 1)])
        self._failures += 1

    def _unlock(self, reason: str) -> None:
        if self.is_held:
            self._state.log(LogLevel.NOTICE, f"{self.name} is released: {reason}")
            self.release_reason = reason
        if self._lock_state is not LockState.WAITING:
            self._state.emit(ReleaseLock(self._attempt))

    def _enter(self, lock_state: LockState, timeout_s: float | None = None) -> None:
        state = self._state
        assert lock_state in LOCK_TRANSITIONS[self._lock_state], (
            f"{self._lock_state} cannot become {lock_state}"
        )
        self._lock_state = lock_state
        self._due_s = None if timeout_s is None else state.now_s + timeout_s
        state.lock.view = holds(self._attempt) if lock_state is LockState.HELD else ""
        state.lock.is_stalled = False
        while self._writes:
            self._writes.pop().resolve(None)

    # -- checking that the leader holds the lock --------------------------------------------------

    def begin_check(self, *, is_periodic: bool = False) -> None:
        """Begin to check the lock. A recovery does so at its start, so that its end need not wait long.

        Does nothing if this node wants the lock itself.
        is_periodic: a periodic check, outside recoveries. Only `on_free` gets the result.
        """
        if not is_periodic:
            self._check_result = None
        if self._check is not None and self._check.leader != self._state.leader:
            # Its result would say nothing about the present leader's lock.
            self._abort_check("")
        if self._check is not None:
            self._check.is_periodic &= is_periodic
        elif self._may_check:
            attempt, leader = self._new_attempt(), self._state.leader
            profile = self._state.profiles.get(leader)
            leader_view = profile.lock if profile else ""
            self._check = _Check(attempt, leader, leader_view, self._state.now_s, is_periodic=is_periodic)
            self._state.emit(AcquireLock(attempt, probe_only=True))

    def check(self) -> Promise[str]:
        """Why the recovery must not end. "" if another node has the lock, or if no answer came in time."""
        promise: Promise[str] = Promise()
        if not self._may_check:
            promise.resolve("")
        elif self._check_result is not None:
            promise.resolve(self._check_result)
            self._check_result = None
        else:
            self.begin_check()
            assert self._check is not None
            self._check.waiters.append(promise)
            self._check.wait_until_s = self._state.now_s + CHECK_WAIT_S
        return promise

    @property
    def _may_check(self) -> bool:
        return bool(self._state.cluster_lock) and not self.is_wanted

    def _finish_check(self, check: _Check, answer: LockAnswered) -> None:
        state = self._state
        self._check = None
        if not check.is_periodic:
            self._on_check_latency(state.now_s - check.began_s)
        self._record_file_system(answer)
        is_same_leader = check.leader == state.leader != NOBODY
        self.is_held_out_of_reach = (
            answer.outcome is LockOutcome.CONTENDED and check.leader == state.leader == NOBODY
        )
        reason = ""
        if answer.outcome is LockOutcome.HELD:
            self._clear_failure()
            state.emit(ReleaseLock(check.attempt))
            reason = self._on_free(state.leader, check.leader_view) if is_same_leader else ""
        elif answer.outcome is LockOutcome.CONTENDED:
            self._clear_failure()
            state.lock.view = seen(state.leader) if is_same_leader else ""
            if is_same_leader:
                state.lock.shared_disk = answer.disk
                state.lock.seen_under = state.leader
        else:
            why = answer.text or "no reason was given"
            self._log(LogLevel.WARNING, f"checking {self.name} failed: {why}")
            if not self.uses_helper:
                state.lock.is_failing = answer.outcome is LockOutcome.ERROR
                code = codes.LOCK_FAILING if state.lock.is_failing else codes.LOCK_TIMEOUT
                self._set_warning(code(lock=state.cluster_lock, error=why))
        if check.waiters:
            self._resolve(check, reason)
        elif check.is_periodic:
            return
        elif state.is_recovering and not check.is_late:
            self._check_result = reason
        elif reason:
            state.request_recovery(reason)

    def _abort_check(self, reason: str) -> None:
        check, self._check = self._check, None
        if check is not None:
            self._state.emit(ReleaseLock(check.attempt))
            self._resolve(check, reason)

    def _resolve(self, check: _Check, reason: str) -> None:
        check.wait_until_s = None
        waiters, check.waiters = check.waiters, []
        for promise in waiters:
            promise.resolve(reason)

    # -- time -------------------------------------------------------------------------------------

    @property
    def deadline_s(self) -> float | None:
        """When to retry, or when an attempt, a check or a wait for a check times out."""
        check = self._check
        return self._due_s if check is None else earliest(check.began_s + CHECK_TIMEOUT_S, check.wait_until_s)

    def wake(self, now_s: float) -> None:
        """Retry, or handle a timeout."""
        state, check, timeout_s = self._state, self._check, self._state.config.lock_timeout_s
        if check is not None and now_s >= check.began_s + CHECK_TIMEOUT_S:
            self._log(LogLevel.WARNING, f"no answer within {CHECK_TIMEOUT_S:g} s whether {self.name} is held")
            self._abort_check("")
        elif check is not None:
            check.is_late = True
            self._resolve(check, "")
        elif self._lock_state is LockState.WAITING:
            self._start_attempt()
        elif now_s < self._began_s + timeout_s:
            self._due_s = self._began_s + timeout_s
            state.lock.is_failing = False
            self._report(LogLevel.WARNING, codes.LOCK_HANGS(lock=self._state.cluster_lock))
        else:
            state.emit(ReleaseLock(self._attempt))
            self._time_out(f"no answer within {timeout_s:g} s ('cluster lock timeout'); {_HANG_HINT}")

    def validate(self) -> None:
        """Assert the relations between the attributes."""
        assert (self._due_s is not None) is (self._lock_state in (LockState.TRYING, LockState.WAITING)), (
            self._lock_state
        )
        assert self._check is None or not self.is_wanted
        assert self._state.cluster_lock or not self.is_wanted
        assert (self._state.lock.view == holds(self._attempt)) is self.is_held, self._state.lock
        assert self.is_held or not self._state.lock.is_stalled

    # -- internals --------------------------------------------------------------------------------

    @property
    def _hang_level(self) -> LogLevel:
        return LogLevel.ERROR if self._state.policy.needs_lock else LogLevel.WARNING

    def _new_attempt(self) -> int:
        self._last_attempt += 1
        return self._last_attempt

    def _may_be_below_mount(self, answer: LockAnswered) -> bool:
        """True if the answer may be about a file on the local disk, while a dead mount is replaced."""
        storage = self._state.storage
        return not self.uses_helper and (storage.is_mounting or (storage.holds_servers and bool(answer.disk)))

    def _record_file_system(self, answer: LockAnswered) -> None:
        """Note on which file system the lock is."""
        if answer.outcome in (LockOutcome.HELD, LockOutcome.CONTENDED):
            self._state.lock.disk = answer.disk
            self.was_mounted |= not answer.disk

    def _report(self, level: LogLevel, problem: Condition) -> None:
        self._set_warning(problem)
        self._log(level, problem.text)

    def _set_warning(self, problem: Condition) -> None:
        state = self._state
        is_needed = state.policy.needs_lock or (state.lock.is_failing and state.leader == NOBODY)
        state.set_warning(_WARNING_KEY, problem if is_needed else codes.LOCK_NOT_NEEDED(because=problem))

    def _log(self, level: LogLevel, text: str) -> None:
        """Log a problem that may repeat with every attempt.

        The same text is logged once per LOG_INTERVAL_S.
        """
        kind = text.partition(" ")[0]
        logged, next_log_s = self._logged.get(kind, ("", 0.0))
        if text != logged or self._state.now_s >= next_log_s:
            self._logged[kind] = (text, self._state.now_s + LOG_INTERVAL_S)
            self._state.log(level, text)
