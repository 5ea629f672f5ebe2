# SPDX-License-Identifier: GPL-3.0-or-later
"""The jobs of a directory rebuild, on real files."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from ctdbpy.errors import ProtocolError, StoreError
from ctdbpy.store import reserves
from ctdbpy.store.directory import Directory, read_records
from ctdbpy.store.tdb import Tdb
from ctdbpy.store.workers.job_runner import CHANGES_IN_PLACE_MAX, JobRunner
from ctdbpy.store.workers.jobs import DirectoryTask, JobDatabase, SimpleTask, TaskKind
from ctdbpy.wire.constants import RecordFlag
from ctdbpy.wire.directory import Batches, DirectoryPlan
from ctdbpy.wire.records import RecordHeader

#: Node 0 is the only lmaster, node 2 is stopped, and node 3 is lost.
PLAN = DirectoryPlan(7, 20, 10, False, lmasters=(0,), members=(0, 1), sources=(0, 1, 2))


def moved(rsn, dmaster, data=b""):
    return RecordHeader(rsn, dmaster, flags=RecordFlag.MIGRATED_WITH_DATA).pack() + data


def unmoved(rsn, dmaster, data=b""):
    return RecordHeader(rsn, dmaster).pack() + data


#: By key: the copies on the nodes 0, 1 and 2, and then those on the members afterwards.
CASES = {
    b"kept": ((None, unmoved(4, 1, b"a"), None), (unmoved(0, 1), unmoved(4, 1, b"a"))),
    b"kept empty": ((moved(2, 3, b"a"), moved(4, 1), None), (moved(2, 1, b"a"), moved(4, 1))),
    b"orphan": ((moved(2, 1, b"a"), moved(3, 3, b"b"), None), (moved(4, 0, b"b"), moved(3, 0, b"b"))),
    b"closed": ((moved(5, 3), moved(3, 0, b"a"), None), (moved(6, 0), moved(3, 0, b"a"))),
    b"handed over": ((None, unmoved(1, 2), unmoved(2, 2, b"a" * 3000)), (moved(3, 0, b"a" * 3000), None)),
    b"only pointers": ((unmoved(1, 3), unmoved(1, 3), None), (None, None)),
}


def run(runner, task):
    with pytest.raises(StopIteration) as end:
        next(runner.perform(task))
    return end.value.value


def prepare(runners):
    def job(at, kind, data=b"", sender=None):
        return run(runners[at], DirectoryTask(kind, at if sender is None else sender, data))

    for pnn in PLAN.members:
        run(runners[pnn], SimpleTask(TaskKind.BEGIN))
    for pnn in PLAN.sources:
        job(pnn, TaskKind.SCAN_COPIES, PLAN.pack())
    for pnn in PLAN.sources:
        while reports := Batches.unpack(job(pnn, TaskKind.NEXT_REPORTS)).entries:
            job(0, TaskKind.ADD_REPORT, reports[0].data, pnn)
    # Node 1 has written its transaction already when the lmaster fetches from it.
    for pnn in reversed(PLAN.members):
        while requests := Batches.unpack(job(pnn, TaskKind.NEXT_ORPHANS)).entries:
            for keys in requests:
                job(pnn, TaskKind.ADD_ORPHANS, job(keys.pnn, TaskKind.READ_COPIES, keys.data), keys.pnn)
        job(pnn, TaskKind.STORE_DIRECTORY)


def content(pnn, times, *, is_after):
    return {
        b"%s %d" % (key, number): case[is_after][pnn]
        for key, case in CASES.items()
        for number in range(times)
        if case[is_after][pnn] is not None
    }


def make_runners(folder, times, hash_size):
    runners = []
    for pnn in PLAN.sources:
        tdb = Tdb.open(folder / f"db.{pnn}", hash_size=hash_size)
        for key, record in content(pnn, times, is_after=False).items():
            tdb.store(key, record)
        runners.append(JobRunner(tdb, JobDatabase(tdb.path, 0, PLAN.db_id, True, is_frozen=True)))
    return runners


def test_a_few_changes_grow_a_small_file_by_no_more_than_its_reserve(tmp_path):
    runners = make_runners(tmp_path, 8, hash_size=100_001)
    tdb = runners[1].tdb
    limit = tdb.map_size + reserves._wanted_bytes(tdb)
    prepare(runners)
    run(runners[1], SimpleTask(TaskKind.COMMIT))
    assert tdb.map_size <= limit
    for runner in runners:
        runner.thaw()
        runner.tdb.close()


@pytest.mark.parametrize("end", [TaskKind.COMMIT, TaskKind.CANCEL])
@pytest.mark.parametrize("times", [1, CHANGES_IN_PLACE_MAX], ids=["in place", "written again"])
def test_owners_stay_orphans_are_adopted_and_only_a_commit_changes_a_file(tmp_path, times, end):
    runners = make_runners(tmp_path, times, hash_size=101)
    prepare(runners)
    for pnn in PLAN.members:
        run(runners[pnn], SimpleTask(end))
        runners[pnn].tdb.check()
        assert dict(runners[pnn].tdb.traverse()) == content(pnn, times, is_after=end is TaskKind.COMMIT)
    for runner in runners:
        runner.tdb.close()


@given(st.integers(1, 15))
def test_a_cut_report_is_refused(size):
    with pytest.raises(ProtocolError):
        Directory(PLAN, 0, 11).add_report(1, (bytes(9) + b"\3\0\0\0key")[:size])


@pytest.mark.parametrize("records", [b"", b"\xff\xff\xff\xff", b"\x18\0\0\0" + moved(1, 3)])
def test_an_orphan_that_is_missing_or_not_the_reported_copy_is_refused(records):
    directory = Directory(PLAN, 0, 11)
    directory.add_report(1, bytes(9) + b"\3\0\0\0key")
    keys = directory.next_orphans()[1]
    with pytest.raises(ProtocolError):
        directory.add_orphans(1, records)
    with pytest.raises(StoreError, match="does not exist"):
        read_records(Tdb.in_memory(11), keys)
    with pytest.raises(StoreError, match="not all records have an owner"):
        directory.store(Tdb.in_memory(11), False)
