# SPDX-License-Identifier: GPL-3.0-or-later
"""Diagnoses full and read-only file systems, which libtdb's errors seldom mention."""

from __future__ import annotations

import os
from typing import Final

from ctdbpy.errors import NO_SPACE, READ_ONLY, StoreError

#: A transaction may need twice the size of the database.
_COPIES: Final = 2
_MIB: Final = 1 << 20


def explained(error: Exception, path: str) -> str:
    """Describe a database's error together with the state of its file system.

    If the file system is certainly the cause, only that is named.
    """
    folder = os.path.dirname(path) or "."
    try:
        found = os.statvfs(folder)
        size = os.stat(path).st_size if os.path.exists(path) else 0
    except OSError as reason:
        return f"cannot check the disk of {folder} ({reason.strerror}) after this error: {error}"
    if found.f_flag & os.ST_RDONLY:
        return f"{folder} {READ_ONLY}"
    free = found.f_bfree * found.f_frsize
    text = f"{NO_SPACE} {folder} ({free / _MIB:.1f} MiB free)"
    if free < _MIB:
        return text
    return f"{text}: {error}" if free < _COPIES * size else str(error)


def need_room(path: str, size: int) -> None:
    """Raise StoreError if the file system has no space for a file of this size.

    libtdb maps a new file before its blocks are allocated. On a full disk, a write then raises SIGBUS.
    """
    folder = os.path.dirname(path) or "."
    try:
        found = os.statvfs(folder)
        has = os.stat(path).st_blocks * 512 if os.path.exists(path) else 0
    except OSError:
        # libtdb will hit the same error and report it.
        return
    free = found.f_bfree * found.f_frsize
    if free < size - has:
        sizes = f"{free / _MIB:.1f} MiB free, {(size - has) / _MIB:.1f} MiB needed"
        raise StoreError(f"cannot make {path!r}: {NO_SPACE} {folder} ({sizes})")


def sync_path(path: str | os.PathLike[str]) -> None:
    """fsync a file or directory. Raises OSError."""
    descriptor = os.open(path, os.O_RDONLY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)
