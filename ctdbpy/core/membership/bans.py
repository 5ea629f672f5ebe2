# SPDX-License-Identifier: GPL-3.0-or-later
"""Ban credits: the leader counts the failures that each node causes, and bans nodes with too many credits.

Source: docs/reference 7.12.
"""

from __future__ import annotations

from dataclasses import dataclass

from ctdbpy.core.effects import LogLevel
from ctdbpy.core.membership.flag_reasons import FlagReasons
from ctdbpy.core.messaging.requests import ControlReply
from ctdbpy.core.messaging.routing import ControlRouter
from ctdbpy.core.procedures import Promise
from ctdbpy.core.state import State
from ctdbpy.wire.controls import Control
from ctdbpy.wire.structures import BanState


@dataclass(slots=True)
class _Credits:
    count: int
    updated_s: float
    reason: str


class Bans:
    """Ban credits per node. The leader bans a node with twice as many credits as there are nodes."""

    def __init__(self, state: State, routing: ControlRouter, flag_reasons: FlagReasons) -> None:
        self._state = state
        self._routing = routing
        self._flag_reasons = flag_reasons
        self._credits: dict[int, _Credits] = {}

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

    def add_credits(self, pnn: int, credits: int, reason: str) -> None:
        """Give a node ban credits. An inactive node gives none: its view of others does not count."""
        state = self._state
        if state.is_inactive or state.peer(pnn) is None:
            return
        before = self._credits.get(pnn)
        if before is not None and state.now_s - before.updated_s > state.tunables.recovery_grace_period:
            before = None
        count = credits + (before.count if before else 0)
        self._credits[pnn] = _Credits(count, state.now_s, reason)
        text = f"{count} of {self.limit} ban credits: {reason}"
        state.log(LogLevel.NOTICE, f"node {pnn} has {text}")
        state.record_event("blame", pnn, text)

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
            reason = f"{credits.count} ban credits, the last for: {credits.reason}"
            self.ban(pnn, state.tunables.recovery_ban_period, reason)

    def ban(self, pnn: int, seconds: int, reason: str, *, is_damping: bool = False) -> Promise[ControlReply]:
        """Ban a node, this one included, for this many seconds; 0 ends its ban.

        is_damping: a ban for flapping. The node may end the ban itself when it cannot reach this node any
        more.
        """
        state = self._state
        what = f"banned for {seconds} s" if seconds else "no longer banned"
        level = LogLevel.WARNING if is_damping else LogLevel.ERROR
        state.log(level if seconds else LogLevel.NOTICE, f"node {pnn} is {what}: {reason}")
        state.record_event("ban", pnn, f"{what}: {reason}")
        self._flag_reasons.send_attribution(pnn, f"node {state.pnn}: {reason}", is_damping=is_damping)
        return self._routing.call(pnn, Control.SET_BAN_STATE, BanState(pnn, seconds).pack())
