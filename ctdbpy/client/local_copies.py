# SPDX-License-Identifier: GPL-3.0-or-later
"""Reads this node's copy of a small persistent database, also while it is frozen or the node is inactive."""

from __future__ import annotations

import fcntl
import os
from functools import partial
from typing import Final

from ctdbpy import syscalls
from ctdbpy.client.connection import Connection
from ctdbpy.client.nodes import Cluster
from ctdbpy.client.presence import local_path
from ctdbpy.errors import ClientError, StoreError
from ctdbpy.store.tdb import Tdb
from ctdbpy.wire.records import RecordHeader

_LOCK_TIMEOUT_S: Final = 2.0


def read(connection: Connection, name: str) -> dict[bytes, bytes]:
    """All values by key; none if the database does not exist. Raises ClientError.

    This closes the file, which drops all locks that the process has on it.
    """
    path = local_path(connection, name)
    if path is None:
        return {}
    read = partial(_read_between_commits, path)
    try:
        content = read() or Cluster(connection, limit_s=_LOCK_TIMEOUT_S).until(f"'{path}' is unlocked", read)
        with open(syscalls.memfd_create(name), "wb", buffering=0) as copy:
            copy.write(content)
            with Tdb.open(f"/proc/self/fd/{copy.fileno()}", open_flags=os.O_RDWR) as tdb:
                # Without this, libtdb would lock and unlock each of its 100,001 chains.
                tdb.lockall_read_nonblock()
                return {key: value for key, data in tdb.traverse() if (value := data[RecordHeader.SIZE :])}
    except (OSError, StoreError) as error:
        raise ClientError(f"cannot read '{path}': {error}") from error


def _read_between_commits(path: str) -> bytes | None:
    """None during a commit, which locks the file's first byte while it writes. A freeze does not.

    Source: OPEN_LOCK in Samba's lib/tdb/common/transaction.c.
    """
    with open(path, "rb") as file:
        try:
            fcntl.lockf(file, fcntl.LOCK_SH | fcntl.LOCK_NB, 1)
        except BlockingIOError:
            return None
        return file.read()
