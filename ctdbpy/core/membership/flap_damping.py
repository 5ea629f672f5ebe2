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

from ctdbpy.conditions import codes
from ctdbpy.conditions.condition import Condition
from ctdbpy.core.effects import Disconnect, LogLevel
from ctdbpy.core.inputs import PeerState
from ctdbpy.core.membership.bans import Bans
from ctdbpy.core.membership.flag_reasons import BanCause
from ctdbpy.core.messaging.requests import refuse
from ctdbpy.core.messaging.routing import TIMED_OUT
from ctdbpy.core.procedures import Runner
from ctdbpy.core.state import State
from ctdbpy.policy import rules
from ctdbpy.wire.constants import INVALID_GENERATION, Capability

#: The wait before the second return. It doubles with each further one, up to RecoveryBanPeriod.
FIRST_WAIT_S: Final = rules.BAN_FOR_FAILURES.limits["first_ban_s"]
#: The longest wait if the leader would be the only active node, or if the active nodes are no majority.
ALONE_WAIT_S: Final = 30.0
#: A node's failures are forgotten after it has taken part for this long, and for as long as its last wait.
STABLE_S: Final = rules.BAN_FOR_FAILURES.limits["window_s"]
#: The reason for a wait counts the failures of this period.
REPORT_WINDOW_S: Final = STABLE_S
#: A node that does not confirm its wait within this time is disconnected.
CONFIRM_S: Final = 1.0
#: How long a recovery waits for one step of a joining node: normally, and if it has made one fail before.
JOIN_STEP_S: Final = (5.0, 10.0)

#: How often a member that suspended itself, because too many of its packets were lost, is readmitted at once.
TOLERATED_SUSPENSIONS: Final = 2
#: Failures within this time count once. A new link may break until both ends use the same connection.
DEBOUNCE_S: Final = 1.0

_BREAKS_MAX: Final = 1000
_RECOVERY_FAILED: Final = "it could not take part in a recovery"


@dataclass(slots=True)
class _FlapHistory:
    """The recent failures of one node."""

    #: When its link broke, newest last.
    breaks_s: deque[float] = field(default_factory=lambda: deque(maxlen=_BREAKS_MAX))
    #: How often in a row it left soon after its return, or made the recovery fail that readmitted it.
    flaps: int = 0
    #: When `flaps` last grew.
    counted_s: float = float("-inf")
    #: Since when it has taken part, None if it does not.
    joined_s: float | None = None
    #: Start of its wait: when its link came up, or when it last made a recovery fail.
    wait_started_s: float = 0.0
    #: It has confirmed that it waits.
    wait_confirmed: bool = False
    #: Its wait is over, or an administrator has ended it: the node is readmitted.
    wait_ended: bool = False
    #: It is a member but has failed too often: the next recovery leaves it out.
    is_excluded: bool = False
    #: Why it made a recovery fail, "" if it has only lost its link.
    recovery_error: str = ""
    cause: BanCause = BanCause.FAILURES
    #: It has to wait although a majority needed it then, because it had just made a recovery fail.
    was_needed: bool = False
    has_exited: bool = False
    was_suspended: bool = False


class FlapDamping:
    """Decides which nodes have to wait. Every node keeps the counts, because each may lead next."""

    def __init__(self, state: State, runner: Runner, bans: Bans) -> None:
        self._state = state
        self._runner = runner
        self._bans = bans
        self._histories: dict[int, _FlapHistory] = {}
        #: Generation of the last recovery that `reconcile` has taken into account.
        self._generation = INVALID_GENERATION

    # -- failures and returns ---------------------------------------------------------------------

    def link_up(self, pnn: int) -> None:
        """The link to a node is up: its wait begins."""
        history = self._histories.get(pnn)
        if history is not None:
            self._begin_wait(history)

    def link_down(self, pnn: int) -> None:
        """The link to a node broke: count that as a failure, unless the node said that it shuts down."""
        state = self._state
        if pnn in state.leaving or state.nodes[pnn].is_remote:
            # An administrator stops or restarts it. Or it is at another site, so that its return holds up no
            # node here.
            return
        history = self._histories.setdefault(
            pnn, _FlapHistory(joined_s=state.started_s if pnn in state.membership.admitted else None)
        )
        if not history.breaks_s or state.now_s - history.breaks_s[-1] >= DEBOUNCE_S:
            history.breaks_s.append(state.now_s)
        history.has_exited = state.liveness.peers.get(pnn) is PeerState.GONE
        history.was_suspended = False
        self._count_flap(history)

    def _count_flap(self, history: _FlapHistory) -> None:
        now_s = self._state.now_s
        history.recovery_error, history.cause = "", BanCause.FAILURES
        if history.joined_s is not None:
            self._reset_if_stable(history)
            # A node that suspends itself often loses its link a moment later: that is one failure.
            history.flaps += now_s - history.counted_s >= DEBOUNCE_S
            history.joined_s, history.counted_s = None, now_s

    def _on_suspension(self, pnn: int) -> None:
        """A member has suspended itself, so that all nodes have to recover."""
        state = self._state
        if pnn not in state.membership.admitted or state.is_recovering or state.lease.suspended:
            # Most likely all nodes lost the leader. That is no failure of this member.
            return
        history = self._histories.setdefault(pnn, _FlapHistory(joined_s=state.started_s))
        history.breaks_s.append(state.now_s)
        history.has_exited, history.was_suspended = False, True
        self._count_flap(history)
        if history.flaps > TOLERATED_SUSPENSIONS:
            history.is_excluded = True
            self._begin_wait(history)

    def on_failed_join(self, pnn: int, reason: str, cause: BanCause) -> bool:
        """Count a recovery that failed because of a joining node.

        Returns False if the node was a member before. It then gets ban credits instead.
        """
        state = self._state
        if pnn == state.pnn or self._is_member(pnn) or not state.tunables.enable_bans:
            return False
        self._exclude(pnn, reason, cause)
        return True

    def on_disk_failure(self, pnn: int, reason: str) -> bool:
        """A recovery failed at a node's disk, and so would the next: leave it out, even if it is the leader.

        Returns False if the other nodes could not serve without it.
        """
        state = self._state
        rest = [each for each in state.main_active() if each != pnn]
        has_leader = any(state.nodes[each].capabilities & Capability.RECMASTER for each in rest)
        if not (state.tunables.enable_bans and has_leader and self._has_quorum(rest)):
            return False
        if pnn == state.pnn:
            self._bans.ban_for_failures(pnn, f"{_RECOVERY_FAILED}: {reason}", BanCause.DISK)
        else:
            self._exclude(pnn, reason, BanCause.DISK)
        return True

    def _exclude(self, pnn: int, reason: str, cause: BanCause) -> None:
        history = self._histories.setdefault(pnn, _FlapHistory())
        self._reset_if_stable(history)
        history.joined_s = None
        history.flaps = max(history.flaps, 1) + 1
        history.recovery_error, history.cause = reason, cause
        history.is_excluded = pnn in self._state.membership.admitted
        self._begin_wait(history)

    def reconcile(self) -> None:
        """Note which nodes take part now, and end waits of nodes that a majority needs."""
        state = self._state
        if state.newly_suspended:
            suspended, state.newly_suspended = state.newly_suspended, set()
            for pnn in sorted(suspended):
                self._on_suspension(pnn)
        if not self._histories:
            return
        if not self._has_quorum(state.connected()):
            # This node itself was cut off. Its counts say nothing about the others.
            self._histories.clear()
            return
        if not state.is_recovering:
            is_new, self._generation = self._generation != state.generation, state.generation
            for pnn, history in self._histories.items():
                # `is_excluded` holds for one recovery. That has excluded or readmitted the node.
                history.is_excluded = history.is_excluded and not is_new
                if (
                    history.joined_s is None
                    and not history.is_excluded
                    and pnn in state.membership.admitted
                    and state.nodes[pnn].is_active
                ):
                    history.joined_s = state.now_s
        if state.is_leader:
            self._check_own_link()
        if state.is_leader and not self._has_quorum(state.main_active()):
            for pnn in [
                pnn
                for pnn, history in self._histories.items()
                if history.wait_confirmed and not history.wait_ended and not history.was_needed
            ]:
                self._histories[pnn].wait_ended = True
                self._bans.ban(pnn, 0, codes.NOTE(text="it is needed for a majority"))

    def _check_own_link(self) -> None:
        """If all other members suspend themselves, the leader's link is at fault: ban the leader instead."""
        state = self._state
        others = state.membership.admitted - {state.pnn}
        excluded = [
            self._histories[pnn]
            for pnn in others
            if pnn in self._histories and self._histories[pnn].is_excluded
        ]
        if len(others) < 2 or len(excluded) < len(others) or not state.tunables.enable_bans:
            return
        seconds = round(max(self._wait_s(history) for history in excluded))
        for history in excluded:
            history.is_excluded, history.flaps = False, 1
        self._bans.ban(
            state.pnn, seconds, codes.LINK_FLAPPING(losses="all other members lose its heartbeats")
        )

    # -- on the leader ----------------------------------------------------------------------------

    def required_waits(self, active: Collection[int]) -> Mapping[int, int]:
        """Which of these active nodes have to wait, and for how many seconds."""
        state = self._state
        if not self._histories or not state.tunables.enable_bans:
            return {}
        waits: dict[int, float] = {}
        for pnn in active:
            history = self._histories.get(pnn)
            if history is None or history.wait_ended or pnn == state.pnn:
                continue
            if pnn in state.membership.admitted and not history.is_excluded:
                continue
            remaining_s = history.wait_started_s + self._wait_s(history) - state.now_s
            if history.wait_confirmed or remaining_s <= 0:
                history.wait_ended = True
                if remaining_s > 1:
                    # The cause is gone, or an administrator has ended the wait: forget the node's failures.
                    del self._histories[pnn]
            else:
                waits[pnn] = remaining_s
        return self._exempt_for_quorum(waits, [pnn for pnn in active if pnn not in waits])

    async def ban_nodes(self, waits: Mapping[int, int]) -> None:
        """Ban these nodes for the given seconds."""
        requests = {
            pnn: self._bans.ban(
                pnn, seconds, self._ban_reason(pnn), self._histories[pnn].cause, level=LogLevel.WARNING
            )
            for pnn, seconds in waits.items()
        }
        timeout_s = CONFIRM_S + self._state.link_allowance_s
        for pnn, request in requests.items():
            reply = await self._runner.with_timeout(request, timeout_s, refuse(TIMED_OUT))
            history = self._histories.get(pnn)
            if history is None or not self._state.nodes[pnn].is_connected:
                continue
            if reply.error == TIMED_OUT:
                self._state.emit(Disconnect(pnn, f"it did not confirm within {timeout_s:g} s that it waits"))
            elif reply.is_good:
                history.wait_confirmed = True
            else:
                self._state.log(LogLevel.WARNING, f"node {pnn} refuses to wait: {reply.error}")
                history.wait_ended = True

    def step_timeouts(self, nodes: Iterable[int]) -> dict[int, float]:
        """By pnn: how many seconds a recovery waits for one step of each joining node.

        Empty if this node itself is joining.
        """
        if self._state.pnn not in self._state.membership.admitted:
            return {}
        joining = (pnn for pnn in nodes if not self._is_member(pnn))
        return {
            pnn: JOIN_STEP_S[self._has_failed_recovery(pnn)] + self._state.link_allowance_s for pnn in joining
        }

    def _is_member(self, pnn: int) -> bool:
        """True if the node took part in the last recovery and has been connected since."""
        history = self._histories.get(pnn)
        return pnn in self._state.membership.admitted and (history is None or history.joined_s is not None)

    def _has_failed_recovery(self, pnn: int) -> bool:
        history = self._histories.get(pnn)
        return history is not None and bool(history.recovery_error)

    # -- internals --------------------------------------------------------------------------------

    def _begin_wait(self, history: _FlapHistory) -> None:
        history.wait_started_s = self._state.now_s
        history.wait_confirmed = history.wait_ended = False

    def _reset_if_stable(self, history: _FlapHistory) -> None:
        if history.joined_s is not None and self._state.now_s - history.joined_s >= max(
            STABLE_S, self._wait_s(history)
        ):
            history.flaps = 0

    def _wait_s(self, history: _FlapHistory) -> float:
        if history.flaps < 2:
            return 0.0
        return float(
            min(FIRST_WAIT_S * 2 ** min(history.flaps - 2, 30), self._state.tunables.recovery_ban_period)
        )

    def _has_quorum(self, active: Collection[int]) -> bool:
        """True if these nodes can serve without others."""
        return self._state.quorum_config.is_met_by(self._state.arbiter.with_reserve(active))

    def _exempt_for_quorum(self, waits: dict[int, float], stable: list[int]) -> Mapping[int, int]:
        """End as many waits as a majority needs, first of the nodes with the fewest failures.

        A node that has made a recovery fail waits anyway. While it is active, no recovery ends. While it is
        banned, it still confirms the leases of its leader.
        """
        for pnn in sorted(waits, key=lambda pnn: (self._histories[pnn].flaps, pnn)):
            if not (self._has_quorum(stable) or self._has_failed_recovery(pnn)):
                stable.append(pnn)
                del waits[pnn]
        is_short = not self._has_quorum(stable)
        for pnn in waits:
            self._histories[pnn].was_needed = is_short
        limit_s = ALONE_WAIT_S if is_short or len(stable) == 1 else float("inf")
        return {pnn: max(1, round(min(remaining_s, limit_s))) for pnn, remaining_s in waits.items()}

    def _ban_reason(self, pnn: int) -> Condition:
        history = self._histories[pnn]
        if history.recovery_error:
            return history.cause.condition(f"{_RECOVERY_FAILED}: {history.recovery_error}")
        # The node may have been away for long since.
        number = sum(history.breaks_s[-1] - each < REPORT_WINDOW_S for each in history.breaks_s)
        times = "once" if number == 1 else f"{number} times"
        if history.has_exited:
            return codes.DAEMON_FLAPPING(times=times)
        what = "too many of its packets were lost" if history.was_suspended else "its link broke"
        return codes.LINK_FLAPPING(losses=f"{what} {times} within a minute")
