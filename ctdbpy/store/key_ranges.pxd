# SPDX-License-Identifier: GPL-3.0-or-later
# Which range a key belongs to, and which node assigns the lmaster of a range. All nodes must agree on both.
# Source: docs/decisions/033.

from libc.stdint cimport uint32_t, uint64_t
from libc.string cimport memcpy

from ctdbpy.store.libtdb cimport TDB_DATA, tdb_jenkins_hash
from ctdbpy.store.samba_keys cimport (
    AT_INODE, BRLOCK, FILE_ID_BYTES, GUID_BYTES, LEASE_KEY_BYTES, LEASES, LOCKING,
)

cdef enum:
    INODE_BITS = 7
    # Files and leases each have so many ranges, so that the many files do not use up those of the clients.
    RANGES = 1 << 19
    BLOCK = 256
    NO_RANGE = -1


cdef inline int range_number(uint32_t db_id, const char *key, size_t keylen) noexcept nogil:
    # NO_RANGE if the hash of the key decides on its lmaster.
    cdef unsigned char prefix[FILE_ID_BYTES]
    cdef uint64_t inode
    cdef TDB_DATA data
    data.dptr = prefix
    if keylen == FILE_ID_BYTES and (db_id == LOCKING or db_id == BRLOCK):
        data.dsize = FILE_ID_BYTES
        memcpy(prefix, key, FILE_ID_BYTES)
        memcpy(&inode, key + AT_INODE, 8)
        inode >>= INODE_BITS
        memcpy(prefix + AT_INODE, &inode, 8)
        return tdb_jenkins_hash(&data) % RANGES
    if keylen == LEASE_KEY_BYTES and db_id == LEASES:
        data.dsize = GUID_BYTES
        memcpy(prefix, key, GUID_BYTES)
        return RANGES + tdb_jenkins_hash(&data) % RANGES
    return NO_RANGE


cdef inline size_t assigner_index(uint32_t number, size_t map_size) noexcept nogil:
    # The place in the vnnmap of the node that assigns this range.
    return number // BLOCK % map_size
