# SPDX-License-Identifier: GPL-3.0-or-later
# Queues of packets that wait for a chain lock, for a time, or for the end of a recovery.

from libc.stdint cimport uint32_t, uint64_t
from libcpp cimport bool as cbool
from libcpp.deque cimport deque
from libcpp.map cimport multimap

from ctdbpy.engine.engine_types cimport Conn, Db, KeyWait, QueuedPacket
from ctdbpy.engine.hot_records cimport HotRecords

cdef enum Verdict:
    DONE = 0        # handled or dropped
    LOCKED = 1      # another process holds the chain lock: try again
    HOLD = 2        # the record stays here until self.hold_until_us
    FAILED = 3      # libtdb failed and nothing was sent: keep the packet

ctypedef KeyWait *KeyWait_ptr

cdef class PacketQueues(HotRecords):
    cdef multimap[uint64_t, KeyWait_ptr] timers
    cdef deque[QueuedPacket] retry_queue           # packets to retry at retry_at_us
    cdef uint64_t retry_at_us
    cdef uint64_t hold_until_us
    cdef size_t node_waiting_bytes           # memory that queued packets from nodes take
    cdef uint64_t next_fault_report_us
    cdef uint64_t log_latency_us             # slower operations are logged; 0: none
    cdef cbool recovering
    # lease_expired: the lease had expired at the last check. suspended: calls are blocked from the loss of
    # the lease until a recovery ends.
    cdef cbool lease_expired
    cdef cbool suspended
    cdef cbool inactive

    cdef cbool is_blocked(self, Db *db) noexcept nogil
    cdef cbool check_queue_limits(self, Conn *conn, size_t n) noexcept nogil
    cdef void enqueue(self, deque[QueuedPacket] *queue, uint32_t client_id, const char *p,
                      size_t n) noexcept nogil
    cdef void release_quota(self, uint32_t client_id, size_t n) noexcept nogil
    cdef void move_all(self, deque[QueuedPacket] *source, deque[QueuedPacket] *target) noexcept nogil
    cdef void drop_all(self, deque[QueuedPacket] *queue) noexcept nogil
    cdef void replay(self, deque[QueuedPacket] *queue) noexcept nogil
    cdef void schedule_retry(self) noexcept nogil

    cdef int handle(self, uint32_t client_id, char *p, size_t n, cbool queued) noexcept nogil
    cdef cbool queue_behind_others(self, Db *db, const char *key, uint32_t keylen, uint32_t client_id,
                                   const char *p, size_t n) noexcept nogil
    cdef int queue_unless_done(self, Db *db, const char *key, uint32_t keylen, int verdict,
                               uint32_t client_id, const char *p, size_t n, cbool queued) noexcept nogil
    cdef void schedule(self, Db *db, KeyWait *wait, int verdict) noexcept nogil
    cdef void unschedule(self, KeyWait *wait) noexcept nogil
    cdef void schedule_lock_retry(self, Db *db, KeyWait *wait) noexcept nogil
    cdef void finish_lock_wait(self, Db *db, KeyWait *wait) noexcept nogil
    cdef void clear_waiter(self, Db *db, KeyWait *wait) noexcept nogil
    cdef void run_wait(self, Db *db, KeyWait *wait) noexcept nogil
    cdef void drop_wait(self, Db *db, KeyWait *wait) noexcept nogil
    cdef void run_timers(self) noexcept nogil
    cdef uint64_t next_due_us(self) noexcept nogil
    cdef void report_if_slow(self, const char *template, uint32_t db_id, uint64_t duration_us) noexcept nogil
    cdef void report_fault(self, const char *what, Db *db, uint32_t pnn) noexcept nogil
