# SPDX-License-Identifier: GPL-3.0-or-later
# The ids of the databases in which smbd keeps open files, and the layout of their keys.
# Source: Samba's `struct file_id`, and `leases_db_key` in leases_db.idl.

cdef enum:
    LOCKING = 0x7A19D84D
    BRLOCK = 0x4E66C2B2
    LEASES = 0x06916E77
    # A file: its device, its inode number, and a third number that is 0 except with some `fileid` settings.
    FILE_ID_BYTES = 24
    AT_INODE = 8
    # A lease: the client's GUID, then the key that the client has chosen.
    LEASE_KEY_BYTES = 32
    GUID_BYTES = 16
