# SPDX-License-Identifier: GPL-3.0-or-later
"""If the disk is the cause of a database's error, the error names it."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from ctdbpy.errors import StoreError
from ctdbpy.store.databases import DatabaseKind, open_database
from ctdbpy.store.disk_errors import describe_disk_error

_MIB = 1 << 20
_ERROR = StoreError("cannot commit: TDB_ERR_NOEXIST")


def _disk(monkeypatch: pytest.MonkeyPatch, free: int, flags: int = 0) -> None:
    found = os.statvfs_result((4096, 4096, 1000, free // 4096, free // 4096, 100, 50, 50, flags, 255))
    monkeypatch.setattr(os, "statvfs", lambda _path: found)


def test_without_room_on_disk_no_file_is_created(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    _disk(monkeypatch, _MIB)
    with pytest.raises(StoreError, match=r"no space left on .* \(1.0 MiB free, 4.2 MiB needed\)"):
        open_database(tmp_path, "locking.tdb", 0, DatabaseKind.VOLATILE)
    assert not any(tmp_path.iterdir())


def test_blocks_that_ext4_gives_to_no_program_are_not_free(monkeypatch: pytest.MonkeyPatch) -> None:
    full = os.statvfs_result((4096, 4096, 1 << 21, 8192, 0, 100, 50, 50, 0, 255))
    monkeypatch.setattr(os, "statvfs", lambda _path: full)
    assert describe_disk_error(_ERROR, "/var/locking.tdb.0") == "no space left on /var (0.0 MiB free)"


@pytest.mark.parametrize(
    ("free", "flags", "text"),
    [
        (_MIB // 2, 0, "no space left on {} (0.5 MiB free)"),
        (3 * _MIB, 0, "no space left on {} (3.0 MiB free): cannot commit: TDB_ERR_NOEXIST"),
        (50 * _MIB, 0, "cannot commit: TDB_ERR_NOEXIST"),
        (50 * _MIB, os.ST_RDONLY, "{} is mounted read-only"),
    ],
)
def test_an_error_names_the_disk_if_that_is_the_cause(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path, free: int, flags: int, text: str
) -> None:
    database = tmp_path / "locking.tdb.0"
    database.write_bytes(bytes(2 * _MIB))
    _disk(monkeypatch, free, flags)
    assert describe_disk_error(_ERROR, str(database)) == text.format(tmp_path)
