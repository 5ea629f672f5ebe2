# SPDX-License-Identifier: GPL-3.0-or-later
"""Database files that were deleted or replaced, or have lost their header, while the daemon has them open.

The daemon's descriptor still leads to the records. So it can write the file again without another node.
"""

from __future__ import annotations

import os
import struct
from contextlib import suppress
from pathlib import Path
from typing import Final

from ctdbpy.store.chains import HEADER_BYTES, OFFSET_BYTES, mutex_bytes
from ctdbpy.store.kept_copies import copy_file, kept_path, new_file
from ctdbpy.store.tdb import Tdb
from ctdbpy.wire.codecs import U32

#: The start of a header: magic, version, number of chains.
_START: Final = struct.Struct("=9s23x4xI")
_MAGIC: Final = b"TDB file\n"
#: Where the header has the offset of libtdb's recovery area.
_RECOVERY_AT: Final = 44
#: The length and the magic of that area, which is unused or holds a transaction.
_AREA: Final = struct.Struct("=4xI12xI")
_AREA_MAGICS: Final = (0, 0xF53BC0E7)


def is_lost(path: str, inode: int, hash_size: int, descriptor: int | None = None) -> bool:
    """True if programs that open this path do not get the daemon's database.

    descriptor: needed if this process has the file open. Closing a second one would release its locks.
    """
    try:
        if os.stat(path).st_ino != inode:
            return True
        if descriptor is not None:
            return not _has_header(descriptor, hash_size)
        with open(path, "rb", buffering=0) as file:
            return not _has_header(file.fileno(), hash_size)
    except OSError as error:
        return isinstance(error, FileNotFoundError)


def write_again(tdb: Tdb, header: bytes) -> list[int]:
    """Copy the open file to its path, and keep what is there. Raises StoreError.

    Returns the processes that have one of the former files open. None may commit meanwhile.
    header: the one that the file had when it was opened.
    """
    with new_file(tdb.path, os.path.basename(tdb.path)) as temp_path:
        status = os.fstat(tdb.fileno())
        copy_file(tdb, temp_path)
        if not _has_header(tdb.fileno(), tdb.hash_size):
            with open(temp_path, "r+b") as file:
                file.write(
                    header[:_RECOVERY_AT] + bytes(OFFSET_BYTES) + header[_RECOVERY_AT + OFFSET_BYTES :]
                )
                file.truncate(max(status.st_size, HEADER_BYTES + OFFSET_BYTES * (tdb.hash_size + 1)))
        os.chown(temp_path, status.st_uid, status.st_gid)
        os.chmod(temp_path, status.st_mode)
        with suppress(FileNotFoundError):
            os.link(tdb.path, kept_path(tdb, f"{os.path.basename(tdb.path)}.unknown"))
    former = {os.readlink(f"/proc/self/fd/{tdb.fileno()}"), f"{os.path.realpath(tdb.path)} (deleted)"}
    return [int(pid) for pid in os.listdir("/proc") if pid.isdecimal() and _has_open(pid, former)]


def drop_damaged_recovery_area(tdb: Tdb) -> None:
    """Before the wipe of a frozen file: libtdb would keep that area, and believe its length."""
    with suppress(OSError):
        if tdb.is_in_memory or mutex_bytes(tdb) != 0:
            return
        descriptor = tdb.fileno()
        if not (start := U32.unpack(os.pread(descriptor, OFFSET_BYTES, _RECOVERY_AT))):
            return
        length, magic = _AREA.unpack(os.pread(descriptor, _AREA.size, start).ljust(_AREA.size, b"\0"))
        if magic not in _AREA_MAGICS or not 0 < length <= os.fstat(descriptor).st_size - start - _AREA.size:
            os.pwrite(descriptor, bytes(OFFSET_BYTES), _RECOVERY_AT)


def _has_header(descriptor: int, hash_size: int) -> bool:
    start = os.pread(descriptor, _START.size, 0)
    return len(start) == _START.size and _START.unpack(start) == (_MAGIC, hash_size)


def _has_open(pid: str, names: set[str]) -> bool:
    """Compare names, because `stat` would wait for a cluster file system that hangs."""
    with suppress(OSError):
        for link in Path(f"/proc/{pid}/fd").iterdir():
            with suppress(OSError):
                if os.readlink(link) in names:
                    return True
    return False
