# SPDX-License-Identifier: GPL-3.0-or-later
"""Reserves disk space behind the end of each database file, so that a full disk does not stop a recovery.

A recovery rewrites a file in a transaction, for which libtdb appends a copy of the old blocks. The reserved
blocks belong to the file, but not to its size: no other program can take them, and libtdb does not see them.

Source: fallocate(2), FALLOC_FL_KEEP_SIZE; statfs(2); tdb_expand_adjust in Samba's lib/tdb/common/io.c.
"""

from __future__ import annotations

import ctypes
import os
from contextlib import suppress
from typing import Final

from ctdbpy.store.chains import OFFSET_BYTES
from ctdbpy.store.disk_errors import free_bytes
from ctdbpy.store.tdb import Tdb

_MIB: Final = 1 << 20
RESERVE_BYTES_MAX: Final = 64 * _MIB
#: Reserves leave this much free. On a small file system they would take the space of other databases.
FREE_BYTES_MIN: Final = 128 * _MIB
#: libtdb grows a file by twice the size of the copy, but by a hundred times that of a small one.
_SMALL_COPY_BYTES, _SMALL_COPY_FACTOR = 100 * 1024, 100
_KEEP_SIZE: Final = 1
_XFS_MAGIC: Final = 0x58465342
_TMPFS_MAGIC: Final = 0x01021994

_libc: Final = ctypes.CDLL(None)
_fallocate: Final = getattr(_libc, "fallocate64", None) or _libc.fallocate
_fallocate.argtypes = (ctypes.c_int, ctypes.c_int, ctypes.c_int64, ctypes.c_int64)


def reserve_space(tdb: Tdb) -> None:
    """Renew the reserve of a file that has grown. Without space or support for that, nothing happens."""
    if tdb.is_in_memory:
        return
    wanted = _wanted_bytes(tdb)
    with suppress(OSError):
        stats = os.fstat(tdb.fileno())
        # XFS also counts blocks that it has set aside for a growing file, and takes them back later.
        missing = wanted if _is_on_xfs(tdb) else stats.st_size + wanted - stats.st_blocks * 512
        if missing > 0 and free_bytes(os.path.dirname(tdb.path)) - missing >= FREE_BYTES_MIN:
            _fallocate(tdb.fileno(), _KEEP_SIZE, stats.st_size, wanted)


def make_reserve_usable(tdb: Tdb) -> None:
    """Before the commit of a recovery: free the reserve if libtdb may be unable to grow the file into it.

    XFS refuses libtdb's posix_fallocate on a full disk, even for blocks that the file has already. A little
    free space proves nothing: it may be the reserve that another database has just freed for its own commit.
    The file has to be frozen, so that no other process grows it meanwhile.
    """
    if not tdb.is_in_memory and free_bytes(os.path.dirname(tdb.path)) < FREE_BYTES_MIN and _is_on_xfs(tdb):
        with suppress(OSError):
            os.ftruncate(tdb.fileno(), os.fstat(tdb.fileno()).st_size)


def covers_small_transaction(tdb: Tdb) -> bool:
    """True if the reserve suffices for a transaction that changes only a few records."""
    return tdb.is_in_memory or _wanted_bytes(tdb) > _SMALL_COPY_FACTOR * _SMALL_COPY_BYTES


def is_on_tmpfs(path: str | os.PathLike[str]) -> bool:
    """If so, files and their reserves take memory."""
    return _file_system_type(path) == _TMPFS_MAGIC


def _is_on_xfs(tdb: Tdb) -> bool:
    return _file_system_type(tdb.path) == _XFS_MAGIC


def _file_system_type(path: str | os.PathLike[str]) -> int | None:
    # The type is the first field of `struct statfs`, which has at most 120 bytes.
    status = (ctypes.c_ulong * 64)()
    return int(status[0]) if _libc.statfs(os.fsencode(path), status) == 0 else None


def _wanted_bytes(tdb: Tdb) -> int:
    growth = 2 * tdb.map_size
    # After a wipe the copy includes the hash table, so it can be small only if that is.
    if tdb.hash_size * OFFSET_BYTES <= _SMALL_COPY_BYTES:
        growth = max(growth, _SMALL_COPY_FACTOR * _SMALL_COPY_BYTES)
    return min(growth + _MIB, RESERVE_BYTES_MAX)
