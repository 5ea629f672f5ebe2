# SPDX-License-Identifier: GPL-3.0-or-later
# distutils: language = c++
# cython: language_level=3, boundscheck=False, wraparound=False, cdivision=True, initializedcheck=False
"""Pushes: copies of a volatile record on all nodes, so that persistent handles survive a node's loss.

1. smbd stores the record with its rsn plus one, unlocks it, and sends PUSH_RECORD with the old rsn.
2. This node sends PUSH_RECORD_STORE to the other nodes.
3. Each of them stores the copy, unless its own is as new, and answers.
4. After the last answer, this node answers smbd.

Like a call, a push has no timeout and is retried in a new generation, because an error would make smbd panic.
Copies are not synced to disk, because a daemon clears its volatile databases at startup.

Source: docs/decisions/030; db_ctdb_storev in Samba 4.25's dbwrap_ctdb.c.
"""

from cython.operator cimport dereference
from libc.stdint cimport uint32_t, uint64_t
from libc.string cimport memcmp, memcpy, strlen
from libcpp cimport bool as cbool
from libcpp.string cimport string

from ctdbpy.engine.calls cimport HEADER_BYTES
from ctdbpy.engine.engine_types cimport Conn, Header, PendingPush, PushedRecord, load32, store32
from ctdbpy.engine.fields cimport (
    AT_CONTROL_DATALEN, AT_CONTROL_FLAGS, AT_CONTROL_OPCODE, AT_DESTNODE, AT_OPERATION, AT_REPLY_STATUS,
    AT_REQID, AT_SRCNODE,
)
from ctdbpy.engine.records cimport DB_NON_VOLATILE, RECORD_ABSENT, RECORD_FOUND, RECORD_UNREADABLE
from ctdbpy.engine.forwarding cimport ControlForwarding
from ctdbpy.store.storing cimport MIGRATED_WITH_DATA, PERSISTENT
from ctdbpy.engine.queues cimport DONE, FAILED, LOCKED

cdef enum:
    OP_REQ_CONTROL = 7
    CONTROL_DATA = 60
    CONTROL_NOREPLY = 1
    SCHEDULE_FOR_DELETION = 128
    PUSH_RECORD = 162
    PUSH_RECORD_STORE = 163
    # Offsets in the data of all three controls. In a push, the value's length and the value follow the key.
    AT_HEADER = 8
    AT_KEYLEN = 32
    AT_KEY = 36
    INVALID_GENERATION = 1

cdef uint32_t CURRENT_NODE = 0xF0000001


cdef class RecordPushes(ControlForwarding):
    """Pushes of this node's clients, and the copies that other nodes send."""

    def set_push_targets(self, tuple pnns, tuple older):
        self.push_targets.clear()
        for pnn in pnns:
            self.push_targets[pnn] = PUSH_RECORD if pnn in older else PUSH_RECORD_STORE

    def has_pushes(self, uint32_t db_id):
        return self.pushed_dbs.count(db_id) > 0

    # -- arrival -------------------------------------------------------------------

    cdef void handle_client_control(self, Conn *conn, char *p, size_t n) noexcept nogil:
        cdef uint32_t destnode = load32(p + AT_DESTNODE)
        cdef PushedRecord pushed
        if (destnode != CURRENT_NODE and destnode != self.pnn) or not self.parse_push(p, n, &pushed):
            ControlForwarding.handle_client_control(self, conn, p, n)
        elif pushed.opcode == SCHEDULE_FOR_DELETION:
            ControlForwarding.handle_client_control(self, conn, p, n)
            if pushed.header.flags & MIGRATED_WITH_DATA and self.pushed_dbs.count(pushed.db.db_id):
                self.handle(conn.id, p, n, False)
        elif pushed.generation != self.generation and pushed.generation != INVALID_GENERATION:
            # smbd sees the new generation, and retries.
            self.answer_push(conn.id, p, b"the push is of another generation")
        else:
            self.handle(conn.id, p, n, False)

    cdef void handle_node_control(self, uint32_t pnn, char *p, size_t n) noexcept nogil:
        cdef PushedRecord pushed
        if self.parse_push(p, n, &pushed) and pushed.opcode != SCHEDULE_FOR_DELETION:
            self.handle(0, p, n, False)
        else:
            ControlForwarding.handle_node_control(self, pnn, p, n)

    cdef cbool parse_push(self, const char *p, size_t n, PushedRecord *pushed) noexcept nogil:
        """Parse a push or deletion. False for other controls and malformed ones, which go to the core."""
        cdef const char *data = p + CONTROL_DATA
        cdef uint32_t left
        if n < CONTROL_DATA + AT_KEY:
            return False
        pushed.opcode, left = load32(p + AT_CONTROL_OPCODE), load32(p + AT_CONTROL_DATALEN)
        if pushed.opcode not in (SCHEDULE_FOR_DELETION, PUSH_RECORD, PUSH_RECORD_STORE):
            return False
        pushed.key, pushed.keylen = data + AT_KEY, load32(data + AT_KEYLEN)
        if left > n - CONTROL_DATA or pushed.keylen == 0 or <uint64_t>pushed.keylen + AT_KEY > left:
            return False
        left -= AT_KEY + pushed.keylen
        pushed.header.load(data + AT_HEADER)
        if pushed.opcode == SCHEDULE_FOR_DELETION:
            pushed.db = self.db(load32(data))
        elif left >= 4 and load32(pushed.key + pushed.keylen) == left - 4:
            pushed.generation, pushed.db = load32(data), self.db(load32(data + 4))
            pushed.value, pushed.valuelen = pushed.key + pushed.keylen + 4, left - 4
        return pushed.db != NULL and not pushed.db.flags & DB_NON_VOLATILE

    cdef int handle(self, uint32_t client_id, char *p, size_t n, cbool queued) noexcept nogil:
        cdef PushedRecord pushed
        cdef cbool is_copy
        cdef int verdict = LOCKED
        if load32(p + AT_OPERATION) != OP_REQ_CONTROL:
            return ControlForwarding.handle(self, client_id, p, n, queued)
        if not self.parse_push(p, n, &pushed):
            self.fail_waiting(client_id, p)
            return DONE
        # Older releases send their copies as PUSH_RECORD.
        is_copy = client_id == 0 or pushed.opcode == PUSH_RECORD_STORE
        if is_copy and (pushed.generation != self.generation or self.excluded.count(pushed.header.dmaster)):
            self.answer_push(client_id, p, b"the copy is of another generation")
            return DONE
        if self.inactive or self.is_blocked(pushed.db):
            self.enqueue(&pushed.db.parked, client_id, p, n)
            return DONE
        if not is_copy and pushed.opcode == PUSH_RECORD and not pushed.header.flags & PERSISTENT \
                and pushed.generation == self.generation:
            # Samba's `ctdb pushrecord` holds the chain lock while it waits, so its record cannot be checked.
            self.send_copies(&pushed, client_id, p, n)
            return DONE
        if not is_copy and self.await_lmaster(pushed.db, pushed.key, pushed.keylen, client_id, p, n):
            return DONE
        if not queued and self.queue_behind_others(pushed.db, pushed.key, pushed.keylen, client_id, p, n):
            return DONE
        if self.lock(pushed.db, pushed.key, pushed.keylen):
            if is_copy:
                verdict = self.store_copy(&pushed)
                if verdict == DONE:
                    self.answer_push(client_id, p, b"")
            elif pushed.opcode == PUSH_RECORD:
                verdict = self.push(&pushed, client_id, p, n)
            else:
                verdict = self.push_deletion(&pushed)
            self.unlock(pushed.db, pushed.key, pushed.keylen)
        return self.queue_unless_done(pushed.db, pushed.key, pushed.keylen, verdict, client_id, p, n, queued)

    cdef void answer_push(self, uint32_t client_id, const char *p, const char *error) noexcept nogil:
        """Answer the control `p` of a client, or of a node if client_id is 0. No error means success."""
        cdef uint32_t pnn = load32(p + AT_SRCNODE)
        cdef size_t length = strlen(error)
        cdef Conn *conn = self.client(client_id)
        cdef char *q
        if client_id == 0 and pnn != self.pnn and self.is_reachable(pnn):
            conn = self.slots[self.links_out[pnn]]
        if conn == NULL or load32(p + AT_CONTROL_FLAGS) & CONTROL_NOREPLY:
            return
        q = self.begin_control_reply(conn, load32(p + AT_REQID), <uint32_t>(-1 if length else 0), 0, length)
        if q != NULL:
            memcpy(q, error, length)

    # -- on the client's node ---------------------------------------------------------

    cdef int push(self, PushedRecord *pushed, uint32_t client_id, const char *p, size_t n) noexcept nogil:
        """Send the copies, if the record still has the client's value. The chain is locked.

        If the cluster has recovered without this node, the record may have a newer value. After a successful
        push, smbd would overwrite it.
        """
        cdef Header stored
        if not self.read_or_create(pushed.db, pushed.key, pushed.keylen, &stored):
            return FAILED
        if stored.dmaster != self.pnn:
            self.migrate_here(pushed.db, stored.dmaster, pushed.key, pushed.keylen, 0)
            self.enqueue(&pushed.db.in_flight[string(pushed.key, <size_t>pushed.keylen)], client_id, p, n)
        elif stored.rsn > pushed.header.rsn and ends_with_value(self.data(), self.datalen(), pushed):
            self.send_copies(pushed, client_id, p, n)
        else:
            self.answer_push(client_id, p, b"the record has changed since the client stored it")
        return DONE

    cdef void send_copies(self, PushedRecord *pushed, uint32_t client_id, const char *p,
                          size_t n) noexcept nogil:
        cdef Conn *conn = self.client(client_id)
        cdef uint32_t reqid = self.new_reqid()
        cdef PendingPush *push
        if conn == NULL or not self.check_queue_limits(conn, n):
            return
        conn.waiting += 1
        conn.waiting_bytes += n
        push = &self.pushes[reqid]
        push.client_id, push.unanswered = client_id, self.push_targets.size()
        push.packet.assign(p, n)
        self.pushed_dbs.insert(pushed.db.db_id)
        # A node without a link never replies. The coming recovery retries the push.
        for target in self.push_targets:
            self.send_copy(target.first, target.second, reqid, pushed)
        if push.unanswered == 0:
            self.finish_push(reqid, True)

    cdef void send_copy(self, uint32_t pnn, uint32_t opcode, uint32_t reqid,
                        PushedRecord *pushed) noexcept nogil:
        """Send a copy of the record to one node. With reqid 0, no reply is requested."""
        cdef uint32_t length = AT_KEY + pushed.keylen + 4 + pushed.valuelen
        cdef char *q = self.begin_node_packet(pnn, OP_REQ_CONTROL, CONTROL_DATA + length, reqid, self.pnn)
        if q == NULL:
            return
        self.fill_control(q, opcode, 0, 0, 0 if reqid else CONTROL_NOREPLY, length)
        q += CONTROL_DATA
        store32(q, self.generation)
        store32(q + 4, pushed.db.db_id)
        pushed.header.save(q + AT_HEADER)
        store32(q + AT_KEYLEN, pushed.keylen)
        memcpy(q + AT_KEY, pushed.key, pushed.keylen)
        store32(q + AT_KEY + pushed.keylen, pushed.valuelen)
        memcpy(q + AT_KEY + pushed.keylen + 4, pushed.value, pushed.valuelen)

    cdef int push_deletion(self, PushedRecord *pushed) noexcept nogil:
        """Empty the copies of a deleted record. The chain is locked.

        smbd leaves that to vacuuming. Until then, losing this node would resurrect closed handles.
        """
        if self.read(pushed.db, pushed.key, pushed.keylen, &pushed.header) == RECORD_FOUND \
                and pushed.header.dmaster == self.pnn and pushed.header.rsn > 0 and self.datalen() == 0:
            pushed.header.rsn -= 1
            for target in self.push_targets:
                if target.second == PUSH_RECORD_STORE:
                    self.send_copy(target.first, PUSH_RECORD_STORE, 0, pushed)
        return DONE

    cdef void handle_node_reply(self, uint32_t pnn, char *p, size_t n) noexcept nogil:
        cdef uint32_t reqid = load32(p + AT_REQID)
        cdef PendingPush *push
        if not self.pushes.count(reqid):
            ControlForwarding.handle_node_reply(self, pnn, p, n)
        elif load32(p + AT_REPLY_STATUS) != 0:
            # That node has another generation, or has not attached the database yet.
            self.finish_push(reqid, False)
        else:
            push = &self.pushes[reqid]
            push.unanswered -= 1
            if push.unanswered == 0:
                self.finish_push(reqid, True)

    cdef void finish_push(self, uint32_t reqid, cbool is_stored) noexcept nogil:
        """Answer the client if all nodes have the copy. Otherwise retry after a pause."""
        cdef PendingPush *push = &self.pushes[reqid]
        self.release_quota(push.client_id, push.packet.size())
        if is_stored:
            self.answer_push(push.client_id, push.packet.data(), b"")
        else:
            self.enqueue(&self.retry_queue, push.client_id, push.packet.data(), push.packet.size())
            self.schedule_retry()
        self.pushes.erase(reqid)

    cdef void restart_calls(self) noexcept nogil:
        ControlForwarding.restart_calls(self)
        while not self.pushes.empty():
            self.finish_push(dereference(self.pushes.begin()).first, False)

    cdef void fail_waiting(self, uint32_t client_id, const char *p) noexcept nogil:
        if load32(p + AT_OPERATION) != OP_REQ_CONTROL:
            ControlForwarding.fail_waiting(self, client_id, p)
        elif load32(p + AT_CONTROL_OPCODE) != SCHEDULE_FOR_DELETION:
            self.answer_push(client_id, p, b"the database was detached")

    # -- on the other nodes -------------------------------------------------------------

    cdef int store_copy(self, PushedRecord *pushed) noexcept nogil:
        """Store a copy, unless a migration has overtaken it with a newer version. The chain is locked."""
        cdef Header stored
        cdef int found = self.read_as_dmaster(pushed.db, pushed.key, pushed.keylen, &stored)
        cdef cbool is_newer
        if found == RECORD_UNREADABLE:
            return FAILED
        if found == RECORD_ABSENT:
            is_newer = pushed.valuelen > 0
        elif pushed.valuelen == 0:
            # A deletion has the rsn of the last push. Only the packets of one sender arrive in order.
            is_newer = stored.dmaster == pushed.header.dmaster and stored.rsn <= pushed.header.rsn
        else:
            is_newer = stored.dmaster != self.pnn and stored.rsn < pushed.header.rsn
        if not is_newer or pushed.header.dmaster == self.pnn:
            return DONE
        self.pushed_dbs.insert(pushed.db.db_id)
        # This flag keeps vacuuming from deleting the record before all its copies.
        pushed.header.flags |= MIGRATED_WITH_DATA
        if self.store(pushed.db, pushed.key, pushed.keylen, &pushed.header, pushed.value, pushed.valuelen):
            return DONE
        return FAILED


cdef inline cbool ends_with_value(const char *data, uint32_t datalen, PushedRecord *pushed) noexcept nogil:
    # During a push, smbd prefixes the value with its server id, as a lock.
    return pushed.valuelen == 0 or (
        datalen >= pushed.valuelen
        and memcmp(data + datalen - pushed.valuelen, pushed.value, pushed.valuelen) == 0
    )
