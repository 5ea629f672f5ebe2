# SPDX-License-Identifier: GPL-3.0-or-later
# distutils: language = c++
# cython: language_level=3, boundscheck=False, wraparound=False, cdivision=True, initializedcheck=False
"""Queues of packets that wait for a chain lock, for a time, or for the end of a recovery.

While another process holds a key's chain lock, packets for that key queue in order of arrival. The engine
retries after 50 us, and backs off to once per millisecond. After 4 ms it requests a lock waiter process
(upcall LOCK_WAIT), and retries only every 20 ms. Queued bytes are limited per client and for all nodes
together, so that no sender can exhaust the memory.
"""

from cython.operator cimport dereference, preincrement
from libc.stdint cimport uint32_t, uint64_t
from libc.stdio cimport snprintf
from libc.string cimport strlen
from libcpp cimport bool as cbool
from libcpp.deque cimport deque
from libcpp.pair cimport pair
from libcpp.string cimport string
from libcpp.vector cimport vector

from ctdbpy.engine.connections cimport UPCALL_FAULT, UPCALL_LOCK_DROPPED, UPCALL_LOCK_WAIT
from ctdbpy.engine.engine_types cimport Conn, Db, KeyWait, QueuedPacket, lock_bucket
from ctdbpy.engine.hot_records cimport HotRecords

cdef enum:
    CALLS_PER_CLIENT = 20000
    FIRST_RETRY_US = 50
    MAX_RETRY_US = 1000
    ASK_WAITER_AFTER_US = 4000
    RETRY_WITH_WAITER_US = 20000
    FAILED_RETRY_US = 1000000
    RETRY_DELAY_US = 100000
    # Memory that a queued packet takes besides its bytes, so that small packets count, too.
    PACKET_OVERHEAD = 256

cdef size_t BYTES_PER_CLIENT = 256 << 20
cdef size_t NODE_QUEUE_BYTES_MAX = 512 << 20


cdef class PacketQueues(HotRecords):
    """Queues of packets and their timers."""

    cdef cbool is_blocked(self, Db *db) noexcept nogil:
        """True while no call may use this database: it is frozen, or in recovery, or this node has no lease.

        Packets for it are parked until it may be used again.
        """
        return self.recovering or self.suspended or db.frozen or db.generation != self.generation

    # -- queues --------------------------------------------------------------

    cdef cbool check_queue_limits(self, Conn *conn, size_t n) noexcept nogil:
        """True if a client may queue one more call of n bytes. Otherwise its connection is closed."""
        if conn.waiting >= CALLS_PER_CLIENT:
            self.close_conn(conn, b"it has more than 20000 calls waiting")
            return False
        if conn.waiting_bytes + n > BYTES_PER_CLIENT:
            self.close_conn(conn, b"its waiting calls are longer than the limit of 256 MiB")
            return False
        return True

    cdef void enqueue(self, deque[QueuedPacket] *queue, uint32_t client_id, const char *p,
                      size_t n) noexcept nogil:
        """Queue a packet, if the limits allow it."""
        cdef Conn *conn
        if client_id != 0:
            conn = self.client(client_id)
            if conn == NULL or not self.check_queue_limits(conn, n):
                return
            conn.waiting += 1
            conn.waiting_bytes += n
        else:
            if self.node_waiting_bytes + n + PACKET_OVERHEAD > NODE_QUEUE_BYTES_MAX:
                # The dropped packet may contain a record. This fault triggers a recovery, which restores it.
                self.counters.dropped += 1
                if self.now_us >= self.next_fault_report_us:
                    self.next_fault_report_us = self.now_us + 1000000
                    self.upcall(UPCALL_FAULT, 0, self.pnn, b"dmaster", 7)
                return
            self.node_waiting_bytes += n + PACKET_OVERHEAD
        queue.emplace_back()
        queue.back().client_id = client_id
        queue.back().bytes.assign(p, n)

    cdef void release_quota(self, uint32_t client_id, size_t n) noexcept nogil:
        """Stop counting a packet of n bytes against its sender's queue limit."""
        cdef Conn *conn
        if client_id == 0:
            self.node_waiting_bytes -= n + PACKET_OVERHEAD
            return
        conn = self.client(client_id)
        if conn != NULL and conn.waiting > 0:
            conn.waiting -= 1
            conn.waiting_bytes -= n

    cdef void move_all(self, deque[QueuedPacket] *source, deque[QueuedPacket] *target) noexcept nogil:
        """Append all packets of one queue to another, in order."""
        while not source.empty():
            target.emplace_back()
            target.back().client_id = source.front().client_id
            target.back().bytes.swap(source.front().bytes)
            source.pop_front()

    cdef void drop_all(self, deque[QueuedPacket] *queue) noexcept nogil:
        while not queue.empty():
            self.release_quota(queue.front().client_id, queue.front().bytes.size())
            queue.pop_front()

    cdef void replay(self, deque[QueuedPacket] *queue) noexcept nogil:
        """Handle all packets of a queue, in order. A packet that still has to wait is queued again."""
        cdef deque[QueuedPacket] packets
        cdef QueuedPacket *first
        packets.swap(queue[0])
        while not packets.empty():
            first = &packets.front()
            self.release_quota(first.client_id, first.bytes.size())
            if first.client_id == 0 or self.client(first.client_id) != NULL:
                self.handle(first.client_id, <char *>first.bytes.data(), first.bytes.size(), False)
            packets.pop_front()

    cdef void schedule_retry(self) noexcept nogil:
        """Start the timer of the retry queue, unless it is running."""
        if self.retry_at_us == 0 and not self.retry_queue.empty():
            self.retry_at_us = self.now_us + RETRY_DELAY_US

    # -- one packet --------------------------------------------------------------

    cdef int handle(self, uint32_t client_id, char *p, size_t n, cbool queued) noexcept nogil:
        """Handle a packet and return a `Verdict`. Defined by subclasses.

        client_id: the sender, 0 for a node. queued: the packet is already in its key's queue. Otherwise this
        method queues it if it has to wait.
        """
        return DONE

    cdef cbool queue_behind_others(self, Db *db, const char *key, uint32_t keylen, uint32_t client_id,
                                   const char *p, size_t n) noexcept nogil:
        """Queue a packet if others wait for the same key; True if it was queued.

        A local client's packet does not queue if the others only wait for the end of the record's hold time,
        because the record is held for local clients.
        """
        cdef KeyWait *wait
        if db.waits.empty():
            return False
        self.keybuf.assign(key, keylen)
        it = db.waits.find(self.keybuf)
        if it == db.waits.end():
            return False
        wait = dereference(it).second
        if wait.holding and client_id != 0:
            return False
        self.enqueue(&wait.packets, client_id, p, n)
        return True

    cdef int queue_unless_done(self, Db *db, const char *key, uint32_t keylen, int verdict,
                               uint32_t client_id, const char *p, size_t n, cbool queued) noexcept nogil:
        """Queue a packet whose verdict is not DONE, unless it is queued already. Returns the verdict."""
        cdef KeyWait *wait
        if verdict == DONE or queued:
            return verdict
        self.keybuf.assign(key, keylen)
        it = db.waits.find(self.keybuf)
        if it != db.waits.end():
            self.enqueue(&dereference(it).second.packets, client_id, p, n)
            return verdict
        wait = new KeyWait()
        wait.db_id = db.db_id
        wait.key = self.keybuf
        self.enqueue(&wait.packets, client_id, p, n)
        db.waits[wait.key] = wait
        self.schedule(db, wait, verdict)
        return verdict

    cdef void schedule(self, Db *db, KeyWait *wait, int verdict) noexcept nogil:
        """Schedule the next retry of a key's queue. The verdict says why it waits."""
        self.unschedule(wait)
        wait.holding = verdict == HOLD
        if verdict == LOCKED:
            self.schedule_lock_retry(db, wait)
        else:
            self.finish_lock_wait(db, wait)
            if verdict == HOLD:
                wait.due_us = self.hold_until_us
                db.stats.holds += 1
            else:
                wait.due_us = self.now_us + FAILED_RETRY_US
                if self.now_us >= self.next_fault_report_us:
                    self.next_fault_report_us = self.now_us + 1000000
                    self.report_fault(b"unstorable", db, self.pnn)
        self.timers.insert(pair[uint64_t, KeyWait_ptr](wait.due_us, wait))
        wait.in_timers = True

    cdef void unschedule(self, KeyWait *wait) noexcept nogil:
        if not wait.in_timers:
            return
        wait.in_timers = False
        it = self.timers.find(wait.due_us)
        while it != self.timers.end() and dereference(it).first == wait.due_us:
            if dereference(it).second == wait:
                self.timers.erase(it)
                return
            preincrement(it)

    # -- the wait for one lock ------------------------------------------------------

    cdef void schedule_lock_retry(self, Db *db, KeyWait *wait) noexcept nogil:
        """Count a failed lock attempt, and schedule the next.

        After ASK_WAITER_AFTER_US, request a waiter process, unless only the free list is busy.
        """
        cdef uint64_t delay_us
        if wait.attempts == 0:
            wait.since_us = self.now_us
            self.counters.lock_calls += 1
            self.counters.lock_pending += 1
            db.stats.lock_calls += 1
            db.stats.lock_pending += 1
        delay_us = <uint64_t>FIRST_RETRY_US << (wait.attempts if wait.attempts < 6 else 6)
        if delay_us > MAX_RETRY_US:
            delay_us = MAX_RETRY_US
        wait.attempts += 1
        if not wait.has_waiter and not self.freelist_busy \
                and self.now_us - wait.since_us >= ASK_WAITER_AFTER_US:
            wait.has_waiter = True
            self.counters.lock_current += 1
            db.stats.lock_current += 1
            self.upcall(UPCALL_LOCK_WAIT, wait.db_id, 0, wait.key.data(), wait.key.size())
        wait.due_us = self.now_us + (RETRY_WITH_WAITER_US if wait.has_waiter else delay_us)

    cdef void finish_lock_wait(self, Db *db, KeyWait *wait) noexcept nogil:
        """Finish waiting for a lock that was acquired or is no longer needed, and record the latency."""
        cdef double waited_s
        if wait.has_waiter:
            self.clear_waiter(db, wait)
            self.upcall(UPCALL_LOCK_DROPPED, wait.db_id, 0, wait.key.data(), wait.key.size())
        if wait.attempts == 0:
            return
        wait.attempts = 0
        waited_s = <double>(self.now_us - wait.since_us) / 1e6
        self.counters.lock_pending -= 1
        self.counters.lock_latency.add(waited_s)
        self.counters.lock_buckets[lock_bucket(waited_s)] += 1
        db.stats.lock_pending -= 1
        db.stats.lock_latency.add(waited_s)
        db.stats.lock_buckets[lock_bucket(waited_s)] += 1
        self.report_if_slow(b"slow lock %llu", db.db_id, self.now_us - wait.since_us)

    cdef void clear_waiter(self, Db *db, KeyWait *wait) noexcept nogil:
        """Note that this key no longer has a waiter process."""
        if wait.has_waiter:
            wait.has_waiter = False
            self.counters.lock_current -= 1
            db.stats.lock_current -= 1

    cdef void run_wait(self, Db *db, KeyWait *wait) noexcept nogil:
        """Handle the queued packets of one key until one has to wait again. An empty queue is freed."""
        cdef int verdict
        cdef QueuedPacket packet
        self.unschedule(wait)
        while not wait.packets.empty():
            # The packet keeps its place in the queue, so that packets that arrive for this key
            # meanwhile wait behind it.
            packet.client_id = wait.packets.front().client_id
            packet.bytes.swap(wait.packets.front().bytes)
            verdict = DONE
            if packet.client_id == 0 or self.client(packet.client_id) != NULL:
                verdict = self.handle(packet.client_id, <char *>packet.bytes.data(), packet.bytes.size(),
                                      True)
            if verdict != DONE:
                wait.packets.front().bytes.swap(packet.bytes)
                self.schedule(db, wait, verdict)
                return
            wait.packets.pop_front()
            self.release_quota(packet.client_id, packet.bytes.size())
            self.finish_lock_wait(db, wait)
        self.drop_wait(db, wait)

    cdef void drop_wait(self, Db *db, KeyWait *wait) noexcept nogil:
        """Delete the queue of a key and all packets in it."""
        self.unschedule(wait)
        self.finish_lock_wait(db, wait)
        self.drop_all(&wait.packets)
        db.waits.erase(wait.key)
        del wait

    # -- timers ------------------------------------------------------------------

    cdef void run_timers(self) noexcept nogil:
        """Try all queues that are due. `run_wait` sets a later time for those that still have to wait."""
        cdef KeyWait *wait
        cdef Db *db
        cdef vector[KeyWait_ptr] due
        cdef size_t i
        while not self.timers.empty():
            it = self.timers.begin()
            if dereference(it).first > self.now_us:
                break
            wait = dereference(it).second
            wait.in_timers = False
            self.timers.erase(it)
            due.push_back(wait)
        for i in range(due.size()):
            db = self.db(due[i].db_id)
            if db != NULL:
                self.run_wait(db, due[i])
        if not self.retry_queue.empty() and self.now_us >= self.retry_at_us:
            self.retry_at_us = 0
            self.replay(&self.retry_queue)

    cdef uint64_t next_due_us(self) noexcept nogil:
        """Time at which `run_timers` has something to do; 0 for never."""
        cdef uint64_t due = 0
        if not self.timers.empty():
            due = dereference(self.timers.begin()).first
        if not self.retry_queue.empty() and (due == 0 or self.retry_at_us < due):
            due = self.retry_at_us
        return due

    cdef void report_if_slow(self, const char *template, uint32_t db_id, uint64_t duration_us) noexcept nogil:
        """Report an operation that took longer than LogLatencyMs to the core, if that tunable is set."""
        cdef char text[40]
        if self.log_latency_us and duration_us > self.log_latency_us:
            snprintf(text, sizeof(text), template, <unsigned long long>duration_us)
            self.upcall(UPCALL_FAULT, db_id, self.pnn, text, strlen(text))

    cdef void report_fault(self, const char *what, Db *db, uint32_t pnn) noexcept nogil:
        """Report a fault to the core; `engine.FAULT` lists the texts for `what`."""
        cdef string text
        text.assign(what)
        self.upcall(UPCALL_FAULT, db.db_id, pnn, text.data(), text.size())
