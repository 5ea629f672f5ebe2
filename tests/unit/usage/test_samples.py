# SPDX-License-Identifier: GPL-3.0-or-later
"""How the samples of the nodes add up."""

from __future__ import annotations

import pytest

from ctdbpy.usage.samples import POINTS_MAX, Point, Sample, combine

NOW = 30_000_002


def sample(minute=NOW, read_per_s=0, clients=0, shared=(10, 100), local=(0, 0), duration_s=60):
    return Sample(minute, 1000 * duration_s, read_per_s * duration_s, 0, clients, *shared, *local)


def test_traffic_and_clients_add_up_but_a_shared_file_system_counts_once():
    nodes = [
        [sample(read_per_s=5, clients=1, local=(1, 20))],
        [sample(read_per_s=7, clients=2, local=(2, 20))],
    ]
    assert combine(nodes) == ([Point(NOW, 12, 0, 3, 13, 140)], 1)


@pytest.mark.parametrize(("minutes", "step"), [(1, 1), (300, 1), (301, 2), (1440, 5), (10_080, 34)])
def test_the_step_is_as_fine_as_the_number_of_points_allows(minutes, step):
    points, found = combine([[sample(each, 9) for each in range(NOW - minutes + 1, NOW + 1)]])
    assert found == step
    assert minutes // step <= len(points) <= POINTS_MAX + 1
    assert [each.minute for each in points] == sorted({each.minute for each in points})
    assert points[-1].minute == NOW
    assert {each.read_bytes_per_s for each in points} == {9}


def test_a_step_has_the_mean_rate_the_most_clients_and_the_last_known_space():
    step = [sample(NOW - 4, 30, 7, (1, 100)), sample(NOW - 3, 0, 2, (5, 100))]
    step.append(sample(NOW - 2, 0, 0, (None, None)))
    points, _ = combine([[sample(NOW - 1400), *step]])
    assert points[1:] == [Point(NOW - 2, 10, 0, 7, 5, 100)]


def test_a_minute_waits_for_a_node_that_lags_but_not_for_one_that_has_stopped():
    ahead = [sample(NOW - 1, 1), sample(NOW, 1)]
    points, _ = combine([ahead, [sample(NOW - 1, 2)], [sample(NOW - 9, 4)], []])
    assert [(each.minute, each.read_bytes_per_s) for each in points] == [(NOW - 9, 4), (NOW - 1, 3)]


def test_a_node_that_has_run_for_a_part_of_a_minute_adds_its_bytes_and_not_its_rate():
    (point,), _ = combine([[sample(read_per_s=10)], [sample(read_per_s=60, duration_s=1)]])
    assert point.read_bytes_per_s == 11


def test_what_is_unknown_is_not_zero():
    assert combine([[], []]) == ([], 1)
    assert combine([[Sample(NOW, 60_000)]])[0] == [Point(NOW, None, None, None, None, None)]
    assert combine([[sample(shared=(0, 0))]])[0][0].size_bytes is None


def test_one_node_that_reaches_the_shared_file_systems_is_enough():
    hung = sample(shared=(None, None), local=(None, None))
    assert combine([[hung], [sample()]])[0][0].size_bytes == 100
    assert combine([[hung], [sample(local=(1, 20))]])[0][0].size_bytes is None
    assert combine([[sample(local=(None, None))]])[0][0].size_bytes is None
