# SPDX-License-Identifier: GPL-3.0-or-later
"""Atomic access to 64-bit words in memory that processes share.

`struct` is no substitute. It may copy a word byte by byte, zeroes it before writing it, and has no memory
barrier, which CPUs such as arm64 need.
"""

from cpython.buffer cimport PyBUF_SIMPLE, PyBUF_WRITABLE, PyBuffer_Release, PyObject_GetBuffer
from libc.stdint cimport int64_t, uintptr_t

cdef extern from * nogil:
    int64_t __atomic_load_n(int64_t *word, int order)
    void __atomic_store_n(int64_t *word, int64_t value, int order)
    int __ATOMIC_ACQUIRE, __ATOMIC_RELEASE


def load_acquire(memory, Py_ssize_t offset):
    """Read the word at this byte offset. Later reads see all that its writer had written before it."""
    return __atomic_load_n(word_at(memory, offset, PyBUF_SIMPLE), __ATOMIC_ACQUIRE)


def store_release(memory, Py_ssize_t offset, int64_t value):
    """Write the word at this byte offset, after all earlier reads and writes."""
    __atomic_store_n(word_at(memory, offset, PyBUF_WRITABLE), value, __ATOMIC_RELEASE)


cdef int64_t *word_at(memory, Py_ssize_t offset, int flags) except NULL:
    """The address of a word. It is valid until Python code runs again."""
    cdef Py_buffer view
    PyObject_GetBuffer(memory, &view, flags)
    cdef uintptr_t address = <uintptr_t>view.buf + offset
    cdef bint is_inside = 0 <= offset <= view.len - 8
    PyBuffer_Release(&view)
    if not is_inside or address % 8:
        raise ValueError(f"no aligned word at offset {offset}")
    return <int64_t *>address
