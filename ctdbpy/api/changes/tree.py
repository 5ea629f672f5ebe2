# SPDX-License-Identifier: GPL-3.0-or-later
"""Watches one exported directory on this node, and detects when changes may have been missed."""

from __future__ import annotations

import errno
import os
import re
import select
import time
from dataclasses import dataclass
from typing import Final

from ctdbpy.api.changes.directories import InotifyTree
from ctdbpy.host.files.fanotify import Fanotify

JUST_STARTED: Final = "the watcher has just begun"
#: The minimum time between polls. Meanwhile the kernel merges events of the same file.
_COALESCE_S: Final = 0.01
_FANOTIFY_UNSUPPORTED: Final = (errno.ENODEV, errno.EOPNOTSUPP, errno.EXDEV, errno.ESTALE)
_OCTAL: Final = re.compile(rb"\\([0-7]{3})")


@dataclass(frozen=True, slots=True)
class ChangeBatch:
    """The inodes that changed between the last poll and `as_of_s`. `problem` says why some may be missing."""

    as_of_s: float
    root: int = 0
    inodes: tuple[int, ...] = ()
    problem: str = ""


class TreeWatcher:
    """Watches the directory at a path, even if its file system is mounted later or remounted."""

    def __init__(self, path: str) -> None:
        self.path = path
        self._source: Fanotify | InotifyTree | None = None
        self._identity = (0, 0)
        self._polled_s = 0.0
        #: Why inotify is used instead of fanotify.
        self._fallback_reason = ""
        self._mounts = open("/proc/self/mountinfo", "rb", buffering=0)  # noqa: SIM115 (see `close`)
        self._inner_mount = ""

    def close(self) -> None:
        self._close_source()
        self._mounts.close()

    def wait(self, timeout_s: float) -> None:
        """Wait until something has changed, or the timeout expires."""
        poller = select.poll()
        poller.poll(1000 * max(0.0, self._polled_s + _COALESCE_S - time.monotonic()))
        if self._source is not None:
            poller.register(self._source, select.POLLIN)
        poller.poll(1000 * timeout_s)

    def poll(self) -> ChangeBatch:
        """Collect the changes. This blocks for as long as the file system does."""
        self._polled_s = time.monotonic()
        try:
            fd = os.open(self.path, os.O_RDONLY | os.O_DIRECTORY)
            try:
                inodes, problem = self._read(fd)
            finally:
                os.close(fd)
        except OSError as error:
            self._close_source()
            return ChangeBatch(self._polled_s, problem=f"cannot watch it: {error.strerror}")
        return ChangeBatch(self._polled_s, self._identity[1], tuple(inodes), problem)

    def _read(self, fd: int) -> tuple[set[int], str]:
        stat = os.fstat(fd)
        identity = stat.st_dev, stat.st_ino
        if identity != self._identity or (
            isinstance(self._source, Fanotify) and not self._source.is_marked()
        ):
            self._close_source()
        is_new = self._source is None
        if self._source is None:
            self._source, self._identity = self._open_source(fd), identity
        if isinstance(self._source, InotifyTree):
            return self._source.read(), self._fallback_reason
        if is_new or self._have_mounts_changed():
            self._inner_mount = self._find_inner_mount()
        inodes, is_complete = self._source.read(fd)
        if self._inner_mount:
            return inodes, f"another file system is mounted at {self._inner_mount!r}"
        if is_new:
            return inodes, JUST_STARTED
        return inodes, "" if is_complete else "files changed faster than the watcher could follow"

    def _open_source(self, fd: int) -> Fanotify | InotifyTree:
        try:
            return Fanotify(fd)
        except OSError as error:
            if error.errno == errno.EPERM:
                self._fallback_reason = "the watcher lacks CAP_SYS_ADMIN or CAP_DAC_READ_SEARCH"
            elif error.errno in _FANOTIFY_UNSUPPORTED:
                self._fallback_reason = (
                    "the kernel cannot watch a whole file system of this kind, such as FUSE"
                )
            elif error.errno in (errno.ENOSYS, errno.EINVAL):
                self._fallback_reason = "the kernel has no fanotify with file handles"
            else:
                raise
        return InotifyTree(os.path.realpath(self.path))

    def _close_source(self) -> None:
        if self._source is not None:
            self._source.close()
            self._source = None

    def _have_mounts_changed(self) -> bool:
        poller = select.poll()
        poller.register(self._mounts, select.POLLPRI)
        return bool(poller.poll(0))

    def _find_inner_mount(self) -> str:
        """A mount point below the directory, or "". NFS servers may cross it, but fanotify does not."""
        self._mounts.seek(0)
        inside = os.path.join(os.path.realpath(self.path), "")
        for line in self._mounts.readall().split(b"\n")[:-1]:
            mount_point = os.fsdecode(
                _OCTAL.sub(lambda digits: bytes([int(digits[1], 8)]), line.split(b" ")[4])
            )
            if mount_point.startswith(inside) and mount_point != inside:
                return mount_point
        return ""
