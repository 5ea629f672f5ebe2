# SPDX-License-Identifier: GPL-3.0-or-later
# Read-only delegations: copies of a record on nodes that only read it.

from libc.stdint cimport uint32_t, uint64_t
from libcpp cimport bool as cbool
from libcpp.vector cimport vector

from ctdbpy.engine.engine_types cimport Buffer, Db, Header
from ctdbpy.engine.ranges cimport KeyRanges

cdef enum DelegationResult:
    NOT_HANDLED = -1  # handle the call as for a record without read-only copies

cdef enum:
    OP_INTERNAL = 100

cdef class Delegation(KeyRanges):
    cdef Buffer bitmap               # the tracking record read last: bit n stands for pnn n

    cdef int handle_client_readonly(self, Db *db, const char *key, uint32_t keylen, Header *header,
                                    cbool wants_readonly, uint32_t client_id, const char *p,
                                    size_t n) noexcept nogil
    cdef int handle_node_readonly(self, Db *db, const char *key, uint32_t keylen, Header *header,
                                  cbool wants_readonly, const char *p, size_t n) noexcept nogil
    cdef int delegate(self, Db *db, const char *key, uint32_t keylen, Header *header, uint32_t requester,
                      uint32_t reqid) noexcept nogil
    cdef int revoke(self, Db *db, const char *key, uint32_t keylen, Header *header, uint32_t client_id,
                    const char *p, size_t n) noexcept nogil
    cdef cbool clear_revoked(self, Db *db, const char *key, uint32_t keylen, Header *header) noexcept nogil
    cdef void defer(self, Db *db, const char *key, uint32_t keylen, uint32_t client_id, const char *p,
                    size_t n) noexcept nogil
    cdef cbool read_bitmap(self, Db *db, const char *key, uint32_t keylen) noexcept nogil
    cdef cbool find_holders(self, Db *db, const char *key, uint32_t keylen,
                            vector[uint32_t] *pnns) noexcept nogil
    cdef void request_revoke(self, Db *db, const char *key, uint32_t keylen, Header *header,
                             vector[uint32_t] *pnns) noexcept nogil
    cdef void submit_revoked(self, uint32_t db_id, const char *key, uint32_t keylen,
                             cbool succeeded) noexcept nogil
    cdef int handle_revoked(self, char *p, size_t n, cbool queued) noexcept nogil
    cdef cbool has_local_writer(self, Db *db, const char *key, uint32_t keylen) noexcept nogil
    cdef void retry_deferred(self, Db *db, const char *key, uint32_t keylen, cbool succeeded) noexcept nogil
    cdef void forget_copies(self, Db *db) noexcept nogil
