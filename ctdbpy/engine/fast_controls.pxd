# SPDX-License-Identifier: GPL-3.0-or-later
# Controls that the engine answers itself, because Samba sends them for every login or file.

from libc.stdint cimport uint32_t, uint64_t
from libcpp cimport bool as cbool

from ctdbpy.engine.engine_types cimport Conn, Db
from ctdbpy.engine.prefetch cimport Prefetch

cdef class FastControls(Prefetch):
    cdef void fill_control(self, char *p, uint32_t opcode, uint64_t srvid, uint32_t client_id, uint32_t flags,
                           uint32_t datalen) noexcept nogil
    cdef char *begin_control_reply(self, Conn *conn, uint32_t reqid, uint32_t status, size_t datalen,
                                   size_t errorlen) noexcept nogil
    cdef cbool answer_control(self, Conn *requester_conn, char *p, size_t n) noexcept nogil
    cdef void answer_vnnmap(self, Conn *requester_conn, uint32_t reqid) noexcept nogil
    cdef cbool handle_schedule_deletion(self, const char *data, uint32_t n) noexcept nogil
    cdef void queue_deletion(self, Db *db, const char *header, const char *key, size_t keylen) noexcept nogil
    cdef cbool is_registered(self, uint32_t pid, uint64_t srvid) noexcept nogil
