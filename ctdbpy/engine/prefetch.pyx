# SPDX-License-Identifier: GPL-3.0-or-later
# distutils: language = c++
# cython: language_level=3, boundscheck=False, wraparound=False, cdivision=True, initializedcheck=False
"""Fetches the records of files before smbd asks for them, so that it finds them on its own node.

To open a file, smbd needs one record of locking.tdb and then one of brlock.tdb.

- If a file is new to this node, both records are asked for at once.
- If clients use consecutive inode numbers, the records of the following ones are asked for, too. The engine
  sees each call, and each deletion that smbd reports when it closes a file.

If this node is the lmaster (`ranges`), it creates the records. Otherwise they come by ordinary migrations,
except that a record with data stays where it is. A wrong guess costs an empty record, which vacuuming removes.

Source: docs/decisions/033.
"""

from libc.stdint cimport uint32_t, uint64_t
from libc.string cimport memcpy
from libcpp cimport bool as cbool

from ctdbpy.engine.calls cimport CALL_DATA, CALL_IF_EMPTY, CALL_NULL
from ctdbpy.engine.engine_types cimport Db, Header, load32, load64, store64
from ctdbpy.engine.fields cimport AT_CALL_DB_ID, AT_CALL_ID, AT_CALL_KEYLEN
from ctdbpy.engine.ownership cimport Ownership
from ctdbpy.engine.ranges cimport UNKNOWN_LMASTER
from ctdbpy.engine.records cimport DB_NON_VOLATILE, RECORD_ABSENT
from ctdbpy.store.samba_keys cimport AT_INODE, BRLOCK, FILE_ID_BYTES, LOCKING
from ctdbpy.store.storing cimport RO_FLAGS

cdef extern from *:
    int count_bits "__builtin_popcountll" (uint64_t bits) nogil

cdef enum:
    # Prefetching needs so many of the last 16 inode numbers. Clients side by side use them out of order.
    DENSE = 14
    # A stream begins anew after this pause, because vacuuming may have taken its records.
    IDLE_US = 5000000


cdef class Prefetch(Ownership):
    """Guesses which records the clients need next."""

    cdef int handle_client_call(self, uint32_t client_id, char *p, size_t n, cbool queued) noexcept nogil:
        cdef Db *db = self.db(load32(p + AT_CALL_DB_ID))
        cdef char key[FILE_ID_BYTES]
        cdef Header header
        cdef cbool is_new = False
        cdef int verdict
        # A listing only reads its records, and needs none of brlock.tdb.
        if queued or load32(p + AT_CALL_ID) != CALL_NULL or not self.is_file(db, load32(p + AT_CALL_KEYLEN)):
            return Ownership.handle_client_call(self, client_id, p, n, queued)
        memcpy(key, p + CALL_DATA, FILE_ID_BYTES)
        if self.lock(db, key, FILE_ID_BYTES):
            is_new = self.read_as_dmaster(db, key, FILE_ID_BYTES, &header) == RECORD_ABSENT
            self.unlock(db, key, FILE_ID_BYTES)
        verdict = Ownership.handle_client_call(self, client_id, p, n, queued)
        if is_new:
            self.prefetch(self.db(BRLOCK), key)
        self.note_use(db, key, FILE_ID_BYTES)
        return verdict

    cdef cbool is_file(self, Db *db, size_t keylen) noexcept nogil:
        """True for a key of locking.tdb, if prefetching is on and possible now."""
        return db != NULL and db.db_id == LOCKING and keylen == FILE_ID_BYTES and self.prefetch_max > 0 \
            and self.fetch_collapse and not self.inactive and not self.is_blocked(db)

    cdef void note_use(self, Db *db, const char *key, size_t keylen) noexcept nogil:
        """A client has used a record. The caller holds no chain lock."""
        cdef char other[FILE_ID_BYTES]
        cdef uint64_t inode, window
        cdef Stream *stream
        if not self.is_file(db, keylen):
            return
        inode = load64(key + AT_INODE)
        stream = self.stream_of(load64(key), inode)
        if inode > stream.last:
            stream.used <<= inode - stream.last
            stream.last, stream.at_us = inode, self.now_us
        stream.used |= <uint64_t>1 << (stream.last - inode)
        if count_bits(stream.used & 0xFFFF) < DENSE:
            return
        # The window grows with the evidence. It is refilled by halves, so that many calls share a write.
        window = max(<uint64_t>self.prefetch_max * count_bits(stream.used) // 64, <uint64_t>1)
        stream.fetched = max(stream.fetched, stream.last)
        if stream.fetched - stream.last > window // 2:
            return
        memcpy(other, key, FILE_ID_BYTES)
        while stream.fetched < stream.last + window:
            store64(other + AT_INODE, stream.fetched + 1)
            if self.lmaster(db, other, FILE_ID_BYTES) == UNKNOWN_LMASTER:
                # A guess claims no range: the run may end here, and that of another node begin.
                return
            stream.fetched += 1
            self.prefetch(db, other)
            self.prefetch(self.db(BRLOCK), other)

    cdef Stream *stream_of(self, uint64_t device, uint64_t inode) noexcept nogil:
        """The stream that is less than 64 inode numbers away. If none is, the oldest one is replaced."""
        cdef Stream *stream
        cdef Stream *oldest = &self.streams[0]
        cdef size_t i
        for i in range(STREAMS):
            stream = &self.streams[i]
            if stream.at_us and self.now_us < stream.at_us + IDLE_US and stream.device == device \
                    and max(inode, stream.last) - min(inode, stream.last) < 64:
                return stream
            if stream.at_us < oldest.at_us:
                oldest = stream
        oldest[0] = Stream(device, inode, 0, inode, self.now_us)
        return oldest

    cdef void prefetch(self, Db *db, const char *key) noexcept nogil:
        """Create a file's record here, or ask for it. Does nothing if the record is busy in any way."""
        cdef Header header
        if db == NULL or db.flags & DB_NON_VOLATILE or self.is_blocked(db) \
                or self.lmaster(db, key, FILE_ID_BYTES) == UNKNOWN_LMASTER:
            return
        self.keybuf.assign(key, <size_t>FILE_ID_BYTES)
        if db.in_flight.count(self.keybuf) or db.waits.count(self.keybuf) \
                or not self.lock(db, key, FILE_ID_BYTES):
            return
        if self.read_or_create(db, key, FILE_ID_BYTES, &header) and header.dmaster != self.pnn \
                and header.dmaster < self.node_flags.size() and not header.flags & RO_FLAGS:
            self.migrate_here(db, header.dmaster, key, FILE_ID_BYTES, CALL_IF_EMPTY)
        self.unlock(db, key, FILE_ID_BYTES)
