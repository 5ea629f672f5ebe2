# SPDX-License-Identifier: GPL-3.0-or-later

from libc.stdint cimport uint64_t
from libcpp cimport bool as cbool

cdef class Batching:
    cdef readonly cbool is_wanted
    cdef cbool is_enabled
    # The thread's normal scheduling policy; -1 if it has no raised priority, which disables batching.
    cdef int policy
    cdef uint64_t window_us, events
    # Events a second when batching began.
    cdef uint64_t rate_before
    cdef uint64_t backoff_until_us, backoff_us

    cdef void count(self, int events, uint64_t now_us) noexcept nogil
    cdef void apply(self, cbool batches) noexcept nogil
