# SPDX-License-Identifier: GPL-3.0-or-later
"""The bulk worker as a process, on files that this process has open, too, like the daemon."""

from __future__ import annotations

import errno
import os
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from ctdbpy.store.tdb import Tdb
from ctdbpy.store.workers import job_runner, jobs
from ctdbpy.store.workers.jobs import JobDatabase, SimpleTask, TaskKind
from ctdbpy.store.workers.waiter_ipc import Op
from ctdbpy.wire.lock_holders import LockHolder, LockHolders
from ctdbpy.wire.records import EMPTY_COPY, RecBuffer, RecData, RecordHeader
from tests.unit.store.conftest import LIMIT_S, MUTEX, PERSISTENT, WaiterProcess, WorkerProcess

DB_ID = 0x1234


def database(tdb: Tdb, *, is_frozen: bool = False) -> JobDatabase:
    return JobDatabase(tdb.path, tdb.flags, DB_ID, tdb.open_flags != PERSISTENT, is_frozen)


def record(key: bytes, value: bytes = b"", *, rsn: int = 1, dmaster: int = 0) -> RecData:
    return RecData.of(key, RecordHeader(rsn, dmaster), value)


def buffer(*records: RecData) -> bytes:
    return RecBuffer(DB_ID, records).pack()


@pytest.fixture
def persistent(tmp_path: Path) -> Iterator[Tdb]:
    with Tdb.open(tmp_path / "p.tdb.0", hash_size=1009, flags=PERSISTENT) as opened:
        yield opened


def test_a_traverse_comes_in_chunks(tdb: Tdb, worker: WorkerProcess) -> None:
    for number in range(2000):
        tdb.store(b"%d" % number, record(b"", b"x" * 100, dmaster=number % 2).data)
    parts, end = worker.run(database(tdb), jobs.Traverse(5, owner=1, limit=10000))
    assert (end.status, end.count) == (0, 1000)
    assert 10 < len(parts) < 20
    found = set()
    for part in parts:
        at = 0
        while at < len(part):
            one, at = RecData.unpack_at(part, at)
            assert one.reqid == 5
            found.add(one.key)
    assert found == {b"%d" % number for number in range(1, 2000, 2)}


def test_a_recovery_rewrites_a_frozen_database(tdb: Tdb, worker: WorkerProcess) -> None:
    here = database(tdb)
    tdb.store(b"old", record(b"", b"1", rsn=4).data)
    assert worker.run(here, SimpleTask(TaskKind.FREEZE))[1].status == 0
    assert not tdb.chainlock_nonblock(b"any")
    for task in (SimpleTask(TaskKind.BEGIN), SimpleTask(TaskKind.WIPE)):
        assert worker.run(here, task)[1].status == 0
    pushed = record(b"new", b"1", dmaster=1)
    assert worker.run(here, jobs.PushRecords(buffer(pushed), 0))[1].count == 1
    assert worker.run(here, SimpleTask(TaskKind.COMMIT))[1].status == 0
    assert not tdb.chainlock_nonblock(b"any")
    parts, end = worker.run(here, jobs.PullRecords())
    assert RecBuffer.unpack(parts[0]).records == (pushed,)
    assert end.count == 1
    assert worker.run(here, SimpleTask(TaskKind.THAW))[1].status == 0
    assert tdb.chainlock_nonblock(b"any")
    assert list(tdb.traverse()) == [(b"new", pushed.data)]


def test_a_thaw_drops_uncommitted_changes(tdb: Tdb, worker: WorkerProcess) -> None:
    here = database(tdb)
    tdb.store(b"old", b"1")
    for kind in (TaskKind.FREEZE, TaskKind.BEGIN, TaskKind.WIPE, TaskKind.THAW):
        assert worker.run(here, SimpleTask(kind))[1].status == 0
    assert list(tdb.traverse()) == [(b"old", b"1")]
    assert worker.run(here, SimpleTask(TaskKind.BEGIN))[1].status == errno.EINVAL


def test_a_database_that_a_waiter_froze_is_used_without_locks(
    tdb: Tdb, worker: WorkerProcess, start_waiter: Callable[[Tdb], WaiterProcess]
) -> None:
    tdb.store(b"old", b"1")
    start_waiter(tdb).ask(Op.LOCKALL)
    frozen = database(tdb, is_frozen=True)
    for kind in (TaskKind.CHECK, TaskKind.BEGIN, TaskKind.WIPE, TaskKind.COMMIT, TaskKind.COUNT):
        assert worker.run(frozen, SimpleTask(kind))[1].status == 0


def test_a_killed_worker_thaws_its_database(tdb: Tdb, worker: WorkerProcess) -> None:
    tdb.store(b"old", b"1")
    for kind in (TaskKind.FREEZE, TaskKind.BEGIN, TaskKind.WIPE):
        worker.run(database(tdb), SimpleTask(kind))
    worker.kill()
    # The process that held the locks dies just after the worker. `lockall` waits for that.
    tdb.lockall()
    tdb.unlockall()
    assert list(tdb.traverse()) == [(b"old", b"1")]


def test_a_freeze_waits_for_clients_and_can_be_stopped(tdb: Tdb, worker: WorkerProcess) -> None:
    tdb.chainlock(b"key")
    freezing = worker.send(database(tdb), SimpleTask(TaskKind.FREEZE))
    counting = worker.send(database(tdb), SimpleTask(TaskKind.COUNT))
    worker.stop(database(tdb), counting)
    assert worker.next_end() == jobs.JobReply(counting, errno.ECANCELED, True)
    worker.stop(database(tdb), freezing)
    assert worker.next_end() == jobs.JobReply(freezing, errno.ECANCELED, True)
    freezing = worker.send(database(tdb), SimpleTask(TaskKind.FREEZE))
    tdb.chainunlock(b"key")
    assert worker.next_end() == jobs.JobReply(freezing, 0, True, EMPTY_COPY * database(tdb).is_volatile)
    assert not tdb.chainlock_nonblock(b"key")


def test_a_freeze_that_waits_delays_only_its_own_database(
    tdb: Tdb, persistent: Tdb, worker: WorkerProcess
) -> None:
    tdb.chainlock(b"key")
    freezing = worker.send(database(tdb), SimpleTask(TaskKind.FREEZE))
    counting = worker.send(database(tdb), SimpleTask(TaskKind.COUNT))
    other = JobDatabase(persistent.path, PERSISTENT, DB_ID + 1, False)
    for kind in (TaskKind.FREEZE, TaskKind.BEGIN, TaskKind.WIPE, TaskKind.COMMIT, TaskKind.THAW):
        job_id = worker.send(other, SimpleTask(kind))
        assert worker.next_end() == jobs.JobReply(job_id, 0, True)
    tdb.chainunlock(b"key")
    assert worker.next_end() == jobs.JobReply(freezing, 0, True, EMPTY_COPY * database(tdb).is_volatile)
    assert worker.next_end().job_id == counting


def test_a_freeze_that_waits_reports_the_processes_that_hold_locks(
    tdb: Tdb, worker: WorkerProcess, start_waiter: Callable[[Tdb], WaiterProcess]
) -> None:
    waiters = [start_waiter(tdb), start_waiter(tdb)]
    for number, waiter in enumerate(waiters):
        assert waiter.ask(Op.CHAIN, b"key %d" % number).status == 0
    freezing = worker.send(database(tdb), SimpleTask(TaskKind.FREEZE))
    while waiters:
        expected = {
            LockHolder(each.child.pid, Path(f"/proc/{each.child.pid}/comm").read_text().strip())
            for each in waiters
        }
        # A report may be under way while the last one is killed.
        while set((holders := LockHolders.unpack(worker.answer().data)).processes) != expected:
            assert expected < set(holders.processes)
        assert holders.is_exclusive == (tdb.open_flags == MUTEX)
        waiters.pop().kill()
    assert worker.next_end() == jobs.JobReply(freezing, 0, True, EMPTY_COPY * database(tdb).is_volatile)


def test_a_traverse_can_be_stopped(tdb: Tdb, worker: WorkerProcess) -> None:
    # More data than the socket holds while this process does not read.
    for number in range(5000):
        tdb.store(b"%d" % number, b"x" * 4000)
    job_id = worker.send(database(tdb), jobs.Traverse(1, limit=20000))
    assert not worker.answer().is_last
    worker.stop(database(tdb), job_id)
    parts = 0
    while not (answer := worker.answer()).is_last:
        parts += 1
    assert answer == jobs.JobReply(job_id, errno.ECANCELED, True)
    assert parts < 900
    assert worker.run(database(tdb), SimpleTask(TaskKind.COUNT))[1].counts == (5000, 5000)


def test_an_update_is_all_or_nothing(persistent: Tdb, worker: WorkerProcess) -> None:
    here = database(persistent)
    good = buffer(record(b"a", b"1"), record(b"b", b"1"))
    assert worker.run(here, jobs.Update(good, 0))[1].count == 2
    bad = buffer(record(b"a", b"2", rsn=2), record(b"b", b"2", rsn=1))
    _, end = worker.run(here, jobs.Update(bad, 0))
    assert end.status == errno.EEXIST
    assert b"cannot update record b'b'" in end.data
    assert persistent.fetch(b"a") == record(b"a", b"1").data
    assert worker.run(here, jobs.Update(good[:-1], 0))[1].status == errno.EPROTO


def test_an_update_is_on_disk_when_answered(persistent: Tdb, worker: WorkerProcess) -> None:
    worker.run(database(persistent), jobs.Update(buffer(record(b"a", b"1")), 0))
    worker.kill()
    persistent.check()
    assert persistent.fetch(b"a") == record(b"a", b"1").data


def test_an_update_changes_the_sequence_number(tmp_path: Path, worker: WorkerProcess) -> None:
    with Tdb.open(tmp_path / "a.tdb.0", flags=MUTEX) as tdb:
        tdb.store(b"a", record(b"", b"1").data)
        worker.run(database(tdb), SimpleTask(TaskKind.COUNT))
        tdb.enable_seqnum()
        before = tdb.seqnum
        worker.run(database(tdb), jobs.Update(buffer(record(b"a", b"2", rsn=2)), 0))
        assert tdb.seqnum == before + 1


def test_repack_check_and_scan_work_on_a_file_in_use(tdb: Tdb, worker: WorkerProcess) -> None:
    for number in range(3000):
        tdb.store(b"%d" % number, record(b"", b"x" * (number % 3)).data)
    for number in range(0, 3000, 3):
        tdb.delete(b"%d" % number)
    for kind in (TaskKind.REPACK, TaskKind.CHECK):
        assert worker.run(database(tdb), SimpleTask(kind))[1].status == 0
    tdb.check()
    assert len(list(tdb.traverse())) == 2000
    tdb.store(b"empty", record(b"", dmaster=4).data)
    parts, end = worker.run(database(tdb), jobs.VacuumScan(4))
    assert end.count == 1
    assert RecData.unpack(parts[0]).key == b"empty"


def test_a_file_is_not_repacked_if_many_records_would_have_to_wait(
    tdb: Tdb, monkeypatch: pytest.MonkeyPatch
) -> None:
    for number in range(3000):
        tdb.store(b"%d" % number, record(b"", b"x" * 100).data)
    for number in range(2900):
        tdb.delete(b"%d" % number)
    free = tdb.freelist_size()
    for most, repacked in ((99, False), (100, True)):
        monkeypatch.setattr(job_runner, "REPACK_RECORDS_MAX", most)
        with pytest.raises(StopIteration):
            next(job_runner.JobRunner(tdb, database(tdb)).perform(SimpleTask(TaskKind.REPACK)))
        assert (tdb.freelist_size() < free / 4) is repacked


def test_adjacent_free_areas_become_one(tdb: Tdb, worker: WorkerProcess) -> None:
    for number in range(3000):
        tdb.store(b"%d" % number, record(b"", b"x" * 100).data)
    for number in range(2990):
        tdb.delete(b"%d" % number)
    found = [worker.run(database(tdb), SimpleTask(TaskKind.FREELIST_SIZE))[1].count for _ in range(3)]
    assert 0 < found[-1] <= found[0] < 300
    assert len(list(tdb.traverse())) == 10


def test_a_forgotten_file_is_closed(tdb: Tdb, worker: WorkerProcess) -> None:
    worker.run(database(tdb), SimpleTask(TaskKind.FREEZE))
    assert worker.run(database(tdb), SimpleTask(TaskKind.FORGET))[1].status == 0
    assert tdb.chainlock_nonblock(b"key")
    links = [os.readlink(entry) for entry in Path(f"/proc/{worker.child.pid}/fd").iterdir()]
    assert tdb.path not in links


def test_a_missing_file_is_an_error_and_does_not_end_the_worker(
    tmp_path: Path, tdb: Tdb, worker: WorkerProcess
) -> None:
    missing = JobDatabase(str(tmp_path / "missing"), MUTEX, DB_ID, True)
    _, end = worker.run(missing, SimpleTask(TaskKind.COUNT))
    assert end.status == errno.EIO
    assert b"ENOENT" in end.data
    assert worker.run(database(tdb), SimpleTask(TaskKind.COUNT))[1].counts == (0, 0)


def test_the_worker_ends_with_its_socket(tdb: Tdb, worker: WorkerProcess) -> None:
    worker.run(database(tdb), SimpleTask(TaskKind.FREEZE))
    worker.socket.close()
    assert worker.child.wait(LIMIT_S) == 0
    tdb.lockall()
    tdb.unlockall()


def test_a_worker_that_loses_its_freeze_ends(tdb: Tdb, worker: WorkerProcess) -> None:
    worker.run(database(tdb), SimpleTask(TaskKind.FREEZE))
    (holder,) = Path(f"/proc/{worker.child.pid}/task/{worker.child.pid}/children").read_text().split()
    os.kill(int(holder), 9)
    assert worker.child.wait(LIMIT_S) == 1


def test_one_process_holds_all_databases_that_no_client_uses(tmp_path: Path, worker: WorkerProcess) -> None:
    with ExitStack() as stack:
        paths = [tmp_path / f"{number}.tdb" for number in range(5)]
        first, *others = [stack.enter_context(Tdb.open(path, flags=MUTEX)) for path in paths]
        for each in (first, *others):
            assert worker.run(database(each), SimpleTask(TaskKind.FREEZE))[1].status == 0
        (holder,) = Path(f"/proc/{worker.child.pid}/task/{worker.child.pid}/children").read_text().split()
        worker.run(database(first), SimpleTask(TaskKind.FORGET))
        assert first.chainlock_nonblock(b"key")
        assert not any(each.chainlock_nonblock(b"key") for each in others)
        assert first.path not in [os.readlink(entry) for entry in Path(f"/proc/{holder}/fd").iterdir()]


def test_a_freeze_succeeds_after_the_idle_holder_was_killed(tdb: Tdb, worker: WorkerProcess) -> None:
    for kind in (TaskKind.FREEZE, TaskKind.THAW):
        worker.run(database(tdb), SimpleTask(kind))
    os.kill(int(Path(f"/proc/{worker.child.pid}/task/{worker.child.pid}/children").read_text()), 9)
    assert worker.run(database(tdb), SimpleTask(TaskKind.FREEZE))[1].status == 0
    assert not tdb.chainlock_nonblock(b"key")


def test_records_that_only_the_transaction_has_are_pulled_and_wiped(tdb: Tdb, worker: WorkerProcess) -> None:
    for task in (
        SimpleTask(TaskKind.FREEZE),
        SimpleTask(TaskKind.BEGIN),
        jobs.PushRecords(buffer(record(b"new", b"1")), 0, (0,)),
    ):
        assert worker.run(database(tdb), task)[1].status == 0
    assert worker.run(database(tdb), jobs.PullRecords())[1].count == 1
    for kind in (TaskKind.WIPE, TaskKind.COMMIT, TaskKind.THAW):
        assert worker.run(database(tdb), SimpleTask(kind))[1].status == 0
    assert list(tdb.traverse()) == []


def test_a_file_that_was_empty_in_the_last_recovery_is_wiped(tdb: Tdb, worker: WorkerProcess) -> None:
    for _ in range(2):
        for kind in (TaskKind.FREEZE, TaskKind.BEGIN, TaskKind.WIPE, TaskKind.COMMIT, TaskKind.THAW):
            assert worker.run(database(tdb), SimpleTask(kind))[1].status == 0
        assert list(tdb.traverse()) == []
        tdb.store(b"later", bytes(30))
