# SPDX-License-Identifier: GPL-3.0-or-later
"""`ping_pong`: test whether a cluster file system keeps locks and data coherent between its nodes.

Each process always holds one byte-range lock of a ring and waits for the next. Run it on two nodes, on the
same file, with more locks than nodes: the rate falls when the second one starts. With -rw each process adds 1
to the locked bytes, and prints as `data increment` how much they have grown since its last round.
If the data is coherent, that is the number of processes.
"""

from __future__ import annotations

import fcntl
import getopt
import mmap
import os
import struct
import sys
import time
from collections.abc import Sequence
from typing import Final

USAGE: Final = """\
ping_pong -rwmc <file> <num_locks>
ping_pong -l <file>

Options
 -r    do reads
 -w    do writes
 -m    use mmap
 -c    check locks
 -l    test for working byte range locks
"""
#: struct flock: type, whence, start, length, pid.
_FLOCK: Final = "hhqqi"
#: The clock is read once in this many steps.
_STEPS_PER_CLOCK_READ: Final = 16


def main(argv: Sequence[str] | None = None) -> int:
    """Run until interrupted, or until a lock fails. Returns the exit code."""
    try:
        flags, args = getopt.gnu_getopt(list(sys.argv[1:] if argv is None else argv), "rwmcl")
        path, num_locks = args[0], int(args[1]) if "-l" not in dict(flags) else 0
    except (getopt.GetoptError, IndexError, ValueError):
        sys.stdout.write(USAGE)
        return 1
    options = {name for name, _value in flags}
    if num_locks <= 0 and "-l" not in options:
        print("num_locks should be > 0")
        return 1
    try:
        fd = os.open(path, os.O_RDWR | os.O_CREAT, 0o600)
    except OSError as error:
        print(f"cannot open '{path}': {error.strerror}")
        return 1
    try:
        return _test_locks(fd) if "-l" in options else _Ring(fd, num_locks, options).run()
    except KeyboardInterrupt:
        print()
        return 0
    finally:
        os.close(fd)


def _test_locks(fd: int) -> int:
    try:
        fcntl.lockf(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except OSError:
        print("file already locked, calling check_lock to tell us who has it locked:")
        print(_describe_holder(fd, 0, 0))
        print("Working POSIX byte range locks")
        return 0
    print("Holding lock, press any key to continue...")
    print("You should run the same command on another node now.", flush=True)
    sys.stdin.readline()
    print("Good bye.")
    return 0


class _Ring:
    """The ring of locks, as one process cycles through it."""

    def __init__(self, fd: int, num_locks: int, options: set[str]) -> None:
        self._fd = fd
        self._num_locks = num_locks
        self._reads = "-r" in options
        self._writes = "-w" in options
        self._checks = "-c" in options
        os.ftruncate(fd, num_locks + 1)
        self._map = mmap.mmap(fd, num_locks + 1) if "-m" in options else None
        #: The byte that this process has last read at each offset.
        self._seen = bytearray(num_locks)
        self._increment = 0

    def run(self) -> int:
        """Loop forever. Returns 1 if another process has a lock that this one holds."""
        fd, num_locks = self._fd, self._num_locks
        fcntl.lockf(fd, fcntl.LOCK_EX, 1, 0)
        offset = rounds = locks = 0
        began_s = time.monotonic()
        while True:
            next_offset = (offset + 1) % num_locks
            fcntl.lockf(fd, fcntl.LOCK_EX, 1, next_offset)
            if self._checks and (holder := _describe_holder(fd, offset, 1)):
                print(holder)
                return 1
            if self._reads or self._writes:
                self._read_write(offset, rounds)
            fcntl.lockf(fd, fcntl.LOCK_UN, 1, offset)
            offset = next_offset
            rounds += 1
            locks += 2
            if rounds % _STEPS_PER_CLOCK_READ == 0 and (took_s := time.monotonic() - began_s) > 1:
                print(f"{int(locks / took_s):8} locks/sec", end="\r", flush=True)
                began_s, locks = time.monotonic(), 0

    def _read_write(self, offset: int, rounds: int) -> None:
        if self._reads:
            value = self._map[offset] if self._map is not None else os.pread(self._fd, 1, offset)[0]
            increment = (value - self._seen[offset]) % 256
            self._seen[offset] = value
            # The first round reads what earlier runs have left in the file.
            if rounds > self._num_locks and increment != self._increment:
                self._increment = increment
                print(f"data increment = {increment}", flush=True)
        if self._writes:
            value = (self._seen[offset] + 1) % 256
            if self._map is not None:
                self._map[offset] = value
            else:
                os.pwrite(self._fd, bytes((value,)), offset)


def _describe_holder(fd: int, start: int, length: int) -> str:
    """A text about the other process that holds this lock; "" if there is none."""
    query = struct.pack(_FLOCK, fcntl.F_WRLCK, os.SEEK_SET, start, length, 0)
    kind, _whence, start, length, pid = struct.unpack(
        _FLOCK, fcntl.fcntl(fd, fcntl.F_GETLK, query)[: len(query)]
    )
    if kind == fcntl.F_UNLCK:
        return ""
    return f"check_lock failed: lock held: pid='{pid}', type='{kind}', start='{start}', len='{length}'"
