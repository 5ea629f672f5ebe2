# SPDX-License-Identifier: GPL-3.0-or-later
"""What a share needs of its file system: checks before a change, and the permissions of its root.

Functions raise ServiceError.
"""

from __future__ import annotations

import os
import stat
import tempfile
from collections.abc import Callable, Iterable
from contextlib import suppress
from dataclasses import dataclass, field
from itertools import islice
from typing import Final

from ctdbpy.config.schema.storage import CEPHFS, GLUSTERFS
from ctdbpy.errors import ServiceError
from ctdbpy.nas.core.steps import Permissions
from ctdbpy.nas.entries import Share
from ctdbpy.servers.smb import accounts
from ctdbpy.servers.storage import acls, locations, quotas, shared_directory, snapshots
from ctdbpy.servers.storage.acls import Access, Account
from ctdbpy.servers.storage.shared_directory import OpenDirectory

_ACL_OPTIONS: Final = {CEPHFS: "'ceph.client_acl_type=posix_acl'", GLUSTERFS: "'acl'"}
#: Users create their own home there. They can list it, which smbd needs for the snapshots.
_HOMES_MODE: Final = 0o1777
_ACL_XATTRS: Final = (acls.ACCESS_XATTR, acls.DEFAULT_XATTR, acls.WINDOWS_XATTR)
#: So many names near the top of a tree are searched for a Windows ACL.
_NAMES_MAX: Final = 100


@dataclass(slots=True)
class Probes:
    """Tries what shares need in a scratch directory, once for each file system."""

    _results: dict[tuple[str, int], str] = field(default_factory=dict)
    _open_snapshots: dict[str, bool] = field(default_factory=dict)

    def has_open_snapshots(self, path: str) -> bool:
        """See `snapshots.are_open_to_users`."""
        top = shared_directory.mount_of(path).mount_point
        if top not in self._open_snapshots:
            self._open_snapshots[top] = snapshots.are_open_to_users(path)
        return self._open_snapshots[top]

    def why_unsupported(self, need: str, path: str) -> str:
        """Why the file system of a path lacks one of `Share.storage_needs`, or ""."""
        nearest = shared_directory.nearest_existing(path)
        if os.statvfs(nearest).f_flag & os.ST_RDONLY and need in ("acls", "streams"):
            return ""
        key = (need, nearest.stat().st_dev)
        if key not in self._results:
            self._results[key] = ""
            try:
                with tempfile.TemporaryDirectory(
                    prefix=shared_directory.MARKER_PREFIX, dir=nearest
                ) as scratch:
                    _PROBES[need](path, scratch)
            except (ServiceError, OSError) as error:
                self._results[key] = str(error)
        return self._results[key]


def has_windows_acls(paths: Iterable[str], attribute: Callable[[str, str], bytes]) -> bool:
    """Whether Samba has stored one for a directory, or for something near its top. paths: level by level."""
    for each in islice(paths, _NAMES_MAX):
        with suppress(OSError):
            if attribute(each, acls.WINDOWS_XATTR):
                return True
    return False


def read_permissions(directory: OpenDirectory) -> Permissions:
    """The owner, mode and ACLs of a directory. Raises OSError."""
    status = directory.status()
    found = {name: value.hex() for name in _ACL_XATTRS if (value := directory.attribute(name))}
    return Permissions(uid=status.st_uid, gid=status.st_gid, mode=stat.S_IMODE(status.st_mode), acls=found)


def restore_permissions(directory: OpenDirectory, before: Permissions) -> None:
    """Give a directory the result of `read_permissions` back. Raises OSError, too."""
    now = read_permissions(directory)
    if now == before:
        return
    for name in _ACL_XATTRS:
        if name in before["acls"]:
            directory.set_attribute(name, bytes.fromhex(before["acls"][name]))
        elif name in now["acls"]:
            directory.remove_attribute(name)
    directory.chown(before["uid"], before["gid"])
    directory.chmod(before["mode"])


def prepare_homes(directory: OpenDirectory) -> None:
    """Let users create their homes in it."""
    directory.chmod(stat.S_IMODE(directory.status().st_mode) | _HOMES_MODE)


def grant(directory: OpenDirectory, share: Share, uid: int, gid: int) -> None:
    """Give a share's directory all its permissions. One that has files stays as it is.

    uid, gid: its owner and group, or -1.
    """
    grants = [(accounts.find(name), Access.READ) for name in share.read]
    grants += [(accounts.find(name), Access.MODIFY) for name in share.write]
    if share.admins:
        grants.append((accounts.domain_admins(), Access.FULL))
    mode = 0o700 if gid == -1 else 0o2770
    entries = acls.posix_entries(mode, grants)
    if directory.has_files():
        return
    directory.chown(uid, gid)
    directory.chmod(mode)
    for name in (acls.ACCESS_XATTR, acls.DEFAULT_XATTR):
        directory.set_attribute(name, acls.pack_posix(entries))

    # The Windows ACL counts only while its hash fits the owner, the mode and the POSIX ACL.
    status = directory.status()
    owner = accounts.by_id(status.st_uid, is_group=False)
    group = accounts.by_id(status.st_gid, is_group=True)
    if status.st_uid != 0:
        grants.append((owner, Access.FULL))
    if gid != -1:
        grants.append((group, Access.MODIFY))
    digest = acls.hash_posix(entries, entries, status.st_uid, status.st_gid, status.st_mode)
    owner_sid = share.admins if share.admins and status.st_uid == 0 else owner.sid
    directory.set_attribute(acls.WINDOWS_XATTR, acls.pack_windows(owner_sid, group.sid, grants, digest))


def admit_admins(directory: OpenDirectory) -> None:
    """Let Domain Admins change the permissions of a directory that was there before, unless it has an ACL."""
    if not directory.attribute(acls.ACCESS_XATTR):
        entries = acls.posix_entries(directory.status().st_mode, [(accounts.domain_admins(), Access.FULL)])
        directory.set_attribute(acls.ACCESS_XATTR, acls.pack_posix(entries))


def _require_streams(_path: str, scratch: str) -> None:
    """Try the kind of attribute in which streams_xattr keeps a stream."""
    reason = _try_xattr(scratch, "user.DosStream.probe:$DATA", b"\0")
    if reason:
        raise ServiceError(
            f"its file system stores no extended attributes ({reason}), so it cannot keep streams or Windows "
            "ACLs; share it with --no-acls, and not for macOS"
        )


def _require_acls(path: str, scratch: str) -> None:
    """Try both attributes that acl_xattr needs: the POSIX ACL, and the Windows ACL beside it."""
    entries = acls.posix_entries(0o700, [(Account(is_group=True, id=1, sid=""), Access.READ)])
    reason = _try_xattr(scratch, acls.DEFAULT_XATTR, acls.pack_posix(entries))
    if reason:
        option = _ACL_OPTIONS.get(locations.kind_of(path), "that turns them on")
        raise ServiceError(
            f"its file system stores no POSIX ACLs ({reason}), which Windows ACLs need; "
            f"mount it with the option {option}, or share it with --no-acls"
        )
    reason = _try_xattr(scratch, acls.WINDOWS_XATTR, b"\0")
    if reason:
        raise ServiceError(f"cannot store the attribute {acls.WINDOWS_XATTR} ({reason}); give --no-acls")


def _try_xattr(directory: str, name: str, value: bytes) -> str:
    """Why an extended attribute cannot be stored, or ""."""
    try:
        os.setxattr(directory, name, value)
        return "" if os.getxattr(directory, name) == value else "it is read back changed"
    except OSError as error:
        return str(error.strerror)


_PROBES: Final[dict[str, Callable[[str, str], None]]] = {
    "streams": _require_streams,
    "acls": _require_acls,
    "quota": quotas.require,
    "snapshots": snapshots.require,
}
