# SPDX-License-Identifier: GPL-3.0-or-later
"""A file gets its name only when its data is on disk. When the call returns, the name is on disk, too."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from ctdbpy.host.files.atomic import rename_durably, replace_file


def test_data_then_name_then_directory_reach_the_disk(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    path, happened = tmp_path / "file", []
    path.write_text("old")
    sync = os.fsync

    def note(descriptor: int) -> None:
        synced = Path(os.readlink(f"/proc/self/fd/{descriptor}"))
        happened.append((synced.is_dir(), path.read_text()))
        sync(descriptor)

    monkeypatch.setattr(os, "fsync", note)
    replace_file(path, b"new", 0o640)
    assert happened == [(False, "old"), (True, "new")]
    assert path.stat().st_mode & 0o777 == 0o640
    assert list(tmp_path.iterdir()) == [path]


def test_a_file_that_cannot_be_written_leaves_the_old_one(tmp_path: Path) -> None:
    path = tmp_path / "file"
    path.write_text("old")
    with pytest.raises(FileNotFoundError):
        rename_durably(tmp_path / "missing", path)
    assert path.read_text() == "old"
