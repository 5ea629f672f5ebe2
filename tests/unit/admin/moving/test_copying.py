# SPDX-License-Identifier: GPL-3.0-or-later
"""A second copy with the real rsync also has the changes that rsync alone would miss."""

from __future__ import annotations

import mmap
import os

import pytest

from ctdbpy.admin.moving import copying, writers
from ctdbpy.errors import ClientError

pytestmark = pytest.mark.programs("rsync")

LONG_AGO = (1, 1)


@pytest.fixture
def tree(tmp_path):
    (tmp_path / "tree").mkdir()
    return tmp_path / "tree"


@pytest.fixture
def copy(tree):
    """Brings the copy up to date, and returns its path."""
    baseline, path = copying.Baseline(), tree.with_name("copy")

    def update():
        nonlocal baseline
        baseline = copying.discard_outdated(str(tree), str(path), baseline)
        copying.update(str(tree), str(path), 0, lambda _text: None)
        return path

    return update


def write(path, text):
    path.parent.mkdir(exist_ok=True)
    path.write_text(text)
    os.utime(path, LONG_AGO)


def test_a_write_that_keeps_the_size_and_the_time_is_copied(tree, copy):
    write(tree / "file", "old")
    copy()
    write(tree / "file", "new")
    assert (copy() / "file").read_text() == "new"


def test_directories_that_change_places_are_copied_again_and_other_files_are_not(tree, copy, monkeypatch):
    monkeypatch.setattr(copying, "CLOCK_MARGIN_S", 0)
    for name in "abc":
        write(tree / name / "file", name)
    (copy() / "c/file").write_text("x")
    os.utime(tree.with_name("copy") / "c/file", LONG_AGO)
    for old, new in ("ax", "ba", "xb"):
        (tree / old).rename(tree / new)
    assert [(copy() / name / "file").read_text() for name in "abc"] == ["b", "a", "x"]


def test_no_file_is_deleted_through_a_link_that_a_client_had_made(tree, copy, tmp_path):
    write(tmp_path / "etc/passwd", "root")
    (tree / "folder").symlink_to(tmp_path / "etc")
    path = copy()
    (tree / "folder").unlink()
    write(tree / "folder/passwd", "mine")
    known = copying.Baseline(1, {str(tree / "folder"): (tree / "folder").stat().st_ino})
    copying.discard_outdated(str(tree), str(path), known)
    assert (copy() / "folder/passwd").read_text() == "mine"
    assert (tmp_path / "etc/passwd").read_text() == "root"


def test_a_copy_that_fails_names_the_reason(tree, tmp_path):
    with pytest.raises(ClientError, match="No such file or directory"):
        copying.update(str(tree), str(tmp_path / "no/parent"), 0, lambda _text: None)


def test_only_a_process_that_can_write_counts_as_a_writer(tree):
    write(tree / "file", "data")
    with (tree / "file").open():
        assert not writers.find_writer([str(tree)])
    with (tree / "file").open("r+b") as file, mmap.mmap(file.fileno(), 0):
        assert f"process {os.getpid()}" in writers.find_writer([str(tree)])
        assert not writers.find_writer([f"{tree}/fi"])
