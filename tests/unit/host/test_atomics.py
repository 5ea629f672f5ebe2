# SPDX-License-Identifier: GPL-3.0-or-later
"""Words in shared memory."""

from __future__ import annotations

import mmap
import struct

import pytest

from ctdbpy.host.atomics import load_acquire, store_release


def test_a_word_is_a_native_signed_number():
    with mmap.mmap(-1, 16) as memory:
        store_release(memory, 8, -1 << 40)
        assert struct.unpack("qq", memory) == (0, -1 << 40)
        assert load_acquire(memory, 8) == -1 << 40


@pytest.mark.parametrize("offset", [-8, 4, 16])
def test_a_word_that_is_outside_or_unaligned_is_refused(offset):
    with mmap.mmap(-1, 20) as memory, pytest.raises(ValueError, match="no aligned word"):
        load_acquire(memory, offset)


def test_read_only_memory_is_not_written():
    with mmap.mmap(-1, 8, prot=mmap.PROT_READ) as memory:
        assert load_acquire(memory, 0) == 0
        with pytest.raises(BufferError):
            store_release(memory, 0, 1)
