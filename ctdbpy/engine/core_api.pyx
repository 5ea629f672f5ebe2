# SPDX-License-Identifier: GPL-3.0-or-later
# distutils: language = c++
# cython: language_level=3, boundscheck=False, wraparound=False, cdivision=True, initializedcheck=False
"""The record engine's methods for the core: vnnmap, databases, vacuuming, counters.

`core.ports.RecordEngine` describes them. The daemon and the simulator add those that need the path of a file.
"""

import struct

from cython.operator cimport dereference, preincrement
from libc.stdint cimport uint32_t, uint64_t
from libcpp cimport bool as cbool
from libcpp.deque cimport deque
from libcpp.string cimport string
from libcpp.unordered_map cimport unordered_map
from libcpp.vector cimport vector

from ctdbpy.errors import StoreError
from ctdbpy.engine.calls cimport CALL_VACUUM
from ctdbpy.engine.connections cimport UPCALL_LEASE_LOST
from ctdbpy.engine.engine_types cimport Counters, Db, DbStats, Header, Latency, QueuedPacket, load32
from ctdbpy.engine.fields cimport AT_CALL_FLAGS
from ctdbpy.store.libtdb cimport (
    tdb_enable_seqnum, tdb_get_flags, tdb_get_seqnum, tdb_increment_seqnum_nonblock,
)
from ctdbpy.engine.ranges cimport UNKNOWN_LMASTER
from ctdbpy.engine.records cimport RECORD_ABSENT, RECORD_FOUND, RECORD_UNREADABLE
from ctdbpy.engine.sites cimport RemoteRecords
from ctdbpy.store.storing cimport PERSISTENT, RO_FLAGS
from ctdbpy.store.tdb cimport Tdb

NODE_OPERATIONS = (
    "req_call", "reply_call", "req_dmaster", "reply_dmaster", "reply_error", "req_message", "", "req_control",
    "reply_control", "", "req_tunnel",
)
CLIENT_OPERATIONS = {0: "req_call", 5: "req_message", 7: "req_control", 10: "req_tunnel"}
# A call as a client would send it: the header, then flags, db_id, callid, hop count, lengths of key and data.
VACUUM_CALL = struct.Struct("=14I")

cdef enum:
    HEADER_BYTES = 24
    NODE_INACTIVE = 0x39


cdef tuple latency_tuple(Latency *latency):
    return (latency.num, latency.min, latency.max, latency.total)


cdef cbool is_stale(Header *copy, uint64_t rsn, uint32_t pnn) noexcept:
    """True if the copy on node `pnn` is no newer than an empty record with this rsn."""
    if copy.dmaster == pnn or copy.flags & RO_FLAGS:
        return False
    # A pushed copy has the rsn from before its change, which may be that of the empty record.
    return copy.rsn < rsn if copy.flags & PERSISTENT else copy.rsn <= rsn


cdef size_t count_packets(unordered_map[string, deque[QueuedPacket]] *queues):
    cdef size_t count = 0
    it = queues.begin()
    while it != queues.end():
        count += dereference(it).second.size()
        preincrement(it)
    return count


cdef class CoreApi(RemoteRecords):
    """The engine's interface for the core."""

    def __cinit__(self):
        self.tdbs = {}
        self.tracking_tdbs = {}
        self.recovering = True
        self.fetch_collapse = True
        self.hopcount_make_sticky = 50
        self.sticky_us = 600 * 1000000
        self.pindown_us = 200 * 1000
        self.hold_us = 300
        self.relief_moves = 100
        self.relief_us = 10 * 1000000
        self.relief_pindown_us = 2000
        self.prefetch_max = 128

    def __dealloc__(self):
        it = self.dbs.begin()
        while it != self.dbs.end():
            wait = dereference(it).second.waits.begin()
            while wait != dereference(it).second.waits.end():
                del dereference(wait).second
                preincrement(wait)
            del dereference(it).second
            preincrement(it)

    # -- the cluster ---------------------------------------------------------------

    def set_map(self, uint32_t generation, tuple lmasters, bint has_ranges=False):
        """Set the vnnmap. If the generation is new, all pending calls are resent."""
        cdef cbool changed = generation != self.generation
        self.generation = generation
        self.lmasters.clear()
        for pnn in lmasters:
            self.lmasters.push_back(pnn)
        self.has_ranges = has_ranges and not self.lmasters.empty()
        if changed:
            self.range_lmasters.clear()
            self.remote_keys.clear()
            self.incomplete_dbs.clear()
            self.restart_calls()
            self.unpark_all()

    def set_nodes(self, tuple flags):
        """Set the flags of all configured nodes, by pnn."""
        cdef cbool was_inactive = self.inactive
        self.node_flags.clear()
        for flag in flags:
            self.node_flags.push_back(flag)
        while self.links_out.size() < self.node_flags.size():
            self.links_out.push_back(-1)
        self.inactive = self.pnn < self.node_flags.size() and self.node_flags[self.pnn] & NODE_INACTIVE
        if was_inactive and not self.inactive:
            self.unpark_all()

    def set_tunables(self, tuple values):
        """Set those tunables that the engine uses."""
        for name, value in values:
            if name == "FetchCollapse":
                self.fetch_collapse = value != 0
            elif name == "ControlTimeout":
                self.control_timeout_us = value * 1000000
            elif name == "HopcountMakeSticky":
                self.hopcount_make_sticky = value
            elif name == "StickyDuration":
                self.sticky_us = value * 1000000
            elif name == "StickyPindown":
                self.pindown_us = value * 1000
            elif name == "LogLatencyMs":
                self.log_latency_us = value * 1000
            elif name == "RecordHoldUs":
                self.hold_us = value
            elif name == "RecordReliefMoves":
                self.relief_moves = value
            elif name == "RecordReliefSeconds":
                self.relief_us = value * 1000000
            elif name == "RecordReliefUs":
                self.relief_pindown_us = value
            elif name == "RecordPrefetch":
                self.prefetch_max = value

    def set_recovery(self, cbool active):
        """Set the recovery mode. While it is active, no call is executed.

        After a lost lease, calls wait until a recovery ends. If there is still no lease then, they keep
        waiting, and the upcall LEASE_LOST is repeated.
        """
        cdef cbool ended = (self.recovering or self.suspended) and not active
        self.recovering = active
        if not ended:
            return
        self.suspended = self.lease_expired
        if self.suspended:
            self.upcall(UPCALL_LEASE_LOST, 0, 0, NULL, 0)
        else:
            self.unpark_all()

    cdef unpark_all(self):
        cdef vector[uint32_t] ids
        cdef size_t i
        it = self.dbs.begin()
        while it != self.dbs.end():
            ids.push_back(dereference(it).first)
            preincrement(it)
        for i in range(ids.size()):
            self.unpark(self.db(ids[i]))

    cdef unpark(self, Db *db):
        """Handle the parked calls of a database, if it may be used now."""
        if db != NULL and not self.inactive and not self.is_blocked(db):
            self.replay(&db.parked)

    # -- databases -------------------------------------------------------------------

    cdef Db *require_db(self, uint32_t db_id) except NULL:
        cdef Db *db = self.db(db_id)
        if db == NULL:
            raise StoreError(f"cannot use database 0x{db_id:08x}: it is not attached")
        return db

    def attach_tdb(self, uint32_t db_id, int flags, Tdb tdb not None):
        """Serve a database from an open TDB. The engine keeps the TDB until `detach`."""
        cdef Db *db
        if self.db(db_id) != NULL:
            raise StoreError(f"cannot attach database 0x{db_id:08x}: it is attached already")
        if tdb.ctx == NULL:
            raise StoreError(f"cannot attach database 0x{db_id:08x}: its TDB is closed")
        self.tdbs[db_id] = tdb
        db = new Db()
        db.db_id = db_id
        db.flags = flags
        db.tdb = tdb.ctx
        db.generation = self.generation
        self.dbs[db_id] = db

    def detach(self, uint32_t db_id):
        """Forget a database and close its TDB. Waiting calls of clients are answered with status -1."""
        cdef Db *db = self.require_db(db_id)
        self.drop_calls(db)
        self.dbs.erase(db_id)
        del db
        self.tdbs.pop(db_id).close()
        tracking = self.tracking_tdbs.pop(db_id, None)
        if tracking is not None:
            tracking.close()

    def tdb(self, uint32_t db_id):
        """The open TDB of a database; StoreError if it is not attached."""
        self.require_db(db_id)
        return self.tdbs[db_id]

    def set_flags(self, uint32_t db_id, int flags, Tdb tracking=None):
        """Set the database flags.

        tracking: for a read-only database, the TDB that lists the nodes with copies.
        """
        cdef Db *db = self.require_db(db_id)
        if tracking is not None:
            if tracking.ctx == NULL:
                raise StoreError(f"cannot make database 0x{db_id:08x} read-only: its tracking TDB is closed")
            if db.tracking != NULL:
                raise StoreError(f"cannot make database 0x{db_id:08x} read-only: it is already")
            self.tracking_tdbs[db_id] = tracking
            db.tracking = tracking.ctx
        db.flags = flags

    def set_db_generation(self, uint32_t db_id, uint32_t generation):
        """Set the database's generation, when a recovery has rewritten all its records."""
        cdef Db *db = self.require_db(db_id)
        if db.generation != generation:
            self.forget_copies(db)
        db.generation = generation
        self.unpark(db)

    def set_frozen(self, uint32_t db_id, cbool frozen):
        """Freeze or thaw a database. Calls for a frozen database wait until it is thawed."""
        cdef Db *db = self.require_db(db_id)
        db.frozen = frozen
        if frozen and not self.recovering:
            # A restore may follow, and its records may have any node as dmaster.
            self.incomplete_dbs.insert(db_id)
        self.unpark(db)

    def revoked(self, uint32_t db_id, bytes key not None, cbool succeeded):
        """Resume the calls that waited for a revocation. `succeeded`: all copies were revoked."""
        if len(key) > 0:
            self.submit_revoked(db_id, <char *>key, <uint32_t>len(key), succeeded)

    def try_fetch(self, uint32_t db_id, bytes key not None):
        """(True, record or None), or (False, None) when the chain is locked. Raises StoreError."""
        cdef Db *db = self.require_db(db_id)
        cdef Header header
        cdef char *p = key
        cdef int found
        if not self.lock(db, p, <uint32_t>len(key)):
            return False, None
        found = self.read(db, p, <uint32_t>len(key), &header)
        self.unlock(db, p, <uint32_t>len(key))
        if found == RECORD_UNREADABLE:
            raise StoreError(f"cannot read record {key!r} of database 0x{db_id:08x}: libtdb failed")
        return True, (<bytes>self.record.data()[:self.record.size()] if found == RECORD_FOUND else None)

    def tdb_seqnum(self, uint32_t db_id):
        """libtdb's change counter of the file."""
        return <uint32_t>tdb_get_seqnum(self.require_db(db_id).tdb)

    def enable_seqnum(self, uint32_t db_id):
        """Have libtdb count changes."""
        tdb_enable_seqnum(self.require_db(db_id).tdb)

    def bump_seqnum(self, uint32_t db_id):
        """Increment libtdb's change counter without waiting."""
        tdb_increment_seqnum_nonblock(self.require_db(db_id).tdb)

    def open_flags(self, uint32_t db_id):
        """libtdb's flags with which clients must open the file."""
        return tdb_get_flags(self.require_db(db_id).tdb)

    # -- vacuuming -----------------------------------------------------------------------

    def schedule_deletion(self, uint32_t db_id, bytes header not None, bytes key not None):
        """Queue an empty record for vacuuming, unless a newer version of it is queued already."""
        if len(header) == HEADER_BYTES:
            self.queue_deletion(self.require_db(db_id), header, key, len(key))

    def lmaster_of(self, uint32_t db_id, bytes key not None):
        """The lmaster of a key; -1 if the map is empty, or this node does not know the key's range."""
        cdef uint32_t lmaster = self.lmaster(self.require_db(db_id), key, <uint32_t>len(key))
        return -1 if self.lmasters.empty() or lmaster == UNKNOWN_LMASTER else <long>lmaster

    def find_lmaster(self, uint32_t db_id, bytes key not None):
        """Ask for the lmaster of a key's range, if this node does not know it."""
        cdef Db *db = self.require_db(db_id)
        if not self.inactive and not self.is_blocked(db):
            self.request_lmaster(db, key, <uint32_t>len(key))

    def count_deletions(self, uint32_t db_id):
        """The length of the delete queue."""
        return self.require_db(db_id).deletions.size()

    def pop_deletions(self, uint32_t db_id, size_t limit):
        """Remove and return up to `limit` entries of the delete queue: (key, header)."""
        cdef Db *db = self.require_db(db_id)
        cdef list result = []
        while not db.deletions.empty() and <size_t>len(result) < limit:
            it = db.deletions.begin()
            result.append((<bytes>dereference(it).first, <bytes>dereference(it).second))
            db.deletions.erase(it)
        return result

    def delete_if_unchanged(self, uint32_t db_id, bytes key not None, bytes header not None):
        """Delete an empty record, unless it has changed since `header` was queued; False if it stays.

        It also stays if another node owns it, or if the chain is locked.
        """
        cdef Db *db = self.require_db(db_id)
        cdef Header stored, expected
        cdef char *p = key
        cdef uint32_t keylen = <uint32_t>len(key)
        cdef cbool deleted = False
        if len(header) != HEADER_BYTES or self.is_blocked(db) or not self.lock(db, p, keylen):
            return False
        expected.load(<char *>header)
        if self.read(db, p, keylen, &stored) == RECORD_FOUND and self.datalen() == 0 \
                and stored.dmaster == self.pnn and stored.rsn == expected.rsn and not stored.flags & RO_FLAGS:
            deleted = self.erase(db, p, keylen)
        self.unlock(db, p, keylen)
        return deleted

    def try_delete(self, uint32_t db_id, bytes key not None, uint64_t rsn, cbool keeps_header=False):
        """Delete this node's stale copy, or only its data, at the lmaster's request. True if that is gone."""
        cdef Db *db = self.require_db(db_id)
        cdef Header stored
        cdef char *p = key
        cdef uint32_t keylen = <uint32_t>len(key)
        cdef cbool deleted = False
        cdef int found
        # A pushed copy that waits in the key's queue would outlive the record.
        if self.is_blocked(db) or self.lmaster(db, p, keylen) == self.pnn or db.waits.count(<string>key) \
                or not self.lock(db, p, keylen):
            return False
        found = self.read(db, p, keylen, &stored)
        if found == RECORD_ABSENT:
            # That includes data that is shorter than a header.
            deleted = self.erase(db, p, keylen)
        elif found == RECORD_FOUND and is_stale(&stored, rsn, self.pnn):
            if keeps_header:
                deleted = self.store_raw(db, p, keylen, &stored, NULL, 0)
            else:
                deleted = self.erase(db, p, keylen)
        self.unlock(db, p, keylen)
        return deleted

    def vacuum_fetch(self, uint32_t db_id, bytes key not None):
        """Bring an empty record from another node to this one, in order to delete it.

        No client waits for it.
        """
        cdef Db *db = self.require_db(db_id)
        cdef Header stored
        cdef char *p = key
        cdef uint32_t keylen = <uint32_t>len(key)
        cdef bytes packet
        if self.inactive or self.is_blocked(db) or keylen == 0 or db.in_flight.count(<string>key):
            return
        # A request from before a recovery may name a range that this node does not know.
        if self.lmaster(db, p, keylen) == UNKNOWN_LMASTER or not self.lock(db, p, keylen):
            return
        if self.read(db, p, keylen, &stored) == RECORD_FOUND and stored.dmaster != self.pnn \
                and stored.dmaster < self.node_flags.size():
            packet = VACUUM_CALL.pack(64 + keylen, 0x43544442, 1, self.generation, 0, 0, self.pnn, 0, 1 | 2,
                                      db_id, 0xFF000001, 0, keylen, 0) + key
            self.send_call(db, stored.dmaster, 0, packet, len(packet), p, keylen)
        self.unlock(db, p, keylen)

    def count_fetches(self, uint32_t db_id):
        """The number of calls of `vacuum_fetch` that have no answer yet."""
        cdef size_t i, count = 0
        for i in range(self.pending.size()):
            if self.pending[i].used and self.pending[i].db_id == db_id \
                    and load32(self.pending[i].packet.data() + AT_CALL_FLAGS) & CALL_VACUUM:
                count += 1
        return count

    def note_vacuum(self, uint32_t db_id, double duration_s):
        """Count a finished vacuum run of a database."""
        self.require_db(db_id).stats.vacuum_latency.add(duration_s)

    # -- counters ----------------------------------------------------------------------------

    @property
    def calls(self):
        """Number of client calls since the counters were last reset."""
        return self.counters.total_calls

    def counters_by_name(self):
        """Counters by their names in upstream's statistics, such as `locks.num_calls`."""
        c = {
            "client_packets_sent": self.counters.client_packets_sent,
            "client_packets_recv": self.counters.client_packets_recv,
            "node_packets_sent": self.counters.node_packets_sent,
            "node_packets_recv": self.counters.node_packets_recv,
            "keepalive_packets_sent": self.counters.keepalive_packets_sent,
            "keepalive_packets_recv": self.counters.keepalive_packets_recv,
            "timeouts.call": self.counters.timeouts_call,
            "locks.num_calls": self.counters.lock_calls,
            "locks.num_current": self.counters.lock_current,
            "locks.num_pending": self.counters.lock_pending,
            "locks.num_failed": self.counters.lock_failed,
            "total_calls": self.counters.total_calls,
            "pending_calls": self.counters.pending_calls,
            "max_hop_count": self.counters.max_hop_count,
            "total_ro_delegations": self.counters.total_ro_delegations,
            "total_ro_revokes": self.counters.total_ro_revokes,
            "dropped": self.counters.dropped,
            "write_errors": self.write_errors,
            "num_clients": self.clients.size(),
        }
        for operation, name in enumerate(NODE_OPERATIONS):
            if name:
                c["node." + name] = self.counters.node_op[operation]
        for operation, name in CLIENT_OPERATIONS.items():
            c["client." + name] = self.counters.client_op[operation]
        return c

    def latencies(self):
        """(number, min, max, total) in seconds by name."""
        return {
            "call": latency_tuple(&self.counters.call_latency),
            "lock": latency_tuple(&self.counters.lock_latency),
        }

    def buckets(self):
        """Histograms of hop counts and lock latencies, with 16 buckets each."""
        return {
            "hop_count": tuple(self.counters.hop_buckets[i] for i in range(16)),
            "locks": tuple(self.counters.lock_buckets[i] for i in range(16)),
        }

    def db_counters(self, uint32_t db_id):
        """Counters of one database. Upstream does not have `holds` and `relieved`."""
        cdef Db *db = self.require_db(db_id)
        return {
            "locks.num_calls": db.stats.lock_calls,
            "locks.num_current": db.stats.lock_current,
            "locks.num_pending": db.stats.lock_pending,
            "locks.num_failed": db.stats.lock_failed,
            "db_ro_delegations": db.stats.ro_delegations,
            "db_ro_revokes": db.stats.ro_revokes,
            "holds": db.stats.holds,
            "relieved": db.stats.relieved,
        }

    def db_latencies(self, uint32_t db_id):
        """(number, min, max, total) in seconds of one database."""
        cdef Db *db = self.require_db(db_id)
        return {
            "lock": latency_tuple(&db.stats.lock_latency),
            "vacuum": latency_tuple(&db.stats.vacuum_latency),
        }

    def db_buckets(self, uint32_t db_id):
        """Like `buckets`, for one database."""
        cdef Db *db = self.require_db(db_id)
        return {
            "hop_count": tuple(db.stats.hop_buckets[i] for i in range(16)),
            "locks": tuple(db.stats.lock_buckets[i] for i in range(16)),
        }

    def hot_keys(self, uint32_t db_id):
        """(migrations within one second, key) of the hottest records, in ascending order."""
        cdef Db *db = self.require_db(db_id)
        return [(db.hot[i].count, <bytes>db.hot[i].key) for i in range(db.hot.size())]

    def queues(self, uint32_t db_id):
        """Number of waiting packets of a database, by reason.

        `calls` were sent to other nodes and have no answer yet. `late` counts the packets of all databases.
        """
        cdef Db *db = self.require_db(db_id)
        cdef size_t i, locked = 0, pending_calls = 0
        wait = db.waits.begin()
        while wait != db.waits.end():
            locked += dereference(wait).second.packets.size()
            preincrement(wait)
        for i in range(self.pending.size()):
            if self.pending[i].used and self.pending[i].db_id == db_id:
                pending_calls += 1
        return {
            "lock": locked,
            "fetch": count_packets(&db.in_flight) + count_packets(&db.unassigned),
            "revoke": count_packets(&db.revoking),
            "recovery": db.parked.size(),
            "calls": pending_calls,
            "late": self.retry_queue.size(),
        }

    def reset_counters(self):
        """Reset all statistics except the gauges of pending calls and locks."""
        cdef uint32_t pending = self.counters.pending_calls
        cdef uint32_t waiting = self.counters.lock_pending, current = self.counters.lock_current
        cdef Db *db
        self.counters = Counters()
        self.counters.pending_calls = pending
        self.counters.lock_pending = waiting
        self.counters.lock_current = current
        it = self.dbs.begin()
        while it != self.dbs.end():
            db = dereference(it).second
            waiting = db.stats.lock_pending
            current = db.stats.lock_current
            db.stats = DbStats()
            db.stats.lock_pending = waiting
            db.stats.lock_current = current
            db.hot.clear()
            preincrement(it)
