# SPDX-License-Identifier: GPL-3.0-or-later
"""Two holders of one lock at the same time are found from the clocks of their nodes."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from ctdbpy.admin.qualify.checks.lock_overlap import find_overlap
from ctdbpy.admin.qualify.pool import ClockOffset

EXACT = ClockOffset(0.0, 0.0)


def turns(*held: tuple[float, float]) -> dict[str, list[float]]:
    return {"begins": [begin for begin, _end in held], "ends": [end for _begin, end in held]}


def test_turns_that_follow_each_other_are_no_meeting() -> None:
    assert find_overlap([turns((0, 1), (2, 3)), turns((1, 2), (3, 4))], [EXACT, EXACT]) is None


def test_two_holders_at_once_are_counted_and_named() -> None:
    found = find_overlap([turns((0, 1), (5, 6)), turns((2, 3)), turns((0.5, 0.7), (5.5, 7))], [EXACT] * 3)
    assert found is not None
    assert (found.count, found.turns, found.agents) == (2, 5, (0, 2))


def test_clocks_are_compared_before_turns_are() -> None:
    ahead = ClockOffset(100.0, 0.0)
    assert find_overlap([turns((0, 1)), turns((101, 102))], [EXACT, ahead]) is None
    assert find_overlap([turns((0, 1)), turns((100.5, 102))], [EXACT, ahead]) is not None


def test_an_overlap_within_the_uncertainty_of_the_clocks_does_not_count() -> None:
    vague = ClockOffset(0.0, 0.1)
    assert find_overlap([turns((0, 1)), turns((0.9, 2))], [vague, vague]) is None
    assert find_overlap([turns((0, 1)), turns((0.7, 2))], [vague, vague]) is not None


@given(st.lists(st.tuples(st.integers(0, 3), st.floats(0.001, 1)), min_size=1, max_size=50))
def test_holders_in_turn_never_meet(order: list[tuple[int, float]]) -> None:
    held: list[list[tuple[float, float]]] = [[] for _ in range(4)]
    now = 0.0
    for hand, length in order:
        held[hand].append((now, now + length))
        now += length
    assert find_overlap([turns(*each) for each in held], [EXACT] * 4) is None
