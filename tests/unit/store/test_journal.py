# SPDX-License-Identifier: GPL-3.0-or-later
"""A database with a journal keeps every acknowledged commit, whatever a power loss leaves of its TDB file."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from ctdbpy.errors import StoreError
from ctdbpy.store import bulk, journal
from ctdbpy.store.databases import CorruptDatabase, DatabaseKind, open_database
from ctdbpy.store.tdb import NOSYNC
from ctdbpy.store.workers import jobs
from ctdbpy.store.workers.job_runner import JobRunner
from ctdbpy.wire.records import RecBuffer, RecData, RecordHeader


class Handles:
    def __init__(self, directory):
        self._directory = directory
        self.open()
        self.file, self.journal = Path(self.tdb.path), Path(journal.path_of(self.tdb.path))

    def open(self):
        self.tdb = open_database(self._directory, "h.tdb", 0, DatabaseKind.PERSISTENT, hash_size=7)
        self.session = JobRunner(self.tdb, jobs.JobDatabase(self.tdb.path, 0, 1, is_volatile=False))
        return {key: record[RecordHeader.SIZE :] for key, record in self.tdb.traverse()}

    def commit(self, key, value, rsn=1, kind=jobs.HandlesUpdate):
        list(self.session.perform(kind(RecBuffer(1, (RecData.of(key, RecordHeader(rsn), value),)).pack(), 0)))

    def lose_power(self):
        self.tdb.close()
        self.file.write_bytes(b"torn")


@pytest.fixture
def handles(tmp_path):
    made = Handles(tmp_path)
    made.commit(b"old", b"synced", kind=jobs.Update)
    made.commit(b"new", b"journaled")
    yield made
    made.tdb.close()


BOTH = {b"old": b"synced", b"new": b"journaled"}


def test_a_torn_file_is_rebuilt_without_deleted_records_and_refused_commits(handles):
    with pytest.raises(bulk.RecordRefused):
        handles.commit(b"new", b"stale")
    handles.commit(b"old", b"", rsn=2)
    handles.lose_power()
    assert handles.open() == {b"new": b"journaled"}
    assert list(handles.file.parent.iterdir()) == [handles.file]


@pytest.mark.parametrize("kept", [0, 3, 8, 30])
@pytest.mark.parametrize("zeros", [0, 100])
def test_a_torn_last_commit_is_left_out(handles, kept, zeros):
    size = handles.journal.stat().st_size
    handles.commit(b"last", b"never acknowledged")
    handles.lose_power()
    handles.journal.write_bytes(handles.journal.read_bytes()[: size + kept] + bytes(zeros))
    assert handles.open() == BOTH


def test_a_commit_is_synced_before_it_is_in_the_file(handles, monkeypatch):
    seen = []
    monkeypatch.setattr(
        os, "fdatasync", lambda _file: seen.extend(map(Path.read_bytes, (handles.journal, handles.file)))
    )
    handles.commit(b"last", b"value")
    assert [b"value" in content for content in seen] == [True, False]


def test_the_journal_starts_again_instead_of_growing(handles, monkeypatch):
    monkeypatch.setattr(journal, "SLACK_BYTES", 0)
    for rsn in range(1, 401):
        handles.commit(b"k", b"%5000d" % rsn, rsn)
    assert handles.journal.stat().st_size < 2 * handles.tdb.map_size + 6000 < 400 * 5000
    handles.lose_power()
    assert handles.open() == BOTH | {b"k": b"%5000d" % 400}


@pytest.mark.parametrize("change", ["update", "recovery", "large file"])
def test_any_other_change_ends_the_journal_first(handles, monkeypatch, change):
    if change == "recovery":
        handles.session.mark_frozen()
        list(handles.session.perform(jobs.SimpleTask(jobs.TaskKind.BEGIN)))
    else:
        monkeypatch.setattr(journal, "FILE_BYTES_MAX", 0)
        handles.commit(b"k", b"v", kind=jobs.Update if change == "update" else jobs.HandlesUpdate)
    assert not handles.journal.exists() and not handles.tdb.flags & NOSYNC


def test_a_commit_whose_sync_has_failed_is_not_replayed(handles, monkeypatch):
    with monkeypatch.context() as patch, pytest.raises(StoreError):
        patch.setattr(os, "fdatasync", lambda _file: os.close(-1))
        handles.commit(b"k", b"failed")
    handles.commit(b"k", b"v")
    handles.lose_power()
    assert handles.open() == BOTH | {b"k": b"v"}


@pytest.mark.parametrize("damaged", [b"synced", b"journaled"])
def test_with_a_damaged_journal_the_file_is_put_aside(handles, damaged):
    handles.commit(b"last", b"v")
    handles.tdb.close()
    handles.journal.write_bytes(handles.journal.read_bytes().replace(damaged, damaged.upper()))
    with pytest.raises(CorruptDatabase, match="journal"):
        handles.open()
    assert handles.open() == {} and not handles.journal.exists()
