# SPDX-License-Identifier: GPL-3.0-or-later
"""A daemon reports the files that its next start would miss, and writes them back on request."""

from __future__ import annotations

import asyncio
import shutil
import stat

import pytest

from ctdbpy.conditions import codes
from ctdbpy.core import effects
from ctdbpy.core.quorum import Quorum, QuorumConfig, QuorumRule
from ctdbpy.daemon.files.history_file import HistoryFile
from ctdbpy.daemon.files.pending_fences import PendingFencesFile
from ctdbpy.daemon.files.quorum_file import QuorumFile
from ctdbpy.daemon.files.start_files import ArbiterKeyFile, StartFiles, optional_file
from ctdbpy.wire.cluster_keys import ClusterKey, keys_text

CONFIG = QuorumConfig(3, QuorumRule(Quorum.MAJORITY, (0, 1, 2)))
OLD, NEW = (keys_text((ClusterKey(f"0000001{number}", bytes([number]) * 32),)) for number in (1, 2))

damages = pytest.mark.parametrize(
    "damage",
    [lambda path: path.unlink(), lambda path: shutil.rmtree(path.parent), lambda path: put(path, "nonsense")],
    ids=["gone", "without its directory", "damaged"],
)


def put(path, text):
    path.parent.mkdir(mode=0o700, exist_ok=True)
    path.unlink(missing_ok=True)
    path.write_text(text)
    path.chmod(0o400)


@damages
@pytest.mark.parametrize("is_from_earlier_run", [False, True])
def test_the_quorum_and_the_history_are_restored_as_they_were(tmp_path, damage, is_from_earlier_run):
    def open_files():
        return QuorumFile(tmp_path / "state", 1, "10.0.0.2"), HistoryFile(tmp_path / "persistent", 1)

    quorum, history = open_files()
    for each in (quorum, history):
        each.path.parent.mkdir()
        each.read()
        assert each.file.check() is None  # A new node has none.
    quorum.write(CONFIG.text)
    history.write(effects.StoreHistory(1, "roster 1\n"))
    if is_from_earlier_run:
        quorum, history = open_files()
        assert quorum.read() == CONFIG and history.read()
    for each in (quorum, history):
        before = each.path.read_bytes()
        assert each.file.check() is None and not each.file.restore()
        damage(each.path)
        assert each.file.check().code == codes.START_FILE_DAMAGED
        assert each.file.restore()
        assert each.path.read_bytes() == before and each.file.check() is None


@damages
def test_pending_fences_are_restored(tmp_path, damage):
    fences = PendingFencesFile(tmp_path / "state", 1)
    fences.path.parent.mkdir()
    fences.write("0\n")
    damage(fences.path)
    assert fences.file.restore() and fences.read() == "0\n"


def test_a_quorum_that_could_not_be_written_is_reported(tmp_path):
    quorum = QuorumFile(tmp_path / "state", 1, "10.0.0.2")
    assert quorum.write(CONFIG.text)
    assert quorum.file.check().code == codes.START_FILE_DAMAGED
    assert quorum.file.restore() and quorum.read() == CONFIG


@damages
def test_the_last_usable_arbiter_key_is_restored(tmp_path, damage):
    file = ArbiterKeyFile(tmp_path / "secrets/arbiter.key", lambda: True)
    for text in (OLD, NEW):
        put(file.path, text)
        assert file.check() is None
    damage(file.path)
    assert "restore-files" in file.check().repair
    assert file.restore()
    assert file.path.read_text() == NEW
    assert [stat.S_IMODE(each.stat().st_mode) for each in (file.path, file.path.parent)] == [0o400, 0o700]


def test_a_node_that_never_had_the_key_is_sent_to_the_arbiter(tmp_path):
    file = ArbiterKeyFile(tmp_path / "arbiter.key", lambda: True)
    assert "/etc/ctdbpy-arbiter" in file.check().repair
    assert not file.restore()


def test_the_key_of_a_removed_arbiter_is_not_missed(tmp_path):
    arbiters = ["10.0.0.3"]
    file = ArbiterKeyFile(tmp_path / "arbiter.key", lambda: bool(arbiters))
    put(file.path, OLD)
    assert file.check() is None
    arbiters.clear()
    file.path.unlink()
    assert file.check() is None and not file.restore()


def test_a_warning_lasts_as_long_as_its_cause_and_a_failed_restore_is_named(tmp_path):
    marker, reported = optional_file(tmp_path / "etc/formed"), []
    files = StartFiles([marker], lambda event: reported.append(event.condition))

    async def story():
        await files.check()
        put(marker.path, "")
        await files.check()
        assert reported == []
        shutil.rmtree(marker.path.parent)
        marker.path.parent.touch()
        await files.check()
        assert await files.restore() == ([], [f"cannot write '{marker.path}': File exists"])
        marker.path.parent.unlink()
        assert await files.restore() == ([marker.path], [])

    asyncio.run(story())
    assert [each and each.code for each in reported] == [codes.START_FILE_DAMAGED, None]
