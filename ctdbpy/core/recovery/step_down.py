# SPDX-License-Identifier: GPL-3.0-or-later
"""If a leader's recoveries keep failing, it lets another node lead.

It waits first, because many causes are transient, and a node that makes recoveries fail is banned in the
meantime (`membership.bans`). If all recoveries have failed at the same member, while others took part without
failure, the leader bans that member. Otherwise the fault may be the leader's own, so it steps down. With only
two active nodes it steps down first, and bans the other node if that does not help.
"""

from __future__ import annotations

from typing import Final

from ctdbpy.conditions import codes
from ctdbpy.core.deadlines import earliest
from ctdbpy.core.effects import LogLevel
from ctdbpy.core.membership.bans import Bans
from ctdbpy.core.recovery.control_round import RecoveryError
from ctdbpy.core.state import NOBODY, State
from ctdbpy.policy import rules
from ctdbpy.wire.constants import Capability

#: The leader acts when recoveries have failed for GRACE_PERIOD_S, and more often than FAILURES_MAX or the ban
#: limit, whichever is lower.
GRACE_PERIOD_S: Final = rules.STEP_DOWN.delay_s
FAILURES_MAX: Final = 12
#: How long a leader that has stepped down does not lead: the first value, doubled each time up to the second.
BACKOFF_S: Final = (rules.STEP_DOWN.limits["backoff_s"], rules.STEP_DOWN.limits["backoff_max_s"])
#: If no other node leads, it may lead again after this time.
LEADERLESS_TIMEOUT_S: Final = rules.STEP_DOWN.limits["leaderless_s"]

_WARNING_KEY: Final = "recoveries"


class StepDown:
    """Counts the failed recoveries that this node has led, and decides what follows."""

    def __init__(self, state: State, bans: Bans) -> None:
        self._state = state
        self._bans = bans
        self._failures = 0
        self._failing_since_s = 0.0
        #: Nodes at which these recoveries have failed; None if no node caused it.
        self._culprits: set[int | None] = set()
        self._backoff_s = BACKOFF_S[0]
        self._backoff_until_s: float | None = None
        self._leaderless_deadline_s: float | None = None

    # -- recoveries -------------------------------------------------------------------------------

    def on_success(self) -> None:
        """A recovery that this node led has succeeded."""
        self._failures = 0
        self._backoff_s = BACKOFF_S[0]
        self._clear_warning()

    def on_failure(self, failure: RecoveryError) -> None:
        """A recovery that this node led has failed."""
        state = self._state
        if not self._failures:
            self._failing_since_s = state.now_s
            self._culprits.clear()
        self._failures += 1
        self._culprits |= failure.nodes
        duration_s = state.now_s - self._failing_since_s
        if self._failures > 1:
            summary = f"{self._failures} recoveries have failed in {duration_s:.0f} s"
            state.recovery_failure = f"{summary}, the last: {failure}"
            state.set_warning(
                _WARNING_KEY, codes.RECOVERIES_FAIL(because=failure.cause.condition(str(failure)))
            )
        if duration_s < GRACE_PERIOD_S or self._failures <= min(self._bans.limit, FAILURES_MAX):
            return
        culprit = next(iter(self._culprits)) if len(self._culprits) == 1 else None
        has_stepped_down = self._backoff_s > BACKOFF_S[0]
        if culprit not in (None, state.pnn) and (len(state.main_active()) > 2 or has_stepped_down):
            self._failures = 0
            self._bans.add_credits(culprit, self._bans.limit, f"no recovery succeeds with it: {failure}")
        elif self._has_other_candidate():
            self._step_down(str(failure))

    def _has_other_candidate(self) -> bool:
        """Whether another node could lead."""
        state = self._state
        return any(
            node.is_active
            and node.capabilities & Capability.RECMASTER
            and not (node.pnn in state.profiles and state.profiles[node.pnn].lock_doubt)
            for node in state.others()
        )

    def _step_down(self, reason: str) -> None:
        state = self._state
        why = f"{self._failures} recoveries that it led have failed, the last: {reason}"
        state.step_down_reason = codes.NOT_ELIGIBLE(why=why)
        state.log(
            LogLevel.ERROR, f"this node does not lead for {self._backoff_s:g} s: {state.step_down_reason}"
        )
        self._backoff_until_s = state.now_s + self._backoff_s
        self._backoff_s = min(2 * self._backoff_s, BACKOFF_S[1])
        self._failures = 0

    def _clear_warning(self) -> None:
        if self._state.recovery_failure:
            self._state.recovery_failure = ""
            self._state.set_warning(_WARNING_KEY, None)

    # -- after this node has stepped down ---------------------------------------------------------

    def reconcile(self) -> None:
        """Reset the count if this node does not lead, and note since when no node has led."""
        state = self._state
        if not state.is_leader:
            self._failures = 0
            self._clear_warning()
        if not state.step_down_reason or state.leader != NOBODY:
            self._leaderless_deadline_s = None
        elif self._leaderless_deadline_s is None:
            self._leaderless_deadline_s = state.now_s + LEADERLESS_TIMEOUT_S

    @property
    def deadline_s(self) -> float | None:
        """When this node may lead again."""
        return earliest(self._backoff_until_s, self._leaderless_deadline_s)

    def wake(self, now_s: float) -> None:
        """Let this node lead again if it is time."""
        if self.deadline_s is not None and now_s >= self.deadline_s:
            self._backoff_until_s = self._leaderless_deadline_s = None
            self._state.step_down_reason = None
