# SPDX-License-Identifier: GPL-3.0-or-later
# distutils: language = c++
# cython: language_level=3, boundscheck=False, wraparound=False, cdivision=True, initializedcheck=False
"""Ownership of records: which node is dmaster, and how a record migrates to another.

A client asks for a record that another node owns:

1. This node sends the call to the last known owner. If the record is not there any more, that node forwards
   the call to the lmaster, and the lmaster to the dmaster. (For hot records see `choose_target`.)
2. The dmaster stores the new dmaster in the record's header, then sends the record to the lmaster.
3. The lmaster stores the new dmaster, then passes the record on.
4. This node stores the record as its dmaster and answers the client.

Every node stores before it sends, so that a crash in between loses nothing.

Source: docs/reference 5.3 and 7.3.
"""

from libc.stdint cimport uint32_t, uint64_t
from libc.string cimport memcpy
from libcpp cimport bool as cbool
from libcpp.string cimport string

from ctdbpy.engine.calls cimport (
    CALL_DATA, CALL_FETCH_WITH_HEADER, CALL_HEADER_IN_PLACE, CALL_IF_EMPTY, CALL_NULL, CALL_READ_IN_PLACE,
    CALL_VACUUM, CALL_WANT_READONLY, HEADER_BYTES, OP_REPLY_CALL, OP_REPLY_DMASTER, OP_REPLY_ERROR,
    OP_REQ_CALL, OP_REQ_DMASTER, REPLY_CALL_DATA,
)
from ctdbpy.engine.delegation cimport NOT_HANDLED, OP_INTERNAL, Delegation
from ctdbpy.engine.engine_types cimport (
    Conn, Db, Header, PendingCall, hop_bucket, load32, load64, store32, store64,
)
from ctdbpy.engine.fields cimport (
    AT_CALL_DATALEN, AT_CALL_DB_ID, AT_CALL_FLAGS, AT_CALL_HOPCOUNT, AT_CALL_ID, AT_CALL_KEYLEN,
    AT_DMASTER_DATALEN, AT_DMASTER_DB_ID, AT_DMASTER_OLD, AT_DMASTER_KEYLEN, AT_DMASTER_NEW, AT_DMASTER_RSN,
    AT_GENERATION, AT_MESSAGE_DATALEN, AT_MESSAGE_SRVID, AT_OPERATION, AT_REPLY_DATALEN,
    AT_REPLY_DMASTER_DATALEN, AT_REPLY_DMASTER_KEYLEN, AT_REPLY_STATUS, AT_REQID, AT_SRCNODE,
)
from ctdbpy.engine.records cimport DB_STICKY
from ctdbpy.store.storing cimport MIGRATED_WITH_DATA, RO_FLAGS, VACUUM_MIGRATED
from ctdbpy.engine.queues cimport DONE, FAILED, HOLD, LOCKED

cdef enum:
    REQ_DMASTER_DATA = 60
    REPLY_DMASTER_DATA = 56
    # A call with this many hops will never find a dmaster: the record was lost when a link broke.
    HOPS_MAX = 10000
    OP_MESSAGE = 5
    # Length of a message with a `wire.sites.CommitNotice`, and the offset of the transaction lock's key.
    NOTICE_BYTES = 86
    NOTICE_KEY = 60
    MESSAGE_DATA = 44
    # Retry interval for a transaction lock record that waits for a commit.
    COMMIT_POLL_US = 2000

cdef uint64_t SRVID_COMMITTED = 0xF7D0000000000000


cdef class Ownership(Delegation):
    """Calls of clients and nodes, and the packets that move records."""

    # -- dispatch --------------------------------------------------------------

    cdef void handle_client_packet(self, Conn *conn, char *p, size_t n) noexcept nogil:
        if load32(p + AT_OPERATION) != OP_REQ_CALL:
            Delegation.handle_client_packet(self, conn, p, n)
        elif n < CALL_DATA or load32(p + AT_CALL_KEYLEN) == 0 or load32(p + AT_CALL_KEYLEN) > n - CALL_DATA \
                or load32(p + AT_CALL_DATALEN) > n - CALL_DATA - load32(p + AT_CALL_KEYLEN):
            self.close_conn(conn, b"call shorter than its fields")
        elif self.check_queue_limits(conn, n):
            self.counters.total_calls += 1
            if load32(p + AT_CALL_ID) == CALL_NULL:
                conn.locks_records = True
            self.handle(conn.id, p, n, False)

    cdef void handle_node_packet(self, uint32_t pnn, char *p, size_t n) noexcept nogil:
        if load32(p + AT_OPERATION) > OP_REPLY_ERROR:
            if not self.remote.empty():
                self.note_commit(p, n)
            Delegation.handle_node_packet(self, pnn, p, n)
        elif self.inactive:
            self.counters.dropped += 1
        else:
            self.handle(0, p, n, False)

    cdef void note_commit(self, const char *p, size_t n) noexcept nogil:
        """If this packet announces a commit, delay the database's transaction lock until `commit_arrived`.

        The core would react too late: the lock's record may be in the very next packet.
        """
        if n >= NOTICE_BYTES and load32(p + AT_OPERATION) == OP_MESSAGE \
                and load64(p + AT_MESSAGE_SRVID) == SRVID_COMMITTED \
                and load32(p + AT_MESSAGE_DATALEN) == NOTICE_BYTES - MESSAGE_DATA:
            self.awaited_commits[string(p + NOTICE_KEY, <size_t>(NOTICE_BYTES - NOTICE_KEY))] += 1

    cdef int handle(self, uint32_t client_id, char *p, size_t n, cbool queued) noexcept nogil:
        cdef uint32_t operation = load32(p + AT_OPERATION)
        if client_id != 0:
            return self.handle_client_call(client_id, p, n, queued)
        if load32(p + AT_GENERATION) != self.generation:
            self.counters.dropped += 1
            return DONE
        if not self.excluded.empty() and operation != OP_INTERNAL \
                and self.excluded.count(load32(p + AT_SRCNODE)):
            self.counters.dropped += 1
            return DONE
        if operation == OP_REQ_CALL:
            return self.handle_node_call(p, n, queued)
        if operation == OP_REQ_DMASTER or operation == OP_REPLY_DMASTER:
            return self.handle_dmaster_packet(p, n, queued)
        if operation == OP_REPLY_CALL:
            return self.handle_reply_call(p, n)
        if operation == OP_REPLY_ERROR:
            self.handle_reply_error(p, n)
        elif operation == OP_INTERNAL:
            return self.handle_revoked(p, n, queued)
        return DONE

    # -- calls ---------------------------------------------------------------------

    cdef int handle_client_call(self, uint32_t client_id, char *p, size_t n, cbool queued) noexcept nogil:
        """Handle a client's call: NULL brings the record to this node, FETCH returns its data."""
        cdef uint32_t keylen = load32(p + AT_CALL_KEYLEN)
        cdef const char *key = p + CALL_DATA
        cdef Db *db = self.db(load32(p + AT_CALL_DB_ID))
        cdef int verdict = LOCKED
        if db == NULL:
            return DONE
        if self.inactive or self.is_blocked(db):
            self.enqueue(&db.parked, client_id, p, n)
            return DONE
        if self.await_lmaster(db, key, keylen, client_id, p, n) \
                or self.collapse(db, key, keylen, client_id, p, n):
            return DONE
        if not queued and self.queue_behind_others(db, key, keylen, client_id, p, n):
            return DONE
        if self.lock(db, key, keylen):
            verdict = self.serve_client(db, key, keylen, client_id, p, n)
            self.unlock(db, key, keylen)
        return self.queue_unless_done(db, key, keylen, verdict, client_id, p, n, queued)

    cdef int serve_client(self, Db *db, const char *key, uint32_t keylen, uint32_t client_id, char *p,
                          size_t n) noexcept nogil:
        """Answer a client's call, or send it to the dmaster. The chain is locked."""
        cdef Header header
        cdef int verdict
        if not self.read_or_create(db, key, keylen, &header):
            return FAILED
        if header.flags & RO_FLAGS:
            verdict = self.handle_client_readonly(db, key, keylen, &header,
                                                  load32(p + AT_CALL_FLAGS) & CALL_WANT_READONLY
                                                  and db.tracking != NULL, client_id, p, n)
            if verdict != NOT_HANDLED:
                return verdict
        if header.dmaster == self.pnn:
            # Executing a call increases the rsn, as in upstream's daemon.
            if not self.store(db, key, keylen, &header, self.data(), self.datalen()):
                return FAILED
            self.answer_call(client_id, load32(p + AT_REQID), load32(p + AT_CALL_ID), 0, &header, self.data(),
                             self.datalen())
            return DONE
        if header.dmaster >= self.node_flags.size():
            self.report_fault(b"dmaster", db, header.dmaster)
        self.send_call(db, header.dmaster, client_id, p, n, key, keylen)
        return DONE

    cdef int handle_node_call(self, char *p, size_t n, cbool queued) noexcept nogil:
        """Handle a node's call: migrate the record, send its data or a read-only copy, or forward it."""
        cdef uint32_t keylen, requester = load32(p + AT_SRCNODE), reqid = load32(p + AT_REQID)
        cdef const char *key = p + CALL_DATA
        cdef Db *db
        cdef int verdict = LOCKED
        if n < CALL_DATA:
            return DONE
        keylen = load32(p + AT_CALL_KEYLEN)
        if keylen == 0:
            self.handle_range_call(p, n)
            return DONE
        if keylen > n - CALL_DATA or load32(p + AT_CALL_DATALEN) > n - CALL_DATA - keylen:
            return DONE
        db = self.db(load32(p + AT_CALL_DB_ID))
        if db == NULL:
            self.refuse(requester, OP_REPLY_ERROR, reqid)
            return DONE
        if self.is_blocked(db):
            self.enqueue(&db.parked, 0, p, n)
            return DONE
        if self.await_lmaster(db, key, keylen, 0, p, n):
            return DONE
        if not queued and self.queue_behind_others(db, key, keylen, 0, p, n):
            return DONE
        self.call_answered = False
        if self.lock(db, key, keylen):
            verdict = self.serve_node(db, key, keylen, p, n)
            self.unlock(db, key, keylen)
        if self.call_answered:
            self.finish_pending(reqid)
        return self.queue_unless_done(db, key, keylen, verdict, 0, p, n, queued)

    cdef int serve_node(self, Db *db, const char *key, uint32_t keylen, char *p, size_t n) noexcept nogil:
        """Do the work of `handle_node_call` while the chain is locked."""
        cdef uint32_t hopcount = load32(p + AT_CALL_HOPCOUNT), requester = load32(p + AT_SRCNODE)
        cdef uint32_t reqid = load32(p + AT_REQID)
        cdef cbool wants_readonly
        cdef Header header
        cdef PendingCall *pending
        cdef int verdict
        if not self.read_or_create(db, key, keylen, &header):
            return FAILED
        if header.dmaster != self.pnn:
            self.redirect(db, key, keylen, header.dmaster, p, n)
            return DONE
        if requester == self.pnn:
            # This node's own call has come back to it, and it owns the record by now.
            pending = self.find_pending_for_key(reqid, db, key, keylen)
            if pending != NULL:
                self.answer_pending(pending, 0, &header, self.data(), self.datalen())
                self.call_answered = True
            return DONE
        if load32(p + AT_CALL_FLAGS) & CALL_READ_IN_PLACE:
            self.send_data(requester, reqid, NULL)
            return DONE
        if load32(p + AT_CALL_FLAGS) & CALL_HEADER_IN_PLACE:
            # Samba ignores an answer that names another dmaster. No node stores this header.
            header.dmaster = requester
            self.send_data(requester, reqid, &header)
            return DONE
        if load32(p + AT_CALL_FLAGS) & (CALL_VACUUM | CALL_IF_EMPTY) and self.datalen() > 0:
            # The record is in use. If it moved now, a traverse could miss it on both nodes.
            self.refuse(requester, OP_REPLY_CALL, reqid)
            return DONE
        if not header.flags & RO_FLAGS:
            self.hold_until_us = self.held_until(db, key, keylen)
            if self.hold_until_us > self.now_us:
                return HOLD
        wants_readonly = load32(p + AT_CALL_FLAGS) & CALL_WANT_READONLY and db.tracking != NULL \
            and load32(p + AT_CALL_ID) == CALL_FETCH_WITH_HEADER
        if wants_readonly or header.flags & RO_FLAGS:
            verdict = self.handle_node_readonly(db, key, keylen, &header, wants_readonly, p, n)
            if verdict != NOT_HANDLED:
                return verdict
        if hopcount > self.counters.max_hop_count:
            self.counters.max_hop_count = hopcount
        self.counters.hop_buckets[hop_bucket(hopcount)] += 1
        db.stats.hop_buckets[hop_bucket(hopcount)] += 1
        if db.flags & DB_STICKY and hopcount >= self.hopcount_make_sticky:
            self.make_sticky(db, key, keylen, self.sticky_us)
        return self.migrate_to(db, key, keylen, &header, requester, reqid)

    cdef void send_data(self, uint32_t requester, uint32_t reqid, Header *header) noexcept nogil:
        """Answer a node's call with a header, if given, and the data in self.record. It keeps no copy."""
        cdef uint32_t datalen = self.datalen(), head = HEADER_BYTES if header != NULL else 0
        cdef char *q = self.begin_node_packet(requester, OP_REPLY_CALL,
                                              <size_t>REPLY_CALL_DATA + head + datalen, reqid, self.pnn)
        if q == NULL:
            return
        store32(q + AT_REPLY_STATUS, 0)
        store32(q + AT_REPLY_DATALEN, head + datalen)
        if header != NULL:
            header.save(q + REPLY_CALL_DATA)
        if datalen > 0:
            memcpy(q + REPLY_CALL_DATA + head, self.data(), datalen)

    cdef void refuse(self, uint32_t requester, uint32_t operation, uint32_t reqid) noexcept nogil:
        """Answer a node's call with status -1. The node retries after REPLY_ERROR, not after REPLY_CALL."""
        cdef char *q = self.begin_node_packet(requester, operation, REPLY_CALL_DATA, reqid, self.pnn)
        if q != NULL:
            store32(q + AT_REPLY_STATUS, <uint32_t>-1)
            store32(q + AT_REPLY_DATALEN, 0)

    cdef void redirect(self, Db *db, const char *key, uint32_t keylen, uint32_t dmaster, char *p,
                       size_t n) noexcept nogil:
        """Forward a call to the lmaster; if this node is the lmaster, to the dmaster."""
        cdef uint32_t lmaster = self.lmaster(db, key, keylen), hopcount = load32(p + AT_CALL_HOPCOUNT) + 1
        cdef uint32_t target = dmaster if lmaster == self.pnn else lmaster
        if target >= self.node_flags.size() or hopcount % HOPS_MAX == 0:
            self.report_fault(b"dmaster", db, target)
        store32(p + AT_CALL_HOPCOUNT, hopcount)
        self.forward(target, p, n)

    # -- migration -------------------------------------------------------------------

    cdef int migrate_to(self, Db *db, const char *key, uint32_t keylen, Header *header, uint32_t requester,
                        uint32_t reqid) noexcept nogil:
        """Make another node dmaster: store the new header, then send the record via the lmaster."""
        cdef uint32_t lmaster = self.lmaster(db, key, keylen), datalen = self.datalen()
        cdef const char *data = self.data()
        if requester >= self.node_flags.size():
            return DONE
        if not self.is_reachable(requester if lmaster == self.pnn else lmaster):
            # Without a link the record would be lost. It stays usable here until the
            # recovery that must follow.
            self.counters.dropped += 1
            return DONE
        if datalen > 0:
            header.flags |= MIGRATED_WITH_DATA
        header.dmaster = requester
        if not self.store(db, key, keylen, header, data, datalen):
            return FAILED
        if lmaster == self.pnn:
            self.send_dmaster(OP_REPLY_DMASTER, requester, reqid, db, header, requester, self.pnn, key,
                              keylen, data, datalen)
        else:
            self.send_dmaster(OP_REQ_DMASTER, lmaster, reqid, db, header, requester, self.pnn, key, keylen,
                              data, datalen)
        return DONE

    cdef cbool send_dmaster(self, uint32_t operation, uint32_t destnode, uint32_t reqid, Db *db,
                            Header *header, uint32_t dmaster, uint32_t old_dmaster, const char *key,
                            uint32_t keylen, const char *data, uint32_t datalen) noexcept nogil:
        """Send a record. Its flags follow the data and are not counted in the data's length.

        A REPLY_DMASTER also names the node that had the record before, as pnn + 1. The field is padding for
        upstream, which leaves it 0.
        """
        cdef size_t at = REQ_DMASTER_DATA if operation == OP_REQ_DMASTER else REPLY_DMASTER_DATA
        cdef char *q = self.begin_node_packet(destnode, operation, at + keylen + datalen + 4, reqid, self.pnn)
        if q == NULL:
            return False
        store32(q + AT_DMASTER_DB_ID, db.db_id)
        store32(q + AT_DMASTER_OLD, old_dmaster + 1 if operation == OP_REPLY_DMASTER else 0)
        store64(q + AT_DMASTER_RSN, header.rsn)
        if operation == OP_REQ_DMASTER:
            store32(q + AT_DMASTER_NEW, dmaster)
            store32(q + AT_DMASTER_KEYLEN, keylen)
            store32(q + AT_DMASTER_DATALEN, datalen)
        else:
            store32(q + AT_REPLY_DMASTER_KEYLEN, keylen)
            store32(q + AT_REPLY_DMASTER_DATALEN, datalen)
        memcpy(q + at, key, keylen)
        if datalen > 0:
            memcpy(q + at + keylen, data, datalen)
        store32(q + at + keylen + datalen, header.flags)
        return True

    cdef int handle_dmaster_packet(self, char *p, size_t n, cbool queued) noexcept nogil:
        """Receive a migrating record: as its lmaster (REQ_DMASTER), or as its new dmaster (REPLY_DMASTER)."""
        cdef uint32_t operation = load32(p + AT_OPERATION), reqid = load32(p + AT_REQID)
        cdef size_t at = REQ_DMASTER_DATA if operation == OP_REQ_DMASTER else REPLY_DMASTER_DATA
        cdef uint32_t keylen, datalen, flags = 0
        cdef const char *key = p + at
        cdef const char *data
        cdef Db *db
        cdef int verdict = LOCKED
        if n < at:
            return DONE
        keylen = load32(p + at - 8)
        datalen = load32(p + at - 4)
        if keylen == 0 or keylen > n - at or datalen > n - at - keylen:
            return DONE
        data = key + keylen
        if n - at - keylen - datalen >= 4:
            # The read-only flags describe the sender's copy. They mean nothing for the new dmaster.
            flags = load32(data + datalen) & ~<uint32_t>RO_FLAGS
        db = self.db(load32(p + AT_DMASTER_DB_ID))
        if db == NULL:
            return DONE
        if self.is_blocked(db):
            self.enqueue(&db.parked, 0, p, n)
            return DONE
        if self.await_lmaster(db, key, keylen, 0, p, n):
            return DONE
        if not queued and self.queue_behind_others(db, key, keylen, 0, p, n):
            return DONE
        self.call_answered = False
        if self.lock(db, key, keylen):
            if operation == OP_REQ_DMASTER:
                verdict = self.serve_lmaster(db, key, keylen, data, datalen, load64(p + AT_DMASTER_RSN),
                                             flags, p)
            else:
                verdict = self.become_dmaster(db, key, keylen, data, datalen, load64(p + AT_DMASTER_RSN),
                                              flags, reqid, load32(p + AT_DMASTER_OLD) - 1)
            self.unlock(db, key, keylen)
        if self.call_answered:
            self.finish_pending(reqid)
        return self.queue_unless_done(db, key, keylen, verdict, 0, p, n, queued)

    cdef int serve_lmaster(self, Db *db, const char *key, uint32_t keylen, const char *data, uint32_t datalen,
                           uint64_t rsn, uint32_t flags, char *p) noexcept nogil:
        """As the lmaster, store the new dmaster, then pass the record on to it. The chain is locked."""
        cdef uint32_t sender = load32(p + AT_SRCNODE), reqid = load32(p + AT_REQID)
        cdef uint32_t dmaster = load32(p + AT_DMASTER_NEW)
        cdef Header header
        if self.lmaster(db, key, keylen) != self.pnn or dmaster >= self.node_flags.size():
            self.report_fault(b"dmaster", db, sender)
            return DONE
        if not self.read_or_create(db, key, keylen, &header):
            return FAILED
        if header.dmaster != sender and not (header.rsn <= 1 and header.dmaster == self.pnn
                                             and self.datalen() == 0):
            # The sender migrated a record that it did not own, so there may be two dmasters.
            self.report_fault(b"dmaster", db, sender)
            return DONE
        if dmaster == self.pnn or (not self.excluded.empty() and self.excluded.count(dmaster)):
            return self.become_dmaster(db, key, keylen, data, datalen, rsn, flags, reqid, sender)
        header.rsn = rsn
        header.flags = flags
        header.dmaster = dmaster
        if not self.store(db, key, keylen, &header, data, datalen):
            return FAILED
        self.send_dmaster(OP_REPLY_DMASTER, dmaster, reqid, db, &header, dmaster, sender, key, keylen, data,
                          datalen)
        return DONE

    cdef int become_dmaster(self, Db *db, const char *key, uint32_t keylen, const char *data,
                            uint32_t datalen, uint64_t rsn, uint32_t flags, uint32_t reqid,
                            uint32_t old_dmaster) noexcept nogil:
        """Become the dmaster of a record: store it, then answer the call that asked for it.

        The chain is locked. That call may have ended meanwhile.
        """
        cdef PendingCall *pending = self.find_pending_for_key(reqid, db, key, keylen)
        cdef Header header
        if not self.awaited_commits.empty() and self.awaited_commits.count(string(key, <size_t>keylen)):
            self.hold_until_us = self.now_us + COMMIT_POLL_US
            return HOLD
        header.rsn = rsn
        header.dmaster = self.pnn
        header.reserved = 0
        header.flags = flags
        if pending != NULL and load32(pending.packet.data() + AT_CALL_FLAGS) & CALL_VACUUM:
            header.flags |= VACUUM_MIGRATED
        if not self.store(db, key, keylen, &header, data, datalen):
            return FAILED
        self.pin_if_hot(db, key, keylen, self.waiters(db, key, keylen))
        if pending == NULL:
            return DONE
        if pending.client_id != 0:
            self.note_arrival(db, key, keylen, data, datalen)
        self.update_misses(pending, old_dmaster)
        self.answer_pending(pending, 0, &header, data, datalen)
        self.call_answered = True
        return DONE
