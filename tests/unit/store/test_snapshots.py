# SPDX-License-Identifier: GPL-3.0-or-later
"""A copy of a persistent database holds one committed state, never parts of several."""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from ctdbpy.client.backups import read_backup, read_buffers, write_backup
from ctdbpy.client.databases import Database, read_all
from ctdbpy.store.tdb import Tdb
from ctdbpy.store.workers import jobs
from ctdbpy.waiting import attempts
from ctdbpy.wire.constants import DbFlag
from ctdbpy.wire.records import RecBuffer, RecData, RecordHeader
from tests.unit.store.conftest import PERSISTENT, WorkerProcess

DB_ID = 0x1234
KEYS = [b"record %d" % number for number in range(10)]
STATES_MIN = 20

# Commits as the daemon's workers do: each transaction sets ten records to the same number.
COMMIT = f"""
import os, sys
from ctdbpy.store.bulk import update_records
from ctdbpy.store.tdb import Tdb
from ctdbpy.wire.records import RecBuffer, RecData, RecordHeader

with Tdb.open(sys.argv[1], flags={PERSISTENT}, open_flags=os.O_RDWR) as tdb:
    number = 0
    while os.getppid() == int(sys.argv[2]):
        number += 1
        header = RecordHeader(number)
        records = tuple(RecData.of(key, header, b"%d" % number) for key in {KEYS!r})
        update_records(tdb, RecBuffer({DB_ID}, records).pack(), db_id={DB_ID})
        if number == 1:
            print("committed", flush=True)
"""


@pytest.fixture
def changing(tmp_path: Path) -> Iterator[Tdb]:
    """A persistent database to which another process commits all the time."""
    with Tdb.open(tmp_path / "p.tdb.0", hash_size=1009, flags=PERSISTENT) as tdb:
        command = [sys.executable, "-c", COMMIT, tdb.path, str(os.getpid())]
        with subprocess.Popen(command, stdout=subprocess.PIPE) as commits:
            try:
                assert commits.stdout is not None
                assert commits.stdout.readline() == b"committed\n"
                yield tdb
                assert commits.poll() is None
            finally:
                commits.kill()


def _see_many_states(read: Callable[[], list[RecData]]) -> None:
    """Read until many commits were seen. Each copy must hold exactly one of them."""
    seen: set[bytes] = set()
    # On a busy machine, a reader without a pause can keep the writer from its lock.
    for _ in attempts(0.001):
        if len(seen) >= STATES_MIN:
            return
        records = read()
        assert sorted(each.key for each in records) == KEYS
        values = {each.value for each in records}
        assert len(values) == 1, f"one copy has records of the commits {sorted(values)}"
        seen |= values


def test_a_backup_is_one_committed_state(changing: Tdb, tmp_path: Path) -> None:
    path = str(tmp_path / "backup")

    def back_up() -> list[RecData]:
        write_backup(path, "p.tdb", DbFlag.PERSISTENT, DB_ID, changing)
        return [record for buffer in read_buffers(read_backup(path)) for record in buffer.records]

    _see_many_states(back_up)


def test_a_traverse_of_a_worker_is_one_committed_state(changing: Tdb, worker: WorkerProcess) -> None:
    database = jobs.JobDatabase(changing.path, changing.flags, DB_ID, is_volatile=False)

    def traverse() -> list[RecData]:
        # One record a chunk: between chunks there is time for commits.
        parts, end = worker.run(database, jobs.Traverse(7, limit=1))
        assert (end.status, end.count) == (0, len(KEYS))
        return [RecData.unpack(part) for part in parts]

    _see_many_states(traverse)


def test_a_tool_that_reads_the_file_sees_one_committed_state(changing: Tdb) -> None:
    database = Database(DB_ID, "p.tdb", DbFlag.PERSISTENT)
    _see_many_states(lambda: list(read_all(database, changing)))


def test_commits_continue_while_a_copy_is_written(tmp_path: Path, worker: WorkerProcess) -> None:
    """Commits wait only for the copy into memory. The disk or the reader may be slow."""
    with Tdb.open(tmp_path / "p.tdb.0", hash_size=1009, flags=PERSISTENT) as tdb:
        for number in range(3000):
            tdb.store(b"%d" % number, RecordHeader(1).pack() + bytes(100))
        database = jobs.JobDatabase(tdb.path, tdb.flags, DB_ID, is_volatile=False)
        update = jobs.Update(RecBuffer(DB_ID, (RecData.of(b"new", RecordHeader(1), b"v"),)).pack(), 0)
        answers: list[int] = []

        def commit(_records: int) -> None:
            if not answers:
                answers.append(worker.run(database, update)[1].status)

        written = write_backup(
            str(tmp_path / "backup"), "p.tdb", DbFlag.PERSISTENT, DB_ID, tdb, on_progress=commit
        )
        assert answers == [0]
        assert written.records == 3000
        assert tdb.exists(b"new")
