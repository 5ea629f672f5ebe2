# SPDX-License-Identifier: GPL-3.0-or-later
# The methods of `core.ports.RecordEngine`, except those that open files.

from libc.stdint cimport uint32_t

from ctdbpy.engine.engine_types cimport Db
from ctdbpy.engine.sites cimport RemoteRecords

cdef class CoreApi(RemoteRecords):
    cdef dict tdbs          # db_id -> Tdb: keeps the handles open that the C++ side points to
    cdef dict tracking_tdbs     # db_id -> Tdb of the read-only tracking file

    cdef Db *require_db(self, uint32_t db_id) except NULL
    cdef unpark(self, Db *db)
    cdef unpark_all(self)
