# SPDX-License-Identifier: GPL-3.0-or-later
# distutils: language = c++
# cython: language_level=3, boundscheck=False, wraparound=False, cdivision=True, initializedcheck=False
"""Works out what one node stores after a directory rebuild of a volatile database.

The node reports its copies to their lmasters. As an lmaster, it points to each owner that is still a member,
and adopts the newest copy of each other record, an orphan. Nothing is written before `store`.

Source: docs/decisions/040; docs/internals/protocol.md has the formats.
"""

from libc.stdint cimport uint8_t, uint16_t, uint32_t, uint64_t
from libc.string cimport memcmp, memcpy, memset
from libcpp cimport bool as cbool
from libcpp.algorithm cimport sort
from libcpp.deque cimport deque
from libcpp.map cimport map as ordered_map
from libcpp.set cimport set as ordered_set
from libcpp.string cimport string
from libcpp.vector cimport vector

from ctdbpy.store.key_ranges cimport NO_RANGE, RANGES, assigner_index, range_number
from ctdbpy.store.libtdb cimport TDB_DATA, tdb_context, tdb_delete, tdb_jenkins_hash, tdb_storev
from ctdbpy.store.packed cimport get32
from ctdbpy.store.storing cimport MIGRATED_WITH_DATA, PERSISTENT, RO_FLAGS, is_pointer
from ctdbpy.store.tdb cimport Tdb

from ctdbpy.errors import ProtocolError, StoreError

cdef enum:
    BUFFER_HEAD = 8
    RECORD_HEAD = 16
    HEADER_BYTES = 24
    AT_DMASTER = 8
    AT_FLAGS = 16
    # An entry of a report: u64 rsn, u8 whether the sender is the dmaster, then the key with its u32 length.
    REPORT_HEAD = 9
    # A node sends about so many bytes of reports or records before it waits for the receivers.
    BATCH_BYTES = 1 << 20
    ORPHANS_PER_REQUEST = 4096
    UNKNOWN_LMASTER = -1

# If two copies have the same rsn, the later kind wins.
cdef enum Kind:
    POINTER
    OLD_COPY
    OWNED

cdef enum Change:
    UNCHANGED
    # Only the dmaster in the header changes. Without a record, a new pointer is stored.
    REDIRECT
    ADOPT
    DELETE

cdef enum RangeUse:
    UNUSED
    NEEDED
    CLAIMED

cdef struct Copy:
    uint64_t rsn
    TDB_DATA key
    # Header and data. NULL for the copy of another node, unless it was fetched.
    TDB_DATA record
    uint32_t chain
    uint32_t holder
    uint32_t new_dmaster
    uint8_t kind
    uint8_t change


cdef class Directory:
    """Call the methods in their order. Reports may be added at any time before `next_orphans`."""

    cdef uint32_t db_id, pnn, chains
    cdef cbool has_ranges
    cdef vector[uint32_t] lmasters
    cdef ordered_set[uint32_t] members
    # The copies point into these.
    cdef list buffers
    cdef vector[uint8_t] range_uses
    cdef vector[uint16_t] range_lmasters   # pnn + 1, or 0
    cdef deque[Copy] unreported
    # All nodes' copies of the records whose lmaster this node is.
    cdef vector[Copy] candidates
    # By the node that has the newest copy.
    cdef ordered_map[uint32_t, deque[Copy]] orphans
    cdef deque[Copy] result
    # The number of records that `store` has to write or delete in a file that is not wiped.
    cdef readonly size_t changes

    def __init__(self, plan, uint32_t pnn, uint32_t chains):
        """chains: the number of hash chains in the database's file."""
        if not plan.lmasters:
            raise ProtocolError("cannot rebuild a directory: the plan has no lmaster")
        self.db_id, self.has_ranges = plan.db_id, plan.has_ranges
        self.lmasters = plan.lmasters
        self.members = plan.members
        self.pnn, self.chains = pnn, chains
        self.buffers = []

    # -- as a holder of copies -----------------------------------------------------------------

    def add_local(self, bytes buffer not None):
        """Add a rec_buffer that `bulk.pull` has read from this node's file.

        Raises StoreError if a record needs a full rebuild.
        """
        cdef unsigned char *at = buffer
        cdef uint32_t flags, count = get32(at + 4)
        cdef cbool is_owned
        cdef Copy copy
        self.buffers.append(buffer)
        at += BUFFER_HEAD
        copy.holder = self.pnn
        for _ in range(count):
            copy.key.dptr, copy.key.dsize = at + RECORD_HEAD, get32(at + 8)
            copy.record.dptr, copy.record.dsize = copy.key.dptr + copy.key.dsize, get32(at + 12)
            at += get32(at)
            memcpy(&copy.rsn, copy.record.dptr, 8)
            flags = get32(copy.record.dptr + AT_FLAGS)
            if flags & (PERSISTENT | RO_FLAGS):
                raise StoreError("it has persistent handles or read-only copies")
            is_owned = _dmaster(&copy) == self.pnn
            if is_pointer(flags, is_owned, copy.record.dsize == HEADER_BYTES):
                copy.kind = POINTER
            else:
                copy.kind = OWNED if is_owned else OLD_COPY
                # A record that has never moved shows that this node's own clients use its range.
                self.use_range(copy.key, CLAIMED if is_owned and not flags & MIGRATED_WITH_DATA else NEEDED)
            self.unreported.push_back(copy)

    def ranges(self, cbool claimed):
        """By assigning node: the ranges that this node claims, or the other ones in which it has copies."""
        cdef ordered_map[uint32_t, string] requests
        cdef uint8_t wanted = CLAIMED if claimed else NEEDED
        cdef uint32_t number, assigner
        for number in range(self.range_uses.size()):
            if self.range_uses[number] == wanted:
                assigner = self.lmasters[assigner_index(number, self.lmasters.size())]
                requests[assigner].append(<char *>&number, 4)
        return requests

    def learn_ranges(self, bytes answer not None):
        """Note the lmasters of ranges. Raises ProtocolError."""
        cdef const unsigned char *pairs = answer
        cdef uint32_t number, lmaster
        cdef size_t i
        self.range_lmasters.resize(2 * RANGES)
        for i in range(<size_t>len(answer) // 8):
            number, lmaster = get32(pairs + 8 * i), get32(pairs + 8 * i + 4)
            if number >= 2 * RANGES or not self.members.count(lmaster):
                raise ProtocolError(f"cannot use node {lmaster} as the lmaster of range {number}")
            self.range_lmasters[number] = lmaster + 1

    def next_reports(self):
        """By lmaster: reports of further copies; {} after the last. Raises ProtocolError."""
        cdef ordered_map[uint32_t, string] reports
        cdef size_t size = 0
        cdef long lmaster
        cdef Copy copy
        while not self.unreported.empty() and size < BATCH_BYTES:
            copy = self.unreported.front()
            self.unreported.pop_front()
            lmaster = self.lmaster(copy.key)
            if lmaster == self.pnn:
                self.add_candidate(copy)
            elif copy.kind == POINTER:
                # Vacuuming deletes a pointer only on the lmaster.
                self.decide(copy, DELETE, 0)
            elif lmaster == UNKNOWN_LMASTER:
                raise ProtocolError(f"cannot report record {_bytes(copy.key)!r}: its range has no lmaster")
            else:
                _append_report(&reports[lmaster], &copy)
                size += REPORT_HEAD + 4 + copy.key.dsize
                # A call goes first to the dmaster in the header, so that has to be a member.
                self.point(copy, _dmaster(&copy) if self.members.count(_dmaster(&copy)) else lmaster)
        return reports

    cdef int range_of(self, TDB_DATA key) noexcept:
        return range_number(self.db_id, <char *>key.dptr, key.dsize) if self.has_ranges else NO_RANGE

    cdef use_range(self, TDB_DATA key, uint8_t use):
        cdef int number = self.range_of(key)
        if number != NO_RANGE:
            self.range_uses.resize(2 * RANGES)
            if use > self.range_uses[number]:
                self.range_uses[number] = use

    cdef long lmaster(self, TDB_DATA key) noexcept:
        cdef int number = self.range_of(key)
        if number == NO_RANGE:
            return self.lmasters[tdb_jenkins_hash(&key) % self.lmasters.size()]
        if self.range_lmasters.empty() or self.range_lmasters[number] == 0:
            return UNKNOWN_LMASTER
        return self.range_lmasters[number] - 1

    # -- as an lmaster -------------------------------------------------------------------------

    def add_report(self, uint32_t pnn, bytes report not None):
        """Add one of the `next_reports` of node `pnn`. Raises ProtocolError."""
        cdef TDB_DATA rest = _view(report)
        cdef const unsigned char *head
        cdef Copy copy
        self.buffers.append(report)
        copy.holder = pnn
        copy.record = TDB_DATA(NULL, 0)
        while rest.dsize:
            head = _take(&rest, REPORT_HEAD)
            memcpy(&copy.rsn, head, 8)
            copy.kind = OWNED if head[8] else OLD_COPY
            copy.key = _take_counted(&rest)
            self.add_candidate(copy)

    def next_orphans(self):
        """By node: keys of orphans that have to be fetched from there; {} if all are here.

        Raises StoreError if a record has two owners.
        """
        cdef ordered_map[uint32_t, string] requests
        cdef deque[Copy] *missing
        cdef uint32_t holder
        cdef size_t i
        self.resolve_all()
        for holder in self.holders():
            missing = &self.orphans[holder]
            for i in range(min(missing.size(), <size_t>ORPHANS_PER_REQUEST)):
                _append_counted(&requests[holder], missing.at(i).key)
        return requests

    def add_orphans(self, uint32_t pnn, bytes records not None):
        """Adopt the records that `read_records` has returned on node `pnn`. Raises ProtocolError."""
        cdef deque[Copy] *missing = &self.orphans[pnn]
        cdef TDB_DATA record, rest = _view(records)
        cdef Copy copy
        if not rest.dsize:
            raise ProtocolError(f"cannot adopt the records of node {pnn}: it has sent none")
        self.buffers.append(records)
        while rest.dsize:
            record = _take_counted(&rest)
            if missing.empty() or record.dsize < HEADER_BYTES or memcmp(record.dptr, &missing.front().rsn, 8):
                raise ProtocolError(f"cannot adopt a record of node {pnn}: it is not the reported one")
            copy = missing.front()
            missing.pop_front()
            copy.record = record
            self.decide(copy, ADOPT, self.pnn)
        if missing.empty():
            self.orphans.erase(pnn)

    cdef list holders(self):
        return [each.first for each in self.orphans]

    cdef add_candidate(self, Copy copy):
        copy.chain = tdb_jenkins_hash(&copy.key) % self.chains
        self.candidates.push_back(copy)

    cdef resolve_all(self):
        cdef size_t end, first = 0, count = self.candidates.size()
        sort(self.candidates.begin(), self.candidates.end(), _comes_before)
        while first < count:
            end = first + 1
            while end < count and not _comes_before(self.candidates[first], self.candidates[end]):
                end += 1
            self.resolve(&self.candidates[first], end - first)
            first = end
        self.candidates.clear()
        self.candidates.shrink_to_fit()

    cdef resolve(self, Copy *copies, size_t count):
        """Choose the owner of one record, given all its copies."""
        cdef Copy *local = NULL
        cdef Copy *owner = NULL
        cdef Copy *newest = NULL
        cdef Copy *copy
        cdef size_t i
        for i in range(count):
            copy = &copies[i]
            if copy.holder == self.pnn:
                local = copy
            if copy.kind == OWNED:
                if owner != NULL:
                    raise StoreError(f"nodes {owner.holder} and {copy.holder} both own {_bytes(copy.key)!r}")
                owner = copy
            if copy.kind != POINTER and (newest == NULL or self.is_better(copy, newest)):
                newest = copy
        if owner != NULL and self.members.count(owner.holder):
            # A local copy keeps its data and its rsn: it may be the newest one after the next loss.
            self.point(local[0] if local != NULL else owner[0], owner.holder)
        elif newest == NULL:
            self.decide(local[0], DELETE, 0)
        elif newest == local:
            self.decide(local[0], ADOPT, self.pnn)
        else:
            self.orphans[newest.holder].push_back(newest[0])

    cdef cbool is_better(self, Copy *copy, Copy *other) noexcept:
        if copy.rsn != other.rsn:
            return copy.rsn > other.rsn
        if copy.kind != other.kind:
            return copy.kind > other.kind
        return copy.holder == self.pnn

    # -- the result ----------------------------------------------------------------------------

    def store(self, Tdb tdb not None, cbool is_wiped):
        """Write the changes, or all records if the file was wiped. Raises StoreError."""
        cdef tdb_context *ctx = tdb.handle()
        cdef Copy copy
        cdef int status = 0
        if not (self.unreported.empty() and self.candidates.empty() and self.orphans.empty()):
            raise StoreError("cannot store a directory: not all records have an owner yet")
        # In this order, a new pointer replaces a deleted one whose lmaster was not known.
        for copy in self.result:
            if copy.change == DELETE:
                if not is_wiped:
                    status = tdb_delete(ctx, copy.key)
            elif is_wiped or copy.change != UNCHANGED:
                status = _store(ctx, &copy)
            if status != 0:
                raise tdb.make_error(f"store record {_bytes(copy.key)!r} in")

    cdef point(self, Copy copy, uint32_t dmaster):
        cdef cbool is_right = copy.record.dptr != NULL and _dmaster(&copy) == dmaster
        self.decide(copy, UNCHANGED if is_right else REDIRECT, dmaster)

    cdef decide(self, Copy copy, Change change, uint32_t dmaster):
        copy.change, copy.new_dmaster = change, dmaster
        self.result.push_back(copy)
        if change != UNCHANGED:
            self.changes += 1


def read_records(Tdb tdb not None, bytes keys not None):
    """Read the first of the records that `next_orphans` asks for. Raises StoreError, ProtocolError."""
    cdef TDB_DATA rest = _view(keys)
    cdef string records
    while rest.dsize and records.size() < BATCH_BYTES:
        key = _bytes(_take_counted(&rest))
        record = tdb.fetch(key)
        if record is None:
            raise StoreError(f"cannot read record {key!r}: it does not exist")
        _append_counted(&records, _view(record))
    return records


cdef int _store(tdb_context *ctx, Copy *copy) noexcept:
    cdef unsigned char header[HEADER_BYTES]
    cdef TDB_DATA parts[2]
    cdef uint64_t rsn = copy.rsn + 1
    cdef uint32_t flags
    parts[0].dptr, parts[0].dsize = header, HEADER_BYTES
    parts[1] = TDB_DATA(NULL, 0)
    if copy.record.dptr == NULL:
        # A new pointer has rsn 0, so that it is older than any copy with data.
        memset(header, 0, HEADER_BYTES)
    else:
        memcpy(header, copy.record.dptr, HEADER_BYTES)
        parts[1].dptr, parts[1].dsize = copy.record.dptr + HEADER_BYTES, copy.record.dsize - HEADER_BYTES
    memcpy(header + AT_DMASTER, &copy.new_dmaster, 4)
    if copy.change == ADOPT:
        flags = get32(header + AT_FLAGS) | MIGRATED_WITH_DATA
        memcpy(header, &rsn, 8)
        memcpy(header + AT_FLAGS, &flags, 4)
    return tdb_storev(ctx, copy.key, parts, 2, 0)


cdef cbool _comes_before(const Copy &one, const Copy &other) noexcept nogil:
    # By hash chain first: libtdb stores fastest in that order.
    if one.chain != other.chain:
        return one.chain < other.chain
    if one.key.dsize != other.key.dsize:
        return one.key.dsize < other.key.dsize
    return memcmp(one.key.dptr, other.key.dptr, one.key.dsize) < 0


cdef inline uint32_t _dmaster(Copy *copy) noexcept:
    return get32(copy.record.dptr + AT_DMASTER)


cdef _append_report(string *report, Copy *copy):
    report.append(<char *>&copy.rsn, 8)
    report.push_back(copy.kind == OWNED)
    _append_counted(report, copy.key)


cdef _append_counted(string *target, TDB_DATA data):
    cdef uint32_t size = data.dsize
    target.append(<char *>&size, 4)
    target.append(<char *>data.dptr, data.dsize)


cdef unsigned char *_take(TDB_DATA *rest, size_t size) except NULL:
    if size > rest.dsize:
        raise ProtocolError(f"cannot decode keys or records: {size} bytes needed, {rest.dsize} left")
    rest.dptr += size
    rest.dsize -= size
    return rest.dptr - size


cdef TDB_DATA _take_counted(TDB_DATA *rest) except *:
    cdef TDB_DATA data
    data.dsize = get32(_take(rest, 4))
    data.dptr = _take(rest, data.dsize)
    return data


cdef TDB_DATA _view(bytes data) except *:
    return TDB_DATA(<unsigned char *>data, len(data))


cdef bytes _bytes(TDB_DATA data):
    return data.dptr[:data.dsize]
