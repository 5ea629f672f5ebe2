# SPDX-License-Identifier: GPL-3.0-or-later
"""Bulk operations on a database: scan, push, update, count.

The bulk workers use this on files, the simulator on TDBs in memory.

Source: docs/reference 5.5 (rec_data, rec_buffer), 7.3 (rule for storing), 7.6, 7.7, 7.10.
"""

from __future__ import annotations

from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize, PyBytes_GET_SIZE
from libc.stdint cimport uint32_t, uint64_t
from libc.stdlib cimport free, malloc
from libc.string cimport memcmp, memcpy, memmove
from posix.unistd cimport usleep

from ctdbpy.store.libtdb cimport (
    TDB_DATA,
    TDB_ERR_NOEXIST,
    tdb_chainlock,
    tdb_chainunlock,
    tdb_context,
    tdb_delete,
    tdb_error,
    tdb_hash_size,
    tdb_jenkins_hash,
    tdb_lockall_read,
    tdb_parse_record,
    tdb_storev,
    tdb_traverse_chain,
    tdb_unlockall_read,
)
from ctdbpy.store.packed cimport ByteBuffer, get32, put, put32, release, reserve
from ctdbpy.store.samba_keys cimport BRLOCK, LEASES, LOCKING
from ctdbpy.store.storing cimport AUTOMATIC, RO_FLAGS, VACUUM_MIGRATED, StoreDecision, decide_store
from ctdbpy.store.tdb cimport Tdb

from ctdbpy.errors import ProtocolError, StoreError

cdef enum:
    HEADER_SIZE = 24
    REC_DATA_SIZE = 16
    REC_BUFFER_SIZE = 8
    # A vacuum scan is background work. After this many records it sleeps about ten times as long as it ran.
    SCAN_RECORDS = 5000
    SCAN_SLEEP_US = 10000

cdef enum ScanKind:
    TRAVERSE
    PULL
    VACUUM_SCAN

LMASTER_ANY = 0xFFFFFFFF


class RecordRefused(StoreError):
    """A record was refused, because the stored one is as new or newer and has other data."""


cdef struct ScanState:
    ScanKind kind
    bint owned_only          # only records whose dmaster is pnn
    bint with_empty
    uint32_t pnn
    uint32_t tag          # TRAVERSE, VACUUM_SCAN: reqid of each record; PULL: db_id of each buffer
    uint32_t lmaster
    uint32_t *lmasters
    uint32_t lmaster_count
    size_t limit             # bytes of one chunk, unless a single record is larger
    size_t chunk_start
    uint32_t chunk_count
    uint64_t count
    bint out_of_memory
    ByteBuffer packed            # chunks back to back, the last one unfinished
    ByteBuffer ends              # size_t: where each finished chunk ends


cdef bint _begin_chunk(ScanState *f) noexcept nogil:
    f.chunk_start = f.packed.size
    f.chunk_count = 0
    if f.kind == PULL:
        if not reserve(&f.packed, REC_BUFFER_SIZE):
            return False
        put32(&f.packed, f.tag)
        put32(&f.packed, 0)
    return True


cdef bint _end_chunk(ScanState *f) noexcept nogil:
    if not reserve(&f.ends, sizeof(size_t)):
        return False
    if f.kind == PULL:
        memcpy(f.packed.base + f.chunk_start + 4, &f.chunk_count, 4)
    put(&f.ends, &f.packed.size, sizeof(size_t))
    return True


cdef bint _matches(ScanState *f, TDB_DATA key, TDB_DATA data) noexcept nogil:
    if f.kind == PULL:
        if data.dsize < HEADER_SIZE:
            # Data shorter than a header is not a record, and other nodes refuse a buffer that contains it.
            return False
        if f.lmaster == 0xFFFFFFFFU:
            return True
        return f.lmaster_count != 0 and f.lmasters[tdb_jenkins_hash(&key) % f.lmaster_count] == f.lmaster
    if f.kind == VACUUM_SCAN:
        return data.dsize == HEADER_SIZE and get32(data.dptr + 8) == f.pnn
    if not f.owned_only:
        return True
    if data.dsize < HEADER_SIZE or get32(data.dptr + 8) != f.pnn:
        return False
    return f.with_empty or data.dsize > HEADER_SIZE


cdef int _scan_record(tdb_context *ctx, TDB_DATA key, TDB_DATA data, void *private) noexcept nogil:
    cdef ScanState *f = <ScanState *>private
    cdef size_t size
    if not _matches(f, key, data):
        return 0
    size = REC_DATA_SIZE + key.dsize + data.dsize
    if f.chunk_count and f.packed.size - f.chunk_start + size > f.limit:
        if not _end_chunk(f) or not _begin_chunk(f):
            f.out_of_memory = True
            return 1
    if not reserve(&f.packed, size):
        f.out_of_memory = True
        return 1
    put32(&f.packed, <uint32_t>size)
    put32(&f.packed, 0 if f.kind == PULL else f.tag)
    put32(&f.packed, <uint32_t>key.dsize)
    put32(&f.packed, <uint32_t>data.dsize)
    put(&f.packed, key.dptr, key.dsize)
    put(&f.packed, data.dptr, data.dsize)
    f.chunk_count += 1
    f.count += 1
    return 0


cdef class Scan:
    """Iterates over the records of a TDB, in chunks of at most `limit` bytes (or one larger record).

    No lock is held between chunks. A record that exists all the time is returned once; one that is stored or
    deleted meanwhile may be missing. Created by `traverse`, `pull` and `vacuum_scan`.
    """

    cdef Tdb tdb
    cdef ScanState state
    cdef uint32_t chain
    cdef uint64_t scanned
    cdef bint done
    cdef list ready
    cdef bytes starts

    def __cinit__(self):
        self.state.lmasters = NULL
        self.state.packed.base = NULL
        self.state.ends.base = NULL
        self.ready = []

    def __init__(self):
        if self.tdb is None:
            raise TypeError("use traverse, pull or vacuum_scan")

    def __dealloc__(self):
        free(self.state.lmasters)
        release(&self.state.packed)
        release(&self.state.ends)

    def __iter__(self):
        return self

    def __next__(self):
        while not self.ready:
            if self.done:
                raise StopIteration
            self._advance()
        return self.ready.pop(0)

    @property
    def count(self):
        """Number of records read so far."""
        return self.state.count

    def skip_empty(self, bytes starts):
        """Skip empty chains. starts: the result of `chains.chain_starts`."""
        assert starts is None or len(starts) == 4 * self.tdb.hash_size
        self.starts = starts

    def read_all(self):
        """Read all records into memory now. Returns self.

        The records are one consistent state of the database: other processes cannot change it until this
        returns. Raises StoreError.
        """
        self.tdb.run(tdb_lockall_read, "read-lock")
        try:
            while not self.done:
                self._advance()
        finally:
            self.tdb.run(tdb_unlockall_read, "release the read lock of")
        return self

    cdef int _advance(self) except -1:
        cdef tdb_context *ctx = self.tdb.handle()
        cdef ScanState *f = &self.state
        cdef uint32_t chains = tdb_hash_size(ctx)
        cdef int status = 0
        cdef size_t at = 0
        cdef size_t end
        cdef size_t i
        cdef const unsigned char *starts = NULL
        if self.starts is not None:
            starts = self.starts
        with nogil:
            while self.chain < chains and f.ends.size == 0:
                if starts != NULL and get32(starts + 4 * <size_t>self.chain) == 0:
                    self.chain += 1
                    continue
                status = tdb_traverse_chain(ctx, self.chain, _scan_record, f)
                if status < 0 or f.out_of_memory:
                    break
                self.chain += 1
                self.scanned += status
                if f.kind == VACUUM_SCAN and self.scanned >= SCAN_RECORDS:
                    self.scanned = 0
                    usleep(SCAN_SLEEP_US)
        if f.out_of_memory:
            raise MemoryError
        if status < 0:
            raise self.tdb.make_error("walk over")
        if self.chain >= chains:
            self.done = True
            if f.chunk_count and not _end_chunk(f):
                raise MemoryError
        for i in range(f.ends.size // sizeof(size_t)):
            end = (<size_t *>f.ends.base)[i]
            self.ready.append(PyBytes_FromStringAndSize(<char *>f.packed.base + at, end - at))
            at = end
        f.ends.size = 0
        if at:
            # The unfinished chunk moves to the front.
            memmove(f.packed.base, f.packed.base + at, f.packed.size - at)
            f.packed.size -= at
            f.chunk_start = 0
        return 0


cdef Scan _new_scan(Tdb tdb, ScanKind kind, size_t limit, uint32_t tag):
    cdef Scan scan = Scan.__new__(Scan)
    tdb.handle()
    scan.tdb = tdb
    scan.state.kind = kind
    scan.state.limit = limit
    scan.state.tag = tag
    if not _begin_chunk(&scan.state):
        raise MemoryError
    return scan


cdef uint32_t *_copy_lmasters(tuple lmasters) except? NULL:
    cdef uint32_t *copied
    cdef Py_ssize_t i
    if not lmasters:
        return NULL
    copied = <uint32_t *>malloc(len(lmasters) * sizeof(uint32_t))
    if copied == NULL:
        raise MemoryError
    try:
        for i in range(len(lmasters)):
            copied[i] = lmasters[i]
    except BaseException:
        free(copied)
        raise
    return copied


def traverse(Tdb tdb not None, *, uint32_t reqid, owner=None, bint with_empty=False, size_t limit=131072):
    """Start a scan for a traverse. Its chunks are back-to-back rec_data with this reqid.

    owner: for a volatile database, only return records with this dmaster; None: return all records.
    with_empty: return records without data, too.
    """
    cdef Scan scan = _new_scan(tdb, TRAVERSE, limit, reqid)
    if owner is not None:
        scan.state.owned_only = True
        scan.state.pnn = owner
    scan.state.with_empty = with_empty
    return scan


def pull(Tdb tdb not None, *, uint32_t db_id, uint32_t lmaster=0xFFFFFFFF, tuple lmasters=(),
         size_t limit=1000000):
    """Start a scan for a recovery. Each chunk is one rec_buffer.

    lmaster: only return the records that belong to this lmaster in the map `lmasters`.
    """
    cdef Scan scan = _new_scan(tdb, PULL, limit, db_id)
    scan.state.lmaster = lmaster
    scan.state.lmasters = _copy_lmasters(lmasters)
    scan.state.lmaster_count = len(lmasters)
    return scan


def vacuum_scan(Tdb tdb not None, *, uint32_t pnn, size_t limit=131072):
    """Start a scan for the empty records with dmaster pnn. Its chunks are back-to-back rec_data."""
    cdef Scan scan = _new_scan(tdb, VACUUM_SCAN, limit, 0)
    scan.state.pnn = pnn
    return scan


cdef struct Counts:
    uint64_t records
    uint64_t with_data


cdef int _count_record(tdb_context *ctx, TDB_DATA key, TDB_DATA data, void *private) noexcept nogil:
    cdef Counts *counts = <Counts *>private
    counts.records += 1
    if data.dsize > HEADER_SIZE:
        counts.with_data += 1
    return 0


def count(Tdb tdb not None):
    """Count the records: (all, those with data)."""
    cdef tdb_context *ctx = tdb.handle()
    cdef uint32_t chains = tdb_hash_size(ctx)
    cdef uint32_t chain = 0
    cdef Counts counts
    cdef int status = 0
    counts.records = counts.with_data = 0
    with nogil:
        while chain < chains and status >= 0:
            status = tdb_traverse_chain(ctx, chain, _count_record, &counts)
            chain += 1
    if status < 0:
        raise tdb.make_error("count the records of")
    return counts.records, counts.with_data


# -- storing buffers ----------------------------------------------------------------------------


cdef uint32_t _check_buffer(bytes buffer, uint32_t db_id) except? 0xFFFFFFFF:
    # Check all lengths before anything is stored. Returns the number of records.
    cdef const unsigned char *base = <const unsigned char *>PyBytes_AS_STRING(buffer)
    cdef size_t size = PyBytes_GET_SIZE(buffer)
    cdef size_t at = REC_BUFFER_SIZE
    cdef uint32_t i
    cdef uint32_t records
    cdef uint64_t length
    if size < REC_BUFFER_SIZE:
        raise ProtocolError(
            f"cannot decode a rec_buffer: {size} bytes, {REC_BUFFER_SIZE} needed for its head"
        )
    if get32(base) != db_id:
        raise ProtocolError(
            f"cannot store a rec_buffer: it is of database {get32(base):#010x}, not {db_id:#010x}"
        )
    records = get32(base + 4)
    for i in range(records):
        if size - at < REC_DATA_SIZE:
            raise ProtocolError(f"cannot decode a rec_buffer: record {i} of {records} begins past its end")
        length = get32(base + at)
        if length > size - at \
                or length < <uint64_t>REC_DATA_SIZE + get32(base + at + 8) + get32(base + at + 12):
            raise ProtocolError(
                f"cannot decode a rec_buffer: record {i} of {records} has a length that does not fit"
            )
        if get32(base + at + 12) < HEADER_SIZE:
            raise ProtocolError(f"cannot decode a rec_buffer: record {i} of {records} has no record header")
        at += length
    return records


cdef struct Comparison:
    # The record stored under a key, compared with new data.
    bint found
    bint same
    uint64_t rsn
    const unsigned char *data
    size_t size


cdef int _compare(TDB_DATA key, TDB_DATA data, void *private) noexcept nogil:
    cdef Comparison *stored = <Comparison *>private
    if data.dsize < HEADER_SIZE:
        return 0
    stored.found = True
    memcpy(&stored.rsn, data.dptr, 8)
    stored.same = data.dsize - HEADER_SIZE == stored.size and (
        stored.size == 0 or memcmp(data.dptr + HEADER_SIZE, stored.data, stored.size) == 0
    )
    return 0


cdef enum StoreResult:
    FAILED = -1
    KEPT
    DROPPED
    SCHEDULED


cdef StoreResult _store(
    tdb_context *ctx,
    TDB_DATA key,
    TDB_DATA record,
    bint is_volatile,
    uint32_t clear,
    uint32_t pnn,
    uint32_t *lmasters,
    uint32_t lmaster_count,
) noexcept nogil:
    # Store one record. clear: record flags to remove first.
    cdef unsigned char header[HEADER_SIZE]
    cdef TDB_DATA parts[2]
    cdef uint64_t rsn
    cdef uint32_t dmaster, flags, lmaster
    cdef StoreDecision decision
    decision.is_kept, decision.increments_rsn, decision.needs_vacuum = True, False, False
    memcpy(header, record.dptr, HEADER_SIZE)
    flags = get32(header + 16) & ~clear
    parts[1].dptr = record.dptr + HEADER_SIZE
    parts[1].dsize = record.dsize - HEADER_SIZE
    if is_volatile:
        dmaster = get32(header + 8)
        lmaster = lmasters[tdb_jenkins_hash(&key) % lmaster_count] if lmaster_count else 0xFFFFFFFFU
        decision = decide_store(flags, dmaster, lmaster, pnn, parts[1].dsize == 0)
        if decision.increments_rsn:
            memcpy(&rsn, header, 8)
            rsn += 1
            memcpy(header, &rsn, 8)
        flags &= ~<uint32_t>(VACUUM_MIGRATED | AUTOMATIC)
    if not decision.is_kept:
        if tdb_delete(ctx, key) != 0 and tdb_error(ctx) != TDB_ERR_NOEXIST:
            return FAILED
        return DROPPED
    memcpy(header + 16, &flags, 4)
    parts[0].dptr = header
    parts[0].dsize = HEADER_SIZE
    if tdb_storev(ctx, key, parts, 2, 0) != 0:
        return FAILED
    return SCHEDULED if decision.needs_vacuum else KEPT


def push(
    Tdb tdb not None,
    bytes buffer not None,
    *,
    uint32_t db_id,
    bint is_volatile,
    uint32_t pnn,
    tuple lmasters=(),
):
    """Store a rec_buffer in a recovery: (number of records, keys of empty ones to schedule for deletion).

    Call this within the transaction of a frozen database. Read-only flags are removed. A volatile database
    follows `storing.pxd`, as node pnn. Raises ProtocolError before anything is stored, and StoreError.
    """
    cdef tdb_context *ctx = tdb.handle()
    cdef const unsigned char *base = <const unsigned char *>PyBytes_AS_STRING(buffer)
    cdef uint32_t records = _check_buffer(buffer, db_id)
    cdef uint32_t *map = _copy_lmasters(lmasters)
    cdef uint32_t map_size = len(lmasters)
    cdef size_t at = REC_BUFFER_SIZE
    cdef TDB_DATA key, record
    cdef StoreResult outcome = KEPT
    cdef uint32_t i = 0
    # Only a restore brings empty records. In these databases `lmasters` cannot tell which node has to keep
    # one (`engine.ranges`), so none does.
    cdef bint drops_empty = is_volatile and db_id in (LOCKING, BRLOCK, LEASES)
    scheduled = []
    try:
        with nogil:
            while i < records:
                _locate(base + at, &key, &record)
                if drops_empty and record.dsize == HEADER_SIZE:
                    outcome = DROPPED
                else:
                    outcome = _store(ctx, key, record, is_volatile, RO_FLAGS, pnn, map, map_size)
                if outcome == FAILED:
                    break
                if outcome == SCHEDULED:
                    with gil:
                        scheduled.append(PyBytes_FromStringAndSize(<char *>key.dptr, key.dsize))
                at += get32(base + at)
                i += 1
    finally:
        free(map)
    if outcome == FAILED:
        raise tdb.make_error(f"store record {PyBytes_FromStringAndSize(<char *>key.dptr, key.dsize)!r} in")
    return records, scheduled


def update_records(
    Tdb tdb not None,
    bytes buffer not None,
    *,
    uint32_t db_id,
    bint is_volatile=False,
    uint32_t pnn=0xFFFFFFFF,
    tuple lmasters=(),
    bint deletes_empty=False,
    prepare=None,
):
    """Store a rec_buffer as UPDATE_RECORD does. Returns the number of records stored.

    A persistent or replicated database stores all records or none, in one transaction. A volatile
    database replaces only older records that exist, each under its chain lock; if one is refused, those
    before it stay stored. deletes_empty: empty records of a transaction are deleted instead of stored.
    prepare: called just before the transaction on a file commits.

    Raises RecordRefused if a stored record has the same or a higher rsn and other data. Raises
    ProtocolError, StoreError.
    """
    cdef uint32_t records = _check_buffer(buffer, db_id)
    if is_volatile:
        return _update(tdb, buffer, records, True, pnn, lmasters, False)
    if not tdb.is_in_memory:
        with tdb.transaction():
            stored = _update(tdb, buffer, records, False, pnn, lmasters, deletes_empty)
            if prepare is not None:
                prepare()
        return stored
    # A TDB in memory has no transactions: after an error, put back the old records.
    before = {key: tdb.fetch(key) for key in _keys(buffer, records)}
    try:
        return _update(tdb, buffer, records, False, pnn, lmasters, deletes_empty)
    except StoreError:
        for key, value in before.items():
            if value is None:
                tdb.delete(key)
            else:
                tdb.store(key, value)
        raise


cdef inline void _locate(const unsigned char *at, TDB_DATA *key, TDB_DATA *record) noexcept nogil:
    key.dptr = <unsigned char *>at + REC_DATA_SIZE
    key.dsize = get32(at + 8)
    record.dptr = key.dptr + key.dsize
    record.dsize = get32(at + 12)


cdef list _keys(bytes buffer, uint32_t records):
    cdef const unsigned char *at = <const unsigned char *>PyBytes_AS_STRING(buffer) + REC_BUFFER_SIZE
    cdef TDB_DATA key, record
    found = []
    for _ in range(records):
        _locate(at, &key, &record)
        found.append(PyBytes_FromStringAndSize(<char *>key.dptr, key.dsize))
        at += get32(at)
    return found


cdef int _update(Tdb tdb, bytes buffer, uint32_t records, bint is_volatile, uint32_t pnn, tuple lmasters,
                 bint deletes_empty) except -1:
    cdef tdb_context *ctx = tdb.handle()
    cdef const unsigned char *at = <const unsigned char *>PyBytes_AS_STRING(buffer) + REC_BUFFER_SIZE
    cdef uint32_t *map = _copy_lmasters(lmasters)
    cdef uint32_t map_size = len(lmasters)
    cdef TDB_DATA key, record
    cdef Comparison stored
    cdef uint64_t rsn = 0
    cdef uint32_t i = 0
    cdef int updated = 0
    cdef bint failed = False
    cdef bint refused = False
    try:
        with nogil:
            while i < records and not failed and not refused:
                _locate(at, &key, &record)
                at += get32(at)
                i += 1
                memcpy(&rsn, record.dptr, 8)
                stored.found = False
                stored.rsn = 0
                stored.data = record.dptr + HEADER_SIZE
                stored.size = record.dsize - HEADER_SIZE
                # A missing record counts as an empty one with rsn 0.
                stored.same = stored.size == 0
                if is_volatile and tdb_chainlock(ctx, key) != 0:
                    failed = True
                    break
                if tdb_parse_record(ctx, key, _compare, &stored) != 0 and tdb_error(ctx) != TDB_ERR_NOEXIST:
                    failed = True
                elif stored.found or not is_volatile:
                    if stored.rsn >= rsn and (is_volatile or not stored.same):
                        # The stored record is at least as new, so different data is refused. With equal data,
                        # a volatile database keeps its header, so that a late update cannot roll back the
                        # dmaster's record. Other databases have no dmaster, and store the new header.
                        refused = not stored.same
                    elif deletes_empty and stored.size == 0:
                        failed = stored.found and tdb_delete(ctx, key) != 0
                    elif _store(ctx, key, record, is_volatile, 0, pnn, map, map_size) == FAILED:
                        failed = True
                    else:
                        updated += 1
                if is_volatile:
                    tdb_chainunlock(ctx, key)
    finally:
        free(map)
    if failed:
        raise tdb.make_error(f"store record {PyBytes_FromStringAndSize(<char *>key.dptr, key.dsize)!r} in")
    if refused:
        raise RecordRefused(
            f"cannot update record {PyBytes_FromStringAndSize(<char *>key.dptr, key.dsize)!r} in"
            f" {tdb.path or 'a TDB in memory'!r}: it has rsn {stored.rsn} already, {rsn} came with other data"
        )
    return updated
