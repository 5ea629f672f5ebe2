# SPDX-License-Identifier: GPL-3.0-or-later
"""Chooses between the two ways to rebuild a volatile database: only its directory, or all of it.

Source: docs/decisions/040.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import dataclass, field

from ctdbpy.core.recovery.inactive_copies import CopyGenerations
from ctdbpy.wire.constants import INVALID_GENERATION
from ctdbpy.wire.directory import RebuildState


@dataclass(frozen=True, slots=True)
class RebuildFacts:
    """All that the choice depends on, as the leader has found it before the recovery."""

    members: tuple[int, ...] = ()
    #: Those of the members' copies, and of the copies of banned or stopped nodes that count.
    generations: CopyGenerations = field(default_factory=dict)
    #: By pnn.
    states: Mapping[int, RebuildState] = field(default_factory=dict)
    #: Connected nodes that do not know directory rebuilds. Any of them may lead the next recovery.
    older_nodes: tuple[int, ...] = ()
    is_forced: bool = False
    has_remote_nodes: bool = False
    #: This leader's last recovery failed while it rebuilt the databases.
    has_failed: bool = False

    def generations_of(self, db_id: int, pnns: Collection[int]) -> set[int]:
        """The generations of these nodes' copies. Nodes that had not attached the database have none."""
        return {by_db[db_id] for pnn, by_db in self.generations.items() if pnn in pnns and db_id in by_db}


def why_full_rebuild(facts: RebuildFacts, db_id: int, sources: Collection[int]) -> str:
    """Why a volatile database needs a full rebuild; "" if a directory rebuild is enough.

    sources: the nodes whose copies count.
    """
    if facts.is_forced:
        return "the tunable RecoverFullRebuild is set"
    if facts.older_nodes:
        return f"node {facts.older_nodes[0]} runs ctdbd or an older release"
    if facts.has_remote_nodes:
        return "the cluster has remote nodes"
    if facts.has_failed:
        return "the last recovery has failed"
    for pnn in sorted({*facts.members, *sources}):
        if pnn not in facts.states:
            return f"node {pnn} has not described its copy"
        state = facts.states[pnn]
        if pnn in sources and any(plan.db_id == db_id for plan in state.prepared):
            return f"node {pnn} has not finished the last recovery"
        if state.has_fixed_sessions and (pnn in sources) != (pnn in facts.members):
            # Their opens would be on one other node only, and be lost with that one.
            return f"node {pnn} leaves or returns with SMB sessions at an address that is not public"
        for reason in state.reasons:
            if reason.db_id == db_id:
                return f"on node {pnn}, {reason.text}"
    generations = facts.generations_of(db_id, sources)
    if len(generations) != 1 or INVALID_GENERATION in generations:
        # A record has one owner only within a generation.
        return "the copies have no common generation"
    return ""
