# SPDX-License-Identifier: GPL-3.0-or-later
# distutils: language = c++
# cython: language_level=3, boundscheck=False, wraparound=False, cdivision=True, initializedcheck=False
"""The record engine as Python sees it: bytes and time in, bytes and upcalls out.

The engine is a stack of classes, one per module. Each inherits from the one above it in this list:

    connections    clients, node links, framing, upcalls: handle_received, begin_packet, close_conn
    routing        messages, tunnels, controls, traverse data: route_message, deliver, subscribe
    records        local records: lock, read, read_or_create, store, lmaster
    hot_records    how long a contended record stays here: pin_if_hot, held_until, note_arrival
    queues         queues and timers: queue_behind_others, queue_unless_done, replay, run_timers
    calls          calls to other nodes: send_call, answer_call, finish_pending, restart_calls
    ranges         lmasters of files and leases: await_lmaster, request_lmaster
    delegation     read-only copies: delegate, revoke
    ownership      migration: handle, handle_client_call, handle_node_call, migrate_to, become_dmaster
    prefetch       records of files that smbd will need: note_use, prefetch
    fast_controls  controls answered without Python: answer_control, begin_control_reply
    forwarding     controls forwarded without Python: forward_control, forward_reply
    pushes         copies of a record on all nodes: push, store_copy, push_deletion
    sites          records on remote nodes: reclaim
    core_api       what the core calls: attach_tdb, set_frozen, vacuuming, counters
    engine         what the event loop calls: run, feed_client, pop_client_output, pop_upcalls

Later classes extend these hooks: `handle_client_packet`, `handle_node_packet`, `handle_node_reply`,
`cleanup_conn`, `handle`, `store_readonly_copy`, `lmaster`.

The pump (the I/O loop of the daemon or simulator) adds connections and moves their bytes, with `feed_client`,
`pop_client_output` and so on, or directly in `daemon.loop.poller`. In each turn it calls `run` and dispatches
the upcalls. The core sets vnnmap, node flags and tunables, and reads counters. The engine makes no cluster
decisions, and uses no socket, file name or clock.
"""

import struct

from cython.operator cimport dereference
from libc.stdint cimport uint32_t, uint64_t
from libc.string cimport memcpy, memset
from libcpp cimport bool as cbool
from libcpp.deque cimport deque

from ctdbpy.engine.engine_types cimport (
    CONN_CLIENT, CONN_LINK_IN, CONN_LINK_OUT, Conn, Db, KeyWait, QueuedPacket, Traverse, Upcall, load32,
    store32,
)
from ctdbpy.engine.fields cimport AT_KEEPALIVE_UPTIME, AT_KEEPALIVE_VERSION
from ctdbpy.store.libtdb cimport TDB_DATA, tdb_chainlock_mark, tdb_chainlock_unmark
from ctdbpy.engine.core_api cimport CoreApi
from ctdbpy.engine.queues cimport DONE

# Kinds of upcall: the first item of each tuple that `pop_upcalls` returns. Two numbers and bytes follow it.
CLIENT_CONTROL = 1    # client_id, 0, packet
NODE_CONTROL = 2      # pnn, 0, packet
NODE_REPLY = 3        # pnn, 0, packet
MESSAGE = 4           # pnn of the sender, srvid, data
CLIENT_CLOSED = 5     # client_id, 0, reason
LINK_CLOSED = 6       # link id, pnn, reason
LOCK_WAIT = 7         # db_id, 0, key: have a waiter process take this chain lock
FAULT = 8         # db_id, pnn, b"dmaster" (ownership is inconsistent) or b"unstorable" (libtdb fails)
KEEPALIVE = 9         # pnn, 0, packet
TRAVERSE_END = 10     # traverse id, pnn
REVOKE = 11           # db_id, generation, data for `unpack_revoke`: revoke these copies, then call `revoked`
LOCK_DROPPED = 12     # db_id, 0, key: the waiter process is not needed any more
LEASE_LOST = 13       # 0, 0, empty: the lease has ended; calls wait until a recovery ends with a lease

cdef enum:
    OP_REQ_CONTROL = 7
    OP_KEEPALIVE = 9
    CONTROL_DATA = 60
    RECORD_DATA = 16
    CONTROL_TRAVERSE_DATA = 22
    CONTROL_NOREPLY = 1


cdef inline TDB_DATA as_data(bytes value):
    cdef TDB_DATA data
    data.dptr = <unsigned char *><char *>value
    data.dsize = len(value)
    return data


def unpack_revoke(bytes data not None):
    """Decode the data of REVOKE: (key, pnns of nodes with a copy, rec_buffer that they must store)."""
    keylen, count = struct.unpack_from("=II", data)
    nodes = struct.unpack_from(f"={count}I", data, 8 + keylen)
    return data[8:8 + keylen], nodes, data[8 + keylen + 4 * count:]


cdef class Engine(CoreApi):
    """One node's records, messages and connections."""

    def __init__(self, uint32_t pnn):
        self.pnn = pnn

    # -- the pump's side ---------------------------------------------------------------------

    cdef void advance(self) noexcept nogil:
        """Run the timers that are due and handle the packets that this node sent to itself."""
        self.run_timers()
        self.drain_loopback()

    def run(self, double now_s):
        """Run one turn at the given time. For callers that do not use the compiled poller."""
        cdef size_t i
        # Round: a `deadline_s` that is passed back as `now_s` must not be a microsecond early.
        self.now_us = <uint64_t>(now_s * 1e6 + 0.5)
        with nogil:
            self.advance()
            self.free_closed()
            for i in range(self.dirty.size()):
                self.slots[self.dirty[i]].dirty = False
            self.dirty.clear()

    @property
    def deadline_s(self):
        """Time at which `run` is due next without new input; None for never."""
        cdef uint64_t due = self.next_due_us()
        if not self.loopback.empty():
            return self.now_us / 1e6
        return due / 1e6 if due else None

    def add_client(self, int fd=-1, uint32_t pid=0):
        """Add a client's connection; returns its client_id."""
        cdef Conn *conn = self.open_slot(CONN_CLIENT, fd)
        while self.next_client_id == 0 or self.clients.count(self.next_client_id):
            self.next_client_id += 1
        conn.id = self.next_client_id
        conn.pid = pid
        self.next_client_id += 1
        self.clients[conn.id] = conn.slot
        return conn.id

    def add_link(self, uint32_t link_id, uint32_t pnn, bint outgoing, int fd=-1):
        """Add one direction of the link to a node. The upcall LINK_CLOSED names link_id."""
        cdef Conn *conn = self.open_slot(CONN_LINK_OUT if outgoing else CONN_LINK_IN, fd)
        conn.id = link_id
        conn.pnn = pnn
        if outgoing:
            while self.links_out.size() <= pnn:
                self.links_out.push_back(-1)
            self.links_out[pnn] = conn.slot

    cdef Conn *link(self, uint32_t link_id):
        cdef size_t i
        for i in range(self.slots.size()):
            if self.slots[i].kind in (CONN_LINK_IN, CONN_LINK_OUT) and self.slots[i].id == link_id:
                return self.slots[i]
        return NULL

    def close_client(self, uint32_t client_id, str reason):
        """Close a client's connection; the upcall CLIENT_CLOSED follows."""
        cdef Conn *conn = self.client(client_id)
        cdef bytes encoded = reason.encode()
        if conn != NULL:
            self.close_conn(conn, encoded)

    def close_link(self, uint32_t link_id, str reason):
        """Close one direction of a link; the upcall LINK_CLOSED follows."""
        cdef Conn *conn = self.link(link_id)
        cdef bytes encoded = reason.encode()
        if conn != NULL:
            self.close_conn(conn, encoded)

    cdef feed_conn(self, Conn *conn, bytes data):
        if conn == NULL or conn.closing:
            return
        if conn.kind == CONN_LINK_OUT:
            self.close_conn(conn, b"data on the outgoing side of a link")
            return
        cdef char *buffer = conn.inbound.reserve(len(data))
        if buffer == NULL:
            self.close_conn(conn, b"out of memory for its receive buffer")
            return
        memcpy(buffer, <char *>data, len(data))
        self.handle_received(conn, len(data))

    def feed_client(self, uint32_t client_id, bytes data not None):
        """Process bytes from a client, in chunks of any size."""
        self.feed_conn(self.client(client_id), data)

    def feed_link(self, uint32_t link_id, bytes data not None):
        """Process bytes from a node, in chunks of any size."""
        self.feed_conn(self.link(link_id), data)

    cdef bytes pop_output(self, Conn *conn):
        if conn == NULL:
            return b""
        cdef bytes data = conn.out.data()[:conn.out.size()] if conn.out.size() else b""
        conn.out.clear()
        conn.dirty = False
        return data

    def pop_client_output(self, uint32_t client_id):
        """Remove and return the bytes to be sent to a client."""
        return self.pop_output(self.client(client_id))

    def pop_link_output(self, uint32_t link_id):
        """Remove and return the bytes to be sent to a node."""
        return self.pop_output(self.link(link_id))

    def client_backlog(self, uint32_t client_id):
        """Number of bytes that wait to be sent to a client; 0 if it is gone."""
        cdef Conn *conn = self.client(client_id)
        return conn.out.size() if conn != NULL else 0

    def pop_upcalls(self):
        """Remove and return all upcalls, oldest first: (kind, number, number, bytes)."""
        cdef list result = []
        cdef Upcall *call
        while not self.upcalls.empty():
            call = &self.upcalls.front()
            result.append((call.kind, call.a, call.b, <bytes>call.bytes))
            self.upcalls.pop_front()
        return result

    def lock_granted(self, uint32_t db_id, bytes key not None):
        """Handle the packets that wait for a chain lock, now that a waiter process holds it for this node.

        The waiter must keep the lock until this returns.
        """
        cdef Db *db = self.db(db_id)
        cdef KeyWait *wait
        if db == NULL:
            return
        self.keybuf = key
        it = db.waits.find(self.keybuf)
        if it == db.waits.end():
            return
        wait = dereference(it).second
        self.clear_waiter(db, wait)
        tdb_chainlock_mark(db.tdb, as_data(key))
        with nogil:
            self.run_wait(db, wait)
        tdb_chainlock_unmark(db.tdb, as_data(key))

    def lock_failed(self, uint32_t db_id, bytes key not None):
        """Note that no waiter process could acquire this lock. The engine keeps retrying by itself."""
        cdef Db *db = self.db(db_id)
        if db == NULL:
            return
        db.stats.lock_failed += 1
        self.counters.lock_failed += 1
        self.keybuf = key
        it = db.waits.find(self.keybuf)
        if it != db.waits.end():
            self.clear_waiter(db, dereference(it).second)

    # -- packets that the core sends ---------------------------------------------------------

    cdef reply(self, Conn *conn, uint32_t reqid, int status, bytes data, bytes error):
        cdef size_t datalen = len(data), errorlen = len(error)
        cdef char *p = self.begin_control_reply(conn, reqid, <uint32_t>status, datalen, errorlen) \
                if conn != NULL else NULL
        if p != NULL:
            memcpy(p, <char *>data, datalen)
            memcpy(p + datalen, <char *>error, errorlen)

    def reply_client(self, uint32_t client_id, uint32_t reqid, int status, bytes data=b"", str error=""):
        """Answer a client's control."""
        self.reply(self.client(client_id), reqid, status, data, error.encode())

    def reply_node(self, uint32_t pnn, uint32_t reqid, int status, bytes data=b"", str error=""):
        """Answer a node's control. Without a link the answer is dropped."""
        if pnn < self.links_out.size() and self.links_out[pnn] >= 0:
            self.reply(self.slots[self.links_out[pnn]], reqid, status, data, error.encode())

    def send_control(self, uint32_t pnn, uint32_t reqid, uint32_t opcode, uint64_t srvid, uint32_t client_id,
                     uint32_t flags, bytes data):
        """Send a control to another node. Without a link it is dropped."""
        cdef size_t n = len(data)
        cdef char *p = self.begin_node_packet(pnn, OP_REQ_CONTROL, CONTROL_DATA + max(n, <size_t>4), reqid,
                                              self.pnn)
        if p != NULL:
            self.fill_control(p, opcode, srvid, client_id, flags, <uint32_t>n)
            memcpy(p + CONTROL_DATA, <char *>data, n)
            if n < 4:
                memset(p + CONTROL_DATA + n, 0, 4 - n)

    def send_message(self, uint32_t destnode, uint64_t srvid, bytes data):
        """Send a message to a node or a broadcast address."""
        self.route_message(destnode, srvid, self.pnn, <char *>data, <uint32_t>len(data))

    def send_keepalive(self, uint32_t pnn, uint32_t version, uint32_t uptime_s):
        """Send a keepalive; version is (major << 16) | minor."""
        cdef char *p = self.begin_node_packet(pnn, OP_KEEPALIVE, 40, 0, self.pnn)
        if p != NULL:
            store32(p + AT_KEEPALIVE_VERSION, version)
            store32(p + AT_KEEPALIVE_UPTIME, uptime_s)
            self.counters.keepalive_packets_sent += 1

    def packets_from(self, uint32_t pnn):
        """Number of packets received from a node on its current link. Keepalives watch whether it grows."""
        cdef size_t i
        for i in range(self.slots.size()):
            if self.slots[i].kind == CONN_LINK_IN and self.slots[i].pnn == pnn:
                return self.slots[i].packets_in
        return 0

    def listen_for_core(self, uint64_t srvid):
        """Pass messages for srvid to the core as upcalls MESSAGE, too."""
        self.core_srvids.insert(srvid)

    def unlisten_for_core(self, uint64_t srvid):
        """Undo `listen_for_core`."""
        self.core_srvids.erase(srvid)

    # -- clients and messages ----------------------------------------------------------------

    def register_srvid(self, uint32_t client_id, uint64_t srvid):
        cdef Conn *conn = self.client(client_id)
        if conn != NULL:
            self.subscribe(conn, srvid)

    def deregister_srvid(self, uint32_t client_id, uint64_t srvid):
        cdef Conn *conn = self.client(client_id)
        return conn != NULL and self.unsubscribe(conn, srvid)

    def has_srvid(self, uint32_t client_id, uint64_t srvid):
        cdef Conn *conn = self.client(client_id)
        cdef size_t i
        if conn == NULL:
            return False
        for i in range(conn.srvids.size()):
            if conn.srvids[i] == srvid:
                return True
        return False

    def set_observer(self, uint32_t client_id):
        cdef Conn *conn = self.client(client_id)
        if conn != NULL:
            conn.is_observer = True

    def defer_calls(self, uint32_t client_id):
        self.deferred[client_id]

    def resume_calls(self, uint32_t client_id):
        cdef deque[QueuedPacket] calls
        calls.swap(self.deferred[client_id])
        self.deferred.erase(client_id)
        self.replay(&calls)

    def awaits_call(self, uint32_t client_id):
        cdef Conn *conn = self.client(client_id)
        cdef size_t deferred = self.deferred[client_id].size() if self.deferred.count(client_id) else 0
        return conn != NULL and conn.waiting > deferred

    cdef int handle_client_call(self, uint32_t client_id, char *p, size_t n, cbool queued) noexcept nogil:
        if self.deferred.empty() or not self.deferred.count(client_id):
            return CoreApi.handle_client_call(self, client_id, p, n, queued)
        self.enqueue(&self.deferred[client_id], client_id, p, n)
        return DONE

    def register_tunnel(self, uint32_t client_id, uint64_t tunnel_id):
        cdef Conn *conn = self.client(client_id)
        if conn == NULL or self.tunnel_slots.count(tunnel_id) or conn.tunnels.size() >= 1024:
            return False
        self.tunnel_slots[tunnel_id] = conn.slot
        conn.tunnels.push_back(tunnel_id)
        return True

    def deregister_tunnel(self, uint32_t client_id, uint64_t tunnel_id):
        cdef Conn *conn = self.client(client_id)
        cdef size_t i
        if conn == NULL:
            return False
        for i in range(conn.tunnels.size()):
            if conn.tunnels[i] == tunnel_id:
                conn.tunnels[i] = conn.tunnels.back()
                conn.tunnels.pop_back()
                self.tunnel_slots.erase(tunnel_id)
                return True
        return False

    # -- traverses ---------------------------------------------------------------------------

    def open_traverse(self, uint32_t traverse_id, uint32_t client_id, uint64_t srvid, uint32_t reqid):
        cdef Traverse *traverse = &self.traverses[traverse_id]
        traverse.client_id = client_id
        traverse.srvid = srvid
        traverse.reqid = reqid

    def close_traverse(self, uint32_t traverse_id, bint finish):
        cdef char end[16]
        it = self.traverses.find(traverse_id)
        if it == self.traverses.end():
            return
        if finish:
            memset(end, 0, RECORD_DATA)
            store32(end, RECORD_DATA)
            self.deliver_traverse_record(&self.traverses[traverse_id], end, RECORD_DATA)
        self.traverses.erase(traverse_id)

    def forward_traverse(self, uint32_t traverse_id, bytes part):
        cdef const char *p = part
        cdef size_t left = len(part)
        cdef uint32_t length
        it = self.traverses.find(traverse_id)
        if it == self.traverses.end():
            return
        while left >= RECORD_DATA:
            length = load32(p)
            if length > left or not self.deliver_traverse_record(&self.traverses[traverse_id], p, length):
                return
            p += length
            left -= length

    def send_traverse(self, uint32_t pnn, uint32_t traverse_id, bytes part, bint last):
        cdef const char *p = part
        cdef size_t left = len(part)
        cdef uint32_t length
        cdef char end[16]
        while left >= RECORD_DATA:
            length = load32(p)
            if length > left or length < RECORD_DATA:
                break
            self.send_traverse_record(pnn, traverse_id, p, length)
            p += length
            left -= length
        if last:
            memset(end, 0, RECORD_DATA)
            store32(end, RECORD_DATA)
            self.send_traverse_record(pnn, traverse_id, end, RECORD_DATA)

    cdef void send_traverse_record(self, uint32_t pnn, uint32_t traverse_id, const char *record,
                                   uint32_t n) noexcept nogil:
        cdef char *p = self.begin_node_packet(pnn, OP_REQ_CONTROL, CONTROL_DATA + n, 0, self.pnn)
        if p == NULL:
            return
        self.fill_control(p, CONTROL_TRAVERSE_DATA, 0, 0, CONTROL_NOREPLY, n)
        memcpy(p + CONTROL_DATA, record, n)
        store32(p + CONTROL_DATA + 4, traverse_id)
