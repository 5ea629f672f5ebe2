# SPDX-License-Identifier: GPL-3.0-or-later
"""The order of generations. Each recovery begins a later one than any map or copy that it knows.

Upstream draws generations at random. Here they also tell which of two copies of a database is newer: only
copies of the latest generation count. So a node brings no stale records back if others recovered without it.

Generations follow the wall clock in hundredths of a second. So a leader begins a later one even if it cannot
know the last one: after a restart of all nodes, or with a lock instead of a majority. If the clock is set
while the daemon runs, that does not change them. The numbers wrap around at 32 bits, and two of them can be
compared if they are less than 248 days apart. No copy of a volatile database is kept for that long.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from ctdbpy.wire.constants import INVALID_GENERATION

_MODULUS: Final = 1 << 32
_HALF: Final = 1 << 31


def is_later(one: int, other: int) -> bool:
    """Whether `one` is later than `other`. The numbers wrap around; INVALID_GENERATION is the earliest."""
    if INVALID_GENERATION in (one, other):
        return one != other and other == INVALID_GENERATION
    return one != other and (one - other) % _MODULUS < _HALF


def latest(generations: Iterable[int]) -> int:
    """The latest of these generations, INVALID_GENERATION if there are none."""
    last = INVALID_GENERATION
    for each in generations:
        if is_later(each, last):
            last = each
    return last


def next_generation(generation: int, wall_s: float, pnn: int, nodes: int) -> int:
    """The next generation: later than `generation`, and not before the wall clock.

    pnn: the leader that begins it. nodes: the number of nodes in the cluster.
    Each leader has its own numbers (`pnn` modulo `nodes`). Otherwise a leader that was cut off during a
    recovery, and the next leader, could begin the same generation for different maps.
    """
    clock = int(wall_s * 100) % _MODULUS
    candidate = clock if is_later(clock, generation) else (generation + 1) % _MODULUS
    while candidate % nodes != pnn % nodes or candidate <= INVALID_GENERATION:
        candidate = (candidate + 1) % _MODULUS
    return candidate
