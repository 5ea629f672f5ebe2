# SPDX-License-Identifier: GPL-3.0-or-later
# Fetching the records of files before smbd asks for them.

from libc.stdint cimport uint32_t, uint64_t
from libcpp cimport bool as cbool

from ctdbpy.engine.engine_types cimport Db
from ctdbpy.engine.ownership cimport Ownership

cdef enum:
    STREAMS = 16

# Files with ascending inode numbers that this node's clients use.
cdef struct Stream:
    uint64_t device
    uint64_t last       # the highest inode number that was used
    uint64_t used       # bit n: `last - n` was used
    uint64_t fetched    # the highest one whose records were asked for
    uint64_t at_us      # when `last` was used; 0 for a free entry

cdef class Prefetch(Ownership):
    cdef uint32_t prefetch_max
    cdef Stream streams[STREAMS]

    cdef void note_use(self, Db *db, const char *key, size_t keylen) noexcept nogil
    cdef Stream *stream_of(self, uint64_t device, uint64_t inode) noexcept nogil
    cdef cbool is_file(self, Db *db, size_t keylen) noexcept nogil
    cdef void prefetch(self, Db *db, const char *key) noexcept nogil
