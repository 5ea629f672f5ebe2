# SPDX-License-Identifier: GPL-3.0-or-later
# distutils: language = c++
# cython: language_level=3, boundscheck=False, wraparound=False, cdivision=True, initializedcheck=False
"""Ranges of keys whose lmaster is the node that used them first, so that it creates their records itself.

A range is 128 consecutive inode numbers in locking.tdb and brlock.tdb, or the leases of one client in
leases.tdb. A hash gives each range a number in a table of fixed size. Ranges that collide share an lmaster.

The table is divided into blocks, and the vnnmap names one node that assigns the lmasters of each block.
Before a node handles a packet for a range that it does not know, it asks that node. If the range has no
lmaster yet, it goes to the node that asks. The answer has the whole block.

An assignment lasts until the next generation. A directory rebuild assigns all ranges that have records. After
a full rebuild any node can become the lmaster of a range, because every record is on all nodes, and no record
moves before its range is assigned.

Source: docs/decisions/033; docs/internals/protocol.md.
"""

from cython.operator cimport dereference
from libc.stdint cimport uint16_t, uint32_t
from libc.string cimport memcpy
from libcpp cimport bool as cbool
from libcpp.deque cimport deque
from libcpp.string cimport string

from ctdbpy.engine.calls cimport CALL_DATA, OP_REQ_CALL, PendingCalls
from ctdbpy.engine.engine_types cimport Db, QueuedPacket, load32, store32
from ctdbpy.engine.fields cimport (
    AT_CALL_DATALEN, AT_CALL_DB_ID, AT_CALL_FLAGS, AT_CALL_HOPCOUNT, AT_CALL_ID, AT_CALL_KEYLEN, AT_REQID,
    AT_SRCNODE,
)
from ctdbpy.engine.records cimport DB_NON_VOLATILE
from ctdbpy.store.key_ranges cimport BLOCK, NO_RANGE, RANGES, assigner_index, range_number

from ctdbpy.errors import ProtocolError

cdef enum:
    BLOCK_BYTES = 2 * BLOCK
    # These calls have no key, which is refused in a client's call. The request id is the range's number.
    CALL_GET_RANGE = 0x43540001
    CALL_SET_RANGES = 0x43540002


cdef class KeyRanges(PendingCalls):
    """The table of ranges and their lmasters."""

    cdef uint32_t lmaster(self, Db *db, const char *key, uint32_t keylen) noexcept nogil:
        """UNKNOWN_LMASTER if this node has not learned the lmaster of the key's range yet."""
        cdef int number = self.range_of(db, key, keylen)
        if number == NO_RANGE:
            return PendingCalls.lmaster(self, db, key, keylen)
        if self.range_lmasters.empty() or self.range_lmasters[number] == 0:
            return UNKNOWN_LMASTER
        return self.range_lmasters[number] - 1

    cdef int range_of(self, Db *db, const char *key, uint32_t keylen) noexcept nogil:
        """The number of a key's range; NO_RANGE if the hash of the key decides on its lmaster."""
        if not self.has_ranges or db.flags & DB_NON_VOLATILE:
            return NO_RANGE
        return range_number(db.db_id, key, keylen)

    cdef uint32_t assigner(self, uint32_t number) noexcept nogil:
        """The node that assigns the lmaster of a range."""
        return self.lmasters[assigner_index(number, self.lmasters.size())]

    # -- on the node that needs a range ----------------------------------------------------------

    cdef cbool await_lmaster(self, Db *db, const char *key, uint32_t keylen, uint32_t client_id,
                             const char *p, size_t n) noexcept nogil:
        """Queue a packet until the lmaster of its key is known; True if it was queued."""
        if not self.request_lmaster(db, key, keylen):
            return False
        self.enqueue(&db.unassigned[self.keybuf], client_id, p, n)
        return True

    cdef cbool request_lmaster(self, Db *db, const char *key, uint32_t keylen) noexcept nogil:
        """Ask for the lmaster of a key, unless it is known. True if the answer is still to come.

        self.keybuf is then the key of the range's queue in `db.unassigned`.
        """
        cdef int number = self.range_of(db, key, keylen)
        if number == NO_RANGE or (not self.range_lmasters.empty() and self.range_lmasters[number] != 0):
            return False
        if self.assigner(number) == self.pnn:
            self.assign(number, self.pnn)
            return False
        self.keybuf.assign(<const char *>&number, sizeof(number))
        if not db.unassigned.count(self.keybuf):
            db.unassigned[self.keybuf]
            self.send_range_call(self.assigner(number), CALL_GET_RANGE, db.db_id, number, 0)
        return True

    # -- between nodes ---------------------------------------------------------------------------

    cdef void handle_range_call(self, const char *p, size_t n) noexcept nogil:
        """Handle a call without a key: a question about a range, or the answer.

        Neither touches a record, so they do not wait for a database that is frozen.
        """
        cdef uint32_t sender = load32(p + AT_SRCNODE), number = load32(p + AT_REQID)
        cdef uint32_t callid = load32(p + AT_CALL_ID), db_id = load32(p + AT_CALL_DB_ID)
        cdef Db *db = self.db(db_id)
        cdef deque[QueuedPacket] packets
        if not self.has_ranges or number >= 2 * RANGES:
            return
        if callid == CALL_GET_RANGE and self.assigner(number) == self.pnn:
            self.assign(number, sender)
            self.send_range_call(sender, CALL_SET_RANGES, db_id, number, BLOCK_BYTES)
        elif callid == CALL_SET_RANGES and self.assigner(number) == sender and n >= CALL_DATA + BLOCK_BYTES:
            self.range_lmasters.resize(2 * RANGES)
            memcpy(&self.range_lmasters[number // BLOCK * BLOCK], p + CALL_DATA, BLOCK_BYTES)
            if db == NULL:
                return
            self.keybuf.assign(<const char *>&number, sizeof(number))
            it = db.unassigned.find(self.keybuf)
            if it != db.unassigned.end():
                packets.swap(dereference(it).second)
                db.unassigned.erase(it)
                self.replay(&packets)

    cdef void assign(self, uint32_t number, uint32_t pnn) noexcept nogil:
        """Give a range that has no lmaster to a node, or to this one if that node is not in the vnnmap."""
        cdef uint32_t lmaster = self.pnn
        self.range_lmasters.resize(2 * RANGES)
        if self.range_lmasters[number] != 0:
            return
        for each in self.lmasters:
            if each == pnn:
                lmaster = pnn
        self.range_lmasters[number] = <uint16_t>(lmaster + 1)

    cdef void send_range_call(self, uint32_t pnn, uint32_t callid, uint32_t db_id, uint32_t number,
                              uint32_t datalen) noexcept nogil:
        """Like any call, this one is lost without a link, and repeated in the next generation."""
        cdef char *q = self.begin_node_packet(pnn, OP_REQ_CALL, CALL_DATA + datalen, number, self.pnn)
        if q == NULL:
            return
        store32(q + AT_CALL_FLAGS, 0)
        store32(q + AT_CALL_DB_ID, db_id)
        store32(q + AT_CALL_ID, callid)
        store32(q + AT_CALL_HOPCOUNT, 0)
        store32(q + AT_CALL_KEYLEN, 0)
        store32(q + AT_CALL_DATALEN, datalen)
        if datalen > 0:
            memcpy(q + CALL_DATA, &self.range_lmasters[number // BLOCK * BLOCK], datalen)

    # -- in a directory rebuild ------------------------------------------------------------------

    def assign_ranges(self, bytes numbers not None, uint32_t pnn):
        """`assign` many ranges. Returns pairs of a range and its lmaster. Raises ProtocolError."""
        cdef const char *p = numbers
        cdef uint32_t number, lmaster
        cdef string pairs
        cdef size_t i
        for i in range(<size_t>len(numbers) // 4):
            number = load32(p + 4 * i)
            if not self.has_ranges or number >= 2 * RANGES or self.assigner(number) != self.pnn:
                raise ProtocolError(f"cannot assign range {number}: this node does not assign it")
            self.assign(number, pnn)
            lmaster = self.range_lmasters[number] - 1
            pairs.append(<char *>&number, 4)
            pairs.append(<char *>&lmaster, 4)
        return pairs

    def learn_ranges(self, bytes pairs not None):
        """Note what `assign_ranges` has returned on other nodes. Raises ProtocolError."""
        cdef const char *p = pairs
        cdef uint32_t number, lmaster
        cdef size_t i
        self.range_lmasters.resize(2 * RANGES)
        for i in range(<size_t>len(pairs) // 8):
            number, lmaster = load32(p + 8 * i), load32(p + 8 * i + 4)
            if number >= 2 * RANGES or lmaster >= self.node_flags.size():
                raise ProtocolError(f"cannot use node {lmaster} as the lmaster of range {number}")
            self.range_lmasters[number] = <uint16_t>(lmaster + 1)
