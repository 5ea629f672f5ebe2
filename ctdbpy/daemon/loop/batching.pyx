# SPDX-License-Identifier: GPL-3.0-or-later
# distutils: language = c++
# cython: language_level=3, boundscheck=False, wraparound=False, cdivision=True, initializedcheck=False
"""Under heavy traffic the daemon uses SCHED_BATCH, so that it handles many packets per wakeup.

A daemon with a negative nice value preempts a client for each packet that the client sends. Under SCHED_BATCH
it keeps its CPU share, but does not preempt on wakeup. Next to a CPU-bound process, each packet would then
wait for milliseconds. So batching stops, with a backoff, as soon as the packet rate drops.
"""

import os

from libc.stdint cimport uint64_t
from libcpp cimport bool as cbool

cdef extern from "<sched.h>" nogil:
    enum: SCHED_BATCH, SCHED_RESET_ON_FORK
    struct sched_param:
        int sched_priority
    int sched_setscheduler(int pid, int policy, const sched_param *param)

cdef enum:
    WINDOW_US = 20000
    # Batching starts at this many events per second.
    BATCH_RATE_MIN = 1000
    # Each drop in the rate doubles the backoff, up to this limit. Each good window halves it.
    BACKOFF_MAX_US = 2000000


cdef class Batching:
    """Decides by the rate of events whether the calling thread should sleep under SCHED_BATCH."""

    def __init__(self):
        policy = os.sched_getscheduler(0)
        is_ordinary = policy & ~SCHED_RESET_ON_FORK == os.SCHED_OTHER
        self.policy = policy if is_ordinary and os.getpriority(os.PRIO_PROCESS, 0) < 0 else -1

    def note(self, int events, uint64_t now_us):
        """`count`, for callers in Python."""
        self.count(events, now_us)

    cdef void count(self, int events, uint64_t now_us) noexcept nogil:
        """Count the events of one turn of the loop. At the end of a window, set `is_wanted`."""
        cdef uint64_t rate
        self.events += events
        if now_us - self.window_us < WINDOW_US:
            return
        rate = self.events * 1000000 // (now_us - self.window_us)
        self.window_us, self.events = now_us, 0
        if not self.is_wanted:
            self.is_wanted = rate >= BATCH_RATE_MIN and now_us >= self.backoff_until_us
            self.rate_before = rate
        elif 2 * rate >= self.rate_before:
            self.backoff_us //= 2
        else:
            self.is_wanted = False
            self.backoff_us = min(2 * self.backoff_us + WINDOW_US, <uint64_t>BACKOFF_MAX_US)
            self.backoff_until_us = now_us + self.backoff_us

    cdef void apply(self, cbool batches) noexcept nogil:
        """Set the policy. Disable batching before starting a child, which would inherit it."""
        cdef sched_param param
        if batches == self.is_enabled or self.policy < 0:
            return
        param.sched_priority = 0
        if sched_setscheduler(0, self.policy | SCHED_BATCH if batches else self.policy, &param) == 0:
            self.is_enabled = batches
        else:
            self.policy = -1
