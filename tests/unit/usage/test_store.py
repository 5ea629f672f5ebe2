# SPDX-License-Identifier: GPL-3.0-or-later
"""The file in which a node keeps its samples."""

from __future__ import annotations

import random

import pytest

from ctdbpy.usage import store
from ctdbpy.usage.samples import MINUTES_KEPT, Sample

NOW = 30_000_000


def sample(minute):
    return Sample(minute, 60_000, minute, 0, 3, 10, 100, 0, 0)


def test_the_file_keeps_its_size_and_only_the_last_week(tmp_path):
    path = tmp_path / "lasting" / "samples"
    minutes = [NOW - MINUTES_KEPT - 1, NOW - MINUTES_KEPT, NOW - MINUTES_KEPT + 1, NOW]
    for minute in minutes:
        store.add(path, sample(minute))
        assert path.stat().st_size == store.FILE_BYTES
    assert store.read(path, NOW, 10**12) == [sample(each) for each in minutes[2:]]
    assert store.read(path, NOW, 60) == [sample(NOW)]


def test_unknown_values_stay_unknown_and_huge_ones_fit(tmp_path):
    store.add(tmp_path / "samples", Sample(NOW, 5, shared_size_bytes=2**76))
    assert store.read(tmp_path / "samples", NOW, 1) == [Sample(NOW, 5, shared_size_bytes=2**63 - 1)]


def test_a_sample_of_a_clock_that_was_ahead_is_not_shown(tmp_path):
    store.add(tmp_path / "samples", sample(NOW + 90))
    assert store.read(tmp_path / "samples", NOW, MINUTES_KEPT) == []


def test_a_restart_within_a_minute_loses_no_bytes(tmp_path):
    store.add(tmp_path / "samples", Sample(NOW, 20_000, 100, 1, clients=0))
    store.add(tmp_path / "samples", Sample(NOW, 30_000, 50, 2, clients=4))
    assert store.read(tmp_path / "samples", NOW, 1) == [Sample(NOW, 50_000, 150, 3, clients=4)]


@pytest.mark.parametrize("size", [0, 7, store.FILE_BYTES, 2 * store.FILE_BYTES])
@pytest.mark.parametrize("fill", [bytes, random.Random(1).randbytes], ids=["zeros", "noise"])
def test_a_damaged_file_starts_again(tmp_path, size, fill):
    path = tmp_path / "samples"
    path.write_bytes(fill(size))
    assert store.read(path, NOW, MINUTES_KEPT) == []
    store.add(path, sample(NOW))
    assert store.read(path, NOW, MINUTES_KEPT) == [sample(NOW)]
    assert path.stat().st_size == store.FILE_BYTES


def test_a_torn_write_costs_one_sample(tmp_path):
    path = tmp_path / "samples"
    store.add(path, sample(NOW - 1))
    before = path.read_bytes()
    store.add(path, sample(NOW))
    after = path.read_bytes()
    middle = next(at for at in range(len(after)) if before[at] != after[at]) + 20
    path.write_bytes(after[:middle] + before[middle:])
    assert store.read(path, NOW, 2) == [sample(NOW - 1)]
