# SPDX-License-Identifier: GPL-3.0-or-later
"""Waiters and workers: their waits delay no other client, and their death loses no answer."""

from __future__ import annotations

import os
import signal

import pytest

from ctdbpy.client.connection import Connection
from ctdbpy.store.tdb import Tdb
from ctdbpy.wire import packets
from ctdbpy.wire.constants import CallFlag, CallId, DbFlag
from ctdbpy.wire.controls import Control
from ctdbpy.wire.records import RecData, RecordHeader
from ctdbpy.wire.structures import TunableValue
from tests.unit.daemon.conftest import (
    LIMIT_S,
    Daemon,
    is_alive,
    private_bytes,
    wait_for_idle_workers,
    wait_until,
)


def send_call(connection: Connection, db_id: int, key: bytes, reqid: int) -> None:
    flags = CallFlag.IMMEDIATE_MIGRATION
    connection.send(packets.ReqCall(0, 0, 0, reqid, flags, db_id, CallId.NULL, 0, key, b""))


def call_for_free_keys(connection: Connection, db_id: int) -> None:
    """Call for keys that are not locked. Raises `ClientError` if a call gets no answer."""
    for number in range(300):
        connection.call(db_id, b"free %d" % number)


@pytest.mark.release
def test_a_lock_of_another_program_delays_only_clients_that_need_it(daemon: Daemon) -> None:
    with daemon.connect() as waiting, daemon.connect() as other:
        db_id, path, flags = other.attach("contended.tdb")
        with Tdb.open(path, flags=flags, open_flags=os.O_RDWR) as tdb:
            tdb.chainlock(b"held")
            send_call(waiting, db_id, b"held", 7)
            call_for_free_keys(other, db_id)
            assert other.control(Control.PING).status >= 1
            tdb.chainunlock(b"held")
            answer = waiting.receive()
            assert isinstance(answer, packets.ReplyCall)
            assert answer.reqid == 7


def test_many_locks_are_waited_for_at_the_same_time(daemon: Daemon) -> None:
    keys = [b"held %d" % number for number in range(60)]
    with daemon.connect() as waiting, daemon.connect() as other:
        db_id, path, flags = other.attach("contended.tdb")
        with Tdb.open(path, flags=flags, open_flags=os.O_RDWR) as tdb:
            for key in keys:
                tdb.chainlock(key)
            for reqid, key in enumerate(keys, 1):
                send_call(waiting, db_id, key, reqid)
            # The highest allowed number of waiters.
            wait_until(lambda: len(daemon.forked("waiter")) == 32, "32 waiters")
            call_for_free_keys(other, db_id)
            for key in keys:
                tdb.chainunlock(key)
            answered = {waiting.receive().reqid for _ in keys}
            assert answered == set(range(1, 61))


@pytest.mark.release
def test_the_death_of_a_waiter_loses_no_answer(daemon: Daemon) -> None:
    with daemon.connect() as waiting, daemon.connect() as other:
        db_id, path, flags = other.attach("contended.tdb")
        with Tdb.open(path, flags=flags, open_flags=os.O_RDWR) as tdb:
            tdb.chainlock(b"held")
            send_call(waiting, db_id, b"held", 7)
            wait_until(lambda: daemon.forked("waiter"), "a waiter")
            for _ in range(3):
                waiters = daemon.forked("waiter")
                for pid in waiters:
                    os.kill(pid, signal.SIGKILL)
                daemon.wait_log(f"waiter process ({'|'.join(map(str, waiters))}) is lost: ")
                assert other.control(Control.PING).status >= 1
                wait_until(lambda: daemon.forked("waiter"), "another waiter")
            tdb.chainunlock(b"held")
            assert waiting.receive().reqid == 7


@pytest.mark.release
def test_a_database_can_be_detached_while_a_client_waits_for_its_lock(daemon: Daemon) -> None:
    with daemon.connect() as waiting, daemon.connect() as other:
        db_id, path, flags = other.attach("contended.tdb")
        kept_id, _path, _flags = other.attach("kept.tdb")
        with Tdb.open(path, flags=flags, open_flags=os.O_RDWR) as tdb:
            for number in range(40):
                tdb.chainlock(b"held %d" % number)
                send_call(waiting, db_id, b"held %d" % number, number)
            wait_until(lambda: len(daemon.forked("waiter")) == 32, "32 waiters")
            other.ask(Control.SET_TUNABLE, TunableValue("AllowClientDBAttach", 0))
            other.ask(Control.DB_DETACH, db_id)
            wait_until(lambda: other.control(Control.GET_DBNAME, db_id).status != 0, "it is detached")
            other.ask(Control.SET_TUNABLE, TunableValue("AllowClientDBAttach", 1))
            other.call(kept_id, b"key")
        assert other.attach("contended.tdb")[0] == db_id
        other.call(db_id, b"held 0")
    assert "defect" not in daemon.log()


@pytest.mark.release
def test_the_daemon_continues_whichever_helper_is_killed(daemon: Daemon) -> None:
    with daemon.connect() as connection:
        kept, _path, _flags = connection.attach("kept.tdb", DbFlag.PERSISTENT)
        walked, _path, _flags = connection.attach("walked.tdb")
        for number in range(1, 6):
            for pid in daemon.children():
                os.kill(pid, signal.SIGKILL)
            record = RecData.of(b"key", RecordHeader(number, 0), b"%d" % number)
            # Requests under way are refused. Later ones find a new process.
            wait_until(
                lambda: connection.commit(kept, (record,)) == 0,  # noqa: B023
                "a commit succeeds",
            )
            assert list(connection.traverse(walked)) == []
        assert [each.data[RecordHeader.SIZE :] for each in connection.traverse(kept)] == [b"5"]
    assert "defect" not in daemon.log()


@pytest.mark.release
def test_the_death_of_a_worker_thaws_its_database(daemon: Daemon) -> None:
    with daemon.connect() as connection:
        frozen = [connection.attach(f"frozen{number}.tdb")[0] for number in range(4)]
        for db_id in frozen:
            connection.ask(Control.DB_FREEZE, db_id)
        workers = daemon.forked("worker")
        for pid in workers:
            os.kill(pid, signal.SIGKILL)
        for db_id in frozen:
            connection.call(db_id, b"key")
        for number in range(4):
            daemon.wait_log(rf"ERROR: 'frozen{number}\.tdb' is not frozen any more: ")
        for db_id in frozen:
            connection.ask(Control.DB_FREEZE, db_id)
            connection.ask(Control.DB_THAW, db_id)
            connection.call(db_id, b"key")
    assert not [pid for pid in workers if is_alive(pid)]


@pytest.mark.release
def test_a_freeze_that_waits_does_not_delay_other_databases(daemon: Daemon) -> None:
    with daemon.connect() as waiting, daemon.connect() as other:
        dbs = [other.attach(f"db{number}.tdb") for number in range(8)]
        _db_id, path, flags = dbs[0]
        with Tdb.open(path, flags=flags, open_flags=os.O_RDWR) as tdb:
            tdb.chainlock(b"held")
            control = packets.ReqControl(
                0, 0, 0, 9, Control.DB_FREEZE, 0, 0, 0, dbs[0][0].to_bytes(4, "little")
            )
            waiting.send(control)
            for db_id, _path, _flags in dbs[1:]:
                other.ask(Control.DB_FREEZE, db_id)
                other.ask(Control.DB_THAW, db_id)
            tdb.chainunlock(b"held")
            assert waiting.receive().reqid == 9


@pytest.mark.release
def test_a_traverse_waits_for_a_client_that_reads_slowly(daemon: Daemon) -> None:
    count, value = 3000, RecordHeader(1, 0).pack() + bytes(100_000)
    with daemon.connect() as slow, daemon.connect() as other:
        db_id, path, flags = other.attach("large.tdb")
        with Tdb.open(path, flags=flags, open_flags=os.O_RDWR) as tdb:
            for number in range(count):
                tdb.store(b"%d" % number, value)
        before = private_bytes(daemon.pid)
        slow.start_traverse(db_id, 0x88)
        # The traverse pauses as soon as a little data is on its way. Other clients do not notice it.
        wait_for_idle_workers(daemon)
        call_for_free_keys(other, db_id)
        most = private_bytes(daemon.pid) - before
        keys = set()
        while True:
            record = RecData.unpack(slow.next_message(LIMIT_S).data)
            most = max(most, private_bytes(daemon.pid) - before)
            if not record.key:
                break
            keys.add(record.key)
        assert len(keys) == count
        assert most < 64 << 20


@pytest.mark.release
def test_a_client_that_disconnects_during_a_traverse_frees_its_worker(daemon: Daemon) -> None:
    value = RecordHeader(1, 0).pack() + bytes(100_000)
    with daemon.connect() as other:
        db_id, path, flags = other.attach("large.tdb")
        with Tdb.open(path, flags=flags, open_flags=os.O_RDWR) as tdb:
            for number in range(500):
                tdb.store(b"%d" % number, value)
        # More than there are scanners, so each has to be used again.
        for _ in range(6):
            with daemon.connect() as leaving:
                leaving.start_traverse(db_id, 0x88)
                leaving.next_message(LIMIT_S)
        assert len(list(other.traverse(db_id))) == 500
