# SPDX-License-Identifier: GPL-3.0-or-later
"""Checks that this node's cluster lock is the same lock that the other nodes use.

If a node could take the lock although the leader holds it, the two have different locks. Possible causes: the
setting names another file, the cluster file system is not mounted, or it keeps no locks between nodes.

Nodes tell each other what they find. If most of them find the leader's lock free, the leader has the wrong
lock, and another node leads. Otherwise, also if there is no majority for either, the node that finds the lock
free has the wrong one.

A node with the wrong lock never leads. It takes part in one more recovery, because it may have records that
no other node has. Then it is left out, as a banned node is, until its lock is right.

Source: docs/decisions/006.
"""

from __future__ import annotations

from typing import Final

from ctdbpy.core.effects import LogLevel
from ctdbpy.core.inputs import PeerState
from ctdbpy.core.leader.cluster_lock import ClusterLock
from ctdbpy.core.membership.flags import Flags
from ctdbpy.core.moments import earliest
from ctdbpy.core.state import NOBODY, Quorum, State
from ctdbpy.wire.constants import NodeFlag
from ctdbpy.wire.profiles import NO_LOCK, free, is_free, seen

#: If the lock was found free, check it again after this time: its holder may just have lost it.
CONFIRM_S: Final = 0.5
#: How often a node with a leader checks the lock, and how often a node that is left out does.
PATROL_S: Final = 10.0
RETURN_S: Final = 5.0
#: A node is left out when its lock has been found wrong for this long.
LEAVE_S: Final = 2.0
#: If no node has led for this long, nodes with a lock in doubt may lead again. Not if the lock is the quorum.
RETRY_S: Final = 30.0
#: The same with any quorum, for a node that has found the lock free only once.
RETRY_ONCE_S: Final = 3.0
#: A leader without links to others warns after this time if its lock file is on a disk that only it can see.
ALONE_S: Final = 3.0

_TROUBLE: Final = "cluster lock"


class OneLock:
    """Judges this node's lock by what this node and the others find."""

    def __init__(self, state: State, lock: ClusterLock, flags: Flags) -> None:
        self._state = state
        self._lock = lock
        self._flags = flags
        if not lock.is_needed:
            state.lock.view = NO_LOCK
        #: When to check the lock next. The first check is at once, to see whether the lock file lies on a
        #: shared file system. If it does, `ClusterLock` accepts no file on a local disk later.
        self._look_s: float | None = 0.0 if lock.is_needed else None
        #: As leader: nodes that found the lock free, and for which this node has taken it anew since then.
        self._answered: set[int] = set()
        self._is_left_out = False
        #: When this node's doubt began, which node led then, and on which local disk the lock file lay.
        self._since_s = 0.0
        self._leader = NOBODY
        self._disk = ""
        #: The doubt rests on one check. The leader may have given the lock back just before that.
        self._is_unproven = False
        self._leaderless_s: float | None = None
        self._alone_s: float | None = None
        self._has_warned = False

    # -- what the nodes find ----------------------------------------------------------------------

    def found_free(self, leader: int, hold: str) -> str:
        """This node could take the lock although `leader` leads.

        Returns why a recovery must not end now, "" if it may.
        """
        state = self._state
        self._look_s = state.now_s + CONFIRM_S
        theirs = state.profiles.get(leader)
        if theirs is not None and not theirs.holds_lock and theirs.lock != NO_LOCK:
            state.lock.view = ""
            return f"no node holds {self._lock.name}; leader {leader} has to take it first"
        self._is_unproven = not state.lock.doubt and not state.lock.disk
        state.lock.view = free(leader, hold, again=bool(state.lock.doubt) and leader != self._leader)
        self._judge()
        if state.lock.doubt:
            return ""
        return f"this node and others could take {self._lock.name} although leader {leader} holds it"

    def _is_found_free(self) -> bool:
        """Whether any node says that it could take the lock. If none does, no votes need counting."""
        state = self._state
        return is_free(state.lock.view) or any(is_free(each.lock) for each in state.profiles.values())

    def _is_outvoted(self, leader: int) -> bool:
        """Whether the leader's lock is the wrong one: more nodes find it free than find it held."""
        state = self._state
        hold = self._hold_of(leader)
        against = in_favour = 0
        for pnn, profile in state.profiles.items():
            if pnn in state.sites.remote:
                # A remote node's view of the lock must not stop the main site.
                continue
            view, disk = profile.lock, profile.lock_disk
            if pnn == state.pnn:
                view, disk = state.lock.view, state.lock.disk
            # A node that has found the lock free under another leader, too, does not count: its own lock is
            # probably the wrong one. Nor does a node that has its lock file on a local disk.
            against += view == free(leader, hold) and not disk
            in_favour += view == seen(leader)
        leads = state.profiles.get(leader)
        disk = state.lock.disk if leader == state.pnn else leads.lock_disk if leads else ""
        # No other host sees a lock file on the leader's local disk. So one node that finds it free is enough.
        return against > (0 if disk else in_favour + 1)

    def _hold_of(self, leader: int) -> str:
        """What the leader reports about the lock."""
        state = self._state
        if leader == state.pnn:
            return state.lock.view
        profile = state.profiles.get(leader)
        return profile.lock if profile else ""

    # -- judging the lock -------------------------------------------------------------------------

    def settle(self) -> None:
        """Judge the lock again. Leave the cluster if it is wrong, return if it is right."""
        state = self._state
        if self._is_left_out and not state.own.flags & NodeFlag.BANNED:
            # An administrator has ended this node's ban.
            self._is_left_out = False
            state.lock.view = ""
            self._trust()
        self._judge()
        if state.lock.doubt and not self._is_left_out and self._may_leave:
            self._is_left_out = True
            state.log(LogLevel.ERROR, f"this node is left out: {state.lock.doubt}")
            self._flags.change_own(NodeFlag.BANNED, NodeFlag(0), f"left out: {state.lock.doubt}")
        elif self._is_left_out and not state.lock.doubt:
            self._is_left_out = False
            self._flags.change_own(
                NodeFlag(0), NodeFlag.BANNED, "its cluster lock is the same as that of the other nodes"
            )
        if self._look_s is None and self._lock.is_needed and not state.is_leader:
            self._look_s = state.now_s + self._interval_s
        if self._look_s is not None and is_free(state.lock.view) and not self._sees_free:
            # The leader has taken the lock anew since this node found it free, so that proves nothing now.
            self._look_s = min(self._look_s, state.now_s + CONFIRM_S)
        self._watch_alone()

    @property
    def _interval_s(self) -> float:
        if self._is_left_out:
            return RETURN_S
        return CONFIRM_S if self._state.lock.doubt else PATROL_S

    @property
    def _may_leave(self) -> bool:
        """Whether this node may leave: its lock is wrong, and the others have its records from a recovery."""
        state = self._state
        is_sure = state.now_s >= self._since_s + LEAVE_S and self._sees_free
        return is_sure and state.is_led and not state.is_recovering and not state.is_inactive

    @property
    def _sees_free(self) -> bool:
        state = self._state
        return is_free(state.lock.view) and state.lock.view in self._free_views(state.leader)

    def _free_views(self, leader: int) -> tuple[str, str]:
        hold = self._hold_of(leader)
        return free(leader, hold), free(leader, hold, again=True)

    def _judge(self) -> None:
        state = self._state
        leader = state.leader
        if leader != NOBODY and not state.is_electing:
            self._leaderless_s = None
            self._judge_by(leader)
        elif self._leaderless_s is None:
            self._leaderless_s = state.now_s
        elif (retry_s := self._retry_s) is not None and state.now_s >= retry_s:
            self._leaderless_s = state.now_s
            self._trust()
        elif state.lock.disk != self._disk:
            # Another file system is now mounted where the lock file is.
            self._trust()

    @property
    def _retry_s(self) -> float | None:
        """When this node may lead in spite of its doubt, because no node leads. None if it may not."""
        state = self._state
        if self._leaderless_s is None or not state.lock.doubt:
            return None
        # A node that is out of reach may serve with the right lock.
        if self._is_unproven and all(
            node.is_connected or state.hearing.peers.get(node.pnn) is PeerState.GONE
            for node in state.main_others()
        ):
            return self._leaderless_s + RETRY_ONCE_S
        return None if state.quorum is Quorum.LOCK else self._leaderless_s + RETRY_S

    def _judge_by(self, leader: int) -> None:
        state = self._state
        if leader == state.pnn:
            if self._is_found_free() and self._is_outvoted(leader):
                self._doubt("most other nodes could take it as well while this node led")
            elif self._lock.is_held:
                self._renew()
            elif self._lock.is_unmounted and self._is_mounted_elsewhere():
                # It leads by the majority alone, so no other node can find out that its lock is wrong.
                self._doubt("other nodes still have it on a shared file system")
            return
        theirs = state.profiles.get(leader)
        if state.lock.view == seen(leader):
            self._trust()
        elif self._sees_free:
            if not self._is_outvoted(leader):
                self._doubt(f"this node could take it as well while leader {leader} held it")
            elif leader == self._leader:
                self._trust()
        elif state.lock.view == NO_LOCK and theirs is not None:
            if theirs.holds_lock:
                self._doubt(f"leader {leader} has one")
            elif theirs.lock == NO_LOCK:
                self._trust()

    def _is_mounted_elsewhere(self) -> bool:
        state = self._state
        others = (state.profiles.get(pnn) for pnn in state.main_active() if pnn != state.pnn)
        return any(each is not None and each.lock != NO_LOCK and not each.lock_disk for each in others)

    def _doubt(self, evidence: str) -> None:
        state = self._state
        if state.lock.doubt:
            return
        if state.lock.view == NO_LOCK:
            text = f"it has no cluster lock, and {evidence}: make 'cluster lock' the same on all nodes"
        elif state.lock.disk:
            text = (
                f"{self._lock.name} lies on a disk of this host ({state.lock.disk}), and {evidence}: "
                "mount the cluster file system"
            )
        else:
            text = (
                f"{self._lock.name} is not that of the other nodes: {evidence}; make 'cluster lock' the same "
                "on all nodes, and make sure that its file system keeps locks between them"
            )
        state.lock.doubt = text
        self._since_s, self._leader, self._disk = state.now_s, state.leader, state.lock.disk
        # The lock may look free while it passes from one node to another, so this is not an error yet. If the
        # doubt lasts, `settle` logs an error when this node is left out.
        is_certain = state.is_leader or state.lock.view == NO_LOCK
        self._is_unproven &= not is_certain
        state.log(LogLevel.ERROR if is_certain else LogLevel.INFO, f"this node may not lead: {text}")
        if state.lock.view == NO_LOCK:
            # A node without a lock is not left out, so its status has to show the problem.
            state.trouble(_TROUBLE, f"it may not lead: {text}")

    def _trust(self) -> None:
        state = self._state
        if state.lock.doubt:
            state.lock.doubt = ""
            self._is_unproven = False
            state.trouble(_TROUBLE, "")
            state.log(LogLevel.INFO, "this node may lead again: its cluster lock is no longer in doubt")

    # -- as leader --------------------------------------------------------------------------------

    def _renew(self) -> None:
        """Take the lock anew, once for each node that finds it free: the file system may have dropped it."""
        state = self._state
        if not self._answered and not self._is_found_free():
            return
        views = self._free_views(state.pnn)
        finders = {pnn for pnn, each in state.profiles.items() if each.lock in views and not each.lock_disk}
        finders -= state.sites.remote
        is_new = not finders <= self._answered
        # A node that has seen the lock held is removed. If it finds the lock free again later, that is a new
        # reason to take the lock anew.
        settled = {pnn for pnn, each in state.profiles.items() if each.lock == seen(state.pnn)}
        self._answered = (self._answered | finders) - settled
        if is_new and state.quorum is Quorum.LOCK:
            # No node may serve without the lock, not for a moment. So this leader resigns, and the nodes
            # elect one again.
            self._lock.on_lost(f"{', '.join(f'node {pnn}' for pnn in sorted(finders))} could take it as well")
        elif is_new:
            self._lock.renew()

    def _watch_alone(self) -> None:
        state = self._state
        is_alone = not state.linked and state.is_leader and self._lock.is_held
        if not (is_alone and state.lock.disk and state.others()):
            self._alone_s = None
            if self._has_warned:
                self._has_warned = False
                state.trouble(_TROUBLE, "")
        elif self._alone_s is None:
            self._alone_s = state.now_s + ALONE_S
        elif state.now_s >= self._alone_s and not self._has_warned:
            self._has_warned = True
            text = (
                f"no other node can be reached, and {self._lock.name} lies on a disk of this host "
                f"({state.lock.disk}), where it holds no other node off: mount the cluster file system"
            )
            state.log(LogLevel.WARNING, text)
            state.trouble(_TROUBLE, text)

    # -- time -------------------------------------------------------------------------------------

    @property
    def deadline_s(self) -> float | None:
        """When to check the lock, to leave the cluster, to warn, or to let this node lead again."""
        state = self._state
        moments = [self._look_s, self._retry_s]
        if self._alone_s is not None and not self._has_warned:
            moments.append(self._alone_s)
        if state.lock.doubt and not self._is_left_out and self._since_s + LEAVE_S > state.now_s:
            moments.append(self._since_s + LEAVE_S)
        return earliest(*moments)

    def wake(self, now_s: float) -> None:
        """Check the lock if it is time. `settle` does the rest at the end of each step."""
        if self._look_s is not None and now_s >= self._look_s:
            self._look_s = None
            # A lock program can only check the lock by taking it for a moment. So it is run only if there is
            # a doubt.
            if not self._lock.is_program or self._state.lock.doubt:
                self._lock.begin_check(is_patrol=True)
