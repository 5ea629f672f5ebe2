# SPDX-License-Identifier: GPL-3.0-or-later
# Fewer round trips between sites for the locks of a file.

from libc.stdint cimport uint32_t, uint64_t
from libcpp cimport bool as cbool
from libcpp.deque cimport deque
from libcpp.string cimport string
from libcpp.vector cimport vector

from ctdbpy.engine.pushes cimport RecordPushes

cdef struct Living:
    uint64_t heard_us
    uint64_t file       # hash of the key for which it waits
    uint32_t pnn
    char pid_srvid[12]

cdef class FileLocks(RecordPushes):
    cdef deque[Living] living                       # processes that nodes of other sites have just named
    cdef deque[string] recalls                      # keys of the records to ask for at the end of this turn
    cdef vector[uint64_t] recalled                  # hashes of the waits that have had their recall

    cdef cbool is_remote(self, uint32_t pnn) noexcept nogil
    cdef void fetch_ahead(self, uint32_t db_id, const char *key, uint32_t keylen) noexcept nogil
    cdef void prepare_wakeup(self, uint32_t pnn, const char *key, uint32_t keylen,
                             const char *watcher) noexcept nogil
    cdef cbool is_living(self, uint32_t pnn, const char *pid_srvid) noexcept nogil
