# SPDX-License-Identifier: GPL-3.0-or-later
"""Decides whether the cluster has to be recovered, from what the leader knows of all connected nodes.

Source: docs/reference 7.9, steps 15 to 22.
"""

from __future__ import annotations

from collections.abc import Collection

from ctdbpy.values import immutable
from ctdbpy.wire.constants import Capability, NodeFlag, RecoveryMode


@immutable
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
    reaches: frozenset[int]

    @property
    def is_active(self) -> bool:
        return not self.flags & NodeFlag.INACTIVE


def lmasters_of(views: tuple[NodeView, ...], leader: int) -> tuple[int, ...]:
    """Which nodes should be in the map: active ones with the LMASTER role, or the leader if there is none."""
    willing = tuple(view.pnn for view in views if view.is_active and view.capabilities & Capability.LMASTER)
    return tuple(sorted(willing)) or (leader,)


def reason_to_recover(
    leader: int,
    views: tuple[NodeView, ...],
    wanted: str,
    *,
    may_compare: bool,
    members: Collection[int] = (),
) -> str:
    """Why the cluster has to be recovered, "" if it need not be.

    views: all connected nodes, the leader included.
    wanted: a reason that is known already, or "".
    may_compare: False while recoveries are disabled. Then only a recovery under way is finished.
    members: the nodes that came through the last recovery.
    """
    if wanted:
        return wanted
    active = [view for view in views if view.is_active]
    for view in active:
        if view.recmode is RecoveryMode.ACTIVE:
            joins = bool(members) and view.pnn not in members
            return f"node {view.pnn} joins" if joins else f"node {view.pnn} is in recovery mode"
    if not may_compare:
        return ""
    own = next((view for view in views if view.pnn == leader), None)
    if own is None:
        return ""
    expected = lmasters_of(views, leader)
    if tuple(sorted(own.lmasters)) != expected:
        return f"the map has lmasters {list(own.lmasters)}, it should have {list(expected)}"
    for view in active:
        if (view.generation, view.lmasters) != (own.generation, own.lmasters):
            return f"node {view.pnn} has another map (generation {view.generation})"
    return ""
