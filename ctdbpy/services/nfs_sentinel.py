# SPDX-License-Identifier: GPL-3.0-or-later
"""Sentinel locks: they show when a cluster file system has released the locks of another node.

A node that gives out NFSv3 locks also locks one byte of a file in the export, in the same session of the file
system. The file system releases all locks of a session together. So clients can reclaim their locks as soon
as the node's successor gets that byte.

Source: RFC 1813 (NFSv3, MOUNT and NLM 4).
"""

from __future__ import annotations

import errno
import fcntl
import os
import struct
import zlib
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Final

from ctdbpy.errors import ServiceError
from ctdbpy.net import oncrpc
from ctdbpy.net.oncrpc import Service, Xdr, opaque, uint

NAME: Final = ".ctdb-nfs-sentinel"
_RPC_TIMEOUT_S: Final = 10.0
_MNT, _LOOKUP, _CREATE, _UNLOCK, _NM_LOCK = 1, 3, 8, 4, 22
_GRANTED, _DENIED, _GRACE = 0, 1, 4


@dataclass(slots=True, unsafe_hash=True)
class MountSentinel:
    """A lock of this process, for a server that uses a mount of this host. role: selects the byte."""

    path: str
    role: str
    _file: int | None = field(default=None, compare=False)

    def acquire(self) -> bool:
        """Lock the byte, or return False if another node has it. Idempotent. Raises OSError; may hang."""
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


@dataclass(frozen=True, slots=True)
class ServerSentinel:
    """An NLM lock at this node's server, for an export with a session of its own (FSAL GLUSTER, CEPH).

    path: as NFSv3 clients mount it. The status monitor does not watch this lock.
    """

    path: str
    role: str
    address: str
    nfs_port: int
    lock_port: int

    def acquire(self) -> bool:
        """Lock the byte, or return False if another node has it. Idempotent. Raises ServiceError, OSError."""
        lock = self._lock()
        # The server accepts only reclaims in a grace period, and only new locks outside of one.
        for is_reclaim in (1, 0):
            exclusive_without_waiting = uint(0) + uint(1)
            status = self._nlm(_NM_LOCK, exclusive_without_waiting + lock + uint(is_reclaim) + uint(1))
            if status != _GRACE:
                break
        if status not in (_GRANTED, _DENIED, _GRACE):
            raise ServiceError(f"the lock manager answers with status {status}")
        return status == _GRANTED

    def release(self) -> None:
        """Unlock the byte. Raises ServiceError and OSError."""
        self._nlm(_UNLOCK, self._lock())

    def _lock(self) -> bytes:
        root = _handle(self._call(Service("mountd", oncrpc.MOUNT, 3), _MNT, opaque(self.path.encode())))
        nfs, name = Service("nfs", oncrpc.NFS, 3, self.nfs_port), root + opaque(NAME.encode())
        try:
            file = _handle(self._call(nfs, _LOOKUP, name))
        except FileNotFoundError:
            guarded_with_mode = uint(1) + uint(1) + uint(0o600) + uint(0) * 5
            with suppress(FileExistsError):
                _check(self._call(nfs, _CREATE, name + guarded_with_mode))
            file = _handle(self._call(nfs, _LOOKUP, name))
        # Two exports of one directory may have two sessions, which must not wait for each other.
        offset = zlib.crc32(f"{self.role} {self.path}".encode())
        owner = opaque(f"{NAME} {offset}".encode()) + uint(1)
        return opaque(b"localhost") + file + owner + struct.pack(">QQ", offset, 1)

    def _nlm(self, procedure: int, arguments: bytes) -> int:
        lock_manager = Service("nlockmgr", oncrpc.LOCK_MANAGER, 4, self.lock_port)
        reply = self._call(lock_manager, procedure, opaque(b"ctdb") + arguments)
        reply.opaque()  # The cookie.
        return reply.uint()

    def _call(self, service: Service, procedure: int, arguments: bytes) -> Xdr:
        root = oncrpc.unix_credential()
        return oncrpc.call(
            self.address, service, procedure, arguments, timeout_s=_RPC_TIMEOUT_S, credential=root
        )


Sentinel = MountSentinel | ServerSentinel


def on_mounts(directories: Iterable[str], role: str) -> list[Sentinel]:
    """A sentinel for each writable file system, in its first directory. Raises OSError; may hang."""
    found: dict[int, Sentinel] = {}
    for directory in sorted(directories):
        with suppress(FileNotFoundError, NotADirectoryError):
            if not os.statvfs(f"{directory}/.").f_flag & os.ST_RDONLY:
                found.setdefault(os.stat(directory).st_dev, MountSentinel(directory, role))
    return list(found.values())


def _handle(reply: Xdr) -> bytes:
    _check(reply)
    return opaque(reply.opaque())


def _check(reply: Xdr) -> None:
    """Raise OSError for a status of NFS or MOUNT. The low ones are the same as in errno."""
    if status := reply.uint():
        raise OSError(status, os.strerror(status) if status <= errno.EMLINK else f"NFS status {status}")
