# SPDX-License-Identifier: GPL-3.0-or-later
"""Reserves disk space behind the end of each database file, so that a full disk does not stop a recovery.

A recovery rewrites a file in a transaction, for which libtdb appends a copy of the old blocks. The reserved
blocks belong to the file, but not to its size: no other program can take them, and libtdb does not see them.

Source: fallocate(2), FALLOC_FL_KEEP_SIZE.
"""

from __future__ import annotations

import ctypes
import os
from contextlib import suppress
from typing import Final

from ctdbpy.store.disk_errors import free_bytes
from ctdbpy.store.tdb import Tdb

_MIB: Final = 1 << 20
RESERVE_BYTES_MAX: Final = 64 * _MIB
#: Reserves leave this much free. On a small file system they would take the space of other databases.
FREE_BYTES_MIN: Final = 128 * _MIB
_KEEP_SIZE: Final = 1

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
        missing = stats.st_size + wanted - stats.st_blocks * 512
        if missing > 0 and free_bytes(os.path.dirname(tdb.path)) - missing >= FREE_BYTES_MIN:
            _fallocate(tdb.fileno(), _KEEP_SIZE, stats.st_size, wanted)


def make_reserve_usable(tdb: Tdb) -> None:
    """Before the commit of a recovery: free the reserve if libtdb could not grow the file into it.

    XFS refuses libtdb's posix_fallocate on a full disk, even for blocks that the file has already. The file
    has to be frozen, so that no other process grows it meanwhile.
    """
    wanted = _wanted_bytes(tdb)
    if tdb.is_in_memory or free_bytes(os.path.dirname(tdb.path)) >= wanted:
        return
    with suppress(OSError):
        stats = os.fstat(tdb.fileno())
        # Ask only for blocks that the file has, so that the test takes no space.
        if _fallocate(tdb.fileno(), _KEEP_SIZE, 0, min(stats.st_blocks * 512, wanted)):
            os.ftruncate(tdb.fileno(), stats.st_size)


def _wanted_bytes(tdb: Tdb) -> int:
    # libtdb allocates twice the size that it needs for the copy.
    return min(2 * tdb.map_size + _MIB, RESERVE_BYTES_MAX)
