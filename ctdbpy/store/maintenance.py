# SPDX-License-Identifier: GPL-3.0-or-later
"""Reads maintenance records from a node's own copy of their database.

The file is opened without locks, because a drained node and a node without a majority keep it frozen.
"""

from __future__ import annotations

import os
import threading
from pathlib import Path

from ctdbpy.errors import ProtocolError, StoreError
from ctdbpy.store.tdb import NOLOCK, Tdb
from ctdbpy.wire.maintenance import Maintenance, record_key
from ctdbpy.wire.records import RecordHeader

#: libtdb lets a process open a file only once at a time.
_open_lock = threading.Lock()


def fetch_maintenance(path: Path, address: str) -> Maintenance | None:
    """The record of the node with this private address; None if it has no valid one. Raises StoreError."""
    with _open_lock, Tdb.open(path, flags=NOLOCK, open_flags=os.O_RDONLY) as tdb:
        value = (tdb.fetch(record_key(address)) or b"")[RecordHeader.SIZE :]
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
