# SPDX-License-Identifier: GPL-3.0-or-later
# distutils: language = c++
# cython: language_level=3, boundscheck=False, wraparound=False, cdivision=True, initializedcheck=False
"""Read-only delegations: copies of a record on nodes that only read it.

The dmaster of a record sends the copies. Before it sends one, it notes in a tracking TDB which node gets it.

Before a client may write, all copies are revoked:

1. The dmaster marks the record as revoking, and defers calls for it.
2. The core makes every node with a copy store a newer, ordinary version (upcall REVOKE).
3. The core calls `revoked`, and the deferred calls resume.

A recovery rewrites every record, and so ends all delegations.

If a record with rsn N is delegated, its copies get N+1, the version that revokes them
N+2, and the record N+3.

Source: docs/reference 7.4.
"""

from cython.operator cimport dereference
from libc.stdint cimport uint32_t, uint64_t
from libc.string cimport memcpy, memset
from libcpp cimport bool as cbool
from libcpp.deque cimport deque
from libcpp.string cimport string
from libcpp.vector cimport vector

from ctdbpy.engine.calls cimport CALL_WANT_READONLY, HEADER_BYTES, OP_REPLY_CALL, REPLY_CALL_DATA
from ctdbpy.engine.connections cimport UPCALL_REVOKE
from ctdbpy.engine.engine_types cimport Buffer, Db, Header, QueuedPacket, load32, store32
from ctdbpy.engine.fields cimport (
    AT_CALL_FLAGS, AT_CALL_ID, AT_GENERATION, AT_OPERATION, AT_REPLY_DATALEN, AT_REPLY_STATUS, AT_REQID,
    AT_REVOKED_DB_ID, AT_REVOKED_SUCCEEDED, AT_REVOKED_KEYLEN, AT_SRCNODE,
)
from ctdbpy.store.libtdb cimport (
    TDB_DATA, TDB_ERR_NOEXIST, tdb_delete, tdb_error, tdb_parse_record, tdb_store, tdb_wipe_all,
)
from ctdbpy.engine.ranges cimport KeyRanges
from ctdbpy.engine.records cimport RECORD_ABSENT, RECORD_FOUND, RECORD_UNREADABLE
from ctdbpy.store.storing cimport (
    MIGRATED_WITH_DATA, RO_FLAGS, RO_HAVE_DELEGATIONS, RO_HAVE_READONLY, RO_REVOKE_COMPLETE, RO_REVOKING,
)
from ctdbpy.engine.queues cimport DONE, FAILED, LOCKED

cdef enum:
    NODE_DELETED = 0x10
    # Layout of the engine's own OP_INTERNAL packet: header, db_id, succeeded, keylen, key.
    INTERNAL_DATA = 44
    RECORD_DATA = 16
    BUFFER_DATA = 8


cdef int copy_bits(TDB_DATA key, TDB_DATA data, void *target) noexcept nogil:
    return 0 if (<Buffer *>target).assign(data.dptr, data.dsize) else -1


cdef inline TDB_DATA as_data(const char *p, size_t n) noexcept nogil:
    cdef TDB_DATA data
    data.dptr = <unsigned char *>p
    data.dsize = n
    return data


cdef class Delegation(KeyRanges):
    """Sends read-only copies to other nodes, and revokes them before a client writes."""

    # -- calls for records with read-only flags (chain locked, record in self.record) --------------

    cdef int handle_client_readonly(self, Db *db, const char *key, uint32_t keylen, Header *header,
                                    cbool wants_readonly, uint32_t client_id, const char *p,
                                    size_t n) noexcept nogil:
        """Handle a client's call for a record with read-only flags. Returns a `Verdict`, or NOT_HANDLED."""
        if header.flags & RO_REVOKE_COMPLETE and not self.clear_revoked(db, key, keylen, header):
            return FAILED
        if header.dmaster != self.pnn:
            if wants_readonly and header.flags & RO_HAVE_READONLY and not header.flags & RO_REVOKING:
                self.answer_call(client_id, load32(p + AT_REQID), load32(p + AT_CALL_ID), 0, header,
                                 self.data(), self.datalen())
                return DONE
            return NOT_HANDLED
        if header.flags & RO_REVOKING or (header.flags & RO_FLAGS and not wants_readonly):
            return self.revoke(db, key, keylen, header, client_id, p, n)
        return NOT_HANDLED

    cdef int handle_node_readonly(self, Db *db, const char *key, uint32_t keylen, Header *header,
                                  cbool wants_readonly, const char *p, size_t n) noexcept nogil:
        """Handle a node's call for a read-only or delegated record. Returns a `Verdict` or NOT_HANDLED."""
        if header.flags & RO_REVOKE_COMPLETE and not self.clear_revoked(db, key, keylen, header):
            return FAILED
        if header.flags & RO_REVOKING or (header.flags & RO_FLAGS and not wants_readonly):
            return self.revoke(db, key, keylen, header, 0, p, n)
        if wants_readonly:
            return self.delegate(db, key, keylen, header, load32(p + AT_SRCNODE), load32(p + AT_REQID))
        return NOT_HANDLED

    # -- sending copies -------------------------------------------------------------------------

    cdef int delegate(self, Db *db, const char *key, uint32_t keylen, Header *header, uint32_t requester,
                      uint32_t reqid) noexcept nogil:
        """Send a read-only copy to a node, after storing the tracking entry and the record's new flags."""
        cdef size_t byte = requester >> 3, size
        cdef uint32_t datalen = self.datalen()
        cdef Header copy
        cdef char *q
        if requester >= self.node_flags.size() or not self.is_reachable(requester):
            return DONE
        if not self.read_bitmap(db, key, keylen):
            return FAILED
        size = self.bitmap.size()
        if size <= byte:
            if self.bitmap.reserve(byte + 1 - size) == NULL:
                return FAILED
            memset(self.bitmap.data() + size, 0, byte + 1 - size)
            self.bitmap.end += byte + 1 - size
        self.bitmap.data()[byte] |= <char>(1 << (requester & 7))
        if tdb_store(db.tracking, as_data(key, keylen), as_data(self.bitmap.data(), self.bitmap.size()),
                     0) != 0:
            self.write_errors += 1
            return FAILED
        if not header.flags & RO_HAVE_DELEGATIONS:
            header.rsn += 3
            # MIGRATED_WITH_DATA: another node has this data from now on, even if the
            # record itself never moves.
            header.flags |= RO_HAVE_DELEGATIONS | MIGRATED_WITH_DATA
            if not self.store_raw(db, key, keylen, header, self.data(), datalen):
                return FAILED
        q = self.begin_node_packet(requester, OP_REPLY_CALL, <size_t>REPLY_CALL_DATA + HEADER_BYTES + datalen,
                                   reqid, self.pnn)
        if q == NULL:
            return DONE
        store32(q + AT_REPLY_STATUS, 0)
        store32(q + AT_REPLY_DATALEN, HEADER_BYTES + datalen)
        copy = header[0]
        copy.rsn -= 2
        copy.flags = (header.flags & ~<uint32_t>RO_FLAGS) | RO_HAVE_READONLY
        copy.save(q + REPLY_CALL_DATA)
        if datalen > 0:
            memcpy(q + REPLY_CALL_DATA + HEADER_BYTES, self.data(), datalen)
        self.counters.total_ro_delegations += 1
        db.stats.ro_delegations += 1
        return DONE

    cdef void store_readonly_copy(self, Db *db, const char *key, uint32_t keylen, Header *header,
                                  const char *data, uint32_t datalen) noexcept nogil:
        """Store a copy that the dmaster sent, or drop it if the chain is locked.

        It cannot wait for the lock, because the packet that revokes the copy may follow at once. Without the
        copy, the next client that reads the record asks the dmaster again.
        """
        cdef Header local
        cdef int found
        if not header.flags & RO_HAVE_READONLY or header.dmaster == self.pnn or self.is_blocked(db):
            return
        if header.dmaster >= self.node_flags.size():
            return
        self.keybuf.assign(key, keylen)
        if db.waits.count(self.keybuf) or not self.lock(db, key, keylen):
            return
        found = self.read(db, key, keylen, &local)
        if found == RECORD_ABSENT \
                or (found == RECORD_FOUND and local.dmaster != self.pnn and local.rsn < header.rsn):
            header.flags &= ~<uint32_t>(RO_FLAGS & ~RO_HAVE_READONLY)
            self.store(db, key, keylen, header, data, datalen)
        self.unlock(db, key, keylen)

    cdef cbool read_bitmap(self, Db *db, const char *key, uint32_t keylen) noexcept nogil:
        """Read into self.bitmap which nodes have copies. False if libtdb fails."""
        self.bitmap.clear()
        if db.tracking == NULL \
                or tdb_parse_record(db.tracking, as_data(key, keylen), copy_bits, &self.bitmap) == 0:
            return True
        self.bitmap.clear()
        return tdb_error(db.tracking) == TDB_ERR_NOEXIST

    cdef cbool find_holders(self, Db *db, const char *key, uint32_t keylen,
                            vector[uint32_t] *pnns) noexcept nogil:
        """Add the other nodes that have a copy to pnns, except deleted ones. False if libtdb fails."""
        cdef uint32_t pnn, count
        if not self.read_bitmap(db, key, keylen):
            return False
        count = <uint32_t>min(self.bitmap.size() * 8, self.node_flags.size())
        for pnn in range(count):
            if self.bitmap.data()[pnn >> 3] & (1 << (pnn & 7)) and pnn != self.pnn \
                    and not self.node_flags[pnn] & NODE_DELETED:
                pnns.push_back(pnn)
        return True

    # -- revoking copies --------------------------------------------------------------------------

    cdef int revoke(self, Db *db, const char *key, uint32_t keylen, Header *header, uint32_t client_id,
                    const char *p, size_t n) noexcept nogil:
        """Revoke the copies of a record and defer the call until that is done.

        NOT_HANDLED if there are no copies.
        """
        cdef vector[uint32_t] pnns
        self.keybuf.assign(key, keylen)
        if db.revoking.count(self.keybuf):
            self.defer(db, key, keylen, client_id, p, n)
            return DONE
        if not self.find_holders(db, key, keylen, &pnns):
            return FAILED
        if pnns.empty():
            if not self.clear_revoked(db, key, keylen, header):
                return FAILED
            return NOT_HANDLED
        header.flags |= RO_REVOKING
        if not self.store_raw(db, key, keylen, header, self.data(), self.datalen()):
            return FAILED
        self.defer(db, key, keylen, client_id, p, n)
        self.request_revoke(db, key, keylen, header, &pnns)
        return DONE

    cdef cbool clear_revoked(self, Db *db, const char *key, uint32_t keylen, Header *header) noexcept nogil:
        """Clear the read-only flags of a record that has no copies. False if it could not be stored."""
        if header.dmaster != self.pnn:
            return True
        header.flags = (header.flags & ~<uint32_t>RO_FLAGS) | MIGRATED_WITH_DATA
        if not self.store(db, key, keylen, header, self.data(), self.datalen()):
            return False
        if db.tracking != NULL:
            tdb_delete(db.tracking, as_data(key, keylen))
        self.counters.total_ro_revokes += 1
        db.stats.ro_revokes += 1
        return True

    cdef void defer(self, Db *db, const char *key, uint32_t keylen, uint32_t client_id, const char *p,
                    size_t n) noexcept nogil:
        self.keybuf.assign(key, keylen)
        self.enqueue(&db.revoking[self.keybuf], client_id, p, n)

    cdef void request_revoke(self, Db *db, const char *key, uint32_t keylen, Header *header,
                             vector[uint32_t] *pnns) noexcept nogil:
        """Send the upcall REVOKE.

        Its data: u32 keylen, u32 number of nodes, key, pnns, and the rec_buffer that these nodes must store.
        """
        cdef string text
        cdef uint32_t datalen = HEADER_BYTES + self.datalen()
        cdef size_t at = 8 + <size_t>keylen
        cdef Header revoking_header = header[0]
        cdef char *q
        cdef size_t i
        text.resize(at + 4 * pnns.size() + BUFFER_DATA + RECORD_DATA + keylen + datalen)
        q = <char *>text.data()
        store32(q, keylen)
        store32(q + 4, <uint32_t>pnns.size())
        memcpy(q + 8, key, keylen)
        q += at
        for i in range(pnns.size()):
            store32(q, pnns[0][i])
            q += 4
        store32(q, db.db_id)
        store32(q + 4, 1)
        q += BUFFER_DATA
        store32(q, RECORD_DATA + keylen + datalen)
        store32(q + 4, 0)
        store32(q + 8, keylen)
        store32(q + 12, datalen)
        memcpy(q + RECORD_DATA, key, keylen)
        q += RECORD_DATA + keylen
        revoking_header.rsn -= 1
        revoking_header.flags = (header.flags & ~<uint32_t>RO_FLAGS) | MIGRATED_WITH_DATA
        revoking_header.save(q)
        if self.datalen() > 0:
            memcpy(q + HEADER_BYTES, self.data(), self.datalen())
        self.upcall(UPCALL_REVOKE, db.db_id, self.generation, text.data(), text.size())

    cdef void submit_revoked(self, uint32_t db_id, const char *key, uint32_t keylen,
                             cbool succeeded) noexcept nogil:
        """Wrap the result of a revocation in an internal packet, so that it can wait for the chain lock."""
        cdef string packet
        cdef char *p
        packet.resize(INTERNAL_DATA + keylen)
        p = <char *>packet.data()
        store32(p + AT_GENERATION, self.generation)
        store32(p + AT_OPERATION, OP_INTERNAL)
        store32(p + AT_REVOKED_DB_ID, db_id)
        store32(p + AT_REVOKED_SUCCEEDED, succeeded)
        store32(p + AT_REVOKED_KEYLEN, keylen)
        memcpy(p + INTERNAL_DATA, key, keylen)
        self.handle(0, p, packet.size(), False)

    cdef int handle_revoked(self, char *p, size_t n, cbool queued) noexcept nogil:
        cdef Db *db = self.db(load32(p + AT_REVOKED_DB_ID))
        cdef cbool succeeded = load32(p + AT_REVOKED_SUCCEEDED)
        cdef uint32_t keylen = load32(p + AT_REVOKED_KEYLEN)
        cdef const char *key = p + INTERNAL_DATA
        cdef Header header
        cdef int verdict = DONE, found
        if db == NULL:
            return DONE
        self.keybuf.assign(key, keylen)
        if not db.revoking.count(self.keybuf):
            return DONE
        if self.is_blocked(db):
            self.enqueue(&db.parked, 0, p, n)
            return DONE
        if not queued and self.queue_behind_others(db, key, keylen, 0, p, n):
            return DONE
        if not self.lock(db, key, keylen):
            return self.queue_unless_done(db, key, keylen, LOCKED, 0, p, n, queued)
        found = self.read(db, key, keylen, &header)
        if found == RECORD_UNREADABLE:
            verdict = FAILED
        elif found == RECORD_FOUND and header.dmaster == self.pnn and header.flags & RO_REVOKING:
            if succeeded:
                if not self.clear_revoked(db, key, keylen, &header):
                    verdict = FAILED
                elif self.has_local_writer(db, key, keylen):
                    self.note_arrival(db, key, keylen, self.data(), self.datalen())
            else:
                header.flags &= ~<uint32_t>RO_REVOKING
                if not self.store_raw(db, key, keylen, &header, self.data(), self.datalen()):
                    verdict = FAILED
        self.unlock(db, key, keylen)
        if verdict == DONE:
            self.retry_deferred(db, key, keylen, succeeded)
        return self.queue_unless_done(db, key, keylen, verdict, 0, p, n, queued)

    cdef cbool has_local_writer(self, Db *db, const char *key, uint32_t keylen) noexcept nogil:
        """True if the first deferred write is a local client's.

        The record then gets a hold time, as if it had just arrived for that client.
        """
        cdef deque[QueuedPacket] *deferred_calls
        cdef size_t i
        self.keybuf.assign(key, keylen)
        deferred_calls = &db.revoking[self.keybuf]
        for i in range(deferred_calls.size()):
            if not load32(deferred_calls[0][i].bytes.data() + AT_CALL_FLAGS) & CALL_WANT_READONLY:
                return deferred_calls[0][i].client_id != 0
        return False

    cdef void retry_deferred(self, Db *db, const char *key, uint32_t keylen, cbool succeeded) noexcept nogil:
        """Retry the deferred calls after a revocation: writes at once, reads a little later.

        Reads that came first would create copies again before any write. If not all copies could be revoked,
        all calls are repeated later.
        """
        cdef deque[QueuedPacket] deferred_calls, writers
        cdef cbool reads
        self.keybuf.assign(key, keylen)
        it = db.revoking.find(self.keybuf)
        if it == db.revoking.end():
            return
        deferred_calls.swap(dereference(it).second)
        db.revoking.erase(it)
        while not deferred_calls.empty():
            reads = load32(deferred_calls.front().bytes.data() + AT_CALL_FLAGS) & CALL_WANT_READONLY
            if succeeded and not reads:
                writers.emplace_back()
                writers.back().client_id = deferred_calls.front().client_id
                writers.back().bytes.swap(deferred_calls.front().bytes)
            else:
                self.retry_queue.emplace_back()
                self.retry_queue.back().client_id = deferred_calls.front().client_id
                self.retry_queue.back().bytes.swap(deferred_calls.front().bytes)
            deferred_calls.pop_front()
        self.schedule_retry()
        self.replay(&writers)

    cdef void forget_copies(self, Db *db) noexcept nogil:
        """Clear the tracking TDB: a recovery has rewritten all records, and there are no copies any more."""
        if db.tracking != NULL:
            tdb_wipe_all(db.tracking)
