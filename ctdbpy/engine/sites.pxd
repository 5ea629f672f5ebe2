# SPDX-License-Identifier: GPL-3.0-or-later
# The engine's support for clusters with several sites.

from libc.stdint cimport uint32_t
from libcpp.string cimport string
from libcpp.unordered_map cimport unordered_map
from libcpp.unordered_set cimport unordered_set

from ctdbpy.engine.pushes cimport RecordPushes

cdef class RemoteRecords(RecordPushes):
    # By db_id: keys of this lmaster's records whose dmaster is a remote node.
    cdef unordered_map[uint32_t, unordered_set[string]] remote_keys
    # Databases for which `remote_keys` may be incomplete.
    cdef unordered_set[uint32_t] incomplete_dbs

    cdef bint is_remote(self, uint32_t pnn) noexcept nogil
