# SPDX-License-Identifier: GPL-3.0-or-later
# Databases and their records: chain locks, record headers, storing, the delete queue.

from libc.stdint cimport uint32_t, uint64_t
from libcpp cimport bool as cbool
from libcpp.string cimport string
from libcpp.unordered_map cimport unordered_map
from libcpp.vector cimport vector

from ctdbpy.engine.engine_types cimport Buffer, Db, Header
from ctdbpy.engine.routing cimport PacketRouter

cdef enum DbFlag:
    DB_PERSISTENT = 1
    DB_READONLY = 2
    DB_STICKY = 4
    DB_REPLICATED = 8
    # Persistent or replicated: every node has a full copy, and writes go through transactions.
    DB_NON_VOLATILE = 9

# Limit of the delete queue. A full vacuum scan finds the empty records that did not fit.
cdef enum:
    DELETIONS_MAX = 1000000

cdef enum ReadResult:
    RECORD_ABSENT = 0
    RECORD_FOUND = 1
    RECORD_UNREADABLE = 2

cdef class RecordStore(PacketRouter):
    cdef unordered_map[uint32_t, Db *] dbs
    cdef vector[uint32_t] lmasters
    cdef Buffer record               # the record read last, header and data; empty when there was none
    cdef string keybuf               # a key to look up in a map; reused to avoid allocations
    cdef uint64_t write_errors
    cdef cbool freelist_busy        # the last `lock` failed because another process held the free list

    cdef Db *db(self, uint32_t db_id) noexcept nogil
    cdef uint32_t lmaster(self, Db *db, const char *key, uint32_t keylen) noexcept nogil
    cdef cbool lock(self, Db *db, const char *key, uint32_t keylen) noexcept nogil
    cdef void unlock(self, Db *db, const char *key, uint32_t keylen) noexcept nogil
    cdef int read(self, Db *db, const char *key, uint32_t keylen, Header *header) noexcept nogil
    cdef int read_as_dmaster(self, Db *db, const char *key, uint32_t keylen, Header *header) noexcept nogil
    cdef int finish_read(self, Db *db, int status, Header *header) noexcept nogil
    cdef const char *data(self) noexcept nogil
    cdef uint32_t datalen(self) noexcept nogil
    cdef cbool store_raw(self, Db *db, const char *key, uint32_t keylen, Header *header, const char *data,
                         uint32_t datalen) noexcept nogil
    cdef cbool erase(self, Db *db, const char *key, uint32_t keylen) noexcept nogil
    cdef cbool store(self, Db *db, const char *key, uint32_t keylen, Header *header, const char *data,
                     uint32_t datalen) noexcept nogil
    cdef cbool read_or_create(self, Db *db, const char *key, uint32_t keylen, Header *header) noexcept nogil
