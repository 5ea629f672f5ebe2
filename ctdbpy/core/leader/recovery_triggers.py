# SPDX-License-Identifier: GPL-3.0-or-later
"""What the leader does next: a pure function from its view of the cluster to one decision.

`leader.monitor` collects the view and executes the decision.

Source: docs/internals/membership.md; docs/reference 7.9, steps 15 to 22.
"""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass
from typing import Final

from ctdbpy.wire.constants import Capability, NodeFlag, RecoveryMode

#: How soon the leader polls again if it waits for something that no event announces.
POLL_S: Final = 0.1


@dataclass(frozen=True, slots=True)
class NodeView:
    """What one connected node reports about itself."""

    pnn: int
    flags: NodeFlag
    recmode: RecoveryMode
    generation: int
    lmasters: tuple[int, ...]
    capabilities: Capability
    #: (pnn, address) of every node in its nodes file.
    nodes: tuple[tuple[int, str], ...]
    #: Nodes that it is linked to, itself included.
    connected: frozenset[int]
    #: Why it has asked for a recovery, "" if that is not known.
    recovery_reason: str = ""

    @property
    def is_active(self) -> bool:
        return not self.flags & NodeFlag.INACTIVE


@dataclass(frozen=True, slots=True)
class ClusterView:
    """All that the leader's next decision depends on."""

    leader: int
    #: The connected nodes of the main site, the leader included.
    nodes: tuple[NodeView, ...]
    #: Which of them are active now. That may have changed since they were asked.
    active: frozenset[int]
    #: The nodes that completed the last recovery.
    members: frozenset[int] = frozenset()
    #: Flapping nodes, and for how many seconds to ban each.
    flapping: tuple[tuple[int, int], ...] = ()
    #: False while an administrator has disabled recoveries.
    recoveries_enabled: bool = True
    #: Why the leader itself, the remote nodes and the quorum config need a recovery; "" if they do not.
    requested_reason: str = ""
    remote_reason: str = ""
    quorum_reason: str = ""
    #: How long to wait for missing links: between other nodes, and from the leader to live nodes.
    mesh_wait_s: float = 0.0
    relink_wait_s: float = 0.0
    #: The leader has only just gained its quorum, and missing nodes still have time to return.
    waits_for_missing: bool = False
    #: The remote nodes that the leader reaches are stopped; and how long the leases of the others may last.
    remotes_are_stopped: bool = True
    remote_lease_s: float = 0.0
    #: The reason for which the records of lost remote nodes can be reclaimed without a recovery.
    reclaim_reason: str = ""
    #: Lost nodes that may still serve, and have to be fenced.
    unfenced: tuple[int, ...] = ()
    #: The leader cannot verify that its cluster lock is the shared one.
    lock_is_unverified: bool = False
    #: An absent node may have newer persistent databases than all connected ones.
    may_be_stale: bool = False
    #: The leader has served without a break, or has learned from a majority which nodes may serve.
    knows_members: bool = True


@dataclass(frozen=True, slots=True)
class Idle:
    """Nothing is to be done until the next regular poll."""


@dataclass(frozen=True, slots=True)
class RetryAfter:
    """Poll again after this time."""

    seconds: float


@dataclass(frozen=True, slots=True)
class BanFlapping:
    """Ban these nodes for so many seconds each."""

    waits: tuple[tuple[int, int], ...]


@dataclass(frozen=True, slots=True)
class StopRemoteNodes:
    reason: str


@dataclass(frozen=True, slots=True)
class FenceNodes:
    pnns: tuple[int, ...]


@dataclass(frozen=True, slots=True)
class ReclaimRecords:
    """Reclaim the records of lost remote nodes, without a recovery."""


@dataclass(frozen=True, slots=True)
class Recover:
    reason: str
    lmasters: tuple[int, ...]


Decision = Idle | RetryAfter | BanFlapping | StopRemoteNodes | FenceNodes | ReclaimRecords | Recover


def next_decision(view: ClusterView) -> Decision:
    """The leader's next decision. Each rule applies only if none above it does."""
    if view.flapping:
        # First, because a recovery would interrupt all other nodes for these.
        return BanFlapping(view.flapping)
    if {node.pnn for node in view.nodes if node.is_active} != view.active:
        # The map and the members have to come from the same poll.
        return RetryAfter(0.0)
    reason = (
        reason_to_recover(
            view.leader,
            view.nodes,
            view.requested_reason,
            recoveries_enabled=view.recoveries_enabled,
            members=view.members,
        )
        or view.remote_reason
        or view.quorum_reason
    )
    if (wait_s := max(view.mesh_wait_s, view.relink_wait_s if reason else 0.0)) > 0:
        return RetryAfter(wait_s)
    if not reason:
        return Idle()
    if view.waits_for_missing or view.lock_is_unverified or view.may_be_stale:
        return RetryAfter(POLL_S)
    if not view.remotes_are_stopped:
        return StopRemoteNodes(reason)
    if view.remote_lease_s > 0:
        return RetryAfter(view.remote_lease_s)
    if view.unfenced:
        return FenceNodes(view.unfenced)
    if reason == view.reclaim_reason:
        return ReclaimRecords()
    if not view.knows_members:
        # Its map would look like the newest, and the next leader would forget a node that is to be fenced.
        return RetryAfter(POLL_S)
    return Recover(reason, lmasters_of(view.nodes, view.leader))


def lmasters_of(views: tuple[NodeView, ...], leader: int) -> tuple[int, ...]:
    """Which nodes should be in the map: active ones with the LMASTER role, or the leader if there is none."""
    capable = tuple(view.pnn for view in views if view.is_active and view.capabilities & Capability.LMASTER)
    return tuple(sorted(capable)) or (leader,)


def reason_to_recover(
    leader: int,
    views: tuple[NodeView, ...],
    requested_reason: str,
    *,
    recoveries_enabled: bool,
    members: Collection[int] = (),
) -> str:
    """Why the cluster has to be recovered, "" if it need not be.

    views: all connected nodes, the leader included.
    requested_reason: a reason that is known already, or "".
    recoveries_enabled: False while recoveries are disabled. Then only a recovery in progress is finished.
    members: the nodes that completed the last recovery.
    """
    if requested_reason:
        return requested_reason
    active = [view for view in views if view.is_active]
    for view in active:
        if view.recmode is RecoveryMode.ACTIVE:
            joins = bool(members) and view.pnn not in members
            why = f": {view.recovery_reason}" if view.recovery_reason else ""
            return f"node {view.pnn} joins" if joins else f"node {view.pnn} asks for a recovery{why}"
    if not recoveries_enabled:
        return ""
    own = next((view for view in views if view.pnn == leader), None)
    if own is None:
        return ""
    expected = lmasters_of(views, leader)
    if tuple(sorted(own.lmasters)) != expected:
        return _describe_change(views, own.lmasters, expected)
    if left := tuple(view.pnn for view in views if view.pnn in members and not view.is_active):
        # Such a node is no lmaster, but it may own records.
        return _describe_change(views, left, ())
    for view in active:
        if (view.generation, view.lmasters) != (own.generation, own.lmasters):
            return f"node {view.pnn} has another map (generation {view.generation})"
    return ""


def _describe_change(views: tuple[NodeView, ...], old: tuple[int, ...], new: tuple[int, ...]) -> str:
    """What has happened to the nodes by which two lists of lmasters differ."""
    flags = {view.pnn: view.flags for view in views}

    def describe(pnn: int) -> str:
        if pnn in new:
            return "joins the lmasters"
        if pnn not in flags:
            return "cannot be reached"
        if flags[pnn] & NodeFlag.BANNED:
            return "was banned"
        return "was drained or stopped" if flags[pnn] & NodeFlag.STOPPED else "leaves the lmasters"

    changes = ", ".join(f"node {pnn} {describe(pnn)}" for pnn in sorted(set(old) ^ set(new)))
    return changes or "the map names an lmaster twice"
