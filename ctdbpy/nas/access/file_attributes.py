# SPDX-License-Identifier: GPL-3.0-or-later
"""Reads and writes the `Permissions` of one open file. Functions raise OSError.

Source: Samba's librpc/idl/xattr.idl, for the DOS attributes.
"""

from __future__ import annotations

import stat
import struct
from contextlib import ExitStack, suppress
from functools import lru_cache
from typing import Final

from ctdbpy.nas.access.model import windows_acl
from ctdbpy.nas.access.model.permissions import GrantNotes, Permissions, VerdictNote
from ctdbpy.servers.storage import acls
from ctdbpy.servers.storage.acls import ACCESS_XATTR, DEFAULT_XATTR, WINDOWS_XATTR, PosixEntry, Trustee
from ctdbpy.servers.storage.shared_directory import OpenDirectory, Status

#: Has the `GrantNotes`. Only root can write to this namespace, and clients do not see it.
NOTES_XATTR: Final = "security.ctdbpy.grants"
VERDICT_XATTR: Final = "security.ctdbpy.closed"
DOS_XATTR: Final = "user.DOSATTRIB"

_NFS4_XATTRS: Final = frozenset({"system.nfs4_acl", "system.nfs4_acl_xdr", "system.richacl"})
#: The plain fields. Each trustee follows with a flag: it is one of `included`, else of `carried_over`.
_NOTES, _TRUSTEE = struct.Struct("<???BI"), struct.Struct("<??I")
#: The flag in second place says whether a trustee follows.
_VERDICT: Final = struct.Struct("<???I8s8s")
_NO_NOTES: Final = GrantNotes()
_DOS_READ_ONLY: Final = 0x1
#: The size of DOS_XATTR, which shares its room with the ACLs.
_DOS_BYTES: Final = 32


def read(file: OpenDirectory, status: Status) -> Permissions:
    is_directory = stat.S_ISDIR(status.st_mode)
    # Each call is a round trip on a cluster file system, and most files have few attributes.
    names = file.attribute_names()

    def listed(name: str) -> bytes:
        return file.attribute(name) if name in names else b""

    return Permissions(
        status.st_uid,
        status.st_gid,
        status.st_mode,
        access=_unpack_access(file.attribute(ACCESS_XATTR), status.st_mode),
        default=tuple(acls.unpack_posix(file.attribute(DEFAULT_XATTR))) if is_directory else (),
        windows=windows_acl.without_time(file.attribute(WINDOWS_XATTR)),
        is_read_only=not is_directory and bool(_unpack_dos_attributes(listed(DOS_XATTR)) & _DOS_READ_ONLY),
        is_immutable=file.is_immutable(),
        has_nfs4_acl=not _NFS4_XATTRS.isdisjoint(names),
        notes=_unpack_notes(listed(NOTES_XATTR)),
        verdict=_unpack_verdict(listed(VERDICT_XATTR)),
    )


def write(file: OpenDirectory, before: Permissions, after: Permissions) -> None:
    """Store the attributes that differ. If one is refused, the file gets the others back."""
    old, new = _pack(before), _pack(after)
    # The order lets a repeat finish the work after a crash. The Windows ACL has the hash of the result. A
    # longer default ACL is computed from the old access ACL, and a shorter access ACL from the old default.
    names = [WINDOWS_XATTR, DEFAULT_XATTR, ACCESS_XATTR]
    if len(after.default) < len(before.default):
        names = [WINDOWS_XATTR, ACCESS_XATTR, DEFAULT_XATTR]
    with ExitStack() as rollback:
        # A note is there for as long as the state that it explains.
        notes = GrantNotes._make(new or old for old, new in zip(before.notes, after.notes, strict=True))
        _store_notes(file, before.notes, notes)
        rollback.callback(_store_notes, file, notes, before.notes)
        for name in names:
            if new[name] != old[name]:
                _store(file, name, new[name])
                rollback.callback(_store, file, name, old[name])
        rollback.pop_all()
    _store_notes(file, notes, after.notes)


def write_verdict(file: OpenDirectory, note: VerdictNote | None) -> None:
    """None removes the note."""
    value = b""
    if note is not None:
        trustee = note.closed_to or Trustee(is_group=False, id=0)
        value = _VERDICT.pack(note.is_closed, note.closed_to is not None, *trustee, note.before, note.after)
    _store(file, VERDICT_XATTR, value)


def try_out(scratch: OpenDirectory, permissions: Permissions) -> None:
    """Give a new directory attributes that take as much room as those of a file with these permissions."""
    if scratch.attribute(DEFAULT_XATTR):
        scratch.remove_attribute(DEFAULT_XATTR)
    with suppress(OSError):
        scratch.set_attribute(DOS_XATTR, bytes(_DOS_BYTES))
    _store_notes(scratch, _NO_NOTES, permissions.notes)
    # Without any bits, no user can put a file into it meanwhile.
    closed = permissions.with_access(tuple((tag, 0, number) for tag, _, number in permissions.access))
    for name, value in _pack(closed).items():
        if value:
            scratch.set_attribute(name, value)


def _store(file: OpenDirectory, name: str, value: bytes) -> None:
    if value:
        file.set_attribute(name, value)
    else:
        file.remove_attribute(name)


def _store_notes(file: OpenDirectory, old: GrantNotes, new: GrantNotes) -> None:
    # Without its notes a file only stays narrower than it could be. That must not hold up a revoke.
    if new != old:
        with suppress(OSError):
            _store(file, NOTES_XATTR, _pack_notes(new))


@lru_cache(maxsize=256)
def _pack(permissions: Permissions) -> dict[str, bytes]:
    return {
        ACCESS_XATTR: acls.pack_posix(permissions.access),
        DEFAULT_XATTR: acls.pack_posix(permissions.default) if permissions.default else b"",
        WINDOWS_XATTR: permissions.windows,
    }


@lru_cache(maxsize=256)
def _unpack_access(value: bytes, mode: int) -> tuple[PosixEntry, ...]:
    return tuple(acls.unpack_posix(value) or acls.posix_entries(mode, ()))


def _pack_notes(notes: GrantNotes) -> bytes:
    if notes == _NO_NOTES:
        return b""
    parts = [_NOTES.pack(*notes[:-2])]
    parts += [_TRUSTEE.pack(False, *each) for each in sorted(notes.carried_over)]
    parts += [_TRUSTEE.pack(True, *each) for each in sorted(notes.included)]
    return b"".join(parts)


@lru_cache(maxsize=256)
def _unpack_notes(value: bytes) -> GrantNotes:
    try:
        fields = _NOTES.unpack_from(value)
        rows = list(_TRUSTEE.iter_unpack(value[_NOTES.size :]))
    except struct.error:
        return _NO_NOTES
    carried_over = frozenset(Trustee(*row) for is_included, *row in rows if not is_included)
    included = frozenset(Trustee(*row) for is_included, *row in rows if is_included)
    return GrantNotes._make((*fields, carried_over, included))


def _unpack_verdict(value: bytes) -> VerdictNote | None:
    if len(value) != _VERDICT.size:
        return None
    is_closed, has_trustee, is_group, number, before, after = _VERDICT.unpack(value)
    return VerdictNote(is_closed, Trustee(is_group, number) if has_trustee else None, before, after)


def _unpack_dos_attributes(value: bytes) -> int:
    """0 for a damaged value, as in smbd. Old releases of Samba have stored only the text at its start."""
    text, _, rest = value.partition(b"\0")
    try:
        if not rest:
            return int(text or b"0", 16)
        at = len(text) + 2 & ~1
        (version,) = struct.unpack_from("<H", value, at)
        at = at + 4 + 3 & ~3
        return int(struct.unpack_from("<I", value, at if version == 1 else at + 4)[0])
    except (ValueError, struct.error):
        return 0
