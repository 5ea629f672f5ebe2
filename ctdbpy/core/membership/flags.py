# SPDX-License-Identifier: GPL-3.0-or-later
"""A node's flags: what the administrator, the leader and the node itself may change.

Each node decides on its own flags. The others learn them from that node or from the leader.

An administrator's ban lasts for its time. A daemon's ban is *automatic*, and the banned node ends it earlier:
when its disk has room again, when no other node can serve, and when the term of the leader ends. Only that
leader watches the cause. The next one finds the cause again if it persists, and bans the node again.

Source: docs/reference 7.8, 7.12, 5.6 (52, 101, 102, 109, 110, 157, 158).
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from ctdbpy.conditions import codes
from ctdbpy.conditions.condition import Condition
from ctdbpy.core.deadlines import earliest
from ctdbpy.core.effects import LogLevel, MeasureSpace
from ctdbpy.core.membership.flag_reasons import BanCause
from ctdbpy.core.messaging.routing import ControlRouter
from ctdbpy.core.model.node_history import SELF_REPORTED
from ctdbpy.core.model.roles import Term
from ctdbpy.core.state import NOBODY, State
from ctdbpy.policy import rules
from ctdbpy.wire.constants import BROADCAST_CONNECTED, NodeFlag, RecoveryMode, RunState
from ctdbpy.wire.controls import Control
from ctdbpy.wire.structures import BanState, NodeFlagChange

#: If no node leads, an automatic ban ends after this time. By then the others have normally elected a leader
#: without this node. The second value is for a leader that has banned itself: its ban starts the election.
LEADERLESS_S: Final = (1.0, 5.0)
#: If databases are not frozen at the end of a ban, the node tries to freeze them again at this interval.
FREEZE_RETRY_S: Final = 5.0
#: A node that is banned for its disk measures the free space at this interval.
SPACE_INTERVAL_S: Final = 1.0
#: That ban ends when the free space has grown by this much. Only the next recovery shows what is enough.
SPACE_GAIN_BYTES: Final = rules.BAN_FOR_FAILURES.limits["space_gain_bytes"]
_OVER: Final = "the ban is over"
_KNOWN_FLAGS: Final = NodeFlag.INACTIVE | NodeFlag.DISABLED


@dataclass(frozen=True, slots=True)
class AutomaticBan:
    """A ban by a daemon: its cause, the leader that has decided it, and that leader's term if it is known."""

    cause: BanCause
    leader: int
    term: Term | None
    #: The leader's reason. Older releases send it only as text.
    reason: Condition | None = None


class Flags:
    """This node's own flags, and reported flags of others."""

    def __init__(self, state: State, routing: ControlRouter) -> None:
        self._state = state
        self._routing = routing
        self._ban: BanState | None = None
        self._ban_expires_s: float | None = None
        self._automatic: AutomaticBan | None = None
        #: Why the ban ends as soon as all databases are frozen, "" if it goes on.
        self._end_reason = ""
        #: If the leader is lost: how long another node may take to become leader.
        self._leaderless_until_s: float | None = None
        #: With a ban for the disk: when to measure next, and the least free space since the ban began.
        self._measure_at_s: float | None = None
        self._least_free_bytes: tuple[int, ...] = ()

    def change_own(self, add: NodeFlag, remove: NodeFlag, reason: Condition) -> bool:
        """Set and clear flags of this node. Returns False if nothing changed."""
        state = self._state
        was_inactive = state.is_inactive
        old = state.own.flags
        changed = state.set_flags(state.pnn, (state.own.flags | add) & ~remove, reason)
        if state.is_inactive and not was_inactive:
            state.departures += 1
            state.set_recmode(RecoveryMode.ACTIVE, reason.text)
        if changed:
            # Tell all nodes at once. The leader would notice by itself, but only within a second.
            change = NodeFlagChange(state.pnn, int(state.own.flags), int(old))
            self._routing.send_noreply(
                BROADCAST_CONNECTED, Control.MODIFY_FLAGS, change.pack(), others_only=True
            )
        return changed

    def modify(self, change: NodeFlagChange, source: int) -> bool:
        """A node reports its own or another node's flags. Returns False if there is no such node."""
        state = self._state
        if change.pnn == state.pnn:
            return True
        node = state.peer(change.pnn)
        if node is None:
            return False
        if node.flags & NodeFlag.DISCONNECTED:
            return True
        flags = NodeFlag(change.new_flags & _KNOWN_FLAGS & ~NodeFlag.DISCONNECTED)
        reason = SELF_REPORTED if source == change.pnn else codes.NOTE(text=f"node {source} says so")
        changed = state.set_flags(change.pnn, flags, reason)
        both_at_main_site = not (node.is_remote or state.own.is_remote)
        if changed and both_at_main_site and not flags and state.runstate < RunState.STARTUP:
            state.request_recovery(f"node {change.pnn} became healthy while this node starts")
        return True

    # -- bans -----------------------------------------------------------------------------------

    def ban(self, seconds: int, reason: str, automatic: AutomaticBan | None = None) -> None:
        """Ban this node for this many seconds; 0 ends the ban. With EnableBans 0, a ban in progress stays."""
        state = self._state
        if seconds and not state.tunables.enable_bans:
            state.log(LogLevel.WARNING, f"not banned, as EnableBans is 0: {reason}")
            return
        if automatic is not None and self._ban is not None and self._automatic is None:
            # The leader has not heard yet that an administrator has banned this node.
            state.log(LogLevel.NOTICE, f"the administrator's ban stays as it is: {reason}")
            return
        self._automatic = automatic if seconds else None
        self._end_reason, self._leaderless_until_s, self._least_free_bytes = "", None, ()
        is_disk = self._automatic is not None and self._automatic.cause is BanCause.DISK
        self._measure_at_s = state.now_s if is_disk else None
        if seconds:
            self._start_ban(seconds, reason)
        else:
            self._ban = self._ban_expires_s = None
            self.change_own(NodeFlag(0), NodeFlag.BANNED, codes.NOTE(text=f"not banned any more: {reason}"))

    def reconcile(self) -> None:
        """End the ban if its time or its cause is over, but only if all databases are frozen.

        Others could get old records from a copy that still changes.
        """
        if self._ban is None:
            return
        if not self._is_frozen:
            self._leaderless_until_s = None
        elif reason := self._end_reason or (self._automatic and self._why_needed(self._automatic)):
            self._automatic = None
            self.ban(0, reason)

    def _why_needed(self, ban: AutomaticBan) -> str:
        """Why the cluster's state ends an automatic ban, "" if it does not."""
        state = self._state
        term, is_own = state.leadership.term, ban.leader == state.pnn
        if state.leader == ban.leader and (ban.term is None or term in (ban.term, None)):
            self._leaderless_until_s = None
            return ""
        if not any(node.is_active for node in state.main_others()):
            return "no other node is active"
        if state.leader != NOBODY:
            self._leaderless_until_s = None
            return "" if is_own else f"node {state.leader} leads now, and re-evaluates bans"
        if self._leaderless_until_s is None:
            self._leaderless_until_s = state.now_s + LEADERLESS_S[is_own]
        return "no node leads" if state.now_s >= self._leaderless_until_s else ""

    def on_space_measured(self, free_bytes: tuple[int, ...]) -> None:
        """End a ban for the disk if a directory of the databases has gained free space."""
        if self._automatic is None or self._automatic.cause is not BanCause.DISK:
            return
        least = self._least_free_bytes = tuple(map(min, free_bytes, self._least_free_bytes or free_bytes))
        if any(now - before >= SPACE_GAIN_BYTES for now, before in zip(free_bytes, least, strict=True)):
            self._end_reason = "its disk has more free space"
        else:
            self._measure_at_s = self._state.now_s + SPACE_INTERVAL_S

    @property
    def _is_frozen(self) -> bool:
        return all(database.is_frozen for database in self._state.databases.values())

    def _start_ban(self, seconds: int, reason: str) -> None:
        state = self._state
        self._ban = BanState(state.pnn, seconds)
        self._ban_expires_s = state.now_s + seconds
        ban = codes.BANNED(seconds=seconds, requester=reason)
        if (automatic := self._automatic) is not None and automatic.reason is not None:
            ban = codes.BANNED_BY_LEADER(seconds=seconds, leader=automatic.leader, because=automatic.reason)
        if not self.change_own(NodeFlag.BANNED, NodeFlag(0), ban):
            self._replace_reason(ban)

    def _replace_reason(self, reason: Condition) -> None:
        state = self._state
        state.log(LogLevel.NOTICE, reason.text)
        state.history.replace_reason(
            state.wall_us, "ban", state.pnn, NodeFlag.BANNED, state.own.flags, reason
        )

    @property
    def ban_state(self) -> BanState:
        """The ban in progress, with 0 seconds if there is none."""
        return self._ban or BanState(self._state.pnn, 0)

    @property
    def deadline_s(self) -> float | None:
        """When a ban ends, when a banned node gives up its lost leader, or when it measures its disk."""
        return earliest(self._ban_expires_s, self._leaderless_until_s, self._measure_at_s)

    def wake(self, now_s: float) -> None:
        """Measure the free space, and note that the time of a ban is over."""
        state = self._state
        if self._measure_at_s is not None and now_s >= self._measure_at_s:
            self._measure_at_s = None
            state.emit(MeasureSpace())
        if self._ban_expires_s is None or now_s < self._ban_expires_s:
            return
        was_over, self._end_reason = self._end_reason == _OVER, _OVER
        self._ban_expires_s = now_s + FREEZE_RETRY_S
        if not self._is_frozen:
            state.departures += 1
            if not was_over:
                self._ban = BanState(state.pnn, round(FREEZE_RETRY_S))
                self._replace_reason(
                    codes.NOTE(text="the last ban is over, but not all databases are frozen")
                )
        self.reconcile()
