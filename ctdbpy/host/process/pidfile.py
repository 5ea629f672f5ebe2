# SPDX-License-Identifier: GPL-3.0-or-later
"""The pid file. It is locked while the daemon lives, so that a second daemon (ours or upstream's) notices it.

It has a POSIX record lock, like upstream's, and this belongs to the process. So the process that acquires it
must be the one that stays. It must not open and close the file elsewhere, because that would drop the lock.
"""

from __future__ import annotations

import errno
import fcntl
import os
import struct
from pathlib import Path

from ctdbpy.errors import HostError
from ctdbpy.host.process.descriptions import describe_process, is_running

_FLOCK = struct.Struct("hhqqi4x")
"""struct flock of 64-bit Linux: l_type, l_whence, l_start, l_len, l_pid."""

PID_TEXT_BYTES_MAX = 32


class PidFile:
    """A pid file that this process holds.

    note: what was in the file, if an earlier daemon had left it behind; else None.
    """

    def __init__(self, path: Path, fd: int, note: str | None) -> None:
        self.path = path
        self.note = note
        self._fd = fd
        self._pid = os.getpid()

    @classmethod
    def acquire(cls, path: Path) -> PidFile:
        """Create the file or take it over, lock it and write our pid.

        Raises HostError if it cannot be written, or if another process holds it, which the text then names.
        """
        # A daemon removes its file when it ends. If it did so since we opened the file, we have locked a
        # removed one. Then try again.
        for _attempt in range(10):
            fd = _open(path)
            try:
                _lock(fd, path)
                if _is_same_file(fd, path):
                    note = _describe_stale_file(fd, path)
                    os.ftruncate(fd, 0)
                    os.pwrite(fd, f"{os.getpid()}\n".encode(), 0)
                    return cls(path, fd, note)
            except OSError as error:
                os.close(fd)
                raise HostError(f"cannot write the pid file '{path}': {error.strerror}") from error
            except HostError:
                os.close(fd)
                raise
            os.close(fd)
        raise HostError(f"cannot lock the pid file '{path}': something keeps replacing it")

    def release(self) -> None:
        """Remove the file if it is still ours, and release the lock. Harmless if repeated, or in a child."""
        if self._fd < 0 or os.getpid() != self._pid:
            return
        try:
            if _is_same_file(self._fd, self.path):
                self.path.unlink(missing_ok=True)
        finally:
            os.close(self._fd)
            self._fd = -1


def find_holder(path: Path) -> int | None:
    """Return the pid of the daemon that holds a pid file, or None. That daemon itself must not call this."""
    try:
        with path.open("rb") as file:
            return _locking_pid(file.fileno())
    except OSError:
        return None


def _open(path: Path) -> int:
    try:
        return os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC | os.O_NOFOLLOW | os.O_NONBLOCK, 0o644)
    except FileNotFoundError as error:
        raise HostError(
            f"cannot create the pid file '{path}': the directory '{path.parent}' does not exist"
        ) from error
    except OSError as error:
        why = "it is a symbolic link; remove it" if error.errno == errno.ELOOP else error.strerror
        raise HostError(f"cannot open the pid file '{path}': {why}") from error


def _lock(fd: int, path: Path) -> None:
    try:
        fcntl.lockf(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except (BlockingIOError, PermissionError) as error:
        raise HostError(
            f"cannot lock the pid file '{path}': {_holder_of(fd)} holds it; "
            "a daemon is running already, stop it first"
        ) from error


def _holder_of(fd: int) -> str:
    """Describe the process that holds the lock, by the kernel's pid or else by the one in the file."""
    return describe_process(_locking_pid(fd) or _written_pid(fd) or 0)


def _locking_pid(fd: int) -> int | None:
    answer = fcntl.fcntl(fd, fcntl.F_GETLK, _FLOCK.pack(fcntl.F_WRLCK, os.SEEK_SET, 0, 0, 0))
    pid: int = _FLOCK.unpack(answer)[4]
    return pid if pid > 0 else None


def _written_pid(fd: int) -> int | None:
    text = os.pread(fd, PID_TEXT_BYTES_MAX, 0).strip()
    return int(text) if text.isdigit() else None


def _is_same_file(fd: int, path: Path) -> bool:
    try:
        named = path.lstat()
    except FileNotFoundError:
        return False
    return os.path.samestat(os.fstat(fd), named)


def _describe_stale_file(fd: int, path: Path) -> str | None:
    """Describe what a daemon that did not end properly has left in the locked file; None if it is new."""
    if os.fstat(fd).st_size == 0:
        return None
    pid = _written_pid(fd)
    if pid is None:
        return f"the pid file '{path}' had no pid in it; taken over"
    if is_running(pid):
        return f"the pid file '{path}' named {describe_process(pid)}, which does not hold it; taken over"
    return f"the pid file '{path}' was left by process {pid}, which is gone; taken over"
