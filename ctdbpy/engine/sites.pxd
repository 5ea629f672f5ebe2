# SPDX-License-Identifier: GPL-3.0-or-later
# What the core asks of the engine in a cluster over several sites.

from libc.stdint cimport uint32_t
from libcpp.string cimport string
from libcpp.unordered_map cimport unordered_map
from libcpp.unordered_set cimport unordered_set

from ctdbpy.engine.file_locks cimport FileLocks

cdef class Sites(FileLocks):
    # By db_id: keys of the records that this lmaster has passed to remote nodes, and that have not come back.
    cdef unordered_map[uint32_t, unordered_set[string]] lent
    # Databases of which `lent` may lack keys.
    cdef unordered_set[uint32_t] unlisted
