# SPDX-License-Identifier: GPL-3.0-or-later
"""Node actions that check and create the directory of a new share or export.

To prove that all nodes have the same directory, one node creates a marker file, and all look for it.
"""

from __future__ import annotations

import errno
import grp
import os
import pwd
import re
import struct
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Final, TypedDict

from ctdbpy.config.schema import mounts
from ctdbpy.errors import InvalidArgument, ServiceError
from ctdbpy.services.runtime.actions import action
from ctdbpy.services.runtime.event import ScriptEvent

#: A share of these would let its users take over the node.
_SYSTEM: Final = re.compile(r"/(bin|boot|dev|etc|lib(32|64|x32)?|proc|root|run|sbin|sys|usr)(/.*)?|/")
#: The same, unless a cluster file system is mounted there.
_SYSTEM_IF_LOCAL: Final = re.compile(r"/(home|opt|tmp|var)(/.*)?")
_MARKER_PREFIX: Final = ".ctdbctl-probe-"
_PATH_BYTES_MAX: Final = 1000
#: "u::rwx,g::rwx,o::-" as in linux/posix_acl_xattr.h. A default ACL overrides the umask of a file's creator.
_GROUP_ACL: Final = struct.pack("<I" + "HHi" * 3, 2, 0x01, 7, -1, 0x04, 7, -1, 0x20, 0, -1)


class DirectoryView(TypedDict):
    """A directory, or its nearest parent that exists, as one node sees it. ids: uid and gid, or -1."""

    exists: bool
    has_marker: bool
    is_local: bool
    is_fuse: bool
    inode: int
    device: int
    fsname: str
    fsid: int
    ids: list[int]


def normalize(path: str) -> str:
    """Check a path's text, and remove needless slashes. Raises InvalidArgument."""
    if not path.startswith("/") or ".." in Path(path).parts:
        raise InvalidArgument(f"cannot use {path!r}: give an absolute path without '..'")
    path = os.path.normpath("/" + path.lstrip("/"))
    if not path.isprintable() or re.search(r'["%\\]|  | $', path) or len(path.encode()) > _PATH_BYTES_MAX:
        raise InvalidArgument(
            f'cannot use {path!r}: a path has up to {_PATH_BYTES_MAX} bytes, without " % \\, '
            "control characters, and double or final spaces"
        )
    if _SYSTEM.fullmatch(path):
        raise InvalidArgument(f"cannot use {path!r}: it is a system directory")
    return path


def overlaps(one: str, other: str) -> bool:
    """Whether two directories have files in common."""
    return Path(one).is_relative_to(other) or Path(other).is_relative_to(one)


def nearest_existing(path: str) -> Path:
    """The directory or its nearest parent. Raises CtdbpyError if this node must not serve the path."""
    path = normalize(path)
    if (real := os.path.realpath(path)) != path:
        raise ServiceError(f"cannot use {path!r}: it leads through a symbolic link; give {real!r}")
    if _SYSTEM_IF_LOCAL.fullmatch(path) and _mount(path).is_local:
        raise ServiceError(f"cannot use {path!r}: it is a system directory on the node's own disk")
    nearest = next(each for each in (Path(path), *Path(path).parents) if each.exists())
    if not nearest.is_dir():
        raise ServiceError(f"cannot use {path!r}: '{nearest}' is not a directory")
    return nearest


@action("directory.mark", script="00.ctdb")
def mark(_event: ScriptEvent, *, path: str, token: int) -> bool:
    """Create the marker. Returns False if the file system is read-only."""
    try:
        _marker(path, token).touch(0o600, exist_ok=False)
    except OSError as error:
        if error.errno == errno.EROFS:
            return False
        raise ServiceError(f"cannot write to '{nearest_existing(path)}': {error.strerror}") from None
    return True


@action("directory.unmark", script="00.ctdb")
def unmark(_event: ScriptEvent, *, path: str, token: int) -> None:
    """Delete the marker."""
    _marker(path, token).unlink(missing_ok=True)


@action("directory.inspect", script="00.ctdb", needs_trust=False)
def inspect(
    _event: ScriptEvent, *, path: str, token: int, owner: str, group: str, default_group: str
) -> DirectoryView:
    """Look for the marker, and resolve the names. default_group: for a new directory without these."""
    nearest, mount = nearest_existing(path), _mount(path)
    exists, status = nearest == Path(path), nearest.stat()
    ids = _resolve(owner, group if exists or owner or group else default_group)
    # `create` checks this too, but by then smbd may have been restarted.
    if exists and _has_files(path):
        _require_owner(path, status, *ids)
    return DirectoryView(
        exists=exists,
        has_marker=_marker(path, token).exists(),
        is_local=mount.is_local,
        is_fuse=mount.kind.startswith("fuse"),
        inode=status.st_ino,
        device=status.st_dev,
        fsname=mount.source,
        fsid=os.statvfs(nearest).f_fsid,
        ids=ids,
    )


@action("directory.create", script="00.ctdb")
def create(_event: ScriptEvent, *, path: str, uid: int, gid: int) -> None:
    """Create a directory for an owner or a group (-1: none). One that has files is never changed."""
    nearest_existing(path)
    os.umask(0o022)
    try:
        with ExitStack() as stack:
            directory = None
            # One part at a time, because a user of another share could replace a parent by a link.
            for part in Path(normalize(path)).parts:
                with suppress(FileExistsError):
                    os.mkdir(part, dir_fd=directory)
                directory = os.open(part, os.O_DIRECTORY | os.O_NOFOLLOW, dir_fd=directory)
                stack.callback(os.close, directory)
            assert directory is not None
            status = os.fstat(directory)
            if not _has_files(directory):
                _set_owner(directory, uid, gid)
            else:
                _require_owner(path, status, uid, gid)
    except OSError as error:
        raise ServiceError(f"cannot create {path!r}: {error.strerror}") from None


def _has_files(directory: str | int) -> bool:
    with os.scandir(directory) as entries:
        return any(not each.name.startswith(_MARKER_PREFIX) for each in entries)


def _require_owner(path: str, status: os.stat_result, uid: int, gid: int) -> None:
    if uid not in (-1, status.st_uid) or gid not in (-1, status.st_gid):
        raise ServiceError(
            f"cannot change the owner of {path!r}: it has files; leave out --owner and --group"
        )


def _set_owner(directory: int, uid: int, gid: int) -> None:
    os.chown(directory, uid, gid)
    os.chmod(directory, 0o700 if gid == -1 else 0o2770)
    if gid != -1:
        with suppress(OSError):  # The file system may have no ACLs.
            os.setxattr(directory, "system.posix_acl_default", _GROUP_ACL)


def _resolve(owner: str, group: str) -> list[int]:
    ids = []
    for kind, name, look_up in (("user", owner, pwd.getpwnam), ("group", group, grp.getgrnam)):
        try:
            ids.append(int(name or -1) if re.fullmatch("[0-9]{0,9}", name) else int(look_up(name)[2]))
        except (KeyError, ValueError):
            raise ServiceError(f"cannot find the {kind} '{name}'; see --owner and --group") from None
    return ids


def _marker(path: str, token: int) -> Path:
    return nearest_existing(path) / f"{_MARKER_PREFIX}{token:x}"


def _mount(path: str) -> mounts.Mount:
    if (mount := mounts.containing_mount(path, mounts.read_mounts())) is None:
        raise ServiceError(f"cannot find the file system of {path!r}")
    return mount
