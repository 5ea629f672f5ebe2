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
_HELD: Final = (errno.EAGAIN, errno.EACCES)
_KINDS: Final = {"write": fcntl.F_WRLCK, "read": fcntl.F_RDLCK, "none": fcntl.F_UNLCK}


def set_lock(fd: int, kind: str, start: int, length: int, *, waits: bool = False, smbd: bool = False) -> None:
    """Take, change or release ("none") a lock. With `ofd`, it belongs to the open file. Raises OSError."""
    if smbd:
        command = fcntl.F_OFD_SETLKW if waits else fcntl.F_OFD_SETLK
    else:
        command = fcntl.F_SETLKW if waits else fcntl.F_SETLK
    fcntl.fcntl(fd, command, struct.pack(_FLOCK, _KINDS[kind], os.SEEK_SET, start, length, 0))


def try_lock(fd: int, kind: str, start: int, length: int, *, smbd: bool = False) -> bool:
    """Take a lock if it is free. Returns False if another holder has it. Raises OSError."""
    try:
        set_lock(fd, kind, start, length, smbd=smbd)
    except OSError as error:
        if error.errno in _HELD:
            return False
        raise
    return True


def is_held(fd: int, start: int, length: int) -> bool:
    """Whether another process has a lock in this range, as F_GETLK tells. Raises OSError."""
    asked = struct.pack(_FLOCK, fcntl.F_WRLCK, os.SEEK_SET, start, length, 0)
    found: bytes = fcntl.fcntl(fd, fcntl.F_GETLK, asked)
    return bool(struct.unpack(_FLOCK, found[: len(asked)])[0] != fcntl.F_UNLCK)


def wait_for_lock(
    fd: int, kind: str, start: int, length: int, limit_s: float, *, smbd: bool = False
) -> float:
    """Wait for a lock, and return the seconds. Raises OSError, with ETIMEDOUT on timeout."""
    began_s = time.monotonic()
    with _time_limit(limit_s):
        set_lock(fd, kind, start, length, waits=True, smbd=smbd)
    return time.monotonic() - began_s


@contextmanager
def _time_limit(limit_s: float) -> Iterator[None]:
    """Interrupt a system call in the block after this time."""

    def interrupt(_number: int, _frame: FrameType | None) -> None:
        raise OSError(errno.ETIMEDOUT, "timed out waiting for the lock")

    before = signal.signal(signal.SIGALRM, interrupt)
    signal.setitimer(signal.ITIMER_REAL, limit_s)
    try:
        yield
    finally:
        signal.setitimer(signal.ITIMER_REAL, 0)
        signal.signal(signal.SIGALRM, before)
