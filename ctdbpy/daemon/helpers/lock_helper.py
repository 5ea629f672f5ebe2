# SPDX-License-Identifier: GPL-3.0-or-later
"""The process that holds a lock on a file of the cluster file system, so that the daemon never waits for it.

Started as `python -m ctdbpy.daemon.helpers.lock_helper FD` before it is needed; FD is one end of a stream
socket pair. The lock is an fcntl lock on the file's first byte, like that of upstream's helper, so they
exclude each other.

Lines from the daemon                       answers
take SLOW HANG STALL PATH                   `0 [VALUE]` held, `1` another process has it, `3 TEXT` error
look PATH                                   the same without taking it: `0` means that the lock is free
mkdir PATH                                  none; makes the lock's directory if it is missing
ping [HANG STALL]                           none; must keep coming while the lock is held
write VALUE                                 `written`, or `written TEXT` with the error

A holder can leave a number for the next holders, as in the value block of a DLM lock. It is the file's
content, and 1 in an empty file. A file with any other content has no value, and is never written to.

While this process holds the lock, a second one uses the file once a second. If that has not worked for
SLOW seconds, this process sends `stalled`, and `answers` when it works again. This process releases the lock,
sends `lost TEXT` and exits in these cases:
- The file was removed or replaced.
- The file system has not answered for HANG seconds.
- The daemon has sent nothing for STALL seconds. A stalled daemon must not keep other nodes from leading.

It ends without a message when the socket closes.
"""

from __future__ import annotations

import errno
import fcntl
import os
import re
import select
import signal
import socket
import struct
import sys
import time
from collections.abc import Iterator
from contextlib import suppress
from typing import Final

CHECK_INTERVAL_S: Final = 1.0
#: How often the holder checks its timeouts.
TICK_S: Final = 0.25
#: A tick counts as at most this long, so that a pause of the whole host causes no timeout.
TICK_S_MAX: Final = 1.0
LINE_BYTES_MAX: Final = 8192
#: If the file is replaced while it is being locked, retry with the new one, up to this many times.
ATTEMPTS_MAX: Final = 5

HELD: Final = "0"
CONTENDED: Final = "1"
FAILED: Final = "3"

#: struct flock: type, whence, start, length, pid.
_FLOCK: Final = "hhqqi"
#: The file's content. Its length never changes, so one write replaces it.
_VALUE: Final = b"ctdbpy generation %010d\n"
_VALUE_PATTERN: Final = re.compile(rb"ctdbpy generation (\d{10})\n")
#: The value of an empty file: CTDB's invalid generation.
_NO_GENERATION: Final = 1


class LockFileError(Exception):
    """Why the lock cannot be taken, or is no longer held."""


def acquire(path: str) -> int | None:
    """Open or create the file, and lock it. Returns its fd, None if contended. Raises LockFileError."""
    for _ in range(ATTEMPTS_MAX):
        fd = _open(path)
        try:
            fcntl.lockf(fd, fcntl.LOCK_EX | fcntl.LOCK_NB, 1, 0)
            # The file may have been replaced since then, and another node may have locked the new one.
            status = os.stat(path)
            if (status.st_dev, status.st_ino) == _identity(fd):
                return fd
        except FileNotFoundError:
            pass
        except OSError as error:
            os.close(fd)
            if error.errno in (errno.EACCES, errno.EAGAIN):
                return None
            raise LockFileError(f"cannot lock '{path}': {error.strerror}") from None
        os.close(fd)
    raise LockFileError(f"cannot lock '{path}': another program keeps replacing it")


def is_free(path: str) -> bool:
    """Return whether the lock is free, without disturbing a node that acquires it. Raises LockFileError.

    Makes the file if it is missing. Locks on a file that was removed do not count, because it is another
    file.
    """
    fd = _open(path)
    try:
        query = struct.pack(_FLOCK, fcntl.F_WRLCK, os.SEEK_SET, 0, 1, 0)
        found = struct.unpack(_FLOCK, fcntl.fcntl(fd, fcntl.F_GETLK, query)[: len(query)])
    except OSError as error:
        raise LockFileError(f"cannot look for a lock on '{path}': {error.strerror}") from None
    finally:
        os.close(fd)
    return bool(found[0] == fcntl.F_UNLCK)


def read_value(fd: int) -> int | None:
    """The number that the last holder has left; None if the file cannot be read, or has other content."""
    try:
        content = os.pread(fd, LINE_BYTES_MAX, 0)
    except OSError:
        return None
    if found := _VALUE_PATTERN.fullmatch(content):
        return int(found[1])
    return None if content else _NO_GENERATION


def write_value(fd: int, value: int) -> str:
    """Leave a number for later holders. Returns why that has failed, or ""."""
    try:
        os.pwrite(fd, _VALUE % value, 0)
        os.fdatasync(fd)
    except OSError as error:
        return f"cannot write to it: {error.strerror}"
    return ""


def check(path: str, identity: tuple[int, int]) -> None:
    """Use the file in a way that works only if its file system works. Raises LockFileError.

    Do not call this in the process that holds the lock: closing any descriptor of the file would release it.
    """
    try:
        fd = os.open(path, os.O_RDWR)
    except OSError as error:
        raise LockFileError(f"cannot open lock file '{path}' any more: {error.strerror}") from None
    try:
        if _identity(fd) != identity:
            raise LockFileError(f"'{path}' is another file now: the locked one was removed or replaced")
        # No process locks this byte. But the file system has to ask the other nodes before it knows that.
        fcntl.lockf(fd, fcntl.LOCK_EX, 1, 1)
    except OSError as error:
        raise LockFileError(f"cannot use lock file '{path}' any more: {error.strerror}") from None
    finally:
        os.close(fd)


def serve(connection: socket.socket) -> None:
    """Execute the daemon's requests until one has acquired the lock or the socket closes."""
    for line in _read_lines(connection):
        verb, _, rest = line.partition(" ")
        try:
            match verb:
                case "mkdir":
                    with suppress(OSError):  # The next request reports what is wrong.
                        os.mkdir(rest, 0o700)
                    continue
                case "look":
                    answer = HELD if is_free(rest) else CONTENDED
                case "take":
                    *timeouts, path = rest.split(" ", 3)
                    fd = acquire(path)
                    answer = CONTENDED
                    if fd is not None:
                        value = read_value(fd)
                        _send(connection, HELD if value is None else f"{HELD} {value}")
                        hold(connection, path, fd, tuple(map(float, timeouts)))
                        return
                case _:
                    answer = f"{FAILED} unknown request {verb!r}"
        except LockFileError as failure:
            answer = f"{FAILED} {failure}"
        _send(connection, answer)


def hold(connection: socket.socket, path: str, fd: int, timeouts: tuple[float, ...]) -> None:
    """Hold the lock until the socket closes, or until something is wrong, and report that."""
    checker_pid, checker_socket = _start_checker(path, fd, connection)
    try:
        reason = _watch(connection, checker_socket, path, timeouts)
    finally:
        os.kill(checker_pid, signal.SIGKILL)
    if reason:
        # Report first and release the lock afterwards, because releasing it may hang as well.
        connection.setblocking(False)
        _send(connection, f"lost {reason}")


def _watch(connection: socket.socket, checker: socket.socket, path: str, timeouts: tuple[float, ...]) -> str:
    """Return why the lock must be released; "" if the daemon does not want it any more."""
    slow_s, hang_s, stall_s = timeouts
    checker_fd, received = checker.fileno(), b""
    poll = select.poll()
    poll.register(connection, select.POLLIN)
    poll.register(checker_fd, select.POLLIN)
    silent_s = {connection.fileno(): 0.0, checker_fd: 0.0}
    before_s = time.monotonic()
    is_stalled = False
    while True:
        ready = [number for number, _events in poll.poll(TICK_S * 1000)]
        now_s = time.monotonic()
        for number in silent_s:
            silent_s[number] += min(now_s - before_s, TICK_S_MAX)
        before_s = now_s
        for number in ready:
            silent_s[number] = 0.0
        if connection.fileno() in ready:
            if not (data := connection.recv(LINE_BYTES_MAX)):
                return ""
            *lines, received = (received + data).split(b"\n")
            for line in lines:
                if line.startswith(b"write "):
                    # The checker writes, because this process must never wait for the file system.
                    checker.send(line.removeprefix(b"write "))
                elif line.startswith(b"ping "):
                    hang_s, stall_s = map(float, line.split()[1:])
        if checker_fd in ready:
            text = checker.recv(LINE_BYTES_MAX).decode(errors="replace")
            if text.startswith("written"):
                _send(connection, text)
            elif text != ".":
                return text or f"the process that checks '{path}' has ended"
        if silent_s[checker_fd] > hang_s + CHECK_INTERVAL_S:
            return f"the file system of '{path}' has not answered for {hang_s:g} s"
        if is_stalled is not (silent_s[checker_fd] > slow_s + CHECK_INTERVAL_S):
            is_stalled = not is_stalled
            _send(connection, "stalled" if is_stalled else "answers")
        if silent_s[connection.fileno()] > stall_s:
            return f"the daemon has been stalled for {stall_s:g} s"


def _start_checker(path: str, fd: int, connection: socket.socket) -> tuple[int, socket.socket]:
    """Start a process that sends a dot each second while the file works. Returns its pid and a socket."""
    identity = _identity(fd)
    ours, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
    pid = os.fork()
    if pid:
        theirs.close()
        return pid, ours
    try:
        ours.close()
        connection.close()
        _run_checker(path, fd, identity, theirs)
    finally:
        # Even after an error, this process must not continue with the parent's code.
        os._exit(0)


def _run_checker(path: str, fd: int, identity: tuple[int, int], holder: socket.socket) -> None:
    poll = select.poll()
    poll.register(holder, select.POLLIN)
    while True:
        try:
            check(path, identity)
        except LockFileError as failure:
            holder.send(str(failure).encode(errors="replace"))
            return
        holder.send(b".")
        if poll.poll(CHECK_INTERVAL_S * 1000):
            if not (value := holder.recv(LINE_BYTES_MAX)):
                return
            holder.send(f"written {write_value(fd, int(value))}".rstrip().encode(errors="replace"))


def _open(path: str) -> int:
    try:
        return os.open(path, os.O_RDWR | os.O_CREAT, 0o600)
    except FileNotFoundError:
        directory = os.path.dirname(path)
        raise LockFileError(
            f"cannot make lock file '{path}': there is no directory '{directory}'; "
            "mount the cluster file system, or make the directory on it"
        ) from None
    except OSError as error:
        raise LockFileError(f"cannot open lock file '{path}': {error.strerror}") from None


def _identity(fd: int) -> tuple[int, int]:
    status = os.fstat(fd)
    return status.st_dev, status.st_ino


def _read_lines(connection: socket.socket) -> Iterator[str]:
    received = b""
    while data := connection.recv(LINE_BYTES_MAX):
        *lines, received = (received + data).split(b"\n")
        for line in lines:
            yield os.fsdecode(line)


def _send(connection: socket.socket, line: str) -> None:
    connection.sendall(os.fsencode(f"{line}\n"))


def main() -> None:
    """Serve the socket; its descriptor is the only argument."""
    # Ctrl-C in a terminal also reaches the daemon, which releases the lock when it is ready.
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    with socket.socket(fileno=int(sys.argv[1])) as connection:
        try:
            serve(connection)
        except OSError:
            # The daemon is gone, or has closed its end of the socket.
            pass
        os._exit(0)


if __name__ == "__main__":
    main()
