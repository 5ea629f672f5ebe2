# SPDX-License-Identifier: GPL-3.0-or-later
"""The cluster lock. A leader has to hold it, so only one side of a split cluster can have a leader.

A node makes one attempt at a time, each with a time limit, so that a file system that hangs does not block an
election. In each recovery the other nodes check the lock: they must not be able to take it while the leader
holds it.

Source: docs/reference 7.8, 7.11.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from enum import Enum
from typing import Final

from ctdbpy.core.effects import DropLock, LogLevel, TakeLock
from ctdbpy.core.inputs import LockAnswered, LockLost, LockOutcome
from ctdbpy.core.procedures import Promise
from ctdbpy.core.state import NOBODY, State
from ctdbpy.wire.profiles import holds, seen

#: Time limit for an attempt to take the lock. After a node's death a cluster file system may not answer for
#: many seconds; the election then tries again.
LOCK_TIMEOUT_S: Final = 10.0
#: Time limit for a check whether the lock is free, the same as upstream's.
CHECK_TIMEOUT_S: Final = 5.0
#: The end of a recovery waits no longer than this for that check. A later result still counts.
CHECK_WAIT_S: Final = 0.1

#: Subject of the trouble that this node reports if it cannot take the lock.
_TROUBLE: Final = "taking the cluster lock"
#: A problem that repeats is logged again after this time.
SAY_AGAIN_S: Final = 60.0

OnAnswer = Callable[[LockOutcome, str], None]


class Hold(Enum):
    """This node's hold on the lock: IDLE -> TRYING -> HELD -> IDLE, or from TRYING back to IDLE."""

    IDLE = "idle"
    TRYING = "trying"
    HELD = "held"


@dataclass(slots=True)
class _Check:
    """A check under way: could this node take the lock, although the leader should hold it?

    waited: the ends of recoveries that wait for the result, until `wait_until_s` at the latest.
    """

    attempt: int
    leader: int
    #: What the leader had reported about the lock before the check began.
    hold: str
    began_s: float
    waited: list[Promise[str]] = field(default_factory=list)
    wait_until_s: float | None = None
    #: A recovery has ended without the result. If the lock is free, another recovery is needed.
    is_late: bool = False
    #: A regular check, outside recoveries: no recovery needs the result.
    is_patrol: bool = False


class ClusterLock:
    """This node's hold on the cluster lock. The election takes and drops it.

    It tells other parts of the core by these functions:

    - `on_lost(reason)`: the lock was held, and is lost.
    - `on_free(leader, hold)`: this node could take the lock although `leader` leads. `hold` is what that
      node had reported about the lock before the check. Returns why a recovery must not end, or "".
    - `on_latency(seconds)`, `on_check_latency(seconds)`: how long an attempt or a check took.
    """

    def __init__(
        self,
        state: State,
        *,
        on_lost: Callable[[str], None],
        on_free: Callable[[int, str], str],
        on_latency: Callable[[float], None],
        on_check_latency: Callable[[float], None],
    ) -> None:
        self._state = state
        self.on_lost: Final = on_lost
        self._on_free = on_free
        self._on_latency = on_latency
        self._on_check_latency = on_check_latency
        self._hold = Hold.IDLE
        #: When this node last took the lock. While it holds the lock, no other node has had it since then,
        #: unless this host was paused.
        self.held_since_s = 0.0
        self._last_attempt = 0
        self._attempt = 0
        self._began_s = 0.0
        self._waiting: list[OnAnswer] = []
        self._check: _Check | None = None
        #: By kind of problem: the text that was logged last, and when to log it again.
        self._said: dict[str, tuple[str, float]] = {}
        #: Result of the present recovery's check, if it came before the recovery asked for it.
        self._found: str | None = None
        #: The lock file has been seen on a file system that other hosts can see, too.
        self._was_shared = False

    # -- facts ----------------------------------------------------------------------------------

    @property
    def name(self) -> str:
        """The lock, as log lines name it."""
        return f"cluster lock {self._state.cluster_lock!r}"

    @property
    def is_program(self) -> bool:
        """Whether a program takes the lock. It can only check the lock by taking it for a moment."""
        return self._state.cluster_lock.startswith("!")

    @property
    def is_needed(self) -> bool:
        """Whether a cluster lock is configured."""
        return bool(self._state.cluster_lock)

    @property
    def is_unmounted(self) -> bool:
        """True if the lock file lay on a shared file system, and now lies on a disk of this host."""
        return self._was_shared and bool(self._state.lock.disk)

    @property
    def is_held(self) -> bool:
        return self._hold is Hold.HELD

    @property
    def is_trying(self) -> bool:
        return self._hold is Hold.TRYING

    # -- taking and dropping --------------------------------------------------------------------

    def take(self, on_answer: OnAnswer) -> None:
        """Try once to take the lock, or join the attempt under way.

        `on_answer(outcome, text)` is called once: immediately if the lock is held already, and never if
        `drop` comes first.
        """
        assert self.is_needed
        if self.is_held:
            on_answer(LockOutcome.HELD, "")
            return
        self._waiting.append(on_answer)
        if self.is_trying:
            return
        # End a check under way: its result would be of no use now, and it could block this attempt.
        self._end_check("an election began")
        self._found = None
        self._hold = Hold.TRYING
        self._attempt = self._new_attempt()
        self._began_s = self._state.now_s
        self._state.emit(TakeLock(self._attempt))

    def renew(self) -> Promise[bool]:
        """Give the held lock back and take it again. True if that worked: this node then certainly holds it.

        False if it cannot be taken again; `on_lost` has been called then. Never done if `drop` comes first.
        """
        promise: Promise[bool] = Promise()

        def answered(outcome: LockOutcome, text: str) -> None:
            if outcome is not LockOutcome.HELD:
                self.on_lost(
                    f"this node gave it back to take it anew, and could not: {text or outcome.value}"
                )
            promise.resolve(outcome is LockOutcome.HELD)

        if self.is_held:
            self._release()
        self.take(answered)
        return promise

    def drop(self, reason: str) -> None:
        """Give the lock back, or end the attempt to take it. Does nothing if there is neither."""
        if self._hold is Hold.IDLE:
            return
        if self.is_held:
            self._state.log(LogLevel.NOTICE, f"{self.name} is given back: {reason}")
        self._release()

    def answered(self, answer: LockAnswered) -> None:
        """An attempt or a check has ended."""
        if self._check is not None and answer.attempt == self._check.attempt:
            self._checked(self._check, answer)
        elif self.is_trying and answer.attempt == self._attempt:
            self._tried(answer)
        elif answer.outcome is LockOutcome.HELD and not (self.is_held and answer.attempt == self._attempt):
            # This attempt was given up, but has taken the lock after all. No node could ever take it again if
            # it were not released.
            self._state.emit(DropLock(answer.attempt))

    def lost(self, loss: LockLost) -> None:
        """The lock was held and is lost. `on_lost` has the leader resign."""
        if not self.is_held or loss.attempt != self._attempt:
            return
        self._state.log(LogLevel.ERROR, f"{self.name} is lost: {loss.reason}")
        self._hold = Hold.IDLE
        self._state.lock.view = ""
        self.on_lost(loss.reason)

    # -- checking that the leader holds the lock --------------------------------------------------

    def begin_check(self, *, is_patrol: bool = False) -> None:
        """Begin to check the lock. A recovery does so at its start, so that its end need not wait long.

        Does nothing on the leader, or if this node holds the lock.
        is_patrol: a regular check, outside recoveries. Only `on_free` gets the result.
        """
        if not is_patrol:
            self._found = None
        if self._check is not None:
            self._check.is_patrol &= is_patrol
        elif self._may_check:
            attempt, leader = self._new_attempt(), self._state.leader
            profile = self._state.profiles.get(leader)
            hold = profile.lock if profile else ""
            self._check = _Check(attempt, leader, hold, self._state.now_s, is_patrol=is_patrol)
            self._state.emit(TakeLock(attempt, only_look=True))

    def check(self) -> Promise[str]:
        """Why the recovery must not end. "" if another node has the lock, or if no answer came in time."""
        promise: Promise[str] = Promise()
        if not self._may_check:
            promise.resolve("")
        elif self._found is not None:
            promise.resolve(self._found)
            self._found = None
        else:
            if self._check is None:
                self.begin_check()
            assert self._check is not None
            self._check.is_patrol = False
            self._check.waited.append(promise)
            self._check.wait_until_s = self._state.now_s + CHECK_WAIT_S
        return promise

    @property
    def deadline_s(self) -> float | None:
        """When an attempt, a check, or a recovery's wait for a check has run out of time."""
        moments: list[float] = []
        if self.is_trying:
            moments.append(self._began_s + LOCK_TIMEOUT_S)
        if self._check is not None:
            moments.append(self._check.began_s + CHECK_TIMEOUT_S)
            if self._check.wait_until_s is not None:
                moments.append(self._check.wait_until_s)
        return min(moments) if moments else None

    def wake(self, now_s: float) -> None:
        """End what has run out of time."""
        check = self._check
        if check is not None and check.wait_until_s is not None and now_s >= check.wait_until_s:
            check.is_late = True
            self._let_go(check, "")
        if check is not None and now_s >= check.began_s + CHECK_TIMEOUT_S:
            self._state.log(
                LogLevel.WARNING, f"no answer within {CHECK_TIMEOUT_S:g} s whether {self.name} is held"
            )
            self._end_check("")
        if self.is_trying and now_s >= self._began_s + LOCK_TIMEOUT_S:
            self._state.emit(DropLock(self._attempt))
            text = f"no answer within {LOCK_TIMEOUT_S:g} s; its file system or its service hangs"
            self._tried(LockAnswered(self._attempt, LockOutcome.TIMEOUT, text))

    def validate(self) -> None:
        """Assert the relations between the attributes."""
        assert bool(self._waiting) == self.is_trying
        assert self._check is None or self._hold is Hold.IDLE
        assert self.is_needed or self._hold is Hold.IDLE

    # -- in detail --------------------------------------------------------------------------------

    @property
    def _may_check(self) -> bool:
        return self.is_needed and self._hold is Hold.IDLE and not self._state.is_leader

    def _new_attempt(self) -> int:
        self._last_attempt += 1
        return self._last_attempt

    def _release(self) -> None:
        self._hold = Hold.IDLE
        self._state.lock.view = ""
        self._waiting.clear()
        self._state.emit(DropLock(self._attempt))

    def _tried(self, answer: LockAnswered) -> None:
        state = self._state
        took_s = state.now_s - self._began_s
        self._note_disk(answer)
        if answer.outcome is LockOutcome.HELD and answer.disk and self._was_shared:
            state.emit(DropLock(answer.attempt))
            text = f"it lies on a disk of this host now ({answer.disk}): mount the cluster file system"
            answer = LockAnswered(answer.attempt, LockOutcome.ERROR, text, answer.disk)
        match answer.outcome:
            case LockOutcome.HELD:
                self._hold = Hold.HELD
                state.lock.view = holds(answer.attempt)
                self.held_since_s = state.now_s
                self._said.clear()
                state.trouble(_TROUBLE, "")
                self._on_latency(took_s)
                state.log(LogLevel.NOTICE, f"{self.name} is held, taken in {took_s:.3f} s")
                if took_s * 1000 > state.tunables.reclock_latency_ms:
                    state.log(LogLevel.WARNING, f"{self.name} is slow: taking it took {took_s:.3f} s")
            case LockOutcome.CONTENDED:
                self._hold = Hold.IDLE
                state.trouble(_TROUBLE, "")
                self._say(LogLevel.INFO, f"{self.name} is held elsewhere")
            case LockOutcome.TIMEOUT | LockOutcome.ERROR:
                self._hold = Hold.IDLE
                text = f"cannot take {self.name}: {answer.text or 'no reason was given'}"
                state.trouble(_TROUBLE, text)
                self._say(LogLevel.ERROR, text)
        waiting, self._waiting = self._waiting, []
        for on_answer in waiting:
            on_answer(answer.outcome, answer.text)

    def _say(self, level: LogLevel, text: str) -> None:
        """Log a problem that may repeat with every attempt. The same text is logged once per SAY_AGAIN_S."""
        kind = text.partition(" ")[0]
        said, again_s = self._said.get(kind, ("", 0.0))
        if text != said or self._state.now_s >= again_s:
            self._said[kind] = (text, self._state.now_s + SAY_AGAIN_S)
            self._state.log(level, text)

    def _checked(self, check: _Check, answer: LockAnswered) -> None:
        state = self._state
        self._check = None
        if not check.is_patrol:
            self._on_check_latency(state.now_s - check.began_s)
        self._note_disk(answer)
        if answer.outcome in (LockOutcome.HELD, LockOutcome.CONTENDED):
            state.trouble(_TROUBLE, "")
        is_led = check.leader == state.leader != NOBODY
        reason = ""
        if answer.outcome is LockOutcome.HELD:
            state.emit(DropLock(check.attempt))
            reason = self._on_free(state.leader, check.hold) if is_led else ""
        elif answer.outcome is LockOutcome.CONTENDED:
            state.lock.view = seen(state.leader) if is_led else ""
        else:
            why = answer.text or "no reason was given"
            self._say(LogLevel.WARNING, f"checking {self.name} failed: {why}")
            # A lock program is not checked regularly, so its trouble would outlast the cause.
            if not self.is_program:
                state.trouble(_TROUBLE, f"cannot take {self.name}: {why}")
        if check.waited:
            self._let_go(check, reason)
        elif check.is_patrol:
            return
        elif state.is_recovering and not check.is_late:
            self._found = reason
        elif reason:
            state.want_recovery(reason)

    def _note_disk(self, answer: LockAnswered) -> None:
        if answer.outcome in (LockOutcome.HELD, LockOutcome.CONTENDED):
            self._state.lock.disk = answer.disk
            self._was_shared |= not answer.disk

    def _end_check(self, reason: str) -> None:
        check, self._check = self._check, None
        if check is not None:
            self._state.emit(DropLock(check.attempt))
            self._let_go(check, reason)

    def _let_go(self, check: _Check, reason: str) -> None:
        check.wait_until_s = None
        waited, check.waited = check.waited, []
        for promise in waited:
            promise.resolve(reason)
