# SPDX-License-Identifier: GPL-3.0-or-later
"""The permissions of a file, as a POSIX ACL and as the Windows ACL of Samba's module acl_xattr.

The kernel enforces the POSIX ACL, and smbd the Windows ACL. Samba's own tools can set the latter only through
a login. It carries a hash of the POSIX ACL, the owner and the mode: after a `chmod` or `chown`, smbd ignores
it and goes by the POSIX ACL. This module does no I/O.

Source: linux/posix_acl_xattr.h, [MS-DTYP] 2.4, and Samba's librpc/idl/xattr.idl and smb_acl.idl.
"""

from __future__ import annotations

import hashlib
import stat
import struct
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from enum import IntEnum
from typing import Final, NamedTuple

ACCESS_XATTR: Final = "system.posix_acl_access"
DEFAULT_XATTR: Final = "system.posix_acl_default"
WINDOWS_XATTR: Final = "security.NTACL"
#: The permission bits of a POSIX entry.
READ, WRITE, EXECUTE = 4, 2, 1
#: The tags of POSIX entries.
USER_OBJ, USER, GROUP_OBJ, GROUP, MASK, OTHER = 0x01, 0x02, 0x04, 0x08, 0x10, 0x20

_SAMBA_TAGS: Final = {USER: 1, USER_OBJ: 2, GROUP: 3, GROUP_OBJ: 4, OTHER: 5, MASK: 6}
_CREATOR_OWNER: Final = "S-1-3-0"
_INHERIT, _INHERIT_ONLY = 0x3, 0xB
#: Self-relative, with a DACL that is protected from inheritance and is inherited automatically.
_CONTROL: Final = 0x9404
#: The first two pointers that Samba's NDR library writes.
_POINTERS: Final = (0x20000, 0x20004)

#: A tag, the permission bits, and a uid, a gid or -1.
PosixEntry = tuple[int, int, int]


class Access(IntEnum):
    """What Explorer calls "Read & execute", "Modify" and "Full control"."""

    READ = 0x1200A9
    MODIFY = 0x1301BF
    FULL = 0x1F01FF


@dataclass(frozen=True, slots=True)
class Account:
    """A user or a group. id: its uid or gid."""

    is_group: bool
    id: int
    sid: str

    @property
    def trustee(self) -> Trustee:
        return Trustee(self.is_group, self.id)


class Trustee(NamedTuple):
    """The user or the group that an entry of a POSIX ACL names."""

    is_group: bool
    id: int


class EffectiveRights(NamedTuple):
    """The bits that a POSIX ACL gives to all but the owner, after its mask."""

    group: int
    others: int
    named: Mapping[Trustee, int]


def effective_rights(entries: Sequence[PosixEntry]) -> EffectiveRights:
    by_tag = {tag: bits for tag, bits, _ in entries}
    mask = by_tag.get(MASK, 7)
    named = {
        Trustee(tag == GROUP, number): bits & mask for tag, bits, number in entries if tag in (USER, GROUP)
    }
    return EffectiveRights(by_tag[GROUP_OBJ] & mask, by_tag[OTHER], named)


def posix_entries(mode: int, grants: Iterable[tuple[Account, Access]]) -> list[PosixEntry]:
    """The permissions of a mode with these further ones, in the kernel's order."""
    named: dict[tuple[int, int], int] = {}
    for account, access in sorted(grants, key=lambda each: each[1]):
        named[GROUP if account.is_group else USER, account.id] = 5 if access == Access.READ else 7
    entries = [(USER_OBJ, mode >> 6 & 7, -1), (GROUP_OBJ, mode >> 3 & 7, -1), (OTHER, mode & 7, -1)]
    entries += [(tag, bits, number) for (tag, number), bits in named.items()]
    entries += [(MASK, 7, -1)] if named else []
    return sorted(entries, key=lambda each: (each[0], each[2]))


def masked_entries(mode: int) -> list[PosixEntry]:
    """The permissions of a mode, with a mask. A file system keeps an access ACL only if it has one."""
    return sorted([*posix_entries(mode, ()), (MASK, mode >> 3 & 7, -1)])


def names_accounts(value: bytes) -> bool:
    """Whether a value of ACCESS_XATTR has entries for further users or groups."""
    return any(tag in (USER, GROUP) for tag, _, _ in struct.iter_unpack("<HHI", value[4:]))


def pack_posix(entries: Iterable[PosixEntry]) -> bytes:
    """The value of ACCESS_XATTR or DEFAULT_XATTR."""
    packed = (struct.pack("<HHI", tag, bits, number & 0xFFFFFFFF) for tag, bits, number in entries)
    return struct.pack("<I", 2) + b"".join(packed)


def unpack_posix(value: bytes) -> list[PosixEntry]:
    """The reverse of `pack_posix`. Empty for an empty value."""
    found = struct.iter_unpack("<HHI", value[4:])
    return [(tag, bits, number if tag in (USER, GROUP) else -1) for tag, bits, number in found]


def mode_with(mode: int, entries: Iterable[PosixEntry]) -> int:
    """The mode of a file after it has got this access ACL."""
    bits = {tag: own for tag, own, _ in entries}
    return mode & ~0o777 | bits[USER_OBJ] << 6 | bits.get(MASK, bits[GROUP_OBJ]) << 3 | bits[OTHER]


def hash_posix(
    access: Sequence[PosixEntry], default: Sequence[PosixEntry], uid: int, gid: int, mode: int
) -> bytes:
    """Samba's hash of a file's permissions. mode: with its type. default: counts only for a directory."""
    data = bytearray()

    def push(layout: str, *values: int, align: int) -> None:
        data.extend(bytes(-len(data) % align) + struct.pack(layout, *values))

    push("<IIQQI", _POINTERS[0], _POINTERS[1] * stat.S_ISDIR(mode), uid, gid, mode, align=8)
    for entries in (access, default) if stat.S_ISDIR(mode) else (access,):
        push("<I", len(entries), align=4)
        push("<II", len(entries), 0, align=8)
        for tag, bits, number in entries:
            push("<H", _SAMBA_TAGS[tag], align=8)
            push("<H", _SAMBA_TAGS[tag], align=2)
            if tag in (USER, GROUP):
                push("<Q", number, align=8)
            push("<I", bits, align=4)
    return hashlib.sha256(data).digest()


def pack_windows(owner: str, group: str, grants: Iterable[tuple[Account, Access]], digest: bytes) -> bytes:
    """The value of WINDOWS_XATTR. All that is created in the directory inherits the grants.

    owner, group: SIDs. digest: the result of `hash_posix`.
    """
    highest = {account.sid: access for account, access in sorted(grants, key=lambda each: each[1])}
    aces = [pack_ace(sid, access, _INHERIT) for sid, access in reversed(highest.items())]
    aces.append(pack_ace(_CREATOR_OWNER, Access.FULL, _INHERIT_ONLY))
    dacl = struct.pack("<HHI", 2, 8 + sum(map(len, aces)), len(aces)) + b"".join(aces)
    # Version 4, with SHA-256. Its other hash is for file systems without POSIX ACLs, and stays empty.
    head = struct.pack("<HHIIH64s10sQ64s", 4, 4, *_POINTERS, 1, b"", b"posix_acl", 0, digest)
    sids = [pack_sid(owner), pack_sid(group)]
    # Samba counts the offsets from the start of the whole value.
    at = len(head) + 20
    descriptor = struct.pack("<HHIIII", 1, _CONTROL, at, at + len(sids[0]), 0, at + sum(map(len, sids)))
    return b"".join([head, descriptor, *sids, dacl])


def is_set_by_samba(value: bytes) -> bool:
    """Whether a value of WINDOWS_XATTR has the hash that `pack_windows` leaves empty."""
    return any(value[struct.calcsize("<HHIIH") :][:64])


def pack_ace(sid: str, access: Access, flags: int) -> bytes:
    """An entry that allows."""
    trustee = pack_sid(sid)
    return struct.pack("<BBHI", 0, flags, 8 + len(trustee), access) + trustee


def pack_sid(sid: str) -> bytes:
    revision, authority, *parts = map(int, sid.split("-")[1:])
    return bytes([revision, len(parts)]) + authority.to_bytes(6) + struct.pack(f"<{len(parts)}I", *parts)
