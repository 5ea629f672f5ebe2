# SPDX-License-Identifier: GPL-3.0-or-later
"""Reads maintenance records from a node's own copy of their database.

The file is opened without locks, because a drained node and a node without a majority keep it frozen.
"""

from __future__ import annotations

import os
import threading
from pathlib import Path
from typing import Final

from ctdbpy.errors import ProtocolError, StoreError
from ctdbpy.store.tdb import NOLOCK, OpenError, Tdb
from ctdbpy.waiting import attempts
from ctdbpy.wire.maintenance import Maintenance, record_key
from ctdbpy.wire.records import RecordHeader

#: libtdb lets a process open a file only once at a time.
_open_lock = threading.Lock()
#: While a commit or a recovery writes the file, libtdb does not open it for a reader without locks.
_COMMIT_S: Final = 2.0
_RETRY_S: Final = 0.005


def fetch_maintenance(path: Path, address: str) -> Maintenance | None:
    """The record of the node with this private address; None if it has no valid one. Raises StoreError."""
    value = _fetch(path, record_key(address))[RecordHeader.SIZE :]
    try:
        return Maintenance.unpack(value) if value else None
    except ProtocolError:
        return None


def read_maintenance(path: Path, address: str) -> Maintenance | None:
    """As `fetch_maintenance`, but also None if the file is missing or cannot be read."""
    try:
        return fetch_maintenance(path, address)
    except StoreError:
        return None


def _fetch(path: Path, key: bytes) -> bytes:
    for _ in attempts(_RETRY_S, _COMMIT_S):
        try:
            with _open_lock, Tdb.open(path, flags=NOLOCK, open_flags=os.O_RDONLY) as tdb:
                return tdb.fetch(key) or b""
        except OpenError as error:
            failure = error
            if error.errno:
                break
    raise failure
