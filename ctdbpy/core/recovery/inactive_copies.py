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

from ctdbpy.core.recovery.generations import latest
from ctdbpy.wire.constants import INVALID_GENERATION

#: The longest wait for one step on a banned or stopped node, which may hang. The leader's lease lasts longer,
#: so the leader does not act on stale state.
LEFT_STEP_S: Final = 0.25

#: By node and database: the generation of that node's copy.
Copies = Mapping[int, Mapping[int, int]]


def that_count(left: Copies, copies: Copies, worth: Copies) -> dict[int, frozenset[int]]:
    """Which copies of banned or stopped nodes have to be merged: their databases by node.

    inactive: the copies of banned or stopped nodes. copies: the copies of active nodes.
    effective: the result of `Recovery._effective_generations` for `copies`.

    If no active node has a valid copy, none of these counts either: nothing tells whether another node, which
    is gone now, continued without them.
    """
    found: dict[int, set[int]] = {}
    for db_id in {db_id for of_node in left.values() for db_id in of_node}:
        current = _current(db_id, copies, worth)
        for pnn, of_node in left.items():
            if of_node.get(db_id) in current:
                found.setdefault(pnn, set()).add(db_id)
    return {pnn: frozenset(db_ids) for pnn, db_ids in found.items()}


def _current(db_id: int, copies: Copies, worth: Copies) -> set[int]:
    """The generations of those copies on active nodes that count."""
    best = latest(of_node[db_id] for of_node in worth.values() if db_id in of_node)
    return {
        of_node[db_id]
        for pnn, of_node in copies.items()
        if db_id in of_node and worth[pnn][db_id] == best and of_node[db_id] != INVALID_GENERATION
    }
