# SPDX-License-Identifier: GPL-3.0-or-later
"""Diagnoses full and read-only file systems, which libtdb's errors seldom mention."""

from __future__ import annotations

import os
import re
from typing import Final

from ctdbpy.errors import NO_SPACE, READ_ONLY, StoreError

#: A transaction may need twice the size of the database.
_TRANSACTION_FACTOR: Final = 2
_MIB: Final = 1 << 20
#: ext4 counts blocks as free that it gives to no program, not even to root. 32 MiB have been seen.
_HELD_BACK_BYTES: Final = 64 * _MIB
#: In the message of a libtdb error: the process has lacked a lock, memory or a descriptor.
_TRANSIENT: Final = re.compile(r"\b(TDB_ERR_(OOM|LOCK|NOLOCK|LOCK_TIMEOUT)|ENOMEM|EMFILE|ENFILE|ENOLCK) \(")


def is_transient(error: StoreError) -> bool:
    """True if this error of libtdb says nothing about the content of the file."""
    return bool(_TRANSIENT.search(str(error)))


def describe_disk_error(error: Exception, path: str) -> str:
    """Describe a database's error together with the state of its file system.

    If the file system is certainly the cause, only that is named.
    """
    directory = os.path.dirname(path) or "."
    try:
        stats = os.statvfs(directory)
        size = os.stat(path).st_size if os.path.exists(path) else 0
    except OSError as reason:
        return f"cannot check the disk of {directory} ({reason.strerror}) after this error: {error}"
    if stats.f_flag & os.ST_RDONLY:
        return f"{directory} {READ_ONLY}"
    free = usable_bytes(stats)
    text = f"{NO_SPACE} {directory} ({free / _MIB:.1f} MiB free)"
    if free < _MIB:
        return text
    return f"{text}: {error}" if free < _TRANSACTION_FACTOR * size else str(error)


def require_space(path: str, size: int) -> None:
    """Raise StoreError if the file system has no space for a file of this size.

    libtdb maps a new file before its blocks are allocated. On a full disk, a write then raises SIGBUS.
    """
    directory = os.path.dirname(path) or "."
    try:
        stats = os.statvfs(directory)
        allocated = os.stat(path).st_blocks * 512 if os.path.exists(path) else 0
    except OSError:
        # libtdb will hit the same error and report it.
        return
    free = usable_bytes(stats)
    if free < size - allocated:
        sizes = f"{free / _MIB:.1f} MiB free, {(size - allocated) / _MIB:.1f} MiB needed"
        raise StoreError(f"cannot make {path!r}: {NO_SPACE} {directory} ({sizes})")


def free_bytes(directory: str | os.PathLike[str]) -> int:
    """How many bytes this process can still write there: 0 on a read-only or failed file system."""
    try:
        stats = os.statvfs(directory)
    except OSError:
        return 0
    return 0 if stats.f_flag & os.ST_RDONLY else usable_bytes(stats)


def usable_bytes(stats: os.statvfs_result) -> int:
    """How many bytes root can still write on a file system."""
    return max(stats.f_bavail * stats.f_frsize, stats.f_bfree * stats.f_frsize - _HELD_BACK_BYTES)


def sync_path(path: str | os.PathLike[str]) -> None:
    """fsync a file or directory. Raises OSError."""
    descriptor = os.open(path, os.O_RDONLY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)
