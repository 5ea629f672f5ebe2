# SPDX-License-Identifier: GPL-3.0-or-later
# Ranges of keys whose lmaster is the node that used them first.

from libc.stdint cimport uint16_t, uint32_t
from libcpp cimport bool as cbool
from libcpp.vector cimport vector

from ctdbpy.engine.calls cimport PendingCalls
from ctdbpy.engine.engine_types cimport Db

cdef enum Lmaster:
    UNKNOWN_LMASTER = 0xFFFFFFFF

cdef class KeyRanges(PendingCalls):
    cdef cbool has_ranges                  # in this generation
    cdef vector[uint16_t] range_lmasters   # by range: pnn + 1, or 0; empty until the first one is known

    cdef int range_of(self, Db *db, const char *key, uint32_t keylen) noexcept nogil
    cdef uint32_t assigner(self, uint32_t number) noexcept nogil
    cdef cbool request_lmaster(self, Db *db, const char *key, uint32_t keylen) noexcept nogil
    cdef cbool await_lmaster(self, Db *db, const char *key, uint32_t keylen, uint32_t client_id,
                             const char *p, size_t n) noexcept nogil
    cdef void assign(self, uint32_t number, uint32_t pnn) noexcept nogil
    cdef void send_range_call(self, uint32_t pnn, uint32_t callid, uint32_t db_id, uint32_t number,
                              uint32_t datalen) noexcept nogil
    cdef void handle_range_call(self, const char *p, size_t n) noexcept nogil
