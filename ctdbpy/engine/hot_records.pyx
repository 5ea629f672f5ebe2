# SPDX-License-Identifier: GPL-3.0-or-later
# distutils: language = c++
# cython: language_level=3, boundscheck=False, wraparound=False, cdivision=True, initializedcheck=False
"""Detects contended records, and decides how long each stays on this node before it migrates again.

A record stays on this node for a limited time by one of three rules:

- *Hold*: it has just arrived and its client has not used it yet. It stays for RecordHoldUs.
- *Sticky*: its database is sticky, and a call needed HopcountMakeSticky hops to find it. For StickyDuration
  it stays for StickyPindown each time it arrives.
- *Relief* (automatic stickiness): it arrived RecordReliefMoves times in a second, and more local clients wait
  for it. For RecordReliefSeconds it stays 50 us per waiting client, at most RecordReliefUs, so that one
  migration serves them all.
"""

from cython.operator cimport dereference, postincrement
from libc.stdint cimport uint32_t, uint64_t
from libcpp cimport bool as cbool

from ctdbpy.engine.engine_types cimport Arrival, Db, HotKey, MigrationCounter, Sticky, hash64
from ctdbpy.engine.records cimport DB_NON_VOLATILE, DB_STICKY, RecordStore

cdef enum:
    HOT_KEYS = 10
    MIGRATION_SETS = 1024
    MIGRATION_WAYS = 4
    ARRIVAL_SLOTS = 1024
    STICKY_KEYS_MAX = 10000
    # Under the relief rule, a record stays this long per waiting client. On 30 keys, 50 us with
    # RecordHoldUs=300 gave 1.65 times as many migrations as 200 us with 500.
    RELIEF_STEP_US = 50


cdef class HotRecords(RecordStore):
    """Counts migrations and decides how long a record stays."""

    cdef uint32_t count_migration(self, Db *db, const char *key, uint32_t keylen) noexcept nogil:
        """Count a migration to this node. Returns how many this record has had within the current second."""
        cdef uint64_t hashed = hash64(key, keylen)
        cdef uint32_t second = <uint32_t>(self.now_us // 1000000)
        cdef size_t i, base = <size_t>(hashed & (MIGRATION_SETS - 1)) * MIGRATION_WAYS
        cdef MigrationCounter *slot
        cdef MigrationCounter *found = NULL
        if db.migrations.size() == 0:
            db.migrations.resize(MIGRATION_SETS * MIGRATION_WAYS)
        for i in range(base, base + MIGRATION_WAYS):
            slot = &db.migrations[i]
            if slot.second == second and slot.hash == hashed and slot.count > 0:
                slot.count += 1
                self.update_hot_keys(db, key, keylen, slot.count)
                return slot.count
            # Take a slot of an earlier second, or else the one with the lowest count.
            if slot.second != second:
                slot.second = second
                slot.hash = 0
                slot.count = 0
            if found == NULL or slot.count < found.count:
                found = slot
        found.hash = hashed
        found.count = 1
        self.update_hot_keys(db, key, keylen, 1)
        return 1

    cdef void update_hot_keys(self, Db *db, const char *key, uint32_t keylen, uint32_t count) noexcept nogil:
        """Keep the ten keys with the most migrations within one second, in ascending order."""
        cdef size_t i
        cdef HotKey moving
        if db.hot.size() == HOT_KEYS and count <= db.hot[0].count:
            return
        self.keybuf.assign(key, keylen)
        i = 0
        while i < db.hot.size() and db.hot[i].key != self.keybuf:
            i += 1
        if i == db.hot.size():
            i = 0
            if db.hot.size() < HOT_KEYS:
                db.hot.insert(db.hot.begin(), HotKey())
            db.hot[0].count = 0
            db.hot[0].key = self.keybuf
        if count <= db.hot[i].count:
            return
        db.hot[i].count = count
        if i + 1 == db.hot.size() or db.hot[i + 1].count >= count:
            return
        moving = db.hot[i]
        while i + 1 < db.hot.size() and db.hot[i + 1].count < count:
            db.hot[i] = db.hot[i + 1]
            i += 1
        db.hot[i] = moving

    # -- how long a record stays -----------------------------------------------------

    cdef void note_arrival(self, Db *db, const char *key, uint32_t keylen, const char *data,
                           uint32_t datalen) noexcept nogil:
        """Remember when a record arrived, so that `held_until` gives the local client time to use it."""
        cdef Arrival *arrival
        cdef uint64_t hashed
        if self.hold_us == 0:
            return
        if db.arrivals.size() == 0:
            db.arrivals.resize(ARRIVAL_SLOTS)
        hashed = hash64(key, keylen)
        arrival = &db.arrivals[hashed & (ARRIVAL_SLOTS - 1)]
        arrival.hash = hashed
        arrival.at_us = self.now_us
        arrival.data_hash = hash64(data, datalen)

    cdef void pin_if_hot(self, Db *db, const char *key, uint32_t keylen, uint32_t waiters) noexcept nogil:
        """Pin a record that has just arrived to this node, if it is sticky or contended.

        waiters: number of further calls here that wait for it.
        """
        cdef uint32_t moves = self.count_migration(db, key, keylen)
        cdef uint64_t pin_us
        cdef Sticky *sticky = NULL
        if not db.sticky.empty():
            self.keybuf.assign(key, keylen)
            it = db.sticky.find(self.keybuf)
            if it != db.sticky.end():
                if self.now_us < dereference(it).second.until_us:
                    sticky = &dereference(it).second
                else:
                    db.sticky.erase(it)
        if sticky == NULL and self.relief_moves and moves >= self.relief_moves and waiters > 0 \
                and not db.flags & DB_NON_VOLATILE:
            sticky = self.make_sticky(db, key, keylen, self.relief_us)
            if sticky != NULL:
                sticky.relieved = True
                db.stats.relieved += 1
        if sticky == NULL:
            return
        pin_us = self.pindown_us
        if sticky.relieved:
            # Without waiting clients it is not pinned, so nodes that alternate on a record are not delayed.
            pin_us = <uint64_t>RELIEF_STEP_US * waiters
            if pin_us > self.relief_pindown_us:
                pin_us = self.relief_pindown_us
        sticky.pinned_until_us = self.now_us + pin_us

    cdef uint64_t held_until(self, Db *db, const char *key, uint32_t keylen) noexcept nogil:
        """Time until which the record in self.record stays here; 0 if it may migrate.

        If it arrived less than RecordHoldUs ago and its data is unchanged, the client here has not used it
        yet. If it went now, the client would have to fetch it again.
        """
        cdef Arrival *arrival
        cdef uint64_t hashed, until = 0
        if self.hold_us and db.arrivals.size() > 0:
            hashed = hash64(key, keylen)
            arrival = &db.arrivals[hashed & (ARRIVAL_SLOTS - 1)]
            if arrival.hash == hashed and self.now_us < arrival.at_us + self.hold_us \
                    and arrival.data_hash == hash64(self.data(), self.datalen()):
                until = arrival.at_us + self.hold_us
        if not db.sticky.empty():
            self.keybuf.assign(key, keylen)
            it = db.sticky.find(self.keybuf)
            if it != db.sticky.end() and dereference(it).second.pinned_until_us > until:
                until = dereference(it).second.pinned_until_us
        return until

    cdef Sticky *make_sticky(self, Db *db, const char *key, uint32_t keylen,
                             uint64_t duration_us) noexcept nogil:
        """Make a record sticky for duration_us. Returns NULL if too many records are sticky already."""
        cdef Sticky *sticky
        if db.sticky.size() >= STICKY_KEYS_MAX:
            it = db.sticky.begin()
            while it != db.sticky.end():
                if dereference(it).second.until_us <= self.now_us:
                    it = db.sticky.erase(it)
                else:
                    postincrement(it)
            if db.sticky.size() >= STICKY_KEYS_MAX:
                return NULL
        self.keybuf.assign(key, keylen)
        sticky = &db.sticky[self.keybuf]
        sticky.until_us = self.now_us + duration_us
        sticky.relieved = False
        return sticky
