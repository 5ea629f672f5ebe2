# SPDX-License-Identifier: GPL-3.0-or-later
"""When a traverse makes room for clients."""

from __future__ import annotations

from ctdbpy.daemon.databases.traverse_throttle import UNTHROTTLED_PARTS, TraverseThrottle


def rests(calls_per_s: int) -> list[int]:
    """The parts after which a traverse rests, at ten parts a second and a time limit of 20 s."""
    pace = TraverseThrottle(0.0, 500, 20)
    return [part for part in range(1, 200) if pace.should_delay(part / 10, 500 + calls_per_s * part // 10)]


def test_a_traverse_of_a_quiet_node_never_rests() -> None:
    assert rests(100) == []


def test_a_traverse_of_a_busy_node_rests_neither_at_first_nor_near_its_time_limit() -> None:
    assert rests(50_000) == list(range(UNTHROTTLED_PARTS + 1, 120))


def test_a_traverse_rests_for_clients_that_it_has_slowed_down() -> None:
    assert rests(1000) == rests(50_000)


def test_a_traverse_goes_on_at_full_speed_soon_after_the_clients_have_ended() -> None:
    pace = TraverseThrottle(0.0, 0, 20)
    rested = [part for part in range(1, 100) if pace.should_delay(part / 10, 5000 * min(part, 20))]
    assert 20 <= rested[-1] <= 26
