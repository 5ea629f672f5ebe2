# SPDX-License-Identifier: GPL-3.0-or-later
"""Finds the empty hash chains of a TDB file, so that bulk operations can skip them.

A file has 100,001 chains, and most of Samba's databases use few of them. libtdb takes 2 ms to visit them all,
while clients wait for the recovery. Reading the table of chains takes a twentieth of that.

A file begins with a header. If its locks are mutexes, these follow, and then the header again. After it
come the offset of the free list and the offset of each chain's first record, or 0. This is TDB's
versioned file format. A file with any other version or feature is left to libtdb, and no mutex is read.

Source: Samba's lib/tdb/common/tdb_private.h (tdb_header) and mutex.c.
"""

from __future__ import annotations

import functools
import os
import struct
from typing import Final

from ctdbpy.store.tdb import Tdb

#: Version, number of chains, features, and bytes before the second header.
_HEADER: Final = struct.Struct("=32xII20xII100x")
_VERSION: Final = 0x2601196D
_FEATURE_MUTEXES: Final = 1
HEADER_BYTES: Final = _HEADER.size
OFFSET_BYTES: Final = 4


def mutex_bytes(tdb: Tdb) -> int | None:
    """Bytes before the second header, 0 without mutexes; None if the file has an unknown layout."""
    return mutex_bytes_in(tdb.fileno(), tdb.hash_size)


def mutex_bytes_in(descriptor: int, hash_size: int) -> int | None:
    """`mutex_bytes` for a file that is open without libtdb."""
    try:
        first = _HEADER.unpack(os.pread(descriptor, HEADER_BYTES, 0))
        version, chains, features, skipped = first
        if version != _VERSION or chains != hash_size or features != (_FEATURE_MUTEXES if skipped else 0):
            return None
        return skipped if _HEADER.unpack(os.pread(descriptor, HEADER_BYTES, skipped)) == first else None
    except (OSError, struct.error):
        return None


def chain_starts(tdb: Tdb) -> bytes | None:
    """Return four bytes for each chain, all 0 if it is empty; None if the file has an unknown layout.

    This reads the file, not an open transaction. The result holds only while all chains are locked.
    """
    size, skipped = tdb.hash_size * OFFSET_BYTES, mutex_bytes(tdb)
    if skipped is None:
        return None
    try:
        starts = os.pread(tdb.fileno(), size, skipped + HEADER_BYTES + OFFSET_BYTES)
    except OSError:
        return None
    return starts if len(starts) == size else None


def are_empty(starts: bytes | None) -> bool:
    """True if this result of `chain_starts` proves that the file has no record."""
    return starts is not None and starts == _zeros(len(starts))


@functools.lru_cache(maxsize=1)
def _zeros(size: int) -> bytes:
    return bytes(size)
