# SPDX-License-Identifier: GPL-3.0-or-later
"""A running arbiter keeps its records on its disk."""

from __future__ import annotations

import shutil

import pytest

from ctdbpy.arbiter.clusters import ClusterFiles
from ctdbpy.core.arbitration.voter import VoterRecord
from ctdbpy.wire.cluster_keys import ClusterKey

KEY = ClusterKey("0000000a", bytes(32))
RECORD = VoterRecord(7, frozenset({0, 1}), 1, frozenset({1}), is_enrolled=True)


def restarted(files):
    return ClusterFiles(files.keys, files.state)


@pytest.fixture(params=["written", "read"])
def files(tmp_path, request):
    files = ClusterFiles(tmp_path / "keys", tmp_path / "state")
    files.add(KEY)
    files.write_record(KEY.id, RECORD)
    if request.param == "read":
        files = restarted(files)
        files.read_record(KEY.id)
    return files


@pytest.mark.parametrize(
    "damage",
    [lambda path: shutil.rmtree(path.parent), lambda path: path.write_text("nonsense")],
    ids=["gone", "damaged"],
)
def test_the_rehearsal_writes_a_lost_record_again(files, damage):
    damage(files.state / KEY.id)
    files.try_write()
    assert restarted(files).read_record(KEY.id) == RECORD


def test_the_rehearsal_leaves_a_sound_record_and_a_removed_cluster_alone(files):
    path = files.state / KEY.id
    inode = path.stat().st_ino
    files.try_write()
    assert path.stat().st_ino == inode
    restarted(files).remove(KEY.id)
    files.try_write()
    assert not path.exists()
