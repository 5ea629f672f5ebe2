# SPDX-License-Identifier: GPL-3.0-or-later
# distutils: language = c++
# cython: language_level=3, boundscheck=False, wraparound=False, cdivision=True, initializedcheck=False
"""Routing of messages, tunnels, controls and traverse data.

A packet goes to the clients that registered for it, to the nodes it is addressed to, or up to the core.

Source: docs/reference 5.3, 5.7, 5.8 and 7.7.
"""

from libc.stdint cimport uint32_t, uint64_t
from libc.string cimport memcpy
from libcpp cimport bool as cbool
from libcpp.vector cimport vector

from ctdbpy.engine.connections cimport (
    UPCALL_CLIENT_CONTROL, UPCALL_KEEPALIVE, UPCALL_MESSAGE, UPCALL_NODE_CONTROL, UPCALL_NODE_REPLY,
    UPCALL_TRAVERSE_END, ConnectionTable,
)
from ctdbpy.engine.engine_types cimport CONN_CLIENT, Conn, Traverse, load32, load64, store32, store64
from ctdbpy.engine.fields cimport (
    AT_BODY, AT_CONTROL_DATALEN, AT_CONTROL_OPCODE, AT_DESTNODE, AT_MESSAGE_DATALEN, AT_MESSAGE_SRVID,
    AT_OPERATION, AT_REQID, AT_SRCNODE, AT_TUNNEL_DATALEN, AT_TUNNEL_ID,
)

cdef enum:
    OP_MESSAGE = 5
    OP_REQ_CONTROL = 7
    OP_REPLY_CONTROL = 8
    OP_KEEPALIVE = 9
    OP_TUNNEL = 10
    MESSAGE_DATA = 44
    CONTROL_DATA = 60
    TUNNEL_DATA = 48
    REPLY_CONTROL_DATA = 44
    RECORD_DATA = 16
    CONTROL_TRAVERSE_DATA = 22
    CONTROL_NOREPLY = 1
    NODE_DISCONNECTED = 0x01
    NODE_DELETED = 0x10
    NODE_INACTIVE = 0x39
    SRVIDS_PER_CLIENT = 65536

cdef uint32_t CURRENT_NODE = 0xF0000001
cdef uint32_t BROADCAST_ALL = 0xF0000002
cdef uint32_t BROADCAST_ACTIVE = 0xF0000003
cdef uint32_t BROADCAST_CONNECTED = 0xF0000004
cdef uint64_t SRVID_ALL = 0xFFFFFFFFFFFFFFFF


cdef class PacketRouter(ConnectionTable):
    """Messages, tunnels and traverse data between clients and nodes."""

    cdef void handle_client_packet(self, Conn *conn, char *p, size_t n) noexcept nogil:
        cdef uint32_t operation = load32(p + AT_OPERATION)
        if operation == OP_MESSAGE:
            self.handle_client_message(conn, p, n)
        elif operation == OP_REQ_CONTROL:
            self.handle_client_control(conn, p, n)
        elif operation == OP_TUNNEL:
            self.handle_client_tunnel(conn, p, n)
        else:
            self.close_conn(conn, b"packet of a kind that clients do not send")

    cdef void handle_node_packet(self, uint32_t pnn, char *p, size_t n) noexcept nogil:
        cdef uint32_t operation = load32(p + AT_OPERATION)
        if operation == OP_MESSAGE:
            self.handle_node_message(p, n)
        elif operation == OP_REQ_CONTROL:
            self.handle_node_control(pnn, p, n)
        elif operation == OP_REPLY_CONTROL:
            if n >= REPLY_CONTROL_DATA:
                self.handle_node_reply(pnn, p, n)
        elif operation == OP_KEEPALIVE:
            self.counters.keepalive_packets_recv += 1
            self.upcall(UPCALL_KEEPALIVE, pnn, 0, p, n)
        elif operation == OP_TUNNEL:
            self.handle_node_tunnel(p, n)

    cdef void cleanup_conn(self, Conn *conn) noexcept nogil:
        cdef size_t i
        if conn.kind != CONN_CLIENT:
            return
        while conn.srvids.size() > 0:
            self.unsubscribe(conn, conn.srvids.back())
        for i in range(conn.tunnels.size()):
            self.tunnel_slots.erase(conn.tunnels[i])

    # -- messages ------------------------------------------------------------

    cdef cbool expand_broadcast(self, uint32_t destnode, vector[uint32_t] *pnns) noexcept nogil:
        """Add the nodes of a broadcast address, including this node. False for any other address."""
        cdef uint32_t i, mask
        if destnode == BROADCAST_ALL:
            mask = NODE_DELETED
        elif destnode == BROADCAST_ACTIVE:
            mask = NODE_INACTIVE
        elif destnode == BROADCAST_CONNECTED:
            mask = NODE_DISCONNECTED | NODE_DELETED
        else:
            return False
        for i in range(<uint32_t>self.node_flags.size()):
            if not self.node_flags[i] & mask:
                pnns.push_back(i)
        return True

    cdef void deliver_to(self, vector[int] *slots, uint64_t srvid, uint32_t srcnode, const char *data,
                         uint32_t n) noexcept nogil:
        cdef size_t i
        cdef char *p
        for i in range(slots.size()):
            p = self.begin_packet(self.slots[slots[0][i]], OP_MESSAGE, MESSAGE_DATA + n, 0, self.pnn, srcnode)
            if p == NULL:
                continue
            store64(p + AT_MESSAGE_SRVID, srvid)
            store32(p + AT_MESSAGE_DATALEN, n)
            memcpy(p + MESSAGE_DATA, data, n)

    cdef void deliver(self, uint64_t srvid, uint32_t srcnode, const char *data, uint32_t n) noexcept nogil:
        """Deliver a message to local clients that registered srvid or SRVID_ALL, and to the core."""
        it = self.srvids.find(srvid)
        if it != self.srvids.end():
            self.deliver_to(&self.srvids[srvid], srvid, srcnode, data, n)
        if srvid != SRVID_ALL:
            it = self.srvids.find(SRVID_ALL)
            if it != self.srvids.end():
                self.deliver_to(&self.srvids[SRVID_ALL], srvid, srcnode, data, n)
        if self.core_srvids.count(srvid):
            self.upcall(UPCALL_MESSAGE, srcnode, srvid, data, n)

    cdef void route_message(self, uint32_t destnode, uint64_t srvid, uint32_t srcnode, const char *data,
                            uint32_t n) noexcept nogil:
        """Send a message to a node or a broadcast address. This node's own clients get it at once."""
        cdef vector[uint32_t] pnns
        cdef size_t i
        cdef char *p
        if destnode == CURRENT_NODE:
            destnode = self.pnn
        if not self.expand_broadcast(destnode, &pnns):
            pnns.push_back(destnode)
        for i in range(pnns.size()):
            if pnns[i] == self.pnn:
                self.deliver(srvid, srcnode, data, n)
                continue
            p = self.begin_node_packet(pnns[i], OP_MESSAGE, MESSAGE_DATA + n, 0, srcnode)
            if p == NULL:
                continue
            store64(p + AT_MESSAGE_SRVID, srvid)
            store32(p + AT_MESSAGE_DATALEN, n)
            memcpy(p + MESSAGE_DATA, data, n)

    cdef void handle_client_message(self, Conn *conn, char *p, size_t n) noexcept nogil:
        cdef uint32_t length
        if n < MESSAGE_DATA:
            self.close_conn(conn, b"message shorter than its fields")
            return
        length = load32(p + AT_MESSAGE_DATALEN)
        if length > n - MESSAGE_DATA:
            self.close_conn(conn, b"message whose data is longer than its packet")
            return
        self.route_message(load32(p + AT_DESTNODE), load64(p + AT_MESSAGE_SRVID), self.pnn, p + MESSAGE_DATA,
                           length)

    cdef void handle_node_message(self, char *p, size_t n) noexcept nogil:
        cdef uint32_t length
        if n < MESSAGE_DATA:
            return
        length = load32(p + AT_MESSAGE_DATALEN)
        if length <= n - MESSAGE_DATA:
            self.deliver(load64(p + AT_MESSAGE_SRVID), load32(p + AT_SRCNODE), p + MESSAGE_DATA, length)

    cdef cbool subscribe(self, Conn *conn, uint64_t srvid) noexcept nogil:
        """Register a client for srvid; repeated registrations count.

        Returns False, and closes the connection, if the client has too many registrations.
        """
        if conn.srvids.size() >= SRVIDS_PER_CLIENT:
            self.close_conn(conn, b"it registered more than 65536 srvids")
            return False
        conn.srvids.push_back(srvid)
        self.srvids[srvid].push_back(conn.slot)
        return True

    cdef cbool unsubscribe(self, Conn *conn, uint64_t srvid) noexcept nogil:
        """Remove one registration of a client; False if there is none."""
        cdef size_t i = conn.srvids.size()
        cdef vector[int] *slots
        # Search backwards, the order in which `cleanup_conn` removes a client's registrations.
        while i > 0 and conn.srvids[i - 1] != srvid:
            i -= 1
        if i == 0:
            return False
        conn.srvids[i - 1] = conn.srvids.back()
        conn.srvids.pop_back()
        slots = &self.srvids[srvid]
        i = slots.size()
        while i > 0 and slots[0][i - 1] != conn.slot:
            i -= 1
        if i > 0:
            slots[0][i - 1] = slots.back()
            slots.pop_back()
        if slots.empty():
            self.srvids.erase(srvid)
        return True

    # -- tunnels -----------------------------------------------------------------

    cdef void handle_client_tunnel(self, Conn *conn, char *p, size_t n) noexcept nogil:
        cdef uint32_t destnode
        cdef uint64_t tunnel_id
        cdef vector[uint32_t] pnns
        cdef size_t i
        if n < TUNNEL_DATA or load32(p + AT_TUNNEL_DATALEN) > n - TUNNEL_DATA:
            self.close_conn(conn, b"tunnel packet shorter than its fields")
            return
        tunnel_id = load64(p + AT_TUNNEL_ID)
        it = self.tunnel_slots.find(tunnel_id)
        if it == self.tunnel_slots.end() or self.tunnel_slots[tunnel_id] != conn.slot:
            return
        destnode = load32(p + AT_DESTNODE)
        if destnode == CURRENT_NODE:
            destnode = self.pnn
        store32(p + AT_SRCNODE, self.pnn)
        if not self.expand_broadcast(destnode, &pnns):
            pnns.push_back(destnode)
        for i in range(pnns.size()):
            self.forward(pnns[i], p, n)

    cdef void handle_node_tunnel(self, char *p, size_t n) noexcept nogil:
        cdef uint64_t tunnel_id
        cdef char *q
        if n < TUNNEL_DATA or load32(p + AT_TUNNEL_DATALEN) > n - TUNNEL_DATA:
            return
        tunnel_id = load64(p + AT_TUNNEL_ID)
        it = self.tunnel_slots.find(tunnel_id)
        if it == self.tunnel_slots.end():
            return
        q = self.begin_packet(self.slots[self.tunnel_slots[tunnel_id]], OP_TUNNEL, n, load32(p + AT_REQID),
                              self.pnn, load32(p + AT_SRCNODE))
        if q != NULL:
            memcpy(q + AT_BODY, p + AT_BODY, n - AT_BODY)

    # -- controls and traverses -----------------------------------------------------

    cdef void handle_client_control(self, Conn *conn, char *p, size_t n) noexcept nogil:
        if n < CONTROL_DATA or load32(p + AT_CONTROL_DATALEN) > n - CONTROL_DATA:
            self.close_conn(conn, b"control shorter than its fields")
            return
        self.upcall(UPCALL_CLIENT_CONTROL, conn.id, 0, p, n)

    cdef void handle_node_control(self, uint32_t pnn, char *p, size_t n) noexcept nogil:
        cdef uint32_t length, traverse_id
        if n < CONTROL_DATA or load32(p + AT_CONTROL_DATALEN) > n - CONTROL_DATA:
            return
        if load32(p + AT_CONTROL_OPCODE) != CONTROL_TRAVERSE_DATA:
            self.upcall(UPCALL_NODE_CONTROL, pnn, 0, p, n)
            return
        length = load32(p + AT_CONTROL_DATALEN)
        if length < RECORD_DATA:
            return
        traverse_id = load32(p + CONTROL_DATA + 4)
        it = self.traverses.find(traverse_id)
        if it == self.traverses.end():
            return
        if load32(p + CONTROL_DATA + 8) == 0 and load32(p + CONTROL_DATA + 12) == 0:
            self.upcall(UPCALL_TRAVERSE_END, traverse_id, pnn, NULL, 0)
            return
        self.deliver_traverse_record(&self.traverses[traverse_id], p + CONTROL_DATA, length)

    cdef void handle_node_reply(self, uint32_t pnn, char *p, size_t n) noexcept nogil:
        """Handle a node's answer to a control."""
        self.upcall(UPCALL_NODE_REPLY, pnn, 0, p, n)

    cdef cbool deliver_traverse_record(self, Traverse *traverse, const char *record,
                                       uint32_t n) noexcept nogil:
        """Deliver one rec_data of n bytes to the client of a traverse; False if it is malformed."""
        cdef uint32_t length
        cdef Conn *conn
        cdef char *p
        if n < RECORD_DATA:
            return False
        length = load32(record)
        if length > n or length < RECORD_DATA:
            return False
        if <uint64_t>load32(record + 8) + load32(record + 12) > length - RECORD_DATA:
            return False
        conn = self.client(traverse.client_id)
        if conn == NULL:
            return True
        p = self.begin_packet(conn, OP_MESSAGE, MESSAGE_DATA + length, 0, self.pnn, self.pnn)
        if p == NULL:
            return True
        store64(p + AT_MESSAGE_SRVID, traverse.srvid)
        store32(p + AT_MESSAGE_DATALEN, length)
        memcpy(p + MESSAGE_DATA, record, length)
        store32(p + MESSAGE_DATA + 4, traverse.reqid)
        return True
