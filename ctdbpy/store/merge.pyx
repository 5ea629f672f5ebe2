# SPDX-License-Identifier: GPL-3.0-or-later
# cython: language_level=3, boundscheck=False, wraparound=False, cdivision=True, initializedcheck=False
"""Merges the copies of one database from many nodes: of each record, the newest copy is kept.

The table has the same hash chains as the database's file, and returns its records chain by chain. The copies
arrive in this order, too, because a file is read chain by chain. So the records of one chain lie close
together in memory, both when copies are added and when the result is stored. With ten records to a chain,
this is four times as fast as any other order.

The copy with the highest rsn is the newest. On a tie, the dmaster's own copy wins. An lmaster's pointer is no
copy: after a directory rebuild that only some nodes have committed, its record may have begun again at rsn 1.

Source: docs/reference 7.10.
"""

from __future__ import annotations

from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize
from libc.stdint cimport uint32_t, uint64_t
from libc.stdlib cimport calloc, free, malloc
from libc.string cimport memcmp, memcpy

from ctdbpy.store.libtdb cimport TDB_DATA, tdb_context, tdb_hash_size, tdb_jenkins_hash, tdb_traverse_chain
from ctdbpy.store.packed cimport get32
from ctdbpy.store.storing cimport MIGRATED_WITH_DATA, is_pointer
from ctdbpy.store.tdb cimport Tdb

from ctdbpy.errors import ProtocolError

cdef enum:
    BUFFER_HEAD = 8
    RECORD_HEAD = 16
    HEADER_BYTES = 24
    BLOCK_BYTES = 1 << 20


cdef struct Record:
    Record *next
    uint32_t hash
    uint32_t keylen
    uint32_t datalen
    # Bytes reserved for the data: a newer copy of up to this size replaces the old one in place.
    uint32_t capacity


cdef struct Block:
    Block *previous
    size_t used
    size_t size


cdef inline unsigned char *_key(Record *record) noexcept nogil:
    return <unsigned char *>record + sizeof(Record)


cdef inline unsigned char *_data(Record *record) noexcept nogil:
    return _key(record) + record.keylen


cdef inline void _put32(unsigned char *at, uint32_t value) noexcept nogil:
    memcpy(at, &value, 4)


cdef inline uint64_t _rsn(const unsigned char *data) noexcept nogil:
    cdef uint64_t rsn
    memcpy(&rsn, data, 8)
    return rsn


cdef struct Table:
    Record **heads
    uint32_t chains
    Block *block
    uint64_t records


cdef bint _is_newer(const unsigned char *data, const unsigned char *existing, uint32_t pnn) noexcept nogil:
    cdef uint64_t rsn = _rsn(data)
    cdef uint64_t existing_rsn = _rsn(existing)
    if rsn != existing_rsn:
        return rsn > existing_rsn
    return get32(data + 8) == pnn


cdef Record *_new_record(Table *table, uint32_t keylen, uint32_t datalen) noexcept nogil:
    cdef size_t size = (sizeof(Record) + keylen + datalen + 7) & ~<size_t>7
    cdef size_t new_size
    cdef Block *block = table.block
    cdef Record *record
    if block == NULL or block.size - block.used < size:
        new_size = max(size, <size_t>BLOCK_BYTES)
        block = <Block *>malloc(sizeof(Block) + new_size)
        if block == NULL:
            return NULL
        block.previous = table.block
        block.used = 0
        block.size = new_size
        table.block = block
    record = <Record *>(<char *>block + sizeof(Block) + block.used)
    block.used += size
    record.keylen = keylen
    record.datalen = record.capacity = datalen
    return record


cdef bint _put(
    Table *table, unsigned char *key, uint32_t keylen, const unsigned char *data, uint32_t datalen,
    uint32_t pnn,
) noexcept nogil:
    # Add a copy if it is newer than the one in the table. False if memory runs out.
    cdef TDB_DATA hashed
    cdef uint32_t hash, chain
    cdef Record *existing
    cdef Record *previous = NULL
    cdef Record *record
    if datalen < HEADER_BYTES or keylen == 0:
        return True
    if is_pointer(get32(data + 16), get32(data + 8) == pnn, datalen == HEADER_BYTES):
        return True
    if table.heads == NULL:
        # Allocated lazily: a recovery has a table for each database, and many stay empty.
        table.heads = <Record **>calloc(table.chains, sizeof(Record *))
        if table.heads == NULL:
            return False
    hashed.dptr = key
    hashed.dsize = keylen
    hash = tdb_jenkins_hash(&hashed)
    chain = hash % table.chains
    existing = table.heads[chain]
    while existing != NULL:
        if existing.hash == hash and existing.keylen == keylen and memcmp(_key(existing), key, keylen) == 0:
            break
        previous = existing
        existing = existing.next
    if existing != NULL:
        if not _is_newer(data, _data(existing), pnn):
            return True
        if datalen <= existing.capacity:
            memcpy(_data(existing), data, datalen)
            existing.datalen = datalen
            return True
    record = _new_record(table, keylen, datalen)
    if record == NULL:
        return False
    record.hash = hash
    memcpy(_key(record), key, keylen)
    memcpy(_data(record), data, datalen)
    if existing == NULL:
        record.next = NULL
        table.records += 1
    else:
        # The memory of the old copy is freed only with the whole table.
        record.next = existing.next
    if previous == NULL:
        table.heads[chain] = record
    else:
        previous.next = record
    return True


cdef struct LocalScan:
    # Arguments and results of `_add_local_record`.
    Table *table
    uint32_t pnn
    uint64_t count
    bint out_of_memory


cdef int _add_local_record(tdb_context *ctx, TDB_DATA key, TDB_DATA data, void *private) noexcept nogil:
    cdef LocalScan *scan = <LocalScan *>private
    scan.count += 1
    if not _put(scan.table, key.dptr, <uint32_t>key.dsize, data.dptr, <uint32_t>data.dsize, scan.pnn):
        scan.out_of_memory = True
        return 1
    return 0


cdef class MergeTable:
    """Merges copies: `add` those of all nodes, then read the result with `next_buffer`."""

    cdef Table table
    cdef uint32_t db_id
    cdef bint is_volatile
    # Where the next `next_buffer` continues.
    cdef uint32_t chain
    cdef Record *cursor
    cdef bint is_reading

    def __cinit__(self):
        self.table.heads = NULL
        self.table.block = NULL
        self.table.records = 0

    def __init__(self, uint32_t db_id, bint is_volatile, uint32_t chains):
        """chains: number of hash chains in the database's file."""
        self.db_id = db_id
        self.is_volatile = is_volatile
        self.table.chains = max(chains, 1)
        self.is_reading = False

    def __dealloc__(self):
        cdef Block *previous
        while self.table.block != NULL:
            previous = self.table.block.previous
            free(self.table.block)
            self.table.block = previous
        free(self.table.heads)

    def __len__(self):
        return self.table.records

    def add(self, bytes buffer not None, uint32_t pnn):
        """Merge a rec_buffer that node pnn sent; returns its number of records. Raises ProtocolError."""
        cdef unsigned char *p = <unsigned char *>PyBytes_AS_STRING(buffer)
        cdef size_t left = len(buffer)
        cdef uint32_t count, i, length, keylen, datalen
        if left < BUFFER_HEAD:
            raise ProtocolError("cannot merge a record buffer: it is shorter than its head")
        count = get32(p + 4)
        p += BUFFER_HEAD
        left -= BUFFER_HEAD
        for i in range(count):
            if left < RECORD_HEAD:
                raise ProtocolError(f"cannot merge a record buffer: it ends after {i} of {count} records")
            length = get32(p)
            keylen = get32(p + 8)
            datalen = get32(p + 12)
            if length > left or length < RECORD_HEAD or keylen > length - RECORD_HEAD \
                    or datalen > length - RECORD_HEAD - keylen:
                raise ProtocolError(f"cannot merge a record buffer: record {i} is longer than what is left")
            if not _put(&self.table, p + RECORD_HEAD, keylen, p + RECORD_HEAD + keylen, datalen, pnn):
                raise MemoryError
            p += length
            left -= length
        return count

    def add_local(self, Tdb tdb not None, uint32_t pnn, bytes starts=None):
        """Merge the records of this node's own file; returns their number. Raises StoreError.

        starts: the result of `chains.chain_starts`, to leave out empty chains.
        """
        cdef tdb_context *ctx = tdb.handle()
        cdef uint32_t chains = tdb_hash_size(ctx)
        cdef uint32_t chain
        cdef LocalScan scan
        cdef int status = 0
        cdef const unsigned char *used = NULL
        if starts is not None:
            assert <size_t>len(starts) == 4 * <size_t>chains
            used = starts
        scan.table = &self.table
        scan.pnn = pnn
        scan.count = 0
        scan.out_of_memory = False
        with nogil:
            for chain in range(chains):
                if used != NULL and get32(used + 4 * <size_t>chain) == 0:
                    continue
                status = tdb_traverse_chain(ctx, chain, _add_local_record, &scan)
                if status < 0 or scan.out_of_memory:
                    break
        if scan.out_of_memory:
            raise MemoryError
        if status < 0:
            raise tdb.make_error("walk over")
        return scan.count

    cdef Record *next_record(self, Record *record) noexcept:
        # The next record with data. Records without data are deleted ones.
        while True:
            record = record.next if record != NULL else self.table.heads[self.chain]
            while record == NULL:
                self.chain += 1
                if self.chain >= self.table.chains:
                    return NULL
                record = self.table.heads[self.chain]
            if record.datalen > HEADER_BYTES:
                return record

    def next_buffer(self, uint32_t leader, size_t limit):
        """Return the next rec_buffer and its number of records; after the last one (b"", 0).

        The buffer has at most `limit` bytes, or one larger record. In a volatile database, the records get
        the leader as dmaster. Records without data are left out, so that they are deleted on all nodes.
        """
        cdef size_t size = BUFFER_HEAD
        cdef uint32_t count = 0
        cdef uint32_t left
        cdef uint32_t length
        cdef uint32_t from_chain
        cdef Record *record
        cdef unsigned char *p
        cdef unsigned char *header
        if not self.is_reading:
            self.is_reading = True
            self.chain = 0
            self.cursor = self.next_record(NULL) if self.table.records else NULL
        from_chain = self.chain
        record = self.cursor
        while self.cursor != NULL:
            length = RECORD_HEAD + self.cursor.keylen + self.cursor.datalen
            if count and size + length > limit:
                break
            size += length
            count += 1
            self.cursor = self.next_record(self.cursor)
        if count == 0:
            return b"", 0
        buffer = PyBytes_FromStringAndSize(NULL, size)
        p = <unsigned char *>PyBytes_AS_STRING(buffer)
        _put32(p, self.db_id)
        _put32(p + 4, count)
        p += BUFFER_HEAD
        left = count
        while left:
            if record == NULL:
                from_chain += 1
                record = self.table.heads[from_chain]
                continue
            if record.datalen > HEADER_BYTES:
                _put32(p, RECORD_HEAD + record.keylen + record.datalen)
                _put32(p + 4, 0)
                _put32(p + 8, record.keylen)
                _put32(p + 12, record.datalen)
                memcpy(p + RECORD_HEAD, _key(record), record.keylen + record.datalen)
                if self.is_volatile:
                    header = p + RECORD_HEAD + record.keylen
                    _put32(header + 8, leader)
                    _put32(header + 16, get32(header + 16) | MIGRATED_WITH_DATA)
                p += RECORD_HEAD + record.keylen + record.datalen
                left -= 1
            record = record.next
        return buffer, count
