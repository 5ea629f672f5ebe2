# SPDX-License-Identifier: GPL-3.0-or-later
# distutils: language = c++
# cython: language_level=3, boundscheck=False, wraparound=False, cdivision=True, initializedcheck=False
"""The engine's support for clusters with several sites. `core.ports.RecordEngine` describes the methods.

Source: docs/decisions/020.
"""

from cython.operator cimport dereference, preincrement
from libc.stdint cimport uint32_t, uint64_t
from libcpp cimport bool as cbool
from libcpp.deque cimport deque
from libcpp.string cimport string

from ctdbpy.engine.calls cimport OP_REPLY_DMASTER
from ctdbpy.engine.engine_types cimport Db, Header, PendingCall, QueuedPacket, store32
from ctdbpy.engine.pushes cimport RecordPushes
from ctdbpy.engine.records cimport RECORD_FOUND, RECORD_UNREADABLE
from ctdbpy.store.storing cimport MIGRATED_WITH_DATA, RO_FLAGS
from ctdbpy.engine.queues cimport DONE

cdef enum:
    INVALID_GENERATION = 1
    # Limits of `remote_keys` per database. Beyond them, reclaiming has to scan the file.
    REMOTE_KEYS_MAX = 30000
    REMOTE_KEY_BYTES_MAX = 256

# Added to the rsn of a reclaimed record, to make it newer than any copy that the lost dmaster sent out.
cdef uint64_t RECLAIM_RSN_STEP = 0x100000000


cdef void invalidate_packets(deque[QueuedPacket] *queue) noexcept nogil:
    """Give the queued packets of other nodes an invalid generation, so that the engine drops them."""
    cdef size_t i
    for i in range(queue.size()):
        if queue[0][i].client_id == 0:
            store32(<char *>queue[0][i].bytes.data() + 12, INVALID_GENERATION)


cdef class RemoteRecords(RecordPushes):
    """Lets remote nodes leave and join a generation without a recovery."""

    def set_remote_peers(self, tuple pnns):
        self.remote.assign(<size_t>(max(pnns, default=-1) + 1), 0)
        for pnn in pnns:
            self.remote[pnn] = True

    def commit_arrived(self, bytes key not None):
        self.keybuf = key
        if self.awaited_commits[self.keybuf] > 1:
            self.awaited_commits[self.keybuf] -= 1
        else:
            self.awaited_commits.erase(self.keybuf)

    def shut_out(self, tuple pnns):
        self.excluded.clear()
        for pnn in pnns:
            self.excluded.insert(pnn)

    def pop_remote_keys(self, uint32_t db_id):
        cdef Db *db = self.db(db_id)
        keys = [key for key in self.remote_keys[db_id]]
        self.remote_keys.erase(db_id)
        if self.incomplete_dbs.erase(db_id) or (db != NULL and db.tracking != NULL):
            return None
        return keys

    def reclaim(self, uint32_t db_id, bytes key not None):
        cdef Db *db = self.db(db_id)
        cdef char *p = key
        cdef uint32_t keylen = <uint32_t>len(key)
        cdef Header header
        cdef cbool is_done
        cdef int found
        if db == NULL or self.lmaster(db, p, keylen) != self.pnn:
            return True
        if self.is_blocked(db) or not self.lock(db, p, keylen):
            return False
        found = self.read(db, p, keylen, &header)
        is_done = found != RECORD_UNREADABLE
        if found == RECORD_FOUND and self.excluded.count(header.dmaster):
            header.dmaster = self.pnn
            header.rsn += RECLAIM_RSN_STEP
            header.flags = (header.flags & ~<uint32_t>RO_FLAGS) | MIGRATED_WITH_DATA
            is_done = self.store(db, p, keylen, &header, self.data(), self.datalen())
        self.unlock(db, p, keylen)
        return is_done

    def repeat_calls(self):
        cdef deque[QueuedPacket] calls
        cdef PendingCall *pending
        cdef size_t i
        for i in range(self.pending.size()):
            pending = &self.pending[i]
            if pending.used:
                self.free_pending(<uint32_t>i)
                if pending.client_id != 0:
                    self.enqueue(&calls, pending.client_id, pending.packet.data(), pending.packet.size())
        it = self.dbs.begin()
        while it != self.dbs.end():
            self.merge_queues(&dereference(it).second.in_flight, &calls)
            preincrement(it)
        self.replay(&calls)

    def reset_peer_state(self):
        cdef Db *db
        self.restart_calls()
        invalidate_packets(&self.retry_queue)
        it = self.dbs.begin()
        while it != self.dbs.end():
            db = dereference(it).second
            self.forget_copies(db)
            invalidate_packets(&db.parked)
            wait = db.waits.begin()
            while wait != db.waits.end():
                invalidate_packets(&dereference(wait).second.packets)
                preincrement(wait)
            preincrement(it)

    # -- which records are at remote nodes ---------------------------------------------

    cdef bint is_remote(self, uint32_t pnn) noexcept nogil:
        return pnn < self.remote.size() and self.remote[pnn]

    cdef cbool send_dmaster(self, uint32_t operation, uint32_t destnode, uint32_t reqid, Db *db,
                            Header *header, uint32_t dmaster, uint32_t old_dmaster, const char *key,
                            uint32_t keylen, const char *data, uint32_t datalen) noexcept nogil:
        # Only the lmaster sends REPLY_DMASTER, after it has stored the new dmaster.
        if not self.remote.empty() and operation == OP_REPLY_DMASTER:
            if self.is_remote(dmaster):
                if keylen <= REMOTE_KEY_BYTES_MAX and self.remote_keys[db.db_id].size() < REMOTE_KEYS_MAX:
                    self.remote_keys[db.db_id].insert(string(key, <size_t>keylen))
                else:
                    self.incomplete_dbs.insert(db.db_id)
            elif self.is_remote(old_dmaster):
                self.remote_keys[db.db_id].erase(string(key, <size_t>keylen))
        return RecordPushes.send_dmaster(self, operation, destnode, reqid, db, header, dmaster, old_dmaster,
                                         key, keylen, data, datalen)

    cdef int become_dmaster(self, Db *db, const char *key, uint32_t keylen, const char *data,
                            uint32_t datalen, uint64_t rsn, uint32_t flags, uint32_t reqid,
                            uint32_t old_dmaster) noexcept nogil:
        cdef int verdict = RecordPushes.become_dmaster(self, db, key, keylen, data, datalen, rsn, flags,
                                                       reqid, old_dmaster)
        if not self.remote_keys.empty() and verdict == DONE and self.is_remote(old_dmaster):
            self.remote_keys[db.db_id].erase(string(key, <size_t>keylen))
        return verdict
