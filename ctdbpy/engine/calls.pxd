# SPDX-License-Identifier: GPL-3.0-or-later
# Calls that are sent to other nodes, mostly on behalf of clients.

from libc.stdint cimport uint8_t, uint32_t
from libcpp cimport bool as cbool
from libcpp.deque cimport deque
from libcpp.string cimport string
from libcpp.unordered_map cimport unordered_map
from libcpp.vector cimport vector

from ctdbpy.engine.engine_types cimport Conn, Db, Header, PendingCall, QueuedPacket
from ctdbpy.engine.queues cimport PacketQueues

cdef enum:
    OP_REQ_CALL = 0
    OP_REPLY_CALL = 1
    OP_REQ_DMASTER = 2
    OP_REPLY_DMASTER = 3
    OP_REPLY_ERROR = 4
    CALL_DATA = 56
    REPLY_CALL_DATA = 40
    HEADER_BYTES = 24
    CALL_IMMEDIATE_MIGRATION = 1
    CALL_VACUUM = 2
    CALL_WANT_READONLY = 4
    CALL_READ_IN_PLACE = 0x10000
    CALL_IF_EMPTY = 0x20000
    # Ours: CALL_READ_IN_PLACE for FETCH_WITH_HEADER. With that flag, older releases would send no header.
    CALL_HEADER_IN_PLACE = 0x40000

cdef enum CallId:
    CALL_NULL = 0xFF000001
    CALL_FETCH = 0xFF000002
    CALL_FETCH_WITH_HEADER = 0xFF000003

cdef class PendingCalls(PacketQueues):
    cdef vector[PendingCall] pending
    cdef vector[uint32_t] pending_free
    cdef cbool fetch_collapse
    cdef vector[uint8_t] miss_counts  # by key hash: how often the last known dmaster was wrong
    cdef vector[uint8_t] remote      # by pnn: the node is at another site; empty with a single site

    cdef cbool collapse(self, Db *db, const char *key, uint32_t keylen, uint32_t client_id, const char *p,
                        size_t n) noexcept nogil
    cdef void send_call(self, Db *db, uint32_t dmaster, uint32_t client_id, const char *p, size_t n,
                        const char *key, uint32_t keylen) noexcept nogil
    cdef cbool may_read_in_place(self, Db *db, Conn *conn, PendingCall *pending) noexcept nogil
    cdef void migrate_here(self, Db *db, uint32_t dmaster, const char *key, uint32_t keylen,
                           uint32_t flags) noexcept nogil
    cdef uint32_t choose_target(self, Db *db, PendingCall *pending, uint32_t dmaster) noexcept nogil
    cdef uint8_t *miss_counter(self, PendingCall *pending) noexcept nogil
    cdef void update_misses(self, PendingCall *pending, uint32_t old_dmaster) noexcept nogil
    cdef void answer_call(self, uint32_t client_id, uint32_t reqid, uint32_t callid, int status,
                          Header *header, const char *data, uint32_t datalen) noexcept nogil
    cdef PendingCall *find_pending(self, uint32_t reqid) noexcept nogil
    cdef PendingCall *find_pending_for_key(self, uint32_t reqid, Db *db, const char *key,
                                           uint32_t keylen) noexcept nogil
    cdef uint32_t waiters(self, Db *db, const char *key, uint32_t keylen) noexcept nogil
    cdef void answer_pending(self, PendingCall *pending, int status, Header *header, const char *data,
                             uint32_t datalen) noexcept nogil
    cdef void free_pending(self, uint32_t slot) noexcept nogil
    cdef void finish_pending(self, uint32_t reqid) noexcept nogil
    cdef int handle_reply_call(self, char *p, size_t n) noexcept nogil
    cdef void handle_reply_error(self, char *p, size_t n) noexcept nogil
    cdef void store_readonly_copy(self, Db *db, const char *key, uint32_t keylen, Header *header,
                                  const char *data, uint32_t datalen) noexcept nogil
    cdef void purge(self, deque[QueuedPacket] *queue, uint32_t client_id) noexcept nogil
    cdef void purge_all(self, unordered_map[string, deque[QueuedPacket]] *queues,
                        uint32_t client_id) noexcept nogil
    cdef void merge_queues(self, unordered_map[string, deque[QueuedPacket]] *queues,
                           deque[QueuedPacket] *target) noexcept nogil
    cdef void restart_calls(self) noexcept nogil
    cdef void drop_calls(self, Db *db) noexcept nogil
    cdef void fail_waiting(self, uint32_t client_id, const char *p) noexcept nogil
