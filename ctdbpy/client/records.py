# SPDX-License-Identifier: GPL-3.0-or-later
"""Lock and change records of volatile databases, in the way that Samba does it.

This node first becomes the record's owner (dmaster). Then the client locks the record's hash chain.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass

from ctdbpy.client.connection import Connection
from ctdbpy.client.databases import Database, open_file
from ctdbpy.client.protocol import Refused
from ctdbpy.errors import ClientError
from ctdbpy.store.tdb import Tdb
from ctdbpy.wire.constants import CallFlag, CallId, RecordFlag
from ctdbpy.wire.controls import Control
from ctdbpy.wire.databases import KeyData, PushRecord
from ctdbpy.wire.records import RecordHeader

_READONLY_FLAGS = RecordFlag.RO_HAVE_READONLY | RecordFlag.RO_HAVE_DELEGATIONS
#: Give up if other nodes have taken the record away this many times before it could be locked.
TRIES_MAX = 10000


@dataclass(slots=True)
class Locked:
    """A record whose hash chain this process has locked."""

    connection: Connection
    tdb: Tdb
    database: Database
    key: bytes
    header: RecordHeader
    value: bytes

    def store(self, value: bytes) -> None:
        """Store a new value in this node's file. Other nodes get it when they ask for the record."""
        if self.header.flags & _READONLY_FLAGS:
            raise ClientError(f"cannot change a record of '{self.database.name}': this is a read-only copy")
        self.tdb.store(self.key, self.header.pack() + value)
        self.value = value

    def delete(self) -> None:
        """Store an empty value, and ask the daemon to vacuum the record."""
        self.store(b"")
        # The record is empty now. If this request fails, a later vacuuming run finds it.
        self.connection.control(
            Control.SCHEDULE_FOR_DELETION,
            KeyData(self.database.db_id, self.header, self.key),
            srvid=self.database.db_id,
        )


@contextmanager
def locked(
    connection: Connection, tdb: Tdb, database: Database, key: bytes, *, readonly: bool = False
) -> Iterator[Locked]:
    """Make this node the record's owner, and hold its chain lock during the `with` block.

    With `readonly`, a read-only copy is enough.
    Raises ClientError if other nodes keep taking the record away.
    """
    for _ in range(TRIES_MAX):
        tdb.chainlock(key)
        try:
            data = tdb.fetch(key)
            if data is not None and len(data) >= RecordHeader.SIZE:
                header = RecordHeader.unpack(data)
                if _is_usable(header, connection.pnn, readonly=readonly):
                    yield Locked(connection, tdb, database, key, header, data[RecordHeader.SIZE :])
                    return
        finally:
            tdb.chainunlock(key)
        flags = CallFlag.IMMEDIATE_MIGRATION | (CallFlag.WANT_READONLY if readonly else 0)
        connection.call(database.db_id, key, CallId.NULL, flags)
    raise ClientError(f"cannot lock a record of '{database.name}': other nodes keep taking it away")


def _is_usable(header: RecordHeader, pnn: int, *, readonly: bool) -> bool:
    if readonly:
        return header.dmaster == pnn or bool(header.flags & _READONLY_FLAGS)
    return header.dmaster == pnn and not header.flags & RecordFlag.RO_HAVE_DELEGATIONS


def push_record(connection: Connection, database: Database, key: bytes, value: bytes) -> None:
    """Store a record on this node, and wait until all active nodes of the main site have a copy."""
    with open_file(connection, database) as tdb:
        store_and_push(connection, tdb, database, key, value)


def store_and_push(connection: Connection, tdb: Tdb, database: Database, key: bytes, value: bytes) -> None:
    """As `push_record`, with the database's file open already."""
    generation = connection.ask(Control.GETVNNMAP).generation
    while True:
        header = _store_for_push(connection, tdb, database, key, value)
        try:
            connection.ask(Control.PUSH_RECORD, PushRecord(generation, database.db_id, header, key, value))
            return
        except Refused:
            # As smbd does: retry if a recovery came in between.
            refused_generation, generation = generation, connection.ask(Control.GETVNNMAP).generation
            if generation == refused_generation:
                raise


def _store_for_push(
    connection: Connection, tdb: Tdb, database: Database, key: bytes, value: bytes
) -> RecordHeader:
    """Store the record on this node. Returns the header for its copies."""
    with locked(connection, tdb, database, key) as record:
        # The copies keep the old rsn, because the dmaster has to have the highest.
        header = record.header
        flags = header.flags | RecordFlag.MIGRATED_WITH_DATA
        record.header = RecordHeader(header.rsn + 1, header.dmaster, 0, flags)
        record.store(value)
    return header
