# SPDX-License-Identifier: GPL-3.0-or-later
# The record engine: the methods that the event loop calls.

from libc.stdint cimport uint32_t
from libcpp.deque cimport deque
from libcpp.unordered_map cimport unordered_map

from ctdbpy.engine.engine_types cimport Conn, QueuedPacket
from ctdbpy.engine.core_api cimport CoreApi

cdef class Engine(CoreApi):
    cdef unordered_map[uint32_t, deque[QueuedPacket]] deferred    # by client: see `defer_calls`

    cdef void advance(self) noexcept nogil
    cdef void send_traverse_record(self, uint32_t pnn, uint32_t traverse_id, const char *record,
                                   uint32_t n) noexcept nogil
    cdef Conn *link(self, uint32_t link_id)
    cdef feed_conn(self, Conn *conn, bytes data)
    cdef bytes pop_output(self, Conn *conn)
    cdef reply(self, Conn *conn, uint32_t reqid, int status, bytes data, bytes error)
