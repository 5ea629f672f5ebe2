# SPDX-License-Identifier: GPL-3.0-or-later
"""Finds two holders of one lock at the same time, from the clocks of their nodes. Needs no shared data."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from ctdbpy.admin.qualify.pool import ClockOffset


@dataclass(frozen=True, slots=True)
class Overlap:
    """How many of all turns began while another holder had the lock, and the two agents of the first case."""

    count: int
    turns: int
    agents: tuple[int, int]


def find_overlap(
    turns: Sequence[Mapping[str, Sequence[float]]], clocks: Sequence[ClockOffset]
) -> Overlap | None:
    """Compare the turns of all agents. A turn is one hold of the lock. `clocks` is in the same order.

    Turns count as overlapping only if they do so beyond the uncertainty of the clocks.
    """
    held = sorted(
        (begin - clock.ahead_s, end - clock.ahead_s, clock.error_s, number)
        for number, (each, clock) in enumerate(zip(turns, clocks, strict=True))
        for begin, end in zip(each["begins"], each["ends"], strict=True)
    )
    count, first = 0, (0, 0)
    last_end_s, last_error_s, last_agent = float("-inf"), 0.0, -1
    for begin_s, end_s, error_s, number in held:
        if number != last_agent and begin_s + error_s < last_end_s - last_error_s:
            first = first if count else (last_agent, number)
            count += 1
        if end_s > last_end_s:
            last_end_s, last_error_s, last_agent = end_s, error_s, number
    return Overlap(count, len(held), first) if count else None
