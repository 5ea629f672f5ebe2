# SPDX-License-Identifier: GPL-3.0-or-later
# Copies of a record on all nodes, for Samba's persistent handles.

from libc.stdint cimport uint32_t
from libcpp cimport bool as cbool
from libcpp.map cimport map as ordered_map
from libcpp.unordered_set cimport unordered_set

from ctdbpy.engine.engine_types cimport PendingPush, PushedRecord
from ctdbpy.engine.forwarding cimport ControlForwarding

cdef class RecordPushes(ControlForwarding):
    cdef ordered_map[uint32_t, PendingPush] pushes            # by the reqid of the packets to the other nodes
    cdef ordered_map[uint32_t, uint32_t] push_targets  # pnn -> the opcode with which it stores a copy
    cdef unordered_set[uint32_t] pushed_dbs            # the databases in which this node has seen a push

    cdef cbool parse_push(self, const char *p, size_t n, PushedRecord *pushed) noexcept nogil
    cdef void answer_push(self, uint32_t client_id, const char *p, const char *error) noexcept nogil
    cdef int push(self, PushedRecord *pushed, uint32_t client_id, const char *p, size_t n) noexcept nogil
    cdef void send_copies(self, PushedRecord *pushed, uint32_t client_id, const char *p,
                          size_t n) noexcept nogil
    cdef void send_copy(self, uint32_t pnn, uint32_t opcode, uint32_t reqid,
                        PushedRecord *pushed) noexcept nogil
    cdef int push_deletion(self, PushedRecord *pushed) noexcept nogil
    cdef int store_copy(self, PushedRecord *pushed) noexcept nogil
    cdef void finish_push(self, uint32_t reqid, cbool is_stored) noexcept nogil
