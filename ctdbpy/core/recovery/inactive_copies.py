# SPDX-License-Identifier: GPL-3.0-or-later
"""Copies of volatile databases on nodes that were banned or stopped.

Such a node serves no clients, but it may be the only one that has the last changes of its clients. So the
next recovery asks it for its copies, and merges them if they are of the same generation as the members'
copies. After a recovery without that node, the members' copies are of a later generation, and its own copies
no longer count.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from ctdbpy.core.effects import LogLevel
from ctdbpy.core.recovery.generations import latest
from ctdbpy.core.state import State
from ctdbpy.wire.constants import INVALID_GENERATION
from ctdbpy.wire.directory import RECORDS_LOST

#: The longest wait for one step on a banned or stopped node, which may hang.
INACTIVE_STEP_TIMEOUT_S: Final = 0.25

#: By node and database: the generation of that node's copy.
CopyGenerations = Mapping[int, Mapping[int, int]]


def copies_to_merge(
    inactive: CopyGenerations, copies: CopyGenerations, effective: CopyGenerations
) -> dict[int, frozenset[int]]:
    """Which copies of banned or stopped nodes have to be merged: their databases by node.

    inactive: the copies of banned or stopped nodes. copies: the copies of active nodes.
    effective: the result of `Recovery._effective_generations` for `copies`.

    If no active node has a valid copy, none of these counts either: nothing tells whether another node, which
    is gone now, continued without them.
    """
    to_merge: dict[int, set[int]] = {}
    for db_id in {db_id for by_db in inactive.values() for db_id in by_db}:
        current = _current_generations(db_id, copies, effective)
        for pnn, by_db in inactive.items():
            if by_db.get(db_id) in current:
                to_merge.setdefault(pnn, set()).add(db_id)
    return {pnn: frozenset(db_ids) for pnn, db_ids in to_merge.items()}


def report_lost_copy(state: State, pnn: int, db_id: int, why: str) -> None:
    """The recovery goes on without this copy of a banned or stopped node."""
    text = f"the last changes of node {pnn} to database {db_id:#010x} may be lost: {why}"
    state.log(LogLevel.WARNING, text)
    state.record_event(RECORDS_LOST, pnn, text)


def _current_generations(db_id: int, copies: CopyGenerations, effective: CopyGenerations) -> set[int]:
    """The generations of those copies on active nodes that count."""
    best = latest(by_db[db_id] for by_db in effective.values() if db_id in by_db)
    return {
        by_db[db_id]
        for pnn, by_db in copies.items()
        if db_id in by_db and effective[pnn][db_id] == best and by_db[db_id] != INVALID_GENERATION
    }
