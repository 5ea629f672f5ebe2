# SPDX-License-Identifier: GPL-3.0-or-later
"""Which handles of SMB clients lose something when their connection ends."""

from __future__ import annotations

import re
from typing import Final

from ctdbpy.servers.smb.clients.smbstatus import ACCESS, SmbOpen

#: What a handle can hold, the most certain loss first.
LOCK: Final = "lock"
WRITER: Final = "writer"
SHARE_MODE: Final = "share mode"
CACHED_LOCKS: Final = "cached locks"
KINDS: Final = (LOCK, WRITER, SHARE_MODE, CACHED_LOCKS)

#: With such a lease or oplock a client grants byte-range locks by itself, and smbd does not know them.
#: Source: [MS-SMB2] 3.2.5.19.2, and `can_cache_brlcks` in Linux' fs/smb/client.
_WRITE_CACHING: Final = re.compile(r"LEASE\(\w*W|EXCLUSIVE|BATCH")


def held_by(handle: SmbOpen) -> list[str]:
    """Those of KINDS that a handle has. Empty for one that its client can open again without any loss."""
    kinds = []
    if handle.locks:
        kinds.append(LOCK)
    if handle.access_mask & (ACCESS["write"] | ACCESS["delete"]):
        kinds.append(WRITER)
    # The share mode and the lease of a handle that only reads attributes protect nothing.
    if handle.access_mask & sum(ACCESS.values()):
        if handle.deny_mode != "DENY_NONE":
            kinds.append(SHARE_MODE)
        if _WRITE_CACHING.match(handle.oplock):
            kinds.append(CACHED_LOCKS)
    return kinds


def rank(kinds: list[str]) -> int:
    """Sorts results of `held_by`: the most certain loss first, and no loss last."""
    return KINDS.index(kinds[0]) if kinds else len(KINDS)
