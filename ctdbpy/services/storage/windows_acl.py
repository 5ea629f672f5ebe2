# SPDX-License-Identifier: GPL-3.0-or-later
"""Changes the entries of a Windows ACL that Samba has stored. This module does no I/O.

Source: [MS-DTYP] 2.4, and Samba's librpc/idl/xattr.idl and source3/modules/vfs_acl_common.c.
"""

from __future__ import annotations

import struct
from typing import Final, NamedTuple

from ctdbpy.services.storage.acls import Access, pack_ace, pack_sid

_ALLOW, _DENY = 0, 1
_PASSED_ON, _INHERIT_ONLY, _INHERITED = 0x3, 0x8, 0x10
_AUTO_INHERITED, _PROTECTED = 0x400, 0x1000
_WRITE_DATA: Final = 0x2
#: Versions 3 and 4 have a hash of the Windows form of the POSIX ACL here.
_FIRST_HASH: Final = slice(14, 78)
#: By version: where the security descriptor begins.
_DESCRIPTORS: Final = {1: 8, 2: 28, 3: 80}


class _Ace(NamedTuple):
    kind: int
    flags: int
    mask: int
    sid: bytes
    packed: bytes


def _ace(packed: bytes) -> _Ace:
    kind, flags, mask = struct.unpack_from("<BBxxI", packed)
    return _Ace(kind, flags, mask, packed[8:], packed)


class WindowsAcl:
    """A value of WINDOWS_XATTR. All but the changed entries keeps its bytes.

    digest: its `hash_posix`, or None before version 4. smbd ignores the ACL if none of its hashes fits.
    """

    def __init__(self, value: bytes) -> None:
        """Raises ValueError."""
        try:
            (version,) = struct.unpack_from("<H", value)
            # After a text come a time and the second hash.
            at = (value.index(0, _FIRST_HASH.stop) + 4 & ~3) + 72 if version == 4 else _DESCRIPTORS[version]
            self._control, *others, dacl = struct.unpack_from("<xxHIIII", value, at)
            if 0 < dacl < max(others):
                raise ValueError("its parts are in an unknown order")
            self._revision, count = struct.unpack_from("<HxxI", value, dacl) if dacl else (0, 0)
            self._aces: list[_Ace] = []
            position = dacl + 8
            for _ in range(count):
                (size,) = struct.unpack_from("<xxH", value, position)
                self._aces.append(_ace(value[position : position + size]))
                position += size
        except (struct.error, KeyError):
            raise ValueError("it is damaged, or of an unknown version") from None
        self._head, self._has_dacl = value[: dacl or None], bool(dacl)
        self._digest_at = slice(at - 64, at - 32)
        self.digest = value[self._digest_at] if version == 4 else None
        #: False with `acl_xattr:ignore system acls`, for example. Then smbd always goes by this ACL.
        self.has_hash = version == 4 or (version == 3 and any(value[_FIRST_HASH]))

    @property
    def is_protected(self) -> bool:
        """Whether its inheritance is disabled."""
        return bool(self._control & _PROTECTED)

    @property
    def has_inherited_entries(self) -> bool:
        return any(each.flags & _INHERITED for each in self._aces)

    def denies(self, sid: str = "") -> bool:
        """Whether it has a Deny for this account, or by default for any."""
        return any(each.kind == _DENY and (not sid or each.sid == pack_sid(sid)) for each in self._aces)

    def lets_write(self, sid: str) -> bool:
        return any(each.mask & _WRITE_DATA and not each.flags & _INHERIT_ONLY for each in self._allows(sid))

    def grant(self, sid: str, access: Access, *, is_directory: bool, is_top: bool) -> None:
        """Add the entry that the top directory has or passes on, in place of an earlier one of that kind."""
        is_inherited = not is_top and bool(self._control & _AUTO_INHERITED)
        new = _ace(pack_ace(sid, access, _PASSED_ON * is_directory | _INHERITED * is_inherited))
        if new in self._aces:
            return
        old = [
            e for e in self._allows(sid) if e.flags == new.flags and e.mask in (Access.READ, Access.MODIFY)
        ]
        self._aces = [each for each in self._aces if each not in old]
        # Windows wants a file's own entries before the inherited ones.
        inherited = (index for index, each in enumerate(self._aces) if each.flags & _INHERITED)
        self._aces.insert(len(self._aces) if is_inherited else next(inherited, len(self._aces)), new)

    def revoke(self, sid: str) -> None:
        """Remove all that it allows this account."""
        old = self._allows(sid)
        self._aces = [each for each in self._aces if each not in old]

    def pack(self) -> bytes:
        head, body = bytearray(self._head), b"".join(each.packed for each in self._aces)
        if self.digest:
            head[self._digest_at] = self.digest
        # Without a DACL, everybody may do everything.
        dacl = struct.pack("<HHI", self._revision, 8 + len(body), len(self._aces)) + body
        return bytes(head) + dacl * self._has_dacl

    def _allows(self, sid: str) -> list[_Ace]:
        return [each for each in self._aces if (each.kind, each.sid) == (_ALLOW, pack_sid(sid))]
