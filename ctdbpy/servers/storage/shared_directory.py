# SPDX-License-Identifier: GPL-3.0-or-later
"""Checks and creates the directory of a new share, export or LUN.

To prove that all nodes have the same directory, one node creates a marker file, and all look for it.
"""

from __future__ import annotations

import ctypes
import errno
import fcntl
import grp
import os
import pwd
import re
import stat
import struct
from collections import deque
from collections.abc import Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager, suppress
from functools import cache
from pathlib import Path
from typing import Final, NamedTuple, Protocol

from ctdbpy.config.schema import mounts
from ctdbpy.errors import ServiceError
from ctdbpy.servers.facts.directories import (
    DirectoryView,
    normalize,
    overlaps,
)

#: A share of these would let its users take over the node, unless a cluster file system is mounted there.
_SYSTEM_IF_LOCAL: Final = re.compile(r"/(home|opt|run|tmp|var)(/.*)?")
#: Has the folders below those that root has chosen to serve, one on each line.
ALLOWED_FILE: Final = Path("/etc/ctdbpy/local-folders")
MARKER_PREFIX: Final = ".ctdbctl-probe-"
#: Source: linux/fs.h.
_FS_IOC_GETFLAGS: Final = 0x80006601 | struct.calcsize("l") << 16
_FS_IMMUTABLE_FL, _FS_APPEND_FL = 0x10, 0x20


class Status(NamedTuple):
    st_uid: int
    st_gid: int
    st_mode: int
    st_ino: int
    st_nlink: int = 1
    st_dev: int = 0


class OpenDirectory(Protocol):
    """A directory on a mount, or one in a session of `cephfs_sessions`. Methods raise OSError."""

    def status(self) -> Status: ...

    def mount_id(self) -> int:
        """The kernel's number for its mount; 0 without one."""

    def has_files(self) -> bool:
        """Whether it has more than the markers of commands."""

    def chown(self, uid: int, gid: int) -> None:
        """-1 leaves an id as it is."""

    def chmod(self, mode: int) -> None: ...

    def attribute(self, name: str) -> bytes:
        """An extended attribute; empty if there is none."""

    def attribute_names(self) -> list[str]: ...

    def is_immutable(self) -> bool:
        """Whether `chattr` keeps even root from overwriting it, or from adding a file to it."""

    def scratch(self) -> AbstractContextManager[OpenDirectory]:
        """A new directory in it, which is removed afterwards."""

    def set_attribute(self, name: str, value: bytes) -> None: ...

    def remove_attribute(self, name: str) -> None: ...

    def names(self) -> list[str]:
        """Those of its directories and plain files."""

    def folder_names(self) -> list[str]: ...

    def sync(self) -> None:
        """Have its file system store all that this node has changed."""

    def child(self, name: str) -> AbstractContextManager[OpenDirectory]:
        """Open one of `names`, but no symbolic link. A plain file has only its status and attributes."""


class MountedDirectory:
    """The `OpenDirectory` of a descriptor. A path will do for reading."""

    def __init__(self, target: int | str, *, has_flags: bool = True) -> None:
        self._target = target
        #: False once the file system has refused to tell the flags of `chattr`. Asking FUSE is slow.
        self._has_flags = has_flags

    def status(self) -> Status:
        found = os.stat(self._target)
        return Status(found.st_uid, found.st_gid, found.st_mode, found.st_ino, found.st_nlink, found.st_dev)

    def mount_id(self) -> int:
        assert isinstance(self._target, int), "only a descriptor has one"
        words = Path(f"/proc/self/fdinfo/{self._target}").read_text(encoding="ascii").split()
        return int(words[words.index("mnt_id:") + 1])

    def has_files(self) -> bool:
        return has_files(self._target)

    def chown(self, uid: int, gid: int) -> None:
        os.chown(self._target, uid, gid)

    def chmod(self, mode: int) -> None:
        os.chmod(self._target, mode)

    def attribute(self, name: str) -> bytes:
        return attribute(self._target, name)

    def attribute_names(self) -> list[str]:
        try:
            return os.listxattr(self._target)
        except OSError as error:
            if error.errno == errno.EOPNOTSUPP:
                return []
            raise

    def is_immutable(self) -> bool:
        if not (self._has_flags and isinstance(self._target, int)):
            return False
        try:
            (flags,) = struct.unpack_from("I", fcntl.ioctl(self._target, _FS_IOC_GETFLAGS, bytes(8)))
        except OSError:
            self._has_flags = False
            return False
        if flags & _FS_APPEND_FL and not stat.S_ISDIR(self.status().st_mode):
            return True
        return bool(flags & _FS_IMMUTABLE_FL)

    @contextmanager
    def scratch(self) -> Iterator[OpenDirectory]:
        assert isinstance(self._target, int), "a path could lead through a link"
        name = scratch_name()
        os.mkdir(name, 0o700, dir_fd=self._target)
        try:
            with self.child(name) as directory:
                require_unused(directory)
                yield directory
        finally:
            os.rmdir(name, dir_fd=self._target)

    def set_attribute(self, name: str, value: bytes) -> None:
        os.setxattr(self._target, name, value)

    def remove_attribute(self, name: str) -> None:
        os.removexattr(self._target, name)

    def names(self) -> list[str]:
        with os.scandir(self._target) as found:
            return [
                e.name for e in found if e.is_dir(follow_symlinks=False) or e.is_file(follow_symlinks=False)
            ]

    def folder_names(self) -> list[str]:
        with os.scandir(self._target) as found:
            return [each.name for each in found if each.is_dir(follow_symlinks=False)]

    def sync(self) -> None:
        if ctypes.CDLL(None, use_errno=True).syncfs(self._target):
            raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))

    @contextmanager
    def child(self, name: str) -> Iterator[OpenDirectory]:
        assert isinstance(self._target, int), "a path could lead through a link"
        file = os.open(name, os.O_NOFOLLOW | os.O_NONBLOCK | os.O_NOCTTY, dir_fd=self._target)
        try:
            yield MountedDirectory(file, has_flags=self._has_flags)
        finally:
            os.close(file)


def scratch_name() -> str:
    return MARKER_PREFIX + os.urandom(8).hex()


def require_unused(scratch: OpenDirectory) -> None:
    """Raise OSError if a user has put something else in the place of a new directory."""
    if scratch.has_files():
        raise OSError(errno.ENOTEMPTY, os.strerror(errno.ENOTEMPTY))


def require_servable(path: str) -> None:
    """Raise CtdbpyError if this node must not serve the path."""
    path = normalize(path)
    if (real := os.path.realpath(path)) != path:
        raise ServiceError(f"cannot use {path!r}: it leads through a symbolic link; give {real!r}")
    # A directory that is bound from a disk may be a container's volume, but not in /run.
    mount = mount_of(path) if _SYSTEM_IF_LOCAL.fullmatch(path) else None
    is_allowed = mount and any(map(Path(path).is_relative_to, allowed_folders()))
    if mount and mount.is_disk and not is_allowed and (mount.is_local or overlaps(path, "/run")):
        raise ServiceError(
            f"cannot use {path!r}: it is a system directory on the node's own disk; "
            "on a single node, root can share it with 'ctdbctl serve'"
        )


@cache
def allowed_folders() -> set[str]:
    """The paths in ALLOWED_FILE. `ctdbctl serve` adds to them."""
    with suppress(OSError):
        return {line for line in os.fsdecode(ALLOWED_FILE.read_bytes()).splitlines() if line.startswith("/")}
    return set()


def nearest_existing(path: str) -> Path:
    """The directory or its nearest parent. Raises CtdbpyError if this node must not serve the path."""
    require_servable(path)
    nearest = next(each for each in (Path(path), *Path(path).parents) if each.exists())
    if not nearest.is_dir():
        raise ServiceError(f"cannot use {path!r}: '{nearest}' is not a directory")
    return nearest


def mark(path: str, token: int, markers: ExitStack) -> None:
    """Create the marker, which `markers` deletes, unless the file system is read-only."""
    marker = _marker(nearest_existing(path), token)
    try:
        marker.touch(0o600, exist_ok=False)
        markers.callback(marker.unlink, missing_ok=True)
    except FileExistsError:
        pass  # Several new directories have this parent.
    except OSError as error:
        if error.errno != errno.EROFS:
            raise ServiceError(f"cannot write to '{marker.parent}': {error.strerror}") from None


def view(
    path: str, token: int, owner: str, group: str, default_group: str, *, is_strict: bool
) -> DirectoryView:
    """Look for the marker, and resolve the names. default_group: for a new directory without these.

    is_strict: a directory that has files must have this owner and group already.
    """
    nearest, mount = nearest_existing(path), mount_of(path)
    exists, status = nearest == Path(path), nearest.stat()
    directory = MountedDirectory(path) if exists else None
    ids = resolve_owners(path, directory, owner, group, default_group, is_strict=is_strict)
    return DirectoryView(
        exists=exists,
        has_marker=_marker(nearest, token).exists(),
        is_local=mount.is_local,
        is_fuse=mount.kind.startswith("fuse"),
        inode=status.st_ino,
        device=status.st_dev,
        fsname=mount.source,
        fsid=os.statvfs(nearest).f_fsid,
        ids=ids,
    )


def resolve_owners(
    path: str, directory: OpenDirectory | None, owner: str, group: str, default_group: str, *, is_strict: bool
) -> list[int]:
    """The uid and the gid for `view`. directory: None if it does not exist."""
    ids = _resolve(owner, group if directory or owner or group else default_group)
    if is_strict and directory:
        status = directory.status()
        if not (ids[0] in (-1, status.st_uid) and ids[1] in (-1, status.st_gid)) and directory.has_files():
            raise ServiceError(
                f"cannot change the owner of {path!r}: it has files; leave out --owner and --group"
            )
    return ids


def set_owner(directory: OpenDirectory, uid: int, gid: int) -> None:
    """Give a directory to an owner or a group (-1: none). One that has files stays as it is.

    It gets no default ACL, which would override the umask of a file's creator.
    """
    if directory.has_files():
        return
    directory.chown(uid, gid)
    directory.chmod(0o700 if gid == -1 else 0o2770)


@contextmanager
def opened(path: str, *, creates: bool = True) -> Iterator[int]:
    """Open a directory, which is created if needed. An OSError of the block becomes a ServiceError."""
    nearest_existing(path)
    os.umask(0o022)
    try:
        with ExitStack() as stack:
            directory = None
            # One part at a time, because a user of another share could replace a parent by a link.
            for part in Path(normalize(path)).parts:
                if creates:
                    with suppress(FileExistsError):
                        os.mkdir(part, dir_fd=directory)
                directory = os.open(part, os.O_DIRECTORY | os.O_NOFOLLOW, dir_fd=directory)
                stack.callback(os.close, directory)
            assert directory is not None
            yield directory
    except OSError as error:
        raise ServiceError(
            f"cannot {'create' if creates else 'prepare'} {path!r}: {error.strerror}"
        ) from None


def has_files(directory: str | int) -> bool:
    """Whether a directory has more than the markers of commands."""
    with os.scandir(directory) as entries:
        return any(not each.name.startswith(MARKER_PREFIX) for each in entries)


def walk(top: str) -> Iterator[str]:
    """All paths, level by level."""
    yield top
    directories = deque([top])
    while directories:
        with suppress(OSError), os.scandir(directories.popleft()) as entries:
            for entry in entries:
                yield entry.path
                if entry.is_dir(follow_symlinks=False):
                    directories.append(entry.path)


def attribute(path: str | int, name: str) -> bytes:
    """An extended attribute; empty if there is none. Raises OSError."""
    try:
        return os.getxattr(path, name, follow_symlinks=isinstance(path, int))
    except OSError as error:
        if error.errno in (errno.ENODATA, errno.EOPNOTSUPP):
            return b""
        raise


@cache
def _resolve(owner: str, group: str) -> list[int]:
    ids = []
    for kind, name, look_up in (("user", owner, pwd.getpwnam), ("group", group, grp.getgrnam)):
        try:
            ids.append(int(name or -1) if re.fullmatch("[0-9]{0,9}", name) else int(look_up(name)[2]))
        except (KeyError, ValueError):
            raise ServiceError(f"cannot find the {kind} '{name}'; see --owner and --group") from None
    return ids


def _marker(directory: Path, token: int) -> Path:
    return directory / f"{MARKER_PREFIX}{token:x}"


#: An action is short, and may have thousands of paths.
_read_mounts = cache(mounts.read_mounts)


def mount_of(path: str) -> mounts.Mount:
    """The file system that has a path. Raises ServiceError."""
    if (mount := mounts.containing_mount(path, _read_mounts())) is None:
        raise ServiceError(f"cannot find the file system of {path!r}")
    return mount
