# SPDX-License-Identifier: GPL-3.0-or-later
# distutils: language = c++
# cython: language_level=3, boundscheck=False, wraparound=False, cdivision=True, initializedcheck=False
"""Forwards CHECK_PID_SRVID controls from clients to other nodes, without Python.

When several nodes have a file open, smbd checks on nearly every open, close and lock whether the other
processes still exist. Forwarded controls have the highest bit of their request id set. The core never sets
it, so the replies can be told apart.

smbd takes an error for "the process is dead". So a question without an answer is never refused here: if the
link breaks, the core decides (`core.messaging.process_checks`), and after the timeout the process exists.

The core names the processes of remote nodes that are known to exist (`core.messaging.remote_processes`). A
question about one of them is answered here, and any other about a remote node goes to the core.

Source: docs/reference 5.7.
"""

from cython.operator cimport dereference, postincrement
from libc.stdint cimport uint32_t, uint64_t
from libc.string cimport memcpy
from libcpp cimport bool as cbool

from ctdbpy.engine.connections cimport UPCALL_CLIENT_CONTROL
from ctdbpy.engine.fast_controls cimport FastControls
from ctdbpy.engine.engine_types cimport CONN_CLIENT, Conn, ForwardedControl, load32, store32
from ctdbpy.engine.fields cimport (
    AT_BODY, AT_CONTROL_CLIENT_ID, AT_CONTROL_DATALEN, AT_CONTROL_FLAGS, AT_CONTROL_OPCODE, AT_DESTNODE,
    AT_REPLY_DATALEN, AT_REPLY_ERRORLEN, AT_REPLY_STATUS, AT_REQID,
)

cdef enum:
    OP_REQ_CONTROL = 7
    CONTROL_DATA = 60
    REPLY_CONTROL_DATA = 44
    CONTROL_NOREPLY = 1
    CHECK_PID_SRVID = 151
    NODE_DISCONNECTED = 0x01
    # Controls beyond this limit go through the core.
    FORWARDED_MAX = 100000
    FORWARDED_BYTES_MAX = 80

cdef uint32_t ENGINE_REQID_BIT = 0x80000000


cdef class ControlForwarding(FastControls):
    """Controls that wait for the answer of another node."""

    def __cinit__(self):
        self.control_timeout_us = 60 * 1000000

    def set_process_known(self, uint32_t pnn, bytes question not None, cbool is_known):
        self.keybuf.assign(<const char *>&pnn, 4)
        self.keybuf.append(<const char *>question, len(question))
        if is_known:
            self.known_processes.insert(self.keybuf)
        else:
            self.known_processes.erase(self.keybuf)

    cdef void handle_client_control(self, Conn *conn, char *p, size_t n) noexcept nogil:
        cdef uint32_t pnn = load32(p + AT_DESTNODE)
        if pnn < self.node_flags.size() and pnn != self.pnn and self.forward_control(conn, pnn, p, n):
            return
        FastControls.handle_client_control(self, conn, p, n)

    cdef cbool forward_control(self, Conn *conn, uint32_t pnn, const char *p, size_t n) noexcept nogil:
        """Send a client's control to another node, or answer it. False if the core has to handle it."""
        cdef ForwardedControl *control
        cdef uint32_t reqid
        cdef char *q
        if n < CONTROL_DATA or load32(p + AT_CONTROL_OPCODE) != CHECK_PID_SRVID \
                or load32(p + AT_CONTROL_DATALEN) > n - CONTROL_DATA or n > FORWARDED_BYTES_MAX \
                or load32(p + AT_CONTROL_FLAGS) & CONTROL_NOREPLY \
                or self.node_flags[pnn] & NODE_DISCONNECTED or not self.is_reachable(pnn) \
                or self.forwarded.size() >= FORWARDED_MAX:
            return False
        if pnn < self.remote.size() and self.remote[pnn]:
            if not self.is_process_known(pnn, p + CONTROL_DATA, load32(p + AT_CONTROL_DATALEN)):
                return False
            self.begin_control_reply(conn, load32(p + AT_REQID), 0, 0, 0)
            return True
        reqid = self.new_reqid()
        q = self.begin_node_packet(pnn, OP_REQ_CONTROL, n, reqid, self.pnn)
        if q == NULL:
            return False
        memcpy(q + AT_BODY, p + AT_BODY, n - AT_BODY)
        store32(q + AT_CONTROL_CLIENT_ID, conn.id)
        control = &self.forwarded[reqid]
        control.pnn = pnn
        control.client_id = conn.id
        control.packet.assign(p, n)
        control.due_us = self.now_us + self.control_timeout_us
        return True

    cdef cbool is_process_known(self, uint32_t pnn, const char *question, size_t n) noexcept nogil:
        self.keybuf.assign(<const char *>&pnn, 4)
        self.keybuf.append(question, n)
        return self.known_processes.count(self.keybuf) != 0

    cdef uint32_t new_reqid(self) noexcept nogil:
        """A new request id for a control whose reply the engine handles itself."""
        self.last_reqid = (self.last_reqid + 1) | ENGINE_REQID_BIT
        return self.last_reqid

    cdef void handle_node_reply(self, uint32_t pnn, char *p, size_t n) noexcept nogil:
        if load32(p + AT_REQID) & ENGINE_REQID_BIT:
            self.forward_reply(pnn, p, n)
        else:
            FastControls.handle_node_reply(self, pnn, p, n)

    cdef void forward_reply(self, uint32_t pnn, const char *p, size_t n) noexcept nogil:
        """Forward a node's reply to the client, unless the control has timed out."""
        cdef char *q
        cdef uint32_t datalen = load32(p + AT_REPLY_DATALEN), errorlen = load32(p + AT_REPLY_ERRORLEN)
        it = self.forwarded.find(load32(p + AT_REQID))
        if it == self.forwarded.end() or dereference(it).second.pnn != pnn:
            return
        if <uint64_t>datalen + errorlen > n - REPLY_CONTROL_DATA:
            datalen = errorlen = 0
        q = self.begin_answer(&dereference(it).second, load32(p + AT_REPLY_STATUS), datalen, errorlen)
        if q != NULL:
            memcpy(q, p + REPLY_CONTROL_DATA, datalen + errorlen)
        self.forwarded.erase(it)

    cdef char *begin_answer(self, ForwardedControl *control, uint32_t status, size_t datalen,
                            size_t errorlen) noexcept nogil:
        """As `begin_control_reply`, to the client that has sent this control."""
        cdef Conn *conn = self.client(control.client_id)
        if conn == NULL:
            return NULL
        return self.begin_control_reply(conn, load32(control.packet.data() + AT_REQID), status, datalen,
                                        errorlen)

    cdef void cleanup_conn(self, Conn *conn) noexcept nogil:
        cdef ForwardedControl *control
        FastControls.cleanup_conn(self, conn)
        if conn.kind == CONN_CLIENT:
            return
        it = self.forwarded.begin()
        while it != self.forwarded.end():
            control = &dereference(it).second
            if control.pnn == conn.pnn:
                self.upcall(UPCALL_CLIENT_CONTROL, control.client_id, 0, control.packet.data(),
                            control.packet.size())
                it = self.forwarded.erase(it)
            else:
                postincrement(it)

    # -- time --------------------------------------------------------------------

    cdef void run_timers(self) noexcept nogil:
        # The map is in order of sending, except when request ids wrap around.
        while not self.forwarded.empty() and dereference(self.forwarded.begin()).second.due_us <= self.now_us:
            self.begin_answer(&dereference(self.forwarded.begin()).second, 0, 0, 0)
            self.forwarded.erase(self.forwarded.begin())
        FastControls.run_timers(self)

    cdef uint64_t next_due_us(self) noexcept nogil:
        cdef uint64_t due = FastControls.next_due_us(self)
        if self.forwarded.empty():
            return due
        if due == 0:
            return dereference(self.forwarded.begin()).second.due_us
        return min(due, dereference(self.forwarded.begin()).second.due_us)
