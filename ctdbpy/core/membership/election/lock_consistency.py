# SPDX-License-Identifier: GPL-3.0-or-later
"""Checks that this node's cluster lock is the same lock that the other nodes use.

If a node could take the lock although the leader holds it, the two have different locks. Possible causes: the
setting names another file, the cluster file system is not mounted, or it keeps no locks between nodes.

Nodes tell each other what they find. If most of them find the leader's lock free, the leader has the wrong
lock, and another node leads. Otherwise, also if there is no majority for either, the node that finds the lock
free has the wrong one.

A node with the wrong lock never leads. It takes part in one more recovery, because it may have records that
no other node has. Then it is excluded, as a banned node is, until its lock is right.

Source: docs/internals/membership.md; docs/decisions/006.
"""

from __future__ import annotations

from collections.abc import Mapping
from enum import Enum
from typing import Final

from ctdbpy.conditions import codes
from ctdbpy.conditions.condition import Condition
from ctdbpy.core.deadlines import earliest
from ctdbpy.core.effects import LogLevel
from ctdbpy.core.inputs import PeerState
from ctdbpy.core.membership.election.cluster_lock import ClusterLock
from ctdbpy.core.membership.flags import Flags
from ctdbpy.core.state import NOBODY, State
from ctdbpy.wire.constants import NodeFlag
from ctdbpy.wire.profiles import NO_LOCK, Profile, free, is_free, seen

#: If the lock is in doubt, it is checked again after this time: its holder may just have lost it.
CONFIRM_S: Final = 0.5
#: How often a node with a leader checks the lock, and how often a node that is excluded does.
CHECK_INTERVAL_S: Final = 10.0
EXCLUDED_CHECK_INTERVAL_S: Final = 5.0
#: A node is excluded when its lock has been in doubt for this long.
EXCLUDE_AFTER_S: Final = 2.0
#: If no node has led for this long, a node with a wrong lock may lead again. Not if the lock is the quorum.
RETRY_S: Final = 30.0
#: The same with any quorum, for a lock that is only suspect.
RETRY_SUSPECT_S: Final = 3.0
#: A lock that is not verified to be shared is reported after this time. Other nodes may still start.
UNVERIFIED_WARNING_S: Final = 3.0

_WARNING_KEY: Final = "cluster lock"


class LockVerdict(Enum):
    """Whether a node trusts its own lock. With any verdict but TRUSTED it does not lead."""

    TRUSTED = "trusted"
    #: One check has found it free. The leader may have released it just before.
    SUSPECT = "suspect"
    WRONG = "wrong"
    #: The node has banned itself.
    EXCLUDED = "left out"


VERDICT_TRANSITIONS: Final[Mapping[LockVerdict, tuple[LockVerdict, ...]]] = {
    LockVerdict.TRUSTED: (LockVerdict.SUSPECT, LockVerdict.WRONG),
    LockVerdict.SUSPECT: (LockVerdict.TRUSTED, LockVerdict.WRONG, LockVerdict.EXCLUDED),
    LockVerdict.WRONG: (LockVerdict.TRUSTED, LockVerdict.EXCLUDED),
    LockVerdict.EXCLUDED: (LockVerdict.TRUSTED,),
}


class LockConsistency:
    """Evaluates this node's lock by what this node and the others find."""

    def __init__(self, state: State, lock: ClusterLock, flags: Flags) -> None:
        self._state = state
        self._lock = lock
        self._flags = flags
        self._verdict = LockVerdict.TRUSTED
        if not state.cluster_lock:
            state.lock.view = NO_LOCK
        #: When to check the lock next. The first check is at once, to see on which file system it is.
        self._check_s: float | None = 0.0 if state.cluster_lock else None
        #: As leader: nodes that found the lock free, and for which this node has taken it again since.
        self._reacquired_for: set[int] = set()
        #: When the doubt began, which node led then, and on which local disk the lock file was.
        self._since_s = 0.0
        self._leader_at_doubt = NOBODY
        self._disk = ""
        #: The leader, as `reconcile` saw it last, and since when it has been that node.
        self._leader = NOBODY
        self._leader_since_s = 0.0
        #: Since when this node has had no leader but itself, and a lock that is not verified to be shared.
        self._unverified_since_s: float | None = None
        self._reported: Condition | None = None
        #: This node has held its lock, or has seen a leader hold it.
        self._is_proven = False
        #: How many packets had come from the leader when its lock was first found free.
        self._packets_when_free: int | None = None

    def on_found_free(self, leader: int, leader_view: str) -> str:
        """This node could take the lock although `leader` leads.

        Returns why a recovery must not end now, "" if it may.
        """
        state = self._state
        self._check_s = state.now_s + CONFIRM_S
        leader_profile = state.profiles.get(leader)
        if leader_profile is not None and not leader_profile.holds_lock and leader_profile.lock != NO_LOCK:
            state.lock.view = ""
            text = f"no node holds {self._lock.name}; leader {leader} has to take it first"
            return text if state.policy.needs_lock else ""
        if self._may_be_dead(leader):
            state.lock.view = ""
            return ""
        if self._verdict is LockVerdict.SUSPECT:
            self._enter(LockVerdict.WRONG)
        state.lock.view = free(
            leader, leader_view, again=bool(state.lock.doubt) and leader != self._leader_at_doubt
        )
        self._evaluate_as_follower()
        if state.lock.doubt:
            return ""
        return f"this node and others could take {self._lock.name} although leader {leader} holds it"

    def reconcile(self) -> None:
        """Reevaluate the lock. Leave the cluster if it is wrong, return if it is right."""
        state = self._state
        is_held = self._lock.is_held or state.lock.view == seen(state.leader)
        self._is_proven |= is_held
        if is_held or self._leader != state.leader:
            self._packets_when_free = None
        if self._leader != state.leader:
            self._leader, self._leader_since_s = state.leader, state.now_s
            if (
                state.is_following
                and state.cluster_lock
                and (state.lock.disk or self._profile(state.leader).lock_disk)
            ):
                # Only a check can show that a lock on a local disk is shared.
                self._check_s = state.now_s
        if self._verdict is LockVerdict.EXCLUDED and not state.own.flags & NodeFlag.BANNED:
            # An administrator has ended this node's ban.
            state.lock.view = ""
            self._trust()
        if state.is_leader:
            self._evaluate_as_leader()
        elif state.is_following:
            self._evaluate_as_follower()
        elif state.sites.is_newly_promoted:
            # The doubt was about the lock of the old main site. From now on this site's lock counts.
            self._trust()
        elif state.lock.disk != self._disk or (
            (retry_s := self._retry_s) is not None and state.now_s >= retry_s
        ):
            # Another file system is mounted there now, or no other node is able to lead.
            self._trust()
        if self._verdict in (LockVerdict.SUSPECT, LockVerdict.WRONG) and self._may_leave:
            self._enter(LockVerdict.EXCLUDED)
            state.lock.shared_disk = ""
            state.log(LogLevel.ERROR, f"this node is left out: {state.lock.doubt}")
            self._flags.change_own(
                NodeFlag.BANNED, NodeFlag(0), codes.LOCK_EXCLUDES_NODE(because=state.lock.doubt)
            )
        if self._check_s is None and state.cluster_lock and not self._lock.is_wanted:
            self._check_s = state.now_s + self._interval_s
        if self._check_s is not None and is_free(state.lock.view) and not self._sees_free:
            # The leader has taken the lock again since this node found it free, so that proves nothing now.
            self._check_s = min(self._check_s, state.now_s + CONFIRM_S)
        self._report_unverified()

    # -- verdict ----------------------------------------------------------------------------------

    def _may_be_dead(self, leader: int) -> bool:
        """True until the leader has sent a packet after its lock was found free.

        The file system may release the lock of a dead leader before this node declares that leader dead. This
        node then has the right lock, and must be able to lead. A remote node that waits for its admission
        gets no such benefit of the doubt: a cut of the WAN link may have split the file system.
        """
        state = self._state
        is_returning = state.own.is_remote and state.is_recovering
        if is_returning or not (self._is_proven and self._verdict is LockVerdict.TRUSTED):
            return False
        packets = state.records.packets_from(leader)
        if self._packets_when_free is None:
            self._packets_when_free = packets
        return packets == self._packets_when_free

    def _evaluate_as_leader(self) -> None:
        state = self._state
        if state.lock.is_verified_shared and not self._reacquired_for and not self._is_reported_free:
            return
        others = [self._profile(pnn) for pnn in state.main_active() if pnn != state.pnn]
        if not state.lock.is_verified_shared and self._lock.is_held and any(map(self._confirms, others)):
            state.lock.shared_disk = state.lock.disk
        if self._is_reported_free and self._is_outvoted():
            self._distrust(LockVerdict.WRONG, "most other nodes could take it as well while this node led")
        elif not state.lock.is_verified_shared and any(map(self._has_shared_mount, others)):
            self._distrust(LockVerdict.WRONG, "other nodes have it on a shared file system")
        elif self._lock.is_held:
            self._reacquire_if_found_free()

    @property
    def _is_reported_free(self) -> bool:
        return any(is_free(each.lock) for each in self._state.profiles.values())

    def _confirms(self, other: Profile) -> bool:
        """Whether this member has seen that the lock on this leader's disk is held."""
        state = self._state
        if not other.fields:
            # ctdbd does not report on the lock. It ends a recovery only if it cannot take it.
            return not state.is_recovering and other.pnn in state.membership.admitted
        return other.lock == seen(state.pnn) and bool(other.lock_disk)

    def _has_shared_mount(self, other: Profile) -> bool:
        """Whether this member has the lock file on a shared file system."""
        # A node names no disk before its first check has ended, either.
        is_known = bool(other.lock) or (self._lock.was_mounted and bool(other.fields))
        return is_known and other.lock != NO_LOCK and not other.lock_disk

    def _reacquire_if_found_free(self) -> None:
        """Take the lock again, once for each node that finds it free: the file system may have dropped it."""
        state = self._state
        views = self._free_views()
        reporters = {pnn for pnn, each in state.profiles.items() if each.lock in views and not each.lock_disk}
        reporters -= state.sites.remote
        if not reporters <= self._reacquired_for:
            self._lock.reacquire(
                f"{', '.join(f'node {pnn}' for pnn in sorted(reporters))} could take it as well"
            )
        # A node that has seen the lock held gives a new reason if it finds the lock free again later.
        self._reacquired_for = {
            pnn for pnn in self._reacquired_for | reporters if self._profile(pnn).lock != seen(state.pnn)
        }

    def _evaluate_as_follower(self) -> None:
        state, leader = self._state, self._state.leader
        if state.lock.view == seen(leader):
            self._trust()
        elif self._sees_free:
            if not self._is_outvoted():
                verdict = LockVerdict.WRONG if state.lock.disk else LockVerdict.SUSPECT
                self._distrust(verdict, f"this node could take it as well while leader {leader} held it")
            elif leader == self._leader_at_doubt:
                self._trust()
        elif state.lock.view == NO_LOCK:
            if self._profile(leader).holds_lock:
                self._distrust(LockVerdict.WRONG, f"leader {leader} has one")
            elif self._profile(leader).lock == NO_LOCK:
                self._trust()

    def _is_outvoted(self) -> bool:
        """Whether the leader's lock is the wrong one: more nodes find it free than find it held."""
        state, leader = self._state, self._state.leader
        # A remote node's view of the lock must not stop the main site.
        reports = {pnn: (each.lock, each.lock_disk) for pnn, each in state.profiles.items()}
        reports[state.pnn] = (state.lock.view, state.lock.disk)
        votes = [vote for pnn, vote in reports.items() if pnn not in state.sites.remote]
        # A node that has found the lock free under another leader, too, does not count: its own lock is
        # probably the wrong one. Nor does a node that has its lock file on a local disk.
        against = votes.count((self._free_views()[0], ""))
        in_favour = sum(view == seen(leader) for view, _disk in votes)
        # No other host sees a lock file on the leader's local disk. So one node that finds it free is enough.
        return against > (0 if reports.get(leader, ("", ""))[1] else in_favour + 1)

    def _free_views(self) -> tuple[str, str]:
        """What a node reports if it finds the leader's lock free: under one leader, and under a second."""
        state = self._state
        leader_view = state.lock.view if state.is_leader else self._profile(state.leader).lock
        return free(state.leader, leader_view), free(state.leader, leader_view, again=True)

    @property
    def _sees_free(self) -> bool:
        return is_free(self._state.lock.view) and self._state.lock.view in self._free_views()

    @property
    def _may_leave(self) -> bool:
        """Whether this node may leave: its lock is wrong, and the others have its records from a recovery."""
        state = self._state
        is_sure = self._sees_free and (
            state.now_s >= self._since_s + EXCLUDE_AFTER_S or state.lock_is_unverified
        )
        # The leader fetches the records of a remote node before each recovery.
        has_handed_over = not state.is_recovering or state.own.is_remote
        return is_sure and state.is_following and has_handed_over and not state.is_inactive

    def _profile(self, pnn: int) -> Profile:
        """What a node reports; without fields if it runs ctdbd or the first release."""
        return self._state.profiles.get(pnn) or Profile(pnn)

    # -- transitions ------------------------------------------------------------------------------

    def _distrust(self, verdict: LockVerdict, evidence: str) -> None:
        state = self._state
        if self._verdict is not LockVerdict.TRUSTED:
            return
        if state.lock.view == NO_LOCK:
            doubt = codes.LOCK_MISSING(evidence=evidence)
            # A node without a lock is not left out, so its status has to show the problem.
            state.set_warning(_WARNING_KEY, codes.LOCK_BARS_LEADING(because=doubt))
        elif state.lock.disk:
            doubt = self._on_local_disk(evidence)
        else:
            doubt = codes.LOCK_DIFFERS(lock=state.cluster_lock, evidence=evidence)
        self._enter(verdict)
        state.lock.doubt = doubt
        self._since_s, self._leader_at_doubt, self._disk = state.now_s, state.leader, state.lock.disk
        level = LogLevel.ERROR if verdict is LockVerdict.WRONG else LogLevel.INFO
        state.log(level, f"this node may not lead: {doubt}")

    def _trust(self) -> None:
        state = self._state
        if self._verdict is LockVerdict.TRUSTED:
            return
        if self._verdict is LockVerdict.EXCLUDED:
            reason = codes.NOTE(text="its cluster lock is the same as that of the other nodes")
            self._flags.change_own(NodeFlag(0), NodeFlag.BANNED, reason)
        self._enter(LockVerdict.TRUSTED)
        state.lock.doubt = None
        state.set_warning(_WARNING_KEY, None)
        state.log(LogLevel.INFO, "this node may lead again: its cluster lock is no longer in doubt")

    def _enter(self, verdict: LockVerdict) -> None:
        assert verdict in VERDICT_TRANSITIONS[self._verdict], f"{self._verdict} cannot become {verdict}"
        self._verdict = verdict

    def validate(self) -> None:
        """Assert that no node leads with a lock in doubt."""
        state = self._state
        assert bool(state.lock.doubt) is (self._verdict is not LockVerdict.TRUSTED), self._verdict
        assert not (state.lock.doubt and self._lock.is_wanted), self._verdict
        assert self._verdict is not LockVerdict.EXCLUDED or state.is_inactive

    # -- a lock on a local disk -------------------------------------------------------------------

    def _report_unverified(self) -> None:
        state, problem = self._state, None
        if not state.lock_is_unverified or state.is_following:
            self._unverified_since_s = None
        elif self._unverified_since_s is None:
            self._unverified_since_s = state.now_s
        elif state.now_s >= self._unverified_since_s + UNVERIFIED_WARNING_S:
            problem = codes.LOCK_UNVERIFIED(because=self._on_local_disk("no other node is known to use it"))
        if problem != self._reported:
            self._reported = problem
            state.set_warning("disk of the cluster lock", problem)
            if problem:
                state.log(LogLevel.ERROR, problem.text)

    def _on_local_disk(self, evidence: str) -> Condition:
        state = self._state
        return codes.LOCK_ON_LOCAL_DISK(lock=state.cluster_lock, disk=state.lock.disk, evidence=evidence)

    # -- time -------------------------------------------------------------------------------------

    @property
    def _interval_s(self) -> float:
        if self._verdict is LockVerdict.EXCLUDED:
            return EXCLUDED_CHECK_INTERVAL_S
        return CONFIRM_S if self._state.lock.doubt or self._state.lock_is_unverified else CHECK_INTERVAL_S

    @property
    def _retry_s(self) -> float | None:
        """When this node may lead in spite of its doubt, because no node leads. None if it may not."""
        state = self._state
        if self._verdict is LockVerdict.TRUSTED or self._leader != NOBODY:
            return None
        # A node that is out of reach may serve with the right lock.
        if self._verdict is LockVerdict.SUSPECT and all(
            node.is_connected or state.liveness.peers.get(node.pnn) is PeerState.GONE
            for node in state.main_others()
        ):
            return self._leader_since_s + RETRY_SUSPECT_S
        return None if state.policy.lock_is_quorum else self._leader_since_s + RETRY_S

    @property
    def deadline_s(self) -> float | None:
        """When to check the lock, to warn of it, to leave the cluster, or to let this node lead again."""
        now_s = self._state.now_s
        leave_s = self._since_s + EXCLUDE_AFTER_S if self._state.lock.doubt else 0.0
        warn_s = 0.0 if self._unverified_since_s is None else self._unverified_since_s + UNVERIFIED_WARNING_S
        return earliest(self._check_s, self._retry_s, *(each for each in (leave_s, warn_s) if each > now_s))

    def wake(self, now_s: float) -> None:
        """Check the lock if it is time. `reconcile` does the rest at the end of each step."""
        if self._check_s is not None and now_s >= self._check_s:
            self._check_s = None
            # A mutex helper can only check the lock by taking it for a moment. So it is run only if there is
            # a doubt.
            if not self._lock.uses_helper or self._state.lock.doubt:
                self._lock.begin_check(is_periodic=True)
