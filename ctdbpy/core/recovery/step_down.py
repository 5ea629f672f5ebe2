# SPDX-License-Identifier: GPL-3.0-or-later
"""If a leader's recoveries keep failing, it lets another node lead.

It waits first, because many causes are transient, and a node that makes recoveries fail is banned in the
meantime (`membership.bans`). If all recoveries have failed at the same member, while others took part without
failure, the leader bans that member. Otherwise the fault may be the leader's own, so it steps down. With only
two active nodes it steps down first, and bans the other node if that does not help.
"""

from __future__ import annotations

from typing import Final

from ctdbpy.core.deadlines import earliest
from ctdbpy.core.effects import LogLevel
from ctdbpy.core.membership.bans import Bans
from ctdbpy.core.recovery.control_round import Failed
from ctdbpy.core.state import NOBODY, State
from ctdbpy.wire.constants import Capability

#: The leader acts when recoveries have failed for GRACE_PERIOD_S, and more often than FAILURES_MAX or the ban
#: limit, whichever is lower.
PATIENCE_S: Final = 10.0
FAILURES_MAX: Final = 12
#: How long a leader that has stepped down does not lead: the first value, doubled each time up to the second.
REST_S: Final = (30.0, 300.0)
#: If no other node leads, it may lead again after this time.
VACANT_S: Final = 5.0

_TROUBLE: Final = "recoveries"


class Fitness:
    """Counts the failed recoveries that this node has led, and decides what follows."""

    def __init__(self, state: State, bans: Bans) -> None:
        self._state = state
        self._bans = bans
        self._failures = 0
        self._since_s = 0.0
        #: Nodes at which these recoveries have failed; None if no node caused it.
        self._culprits: set[int | None] = set()
        self._rest_s = REST_S[0]
        self._until_s: float | None = None
        self._vacant_s: float | None = None

    # -- recoveries -------------------------------------------------------------------------------

    def recovered(self) -> None:
        """A recovery that this node led has succeeded."""
        self._failures = 0
        self._rest_s = REST_S[0]
        self._end_trouble()

    def failed(self, failure: Failed) -> None:
        """A recovery that this node led has failed."""
        state = self._state
        if not self._failures:
            self._since_s = state.now_s
            self._culprits.clear()
        self._failures += 1
        self._culprits |= failure.nodes
        lasting_s = state.now_s - self._since_s
        if self._failures > 1:
            times = f"{self._failures} recoveries have failed in {lasting_s:.0f} s"
            state.failing = f"{times}, the last: {failure}"
            state.trouble(_TROUBLE, f"recoveries fail: {failure}")
        if lasting_s < PATIENCE_S or self._failures <= min(self._bans.limit, FAILURES_MAX):
            return
        culprit = next(iter(self._culprits)) if len(self._culprits) == 1 else None
        has_tried = self._rest_s > REST_S[0]
        if culprit not in (None, state.pnn) and (len(state.main_active()) > 2 or has_tried):
            self._failures = 0
            self._bans.blame(culprit, self._bans.limit, f"no recovery succeeds with it: {failure}")
        elif self._others():
            self._make_room(str(failure))

    def _others(self) -> bool:
        """Whether another node could lead."""
        state = self._state
        return any(
            node.is_active
            and node.capabilities & Capability.RECMASTER
            and not (node.pnn in state.profiles and state.profiles[node.pnn].lock_doubt)
            for node in state.others()
        )

    def _make_room(self, why: str) -> None:
        state = self._state
        state.unfit = f"{self._failures} recoveries that it led have failed, the last: {why}"
        state.log(LogLevel.ERROR, f"this node does not lead for {self._rest_s:g} s: {state.unfit}")
        self._until_s = state.now_s + self._rest_s
        self._rest_s = min(2 * self._rest_s, REST_S[1])
        self._failures = 0

    def _end_trouble(self) -> None:
        if self._state.failing:
            self._state.failing = ""
            self._state.trouble(_TROUBLE, "")

    # -- after this node has stepped down ---------------------------------------------------------

    def settle(self) -> None:
        """Reset the count if this node does not lead, and note since when no node has led."""
        state = self._state
        if not state.is_leader:
            self._failures = 0
            self._end_trouble()
        if not state.unfit or state.leader != NOBODY:
            self._vacant_s = None
        elif self._vacant_s is None:
            self._vacant_s = state.now_s + VACANT_S

    @property
    def deadline_s(self) -> float | None:
        """When this node may lead again."""
        return earliest(self._until_s, self._vacant_s)

    def wake(self, now_s: float) -> None:
        """Let this node lead again if it is time."""
        if self.deadline_s is not None and now_s >= self.deadline_s:
            self._until_s = self._vacant_s = None
            self._state.unfit = ""
