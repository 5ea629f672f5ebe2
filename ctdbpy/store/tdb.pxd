# SPDX-License-Identifier: GPL-3.0-or-later
# An open TDB, as other compiled modules use it.

from ctdbpy.store.libtdb cimport tdb_context

ctypedef int (*Operation)(tdb_context *) noexcept nogil

cdef class Tdb:
    cdef tdb_context *ctx          # NULL once closed
    cdef readonly str path         # "" for an in-memory TDB
    cdef readonly int open_flags   # libtdb's flags as requested
    cdef void *log                 # libtdb's messages since the last call through this class
    cdef readonly tuple identity   # (device, inode) of the file; None in memory
    cdef list locked_keys          # chain locks taken by methods of this class, not by the engine
    cdef int lockalls
    cdef object __weakref__

    cdef tdb_context *handle(self) except NULL
    cdef object make_error(self, str verb)
    cdef str log_text(self)
    cdef int run(self, Operation operation, str verb, bint frozen=*) except -1
    cdef void unlock_everything(self)
