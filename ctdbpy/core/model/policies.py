# SPDX-License-Identifier: GPL-3.0-or-later
"""What a node needs in order to lead and to serve: one policy for each quorum, and one for remote sites.

The rest of the core asks `state.policy`, and does not test for the kind of quorum.

Source: docs/internals/membership.md.
"""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass

from ctdbpy.conditions import codes
from ctdbpy.conditions.condition import Condition
from ctdbpy.core.model.facts import LeaseFacts, LockFacts, PeerLiveness
from ctdbpy.core.quorum import Quorum, QuorumConfig


@dataclass(frozen=True)
class Policy:
    """The rules for node `pnn` under one quorum config. The defaults are those of a majority.

    has_lock: its configuration names a cluster lock.
    """

    quorum_config: QuorumConfig
    pnn: int
    has_lock: bool

    #: The node takes part in elections.
    is_voter = True
    #: Whichever node takes the cluster lock may continue without the others.
    lock_is_quorum = False

    @property
    def uses_leases(self) -> bool:
        """True if a node serves only while others acknowledge its heartbeats, and may be fenced otherwise."""
        return self.quorum_config.quorum is not Quorum.NONE

    @property
    def leases_from_majority(self) -> bool:
        """True if every node that serves, the leader too, has leases from a majority."""
        return False

    @property
    def needs_lock(self) -> bool:
        """True if a node leads only while it holds the cluster lock."""
        return self.has_lock

    def is_elected_by(self, voters: Collection[int]) -> bool:
        """Whether the best claim among these nodes wins an election."""
        return self.quorum_config.is_met_by(voters)

    def confirmations_needed(self, confirming: Collection[int], linked: int, *, has_leader: bool) -> int:
        """How many nodes have to acknowledge this node's heartbeats, beside its leader.

        confirming: the nodes of the main site whose confirmations count. linked: how many have a link.
        has_leader: a node leads, and can show that it holds the lock if it needs that.
        """
        return self.quorum_config.others_needed(self.pnn, confirming)

    def obstacle_to_leading(
        self, lease: LeaseFacts, lock: LockFacts, liveness: PeerLiveness, *, is_cut_off: bool
    ) -> Condition | None:
        """Why this node must not lead, None if it may.

        is_cut_off: the main site has other nodes, and this one has no link to any of them.
        """
        if not self.quorum_config.may_lead(self.pnn):
            return codes.NOT_ELIGIBLE(why="it does not count for the quorum yet")
        if liveness.has_wrong_mtu:
            return codes.MTU_MINORITY()
        if self.quorum_config.needs_majority and not lease.is_held:
            return NO_MAJORITY
        return None


#: The one obstacle that usually passes within moments, so that an election waits for the node.
NO_MAJORITY = codes.NO_MAJORITY()


class NoQuorumPolicy(Policy):
    """Any node may lead and serve, as with ctdbd."""


class MajorityPolicy(Policy):
    """A node needs more than half of the nodes, but no lock that hangs or is held elsewhere."""

    @property
    def leases_from_majority(self) -> bool:
        return True

    @property
    def needs_lock(self) -> bool:
        # Nodes that have never agreed on a quorum cannot know whether the lock's holder uses the same one.
        return self.has_lock and not self.quorum_config.version


class LockPolicy(Policy):
    """The holder of the cluster lock leads. During a change of the quorum it may need a majority, too."""

    lock_is_quorum = True

    def confirmations_needed(self, confirming: Collection[int], linked: int, *, has_leader: bool) -> int:
        # Without a leader any node may take the lock next, and would continue without those it cannot reach.
        return max(self.quorum_config.others_needed(self.pnn, confirming), 0 if has_leader else linked)

    def obstacle_to_leading(
        self, lease: LeaseFacts, lock: LockFacts, liveness: PeerLiveness, *, is_cut_off: bool
    ) -> Condition | None:
        if not self.has_lock:
            return codes.LOCK_NOT_CONFIGURED()
        if is_cut_off and not lock.is_verified_shared:
            return codes.LOCK_LOCAL_AND_ALONE()
        if is_cut_off and not liveness.reaches_clients:
            return codes.NODE_ISOLATED()
        return super().obstacle_to_leading(lease, lock, liveness, is_cut_off=is_cut_off)


class RemoteSitePolicy(Policy):
    """A node at a remote site never leads. Only its leader gives it a lease."""

    is_voter = False

    def confirmations_needed(self, confirming: Collection[int], linked: int, *, has_leader: bool) -> int:
        # No other node confirms a remote one, so without a leader 1 is never reached.
        return 0 if has_leader else 1

    def obstacle_to_leading(
        self, lease: LeaseFacts, lock: LockFacts, liveness: PeerLiveness, *, is_cut_off: bool
    ) -> Condition | None:
        return codes.NOT_ELIGIBLE(why="it is at a remote site")


def policy_for(quorum_config: QuorumConfig, pnn: int, *, has_lock: bool, is_remote: bool) -> Policy:
    """The policy of a node that follows this quorum config."""
    kinds = {Quorum.NONE: NoQuorumPolicy, Quorum.MAJORITY: MajorityPolicy, Quorum.LOCK: LockPolicy}
    return (RemoteSitePolicy if is_remote else kinds[quorum_config.quorum])(quorum_config, pnn, has_lock)
