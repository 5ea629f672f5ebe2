# SPDX-License-Identifier: GPL-3.0-or-later
# distutils: language = c++
# cython: language_level=3, boundscheck=False, wraparound=False, cdivision=True, initializedcheck=False
"""Fewer round trips between sites for the locks of a file: the engine does early what smbd needs next.

To unlock a range for which a process at the other site waits, smbd takes these steps. Each would cross the line.

1. It fetches the file's share modes, then its byte-range locks. So both are asked for together.
2. It asks twice whether the waiting process exists. So that process's node says so ahead of the record.
3. It wakes that process, which fetches both records back. So its node *recalls* them as soon as they have left.
   The other site puts that call aside for as long as an unlock may take.

Records move by ordinary calls only. A wrong guess costs time, and nothing else.

Source: docs/decisions/020.
"""

from libc.stdint cimport uint32_t, uint64_t
from libc.string cimport memcmp, memcpy
from libcpp cimport bool as cbool
from libcpp.string cimport string

from ctdbpy.engine.calls cimport CALL_DATA, CALL_WANT_READONLY
from ctdbpy.engine.engine_types cimport Conn, Db, Header, hash64, load32, load64, store32, store64
from ctdbpy.engine.fields cimport (
    AT_CALL_FLAGS, AT_CALL_KEYLEN, AT_CONTROL_DATALEN, AT_CONTROL_FLAGS,
    AT_CONTROL_OPCODE, AT_MESSAGE_DATALEN, AT_MESSAGE_SRVID, AT_REQID, AT_SRCNODE,
)
from ctdbpy.engine.pushes cimport RecordPushes
from ctdbpy.store.storing cimport RO_FLAGS
from ctdbpy.engine.queues cimport DONE

cdef enum:
    # The ids of locking.tdb and brlock.tdb. Both have the id of a file as their key.
    SHARE_MODES = 0x7A19D84D
    BYTE_RANGES = 0x4E66C2B2
    # A record of locking.tdb begins with the number of its watchers, and smbd wakes the first of them. A watcher
    # is a server_id and the number of its wait (Samba's dbwrap_watch.c).
    AT_WATCHERS = 4
    WATCHER_BYTES = 32
    AT_WATCHER_PNN = 12
    AT_WATCHER_SRVID = 16
    # How long a recall is put aside. An unlock needs a millisecond; the rest is for a busy host.
    KEEP_US = 30000
    # How long the news counts that a process exists. An answer from its node would be half a round trip old, too.
    LIVING_US = 50000
    # The limit of `living`, `recalls` and `recalled`.
    WAITS_MAX = 1024
    MESSAGE_DATA = 44
    CONTROL_DATA = 60
    CONTROL_NOREPLY = 1
    CHECK_PID_SRVID = 151
    PID_SRVID_BYTES = 12
    # Pid, srvid and pnn. The key follows.
    LIVING_BYTES = 16

cdef uint64_t SRVID_LIVING = 0xF7D2000000000000


cdef class FileLocks(RecordPushes):
    """What the engine knows of smbd's habits. Without a node at another site it does nothing."""

    cdef cbool is_remote(self, uint32_t pnn) noexcept nogil:
        return pnn < self.remote.size() and self.remote[pnn]

    # -- both records travel together ------------------------------------------------

    cdef void send_call(self, Db *db, uint32_t dmaster, uint32_t client_id, const char *p, size_t n,
                        const char *key, uint32_t keylen) noexcept nogil:
        cdef uint32_t lmaster
        if db.db_id == SHARE_MODES and client_id != 0 and self.is_remote(dmaster) \
                and not load32(p + AT_CALL_FLAGS) & CALL_WANT_READONLY:
            lmaster = self.lmaster(key, keylen)
            # Otherwise the call goes to an lmaster at this site, and `redirect` decides there.
            if lmaster == self.pnn or self.is_remote(lmaster):
                self.fetch_ahead(BYTE_RANGES, key, keylen)
        RecordPushes.send_call(self, db, dmaster, client_id, p, n, key, keylen)

    cdef void redirect(self, Db *db, const char *key, uint32_t keylen, uint32_t dmaster, char *p,
                       size_t n) noexcept nogil:
        if db.db_id == SHARE_MODES and self.is_remote(dmaster) \
                and not self.is_remote(load32(p + AT_SRCNODE)) and self.lmaster(key, keylen) == self.pnn \
                and not load32(p + AT_CALL_FLAGS) & CALL_WANT_READONLY:
            self.fetch_ahead(BYTE_RANGES, key, keylen)
        RecordPushes.redirect(self, db, key, keylen, dmaster, p, n)

    cdef void fetch_ahead(self, uint32_t db_id, const char *key, uint32_t keylen) noexcept nogil:
        """Ask for a record before a client does, if that is possible without waiting."""
        cdef Db *db = self.db(db_id)
        cdef Header header
        if db == NULL or self.inactive or self.is_blocked(db) or not self.fetch_collapse \
                or db.in_flight.count(string(key, <size_t>keylen)) or not self.lock(db, key, keylen):
            return
        if self.read_or_create(db, key, keylen, &header) and header.dmaster != self.pnn \
                and not header.flags & RO_FLAGS:
            self.migrate_here(db, header.dmaster, key, keylen)
        self.unlock(db, key, keylen)

    # -- on the node of the waiting process, and on the lmaster -----------------------

    cdef cbool send_dmaster(self, uint32_t operation, uint32_t destnode, uint32_t reqid, Db *db,
                            Header *header, uint32_t dmaster, uint32_t old_dmaster, const char *key,
                            uint32_t keylen, const char *data, uint32_t datalen) noexcept nogil:
        if db.db_id == SHARE_MODES and (self.is_remote(dmaster) or self.is_remote(old_dmaster)) \
                and datalen >= AT_WATCHERS + WATCHER_BYTES and load32(data) > 0 \
                and load32(data + AT_WATCHERS + AT_WATCHER_PNN) == old_dmaster:
            self.prepare_wakeup(destnode, key, keylen, data + AT_WATCHERS)
        return RecordPushes.send_dmaster(self, operation, destnode, reqid, db, header, dmaster, old_dmaster,
                                         key, keylen, data, datalen)

    cdef void prepare_wakeup(self, uint32_t pnn, const char *key, uint32_t keylen,
                             const char *watcher) noexcept nogil:
        """A file's share modes leave the site of their first watcher, and go to node pnn next."""
        cdef uint32_t pid = load32(watcher), home = load32(watcher + AT_WATCHER_PNN)
        cdef uint64_t srvid = load64(watcher + AT_WATCHER_SRVID), wait = hash64(watcher, WATCHER_BYTES)
        cdef string whole
        cdef char *news
        whole.resize(LIVING_BYTES)
        whole.append(key, <size_t>keylen)
        news = <char *>whole.data()
        store32(news, pid)
        store64(news + 4, srvid)
        store32(news + PID_SRVID_BYTES, home)
        if home != self.pnn:
            # The news takes the record's way through this lmaster, so that the record cannot overtake it.
            if self.is_living(home, news):
                self.route_message(pnn, SRVID_LIVING, self.pnn, news, LIVING_BYTES + keylen)
            return
        # The srvid is a random number. So a record of another layout names no client by chance.
        if not self.is_registered(pid, srvid):
            return
        self.route_message(pnn, SRVID_LIVING, self.pnn, news, LIVING_BYTES + keylen)
        # Once for each wait. The other site may only read the record, and would have to fetch it each time.
        self.recalled.resize(WAITS_MAX)
        if self.recalled[wait % WAITS_MAX] != wait and self.recalls.size() < WAITS_MAX:
            self.recalled[wait % WAITS_MAX] = wait
            self.recalls.push_back(string(key, <size_t>keylen))

    cdef void run_timers(self) noexcept nogil:
        cdef string key
        while not self.recalls.empty():
            key = self.recalls.front()
            self.recalls.pop_front()
            self.fetch_ahead(BYTE_RANGES, key.data(), <uint32_t>key.size())
            self.fetch_ahead(SHARE_MODES, key.data(), <uint32_t>key.size())
        RecordPushes.run_timers(self)

    cdef uint64_t next_due_us(self) noexcept nogil:
        return RecordPushes.next_due_us(self) if self.recalls.empty() else self.now_us

    # -- on the node of the process that unlocks -----------------------------------------

    cdef void handle_node_message(self, char *p, size_t n) noexcept nogil:
        cdef Living process
        if n < MESSAGE_DATA + LIVING_BYTES or load64(p + AT_MESSAGE_SRVID) != SRVID_LIVING \
                or not LIVING_BYTES <= load32(p + AT_MESSAGE_DATALEN) <= n - MESSAGE_DATA:
            RecordPushes.handle_node_message(self, p, n)
            return
        process.heard_us = self.now_us
        process.file = hash64(p + MESSAGE_DATA + LIVING_BYTES, load32(p + AT_MESSAGE_DATALEN) - LIVING_BYTES)
        process.pnn = load32(p + MESSAGE_DATA + PID_SRVID_BYTES)
        memcpy(process.pid_srvid, p + MESSAGE_DATA, PID_SRVID_BYTES)
        if self.living.size() == WAITS_MAX:
            self.living.pop_front()
        self.living.push_back(process)

    cdef int handle_node_call(self, char *p, size_t n, cbool queued) noexcept nogil:
        """Put a recall aside. In the queue of its record, it would hold up the calls of this site."""
        cdef uint32_t pnn = load32(p + AT_SRCNODE)
        cdef size_t i
        cdef uint64_t file, until_us
        if not self.is_remote(pnn) or queued or n < CALL_DATA or load32(p + AT_CALL_KEYLEN) > n - CALL_DATA:
            return RecordPushes.handle_node_call(self, p, n, queued)
        file = hash64(p + CALL_DATA, load32(p + AT_CALL_KEYLEN))
        for i in range(self.living.size(), 0, -1):
            until_us = self.living[i - 1].heard_us + KEEP_US
            if until_us <= self.now_us:
                break
            if self.living[i - 1].file == file and self.is_remote(self.living[i - 1].pnn):
                self.enqueue(&self.retry_queue, 0, p, n)
                self.retry_at_us = until_us if self.retry_at_us == 0 else min(self.retry_at_us, until_us)
                return DONE
        return RecordPushes.handle_node_call(self, p, n, queued)

    cdef cbool forward_control(self, Conn *conn, uint32_t pnn, const char *p, size_t n) noexcept nogil:
        if self.is_remote(pnn) and n >= CONTROL_DATA + PID_SRVID_BYTES \
                and load32(p + AT_CONTROL_OPCODE) == CHECK_PID_SRVID \
                and load32(p + AT_CONTROL_DATALEN) == PID_SRVID_BYTES \
                and not load32(p + AT_CONTROL_FLAGS) & CONTROL_NOREPLY \
                and self.is_living(pnn, p + CONTROL_DATA):
            self.begin_control_reply(conn, load32(p + AT_REQID), 0, 0, 0)
            return True
        return RecordPushes.forward_control(self, conn, pnn, p, n)

    cdef cbool is_living(self, uint32_t pnn, const char *pid_srvid) noexcept nogil:
        """True if node pnn has just said that this process exists."""
        cdef size_t i
        while not self.living.empty() and self.living.front().heard_us + LIVING_US <= self.now_us:
            self.living.pop_front()
        for i in range(self.living.size()):
            if self.living[i].pnn == pnn \
                    and memcmp(self.living[i].pid_srvid, pid_srvid, PID_SRVID_BYTES) == 0:
                return True
        return False
