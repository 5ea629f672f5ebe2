# SPDX-License-Identifier: GPL-3.0-or-later
"""The persistent database of NFS exports. Its transaction lock also orders changes of SMB shares."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from ctdbpy.client.connection import Connection
from ctdbpy.client.databases import attach, read_all, read_locked
from ctdbpy.client.transactions import Transaction
from ctdbpy.services.runtime import configured
from ctdbpy.services.runtime.event import ScriptEvent
from ctdbpy.wire.constants import DbFlag

DATABASE: Final = "ctdbpy_shares.tdb"
_TIMEOUT_S: Final = 20.0
_READ_TIMEOUT_S: Final = 5.0


@contextmanager
def transaction(event: ScriptEvent) -> Iterator[Transaction]:
    """Run a block while no other node changes a share or an export. Raises ClientError."""
    with Connection(configured.paths(event).socket, timeout_s=_TIMEOUT_S) as connection:
        database = attach(connection, DATABASE, DbFlag.PERSISTENT)
        with Transaction(connection, database, limit_s=_TIMEOUT_S) as started:
            yield started


def fetch(event: ScriptEvent, key: bytes) -> bytes:
    """A value from this node's copy, or b"". Does not create the database. Raises ClientError, StoreError."""
    paths = configured.paths(event)
    if not any(paths.persistent.glob(f"{DATABASE}.*")):
        return b""
    with Connection(paths.socket, timeout_s=_READ_TIMEOUT_S) as connection:
        database = attach(connection, DATABASE, DbFlag.PERSISTENT)
        with read_locked(connection, database) as tdb:
            return {each.key: each.value for each in read_all(database, tdb)}.get(key, b"")
