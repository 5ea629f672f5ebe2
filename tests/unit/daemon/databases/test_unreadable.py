# SPDX-License-Identifier: GPL-3.0-or-later
"""No reader takes a database that its node cannot read for an empty one."""

from __future__ import annotations

from contextlib import ExitStack
from pathlib import Path

import pytest

from ctdbpy.backup.creation import read_databases
from ctdbpy.client import local_copies
from ctdbpy.client.maintenance import find_record
from ctdbpy.client.nodes import Cluster, silent
from ctdbpy.errors import ClientError
from ctdbpy.servers.smb.standalone import fetch_database
from ctdbpy.wire.constants import DbFlag, NodeFlag
from ctdbpy.wire.controls import Control
from ctdbpy.wire.maintenance import DATABASE
from tests.unit.daemon.databases.test_damaged_files import warns
from tests.unit.daemon.databases.test_records import commit

pytestmark = pytest.mark.release

READERS = (
    lambda connection: local_copies.read(connection, DATABASE),
    lambda connection: fetch_database(connection, DATABASE),
    lambda connection: find_record(connection, Cluster(connection).node(0)),
)


def create(connection):
    db_id, path, _flags = connection.attach(DATABASE, DbFlag.PERSISTENT)
    commit(connection, db_id, 1, [(b"key", b"value")])
    return Path(path)


def assert_refused(connection, reason):
    for read in READERS:
        with pytest.raises(ClientError, match=reason):
            read(connection)


def test_a_database_that_was_created_while_the_node_was_stopped_is_not_empty(make):
    nodes = make(3)
    for node in nodes:
        node.spawn()
    for node in nodes:
        node.wait_serving()
    with nodes[0].connect() as active, nodes[2].connect() as stopped:
        stopped.attach("other.tdb", DbFlag.PERSISTENT)
        stopped.ask(Control.STOP_NODE)
        Cluster(active).wait_for_flags(2, NodeFlag.STOPPED, are_set=True)
        assert not any(read(stopped) for read in READERS), "no node has it yet"
        # Daemons tell each other of a new database, also the inactive ones. This makes that fail.
        other = Path(stopped.ask(Control.GETDBPATH, stopped.ask(Control.GET_DBMAP).entries[0].db_id))
        other.with_name(f"{DATABASE}.2").mkdir()
        active.attach(DATABASE, DbFlag.PERSISTENT)
        assert_refused(stopped, "node 0 has it")


def test_a_corrupt_database_is_not_empty(daemon):
    with daemon.connect() as connection:
        path = create(connection)
    daemon.end()
    path.write_bytes(b"x" * 5000)
    daemon.start()
    with daemon.connect() as connection:
        assert_refused(connection, "is corrupt")


def test_a_database_whose_file_cannot_be_opened_is_not_empty_and_a_backup_names_it(daemon, tmp_path):
    with daemon.connect() as connection:
        connection.attach("other.tdb", DbFlag.PERSISTENT)
        path = create(connection)
    daemon.end()
    path.with_name(f".{path.name}.journal").unlink(missing_ok=True)
    path.with_name(f".{path.name}.journal").mkdir()
    daemon.start()
    with daemon.connect() as connection, ExitStack() as stack:
        assert_refused(connection, "Is a directory")
        _parts, missing = read_databases(connection, tmp_path, stack, secrets=False, progress=silent)
        assert [each.split(":")[0] for each in missing] == [f"database '{DATABASE}'"]
        assert warns(daemon, "database_damaged")
        # What the node then opens may be a new, empty file.
        path.with_name(f".{path.name}.journal").rmdir()
        with pytest.raises(ClientError, match="it is unhealthy"):
            connection.attach(DATABASE, DbFlag.PERSISTENT)
