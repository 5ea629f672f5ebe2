# SPDX-License-Identifier: GPL-3.0-or-later
"""The persistent database of the desired state. `nas.store` has its records."""

from __future__ import annotations

from pathlib import Path
from typing import Final

from ctdbpy.client.connection import Connection, NoDaemon
from ctdbpy.client.databases import attach, read_locked
from ctdbpy.client.presence import local_path
from ctdbpy.client.transactions import Transaction
from ctdbpy.runtime import configured
from ctdbpy.runtime.node import Node
from ctdbpy.wire.constants import DbFlag
from ctdbpy.wire.records import RecordHeader

DATABASE: Final = "ctdbpy_shares.tdb"
_TIMEOUT_S: Final = 20.0
_READ_TIMEOUT_S: Final = 5.0


def transaction(connection: Connection) -> Transaction:
    """A transaction on it. Raises ClientError."""
    return Transaction(connection, attach(connection, DATABASE, DbFlag.PERSISTENT), limit_s=_TIMEOUT_S)


def fetch(node: Node, *keys: bytes) -> dict[bytes, bytes]:
    """Values from this node's copy, b"" if missing. Does not create the database. Raises CtdbpyError."""
    paths = configured.paths(node)
    if not any(paths.persistent.glob(f"{DATABASE}.*")) and not _exists(paths.socket):
        return dict.fromkeys(keys, b"")
    with Connection(paths.socket, timeout_s=_READ_TIMEOUT_S) as connection:
        database = attach(connection, DATABASE, DbFlag.PERSISTENT)
        with read_locked(connection, database) as tdb:
            return {key: bytes(tdb.fetch(key) or b"")[RecordHeader.SIZE :] for key in keys}


def _exists(socket: Path) -> bool:
    """Without a daemon, the disk is all that this host knows. Raises ClientError, as `local_path`."""
    try:
        with Connection(socket, timeout_s=_READ_TIMEOUT_S) as connection:
            return local_path(connection, DATABASE) is not None
    except NoDaemon:
        return False
