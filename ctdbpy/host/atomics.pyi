# SPDX-License-Identifier: GPL-3.0-or-later
"""Types of atomics.pyx, where the functions are described."""

from __future__ import annotations

import mmap

def load_acquire(memory: mmap.mmap, offset: int) -> int: ...
def store_release(memory: mmap.mmap, offset: int, value: int) -> None: ...
