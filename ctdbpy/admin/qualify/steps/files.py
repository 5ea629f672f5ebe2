# SPDX-License-Identifier: GPL-3.0-or-later
"""Single steps on files: locks, data, names, attributes."""

from __future__ import annotations

import errno
import os
import shutil
import time
from typing import Final

from ctdbpy.admin.qualify.steps import locking
from ctdbpy.admin.qualify.steps.state import AgentState
from ctdbpy.waiting import sleep_until

#: How often to poll for something that another node has changed.
_POLL_INTERVAL_S: Final = 0.01


def make(_state: AgentState, *, file: str, text: str = "", size: int = 0) -> None:
    """Create or replace a file with this text, or with zeros, and close it."""
    fd = os.open(file, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600)
    try:
        os.write(fd, text.encode())
        if size:
            os.ftruncate(fd, size)
    finally:
        os.close(fd)


def make_open(state: AgentState, *, file: str, text: str) -> None:
    """Create a file with this text. The descriptor that has created it stays open."""
    state.files[file] = os.open(file, os.O_RDWR | os.O_CREAT | os.O_EXCL, 0o600)
    write(state, file=file, text=text, sync=True)


def make_many(_state: AgentState, *, directory: str, count: int) -> None:
    """Create empty files with the names 0, 1 and so on."""
    for number in range(count):
        os.close(os.open(f"{directory}/{number}", os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600))


def make_directory(_state: AgentState, *, path: str) -> None:
    os.mkdir(path, 0o700)


def remove(_state: AgentState, *, path: str) -> None:
    """Remove a file, or a directory with everything in it."""
    if os.path.isdir(path) and not os.path.islink(path):
        shutil.rmtree(path)
    else:
        os.unlink(path)


def names(_state: AgentState, *, path: str) -> list[str]:
    """The names in a directory."""
    return sorted(os.listdir(path))


# -- locks -----------------------------------------------------------------------------------------


def lock(
    state: AgentState,
    *,
    file: str,
    start: int = 0,
    length: int = 1,
    kind: str = "write",
    limit_s: float = 5.0,
    smbd: bool = False,
) -> float:
    """Wait for a lock. Returns the seconds that it took."""
    return locking.wait_for_lock(state.file(file), kind, start, length, limit_s, ofd=smbd)


def try_lock(
    state: AgentState, *, file: str, start: int = 0, length: int = 1, kind: str = "write", smbd: bool = False
) -> bool:
    """Take a lock if it is free."""
    return locking.try_lock(state.file(file), kind, start, length, ofd=smbd)


def try_locks(state: AgentState, *, files: list[str]) -> int:
    """Try to lock each of these files. Returns how many locks were free."""
    return sum(locking.try_lock(state.file(each), "write", 0, 1) for each in files)


def unlock(state: AgentState, *, file: str, start: int = 0, length: int = 1, smbd: bool = False) -> None:
    locking.set_lock(state.file(file), "none", start, length, ofd=smbd)


def is_locked(state: AgentState, *, file: str, start: int = 0, length: int = 1) -> bool:
    """Whether another process holds a lock there."""
    return locking.is_held(state.file(file), start, length)


# -- data ------------------------------------------------------------------------------------------


def write(state: AgentState, *, file: str, text: str, sync: bool = False, mtime_s: int | None = None) -> None:
    """Write at the beginning of a file, which stays open. mtime_s: set its times to this afterwards."""
    os.pwrite(state.file(file), text.encode(), 0)
    if mtime_s is not None:
        os.utime(state.file(file), (mtime_s, mtime_s))
    if sync:
        os.fsync(state.file(file))


def read_open(state: AgentState, *, file: str, size: int, offset: int = 0) -> str:
    """Read from a file that stays open from one call to the next."""
    return os.pread(state.file(file), size, offset).decode(errors="replace")


def read(_state: AgentState, *, file: str) -> str | None:
    """Open a file, read all of it and close it. None if there is no such file."""
    try:
        with open(file, "rb") as stream:
            return stream.read().decode(errors="replace")
    except FileNotFoundError:
        return None


def await_text(
    state: AgentState, *, file: str, text: str | None, limit_s: float, is_open: bool = False
) -> float | None:
    """Read a file until it has this text; None: until it is gone. Returns the seconds, None on timeout."""
    started_s = time.monotonic()
    while True:
        # Take the time first: a slow read that returns the new data is not a stale read.
        now_s = time.monotonic()
        found = read_open(state, file=file, size=len(text or "")) if is_open else read(state, file=file)
        if found == text:
            return now_s - started_s
        if now_s - started_s > limit_s:
            return None
        sleep_until(now_s + _POLL_INTERVAL_S)


def await_size(_state: AgentState, *, file: str, size: int, limit_s: float) -> float | None:
    """Ask for a file's size until it is this one. Returns the seconds, None on timeout."""
    started_s = time.monotonic()
    while True:
        try:
            found = os.stat(file).st_size
        except FileNotFoundError:
            found = -1
        now_s = time.monotonic()
        if found == size:
            return now_s - started_s
        if now_s - started_s > limit_s:
            return None
        sleep_until(now_s + _POLL_INTERVAL_S)


# -- attributes ------------------------------------------------------------------------------------


def status(_state: AgentState, *, path: str) -> dict[str, int]:
    """The numbers that identify a file for Samba."""
    found, system = os.stat(path), os.statvfs(path)
    return {"device": found.st_dev, "inode": found.st_ino, "fsid": system.f_fsid}


def set_attribute(_state: AgentState, *, path: str, name: str, value: str) -> None:
    """Set an extended attribute. The value is in hexadecimal digits."""
    os.setxattr(path, name, bytes.fromhex(value))


def attribute(_state: AgentState, *, path: str, name: str) -> str | None:
    """An extended attribute in hexadecimal digits, None if the file does not have it."""
    try:
        return os.getxattr(path, name).hex()
    except OSError as error:
        if error.errno == errno.ENODATA:
            return None
        raise
