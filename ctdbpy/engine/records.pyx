# SPDX-License-Identifier: GPL-3.0-or-later
# distutils: language = c++
# cython: language_level=3, boundscheck=False, wraparound=False, cdivision=True, initializedcheck=False
"""This node's records: reading, storing, chain locks, and the delete queue for vacuuming.

The engine never blocks on a chain lock. A record that it reads between `lock` and `unlock` stays current,
because nothing else runs in between.

Source: docs/reference 5.4 and 7.3.
"""

from cython.operator cimport dereference
from libc.stdint cimport uint32_t, uint64_t
from libcpp cimport bool as cbool
from libcpp.string cimport string
from posix.fcntl cimport F_WRLCK

from ctdbpy.engine.engine_types cimport Buffer, Db, Header
from ctdbpy.store.libtdb cimport (
    TDB_DATA, TDB_ERR_NOEXIST, tdb_chainlock_nonblock, tdb_chainunlock, tdb_delete, tdb_error,
    tdb_jenkins_hash, tdb_lock_nonblock, tdb_parse_record, tdb_storev, tdb_unlock,
)
from ctdbpy.engine.routing cimport PacketRouter
from ctdbpy.store.storing cimport AUTOMATIC, RO_FLAGS, VACUUM_MIGRATED, StoreDecision, decide_store

cdef enum:
    HEADER_BYTES = 24
    # The chain number by which libtdb locks its free list.
    FREELIST = -1


cdef int copy_record(TDB_DATA key, TDB_DATA data, void *target) noexcept nogil:
    return 0 if (<Buffer *>target).assign(data.dptr, data.dsize) else -1


cdef struct ReadContext:
    Buffer *record
    uint32_t pnn


cdef int copy_if_dmaster(TDB_DATA key, TDB_DATA data, void *target) noexcept nogil:
    cdef ReadContext *context = <ReadContext *>target
    cdef Header header
    cdef size_t n = data.dsize
    if n > HEADER_BYTES:
        header.load(data.dptr)
        if header.dmaster != context.pnn and not header.flags & RO_FLAGS:
            n = HEADER_BYTES
    return 0 if context.record.assign(data.dptr, n) else -1


cdef inline TDB_DATA as_data(const char *p, size_t n) noexcept nogil:
    cdef TDB_DATA data
    data.dptr = <unsigned char *>p
    data.dsize = n
    return data


cdef class RecordStore(PacketRouter):
    """Databases and their records, as one node stores them."""

    cdef Db *db(self, uint32_t db_id) noexcept nogil:
        it = self.dbs.find(db_id)
        if it == self.dbs.end():
            return NULL
        return dereference(it).second

    cdef uint32_t lmaster(self, Db *db, const char *key, uint32_t keylen) noexcept nogil:
        """The lmaster of a key, which knows its dmaster; this node while there is no vnnmap."""
        cdef TDB_DATA data = as_data(key, keylen)
        if self.lmasters.size() == 0:
            return self.pnn
        return self.lmasters[tdb_jenkins_hash(&data) % self.lmasters.size()]

    cdef cbool lock(self, Db *db, const char *key, uint32_t keylen) noexcept nogil:
        """Lock a key's chain and the free list; False if another process holds either lock.

        A store may allocate from the free list. If that list is locked, libtdb searches all chains for a dead
        record to reuse, which takes 20 ms with 100,001 chains. Meanwhile the lock's holder may be waiting for
        this CPU.
        """
        self.freelist_busy = False
        if tdb_chainlock_nonblock(db.tdb, as_data(key, keylen)) != 0:
            return False
        if tdb_lock_nonblock(db.tdb, FREELIST, F_WRLCK) == 0:
            return True
        tdb_chainunlock(db.tdb, as_data(key, keylen))
        self.freelist_busy = True
        return False

    cdef void unlock(self, Db *db, const char *key, uint32_t keylen) noexcept nogil:
        tdb_unlock(db.tdb, FREELIST, F_WRLCK)
        tdb_chainunlock(db.tdb, as_data(key, keylen))

    cdef int read(self, Db *db, const char *key, uint32_t keylen, Header *header) noexcept nogil:
        """Read a record into self.record and `header`; returns a value of `ReadResult`.

        Data shorter than a header counts as absent. An unreadable record is reported separately, so that the
        caller does not overwrite it with an empty one.
        """
        self.record.clear()
        return self.finish_read(db, tdb_parse_record(db.tdb, as_data(key, keylen), copy_record, &self.record),
                                header)

    cdef int read_as_dmaster(self, Db *db, const char *key, uint32_t keylen, Header *header) noexcept nogil:
        """Like `read`, but without the data if another node owns the record and it has no read-only flags.

        No caller uses the data of such a record, so it is not copied.
        """
        cdef ReadContext context
        context.record = &self.record
        context.pnn = self.pnn
        self.record.clear()
        return self.finish_read(db, tdb_parse_record(db.tdb, as_data(key, keylen), copy_if_dmaster, &context),
                                header)

    cdef int finish_read(self, Db *db, int status, Header *header) noexcept nogil:
        if status != 0:
            self.record.clear()
            return RECORD_ABSENT if tdb_error(db.tdb) == TDB_ERR_NOEXIST else RECORD_UNREADABLE
        if self.record.size() < HEADER_BYTES:
            self.record.clear()
            return RECORD_ABSENT
        header.load(self.record.data())
        return RECORD_FOUND

    cdef const char *data(self) noexcept nogil:
        """The data after the header in self.record; NULL if there is none. Valid until the next `read`."""
        return self.record.data() + HEADER_BYTES if self.record.size() > HEADER_BYTES else NULL

    cdef uint32_t datalen(self) noexcept nogil:
        return <uint32_t>(self.record.size() - HEADER_BYTES) if self.record.size() > HEADER_BYTES else 0

    cdef cbool store_raw(self, Db *db, const char *key, uint32_t keylen, Header *header, const char *data,
                         uint32_t datalen) noexcept nogil:
        """Store header and data as they are. False if libtdb fails (disk full, file corrupt).

        The caller must not send the record to another node then.
        """
        cdef char head[24]
        cdef TDB_DATA parts[2]
        header.save(head)
        parts[0] = as_data(head, HEADER_BYTES)
        parts[1] = as_data(data, datalen)
        if tdb_storev(db.tdb, as_data(key, keylen), parts, 2, 0) == 0:
            return True
        self.write_errors += 1
        return False

    cdef cbool erase(self, Db *db, const char *key, uint32_t keylen) noexcept nogil:
        """Delete a record if it exists. False if libtdb fails; the old record is still there then."""
        if tdb_delete(db.tdb, as_data(key, keylen)) == 0 or tdb_error(db.tdb) == TDB_ERR_NOEXIST:
            return True
        self.write_errors += 1
        return False

    cdef cbool store(self, Db *db, const char *key, uint32_t keylen, Header *header, const char *data,
                     uint32_t datalen) noexcept nogil:
        """Store a record, or delete it if it is empty and not needed here. Updates `header` in place."""
        cdef StoreDecision decision
        cdef uint32_t lmaster
        cdef char head[24]
        cdef string saved
        decision.is_kept, decision.increments_rsn, decision.needs_vacuum = True, False, False
        if not db.flags & DB_NON_VOLATILE:
            lmaster = self.lmaster(db, key, keylen) if datalen == 0 else self.pnn
            decision = decide_store(header.flags, header.dmaster, lmaster, self.pnn, datalen == 0)
        if decision.increments_rsn:
            header.rsn += 1
        header.flags &= ~<uint32_t>(VACUUM_MIGRATED | AUTOMATIC)
        if not decision.is_kept:
            return self.erase(db, key, keylen)
        if not self.store_raw(db, key, keylen, header, data, datalen):
            return False
        if decision.needs_vacuum:
            if db.deletions.size() < DELETIONS_MAX:
                header.save(head)
                saved.assign(<const char *>head, <size_t>HEADER_BYTES)
                db.deletions[string(key, <size_t>keylen)] = saved
        elif not db.deletions.empty():
            self.keybuf.assign(key, keylen)
            db.deletions.erase(self.keybuf)
        return True

    cdef cbool read_or_create(self, Db *db, const char *key, uint32_t keylen, Header *header) noexcept nogil:
        """Like `read_as_dmaster`, but a missing record gets a new header with its lmaster as dmaster.

        The lmaster stores that header. Otherwise its clients, which read the file themselves,
        would never see that this node owns the record, and would ask for it again for ever.
        Returns False only if libtdb fails.
        """
        cdef int found = self.read_as_dmaster(db, key, keylen, header)
        if found != RECORD_ABSENT:
            return found == RECORD_FOUND
        header.rsn = 0
        header.dmaster = self.lmaster(db, key, keylen)
        header.reserved = 0
        header.flags = AUTOMATIC
        if db.flags & DB_NON_VOLATILE or header.dmaster == self.pnn:
            return self.store(db, key, keylen, header, NULL, 0)
        return True
