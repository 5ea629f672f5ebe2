# SPDX-License-Identifier: GPL-3.0-or-later
# Counters of rejected heartbeats. The guard's loop uses them without Python and without allocating memory.

from libc.stdint cimport int64_t, uint8_t, uint32_t
from libcpp cimport bool as cbool

cdef enum:
    # Why a heartbeat was rejected. The first three are results of `signing.Keyring.check`.
    REFUSED_UNSIGNED = 1
    REFUSED_FOREIGN = 2
    REFUSED_FORGED = 3
    # Replayed, or without this node's boot id.
    REFUSED_OLD = 4
    # From an unknown address, malformed, or meant for another node.
    REFUSED_STRANGE = 5
    REASONS = 6
    # Table index for all senders that are not nodes.
    STRANGERS = 256

cdef struct Refusal:
    uint32_t count
    uint32_t told
    int64_t told_us

cdef class Refusals:
    cdef Refusal table[(STRANGERS + 1) * REASONS]
    # A count may have changed since it was last reported.
    cdef cbool has_news

    cdef void add(self, uint32_t source, uint8_t reason) noexcept nogil
    cdef Refusal *next(self, int64_t now_us, uint32_t *source, uint8_t *reason) noexcept nogil
