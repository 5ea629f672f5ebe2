# SPDX-License-Identifier: GPL-3.0-or-later
# distutils: language = c++
# cython: language_level=3, boundscheck=False, wraparound=False, cdivision=True, initializedcheck=False
"""Calls that other nodes answer, mostly on behalf of clients.

Each call stays in a table, indexed by request id, until its reply arrives. Further client calls for the same
record queue behind it (tunable FetchCollapse). Packets are lost only when a link breaks, which triggers a
recovery. The new generation invalidates all packets in flight, and the pending calls are resent.

Source: docs/reference 5.3 and 7.3.
"""

from cython.operator cimport dereference, preincrement
from libc.stdint cimport int32_t, uint8_t, uint32_t
from libc.string cimport memcpy
from libcpp cimport bool as cbool
from libcpp.deque cimport deque
from libcpp.string cimport string
from libcpp.unordered_map cimport unordered_map

from ctdbpy.engine.engine_types cimport (
    CONN_CLIENT, Conn, Db, Header, PendingCall, QueuedPacket, hash64, load32, store32,
)
from ctdbpy.engine.fields cimport (
    AT_BODY, AT_CALL_DB_ID, AT_CALL_FLAGS, AT_CALL_HOPCOUNT, AT_CALL_ID, AT_CALL_KEYLEN, AT_REPLY_DATALEN,
    AT_REPLY_STATUS, AT_REQID,
)
from ctdbpy.engine.queues cimport DONE, PacketQueues

cdef enum:
    SLOT_BITS = 20
    SLOTS_MAX = 1 << SLOT_BITS
    SLOT_MASK = SLOTS_MAX - 1
    SERIAL_MASK = (1 << (32 - SLOT_BITS)) - 1
    MISS_SLOTS = 4096
    # With this many misses, the lmaster is asked first. Randomly accessed records rarely reach it, because
    # they are usually still on their last known dmaster.
    MISS_THRESHOLD = 6
    MISSES_MAX = 7


cdef class PendingCalls(PacketQueues):
    """The table of calls that wait for other nodes."""

    cdef cbool collapse(self, Db *db, const char *key, uint32_t keylen, uint32_t client_id, const char *p,
                        size_t n) noexcept nogil:
        """Queue a client's call if one for the same record is in flight; True if it was queued."""
        if not self.fetch_collapse or db.in_flight.empty():
            return False
        self.keybuf.assign(key, keylen)
        flight = db.in_flight.find(self.keybuf)
        if flight == db.in_flight.end():
            return False
        self.enqueue(&dereference(flight).second, client_id, p, n)
        return True

    cdef void send_call(self, Db *db, uint32_t dmaster, uint32_t client_id, const char *p, size_t n,
                        const char *key, uint32_t keylen) noexcept nogil:
        """Send a call to the node that probably owns the record, and remember it.

        client_id: the client that made the call; 0 if the engine itself did.
        """
        cdef uint32_t slot, own_flags = CALL_READ_IN_PLACE | CALL_HEADER_IN_PLACE
        cdef uint32_t flags = load32(p + AT_CALL_FLAGS) & ~own_flags
        cdef PendingCall *pending
        cdef Conn *conn
        cdef char *q
        if self.pending_free.size() > 0:
            slot = self.pending_free.back()
            self.pending_free.pop_back()
        elif self.pending.size() < SLOTS_MAX:
            slot = <uint32_t>self.pending.size()
            self.pending.resize(slot + 1)
        else:
            if client_id != 0:
                self.enqueue(&self.retry_queue, client_id, p, n)
                self.schedule_retry()
            return
        pending = &self.pending[slot]
        pending.used = True
        pending.serial = (pending.serial + 1) & SERIAL_MASK
        pending.client_id = client_id
        pending.db_id = db.db_id
        pending.start_us = self.now_us
        pending.readonly = flags & CALL_WANT_READONLY and db.tracking != NULL
        pending.key.assign(key, keylen)
        pending.packet.assign(p, n)
        self.counters.pending_calls += 1
        conn = self.client(client_id) if client_id else NULL
        if conn != NULL:
            conn.waiting += 1
            conn.waiting_bytes += n
        pending.in_place = self.may_read_in_place(db, conn, pending)
        if pending.in_place:
            # The answer may be too old for a later call, so queueing behind this one would gain nothing.
            flags |= CALL_READ_IN_PLACE if load32(p + AT_CALL_ID) == CALL_FETCH else CALL_HEADER_IN_PLACE
        elif self.fetch_collapse:
            self.keybuf.assign(key, keylen)
            db.in_flight[self.keybuf]
        q = self.begin_node_packet(self.choose_target(db, pending, dmaster), OP_REQ_CALL, n,
                                   (pending.serial << SLOT_BITS) | slot, self.pnn)
        if q == NULL:
            # No link. The call stays in the table, and the coming recovery resends it.
            return
        memcpy(q + AT_BODY, p + AT_BODY, n - AT_BODY)
        store32(q + AT_CALL_HOPCOUNT, 0)
        if pending.readonly:
            store32(q + AT_CALL_ID, CALL_FETCH_WITH_HEADER)
        else:
            flags &= ~<uint32_t>CALL_WANT_READONLY
        store32(q + AT_CALL_FLAGS, flags)

    cdef cbool may_read_in_place(self, Db *db, Conn *conn, PendingCall *pending) noexcept nogil:
        """True if the record stays where it is, and the call gets only its content.

        That holds for all reads of an observer, and for some on a remote node. There, a client that also
        locks records needs the record itself: smbd caches the locks and leases of its open files until the
        local TDB changes. It lists directories on a second connection, which only reads.

        Source: docs/decisions/020 and 040.
        """
        cdef uint32_t lmaster, callid = load32(pending.packet.data() + AT_CALL_ID)
        if conn == NULL or pending.readonly:
            return False
        if conn.is_observer:
            return callid == CALL_FETCH or callid == CALL_FETCH_WITH_HEADER
        if self.remote.empty() or conn.locks_records or callid != CALL_FETCH:
            return False
        # All lmasters are at the main site.
        lmaster = self.lmaster(db, pending.key.data(), <uint32_t>pending.key.size())
        return lmaster < self.remote.size() and self.remote[lmaster]

    cdef void migrate_here(self, Db *db, uint32_t dmaster, const char *key, uint32_t keylen,
                           uint32_t flags) noexcept nogil:
        """Migrate a record to this node on the engine's own behalf."""
        cdef string call
        call.resize(CALL_DATA)
        call.append(key, <size_t>keylen)
        cdef char *p = <char *>call.data()
        store32(p + AT_CALL_FLAGS, CALL_IMMEDIATE_MIGRATION | flags)
        store32(p + AT_CALL_DB_ID, db.db_id)
        store32(p + AT_CALL_ID, CALL_NULL)
        store32(p + AT_CALL_KEYLEN, keylen)
        self.send_call(db, dmaster, 0, p, call.size(), key, keylen)

    # -- which node to ask -----------------------------------------------------------

    cdef uint32_t choose_target(self, Db *db, PendingCall *pending, uint32_t dmaster) noexcept nogil:
        """The node to ask for a record: its last known dmaster, or its lmaster after repeated misses.

        A wrong choice costs one extra packet. The reply names the previous dmaster (`update_misses`).
        """
        cdef uint32_t lmaster = self.lmaster(db, pending.key.data(), <uint32_t>pending.key.size())
        pending.expected_dmaster = self.pnn
        if dmaster < self.remote.size() and self.remote[dmaster] and lmaster != self.pnn:
            # The record may have returned from the other site. Asking there would cost a WAN RTT.
            return lmaster
        if lmaster == self.pnn or lmaster == dmaster or pending.readonly:
            return dmaster
        pending.expected_dmaster = dmaster
        return lmaster if self.miss_counter(pending)[0] >= MISS_THRESHOLD \
                and self.is_reachable(lmaster) else dmaster

    cdef uint8_t *miss_counter(self, PendingCall *pending) noexcept nogil:
        if self.miss_counts.size() == 0:
            self.miss_counts.resize(MISS_SLOTS)
        return &self.miss_counts[(hash64(pending.key.data(),
                                         pending.key.size()) ^ pending.db_id) % MISS_SLOTS]

    cdef void update_misses(self, PendingCall *pending, uint32_t old_dmaster) noexcept nogil:
        """Note whether the record came from the expected node.

        old_dmaster: the previous dmaster; an invalid pnn if unknown.
        """
        cdef uint8_t *misses
        if pending.expected_dmaster == self.pnn or old_dmaster == self.pnn \
                or old_dmaster >= self.node_flags.size():
            return
        misses = self.miss_counter(pending)
        if old_dmaster != pending.expected_dmaster:
            misses[0] = min(<int>misses[0] + 1, <int>MISSES_MAX)
        elif misses[0] > 0:
            misses[0] -= 1

    # -- answers ---------------------------------------------------------------------

    cdef void answer_call(self, uint32_t client_id, uint32_t reqid, uint32_t callid, int status,
                          Header *header, const char *data, uint32_t datalen) noexcept nogil:
        """Answer a client's call: no data for NULL, data for FETCH, header and data for FETCH_WITH_HEADER."""
        cdef Conn *conn = self.client(client_id) if client_id else NULL
        cdef size_t n = 0
        cdef char *q
        if conn == NULL:
            return
        if status == 0 and callid == CALL_FETCH:
            n = datalen
        elif status == 0 and callid == CALL_FETCH_WITH_HEADER:
            n = <size_t>datalen + HEADER_BYTES
        q = self.begin_packet(conn, OP_REPLY_CALL, REPLY_CALL_DATA + n, reqid, self.pnn, self.pnn)
        if q == NULL:
            return
        store32(q + AT_REPLY_STATUS, <uint32_t>status)
        store32(q + AT_REPLY_DATALEN, <uint32_t>n)
        if n == 0:
            return
        q += REPLY_CALL_DATA
        if callid == CALL_FETCH_WITH_HEADER:
            header.save(q)
            q += HEADER_BYTES
        if datalen > 0:
            memcpy(q, data, datalen)

    # -- the table -----------------------------------------------------------------

    cdef PendingCall *find_pending(self, uint32_t reqid) noexcept nogil:
        """The call with this request id; NULL if it is no longer pending."""
        cdef uint32_t slot = reqid & SLOT_MASK
        if slot >= self.pending.size():
            return NULL
        if not self.pending[slot].used or self.pending[slot].serial != reqid >> SLOT_BITS:
            return NULL
        return &self.pending[slot]

    cdef PendingCall *find_pending_for_key(self, uint32_t reqid, Db *db, const char *key,
                                           uint32_t keylen) noexcept nogil:
        """Like `find_pending`, but NULL if the call asked for another record."""
        cdef PendingCall *pending = self.find_pending(reqid)
        if pending == NULL or pending.db_id != db.db_id:
            return NULL
        self.keybuf.assign(key, keylen)
        return pending if pending.key == self.keybuf else NULL

    cdef uint32_t waiters(self, Db *db, const char *key, uint32_t keylen) noexcept nogil:
        """Number of calls that queue behind the one sent for a record."""
        if db.in_flight.empty():
            return 0
        self.keybuf.assign(key, keylen)
        it = db.in_flight.find(self.keybuf)
        return <uint32_t>dereference(it).second.size() if it != db.in_flight.end() else 0

    cdef void answer_pending(self, PendingCall *pending, int status, Header *header, const char *data,
                             uint32_t datalen) noexcept nogil:
        cdef const char *packet = pending.packet.data()
        self.counters.call_latency.add(<double>(self.now_us - pending.start_us) / 1e6)
        self.report_if_slow(b"slow call %llu", pending.db_id, self.now_us - pending.start_us)
        self.answer_call(pending.client_id, load32(packet + AT_REQID), load32(packet + AT_CALL_ID), status,
                         header, data, datalen)

    cdef void free_pending(self, uint32_t slot) noexcept nogil:
        cdef PendingCall *pending = &self.pending[slot]
        if pending.client_id != 0:
            self.release_quota(pending.client_id, pending.packet.size())
        pending.used = False
        self.pending_free.push_back(slot)
        self.counters.pending_calls -= 1

    cdef void finish_pending(self, uint32_t reqid) noexcept nogil:
        """End a call, and handle the calls that waited for the same record.

        Those calls read records, so the caller must hold no chain lock and be done with self.record.
        """
        cdef PendingCall *pending = self.find_pending(reqid)
        cdef deque[QueuedPacket] packets
        cdef Db *db
        if pending == NULL:
            return
        self.keybuf.assign(pending.key)
        db = self.db(pending.db_id)
        self.free_pending(reqid & SLOT_MASK)
        if db == NULL or pending.in_place:
            return
        it = db.in_flight.find(self.keybuf)
        if it == db.in_flight.end():
            return
        packets.swap(dereference(it).second)
        db.in_flight.erase(it)
        self.replay(&packets)

    # -- replies -----------------------------------------------------------------------

    cdef int handle_reply_call(self, char *p, size_t n) noexcept nogil:
        """Handle an answer that does not move the record here: its data, a read-only copy, or an error."""
        cdef PendingCall *pending
        cdef uint32_t reqid = load32(p + AT_REQID), datalen
        cdef int32_t status
        cdef const char *data = p + REPLY_CALL_DATA
        cdef Header header
        cdef Db *db
        if n < REPLY_CALL_DATA:
            return DONE
        datalen = load32(p + AT_REPLY_DATALEN)
        status = <int32_t>load32(p + AT_REPLY_STATUS)
        if datalen > n - REPLY_CALL_DATA:
            return DONE
        pending = self.find_pending(reqid)
        if pending == NULL:
            return DONE
        if status == 0 \
                and (pending.readonly
                     or load32(pending.packet.data() + AT_CALL_ID) == CALL_FETCH_WITH_HEADER):
            if datalen < HEADER_BYTES:
                status = -1
            else:
                header.load(data)
                data += HEADER_BYTES
                datalen -= HEADER_BYTES
                db = self.db(pending.db_id)
                if pending.readonly and db != NULL:
                    self.store_readonly_copy(db, pending.key.data(), <uint32_t>pending.key.size(), &header,
                                             data, datalen)
        self.answer_pending(pending, status, &header, data, datalen)
        self.finish_pending(reqid)
        return DONE

    cdef void handle_reply_error(self, char *p, size_t n) noexcept nogil:
        """Retry a call after RETRY_DELAY_US: the other node has not attached the database yet."""
        cdef uint32_t reqid = load32(p + AT_REQID)
        cdef PendingCall *pending = self.find_pending(reqid)
        if pending == NULL:
            return
        if pending.client_id != 0:
            self.enqueue(&self.retry_queue, pending.client_id, pending.packet.data(), pending.packet.size())
            self.schedule_retry()
        self.finish_pending(reqid)

    cdef void store_readonly_copy(self, Db *db, const char *key, uint32_t keylen, Header *header,
                                  const char *data, uint32_t datalen) noexcept nogil:
        """Store a read-only copy. Defined by `Delegation`."""

    # -- dropping and restarting calls --------------------------------------------------

    cdef void cleanup_conn(self, Conn *conn) noexcept nogil:
        """Drop the queued packets of a client that is gone.

        Calls that were sent for it stay in the table, because their records will still arrive.
        """
        cdef size_t i
        cdef Db *db
        cdef PendingCall *pending
        PacketQueues.cleanup_conn(self, conn)
        if conn.kind != CONN_CLIENT or conn.waiting == 0:
            return
        for i in range(self.pending.size()):
            pending = &self.pending[i]
            if pending.used and pending.client_id == conn.id:
                pending.client_id = 0
                pending.packet.resize(CALL_DATA)
                pending.packet.shrink_to_fit()
        self.purge(&self.retry_queue, conn.id)
        it = self.dbs.begin()
        while it != self.dbs.end():
            db = dereference(it).second
            self.purge(&db.parked, conn.id)
            self.purge_all(&db.in_flight, conn.id)
            self.purge_all(&db.revoking, conn.id)
            self.purge_all(&db.unassigned, conn.id)
            wait = db.waits.begin()
            while wait != db.waits.end():
                self.purge(&dereference(wait).second.packets, conn.id)
                preincrement(wait)
            preincrement(it)

    cdef void purge(self, deque[QueuedPacket] *queue, uint32_t client_id) noexcept nogil:
        """Remove the packets of a client that is gone."""
        cdef deque[QueuedPacket] others
        cdef size_t i, count = 0
        for i in range(queue.size()):
            if queue[0][i].client_id == client_id:
                count += 1
        if count == 0:
            return
        while not queue.empty():
            if queue.front().client_id != client_id:
                others.emplace_back()
                others.back().client_id = queue.front().client_id
                others.back().bytes.swap(queue.front().bytes)
            queue.pop_front()
        queue.swap(others)

    cdef void purge_all(self, unordered_map[string, deque[QueuedPacket]] *queues,
                        uint32_t client_id) noexcept nogil:
        it = queues.begin()
        while it != queues.end():
            self.purge(&dereference(it).second, client_id)
            preincrement(it)

    cdef void merge_queues(self, unordered_map[string, deque[QueuedPacket]] *queues,
                           deque[QueuedPacket] *target) noexcept nogil:
        """Move the packets of all these queues to one, and delete the queues."""
        it = queues.begin()
        while it != queues.end():
            self.move_all(&dereference(it).second, target)
            preincrement(it)
        queues.clear()

    cdef void restart_calls(self) noexcept nogil:
        """Park all pending calls for resending: a new generation invalidates the packets in flight."""
        cdef size_t i
        cdef Db *db
        cdef PendingCall *pending
        for i in range(self.pending.size()):
            pending = &self.pending[i]
            if not pending.used:
                continue
            db = self.db(pending.db_id)
            self.free_pending(<uint32_t>i)
            if db != NULL and pending.client_id != 0:
                self.enqueue(&db.parked, pending.client_id, pending.packet.data(), pending.packet.size())
        it = self.dbs.begin()
        while it != self.dbs.end():
            db = dereference(it).second
            self.merge_queues(&db.in_flight, &db.parked)
            self.merge_queues(&db.revoking, &db.parked)
            self.merge_queues(&db.unassigned, &db.parked)
            preincrement(it)

    cdef void drop_calls(self, Db *db) noexcept nogil:
        """Answer the calls that wait for a database with status -1, because it is being detached."""
        cdef size_t i
        cdef Header header
        cdef deque[QueuedPacket] waiting
        for i in range(self.pending.size()):
            if self.pending[i].used and self.pending[i].db_id == db.db_id:
                self.answer_pending(&self.pending[i], -1, &header, NULL, 0)
                self.free_pending(<uint32_t>i)
        self.merge_queues(&db.in_flight, &waiting)
        self.merge_queues(&db.revoking, &waiting)
        self.merge_queues(&db.unassigned, &waiting)
        self.move_all(&db.parked, &waiting)
        while not db.waits.empty():
            self.move_all(&dereference(db.waits.begin()).second.packets, &waiting)
            self.drop_wait(db, dereference(db.waits.begin()).second)
        while not waiting.empty():
            self.fail_waiting(waiting.front().client_id, waiting.front().bytes.data())
            self.release_quota(waiting.front().client_id, waiting.front().bytes.size())
            waiting.pop_front()

    cdef void fail_waiting(self, uint32_t client_id, const char *p) noexcept nogil:
        """Answer a queued packet whose database is detached."""
        cdef Header header
        if client_id != 0:
            self.answer_call(client_id, load32(p + AT_REQID), load32(p + AT_CALL_ID), -1, &header, NULL, 0)
