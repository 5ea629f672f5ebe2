# SPDX-License-Identifier: GPL-3.0-or-later
"""The blocks of the disk heartbeat on a shared block device, or in a file of a cluster file system."""

from __future__ import annotations

import errno
import mmap
import os
import stat
from collections.abc import Sequence

from ctdbpy.errors import HostError, ProtocolError
from ctdbpy.wire.disk_slots import AREA_BYTES, BLOCK_BYTES, Slot, is_ours

_CREATE_HINT = (
    "make room for it: truncate -s 1M FILE, or for a device dd if=/dev/zero of=DEVICE bs=1M count=1"
)


class DiskFile:
    """Bypasses the page cache. Each call blocks for as long as the disk takes."""

    def __init__(self, path: str) -> None:
        self._path = path
        # O_DIRECT needs page-aligned memory.
        self._memory = mmap.mmap(-1, AREA_BYTES)
        self._view = memoryview(self._memory)
        self._fd = -1

    def open(self) -> None:
        """Open the disk, and check that it contains no foreign data. Raises HostError."""
        if problem := self._open_and_check():
            self.close()
            raise HostError(f"cannot use '{self._path}' for the disk heartbeat: {problem}")

    def _open_and_check(self) -> str:
        flags = os.O_RDWR | os.O_DSYNC | os.O_CLOEXEC
        try:
            try:
                self._fd = os.open(self._path, flags | os.O_DIRECT)
            except OSError as error:
                if error.errno != errno.EINVAL:
                    raise
                # Some file systems, such as tmpfs, do not support O_DIRECT.
                self._fd = os.open(self._path, flags)
            size = os.preadv(self._fd, [self._view], 0)
        except OSError as error:
            hint = f"; {_CREATE_HINT}" if error.errno == errno.ENOENT else ""
            return f"{error.strerror}{hint}"
        if size < AREA_BYTES:
            return f"it has less than 1 MiB; {_CREATE_HINT}"
        for start in range(0, AREA_BYTES, BLOCK_BYTES):
            if not is_ours(bytes(self._view[start : start + BLOCK_BYTES])):
                return f"it has other data at byte {start}. Name another device, or {_CREATE_HINT}"
        return ""

    @property
    def is_open(self) -> bool:
        """True after `open`, until an error."""
        return self._fd >= 0

    def is_path_lost(self) -> bool:
        """True if the open disk was removed or replaced, so that the next start would not find it."""
        try:
            opened, named = os.fstat(self._fd), os.stat(self._path)
        except OSError as error:
            return error.errno == errno.ENOENT
        if stat.S_ISBLK(opened.st_mode):
            return opened.st_rdev != named.st_rdev
        return not os.path.samestat(opened, named)

    def close(self) -> None:
        """Close the disk. The path may refer to another device when it is reopened."""
        if self._fd >= 0:
            os.close(self._fd)
            self._fd = -1

    def read(self, count: int) -> Sequence[Slot | None]:
        """The blocks of the first `count` nodes. None: empty or damaged. Raises OSError."""
        size = count * BLOCK_BYTES
        if os.preadv(self._fd, [self._view[:size]], 0) < size:
            raise OSError(errno.EIO, "it has become shorter")
        return [_parse_slot(bytes(self._view[at : at + BLOCK_BYTES])) for at in range(0, size, BLOCK_BYTES)]

    def write(self, slot: Slot) -> None:
        """Write a node's block, and wait until it is on the disk. Raises OSError."""
        self._view[:BLOCK_BYTES] = slot.pack()
        if os.pwritev(self._fd, [self._view[:BLOCK_BYTES]], slot.pnn * BLOCK_BYTES) < BLOCK_BYTES:
            raise OSError(errno.EIO, "only a part was written")


def _parse_slot(block: bytes) -> Slot | None:
    try:
        return Slot.unpack(block)
    except ProtocolError:
        # Treat the block as unchanged. Another host may be writing it right now.
        return None
