# SPDX-License-Identifier: GPL-3.0-or-later
"""Reserves memory, so that later work of this process needs none from the kernel.

A leader may have to fence while its host has no free memory, and memory may come back only when the fence is
done: programs wait for a cluster file system that waits for the fence. The daemon starts this process with
PYTHONMALLOC=malloc, so all of Python's memory comes from the heap that is made here and locked.

Source: mallopt(3), mlockall(2).
"""

from __future__ import annotations

import ctypes
import gc
from typing import Final

#: About thirty times the memory that one fence needs.
RESERVE_BYTES: Final = 4 << 20
_PAGE: Final = 4096
#: Parameters of mallopt: never give memory back, take it from the heap alone, and have one heap.
_M_TRIM_THRESHOLD, _M_MMAP_MAX, _M_ARENA_MAX = -1, -4, -8


def reserve() -> None:
    """Grow the heap and touch all its pages. `realtime.lock_memory` then keeps them resident."""
    libc = ctypes.CDLL(None)
    for parameter, value in ((_M_ARENA_MAX, 1), (_M_MMAP_MAX, 0), (_M_TRIM_THRESHOLD, -1)):
        libc.mallopt(parameter, value)
    gc.collect()
    gc.freeze()
    block = bytearray(RESERVE_BYTES)
    block[::_PAGE] = b"\1" * len(range(0, RESERVE_BYTES, _PAGE))
