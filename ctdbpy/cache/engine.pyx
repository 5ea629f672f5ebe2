# SPDX-License-Identifier: GPL-3.0-or-later
# distutils: language = c++
# distutils: include_dirs = ctdbpy/cache/native /usr/include/fuse3
# distutils: extra_compile_args = -std=c++20 -D_FILE_OFFSET_BITS=64
# distutils: libraries = fuse3 sqlite3
"""The mounted file system for Python. All its work is done by threads without Python, in `native/`."""

from libc.stdint cimport int64_t, uint16_t, uint64_t
from libcpp cimport bool as cbool
from libcpp.map cimport map as cmap
from libcpp.string cimport string
from libcpp.vector cimport vector

import os

from ctdbpy.errors import ServiceError


cdef extern from "mount.hpp" namespace "ctdbpy_cache" nogil:
    cdef cppclass Settings:
        string host, path, directory
        uint16_t port, mount_port
        uint64_t limit
        double keep_free_percent, max_age_s, cut_after_s
        cbool fails_when_cut, writes_back, has_change_stream, sends_copies

    cdef cppclass Item:
        string name
        cbool is_directory
        uint64_t size

    cdef cppclass Traffic:
        uint64_t read, fetched, written

    cdef cppclass Conflict:
        string path, reason, copy
        int64_t at_s

    cdef cppclass CppMount "ctdbpy_cache::Mount":
        CppMount(const Settings &) except +
        void start(const string &, const string &) except +
        int ended_fd()
        cbool stop(double)
        cmap[string, double] statistics()
        cmap[string, Traffic] traffic(double)
        vector[Conflict] conflicts(cbool)
        uint64_t root_fileid()
        void changed(const vector[uint64_t] &)
        void confirm(double, cbool)
        int list(const string &, vector[Item] &)
        int fetch(const string &, uint64_t, uint64_t, uint64_t)
        void unpin_others(uint64_t)
        int drop(const string &)


cdef _check(int error, path):
    if error:
        raise OSError(error, os.strerror(error), path)


cdef class CacheMount:
    """One mounted export."""

    cdef CppMount *_mount

    def __cinit__(self, *, host, path, directory, port, mount_port, limit_bytes, keep_free_percent, max_age_s,
                  fails_when_cut, writes_back, has_change_stream, sends_copies):
        cdef Settings settings
        settings.host = host.encode()
        settings.path = os.fsencode(path)
        settings.directory = os.fsencode(directory)
        settings.port = port
        settings.mount_port = mount_port
        settings.limit = limit_bytes
        settings.keep_free_percent = keep_free_percent
        settings.max_age_s = max_age_s
        settings.fails_when_cut = fails_when_cut
        settings.writes_back = writes_back
        settings.has_change_stream = has_change_stream
        settings.sends_copies = sends_copies
        try:
            with nogil:
                self._mount = new CppMount(settings)
        except RuntimeError as error:
            raise ServiceError(str(error)) from None

    def __dealloc__(self):
        if self._mount is not NULL:
            with nogil:
                del self._mount

    def start(self, mount_point, options):
        cdef string where = os.fsencode(mount_point), what = os.fsencode(options)
        try:
            with nogil:
                self._mount.start(where, what)
        except RuntimeError as error:
            raise ServiceError(str(error)) from None

    def fileno(self):
        return self._mount.ended_fd()

    def stop(self, timeout_s):
        cdef double limit = timeout_s
        cdef cbool is_clean
        with nogil:
            is_clean = self._mount.stop(limit)
        return is_clean

    def statistics(self):
        cdef cmap[string, double] found
        with nogil:
            found = self._mount.statistics()
        return {name.decode(): value for name, value in found}

    def traffic(self, double for_s):
        cdef cmap[string, Traffic] found
        with nogil:
            found = self._mount.traffic(for_s)
        return [(os.fsdecode(each.first), each.second.read, each.second.fetched, each.second.written) for each in found]

    def conflicts(self, *, cbool clears):
        cdef vector[Conflict] found
        with nogil:
            found = self._mount.conflicts(clears)
        return [
            {"path": os.fsdecode(each.path), "reason": each.reason.decode(), "copy": os.fsdecode(each.copy),
             "at_s": each.at_s}
            for each in found
        ]

    def root_fileid(self):
        return self._mount.root_fileid()

    def changed(self, vector[uint64_t] fileids):
        with nogil:
            self._mount.changed(fileids)

    def confirm(self, double age_s, *, cbool has_gap):
        with nogil:
            self._mount.confirm(age_s, has_gap)

    def items(self, path):
        cdef string where = os.fsencode(path)
        cdef vector[Item] found
        cdef int error
        with nogil:
            error = self._mount.list(where, found)
        _check(error, path)
        return [(os.fsdecode(each.name), each.is_directory, each.size) for each in found]

    def fetch(self, path, uint64_t offset, uint64_t count, uint64_t pin_round):
        cdef string where = os.fsencode(path)
        cdef int error
        with nogil:
            error = self._mount.fetch(where, offset, count, pin_round)
        _check(error, path)

    def unpin_others(self, uint64_t pin_round):
        with nogil:
            self._mount.unpin_others(pin_round)

    def drop(self, path):
        cdef string where = os.fsencode(path)
        cdef int error
        with nogil:
            error = self._mount.drop(where)
        _check(error, path)
