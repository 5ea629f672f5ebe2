# SPDX-License-Identifier: GPL-3.0-or-later
# distutils: language = c++
# cython: language_level=3, boundscheck=False, wraparound=False, cdivision=True, initializedcheck=False
"""Counts rejected heartbeats by sender and reason, and rate-limits their reports to the daemon.

A flood of forged datagrams must not become a flood of notices: the daemon gets each count at most once in
`TOLD_EACH_US`.
"""

from libc.stdint cimport int64_t, uint8_t, uint32_t
from libc.string cimport memset

cdef enum:
    TOLD_EACH_US = 1000000


cdef class Refusals:
    """A count for each sender and reason."""

    def __cinit__(self):
        memset(self.table, 0, sizeof(self.table))
        self.has_news = False

    cdef void add(self, uint32_t source, uint8_t reason) noexcept nogil:
        """Count a rejected heartbeat. source: a node, or STRANGERS."""
        self.table[source * REASONS + reason].count += 1
        self.has_news = True

    cdef Refusal *next(self, int64_t now_us, uint32_t *source, uint8_t *reason) noexcept nogil:
        """The next count that is due for a report, now marked as reported; NULL if there is none."""
        cdef uint32_t i
        cdef Refusal *refusal
        cdef cbool waits = False
        if not self.has_news:
            return NULL
        for i in range((STRANGERS + 1) * REASONS):
            refusal = &self.table[i]
            if refusal.count == refusal.told:
                continue
            if refusal.told_us != 0 and now_us - refusal.told_us < TOLD_EACH_US:
                waits = True
                continue
            refusal.told = refusal.count
            refusal.told_us = now_us
            source[0] = i // REASONS
            reason[0] = <uint8_t>(i % REASONS)
            return refusal
        self.has_news = waits
        return NULL
