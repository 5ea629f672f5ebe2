# SPDX-License-Identifier: GPL-3.0-or-later
# When a record of a volatile database is stored, and when it is deleted. The record engine and the bulk jobs
# both follow this rule. Source: docs/reference 7.3.

from libc.stdint cimport uint32_t
from libcpp cimport bool as cbool

cdef enum RecordFlag:
    PERSISTENT = 0x00000001
    MIGRATED_WITH_DATA = 0x00010000
    VACUUM_MIGRATED = 0x00020000
    AUTOMATIC = 0x00040000
    RO_HAVE_DELEGATIONS = 0x01000000
    RO_HAVE_READONLY = 0x02000000
    RO_REVOKING = 0x04000000
    RO_REVOKE_COMPLETE = 0x08000000
    RO_FLAGS = 0x0F000000

cdef struct StoreDecision:
    # False: delete the record instead.
    cbool is_kept
    cbool increments_rsn
    # The record is empty, and goes into the delete queue.
    cbool needs_vacuum


cdef inline StoreDecision decide_store(uint32_t flags, uint32_t dmaster, uint32_t lmaster, uint32_t pnn,
                                       cbool is_empty) noexcept nogil:
    # Empty records would pile up. They are kept only on their lmaster and dmaster, or once they have had
    # data, since another node may still have an old copy. The lmaster deletes an empty record that vacuuming
    # has migrated back to it. `lmaster` is used only if the record is empty.
    cdef StoreDecision decision
    decision.is_kept = True
    decision.increments_rsn = decision.needs_vacuum = False
    if flags & RO_FLAGS:
        return decision
    if is_empty:
        if flags & AUTOMATIC:
            decision.needs_vacuum = True
        elif flags & MIGRATED_WITH_DATA:
            pass
        elif lmaster == pnn:
            decision.is_kept = not (flags & VACUUM_MIGRATED and dmaster == pnn)
        else:
            decision.is_kept = dmaster == pnn
    if decision.is_kept and dmaster == pnn:
        decision.increments_rsn = True
        if is_empty:
            decision.needs_vacuum = True
    return decision


cdef inline cbool is_pointer(uint32_t flags, cbool is_dmaster, cbool is_empty) noexcept nogil:
    # A header that an lmaster keeps only to know the dmaster. It says nothing about the record's data.
    return is_empty and not is_dmaster and not flags & MIGRATED_WITH_DATA
