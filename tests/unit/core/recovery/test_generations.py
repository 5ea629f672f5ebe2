# SPDX-License-Identifier: GPL-3.0-or-later
"""The order of generations."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from ctdbpy.core.recovery.generations import is_later, latest, next_generation
from ctdbpy.wire.constants import INVALID_GENERATION

numbers = st.integers(0, 0xFFFFFFFF)
moments = st.floats(1.6e9, 6e9)


@given(numbers, moments, st.integers(0, 63))
def test_the_next_generation_is_later_and_valid(generation: int, wall_s: float, pnn: int) -> None:
    following_one = next_generation(generation, wall_s, pnn, 64)
    assert is_later(following_one, generation)
    assert 1 < following_one <= 0xFFFFFFFF


@given(numbers, numbers, moments, moments)
def test_two_leaders_never_choose_the_same(one: int, other: int, wall_s: float, later_s: float) -> None:
    assert next_generation(one, wall_s, 0, 3) != next_generation(other, later_s, 1, 3)


def test_a_cluster_without_any_record_of_its_generation_starts_later_than_before() -> None:
    before = next_generation(INVALID_GENERATION, 1_800_000_000, 2, 3)
    assert is_later(next_generation(INVALID_GENERATION, 1_800_000_060, 0, 3), before)
    # A clock that was set back does no harm as long as one node remembers the generation.
    assert is_later(next_generation(before, 1_000_000_000, 0, 3), before)


def test_recoveries_within_a_second_have_different_generations() -> None:
    first = next_generation(INVALID_GENERATION, 1_800_000_000, 0, 3)
    assert is_later(next_generation(first, 1_800_000_000, 0, 3), first)


@given(st.lists(numbers.filter(lambda number: number < 1 << 30), min_size=1))
def test_the_latest_of_several(generations: list[int]) -> None:
    valid = [each for each in generations if each != INVALID_GENERATION]
    assert latest(generations) == max(valid, default=INVALID_GENERATION)


def test_generations_wrap_around() -> None:
    assert is_later(5, 0xFFFFFFF0)
    assert not is_later(0xFFFFFFF0, 5)
    assert is_later(0xFFFFFFF0, INVALID_GENERATION)
    assert latest([]) == INVALID_GENERATION
