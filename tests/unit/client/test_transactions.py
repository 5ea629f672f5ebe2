# SPDX-License-Identifier: GPL-3.0-or-later
"""A transaction stores all changes or none, counts once, and waits for other transactions."""

from __future__ import annotations

import os
import struct
from collections.abc import Iterator

import pytest

from ctdbpy.client.connection import Connection, TimeUp
from ctdbpy.client.databases import Database, attach, open_file, read_all, read_locked
from ctdbpy.client.records import locked
from ctdbpy.client.transactions import LOCK_DATABASE, ClusterMutex, Transaction
from ctdbpy.errors import ClientError
from ctdbpy.wire.constants import DbFlag
from ctdbpy.wire.controls import Control
from ctdbpy.wire.misc import GLock, GLockRecord, ServerId
from tests.unit.daemon.conftest import Daemon


@pytest.fixture
def connection(daemon: Daemon) -> Iterator[Connection]:
    with daemon.connect() as connection:
        yield connection


@pytest.fixture
def database(connection: Connection) -> Database:
    return attach(connection, "secrets.tdb", DbFlag.PERSISTENT)


def seqnum(connection: Connection, database: Database) -> int:
    found: int = connection.ask(Control.GET_DB_SEQNUM, database.db_id)
    return found


def fetch(connection: Connection, database: Database, key: bytes) -> bytes:
    with Transaction(connection, database, readonly=True) as transaction:
        return transaction.fetch(key)


@pytest.mark.release
def test_all_changes_are_stored_at_the_end(connection: Connection, database: Database) -> None:
    with Transaction(connection, database) as transaction:
        transaction.store(b"a", b"1")
        transaction.store(b"b", b"2")
        transaction.store(b"a", b"3")
        assert transaction.fetch(b"a") == b"3"
        assert seqnum(connection, database) == 0
    assert [fetch(connection, database, key) for key in (b"a", b"b", b"c")] == [b"3", b"2", b""]
    assert seqnum(connection, database) == 1


def test_a_transaction_that_fails_or_changes_nothing_has_no_effect(
    connection: Connection, database: Database
) -> None:
    with Transaction(connection, database) as transaction:
        transaction.store(b"a", b"1")
    with pytest.raises(RuntimeError), Transaction(connection, database) as transaction:
        transaction.store(b"a", b"2")
        raise RuntimeError
    with Transaction(connection, database) as transaction:
        transaction.store(b"a", b"1")
        transaction.store(b"new", b"value")
        transaction.store(b"new", b"")
        transaction.store(b"absent", b"")
    assert fetch(connection, database, b"a") == b"1"
    assert seqnum(connection, database) == 1


@pytest.mark.release
@pytest.mark.parametrize("form", ["tool", "samba", "samba_shared"])
@pytest.mark.parametrize("lives", [True, False])
def test_a_lock_in_either_form_counts_while_its_holder_lives(
    connection: Connection, database: Database, form: str, lives: bool
) -> None:
    # Another client of the daemon, or a process that is not a client.
    holder = ServerId(os.getpid() if lives else 1, 7, 0, 99)
    nobody = ServerId(0, 0, 0, 0)
    record = {
        "tool": GLockRecord((GLock(True, holder),)).pack(),
        "samba": _samba_lock(holder),
        "samba_shared": _samba_lock(nobody, holder),
    }[form]
    locks = attach(connection, LOCK_DATABASE, DbFlag(0))
    key = f"transaction_db_0x{database.db_id:08x}".encode() + b"\0"
    with open_file(connection, locks) as tdb, locked(connection, tdb, locks, key) as lock:
        lock.store(record)
    transaction = Transaction(connection, database, limit_s=0.1)
    if lives:
        with pytest.raises(TimeUp):
            transaction.__enter__()
        return
    with transaction:
        transaction.store(b"a", b"1")
    assert fetch(connection, database, b"a") == b"1"


def test_a_lock_ends_with_its_connection_although_the_process_has_another(
    daemon: Daemon, connection: Connection
) -> None:
    with daemon.connect() as lost:
        ClusterMutex(lost, "lock", limit_s=0).__enter__()
        with pytest.raises(TimeUp):
            ClusterMutex(connection, "lock", limit_s=0).__enter__()
    with ClusterMutex(connection, "lock", limit_s=10):
        pass


def _samba_lock(exclusive: ServerId, *shared: ServerId) -> bytes:
    watcher = bytes(32)
    ids = b"".join(each.pack() for each in shared)
    return (
        struct.pack("=I", 1) + watcher + exclusive.pack() + bytes(16) + struct.pack("=I", len(shared)) + ids
    )


@pytest.mark.release
def test_volatile_databases_have_no_transactions(connection: Connection) -> None:
    volatile = attach(connection, "locking.tdb", DbFlag(0))
    with pytest.raises(ClientError, match="it is volatile"):
        Transaction(connection, volatile)


@pytest.mark.release
def test_a_read_of_a_frozen_database_times_out(connection: Connection, database: Database) -> None:
    with Transaction(connection, database) as transaction:
        transaction.store(b"a", b"1")
    with read_locked(connection, database) as tdb:
        assert {each.key: each.value for each in read_all(database, tdb)}[b"a"] == b"1"
    connection.ask(Control.DB_FREEZE, database.db_id)
    connection.timeout_s = 2
    with pytest.raises(TimeUp, match="is still locked after 2 s"), read_locked(connection, database):
        pass
