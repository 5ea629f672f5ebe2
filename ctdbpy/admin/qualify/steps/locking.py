# SPDX-License-Identifier: GPL-3.0-or-later
"""Byte-range locks as smbd and other programs take them.

Source: fcntl(2). Process locks belong to a process. Open-file-description locks belong to an open file, and
smbd uses these unless `smbd force process locks` is set.
"""

from __future__ import annotations

import errno
import fcntl
import os
import signal
import struct
import time
from collections.abc import Iterator
from contextlib import contextmanager
from types import FrameType
from typing import Final

#: struct flock: type, whence, start, length, pid.
_FLOCK: Final = "hhqqi"
_CONFLICT_ERRNOS: Final = (errno.EAGAIN, errno.EACCES)
_KINDS: Final = {"write": fcntl.F_WRLCK, "read": fcntl.F_RDLCK, "none": fcntl.F_UNLCK}


def set_lock(
    fd: int, kind: str, start: int, length: int, *, blocking: bool = False, ofd: bool = False
) -> None:
    """Take, change or release ("none") a lock. With `ofd`, it belongs to the open file. Raises OSError."""
    if ofd:
        command = fcntl.F_OFD_SETLKW if blocking else fcntl.F_OFD_SETLK
    else:
        command = fcntl.F_SETLKW if blocking else fcntl.F_SETLK
    fcntl.fcntl(fd, command, struct.pack(_FLOCK, _KINDS[kind], os.SEEK_SET, start, length, 0))


def try_lock(fd: int, kind: str, start: int, length: int, *, ofd: bool = False) -> bool:
    """Take a lock if it is free. Returns False if another holder has it. Raises OSError."""
    try:
        set_lock(fd, kind, start, length, ofd=ofd)
    except OSError as error:
        if error.errno in _CONFLICT_ERRNOS:
            return False
        raise
    return True


def is_held(fd: int, start: int, length: int) -> bool:
    """Whether another process has a lock in this range, as F_GETLK tells. Raises OSError."""
    request = struct.pack(_FLOCK, fcntl.F_WRLCK, os.SEEK_SET, start, length, 0)
    reply: bytes = fcntl.fcntl(fd, fcntl.F_GETLK, request)
    return bool(struct.unpack(_FLOCK, reply[: len(request)])[0] != fcntl.F_UNLCK)


def wait_for_lock(
    fd: int, kind: str, start: int, length: int, timeout_s: float, *, ofd: bool = False
) -> float:
    """Wait for a lock, and return the seconds. Raises OSError, with ETIMEDOUT on timeout."""
    started_s = time.monotonic()
    with _timeout(timeout_s):
        set_lock(fd, kind, start, length, blocking=True, ofd=ofd)
    return time.monotonic() - started_s


@contextmanager
def _timeout(timeout_s: float) -> Iterator[None]:
    """Interrupt a system call in the block after this time."""

    def interrupt(_number: int, _frame: FrameType | None) -> None:
        raise OSError(errno.ETIMEDOUT, "timed out waiting for the lock")

    old_handler = signal.signal(signal.SIGALRM, interrupt)
    signal.setitimer(signal.ITIMER_REAL, timeout_s)
    try:
        yield
    finally:
        signal.setitimer(signal.ITIMER_REAL, 0)
        signal.signal(signal.SIGALRM, old_handler)
