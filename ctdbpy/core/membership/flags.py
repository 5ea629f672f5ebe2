# SPDX-License-Identifier: GPL-3.0-or-later
"""A node's flags: what the administrator, the leader and the node itself may change.

Each node decides on its own flags. The others learn them from that node or from the leader.

Source: docs/reference 7.8, 7.12, 5.6 (52, 101, 102, 109, 110, 157, 158).
"""

from __future__ import annotations

from typing import Final

from ctdbpy.core.deadlines import earliest
from ctdbpy.core.effects import LogLevel
from ctdbpy.core.messaging.routing import ControlRouter
from ctdbpy.core.model.node_history import SELF_REPORTED
from ctdbpy.core.state import NOBODY, State
from ctdbpy.wire.constants import BROADCAST_CONNECTED, NodeFlag, RecoveryMode, RunState
from ctdbpy.wire.controls import Control
from ctdbpy.wire.structures import BanState, NodeFlagChange

#: If no node leads, a node that is banned for flapping ends its ban after this time. By then the others have
#: normally elected a leader without it.
LEADERLESS_S: Final = 1.0
_KNOWN_FLAGS: Final = NodeFlag.INACTIVE | NodeFlag.DISABLED


class Flags:
    """This node's own flags, and reported flags of others."""

    def __init__(self, state: State, routing: ControlRouter) -> None:
        self._state = state
        self._routing = routing
        self._ban: BanState | None = None
        self._ban_expires_s: float | None = None
        #: The leader that has banned this node for flapping, if any.
        self._damped_by: int | None = None
        #: If that leader is lost: how long another node may take to become leader.
        self._leaderless_until_s: float | None = None

    def change_own(self, add: NodeFlag, remove: NodeFlag, reason: str) -> bool:
        """Set and clear flags of this node. Returns False if nothing changed."""
        state = self._state
        was_inactive = state.is_inactive
        old = state.own.flags
        changed = state.set_flags(state.pnn, (state.own.flags | add) & ~remove, reason)
        if state.is_inactive and not was_inactive:
            state.departures += 1
            state.set_recmode(RecoveryMode.ACTIVE, reason)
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
        reason = SELF_REPORTED if source == change.pnn else f"node {source} says so"
        changed = state.set_flags(change.pnn, flags, reason)
        both_at_main_site = not (node.is_remote or state.own.is_remote)
        if changed and both_at_main_site and not flags and state.runstate < RunState.STARTUP:
            state.request_recovery(f"node {change.pnn} became healthy while this node starts")
        return True

    # -- bans -----------------------------------------------------------------------------------

    def ban(self, seconds: int, reason: str, *, damped_by: int | None = None) -> None:
        """Ban this node for this many seconds; 0 ends the ban. With EnableBans 0, a ban in progress stays.

        damped_by: the leader, if the ban is for flapping. If that leader is lost, this node may be needed.
        """
        state = self._state
        if seconds == 0:
            self._damped_by = self._leaderless_until_s = None
            self._ban = None
            self._ban_expires_s = None
            self.change_own(NodeFlag(0), NodeFlag.BANNED, f"not banned any more: {reason}")
        elif not state.tunables.enable_bans:
            state.log(LogLevel.WARNING, f"not banned, as EnableBans is 0: {reason}")
        else:
            self._damped_by, self._leaderless_until_s = damped_by, None
            self._start_ban(seconds, reason)

    def reconcile(self) -> None:
        """End a ban for flapping if this node may be needed, or if the leader has changed."""
        state = self._state
        if self._damped_by is None:
            return
        if state.leader == self._damped_by or not self._is_frozen:
            self._leaderless_until_s = None
        elif not any(node.is_active for node in state.main_others()):
            self.ban(0, "no other node is active")
        elif state.leader != NOBODY:
            self.ban(0, f"node {state.leader} leads now, and re-evaluates bans")
        elif self._leaderless_until_s is None:
            self._leaderless_until_s = state.now_s + LEADERLESS_S
        elif state.now_s >= self._leaderless_until_s:
            self.ban(0, "no node leads")

    @property
    def _is_frozen(self) -> bool:
        return all(database.is_frozen for database in self._state.databases.values())

    def _start_ban(self, seconds: int, reason: str) -> None:
        state = self._state
        self._ban = BanState(state.pnn, seconds)
        self._ban_expires_s = state.now_s + seconds
        reason = f"banned for {seconds} s: {reason}"
        if not self.change_own(NodeFlag.BANNED, NodeFlag(0), reason):
            state.log(LogLevel.NOTICE, reason)
            state.history.replace_reason(
                state.wall_us, "ban", state.pnn, NodeFlag.BANNED, state.own.flags, reason
            )

    @property
    def ban_state(self) -> BanState:
        """The ban in progress, with 0 seconds if there is none."""
        return self._ban or BanState(self._state.pnn, 0)

    @property
    def deadline_s(self) -> float | None:
        """When a ban ends, or when a waiting node gives up its lost leader."""
        return earliest(self._ban_expires_s, self._leaderless_until_s)

    def wake(self, now_s: float) -> None:
        """End a ban after its time, but only if all databases are frozen.

        Others could get old records from a copy that still changes.
        """
        if self._ban_expires_s is None or now_s < self._ban_expires_s:
            return
        if not self._is_frozen:
            self._state.departures += 1
            self._start_ban(
                self._state.tunables.recovery_ban_period,
                "the last ban is over, but not all databases are frozen",
            )
        else:
            self.ban(0, "the ban is over")
