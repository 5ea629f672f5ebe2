# SPDX-License-Identifier: GPL-3.0-or-later
"""What a program can do on a mount of either version of NFS."""

from __future__ import annotations

import errno
import itertools
import threading
from abc import ABC, abstractmethod
from collections.abc import Iterator
from dataclasses import dataclass, field
from enum import IntEnum
from typing import Final

from ctdbpy.errors import LabError
from ctdbpy.lab.clients.nfs.host import NfsHost
from ctdbpy.lab.clients.nfs.transport import Caller, Transport
from ctdbpy.net.rpc.oncrpc import RpcRefusedError, RpcService
from ctdbpy.wire.xdr import XdrReader

NFS_PORT: Final = 2049
#: A write with this flag is on stable storage when it is answered.
FILE_SYNC: Final = 2
LISTING_BYTES: Final = 4096
#: Linux's `timeo` for TCP.
_TIMEOUT_S: Final = 60.0
_RETRY_S: Final = 0.25
_owners = itertools.count(1)


class Status(IntEnum):
    """Errors of NFS that are no errno values of Linux. Source: RFC 8881, 15.1."""

    DQUOT = 69
    STALE = 70
    SERVERFAULT = 10006
    DELAY = 10008
    DENIED = 10010
    EXPIRED = 10011
    LOCKED = 10012
    GRACE = 10013
    WRONGSEC = 10016
    STALE_CLIENTID = 10022
    STALE_STATEID = 10023
    OLD_STATEID = 10024
    BAD_STATEID = 10025
    NO_GRACE = 10033
    RECLAIM_BAD = 10034
    RECLAIM_CONFLICT = 10035
    ADMIN_REVOKED = 10047
    BADSESSION = 10052
    COMPLETE_ALREADY = 10054
    SEQ_MISORDERED = 10063
    RETRY_UNCACHED_REP = 10068


_NAMES: Final = {**errno.errorcode, **{each.value: each.name for each in Status}}


class NfsError(LabError):
    """An error that a program would get. `status`: an errno value or a `Status`."""

    def __init__(self, status: int, reason: str = "") -> None:
        super().__init__(_NAMES.get(status, f"status {status}") + (f": {reason}" if reason else ""))
        self.status = status


@dataclass(slots=True, eq=False)
class NfsFile:
    """An open file, with a lock owner of its own.

    `locks`: offset and length of those that it holds. `lost`: why it has lost one, until it is closed. With
    NFSv4 its reads and writes then fail with EIO. With NFSv3 they go on, since Linux tells no program.
    """

    name: str
    handle: bytes
    is_writable: bool = True
    owner: int = field(default_factory=lambda: next(_owners))
    locks: set[tuple[int, int]] = field(default_factory=set)
    lost: str = ""
    open_stateid: bytes = b""
    lock_stateid: bytes = b""


class NfsMount(ABC):
    """An export that is mounted from an address. Mounting and all methods raise `NfsError`.

    `name`: the server's name, if the client has mounted by one. `reclaim_pause_s`: the client waits this long
    before it reclaims each lock. `reclaims_s`: the monotonic time of each reclaim that has succeeded.
    """

    def __init__(
        self,
        host: NfsHost,
        address: str,
        path: str,
        *,
        caller: Caller | None = None,
        name: str = "",
        reclaim_pause_s: float = 0.0,
    ) -> None:
        self.host = host
        self.address = address
        self.name = name or address
        self.files: list[NfsFile] = []
        self.reclaims_s: list[float] = []
        self._reclaim_pause_s = reclaim_pause_s
        self._caller = caller or Caller()
        self._transports: list[Transport] = []
        self._closed = threading.Event()
        #: Held for a call that uses or changes the client's state, and for a whole recovery.
        self._state_lock = threading.RLock()
        host.cleanup.callback(self._disconnect)
        self._mount(path)

    @abstractmethod
    def open(self, name: str, *, create: bool = True, mode: int = 0o666, write: bool = True) -> NfsFile:
        """Open a file by its path in the export. One that exists keeps its content."""

    @abstractmethod
    def lock(self, file: NfsFile, offset: int = 0, length: int = 0, *, is_waiting: bool = False) -> bool:
        """Ask for a write lock; length 0 is up to the end. Returns False if another owner has it.

        is_waiting: ask as for a program that waits. The server may then queue the request, and the caller
        has to repeat it until it succeeds.
        """

    @abstractmethod
    def unlock(self, file: NfsFile, offset: int = 0, length: int = 0) -> None:
        """Release a lock, by the range with which it was taken."""

    @abstractmethod
    def read(self, file: NfsFile, offset: int = 0, count: int = 1 << 16) -> bytes:
        """Read with one request."""

    @abstractmethod
    def write(self, file: NfsFile, offset: int, data: bytes) -> None:
        """Write to stable storage, with one request."""

    @abstractmethod
    def size(self, file: NfsFile) -> int:
        """Ask the server for a file's size, as Linux does before it appends under a new lock."""

    @abstractmethod
    def look_up(self, name: str) -> NfsFile:
        """Find a file without opening it. The server then checks its permissions at each read and write."""

    @abstractmethod
    def check_listing(self, directory: str) -> None:
        """Ask for the first entries of a directory, to see whether the server refuses that."""

    def close(self, file: NfsFile) -> None:
        """Release a file's locks, and close it."""
        for offset, length in sorted(file.locks):
            self.unlock(file, offset, length)
        self._release(file)
        with self._state_lock:
            self.files.remove(file)

    def unmount(self) -> None:
        """Close all files, and take leave of the server."""
        try:
            for file in list(self.files):
                self.close(file)
            self._unmount()
        finally:
            self._disconnect()

    @abstractmethod
    def _mount(self, path: str) -> None:
        """Connect, and find the export's file handle."""

    @abstractmethod
    def _release(self, file: NfsFile) -> None:
        """Have the server drop what it still has of a file whose locks are released."""

    @abstractmethod
    def _unmount(self) -> None:
        """Have the server drop what it has of this mount."""

    def _connect(self, service: RpcService, timeout_s: float = _TIMEOUT_S) -> Transport:
        self._transports.append(Transport(self.host, self.address, service, self._caller, timeout_s))
        return self._transports[-1]

    def _disconnect(self) -> None:
        self._closed.set()
        for transport in self._transports:
            transport.close()

    def _attempts(self) -> Iterator[None]:
        return self.host.attempts(f"the NFS server at {self.address}", _RETRY_S, self._closed)


def call(transport: Transport, procedure: int, arguments: bytes) -> XdrReader:
    """Make a call. A refusal by RPC, as of an unprivileged port, is an `NfsError`."""
    try:
        return transport.call(procedure, arguments)
    except RpcRefusedError as error:
        raise NfsError(errno.EACCES if "credentials" in str(error) else errno.EIO, str(error)) from None


def check_written(count: int, data: bytes) -> None:
    """Raise `NfsError` after a short write."""
    if count != len(data):
        raise NfsError(errno.EIO, f"the server has written {count} of {len(data)} bytes")
