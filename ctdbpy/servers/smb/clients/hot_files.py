# SPDX-License-Identifier: GPL-3.0-or-later
"""Finds the files of hot records in this node's copy of the databases."""

from __future__ import annotations

import os
from contextlib import suppress
from typing import Final

from ctdbpy.client.connection import Connection
from ctdbpy.client.databases import TDB_LOCK
from ctdbpy.errors import CtdbpyError
from ctdbpy.servers.smb.clients import locking
from ctdbpy.store.tdb import Tdb
from ctdbpy.wire.constants import TdbFlag
from ctdbpy.wire.controls import Control
from ctdbpy.wire.records import RecordHeader, db_id_of

#: The keys of these databases are file ids.
FILE_DATABASES: Final = (locking.DATABASE, "brlock.tdb")
#: A record has no name between a close and the next open, so it is read several times.
_READS_MAX: Final = 30
_LOCK_TIMEOUT_S: Final = 0.05


def read_paths(connection: Connection, keys: list[str]) -> dict[str, str]:
    """The paths of those files that are open, by their ids in hexadecimal."""
    paths: dict[str, str] = {}
    for _ in range(_READS_MAX):
        records = _peek(connection, locking.DATABASE, [key for key in keys if key not in paths])
        paths |= {key: path for key, record in records.items() if (path := locking.path_in(record))}
        if records.keys() <= paths.keys():
            break
    return paths


def read_rsn(connection: Connection, database: str, key: str) -> int:
    """The sequence number of this node's copy of a record; 0 if it has none."""
    record = _peek(connection, database, [key]).get(key, b"")
    return RecordHeader.unpack(record).rsn if len(record) >= RecordHeader.SIZE else 0


def _peek(connection: Connection, database: str, keys: list[str]) -> dict[str, bytes]:
    """Read records without locks: that delays no client, and waits for no recovery. Some may be missed."""
    if not keys or not TDB_LOCK.acquire(timeout=_LOCK_TIMEOUT_S):
        return {}
    try:
        with suppress(CtdbpyError):
            path = connection.ask(Control.GETDBPATH, db_id_of(database))
            with Tdb.open(path, flags=TdbFlag.NOLOCK | TdbFlag.NOMMAP, open_flags=os.O_RDONLY) as tdb:
                return {key: record for key in keys if (record := tdb.fetch(bytes.fromhex(key)))}
        return {}
    finally:
        TDB_LOCK.release()
