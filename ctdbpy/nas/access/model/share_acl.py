# SPDX-License-Identifier: GPL-3.0-or-later
"""The permissions of a share itself, which `sharesec` and Windows' Computer Management set.

The nodes add a Deny there for each of `UserLists.strict_readers`. Only `strict_readers` looks at those
entries.

Source: [MS-DTYP] 2.4.6 and 2.5.3.2, and Samba's source3/lib/sharesec.c.
"""

from __future__ import annotations

import struct
from collections.abc import Collection, Iterator
from typing import Final, NamedTuple

from ctdbpy.nas.access.model.decisions import Decision, Right, allowed, refused, unknown
from ctdbpy.nas.access.model.windows_acl import DELETE_CHILD, READ_DATA, WRITE_DATA
from ctdbpy.servers.storage.acls import pack_sid

_ALLOW, _DENY = 0, 1
_INHERIT_ONLY: Final = 0x8
_ALLOWS_EVERYONE: Final = (True, pack_sid("S-1-1-0"))
_BITS: Final = {Right.READ: READ_DATA, Right.WRITE: WRITE_DATA}
#: The rights to write data, attributes and permissions, and to delete.
ALL_CHANGES: Final = 0x000D0156
#: S-1-22-1-UID, which is in each token of that user, without its last four bytes.
_UNIX_USER: Final = pack_sid("S-1-22-1-0")[:-4]


def check(descriptor: bytes, sids: Collection[str], right: Right) -> Decision:
    """Whether a security descriptor gives a token a right. A share without one gives all rights to all."""
    return _check(descriptor, sids, _BITS[right], f"do not let the user {right}")


def check_delete_child(descriptor: bytes, sids: Collection[str]) -> Decision:
    """Whether a folder's permissions can let a token delete its files. "Change" lacks that right."""
    return _check(descriptor, sids, DELETE_CHILD, "are not 'Full control', so only a file's ACL can allow it")


def _check(descriptor: bytes, sids: Collection[str], bit: int, lack: str) -> Decision:
    token = set(map(pack_sid, sids)) if descriptor else set()
    try:
        if not descriptor or not _dacl_offset(descriptor):
            return allowed("")
        for is_allow, sid in _entries_for(descriptor, bit):
            if sid in token and is_allow:
                return allowed("")
            if sid in token:
                break
    except struct.error:
        return unknown("the share permissions are damaged; see 'sharesec'")
    return refused(f"the share permissions {lack}; see 'sharesec'")


def has_limits(descriptor: bytes) -> bool:
    """Whether it may keep some user from writing."""
    try:
        return (
            bool(_dacl_offset(descriptor))
            and next(_entries_for(descriptor, WRITE_DATA), None) != _ALLOWS_EVERYONE
        )
    except struct.error:
        return True


def has_writers(descriptor: bytes) -> bool:
    """Whether it may let anybody write."""
    try:
        if not descriptor or not _dacl_offset(descriptor):
            return True
        return any(is_allow for is_allow, _ in _entries_for(descriptor, WRITE_DATA))
    except struct.error:
        return True


def strict_readers(descriptor: bytes) -> set[int]:
    """The uids that have the nodes' Deny."""
    try:
        if not descriptor or not _dacl_offset(descriptor):
            return set()
        return {int.from_bytes(each.sid[-4:], "little") for each in _entries(descriptor) if each.is_ours}
    except struct.error:
        return set()


class _Entry(NamedTuple):
    kind: int
    flags: int
    mask: int
    sid: bytes

    @property
    def is_ours(self) -> bool:
        return (self.kind, self.flags, self.mask, self.sid[:-4]) == (_DENY, 0, ALL_CHANGES, _UNIX_USER)


def _dacl_offset(descriptor: bytes) -> int:
    return int(struct.unpack_from("<16xI", descriptor)[0])


def _entries_for(descriptor: bytes, bit: int) -> Iterator[tuple[bool, bytes]]:
    """For each entry of the administrator about a right: whether it allows, and its packed SID."""
    for each in _entries(descriptor):
        applies = each.kind in (_ALLOW, _DENY) and each.mask & bit and not each.flags & _INHERIT_ONLY
        if applies and not each.is_ours:
            yield each.kind == _ALLOW, each.sid


def _entries(descriptor: bytes) -> Iterator[_Entry]:
    position = _dacl_offset(descriptor)
    (count,) = struct.unpack_from("<4xH", descriptor, position)
    position += 8
    for _ in range(count):
        kind, flags, size, mask = struct.unpack_from("<BBHI", descriptor, position)
        yield _Entry(kind, flags, mask, descriptor[position + 8 : position + size])
        position += size
