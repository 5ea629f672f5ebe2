# SPDX-License-Identifier: GPL-3.0-or-later
"""Reaches directories of CephFS without a mount, as smbd does: through a session of libcephfs.

Calls raise OSError, and hang while Ceph does not answer. Always close a session: if its process just ends,
the MDS keeps its capabilities for a minute, and other clients wait for them.

Source: cephfs/libcephfs.h, and Samba's source3/modules/vfs_ceph.c.
"""

from __future__ import annotations

import ctypes
import errno
import os
import stat
from collections import deque
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from ctypes import byref, c_int, c_size_t, c_uint16, c_uint32, c_uint64, c_void_p
from dataclasses import replace
from functools import cache
from pathlib import PurePosixPath
from typing import Final

from ctdbpy.errors import ServiceError
from ctdbpy.servers.facts.locations import DirectLocation
from ctdbpy.servers.storage.shared_directory import MARKER_PREFIX, Status, require_unused, scratch_name

#: How long a command waits for Ceph's monitors.
CONNECT_TIMEOUT_S: Final = 15
_SETTINGS: Final = {
    "client_acl_type": "posix_acl",
    # ceph.conf may name these by the pid, and each health check would then leave files behind.
    "admin_socket": "",
    "log_file": "",
    "log_to_stderr": "false",
    "err_to_stderr": "false",
}
_STATX_BASIC_STATS: Final = 0x7FF
_ATTRIBUTE_BYTES_MAX: Final = 1 << 16
#: Where `struct dirent` has its type and its name.
_TYPE_OFFSET, _NAME_OFFSET = 18, 19


class _Statx(ctypes.Structure):
    _fields_ = (
        *((name, c_uint32) for name in ("mask", "block_size", "links", "uid", "gid")),
        ("mode", c_uint16),
        ("inode", c_uint64),
        ("rest", c_uint64 * 32),
    )


class _Statvfs(ctypes.Structure):
    _fields_ = (
        *((name, ctypes.c_ulong) for name in ("block_size", "fragment_size")),
        *((name, c_uint64) for name in ("blocks", "free_blocks", "available_blocks")),
        ("rest", c_uint64 * 16),
    )


class Sessions(ExitStack):
    """Opens one session for each file system and Ceph user, and closes all at the end of its block."""

    def __init__(self, connect_timeout_s: int = CONNECT_TIMEOUT_S) -> None:
        super().__init__()
        self._timeout_s = connect_timeout_s
        self._open: dict[DirectLocation, Session] = {}

    def of(self, location: DirectLocation) -> Session:
        """The session that reaches a location. Raises ServiceError."""
        if (root := replace(location, path="/")) not in self._open:
            self._open[root] = Session(root, self._timeout_s)
            self.callback(self._open[root].close)
        return self._open[root]


class Session:
    """A client of one file system. Paths begin at its root."""

    def __init__(self, location: DirectLocation, connect_timeout_s: int) -> None:
        """Raises ServiceError."""
        self._library, self._mount = _load(), c_void_p()
        action = "start Ceph's client"
        try:
            _check(self._library.ceph_create(byref(self._mount), location.user.encode()))
            action = f"read '{location.config_file or 'ceph.conf'}'"
            self.call("conf_read_file", location.config_file or None)
            action = f"open {location.file_system} as 'client.{location.user}'"
            for name, value in {**_SETTINGS, "client_mount_timeout": str(connect_timeout_s)}.items():
                self.call("conf_set", name, value)
            if location.name:
                self.call("select_filesystem", location.name)
            self.call("mount", None)
        except OSError as error:
            self.close()
            hint = "" if action.startswith("read") else _HINTS.get(error.errno or 0, "")
            raise ServiceError(f"cannot {action}: {hint or error.strerror}") from None

    def close(self) -> None:
        if self._mount.value:
            self._library.ceph_shutdown(self._mount)
            self._mount = c_void_p()

    def call(self, name: str, *arguments: object) -> int:
        """Call a function of the library, by its name after `ceph_`."""
        encoded = (os.fsencode(each) if isinstance(each, str) else each for each in arguments)
        return _check(getattr(self._library, f"ceph_{name}")(self._mount, *encoded))

    @contextmanager
    def opened(self, path: str, *, creates: bool = False) -> Iterator[CephDirectory]:
        """Open a directory. It follows no symbolic link, because a user of another share could make one."""
        with ExitStack() as stack:
            file = self.call("open", "/", os.O_DIRECTORY, 0)
            stack.callback(self.call, "close", file)
            for part in PurePosixPath(path).parts[1:]:
                if creates:
                    # A Ceph user may lack the right to create a parent that exists.
                    with suppress(FileExistsError, PermissionError):
                        self.call("mkdirat", file, part, 0o755)
                file = self.call("openat", file, part, os.O_NOFOLLOW, 0)
                stack.callback(self.call, "close", file)
                if not stat.S_ISDIR(CephDirectory(self, file, path).status().st_mode):
                    raise OSError(errno.ENOTDIR, os.strerror(errno.ENOTDIR))
            yield CephDirectory(self, file, path)

    def nearest_existing(self, path: str) -> str:
        """The directory or its nearest parent."""
        for each in (path, *map(str, PurePosixPath(path).parents[:-1])):
            with suppress(FileNotFoundError), self.opened(each):
                return each
        return "/"

    def status(self, path: str) -> Status:
        """It follows symbolic links."""
        found = _Statx()
        self.call("statx", path, byref(found), _STATX_BASIC_STATS, 0)
        return Status(found.uid, found.gid, found.mode, found.inode)

    def attribute(self, path: str, name: str) -> bytes:
        """An extended attribute; empty if there is none."""
        return _read_attribute(self, "getxattr", path, name)

    def space(self, path: str) -> tuple[int, int]:
        """The size and the free space in bytes, by the directory's quota if it has one."""
        if limit_bytes := int(self.attribute(path, "ceph.quota.max_bytes") or 0):
            return limit_bytes, max(0, limit_bytes - int(self.attribute(path, "ceph.dir.rbytes") or 0))
        found = _Statvfs()
        self.call("statfs", path, byref(found))
        return found.blocks * found.fragment_size, found.available_blocks * found.fragment_size

    def entries(self, path: str) -> Iterator[tuple[str, int]]:
        """The names in a directory, each with its type as in a mode. Close it before the session."""
        listing, read = c_void_p(), self._library.ceph_readdir
        self.call("opendir", path, byref(listing))
        try:
            while entry := read(self._mount, listing):
                if (name := os.fsdecode(ctypes.string_at(entry + _NAME_OFFSET))) not in (".", ".."):
                    yield name, ctypes.string_at(entry + _TYPE_OFFSET, 1)[0] << 12
        finally:
            if self._mount.value:
                self.call("closedir", listing)

    def walk(self, top: str) -> Iterator[str]:
        """All paths, level by level."""
        yield top
        directories = deque([top])
        while directories:
            with suppress(OSError):
                for name, kind in self.entries(parent := directories.popleft()):
                    yield (path := os.path.join(parent, name))
                    if kind == stat.S_IFDIR:
                        directories.append(path)


class CephDirectory:
    """See `shared_directory.OpenDirectory`."""

    def __init__(self, session: Session, file: int, path: str) -> None:
        self._session, self._file, self._path = session, file, path

    def status(self) -> Status:
        found = _Statx()
        self._session.call("fstatx", self._file, byref(found), _STATX_BASIC_STATS, 0)
        return Status(found.uid, found.gid, found.mode, found.inode, found.links)

    def mount_id(self) -> int:
        return 0

    def has_files(self) -> bool:
        return any(not name.startswith(MARKER_PREFIX) for name, _ in self._session.entries(self._path))

    def chown(self, uid: int, gid: int) -> None:
        now = self.status()
        self._session.call(
            "fchown", self._file, now.st_uid if uid == -1 else uid, now.st_gid if gid == -1 else gid
        )

    def chmod(self, mode: int) -> None:
        self._session.call("fchmod", self._file, mode)

    def attribute(self, name: str) -> bytes:
        return _read_attribute(self._session, "fgetxattr", self._file, name)

    def attribute_names(self) -> list[str]:
        buffer = ctypes.create_string_buffer(_ATTRIBUTE_BYTES_MAX)
        length = self._session.call("flistxattr", self._file, buffer, c_size_t(len(buffer)))
        return os.fsdecode(buffer.raw[:length]).split("\0")[:-1]

    def is_immutable(self) -> bool:
        return False

    @contextmanager
    def scratch(self) -> Iterator[CephDirectory]:
        name = scratch_name()
        self._session.call("mkdir", f"{self._path}/{name}", 0o700)
        try:
            with self.child(name) as directory:
                require_unused(directory)
                yield directory
        finally:
            self._session.call("rmdir", f"{self._path}/{name}")

    def set_attribute(self, name: str, value: bytes) -> None:
        self._session.call("fsetxattr", self._file, name, value, c_size_t(len(value)), 0)

    def remove_attribute(self, name: str) -> None:
        self._session.call("fremovexattr", self._file, name)

    def names(self) -> list[str]:
        return [
            name for name, kind in self._session.entries(self._path) if kind in (stat.S_IFDIR, stat.S_IFREG)
        ]

    def folder_names(self) -> list[str]:
        return [name for name, kind in self._session.entries(self._path) if kind == stat.S_IFDIR]

    def sync(self) -> None:
        self._session.call("sync_fs")

    @contextmanager
    def child(self, name: str) -> Iterator[CephDirectory]:
        file = self._session.call("openat", self._file, name, os.O_NOFOLLOW, 0)
        try:
            yield CephDirectory(self._session, file, f"{self._path}/{name}")
        finally:
            self._session.call("close", file)


_HINTS: Final = {
    errno.ENOENT: "Ceph has no such file system, or this node has no keyring for that user",
    errno.EACCES: "Ceph refuses the key; check the keyring, and 'ceph auth get'",
    errno.EPERM: "Ceph refuses it; smbd needs the right to read the root of the file system",
    errno.ETIMEDOUT: "Ceph's monitors do not answer",
}


def library_version() -> tuple[int, ...]:
    """The release of Ceph that this node's library is of. Raises ServiceError."""
    numbers = c_int(), c_int(), c_int()
    _load().ceph_version(*map(byref, numbers))
    return tuple(each.value for each in numbers)


@cache
def _load() -> ctypes.CDLL:
    try:
        library = ctypes.CDLL("libcephfs.so.2")
    except OSError:
        raise ServiceError("cannot load Ceph's library: install libcephfs2") from None
    library.ceph_readdir.restype = c_void_p
    return library


def _read_attribute(session: Session, function: str, target: str | int, name: str) -> bytes:
    buffer = ctypes.create_string_buffer(_ATTRIBUTE_BYTES_MAX)
    try:
        length = session.call(function, target, name, buffer, c_size_t(len(buffer)))
    except OSError as error:
        if error.errno in (errno.ENODATA, errno.EOPNOTSUPP):
            return b""
        raise
    return buffer.raw[:length]


def _check(status: int) -> int:
    if status < 0:
        raise OSError(-status, os.strerror(-status))
    return status
