# SPDX-License-Identifier: GPL-3.0-or-later
"""The phases of a recovery, and what has to be true on the leader after each.

What is true after one phase is the precondition of the next. `run.Recovery` does the work.

Source: docs/internals/recovery.md.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import IntEnum, auto

from ctdbpy.core.state import State
from ctdbpy.wire.constants import INVALID_GENERATION


class Phase(IntEnum):
    """The phases in their order. A recovery that fails in any of them is repeated from the first."""

    #: The leader learns the generation of each copy, and chooses a later one.
    SURVEY = auto()
    #: Joining nodes prove that they can work on their databases, while the others still serve.
    DRY_RUN = auto()
    #: All nodes enter recovery mode.
    START = auto()
    #: All nodes install the new map, as soon as the leases that they have given to other nodes have ended.
    MAP = auto()
    #: The cluster file system is told to release the lost nodes.
    RELEASE = auto()
    #: Each database is frozen, merged, stored and thawed.
    REBUILD = auto()
    #: The nodes agree on the quorum that their files ask for.
    QUORUM = auto()
    #: All nodes leave recovery mode.
    RESUME = auto()
    #: All nodes run the event `recovered`.
    END = auto()


@dataclass(slots=True)
class Attempt:
    """One attempt at a recovery.

    nodes: The active nodes of the main site. lmasters: Those in the new map.
    map_generations: By pnn, the generation of each active node's current map.
    databases: The ids of the databases that the leader had when the phase REBUILD began.
    """

    nodes: list[int]
    lmasters: tuple[int, ...]
    map_generations: Mapping[int, int]
    phase: Phase = Phase.SURVEY
    generation: int = INVALID_GENERATION
    databases: frozenset[int] = field(default_factory=frozenset)

    def enter(self, phase: Phase) -> None:
        """Begin the next phase. None is ever skipped."""
        assert phase == self.phase + 1, f"{self.phase.name} cannot become {phase.name}"
        self.phase = phase


def broken_postcondition(state: State, attempt: Attempt, done: Phase) -> str:
    """What is not true although the phase `done` has ended; "" if all is.

    A leader that may not lead any more, or wants another recovery, promises nothing: it refuses the phase
    RESUME.
    """
    if not (state.is_leader and state.can_lead()) or state.recovery_reason:
        return ""
    membership, nodes = state.membership, set(attempt.nodes)
    has_map = (state.generation, state.lmasters) == (attempt.generation, attempt.lmasters)
    rebuilt = (each for each in state.databases.values() if each.db_id in attempt.databases)
    conditions = (
        (Phase.SURVEY, Phase.END, attempt.generation != INVALID_GENERATION, "a generation is chosen"),
        (Phase.START, Phase.QUORUM, state.is_recovering, "the leader is in recovery mode"),
        (Phase.MAP, Phase.END, has_map, "the leader has the new map"),
        (Phase.MAP, Phase.END, nodes <= membership.members, "all nodes of the recovery are members"),
        (
            Phase.REBUILD,
            Phase.END,
            all(each.generation == attempt.generation for each in rebuilt),
            "all databases have the new generation",
        ),
        (Phase.RESUME, Phase.END, nodes <= membership.admitted, "all nodes of the recovery are admitted"),
    )
    return next((text for first, last, holds, text in conditions if first <= done <= last and not holds), "")
