# SPDX-License-Identifier: GPL-3.0-or-later
# A growable buffer that libtdb callbacks can fill without the GIL and without C++ exceptions.

from libc.stdint cimport uint32_t
from libc.stdlib cimport free, realloc
from libc.string cimport memcpy

cdef struct ByteBuffer:
    unsigned char *base
    size_t size
    size_t capacity

# Reserve space for `more` bytes, doubling the capacity as needed; False if memory runs out.
cdef inline bint reserve(ByteBuffer *packed, size_t more) noexcept nogil:
    cdef size_t capacity
    cdef void *base
    if packed.size + more <= packed.capacity:
        return True
    capacity = packed.capacity * 2 if packed.capacity > 2048 else 4096
    while capacity < packed.size + more:
        capacity *= 2
    base = realloc(packed.base, capacity)
    if base == NULL:
        return False
    packed.base = <unsigned char *>base
    packed.capacity = capacity
    return True

# Append bytes. Call `reserve` first, also for `put32`.
cdef inline void put(ByteBuffer *packed, const void *source, size_t size) noexcept nogil:
    if size:
        memcpy(packed.base + packed.size, source, size)
        packed.size += size

cdef inline void put32(ByteBuffer *packed, uint32_t value) noexcept nogil:
    memcpy(packed.base + packed.size, &value, 4)
    packed.size += 4

cdef inline uint32_t get32(const unsigned char *at) noexcept nogil:
    cdef uint32_t value
    memcpy(&value, at, 4)
    return value

cdef inline void release(ByteBuffer *packed) noexcept nogil:
    free(packed.base)
    packed.base = NULL
    packed.size = 0
    packed.capacity = 0
