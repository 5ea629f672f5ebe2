# SPDX-License-Identifier: GPL-3.0-or-later
"""A worker merges the copies of a frozen database, returns the result and stores it."""

from __future__ import annotations

import pytest

from ctdbpy.store.tdb import Tdb
from ctdbpy.store.workers import jobs
from ctdbpy.store.workers.job_runner import JobRunner, WrongState
from ctdbpy.store.workers.jobs import Gather, JobDatabase, Merge, SimpleTask, Spread, Task, TaskKind
from ctdbpy.wire.records import RecBuffer, RecData, RecordHeader

DB_ID = 7
PNN = 2


def session() -> JobRunner:
    """A session of a frozen database with two records."""
    made = JobRunner(Tdb.in_memory(16), JobDatabase("", 0, DB_ID, is_volatile=True))
    made.is_frozen = True
    made.tdb.store(b"mine", RecordHeader(5, PNN).pack() + b"here")
    made.tdb.store(b"both", RecordHeader(5, PNN).pack() + b"old")
    return made


def perform(at: JobRunner, task: Task) -> tuple[list[bytes], int]:
    work = at.perform(task)
    parts = []
    while True:
        try:
            parts.append(next(work))
        except StopIteration as end:
            return parts, jobs.JobReply(1, 0, True, end.value).count if end.value else 0


def theirs(*records: tuple[bytes, int, bytes]) -> bytes:
    packed = (RecData.of(key, RecordHeader(rsn, 0), value) for key, rsn, value in records)
    return RecBuffer(DB_ID, tuple(packed)).pack()


def test_merged_records_are_returned_and_stored() -> None:
    at = session()
    assert perform(at, Gather(PNN, with_own=True)) == ([], 2)
    assert perform(at, Merge(theirs((b"both", 6, b"new"), (b"theirs", 1, b"there")), 0)) == ([], 2)
    perform(at, SimpleTask(TaskKind.BEGIN))
    perform(at, SimpleTask(TaskKind.WIPE))
    parts, count = perform(at, Spread(PNN, (0, PNN), limit=64))
    assert (len(parts), count) == (3, 3)
    given = {each.key: each for part in parts for each in RecBuffer.unpack(part).records}
    values = {key: each.value for key, each in given.items()}
    assert values == {b"mine": b"here", b"both": b"new", b"theirs": b"there"}
    assert {each.header.dmaster for each in given.values()} == {PNN}
    stored = {key: RecData(0, key, data) for key, data in at.tdb.traverse()}
    assert {key: each.value for key, each in stored.items()} == values
    # The dmaster's own copy is the newest, as after upstream's recoveries.
    assert [stored[key].header.rsn - given[key].header.rsn for key in given] == [1, 1, 1]


def test_a_copy_that_does_not_count_is_left_out() -> None:
    at = session()
    assert perform(at, Gather(PNN, with_own=False)) == ([], 0)
    perform(at, SimpleTask(TaskKind.BEGIN))
    perform(at, SimpleTask(TaskKind.WIPE))
    assert perform(at, Spread(PNN, (PNN,))) == ([], 0)
    assert not list(at.tdb.traverse())


def test_a_cancelled_transaction_restores_the_old_copy() -> None:
    at = session()
    before = dict(at.tdb.traverse())
    perform(at, Gather(PNN, with_own=True))
    perform(at, SimpleTask(TaskKind.BEGIN))
    perform(at, SimpleTask(TaskKind.WIPE))
    perform(at, Spread(PNN, (PNN,)))
    at.thaw()
    assert dict(at.tdb.traverse()) == before


def test_without_a_merge_nothing_is_returned_or_stored() -> None:
    at = session()
    with pytest.raises(WrongState, match="no merge has begun"):
        perform(at, Merge(theirs(), 0))
    perform(at, Gather(PNN, with_own=True))
    with pytest.raises(WrongState, match="no transaction"):
        perform(at, Spread(PNN))
    perform(at, SimpleTask(TaskKind.BEGIN))
    perform(at, Spread(PNN))
    with pytest.raises(WrongState, match="no merge has begun"):
        perform(at, Spread(PNN))
    perform(at, Gather(PNN, with_own=True))
    at.thaw()
    with pytest.raises(WrongState, match="no merge has begun"):
        perform(at, Merge(theirs(), 0))
