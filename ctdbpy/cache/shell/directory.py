# SPDX-License-Identifier: GPL-3.0-or-later
"""A directory of this host as the cache's `Source`.

Each call runs in a thread that has the user's IDs. A handle holds the inode number and the time of birth, and
a table says under which names it was seen. No call follows a symbolic link or leaves the file system.
"""

from __future__ import annotations

import errno
import os
import stat
import struct
from collections import Counter, defaultdict
from collections.abc import Callable, Coroutine
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from typing import Any, TypeVar

from ctdbpy.cache.core import model
from ctdbpy.cache.core.model import NOW, Attr, Change, File, Name, NewAttr, NewFile, User, failure, ignoring
from ctdbpy.cache.shell.loop import Loop
from ctdbpy.cache.shell.native import ffi, lib
from ctdbpy.cache.shell.store import Descriptor

T = TypeVar("T")

_RIGHTS = {os.R_OK: model.READ, os.W_OK: model.MODIFY | model.EXTEND, os.X_OK: model.SEARCH | model.EXECUTE}


def _as_user(method: Callable[..., T]) -> Callable[..., Coroutine[Any, Any, T]]:
    def call(self: Directory, who: User, *args: object) -> T:
        lib.setfsgid(who.gid)
        lib.setfsuid(who.uid)
        # For this thread only. The C library's setgroups would change all threads.
        if lib.unshare(lib.CLONE_FS) or lib.syscall(lib.SYS_setgroups, len(who.groups), who.groups):
            raise failure(errno.EPERM)
        os.umask(0)  # the kernel has applied the program's
        self.counters["calls"] += 1
        return method(self, *args)

    return lambda self, *args: self.loop.in_thread(lambda: call(self, *args), self.pool)


class Directory:
    has_acls = True

    def __init__(self, loop: Loop, path: str, counters: Counter[str]) -> None:
        self.loop, self.counters, self.pool = loop, counters, ThreadPoolExecutor(32)
        self._top = Descriptor(path, os.O_PATH | os.O_DIRECTORY)
        self.root = _examine(self._top).handle
        self._names: defaultdict[bytes, set[Name]] = defaultdict(set)

    def outage_s(self) -> float:
        return 0

    async def lock(self, who: User, verb: str, handle: bytes, owner: int, span: object) -> None:
        raise failure(errno.ENOLCK)

    @_as_user
    def getattr(self, handle: bytes) -> Attr:
        return _examine(self._find(handle)).attr

    @_as_user
    def setattr(self, handle: bytes, new: NewAttr) -> Change:
        old = _examine(file := self._find(handle)).attr
        if new.uid is not None or new.gid is not None:
            os.chown(file.path, -1 if new.uid is None else new.uid, -1 if new.gid is None else new.gid)
        if new.mode is not None:
            os.chmod(file.path, new.mode)
        if new.size is not None:  # this sets the time, which only the owner could do explicitly
            os.ftruncate(_reopen(file, os.O_WRONLY), new.size)
        else:
            special = {None: (0, lib.UTIME_OMIT), NOW: (0, lib.UTIME_NOW)}
            times = [special.get(ns) or divmod(ns or 0, 10**9) for ns in (new.atime_ns, new.mtime_ns)]
            if lib.utimensat(file, file.path, times, 0):
                raise failure(ffi.errno)
        return old.version, _examine(file).attr

    @_as_user
    def access(self, handle: bytes) -> tuple[int, int, bytes]:
        file, acl = self._find(handle), b""
        ctime_ns = os.fstat(file).st_ctime_ns
        with suppress(OSError):
            acl = os.getxattr(file.path, "system.posix_acl_access")
        bits = sum(bits for mode, bits in _RIGHTS.items() if os.access(file.path, mode, effective_ids=True))
        return bits, ctime_ns, acl

    @_as_user
    def lookup(self, name: Name) -> File:
        return self._enter(self._find(name[0]), name, errno.ENOENT)

    @_as_user
    def readdir(self, handle: bytes) -> tuple[dict[bytes, File], Attr]:
        attr = _examine(directory := self._find(handle)).attr
        names, errors = os.listdir(directory.path), (errno.ENOENT, errno.EACCES, errno.EXDEV)
        return {name: self._enter(directory, (handle, name), *errors) for name in names}, attr

    @_as_user
    def readlink(self, handle: bytes) -> bytes:
        return os.readlink(b"", dir_fd=self._find(handle))

    @_as_user
    def read(self, handle: bytes, offset: int, count: int) -> tuple[bytes, Attr]:
        return os.pread(file := _reopen(self._find(handle), os.O_RDONLY), count, offset), _examine(file).attr

    @_as_user
    def write(self, handle: bytes, offset: int, data: bytes) -> Change:
        old = _examine(file := _reopen(self._find(handle), os.O_WRONLY | os.O_DSYNC)).attr
        file.write(offset, data)
        return old.version, _examine(file).attr

    @_as_user
    def create(self, name: Name, new: NewFile) -> tuple[File, Attr]:
        directory = self._find(name[0])
        if stat.S_ISDIR(new.mode):
            os.mkdir(name[1], new.mode, dir_fd=directory)
        elif new.target:
            os.symlink(new.target, name[1], dir_fd=directory)
        else:
            os.mknod(name[1], new.mode, new.rdev, dir_fd=directory)
        return self._enter(directory, name), _examine(directory).attr

    @_as_user
    def link(self, name: Name, handle: bytes) -> None:
        file = self._find(handle)
        os.link(file.path, name[1], dst_dir_fd=self._find(name[0]))
        self._names[handle].add(name)

    @_as_user
    def remove(self, name: Name, is_directory: bool = False) -> None:
        (os.rmdir if is_directory else os.unlink)(name[1], dir_fd=self._find(name[0]))

    @_as_user
    def rename(self, old: Name, new: Name) -> tuple[None, None]:
        self._names[self._enter(directory := self._find(old[0]), old).handle].add(new)
        os.rename(old[1], new[1], src_dir_fd=directory, dst_dir_fd=self._find(new[0]))
        return None, None

    @_as_user
    def statfs(self) -> tuple[int, ...]:
        space = os.statvfs(self._top)
        return *(blocks * space.f_frsize for blocks in space[2:5]), *space[5:8]

    def _enter(self, directory: Descriptor, name: Name, *ignored: int) -> File:
        with ignoring(*ignored):
            file = _examine(Descriptor(name[1], os.O_PATH | os.O_NOFOLLOW, directory), is_below=True)
            self._names[file.handle].add(name)
            return file
        return File()

    def _find(self, handle: bytes, below: tuple[bytes, ...] = ()) -> Descriptor:
        if handle == self.root:
            return self._top
        for directory, name in () if handle in below else list(self._names[handle]):
            with ignoring(errno.ENOENT, errno.ESTALE):
                file = Descriptor(name, os.O_PATH | os.O_NOFOLLOW, self._find(directory, (*below, handle)))
                if _examine(file).handle == handle:
                    return file
        raise failure(errno.ESTALE)


def _examine(file: Descriptor, *, is_below: bool = False) -> File:
    s, x = os.fstat(file), ffi.new("struct statx *")
    lib.statx(file, b"", lib.AT_EMPTY_PATH, lib.STATX_BTIME, x)
    if is_below and x.stx_attributes & lib.STATX_ATTR_MOUNT_ROOT:
        raise failure(errno.EXDEV)
    kind, times = model.TYPES.index(stat.S_IFMT(s.st_mode)), (s.st_atime_ns, s.st_mtime_ns, s.st_ctime_ns)
    attr = Attr(
        s.st_mode, s.st_nlink, s.st_uid, s.st_gid, s.st_rdev, s.st_size, s.st_blocks * 512, s.st_ino, *times
    )
    return File(struct.pack(">Q3I", s.st_ino, kind, x.stx_btime.tv_sec % 2**32, x.stx_btime.tv_nsec), attr)


def _reopen(file: Descriptor, flags: int) -> Descriptor:
    """As on an NFS server, the owner may use a file whatever its mode is: programs fill read-only files."""
    with suppress(PermissionError):
        return Descriptor(file.path, flags)
    uid = lib.setfsuid(0)
    try:
        if uid != os.fstat(file).st_uid:
            raise failure(errno.EACCES)
        return Descriptor(file.path, flags)
    finally:
        lib.setfsuid(uid)
