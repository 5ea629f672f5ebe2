# SPDX-License-Identifier: GPL-3.0-or-later
"""Each database file has disk space reserved for its next recovery."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from ctdbpy.store import reserves
from ctdbpy.store.databases import DatabaseKind, open_database
from ctdbpy.wire.constants import HANDLE_BACKUP_SUFFIX


def test_a_reserve_is_allocated_behind_the_end_and_grows_with_the_file(tmp_path: Path) -> None:
    with open_database(tmp_path, "secrets.tdb", 0, DatabaseKind.PERSISTENT) as tdb:
        for key in (b"first", b"second"):
            tdb.store(key, bytes(1 << 20))
            size = os.stat(tdb.path).st_size
            reserves.reserve_space(tdb)
            assert os.stat(tdb.path).st_size == size
            assert os.stat(tdb.path).st_blocks * 512 >= 3 * size
        tdb.check()


def test_reserves_do_not_take_the_last_space(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(reserves, "FREE_BYTES_MIN", 1 << 62)
    with open_database(tmp_path, "secrets.tdb", 0, DatabaseKind.PERSISTENT) as tdb:
        before = os.stat(tdb.path).st_blocks
        reserves.reserve_space(tdb)
        assert os.stat(tdb.path).st_blocks == before


@pytest.mark.parametrize("name", [f"locking{HANDLE_BACKUP_SUFFIX}", "group_mapping.tdb", "secrets.tdb"])
@pytest.mark.parametrize("records", [1, 100, 400, 2000])
def test_a_recovery_grows_a_file_only_into_its_reserve(tmp_path: Path, name: str, records: int) -> None:
    with open_database(tmp_path, name, 0, DatabaseKind.PERSISTENT) as tdb:
        keys = [b"%d" % number for number in range(records)]
        for key in keys:
            tdb.store(key, bytes(100))
        reserves.reserve_space(tdb)
        allocated = os.stat(tdb.path).st_blocks * 512
        with tdb.transaction():
            tdb.wipe_all()
            for key in keys:
                tdb.store(key, bytes(100))
        assert os.stat(tdb.path).st_size <= allocated
