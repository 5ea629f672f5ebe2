# SPDX-License-Identifier: GPL-3.0-or-later
"""Sentinel locks: they show when a cluster file system has released the locks of another node.

A node that grants locks also locks one byte of a file in the export, in the same session of the file
system. The file system releases all locks of a session together. So clients can reclaim their locks as soon
as the node's successor gets that byte.
"""

from __future__ import annotations

import fcntl
import os
import struct
import zlib
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Final

from ctdbpy.net.rpc import nfs3

NAME: Final = ".ctdb-nfs-sentinel"


@dataclass(slots=True, unsafe_hash=True)
class MountSentinel:
    """A lock of this process, for a server that uses a mount of this host. role: selects the byte."""

    path: str
    role: str
    _file: int | None = field(default=None, compare=False)

    def acquire(self) -> bool:
        """Lock the byte, or return False if another node holds it. Idempotent. Raises OSError; may hang."""
        # Users may write to the directory, so the name may be a link or a FIFO.
        file = os.open(f"{self.path}/{NAME}", os.O_RDWR | os.O_CREAT | os.O_NOFOLLOW | os.O_NONBLOCK, 0o600)
        try:
            with suppress(OSError):  # The old file is stale after an eviction.
                if self._file is not None and os.path.sameopenfile(file, self._file):
                    return True
            self.release()
            byte = struct.pack("hhqqi4x", fcntl.F_WRLCK, os.SEEK_SET, zlib.crc32(self.role.encode()), 1, 0)
            fcntl.fcntl(file, fcntl.F_OFD_SETLK, byte)
            self._file = os.dup(file)
        except (BlockingIOError, PermissionError):
            return False
        finally:
            os.close(file)
        return True

    def release(self) -> None:
        """Unlock the byte."""
        file, self._file = self._file, None
        if file is not None:
            with suppress(OSError):
                os.close(file)


@dataclass(slots=True, unsafe_hash=True)
class ServerSentinel:
    """An NLM lock at this node's server, for an export with a session of its own (FSAL GLUSTER, CEPH).

    path: as NFSv3 clients mount it. The status monitor does not watch this lock.
    """

    path: str
    role: str
    client: nfs3.Nfs3Client
    _asked: nfs3.NlmLock | None = field(default=None, compare=False)

    def acquire(self) -> bool:
        """Lock the byte, or return False if it is held. Idempotent. Raises ServiceError, OSError."""
        lock = self._asked = self._lock()
        status = self.client.lock(lock, is_reclaim=True)
        if status is nfs3.NlmStatus.GRACE:
            status = self.client.lock(lock)
        return status is nfs3.NlmStatus.GRANTED

    def release(self) -> None:
        """Unlock the byte. Raises ServiceError and OSError."""
        self.client.unlock(self._asked or self._lock())

    def _lock(self) -> nfs3.NlmLock:
        root = self.client.mount(self.path)
        try:
            file = self.client.lookup(root, NAME)
        except FileNotFoundError:
            with suppress(FileExistsError):
                self.client.create(root, NAME)
            file = self.client.lookup(root, NAME)
        # Two exports of one directory may have two sessions, which must not wait for each other.
        offset = zlib.crc32(f"{self.role} {self.path}".encode())
        return nfs3.NlmLock(file, f"{NAME} {offset}", offset)


Sentinel = MountSentinel | ServerSentinel


def on_mounts(directories: Iterable[str], role: str) -> list[Sentinel]:
    """A sentinel for each writable file system, in its first directory. Raises OSError; may hang."""
    found: dict[int, Sentinel] = {}
    for directory in sorted(directories):
        with suppress(FileNotFoundError, NotADirectoryError):
            if not os.statvfs(f"{directory}/.").f_flag & os.ST_RDONLY:
                found.setdefault(os.stat(directory).st_dev, MountSentinel(directory, role))
    return list(found.values())
