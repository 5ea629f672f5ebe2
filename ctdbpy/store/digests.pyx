# SPDX-License-Identifier: GPL-3.0-or-later
"""The digest of a database: 64 bits that tell whether two copies have the same keys and values.

It is the sum of one hash for each record, so neither the order of the records nor their division into buffers
matters. Headers and deleted records do not count, because a recovery changes or drops them. Digests are
stored in history files: the function must never change. It does not withstand deliberate collisions.
"""

from __future__ import annotations

from cpython.bytes cimport PyBytes_AS_STRING
from libc.stdint cimport uint32_t, uint64_t
from libc.string cimport memcmp, memcpy

from ctdbpy.errors import ProtocolError
from ctdbpy.wire.records import SEQNUM_KEY

cdef enum:
    BUFFER_HEAD = 8
    RECORD_HEAD = 16
    HEADER_BYTES = 24


def add_records(bytes buffer not None, uint64_t number=0, uint64_t digest=0):
    """Add the records of a rec_buffer to (sequence number, digest), and return both. Raises ProtocolError."""
    cdef bytes seqnum_key = SEQNUM_KEY
    cdef const unsigned char *base = <const unsigned char *>PyBytes_AS_STRING(buffer)
    cdef const unsigned char *key
    cdef uint64_t size = len(buffer)
    cdef uint64_t at = BUFFER_HEAD
    cdef uint64_t keylen, datalen
    cdef uint32_t count
    cdef uint32_t head[4]
    if size < BUFFER_HEAD:
        raise ProtocolError(f"cannot decode 'RecBuffer': {size} bytes are too few")
    memcpy(&count, base + 4, 4)
    for _ in range(count):
        if size - at < RECORD_HEAD:
            raise ProtocolError(f"cannot decode 'RecBuffer': {count} records do not fit in {size} bytes")
        memcpy(head, base + at, RECORD_HEAD)
        keylen, datalen = head[2], head[3]
        if head[0] > size - at or RECORD_HEAD + keylen + datalen > head[0]:
            raise ProtocolError(f"cannot decode 'RecBuffer': the record at byte {at} has wrong lengths")
        key = base + at + RECORD_HEAD
        at += head[0]
        if datalen <= HEADER_BYTES:
            continue
        digest += _hash(_hash(0, key, keylen), key + keylen + HEADER_BYTES, datalen - HEADER_BYTES)
        if datalen == HEADER_BYTES + 8 and keylen == <uint64_t>len(seqnum_key):
            if memcmp(key, PyBytes_AS_STRING(seqnum_key), keylen) == 0:
                memcpy(&number, key + keylen + HEADER_BYTES, 8)
    return number, digest


cdef inline uint64_t _hash(uint64_t value, const unsigned char *data, uint64_t size) noexcept nogil:
    cdef uint64_t word, step
    value = _mix(value ^ size)
    while size:
        word, step = 0, min(size, <uint64_t>8)
        memcpy(&word, data, step)
        value = _mix(value ^ word)
        data += step
        size -= step
    return value


cdef inline uint64_t _mix(uint64_t value) noexcept nogil:
    # One step of the generator SplitMix64.
    value += 0x9E3779B97F4A7C15ULL
    value = (value ^ (value >> 30)) * 0xBF58476D1CE4E5B9ULL
    value = (value ^ (value >> 27)) * 0x94D049BB133111EBULL
    return value ^ (value >> 31)
