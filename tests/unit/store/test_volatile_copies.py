# SPDX-License-Identifier: GPL-3.0-or-later
"""Copies of damaged volatile databases give way when space is short."""

from __future__ import annotations

import os

import pytest

from ctdbpy.store import volatile_copies

COPIES = ["locking.tdb.0.20260101.120000.corrupt", "brlock.tdb.0.20260102.120000.123456789.corrupt"]
OTHERS = ["locking.tdb.0", "passdb.tdb.0.corrupted.20250101120000.0Z", "a.tdb.0.diverged.20250101120000.0Z"]


@pytest.mark.parametrize("lacking", [0, 1, 9])
def test_only_as_many_copies_go_as_needed_and_never_a_persistent_one(tmp_path, monkeypatch, lacking):
    for name in COPIES + OTHERS:
        (tmp_path / name).touch()

    def free_bytes(directory):
        deleted = len(COPIES + OTHERS) - len(os.listdir(directory))
        return 1 << 40 if deleted >= lacking else 0

    monkeypatch.setattr(volatile_copies, "free_bytes", free_bytes)
    assert len(volatile_copies.free_space(tmp_path)) == len(COPIES[:lacking])
    assert sorted(os.listdir(tmp_path)) == sorted(COPIES[lacking:] + OTHERS)
