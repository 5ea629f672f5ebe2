# SPDX-License-Identifier: GPL-3.0-or-later
"""Ban credits: the leader counts the failures that each node causes, and bans nodes with too many credits.

No node can tell whether such failures would happen again. So the first ban is short, and each further one
lasts twice as long, up to RecoveryBanPeriod.

Source: docs/reference 7.12.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from ctdbpy.conditions.condition import Condition
from ctdbpy.core.effects import LogLevel
from ctdbpy.core.membership.flag_reasons import BanCause, FlagReasons
from ctdbpy.core.messaging.requests import ControlReply
from ctdbpy.core.messaging.routing import ControlRouter
from ctdbpy.core.procedures import Promise
from ctdbpy.core.state import State
from ctdbpy.policy import rules
from ctdbpy.wire.controls import Control
from ctdbpy.wire.structures import BanState

FIRST_BAN_S: Final = rules.BAN_FOR_FAILURES.limits["first_ban_s"]


@dataclass(slots=True)
class _Credits:
    count: int
    updated_s: float
    reason: str
    cause: BanCause


class Bans:
    """Ban credits per node. The leader bans a node with twice as many credits as there are nodes."""

    def __init__(self, state: State, routing: ControlRouter, flag_reasons: FlagReasons) -> None:
        self._state = state
        self._routing = routing
        self._flag_reasons = flag_reasons
        self._credits: dict[int, _Credits] = {}
        #: By pnn: the seconds of its last ban for failures, and when that ban ends.
        self._last_bans: dict[int, tuple[int, float]] = {}

    @property
    def limit(self) -> int:
        """A node with this many credits is banned."""
        return 2 * self.severe_credits

    @property
    def severe_credits(self) -> int:
        """Credits for a failure that delays all nodes, such as a missing answer.

        Two of those lead to a ban.
        """
        return len(self._state.others()) + 1

    def add_credits(self, pnn: int, credits: int, reason: str, cause: BanCause = BanCause.FAILURES) -> None:
        """Give a node ban credits. An inactive node gives none: its view of others does not count."""
        state = self._state
        if state.is_inactive or state.peer(pnn) is None:
            return
        before = self._credits.get(pnn)
        if before is not None and state.now_s - before.updated_s > state.tunables.recovery_grace_period:
            before = None
        count = credits + (before.count if before else 0)
        self._credits[pnn] = _Credits(count, state.now_s, reason, cause)
        text = f"{count} of {self.limit} ban credits: {reason}"
        state.log(LogLevel.NOTICE, f"node {pnn} has {text}")
        state.record_event("blame", pnn, cause.condition(text))

    def clear_credits(self) -> None:
        """Drop all credits: a recovery has succeeded."""
        self._credits.clear()

    def credits_of(self, pnn: int) -> int:
        """How many credits a node has now."""
        credits = self._credits.get(pnn)
        return credits.count if credits else 0

    def reconcile(self) -> None:
        """If this node leads: ban nodes with too many credits."""
        state = self._state
        if not self._credits or not state.is_leader or not state.can_lead():
            return
        for pnn, credits in list(self._credits.items()):
            if credits.count < self.limit:
                continue
            node = state.peer(pnn)
            del self._credits[pnn]
            if node is None or not node.is_active:
                # It is inactive already, so a ban would change nothing.
                continue
            if not state.tunables.enable_bans:
                state.log(LogLevel.WARNING, f"node {pnn} is not banned, as EnableBans is 0: {credits.reason}")
                continue
            if self._is_last_node(pnn):
                state.log(
                    LogLevel.WARNING, f"node {pnn} is not banned, as no other is active: {credits.reason}"
                )
                continue
            reason = f"{credits.count} ban credits, the last for: {credits.reason}"
            self.ban_for_failures(pnn, reason, credits.cause)

    def _is_last_node(self, pnn: int) -> bool:
        """True if a ban would end the service, and repair nothing.

        A ban does help against clients that keep a database from being frozen: a banned node kills them.
        """
        state = self._state
        return state.main_active() == [pnn] and not any(each.holders for each in state.databases.values())

    def ban_for_failures(self, pnn: int, reason: str, cause: BanCause) -> None:
        """Ban a node for FIRST_BAN_S, or for twice its last ban if that ended within RecoveryBanPeriod."""
        now_s, period_s = self._state.now_s, self._state.tunables.recovery_ban_period
        last_s, ended_s = self._last_bans.get(pnn, (0, float("-inf")))
        seconds = min(max(FIRST_BAN_S, 2 * last_s if now_s - ended_s < period_s else 0), period_s)
        self._last_bans[pnn] = (seconds, now_s + seconds)
        self.ban(pnn, seconds, cause.condition(reason), cause)

    def ban(
        self,
        pnn: int,
        seconds: int,
        reason: Condition,
        cause: BanCause = BanCause.FAILURES,
        *,
        level: LogLevel = LogLevel.ERROR,
    ) -> Promise[ControlReply]:
        """Ban a node, this one included, for at most this many seconds (`membership.flags`); 0 unbans it."""
        state = self._state
        what = f"banned for {seconds} s" if seconds else "no longer banned"
        state.log(level if seconds else LogLevel.NOTICE, f"node {pnn} is {what}: {reason}")
        state.record_event("ban", pnn, f"{what}: {reason}")
        self._flag_reasons.send_attribution(pnn, f"node {state.pnn}: {reason}", cause, reason)
        return self._routing.call(pnn, Control.SET_BAN_STATE, BanState(pnn, seconds).pack())
