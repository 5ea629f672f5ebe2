# SPDX-License-Identifier: GPL-3.0-or-later
"""Passes one account's access down a directory tree, in the POSIX ACLs and the Windows ACLs.

Users go on renaming files meanwhile, so each file is opened relative to its directory, and never through a
link. The change of a file is idempotent, also after a crash between its attributes.
"""

from __future__ import annotations

import errno
import stat
from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass, replace
from enum import StrEnum
from typing import Final, NamedTuple

from ctdbpy.services.storage import acls
from ctdbpy.services.storage.acls import ACCESS_XATTR, DEFAULT_XATTR, WINDOWS_XATTR, Access, Account, Trustee
from ctdbpy.services.storage.closed_files import FileRights, is_closed
from ctdbpy.services.storage.shared_directory import MARKER_PREFIX, OpenDirectory, Status
from ctdbpy.services.storage.windows_acl import WindowsAcl

#: Each level keeps a descriptor open.
_DEPTH_MAX: Final = 256

#: The names from the top to a file.
Place = tuple[str, ...]
#: A grant names so many files for each reason to leave one alone.
NAMED_MAX: Final = 20


class Result(StrEnum):
    """KEPT and FAILED come with a reason. Nothing below such a directory is changed."""

    CHANGED = "changed"
    UNCHANGED = "unchanged"
    KEPT = "kept"
    FAILED = "failed"


@dataclass(frozen=True, slots=True)
class TreeChange:
    """access: None revokes it. spared: directories to leave alone.

    aliases: the account as Samba also stores it: a local user has a second SID, and with winbind an id is
    both a user and a group. create_mask, directory_mask: the bits that smbd allows a new file or folder.
    """

    account: Account
    access: Access | None
    aliases: Sequence[Account] = ()
    spared: Collection[Place] = ()
    create_mask: int = 0o777
    directory_mask: int = 0o777

    def walk(self, top: OpenDirectory, after: Place | None = None) -> Iterator[tuple[Place, Result, str]]:
        """Change the files in the order of their places, and yield each. after: where to go on."""
        for each in self._visit(top, (), after or (), _Top(top.status().st_dev, top.mount_id()), None):
            if after is None or each[0] > after:
                yield each

    def _visit(
        self, file: OpenDirectory, place: Place, after: Place, top: _Top, parent: FileRights | None
    ) -> Iterator[tuple[Place, Result, str]]:
        status = file.status()
        # On overlayfs, a plain file has the device of its layer, and only directories have that of the mount.
        if status.st_dev != top.device and (stat.S_ISDIR(status.st_mode) or file.mount_id() != top.mount_id):
            result, reason = Result.KEPT, "it is another file system"
        else:
            result, reason = self._change(file, status, place, parent)
        yield place, result, reason
        if reason or not stat.S_ISDIR(status.st_mode):
            return
        status = file.status()
        rights = _rights(status, _read_attributes(file, status))
        for below in ((*place, name) for name in sorted(file.names())):
            if self.access and below[-1].startswith(MARKER_PREFIX):
                continue  # The nodes' own probes are not for users.
            if below >= after[: len(below)]:
                try:
                    with file.child(below[-1]) as child:
                        yield from self._visit(child, below, after, top, rights)
                except OSError as error:
                    if error.errno not in (errno.ENOENT, errno.ELOOP):  # It was replaced meanwhile.
                        yield below, Result.FAILED, str(error.strerror)

    def _change(
        self, file: OpenDirectory, status: Status, place: Place, parent: FileRights | None
    ) -> tuple[Result, str]:
        if place in self.spared:
            return Result.KEPT, "it belongs to another share"
        if len(place) > _DEPTH_MAX:
            return Result.FAILED, f"it is more than {_DEPTH_MAX} levels deep"
        if self.access and not stat.S_ISDIR(status.st_mode) and status.st_nlink > 1:
            return Result.KEPT, "it has a hard link, which may lie outside the share"
        old = _read_attributes(file, status)
        try:
            new = self._attributes(old, status, parent)
        except _Kept as kept:
            return Result.KEPT, str(kept)
        except ValueError as error:
            return Result.FAILED, f"cannot change its Windows ACL: {error}"
        changed = [name for name in old if new[name] != old[name]]
        for name in changed:
            file.set_attribute(name, new[name])
        return Result.CHANGED if changed else Result.UNCHANGED, ""

    def _attributes(
        self, old: dict[str, bytes], status: Status, parent: FileRights | None
    ) -> dict[str, bytes]:
        """The new values. Raises _Kept and ValueError."""
        is_top = parent is None
        sid, mode, is_directory = self.account.sid, status.st_mode, stat.S_ISDIR(status.st_mode)
        access, default = (acls.unpack_posix(old.get(name, b"")) for name in (ACCESS_XATTR, DEFAULT_XATTR))
        before = acls.hash_posix(access, default, status.st_uid, status.st_gid, mode)
        windows = WindowsAcl(old[WINDOWS_XATTR]) if old[WINDOWS_XATTR] else None
        names = (self.account, *self.aliases)
        if self.access is None:
            for each in names:
                if windows:
                    windows.revoke(each.sid)
                access, default = (
                    e if acls.denies(e, each) else acls.with_entry(e, each, None) for e in (access, default)
                )
        else:
            if any(windows.denies(e.sid) if windows else acls.denies(access, e) for e in names):
                raise _Kept("it has a Deny for this name")
            if windows and windows.is_protected and not is_top:
                raise _Kept("its inheritance is disabled")
            if windows:
                windows.grant(sid, self.access, is_directory=is_directory, is_top=is_top)
            may_write = self.access != Access.READ or any(
                windows and windows.lets_write(e.sid) for e in names
            )
            bits = 4 | 2 * may_write | bool(is_directory or windows or mode & stat.S_IXUSR)
            if is_directory:
                default = acls.with_entry(default or acls.first_default(access), self.account, bits)
            access = acls.with_entry(access, self.account, bits)
        after = acls.hash_posix(access, default, status.st_uid, status.st_gid, acls.mode_with(mode, access))
        is_current = windows and (not windows.has_hash or windows.digest in (before, after))
        if parent and self._would_open(_rights(status, old), parent, windows if is_current else None):
            raise _Kept("it is closed to some users of its folder")
        if windows and windows.digest in (before, after):
            windows.digest = after
        elif windows and windows.has_hash and after != before and (windows.denies() or not windows.digest):
            # Usually a chmod has ended such an ACL. But smbd may still accept it by its other hash.
            raise ValueError("it may get lost; change the permissions in Explorer")
        return {
            WINDOWS_XATTR: windows.pack() if windows else b"",
            ACCESS_XATTR: acls.pack_posix(access),
            DEFAULT_XATTR: acls.pack_posix(default) if default else b"",
        }

    def _would_open(self, file: FileRights, parent: FileRights, windows: WindowsAcl | None) -> bool:
        """Whether the account would gain a right on a closed file. windows: its ACL, if smbd goes by that."""
        if self.access is None:
            return False
        if windows and (windows.has_inherited_entries or not windows.has_hash):
            return False  # Windows closes a file by disabling its inheritance.
        grantee = [Trustee(each.is_group, each.id) for each in (self.account, *self.aliases)]
        wanted = acls.READ
        if self.access != Access.READ:
            wanted |= acls.WRITE
        if file.is_directory:
            wanted |= acls.EXECUTE
        if any(file.access.named.get(each, 0) & wanted == wanted for each in grantee):
            return False  # A writer who becomes a reader has to become one here, too.
        creation_mask = self.directory_mask if file.is_directory else self.create_mask
        return is_closed(replace(file, has_windows_acl=bool(windows)), parent, grantee, creation_mask)


class _Top(NamedTuple):
    device: int
    mount_id: int


def _read_attributes(file: OpenDirectory, status: Status) -> dict[str, bytes]:
    """A file's ACLs, in the order in which they are written."""
    # The Windows ACL is written first, with the hash of what follows. So a repeat finds it valid.
    found = {WINDOWS_XATTR: file.attribute(WINDOWS_XATTR), ACCESS_XATTR: file.attribute(ACCESS_XATTR)}
    if not found[ACCESS_XATTR]:
        found[ACCESS_XATTR] = acls.pack_posix(acls.posix_entries(status.st_mode, ()))
    if stat.S_ISDIR(status.st_mode):
        found[DEFAULT_XATTR] = file.attribute(DEFAULT_XATTR)
    return found


def _rights(status: Status, attributes: dict[str, bytes]) -> FileRights:
    access = acls.effective_rights(acls.unpack_posix(attributes[ACCESS_XATTR]))
    default = None
    if entries := acls.unpack_posix(attributes.get(DEFAULT_XATTR, b"")):
        default = acls.effective_rights(entries)
    return FileRights(status.st_uid, status.st_gid, status.st_mode, access, default)


class _Kept(Exception):
    """The file keeps its permissions, for this reason."""
