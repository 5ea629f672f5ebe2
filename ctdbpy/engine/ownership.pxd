# SPDX-License-Identifier: GPL-3.0-or-later
# Ownership of records: calls and migration between nodes.

from libc.stdint cimport uint32_t, uint64_t
from libcpp cimport bool as cbool
from libcpp.string cimport string
from libcpp.unordered_map cimport unordered_map
from libcpp.unordered_set cimport unordered_set

from ctdbpy.engine.delegation cimport Delegation
from ctdbpy.engine.engine_types cimport Db, Header

cdef class Ownership(Delegation):
    cdef cbool call_answered         # the current packet answered a call; `finish_pending` is due
    cdef unordered_map[string, uint32_t] awaited_commits  # by transaction lock key: commits still to arrive
    cdef unordered_set[uint32_t] excluded       # lost remote nodes: no record migrates to or from them

    cdef void note_commit(self, const char *p, size_t n) noexcept nogil

    cdef int handle_client_call(self, uint32_t client_id, char *p, size_t n, cbool queued) noexcept nogil
    cdef int serve_client(self, Db *db, const char *key, uint32_t keylen, uint32_t client_id, char *p,
                          size_t n) noexcept nogil
    cdef int handle_node_call(self, char *p, size_t n, cbool queued) noexcept nogil
    cdef int serve_node(self, Db *db, const char *key, uint32_t keylen, char *p, size_t n) noexcept nogil
    cdef void send_data(self, uint32_t requester, uint32_t reqid, Header *header) noexcept nogil
    cdef void refuse(self, uint32_t requester, uint32_t operation, uint32_t reqid) noexcept nogil
    cdef void redirect(self, Db *db, const char *key, uint32_t keylen, uint32_t dmaster, char *p,
                       size_t n) noexcept nogil
    cdef int migrate_to(self, Db *db, const char *key, uint32_t keylen, Header *header, uint32_t requester,
                        uint32_t reqid) noexcept nogil
    cdef cbool send_dmaster(self, uint32_t operation, uint32_t destnode, uint32_t reqid, Db *db,
                            Header *header, uint32_t dmaster, uint32_t old_dmaster, const char *key,
                            uint32_t keylen, const char *data, uint32_t datalen) noexcept nogil
    cdef int handle_dmaster_packet(self, char *p, size_t n, cbool queued) noexcept nogil
    cdef int serve_lmaster(self, Db *db, const char *key, uint32_t keylen, const char *data, uint32_t datalen,
                           uint64_t rsn, uint32_t flags, char *p) noexcept nogil
    cdef int become_dmaster(self, Db *db, const char *key, uint32_t keylen, const char *data,
                            uint32_t datalen, uint64_t rsn, uint32_t flags, uint32_t reqid,
                            uint32_t old_dmaster) noexcept nogil
