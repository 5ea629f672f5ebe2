# SPDX-License-Identifier: GPL-3.0-or-later
# Counters of refused heartbeats, as the guard's loop uses them: without Python and without allocating memory.

from libc.stdint cimport int64_t, uint8_t, uint32_t
from libcpp cimport bool as cbool

cdef enum:
    # Why a heartbeat was refused. The first three are results of `signing.Keyring.check`.
    REFUSED_UNSIGNED = 1
    REFUSED_FOREIGN = 2
    REFUSED_FORGED = 3
    # Sent before, or not in answer to this node.
    REFUSED_OLD = 4
    # From an address that no node has, or no heartbeat for this node at all.
    REFUSED_STRANGE = 5
    REASONS = 6
    # The place of senders that are no nodes, behind those of all nodes.
    STRANGERS = 256

cdef struct Refusal:
    uint32_t count
    uint32_t told
    int64_t told_us

cdef class Refusals:
    cdef Refusal table[(STRANGERS + 1) * REASONS]
    # Some count may have changed since it was told.
    cdef cbool has_news

    cdef void add(self, uint32_t source, uint8_t reason) noexcept nogil
    cdef Refusal *next(self, int64_t now_us, uint32_t *source, uint8_t *reason) noexcept nogil
