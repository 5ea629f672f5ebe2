# SPDX-License-Identifier: GPL-3.0-or-later
# distutils: language = c++
# cython: language_level=3, boundscheck=False, wraparound=False, cdivision=True, initializedcheck=False
"""Counts rejected heartbeats by sender and reason, and rate-limits their reports to the daemon.

A flood of forged datagrams must not become a flood of notices: the daemon gets each count at most once in
`REPORT_INTERVAL_US`.
"""

from libc.stdint cimport int64_t, uint8_t, uint32_t
from libc.string cimport memset

cdef enum:
    REPORT_INTERVAL_US = 1000000


cdef class RejectionCounters:
    """A count for each sender and reason."""

    def __cinit__(self):
        memset(self.table, 0, sizeof(self.table))
        self.has_changes = False

    cdef void add(self, uint32_t source, uint8_t reason) noexcept nogil:
        """Count a rejected heartbeat. source: a node, or UNKNOWN_SENDER."""
        self.table[source * REASONS + reason].count += 1
        self.has_changes = True

    cdef RejectionCounter *next(self, int64_t now_us, uint32_t *source, uint8_t *reason) noexcept nogil:
        """The next count that is due for a report, now marked as reported; NULL if there is none."""
        cdef uint32_t i
        cdef RejectionCounter *counter
        cdef cbool is_pending = False
        if not self.has_changes:
            return NULL
        for i in range((UNKNOWN_SENDER + 1) * REASONS):
            counter = &self.table[i]
            if counter.count == counter.reported:
                continue
            if counter.reported_us != 0 and now_us - counter.reported_us < REPORT_INTERVAL_US:
                is_pending = True
                continue
            counter.reported = counter.count
            counter.reported_us = now_us
            source[0] = i // REASONS
            reason[0] = <uint8_t>(i % REASONS)
            return counter
        self.has_changes = is_pending
        return NULL
