# SPDX-License-Identifier: GPL-3.0-or-later
"""Reads and changes a Windows ACL that Samba has stored.

Source: [MS-DTYP] 2.4, and Samba's librpc/idl/xattr.idl and source3/modules/vfs_acl_common.c.
"""

from __future__ import annotations

import struct
from collections.abc import Collection, Iterable
from typing import Final, NamedTuple, Self

from ctdbpy.servers.storage import acls
from ctdbpy.servers.storage.acls import Access, Trustee

ALLOW, DENY = 0, 1
OBJECT_INHERIT, CONTAINER_INHERIT, NO_PROPAGATE, INHERIT_ONLY, INHERITED = 0x1, 0x2, 0x4, 0x8, 0x10
PASSED_ON: Final = OBJECT_INHERIT | CONTAINER_INHERIT
#: On a folder, these list it and add a file.
READ_DATA, WRITE_DATA = 0x1, 0x2
DELETE, DELETE_CHILD = 0x10000, 0x40
EVERYONE, CREATOR_OWNER, CREATOR_GROUP, OWNER_RIGHTS = "S-1-1-0", "S-1-3-0", "S-1-3-1", "S-1-3-4"

_AUTO_INHERITED, _PROTECTED = 0x400, 0x1000
#: Versions 3 and 4 have a hash of the Windows form of the POSIX ACL here.
_FIRST_HASH: Final = slice(14, 78)
#: By version: where the security descriptor begins.
_DESCRIPTORS: Final = {1: 8, 2: 28, 3: 80}
#: By POSIX bit: the rights that smbd shows for it, and the rights for which smbd sets it.
_SHOWN: Final = {acls.READ: 0x120089, acls.WRITE: 0x120116, acls.EXECUTE: 0x1200A0}
_MAPPED: Final = {acls.READ: 0x90000009, acls.WRITE: 0x50000016, acls.EXECUTE: 0x30000020}
_ACL_BYTES_MAX: Final = 0xFFFF


class Ace(NamedTuple):
    """An entry. opaque: in place of the SID, the rest of an entry that neither allows nor denies."""

    kind: int
    flags: int
    mask: int
    sid: str
    opaque: bytes = b""

    @classmethod
    def of_bits(cls, sid: str, bits: int, flags: int = 0) -> Self:
        """The entry that smbd shows for POSIX bits."""
        mask = 0
        for bit, rights in _SHOWN.items():
            if bits & bit:
                mask |= rights
        return cls(ALLOW, flags, mask, sid)

    @property
    def bits(self) -> int:
        """The POSIX bits that smbd stores for it."""
        return sum(bit for bit, rights in _MAPPED.items() if self.mask & rights)

    def pack(self) -> bytes:
        rest = acls.pack_sid(self.sid) if self.sid else self.opaque
        return struct.pack("<BBHI", self.kind, self.flags, 8 + len(rest), self.mask) + rest


class WindowsAcl:
    """A value of WINDOWS_XATTR. All but the changed entries keeps its bytes.

    Attributes:
        digest: Its `hash_posix`, or None before version 4. smbd ignores the ACL if none of its hashes fits.
        has_dacl: Without a DACL, everybody may do everything.
        has_mapped_hash: It has a hash of the Windows form of the POSIX ACL, which only smbd can compute.
    """

    def __init__(self, value: bytes) -> None:
        """Raises ValueError."""
        try:
            (version,) = struct.unpack_from("<H", value)
            # After a text come a time and the second hash.
            at = (value.index(0, _FIRST_HASH.stop) + 4 & ~3) + 72 if version == 4 else _DESCRIPTORS[version]
            self._control, owner, group, sacl, dacl = struct.unpack_from("<xxHIIII", value, at)
            if 0 < dacl < max(owner, group, sacl):
                raise ValueError("its parts are in an unknown order")
            self.owner = _unpack_sid(value[owner:]) if owner else ""
            self.group = _unpack_sid(value[group:]) if group else ""
            self._revision, count = struct.unpack_from("<HxxI", value, dacl) if dacl else (0, 0)
            self.aces: list[Ace] = []
            position = dacl + 8
            for _ in range(count):
                (size,) = struct.unpack_from("<xxH", value, position)
                self.aces.append(_unpack_ace(value[position : position + size]))
                position += size
        except (struct.error, KeyError):
            raise ValueError("it is damaged, or of an unknown version") from None
        self._head = value[: dacl or None]
        self._control_at = at + 2
        self._digest_at = slice(at - 64, at - 32)
        self.version: int = version
        self.has_dacl = bool(dacl)
        self.digest = value[self._digest_at] if version == 4 else None
        self.has_mapped_hash = version >= 3 and any(value[_FIRST_HASH])

    @classmethod
    def of_entries(cls, owner: str, group: str, aces: Iterable[Ace], digest: bytes = bytes(32)) -> Self:
        """A new ACL, whose inheritance is enabled."""
        acl = cls(acls.pack_windows(owner, group, (), digest))
        acl.aces = list(aces)
        acl._control &= ~_PROTECTED
        return acl

    @property
    def has_hash(self) -> bool:
        """False with `acl_xattr:ignore system acls`, for example."""
        return self.digest is not None or self.has_mapped_hash

    @property
    def is_protected(self) -> bool:
        """Whether its inheritance is disabled."""
        return bool(self._control & _PROTECTED)

    @property
    def has_inherited_entries(self) -> bool:
        return any(each.flags & INHERITED for each in self.aces)

    @property
    def passed_on(self) -> int:
        """The flags of PASSED_ON that any entry has. What inherits no entry gets no Windows ACL."""
        flags = 0
        for each in self.aces:
            flags |= each.flags & PASSED_ON
        return flags

    def denies(self, sid: str = "") -> bool:
        """Whether it has a Deny for this account, or by default for any."""
        return any(each.kind == DENY and sid in ("", each.sid) for each in self.aces)

    def deciding_entry(self, sids: Collection[str], right: int) -> Ace | None:
        """The first entry that allows or denies one right to a token."""
        for each in self.aces:
            applies = each.sid in sids or (each.sid == OWNER_RIGHTS and self.owner in sids)
            if applies and each.mask & right and not each.flags & INHERIT_ONLY:
                return each
        return None

    def grant(self, sid: str, access: Access, *, passed_on: int, is_top: bool) -> None:
        """Add the entry that the top directory has or passes on, in place of an earlier one of that kind.

        passed_on: its flags for inheritance.
        """
        is_inherited = not is_top and bool(self._control & _AUTO_INHERITED)
        new = Ace(ALLOW, passed_on | INHERITED * is_inherited, access, sid)
        if new in self.aces:
            return
        old = (new._replace(mask=Access.READ), new._replace(mask=Access.MODIFY))
        self.aces = [each for each in self.aces if each not in old]
        # Windows wants a file's own entries before the inherited ones.
        inherited = (index for index, each in enumerate(self.aces) if each.flags & INHERITED)
        self.aces.insert(len(self.aces) if is_inherited else next(inherited, len(self.aces)), new)

    def limit_to_reading(self, sid: str, *, is_owner: bool) -> None:
        """Take all other rights from an account. An owner keeps the Full control of a file's creator."""
        for index, each in enumerate(self.aces):
            is_creators = is_owner and each.mask == Access.FULL and not each.flags & PASSED_ON
            if (each.kind, each.sid) == (ALLOW, sid) and not is_creators:
                self.aces[index] = each._replace(mask=each.mask & Access.READ)

    def revoke(self, sid: str) -> None:
        """Remove all that it allows this account."""
        passed_on = self.passed_on
        self.aces = [each for each in self.aces if (each.kind, each.sid) != (ALLOW, sid)]
        if self.passed_on != passed_on:
            # Otherwise new files would get the share's masks, which may admit everybody.
            self.aces.append(Ace(ALLOW, passed_on | INHERIT_ONLY, 0, CREATOR_OWNER))

    def pack(self) -> bytes:
        """Raises ValueError."""
        head = bytearray(self._head)
        struct.pack_into("<H", head, self._control_at, self._control)
        if self.digest:
            head[self._digest_at] = self.digest
        if not self.has_dacl:
            return bytes(head)
        body = b"".join(each.pack() for each in self.aces)
        if 8 + len(body) > _ACL_BYTES_MAX:
            raise ValueError("it has too many entries")
        return bytes(head) + struct.pack("<HHI", self._revision, 8 + len(body), len(self.aces)) + body


def without_time(value: bytes) -> bytes:
    """A value of WINDOWS_XATTR without the time of its last change, which smbd never reads."""
    end_of_text = value.find(0, _FIRST_HASH.stop)
    if not value.startswith(b"\4\0") or end_of_text < 0:
        return value
    at = end_of_text + 4 & ~3
    return value[:at] + bytes(8) + value[at + 8 :]


def unix_sid(trustee: Trustee) -> str:
    """The SID that smbd derives from an id. Each token has those of its user and its groups."""
    return f"S-1-22-{2 if trustee.is_group else 1}-{trustee.id}"


def unix_trustee(sid: str) -> Trustee | None:
    """The reverse of `unix_sid`."""
    domain, _, number = sid.rpartition("-")
    if domain in ("S-1-22-1", "S-1-22-2"):
        return Trustee(domain == "S-1-22-2", int(number))
    return None


def _unpack_ace(packed: bytes) -> Ace:
    kind, flags, mask = struct.unpack_from("<BBxxI", packed)
    if kind in (ALLOW, DENY):
        return Ace(kind, flags, mask, _unpack_sid(packed[8:]))
    return Ace(kind, flags, mask, "", packed[8:])


def _unpack_sid(packed: bytes) -> str:
    revision, count, authority = struct.unpack_from("<BB6s", packed)
    parts = struct.unpack_from(f"<{count}I", packed, 8)
    return "-".join(map(str, ("S", revision, int.from_bytes(authority), *parts)))
