# SPDX-License-Identifier: GPL-3.0-or-later
# Counters of rejected heartbeats. The guard's loop uses them without Python and without allocating memory.

from libc.stdint cimport int64_t, uint8_t, uint32_t
from libcpp cimport bool as cbool

cdef enum:
    # Why a heartbeat was rejected. The first three are results of `signing.Keyring.check`.
    REJECTED_UNSIGNED = 1
    REJECTED_UNKNOWN_KEY = 2
    REJECTED_FORGED = 3
    # Replayed, or without this node's boot id.
    REJECTED_STALE = 4
    # From an unknown address, malformed, or meant for another node.
    REJECTED_INVALID = 5
    REASONS = 6
    # Table index for all senders that are not nodes.
    UNKNOWN_SENDER = 256

cdef struct RejectionCounter:
    uint32_t count
    uint32_t reported
    int64_t reported_us

cdef class RejectionCounters:
    cdef RejectionCounter table[(UNKNOWN_SENDER + 1) * REASONS]
    # A count may have changed since it was last reported.
    cdef cbool has_changes

    cdef void add(self, uint32_t source, uint8_t reason) noexcept nogil
    cdef RejectionCounter *next(self, int64_t now_us, uint32_t *source, uint8_t *reason) noexcept nogil
