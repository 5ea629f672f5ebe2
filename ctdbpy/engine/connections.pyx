# SPDX-License-Identifier: GPL-3.0-or-later
# distutils: language = c++
# cython: language_level=3, boundscheck=False, wraparound=False, cdivision=True, initializedcheck=False
"""Connections of the record engine: clients and node links, framing of packets, and upcalls to Python.

`handle_received` splits bytes into packets for `handle_client_packet` and `handle_node_packet`, which
subclasses define. `begin_packet` writes a header into the send buffer, and the caller adds the body. An
upcall is an event that is queued for Python; a turn is one iteration of the event loop. Socket I/O is left to
`daemon.loop.poller` or the simulator.

Source: docs/reference 5.1 and 5.2.
"""

from libc.stdint cimport uint32_t, uint64_t
from libc.string cimport memcpy, memset
from libcpp cimport bool as cbool
from libcpp.string cimport string

from ctdbpy.engine.engine_types cimport (
    CONN_CLIENT, CONN_FREE, CONN_LINK_IN, CONN_LINK_OUT, Conn, Upcall, load32, store32,
)
from ctdbpy.engine.fields cimport (
    AT_DESTNODE, AT_GENERATION, AT_MAGIC, AT_OPERATION, AT_REQID, AT_SRCNODE, AT_VERSION,
)

cdef enum:
    MAGIC = 0x43544442
    VERSION = 1
    HEADER = 32
    OPERATIONS = 11
    OP_REQ_CALL = 0
    # Limit for one turn. Two outdated record headers can send a call back and forth, which
    # must not block the loop.
    LOOPBACK_PACKETS_PER_TURN = 10000


cdef class ConnectionTable:
    """The connections in numbered slots, their buffers, and the queue of upcalls."""

    def __cinit__(self):
        self.pnn = 0
        self.generation = 1
        self.next_client_id = 1
        self.now_us = 0
        # Bytes that may wait to be sent to a client or node. Without a limit, one client that never reads
        # would use up the memory. (Upstream counts packets instead: MaxQueueDropMsg.)
        self.client_backlog_max = 256 << 20
        self.link_backlog_max = 512 << 20
        # Far above any valid packet. A longer one closes the connection before memory is allocated for it.
        self.packet_max = 256 << 20

    def __dealloc__(self):
        cdef size_t i
        for i in range(self.slots.size()):
            del self.slots[i]

    cdef Conn *open_slot(self, int kind, int fd) noexcept nogil:
        cdef Conn *conn
        if self.free_slots.size() > 0:
            conn = self.slots[self.free_slots.back()]
            self.free_slots.pop_back()
        else:
            conn = new Conn()
            conn.slot = <int>self.slots.size()
            self.slots.push_back(conn)
        conn.kind = kind
        conn.fd = fd
        conn.dirty = conn.blocked = conn.closing = conn.locks_records = conn.is_observer = False
        conn.packets_in = 0
        conn.waiting = 0
        conn.waiting_bytes = 0
        return conn

    cdef Conn *client(self, uint32_t client_id) noexcept nogil:
        it = self.clients.find(client_id)
        if it == self.clients.end():
            return NULL
        cdef Conn *conn = self.slots[self.clients[client_id]]
        if conn.closing:
            return NULL
        return conn

    cdef void close_conn(self, Conn *conn, const char *reason) noexcept nogil:
        """Mark a connection as closed. `free_closed` frees it at the end of the turn, and reports it."""
        if conn.closing or conn.kind == CONN_FREE:
            return
        conn.closing = True
        conn.reason.assign(reason)
        self.closed_slots.push_back(conn.slot)

    cdef void free_closed(self) noexcept nogil:
        """Free the connections closed in this turn. The poller has already closed their descriptors."""
        cdef size_t i
        cdef Conn *conn
        for i in range(self.closed_slots.size()):
            conn = self.slots[self.closed_slots[i]]
            if conn.kind == CONN_CLIENT:
                self.clients.erase(conn.id)
                self.upcall(UPCALL_CLIENT_CLOSED, conn.id, 0, conn.reason.data(), conn.reason.size())
            else:
                if conn.kind == CONN_LINK_OUT and self.links_out[conn.pnn] == conn.slot:
                    self.links_out[conn.pnn] = -1
                self.upcall(UPCALL_LINK_CLOSED, conn.id, conn.pnn, conn.reason.data(), conn.reason.size())
            self.cleanup_conn(conn)
            conn.kind = CONN_FREE
            conn.inbound.clear()
            conn.out.clear()
            conn.srvids.clear()
            conn.tunnels.clear()
            self.free_slots.push_back(conn.slot)
        self.closed_slots.clear()

    cdef void cleanup_conn(self, Conn *conn) noexcept nogil:
        """Drop everything known about a connection that is about to be freed. Extended by subclasses."""

    cdef void handle_received(self, Conn *conn, size_t n) noexcept nogil:
        """Handle all complete packets in conn.inbound, after n bytes were appended to it."""
        cdef uint32_t length, operation
        cdef char *p
        conn.inbound.end += n
        while not conn.closing and conn.inbound.size() >= 4:
            p = conn.inbound.data()
            length = load32(p)
            if length < HEADER:
                self.close_conn(conn, b"packet shorter than its header")
                return
            if length > self.packet_max:
                self.close_conn(conn, b"packet longer than the limit of 256 MiB")
                return
            if conn.inbound.size() < length:
                return
            operation = load32(p + AT_OPERATION)
            if load32(p + AT_MAGIC) != MAGIC or load32(p + AT_VERSION) != VERSION:
                self.close_conn(conn, b"packet with a wrong magic number or version")
                return
            conn.packets_in += 1
            if conn.kind == CONN_CLIENT:
                self.counters.client_packets_recv += 1
                if operation < OPERATIONS:
                    self.counters.client_op[operation] += 1
                self.handle_client_packet(conn, p, length)
            else:
                if length & 7:
                    self.close_conn(conn, b"packet length is not a multiple of 8")
                    return
                # A call that is forwarded from node to node keeps the srcnode of the node that sent it first.
                if load32(p + AT_SRCNODE) != conn.pnn and operation != OP_REQ_CALL:
                    self.close_conn(conn,
                                    b"it claims to be another node: "
                                    b"do all nodes files number the nodes alike?")
                    return
                self.counters.node_packets_recv += 1
                if operation < OPERATIONS:
                    self.counters.node_op[operation] += 1
                self.handle_node_packet(conn.pnn, p, length)
            conn.inbound.consume(length)

    cdef char *begin_packet(self, Conn *conn, uint32_t operation, size_t n, uint32_t reqid, uint32_t destnode,
                            uint32_t srcnode) noexcept nogil:
        """Append a packet of n bytes (before padding) to the send buffer. Returns its start, or NULL.

        The header is complete and the padding is zero; the caller writes all bytes from 32 to n. NULL means
        that the connection is closed, perhaps by this call because its backlog is too long.
        """
        cdef size_t padded = (n + 7) & ~<size_t>7
        cdef char *p
        cdef size_t limit = self.client_backlog_max if conn.kind == CONN_CLIENT else self.link_backlog_max
        if conn.closing:
            return NULL
        if conn.out.size() + padded > limit:
            self.close_conn(conn, b"it does not read what is sent to it: backlog over the limit")
            return NULL
        p = conn.out.reserve(padded)
        if p == NULL:
            self.close_conn(conn, b"out of memory for its backlog")
            return NULL
        conn.out.end += padded
        store32(p, <uint32_t>padded)
        store32(p + AT_MAGIC, MAGIC)
        store32(p + AT_VERSION, VERSION)
        store32(p + AT_GENERATION, self.generation)
        store32(p + AT_OPERATION, operation)
        store32(p + AT_DESTNODE, destnode)
        store32(p + AT_SRCNODE, srcnode)
        store32(p + AT_REQID, reqid)
        if padded != n:
            memset(p + n, 0, padded - n)
        self.mark_dirty(conn, padded)
        return p

    cdef void mark_dirty(self, Conn *conn, size_t n) noexcept nogil:
        if conn.kind == CONN_CLIENT:
            self.counters.client_packets_sent += 1
        else:
            self.counters.node_packets_sent += 1
        if not conn.dirty:
            conn.dirty = True
            self.dirty.push_back(conn.slot)

    cdef char *begin_node_packet(self, uint32_t pnn, uint32_t operation, size_t n, uint32_t reqid,
                                 uint32_t srcnode) noexcept nogil:
        """Like `begin_packet`, but to a node. Packets to this node itself are queued in `loopback`.

        Returns NULL if there is no link. The packet is then lost; calls are resent after the next recovery.
        """
        cdef size_t padded = (n + 7) & ~<size_t>7
        cdef char *p
        if pnn == self.pnn:
            self.loopback.emplace_back()
            self.loopback.back().resize(padded)
            p = <char *>self.loopback.back().data()
            store32(p, <uint32_t>padded)
            store32(p + AT_MAGIC, MAGIC)
            store32(p + AT_VERSION, VERSION)
            store32(p + AT_GENERATION, self.generation)
            store32(p + AT_OPERATION, operation)
            store32(p + AT_DESTNODE, pnn)
            store32(p + AT_SRCNODE, srcnode)
            store32(p + AT_REQID, reqid)
            return p
        if pnn >= self.links_out.size() or self.links_out[pnn] < 0:
            self.counters.dropped += 1
            return NULL
        return self.begin_packet(self.slots[self.links_out[pnn]], operation, n, reqid, pnn, srcnode)

    cdef cbool is_reachable(self, uint32_t pnn) noexcept nogil:
        """True if a packet to this node would be sent now."""
        if pnn == self.pnn:
            return True
        if pnn >= self.links_out.size() or self.links_out[pnn] < 0:
            return False
        return not self.slots[self.links_out[pnn]].closing

    cdef void forward(self, uint32_t pnn, const char *packet, size_t n) noexcept nogil:
        """Forward a whole packet. Its header keeps all fields except length, generation and destnode."""
        cdef char *p = self.begin_node_packet(pnn, load32(packet + AT_OPERATION), n,
                                              load32(packet + AT_REQID), load32(packet + AT_SRCNODE))
        if p != NULL:
            memcpy(p + HEADER, packet + HEADER, n - HEADER)

    cdef void upcall(self, int kind, uint32_t a, uint64_t b, const char *p, size_t n) noexcept nogil:
        self.upcalls.emplace_back()
        cdef Upcall *call = &self.upcalls.back()
        call.kind = kind
        call.a = a
        call.b = b
        if n:
            call.bytes.assign(p, n)

    cdef void handle_client_packet(self, Conn *conn, char *p, size_t n) noexcept nogil:
        """Handle one whole packet from a client. Its bytes are valid until this returns.

        Defined by subclasses.
        """

    cdef void handle_node_packet(self, uint32_t pnn, char *p, size_t n) noexcept nogil:
        """Handle one whole packet from a node, or from this node to itself. Defined by subclasses."""

    cdef void drain_loopback(self) noexcept nogil:
        """Handle the packets that this node sent to itself.

        These may cause further ones; after LOOPBACK_PACKETS_PER_TURN the rest waits for the next turn.
        """
        cdef string packet
        cdef int left = LOOPBACK_PACKETS_PER_TURN
        while left > 0 and not self.loopback.empty():
            left -= 1
            packet.swap(self.loopback.front())
            self.loopback.pop_front()
            self.handle_node_packet(self.pnn, <char *>packet.data(), packet.size())
