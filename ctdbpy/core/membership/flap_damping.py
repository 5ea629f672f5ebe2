# SPDX-License-Identifier: GPL-3.0-or-later
"""Flap damping: a node that leaves and returns repeatedly is readmitted with exponential backoff.

Each departure and return costs all other nodes two recoveries, and moves addresses twice. So only the first
return is immediate. Before each later one, the node's link has to stay up for some time. A joining node also
waits if it makes the recovery fail. So does a member with a full disk. A waiting node is banned: it has no
addresses, but still counts for the quorum.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass, field
from typing import Final

from ctdbpy.core.effects import Disconnect, LogLevel
from ctdbpy.core.inputs import PeerState
from ctdbpy.core.membership.bans import Bans
from ctdbpy.core.messaging.requests import refuse
from ctdbpy.core.messaging.routing import TIMED_OUT
from ctdbpy.core.procedures import Runner
from ctdbpy.core.state import State
from ctdbpy.wire.constants import INVALID_GENERATION, Capability

#: The wait before the second return. It doubles with each further one, up to RecoveryBanPeriod.
FIRST_WAIT_S: Final = 5.0
#: The longest wait if the leader would be the only active node: until then no record has a second copy.
ALONE_WAIT_S: Final = 30.0
#: A node's failures are forgotten after it has taken part for this long, and for as long as its last wait.
CALM_S: Final = 60.0
#: The reason for a wait counts the failures of this period.
LATELY_S: Final = 60.0
#: A node that does not confirm its wait within this time is disconnected.
CONFIRM_S: Final = 1.0
#: How long a recovery waits for one step of a joining node: normally, and if it has made one fail before.
JOIN_STEP_S: Final = (5.0, 10.0)

#: How often a member that suspended itself, because too many of its packets were lost, is readmitted at once.
STUMBLES_FREE: Final = 2
#: Failures within this time count once. A new link may break until both ends use the same connection.
SAME_BREAK_S: Final = 1.0

_BREAKS_MAX: Final = 1000
_LINK: Final = "check its cable, switch port and duplex setting, and whether its CPU is overloaded"
_SPOILT: Final = "it could not take part in a recovery"
_ENDED: Final = "its log says why"


@dataclass(slots=True)
class _Past:
    """The recent failures of one node."""

    #: When its link broke, newest last.
    breaks_s: deque[float] = field(default_factory=lambda: deque(maxlen=_BREAKS_MAX))
    #: How often in a row it left soon after its return, or made the recovery fail that readmitted it.
    times: int = 0
    #: When `times` last grew.
    counted_s: float = float("-inf")
    #: Since when it has taken part, None if it does not.
    joined_s: float | None = None
    #: Start of its wait: when its link came up, or when it last made a recovery fail.
    calm_since_s: float = 0.0
    #: It has confirmed that it waits.
    is_told: bool = False
    #: Its wait is over, or an administrator has ended it: the node is readmitted.
    is_over: bool = False
    #: It is a member but has failed too often: the next recovery leaves it out.
    is_out: bool = False
    #: Why it made a recovery fail, "" if it has only lost its link.
    trouble: str = ""
    has_ended: bool = False
    has_stumbled: bool = False


class Returns:
    """Decides which nodes have to wait. Every node keeps the counts, because each may lead next."""

    def __init__(self, state: State, runner: Runner, bans: Bans) -> None:
        self._state = state
        self._runner = runner
        self._bans = bans
        self._past: dict[int, _Past] = {}
        #: Generation of the last recovery that `reconcile` has taken into account.
        self._generation = INVALID_GENERATION

    # -- failures and returns ---------------------------------------------------------------------

    def up(self, pnn: int) -> None:
        """The link to a node is up: its wait begins."""
        past = self._past.get(pnn)
        if past is not None:
            self._begin_wait(past)

    def down(self, pnn: int) -> None:
        """The link to a node broke: count that as a failure, unless the node said that it shuts down."""
        state = self._state
        if pnn in state.leaving or state.nodes[pnn].is_remote:
            # An administrator stops or restarts it. Or it is at another site, so that its return holds up no
            # node here.
            return
        past = self._past.setdefault(
            pnn, _Past(joined_s=state.started_s if pnn in state.membership.taken_in else None)
        )
        if not past.breaks_s or state.now_s - past.breaks_s[-1] >= SAME_BREAK_S:
            past.breaks_s.append(state.now_s)
        past.has_ended = state.hearing.peers.get(pnn) is PeerState.GONE
        past.has_stumbled = False
        self._count(past)

    def _count(self, past: _Past) -> None:
        now_s = self._state.now_s
        past.trouble = ""
        if past.joined_s is not None:
            self._forget_if_calm(past)
            # A node that suspends itself often loses its link a moment later: that is one failure.
            past.times += now_s - past.counted_s >= SAME_BREAK_S
            past.joined_s, past.counted_s = None, now_s

    def _stumble(self, pnn: int) -> None:
        """A member has suspended itself, so that all nodes have to recover."""
        state = self._state
        if pnn not in state.membership.taken_in or state.is_recovering or state.lease.suspended:
            # Most likely all nodes lost the leader. That is no failure of this member.
            return
        past = self._past.setdefault(pnn, _Past(joined_s=state.started_s))
        past.breaks_s.append(state.now_s)
        past.has_ended, past.has_stumbled = False, True
        self._count(past)
        if past.times > STUMBLES_FREE:
            past.is_out = True
            self._begin_wait(past)

    def spoilt(self, pnn: int, why: str) -> bool:
        """Count a recovery that failed because of a joining node.

        Returns False if the node was a member before. It then gets ban credits instead.
        """
        state = self._state
        if pnn == state.pnn or self._is_member(pnn) or not state.tunables.enable_bans:
            return False
        self._leave_out(pnn, why)
        return True

    def cannot_store(self, pnn: int, why: str) -> bool:
        """A recovery failed at a node's disk, and so would the next: leave it out, even if it is the leader.

        Returns False if the other nodes could not serve without it.
        """
        state = self._state
        rest = [each for each in state.main_active() if each != pnn]
        has_leader = any(state.nodes[each].capabilities & Capability.RECMASTER for each in rest)
        if not (state.tunables.enable_bans and has_leader and self._is_enough(rest)):
            return False
        if pnn == state.pnn:
            self._bans.order(pnn, round(FIRST_WAIT_S), f"{_SPOILT}: {why}")
        else:
            self._leave_out(pnn, why)
        return True

    def _leave_out(self, pnn: int, why: str) -> None:
        past = self._past.setdefault(pnn, _Past())
        self._forget_if_calm(past)
        past.joined_s = None
        past.times = max(past.times, 1) + 1
        past.trouble = why
        past.is_out = pnn in self._state.membership.taken_in
        self._begin_wait(past)

    def settle(self) -> None:
        """Note which nodes take part now, and end waits of nodes that a majority needs."""
        state = self._state
        if state.stumbled:
            stumbled, state.stumbled = state.stumbled, set()
            for pnn in sorted(stumbled):
                self._stumble(pnn)
        if not self._past:
            return
        if not state.has_majority:
            # This node itself was cut off. Its counts say nothing about the others.
            self._past.clear()
            return
        if not state.is_recovering:
            is_new, self._generation = self._generation != state.generation, state.generation
            for pnn, past in self._past.items():
                # `is_out` holds for one recovery. That has excluded or readmitted the node.
                past.is_out = past.is_out and not is_new
                if (
                    past.joined_s is None
                    and not past.is_out
                    and pnn in state.membership.taken_in
                    and state.nodes[pnn].is_active
                ):
                    past.joined_s = state.now_s
        if state.is_leader:
            self._look_at_itself()
        if state.is_leader and not self._is_enough(state.main_active()):
            for pnn in [pnn for pnn, past in self._past.items() if past.is_told and not past.is_over]:
                self._past[pnn].is_over = True
                self._bans.order(pnn, 0, "it is needed for a majority")

    def _look_at_itself(self) -> None:
        """If all other members suspend themselves, the leader's link is at fault: ban the leader instead."""
        state = self._state
        others = state.membership.taken_in - {state.pnn}
        out = [self._past[pnn] for pnn in others if pnn in self._past and self._past[pnn].is_out]
        if len(others) < 2 or len(out) < len(others) or not state.tunables.enable_bans:
            return
        seconds = round(max(self._wait_s(past) for past in out))
        for past in out:
            past.is_out, past.times = False, 1
        self._bans.order(state.pnn, seconds, f"all other members lose its heartbeats; {_LINK}")

    # -- on the leader ----------------------------------------------------------------------------

    def due(self, active: Collection[int]) -> Mapping[int, int]:
        """Which of these active nodes have to wait, and for how many seconds."""
        state = self._state
        if not self._past or not state.tunables.enable_bans:
            return {}
        waits: dict[int, float] = {}
        for pnn in active:
            past = self._past.get(pnn)
            if past is None or past.is_over or pnn == state.pnn:
                continue
            if pnn in state.membership.taken_in and not past.is_out:
                continue
            left_s = past.calm_since_s + self._wait_s(past) - state.now_s
            if past.is_told or left_s <= 0:
                past.is_over = True
                if left_s > 1:
                    # An administrator has ended the wait early: forget the node's failures.
                    del self._past[pnn]
            else:
                waits[pnn] = left_s
        return self._without_needed(waits, [pnn for pnn in active if pnn not in waits])

    async def hold(self, waits: Mapping[int, int]) -> None:
        """Ban these nodes for the given seconds."""
        orders = {
            pnn: self._bans.order(pnn, seconds, self._why(pnn), waits=True) for pnn, seconds in waits.items()
        }
        timeout_s = CONFIRM_S + self._state.link_allowance_s
        for pnn, order in orders.items():
            reply = await self._runner.limit(order, timeout_s, refuse(TIMED_OUT))
            past = self._past.get(pnn)
            if past is None or not self._state.nodes[pnn].is_connected:
                continue
            if reply.error == TIMED_OUT:
                self._state.emit(Disconnect(pnn, f"it did not confirm within {timeout_s:g} s that it waits"))
            elif reply.is_good:
                past.is_told = True
            else:
                self._state.log(LogLevel.WARNING, f"node {pnn} refuses to wait: {reply.error}")
                past.is_over = True

    def step_limits(self, nodes: Iterable[int]) -> dict[int, float]:
        """By pnn: how many seconds a recovery waits for one step of each joining node.

        Empty if this node itself is joining.
        """
        if self._state.pnn not in self._state.membership.taken_in:
            return {}
        joining = (pnn for pnn in nodes if not self._is_member(pnn))
        return {pnn: JOIN_STEP_S[self._has_spoilt(pnn)] + self._state.link_allowance_s for pnn in joining}

    def _is_member(self, pnn: int) -> bool:
        """True if the node took part in the last recovery and has been connected since."""
        past = self._past.get(pnn)
        return pnn in self._state.membership.taken_in and (past is None or past.joined_s is not None)

    def _has_spoilt(self, pnn: int) -> bool:
        past = self._past.get(pnn)
        return past is not None and bool(past.trouble)

    # -- internals --------------------------------------------------------------------------------

    def _begin_wait(self, past: _Past) -> None:
        past.calm_since_s = self._state.now_s
        past.is_told = past.is_over = False

    def _forget_if_calm(self, past: _Past) -> None:
        if past.joined_s is not None and self._state.now_s - past.joined_s >= max(CALM_S, self._wait_s(past)):
            past.times = 0

    def _wait_s(self, past: _Past) -> float:
        if past.times < 2:
            return 0.0
        return float(
            min(FIRST_WAIT_S * 2 ** min(past.times - 2, 30), self._state.tunables.recovery_ban_period)
        )

    def _is_enough(self, active: Collection[int]) -> bool:
        """True if these nodes can serve without others."""
        return self._state.agreement.is_met_by(active)

    def _without_needed(self, waits: dict[int, float], steady: list[int]) -> Mapping[int, int]:
        """End as many waits as a majority needs, first of the nodes with the fewest failures."""
        for pnn in sorted(waits, key=lambda pnn: (self._past[pnn].times, pnn)):
            if self._is_enough(steady):
                break
            steady.append(pnn)
            del waits[pnn]
        limit_s = ALONE_WAIT_S if len(steady) == 1 else float("inf")
        return {pnn: max(1, round(min(left_s, limit_s))) for pnn, left_s in waits.items()}

    def _why(self, pnn: int) -> str:
        past, now_s = self._past[pnn], self._state.now_s
        if past.trouble:
            return f"{_SPOILT}: {past.trouble}"
        number = sum(now_s - each < LATELY_S for each in past.breaks_s)
        often = "once" if number == 1 else f"{number} times"
        if past.has_ended:
            return f"its daemon ended {often} in the last minute; {_ENDED}"
        what = "too many of its packets were lost" if past.has_stumbled else "its link broke"
        return f"{what} {often} in the last minute; {_LINK}"
