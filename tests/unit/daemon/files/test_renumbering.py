# SPDX-License-Identifier: GPL-3.0-or-later
"""A host takes the files of its earlier number along, and only its own."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from ctdbpy.config.paths import Paths
from ctdbpy.daemon.files.quorum_file import QuorumFile
from ctdbpy.daemon.files.renumbering import follow_number
from ctdbpy.errors import HostError
from ctdbpy.store.kept_copies import kept_copies

OWN = "10.0.0.1"
ADDRESSES = {0: "10.0.0.9", 1: OWN, 2: "10.0.0.2"}


@pytest.fixture
def paths(tmp_path):
    """A host that has run ctdbd as node 0."""
    found = Paths.from_environment({"CTDB_TEST_MODE": "1", "CTDB_BASE": str(tmp_path)})
    for directory in (found.persistent, found.state, found.var / "scripts"):
        directory.mkdir(parents=True)
    for name in ("passdb.tdb.0", "secrets.tdb.0", ".secrets.tdb.0.journal"):
        (found.persistent / name).write_text(name)
    (found.state / "persistent_health.tdb.0").touch()
    (found.var / "scripts/my-pnn").write_text("0\n")
    return found


def names(directory):
    return sorted(each.name for each in directory.iterdir())


@pytest.mark.parametrize("stored", [None, OWN, "10.9.9.9"], ids=["ctdbd", "same address", "other address"])
def test_the_databases_follow_the_number_and_the_old_quorum_does_not(paths, stored):
    if stored:
        QuorumFile(paths.state, 0, stored).write("3 majority 0-2")
    (paths.persistent / ".history.0").write_text("roster 8 2 0-2\ngeneration 7\ndatabase 00 passdb.tdb\n")
    for _start in range(2):
        assert not follow_number(paths, 1, ADDRESSES)
        assert names(paths.persistent) == [
            ".history.1",
            ".secrets.tdb.1.journal",
            "passdb.tdb.1",
            "secrets.tdb.1",
        ]
        history = (paths.persistent / ".history.1").read_text()
        assert history == f"database 00 passdb.tdb\nrenumbered 0 {3 if stored else 0}\n"
        assert names(paths.state) == ["persistent_health.tdb.1"]
        assert not names(paths.var / "scripts")


def test_a_clone_of_another_nodes_disk_is_left_alone(paths):
    QuorumFile(paths.state, 0, ADDRESSES[0]).write("3 majority 0-2")
    assert follow_number(paths, 1, ADDRESSES)
    assert "passdb.tdb.0" in names(paths.persistent) and "quorum.0" in names(paths.state)


def test_what_sambacc_has_converted_for_node_0_is_left_alone(paths):
    (paths.state / "persistent_health.tdb.0").unlink()
    assert follow_number(paths, 1, ADDRESSES)
    assert "passdb.tdb.0" in names(paths.persistent)


@pytest.mark.parametrize(("age_s", "content", "kept"), [(100, "passdb.tdb.0", 1), (-100, "present", 0)])
def test_of_two_numbers_the_one_that_was_used_last_counts(paths, age_s, content, kept):
    present = paths.persistent / "passdb.tdb.1"
    present.write_text("present")
    os.utime(present, (0, present.stat().st_mtime - age_s))
    follow_number(paths, 1, ADDRESSES)
    assert present.read_text() == content
    assert [each.read_text() for each in kept_copies(paths.persistent)] == ["present"] * kept


def test_the_next_start_finishes_a_move_that_was_interrupted(paths, monkeypatch):
    rename = Path.rename

    def failing(source, target):
        if source.name == "secrets.tdb.0":
            raise OSError(5, "Input/output error", str(source))
        return rename(source, target)

    with monkeypatch.context() as patch:
        patch.setattr(Path, "rename", failing)
        with pytest.raises(HostError, match="Input/output error"):
            follow_number(paths, 1, ADDRESSES)
    assert not follow_number(paths, 1, ADDRESSES)
    for name in ("passdb.tdb", "secrets.tdb"):
        assert (paths.persistent / f"{name}.1").read_text() == f"{name}.0"
