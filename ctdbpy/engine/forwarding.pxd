# SPDX-License-Identifier: GPL-3.0-or-later
# Controls that clients send to other nodes, forwarded without Python.

from libc.stdint cimport uint32_t, uint64_t
from libcpp cimport bool as cbool
from libcpp.map cimport map as ordered_map
from libcpp.string cimport string
from libcpp.unordered_set cimport unordered_set

from ctdbpy.engine.fast_controls cimport FastControls
from ctdbpy.engine.engine_types cimport Conn, ForwardedControl

cdef class ControlForwarding(FastControls):
    cdef ordered_map[uint32_t, ForwardedControl] forwarded  # by the reqid of the packet to the other node
    cdef unordered_set[string] known_processes  # each is a pnn, and the data of a question to that node
    cdef uint32_t last_reqid
    cdef uint64_t control_timeout_us

    cdef cbool forward_control(self, Conn *conn, uint32_t pnn, const char *p, size_t n) noexcept nogil
    cdef cbool is_process_known(self, uint32_t pnn, const char *question, size_t n) noexcept nogil
    cdef void forward_reply(self, uint32_t pnn, const char *p, size_t n) noexcept nogil
    cdef char *begin_answer(self, ForwardedControl *control, uint32_t status, size_t datalen,
                            size_t errorlen) noexcept nogil
    cdef uint32_t new_reqid(self) noexcept nogil
