# SPDX-License-Identifier: GPL-3.0-or-later
# distutils: language = c++
# cython: language_level=3, boundscheck=False, wraparound=False, cdivision=True, initializedcheck=False
"""Controls that smbd sends at each login, and for nearly every file, answered without Python.

Only successful answers are given here. Everything else (an unknown database, a process that is not connected,
malformed data) goes to the core, which refuses it with an error text.

Source: docs/reference 5.6.
"""

from cython.operator cimport dereference
from libc.stdint cimport uint32_t, uint64_t
from libcpp cimport bool as cbool
from libcpp.string cimport string

from ctdbpy.engine.engine_types cimport CONN_CLIENT, Conn, Db, Header, load32, load64, store32, store64
from ctdbpy.engine.fields cimport (
    AT_CONTROL_CLIENT_ID, AT_CONTROL_DATALEN, AT_CONTROL_FLAGS, AT_CONTROL_OPCODE, AT_CONTROL_PAD,
    AT_CONTROL_SRVID, AT_DESTNODE, AT_REPLY_DATA, AT_REPLY_DATALEN, AT_REPLY_ERRORLEN, AT_REPLY_STATUS,
    AT_REQID,
)
from ctdbpy.engine.prefetch cimport Prefetch
from ctdbpy.engine.records cimport DB_NON_VOLATILE, DELETIONS_MAX

cdef enum:
    OP_REPLY_CONTROL = 8
    CONTROL_DATA = 60
    REPLY_CONTROL_DATA = 44
    CONTROL_NOREPLY = 1
    GETVNNMAP = 5
    REGISTER_SRVID = 23
    GET_PNN = 35
    SCHEDULE_FOR_DELETION = 128
    CHECK_PID_SRVID = 151
    # Where the key begins: after db_id, padding, the record's header and the length of the key.
    KEY_DATA = 36
    HEADER_BYTES = 24
    PID_SRVID_BYTES = 12

cdef uint32_t CURRENT_NODE = 0xF0000001
cdef uint64_t SRVID_IPREALLOCATED = 0xF302000000000000


cdef class FastControls(Prefetch):
    """Answers controls in the record engine, if it can."""

    cdef void handle_client_control(self, Conn *conn, char *p, size_t n) noexcept nogil:
        cdef uint32_t destnode
        if n >= CONTROL_DATA:
            destnode = load32(p + AT_DESTNODE)
            if (destnode == CURRENT_NODE or destnode == self.pnn) and self.answer_control(conn, p, n):
                return
        Prefetch.handle_client_control(self, conn, p, n)

    cdef void handle_node_control(self, uint32_t pnn, char *p, size_t n) noexcept nogil:
        if pnn < self.links_out.size() and self.links_out[pnn] >= 0 \
                and self.answer_control(self.slots[self.links_out[pnn]], p, n):
            return
        Prefetch.handle_node_control(self, pnn, p, n)

    cdef void fill_control(self, char *p, uint32_t opcode, uint64_t srvid, uint32_t client_id, uint32_t flags,
                           uint32_t datalen) noexcept nogil:
        store32(p + AT_CONTROL_OPCODE, opcode)
        store32(p + AT_CONTROL_PAD, 0)
        store64(p + AT_CONTROL_SRVID, srvid)
        store32(p + AT_CONTROL_CLIENT_ID, client_id)
        store32(p + AT_CONTROL_FLAGS, flags)
        store32(p + AT_CONTROL_DATALEN, datalen)

    cdef char *begin_control_reply(self, Conn *conn, uint32_t reqid, uint32_t status, size_t datalen,
                                   size_t errorlen) noexcept nogil:
        """Begin a control's reply. Returns where to write data and error text; NULL if it cannot be sent."""
        cdef char *p = self.begin_packet(conn, OP_REPLY_CONTROL,
                                         REPLY_CONTROL_DATA + max(datalen + errorlen, <size_t>4), reqid,
                                         self.pnn if conn.kind == CONN_CLIENT else conn.pnn, self.pnn)
        if p == NULL:
            return NULL
        store32(p + AT_REPLY_STATUS, status)
        store32(p + AT_REPLY_DATALEN, <uint32_t>datalen)
        store32(p + AT_REPLY_ERRORLEN, <uint32_t>errorlen)
        store32(p + AT_REPLY_DATA, 0)
        return p + REPLY_CONTROL_DATA

    cdef cbool answer_control(self, Conn *requester_conn, char *p, size_t n) noexcept nogil:
        """Execute a control and answer it. False if the core has to do it."""
        cdef uint32_t opcode, length, status = 0
        if n < CONTROL_DATA:
            return False
        opcode, length = load32(p + AT_CONTROL_OPCODE), load32(p + AT_CONTROL_DATALEN)
        if length > n - CONTROL_DATA:
            return False
        if opcode == GETVNNMAP:
            # smbd sends it before each push. The leader's must not overtake its SETVNNMAP in the core.
            if requester_conn.kind != CONN_CLIENT or length or load32(p + AT_CONTROL_FLAGS) & CONTROL_NOREPLY:
                return False
            self.answer_vnnmap(requester_conn, load32(p + AT_REQID))
            return True
        if opcode == SCHEDULE_FOR_DELETION:
            if not self.handle_schedule_deletion(p + CONTROL_DATA, length):
                return False
        elif opcode == GET_PNN or opcode == REGISTER_SRVID:
            # The core decides when the witness service gets an answer: see `core.failover.witness`.
            if requester_conn.kind != CONN_CLIENT or length \
                    or self.is_registered(requester_conn.pid, SRVID_IPREALLOCATED):
                return False
            if opcode == GET_PNN:
                status = self.pnn
            else:
                self.subscribe(requester_conn, load64(p + AT_CONTROL_SRVID))
        elif opcode == CHECK_PID_SRVID:
            if length != PID_SRVID_BYTES \
                    or not self.is_registered(load32(p + CONTROL_DATA), load64(p + CONTROL_DATA + 4)):
                return False
        else:
            return False
        if not load32(p + AT_CONTROL_FLAGS) & CONTROL_NOREPLY:
            self.begin_control_reply(requester_conn, load32(p + AT_REQID), status, 0, 0)
        return True

    cdef void answer_vnnmap(self, Conn *requester_conn, uint32_t reqid) noexcept nogil:
        cdef size_t i, count = self.lmasters.size()
        cdef char *q = self.begin_control_reply(requester_conn, reqid, 0, 8 + 4 * count, 0)
        if q == NULL:
            return
        store32(q, self.generation)
        store32(q + 4, <uint32_t>count)
        for i in range(count):
            store32(q + 8 + 4 * i, self.lmasters[i])

    cdef cbool handle_schedule_deletion(self, const char *data, uint32_t n) noexcept nogil:
        cdef Db *db
        if n < KEY_DATA or load32(data + 32) != n - KEY_DATA:
            return False
        db = self.db(load32(data))
        if db == NULL:
            return False
        self.queue_deletion(db, data + 8, data + KEY_DATA, n - KEY_DATA)
        self.note_use(db, data + KEY_DATA, n - KEY_DATA)
        return True

    cdef void queue_deletion(self, Db *db, const char *header, const char *key, size_t keylen) noexcept nogil:
        """Queue an empty record for vacuuming, unless a newer version of it is queued already."""
        cdef Header queued, incoming
        if keylen == 0 or db.flags & DB_NON_VOLATILE or db.deletions.size() >= DELETIONS_MAX:
            return
        self.keybuf.assign(key, keylen)
        it = db.deletions.find(self.keybuf)
        if it != db.deletions.end():
            queued.load(dereference(it).second.data())
            incoming.load(header)
            if incoming.rsn < queued.rsn:
                return
        db.deletions[self.keybuf].assign(header, HEADER_BYTES)

    cdef cbool is_registered(self, uint32_t pid, uint64_t srvid) noexcept nogil:
        """True if a client with this process id has registered srvid."""
        cdef size_t i
        cdef Conn *conn
        it = self.srvids.find(srvid)
        if it == self.srvids.end():
            return False
        for i in range(dereference(it).second.size()):
            conn = self.slots[dereference(it).second[i]]
            if conn.pid == pid and not conn.closing:
                return True
        return False
