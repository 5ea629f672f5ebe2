# SPDX-License-Identifier: GPL-3.0-or-later
"""Ring buffers in shared memory, for messages between two processes.

A write to a socket or pipe needs kernel memory, and fails or blocks if there is none. A ring buffer needs
only preallocated pages, and an eventfd that wakes the other process.
"""

from __future__ import annotations

import mmap
import os
from typing import Final

from ctdbpy import syscalls
from ctdbpy.host.atomics import load_acquire, store_release

#: The buffer size for each direction. A request has about 100 bytes.
RING_BYTES: Final = 1 << 15
MEMORY_BYTES: Final = 2 * RING_BYTES
#: A ring begins with counters of all bytes written and read so far. Only the writer changes the first, only
#: the reader the second.
_COUNTER_BYTES: Final = 8
_CAPACITY: Final = RING_BYTES - 2 * _COUNTER_BYTES


class Mailbox:
    """The ring buffer for one direction. `direction` is 0 or 1, and the same for writer and reader."""

    def __init__(self, memory: mmap.mmap, direction: int, wake_fd: int) -> None:
        self._memory = memory
        self._start = direction * RING_BYTES
        self._data_start = self._start + 2 * _COUNTER_BYTES
        self.wake_fd = wake_fd

    def write(self, data: bytes) -> bool:
        """Append bytes, and wake the reader. Returns False if the buffer is full."""
        written, read = self._counters()
        if written - read + len(data) > _CAPACITY:
            return False
        offset = written % _CAPACITY
        first = data[: _CAPACITY - offset]
        self._memory[self._data_start + offset : self._data_start + offset + len(first)] = first
        rest = data[len(first) :]
        self._memory[self._data_start : self._data_start + len(rest)] = rest
        store_release(self._memory, self._start, written + len(data))
        os.eventfd_write(self.wake_fd, 1)
        return True

    def read(self) -> bytes:
        """Remove and return all bytes that are there."""
        try:
            os.eventfd_read(self.wake_fd)
        except BlockingIOError:
            pass
        written, read = self._counters()
        offset, length = read % _CAPACITY, written - read
        first = self._memory[self._data_start + offset : self._data_start + min(offset + length, _CAPACITY)]
        rest = self._memory[self._data_start : self._data_start + length - len(first)]
        store_release(self._memory, self._start + _COUNTER_BYTES, written)
        return first + rest

    def _counters(self) -> tuple[int, int]:
        written = load_acquire(self._memory, self._start)
        return written, load_acquire(self._memory, self._start + _COUNTER_BYTES)


def make_memory() -> tuple[int, mmap.mmap]:
    """Memory for both directions, and its file descriptor for the other process."""
    fd = syscalls.memfd_create("ctdbpy-mailbox")
    os.ftruncate(fd, MEMORY_BYTES)
    memory = mmap.mmap(fd, MEMORY_BYTES)
    # Touch all pages, so that the kernel allocates them now.
    memory[:] = bytes(MEMORY_BYTES)
    return fd, memory


def make_wake_fd() -> int:
    """An eventfd for one direction."""
    return os.eventfd(0, os.EFD_CLOEXEC | os.EFD_NONBLOCK)
