# SPDX-License-Identifier: GPL-3.0-or-later
"""Just enough of an NFSv3 client to find a file as root, to write to it, and to lock one byte of it.

Source: RFC 1813 (NFSv3, MOUNT and NLM 4).
"""

from __future__ import annotations

import errno
import os
import struct
from dataclasses import dataclass
from enum import IntEnum
from typing import Final

from ctdbpy.errors import ServiceError
from ctdbpy.net.rpc import oncrpc
from ctdbpy.net.rpc.oncrpc import RpcService
from ctdbpy.wire.xdr import XdrReader, opaque, uint

_TIMEOUT_S: Final = 10.0
_MNT, _UNLOCK, _NM_LOCK = 1, 4, 22
_GETATTR, _LOOKUP, _WRITE, _CREATE, _RENAME = 1, 3, 7, 8, 14
_FILE_SYNC: Final = 2
#: The server asks the client to retry, as in a grace period.
JUKEBOX: Final = 10008


class NlmStatus(IntEnum):
    """NLM status. GRACE refuses a new lock during the grace period, and a reclaim outside of it."""

    GRANTED = 0
    DENIED = 1
    GRACE = 4


@dataclass(frozen=True, slots=True)
class NlmLock:
    """An exclusive lock on one byte of the file with this handle. The status monitor does not watch it."""

    file: bytes
    owner: str
    offset: int = 0

    def pack(self) -> bytes:
        owner = opaque(self.owner.encode()) + uint(1)
        return opaque(b"localhost") + opaque(self.file) + owner + struct.pack(">QQ", self.offset, 1)


@dataclass(frozen=True, slots=True)
class Nfs3Client:
    """Calls a server on this host. Each method raises ServiceError, or OSError with the server's error.

    A port of None is looked up in the port mapper. is_privileged: calls come from a port below 1024.
    """

    address: str
    nfs_port: int | None = None
    lock_port: int | None = None
    is_privileged: bool = False

    def mount(self, path: str) -> bytes:
        """The handle of an exported directory."""
        return _check_status(
            self._call(RpcService("mountd", oncrpc.MOUNT, 3), _MNT, opaque(path.encode()))
        ).opaque()

    def lookup(self, directory: bytes, name: str) -> bytes:
        """The handle of a name in a directory."""
        return self._nfs(_LOOKUP, opaque(directory) + opaque(name.encode())).opaque()

    def create(self, directory: bytes, name: str) -> None:
        """Create an empty file that does not exist yet."""
        guarded_with_mode = uint(1) + uint(1) + uint(0o600) + uint(0) * 5
        self._nfs(_CREATE, opaque(directory) + opaque(name.encode()) + guarded_with_mode)

    def rename(self, directory: bytes, old: str, new: str) -> None:
        """Give a file another name in its directory."""
        self._nfs(_RENAME, b"".join(opaque(directory) + opaque(name.encode()) for name in (old, new)))

    def size(self, file: bytes) -> int:
        """A file's size in bytes."""
        attributes = self._nfs(_GETATTR, opaque(file))
        attributes.read(20)  # Type, mode, links, uid and gid.
        return int.from_bytes(attributes.read(8))

    def write(self, file: bytes, offset: int, data: bytes) -> None:
        """Write a few bytes to stable storage."""
        self._nfs(_WRITE, opaque(file) + struct.pack(">QII", offset, len(data), _FILE_SYNC) + opaque(data))

    def lock(self, lock: NlmLock, *, is_reclaim: bool = False) -> NlmStatus:
        """Ask for a lock, without waiting for it."""
        exclusive_without_waiting = uint(0) + uint(1)
        status = self._nlm(_NM_LOCK, exclusive_without_waiting + lock.pack() + uint(is_reclaim) + uint(1))
        if status not in list(NlmStatus):
            raise ServiceError(f"the lock manager answers with status {status}")
        return NlmStatus(status)

    def unlock(self, lock: NlmLock) -> None:
        """Release a lock, if it is held."""
        self._nlm(_UNLOCK, lock.pack())

    def _nfs(self, procedure: int, arguments: bytes) -> XdrReader:
        return _check_status(
            self._call(RpcService("nfs", oncrpc.NFS, 3, self.nfs_port), procedure, arguments)
        )

    def _nlm(self, procedure: int, arguments: bytes) -> int:
        lock_manager = RpcService("nlockmgr", oncrpc.LOCK_MANAGER, 4, self.lock_port)
        reply = self._call(lock_manager, procedure, opaque(b"ctdb") + arguments)
        reply.opaque()  # The cookie.
        return reply.uint()

    def _call(self, service: RpcService, procedure: int, arguments: bytes) -> XdrReader:
        source, root = self.address if self.is_privileged else None, oncrpc.unix_credential()
        return oncrpc.call(
            self.address, service, procedure, arguments, timeout_s=_TIMEOUT_S, source=source, credential=root
        )


def _check_status(reply: XdrReader) -> XdrReader:
    """Raise OSError unless the NFS or MOUNT status is OK. Low status values equal errno values."""
    if status := reply.uint():
        raise OSError(status, os.strerror(status) if status <= errno.EMLINK else f"NFS status {status}")
    return reply
