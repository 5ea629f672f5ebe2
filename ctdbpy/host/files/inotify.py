# SPDX-License-Identifier: GPL-3.0-or-later
"""Wakes a process when files appear in a directory or disappear from it.

Source: inotify(7); Python has no module for it.
"""

from __future__ import annotations

import ctypes
import os
import struct
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final

_IN_MODIFY: Final = 0x2
_IN_ATTRIB: Final = 0x4
_IN_CLOSE_WRITE: Final = 0x8
_IN_MOVED_FROM: Final = 0x40
_IN_MOVED_TO: Final = 0x80
_IN_CREATE: Final = 0x100
_IN_DELETE: Final = 0x200
_IN_IGNORED: Final = 0x8000
_IN_ONLYDIR: Final = 0x0100_0000
_IN_DONT_FOLLOW: Final = 0x0200_0000
_IN_ISDIR: Final = 0x4000_0000
_CHANGES: Final = _IN_MOVED_FROM | _IN_MOVED_TO | _IN_CREATE | _IN_DELETE | _IN_ONLYDIR
_CONTENTS: Final = _IN_ATTRIB | _IN_CLOSE_WRITE
_READ_BYTES: Final = 1 << 16
#: Of `inotify_event`: the watch, the mask, and the length of the name.
_EVENT: Final = struct.Struct("=iI4xI")


@dataclass(frozen=True, slots=True)
class InotifyEvent:
    """A change in a watched directory. name: "" for the directory itself. is_last: The watch has ended."""

    watch: int
    name: str
    changes_names: bool
    adds_directory: bool
    is_last: bool


class Inotify:
    """Its descriptor is readable after a change."""

    def __init__(self) -> None:
        """Raises OSError."""
        self._libc = ctypes.CDLL(None, use_errno=True)
        self._fd: int = self._libc.inotify_init1(os.O_NONBLOCK | os.O_CLOEXEC)
        if self._fd < 0:
            raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))

    def fileno(self) -> int:
        return self._fd

    def watch(self, directory: Path, *, contents: bool = False) -> bool:
        """Watch a directory, if it is not watched already. Returns False if it does not exist.

        contents: also watch for files that are written, or get another mode or owner.
        """
        changes = _CHANGES | _CONTENTS if contents else _CHANGES
        return bool(self._libc.inotify_add_watch(self._fd, os.fsencode(directory), changes) >= 0)

    @staticmethod
    def max_user_watches() -> int:
        """How many watches all processes of this user may have together. Raises OSError."""
        return int(Path("/proc/sys/fs/inotify/max_user_watches").read_bytes())

    def watch_writes(self, directory: str) -> int:
        """Watch a directory's names, and each write to its files. Returns the watch. Raises OSError."""
        changes = _CHANGES | _CONTENTS | _IN_MODIFY | _IN_DONT_FOLLOW
        watch: int = self._libc.inotify_add_watch(self._fd, os.fsencode(directory), changes)
        if watch < 0:
            raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
        return watch

    def events(self) -> Iterator[InotifyEvent]:
        """Read the oldest changes. The descriptor stays readable if there are more."""
        with suppress(BlockingIOError):
            data, offset = os.read(self._fd, _READ_BYTES), 0
            while offset < len(data):
                watch, mask, length = _EVENT.unpack_from(data, offset)
                offset += _EVENT.size + length
                yield InotifyEvent(
                    watch,
                    os.fsdecode(data[offset - length : offset].rstrip(b"\0")),
                    changes_names=bool(mask & _CHANGES),
                    adds_directory=bool(mask & _IN_ISDIR and mask & (_IN_CREATE | _IN_MOVED_TO)),
                    is_last=bool(mask & _IN_IGNORED),
                )

    def clear(self) -> None:
        """Discard the changes so far, so that the descriptor is readable only after the next one."""
        with suppress(BlockingIOError):
            while os.read(self._fd, _READ_BYTES):
                pass

    def close(self) -> None:
        os.close(self._fd)
