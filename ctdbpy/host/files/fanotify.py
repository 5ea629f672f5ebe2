# SPDX-License-Identifier: GPL-3.0-or-later
"""Reports which inodes of a file system are changed through this host's kernel.

One mark covers the whole file system. So it also sees NFS servers, which open files by handle alone.

Source: fanotify(7), fanotify_mark(2), open_by_handle_at(2); Python has no module for them.
"""

from __future__ import annotations

import ctypes
import errno
import os
import struct
from pathlib import Path
from typing import Final

_CLOEXEC, _NONBLOCK, _REPORT_FID = 0x1, 0x2, 0x200
_MARK_ADD, _MARK_FILESYSTEM = 0x1, 0x100
_MODIFY, _ATTRIB, _CLOSE_WRITE, _MOVE, _CREATE, _DELETE = 0x2, 0x4, 0x8, 0xC0, 0x100, 0x200
_MOVE_SELF, _Q_OVERFLOW, _ONDIR = 0x800, 0x4000, 0x4000_0000
#: Writes through mmap show only as CLOSE_WRITE.
_CHANGES: Final = _MODIFY | _ATTRIB | _CLOSE_WRITE | _MOVE | _CREATE | _DELETE | _MOVE_SELF | _ONDIR
_AT_EMPTY_PATH: Final = 0x1000

#: Of `fanotify_event_metadata`: the length of the event, the length of this header, and the mask.
_EVENT: Final = struct.Struct("=I2xHQ")
#: In `fanotify_event_info_fid`, a header and the id of the file system precede the `file_handle`.
_HANDLE_OFFSET: Final = 12
_HANDLE_BYTES_MAX: Final = 128
_EVENT_BYTES_MAX: Final = 256
#: Room for the kernel's whole queue, which has 16,384 events by default.
_READ_BYTES: Final = 4 << 20
_CACHE_MAX: Final = 65_536

_libc = ctypes.CDLL(None, use_errno=True)


class Fanotify:
    """Its descriptor is readable after a change. It keeps no file open, so it does not hinder umount."""

    def __init__(self, directory_fd: int) -> None:
        """Watch a directory's file system. Needs CAP_SYS_ADMIN and CAP_DAC_READ_SEARCH. Raises OSError."""
        self._fd = _check_errno(_libc.fanotify_init(_CLOEXEC | _NONBLOCK | _REPORT_FID, os.O_RDONLY))
        try:
            flags = _MARK_ADD | _MARK_FILESYSTEM
            _check_errno(_libc.fanotify_mark(self._fd, flags, ctypes.c_uint64(_CHANGES), directory_fd, None))
            # A file system that cannot find its own handles would report every file as removed.
            _inode_of(directory_fd, _handle_of(directory_fd))
        except OSError:
            self.close()
            raise
        self._buffer = bytearray(_READ_BYTES)
        #: Inodes by handle. On a cluster file system, each stat may cost a lock.
        self._inode_cache: dict[bytes, int] = {}

    def fileno(self) -> int:
        return self._fd

    def close(self) -> None:
        os.close(self._fd)

    def is_marked(self) -> bool:
        """False once the file system was unmounted: the kernel then drops the mark without an event."""
        return b"fanotify sdev:" in Path(f"/proc/self/fdinfo/{self._fd}").read_bytes()

    def read(self, directory_fd: int) -> tuple[set[int], bool]:
        """The inodes that were changed since the last call, and whether these are all. Raises OSError.

        A new, removed or renamed name counts as a change of its directory.
        """
        try:
            size = os.readv(self._fd, [self._buffer])
        except BlockingIOError:
            return set(), True
        is_complete = size + _EVENT_BYTES_MAX <= _READ_BYTES
        handles, offset = set(), 0
        while offset < size:
            length, header, mask = _EVENT.unpack_from(self._buffer, offset)
            if mask & _Q_OVERFLOW or length <= header + _HANDLE_OFFSET:
                is_complete = False
            else:
                handles.add(bytes(self._buffer[offset + header + _HANDLE_OFFSET : offset + length]))
            offset += length
        if len(self._inode_cache) > _CACHE_MAX:
            self._inode_cache.clear()
        inodes = set()
        for handle in handles:
            try:
                if handle not in self._inode_cache:
                    self._inode_cache[handle] = _inode_of(directory_fd, handle)
                inodes.add(self._inode_cache[handle])
            except OSError as error:
                # If the file is gone, its directory has an event of its own.
                is_complete &= error.errno in (errno.ESTALE, errno.ENOENT)
        return inodes, is_complete


def _handle_of(fd: int) -> bytes:
    handle = ctypes.create_string_buffer(struct.pack("=Ii", _HANDLE_BYTES_MAX, 0) + bytes(_HANDLE_BYTES_MAX))
    _check_errno(_libc.name_to_handle_at(fd, b"", handle, ctypes.byref(ctypes.c_int()), _AT_EMPTY_PATH))
    return handle.raw


def _inode_of(directory_fd: int, handle: bytes) -> int:
    # O_PATH does not open the file itself, so it breaks no lease of Samba or of the NFS server.
    fd = _check_errno(_libc.open_by_handle_at(directory_fd, handle, os.O_PATH | os.O_CLOEXEC))
    try:
        return os.fstat(fd).st_ino
    finally:
        os.close(fd)


def _check_errno(result: int) -> int:
    if result < 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    return result
