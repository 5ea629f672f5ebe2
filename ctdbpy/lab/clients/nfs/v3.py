# SPDX-License-Identifier: GPL-3.0-or-later
"""An NFSv3 mount with NLM locks, all by TCP. Source: RFC 1813."""

from __future__ import annotations

import errno
import threading
import time
from contextlib import closing
from enum import IntEnum
from typing import Final

from ctdbpy.errors import LabError
from ctdbpy.lab.clients.nfs.callbacks import Notice
from ctdbpy.lab.clients.nfs.mount import (
    FILE_SYNC,
    LISTING_BYTES,
    NFS_PORT,
    NfsError,
    NfsFile,
    NfsMount,
    Status,
    call,
    check_written,
)
from ctdbpy.lab.clients.nfs.transport import Transport, hypers, uints
from ctdbpy.net.rpc import oncrpc
from ctdbpy.net.rpc.oncrpc import RpcService
from ctdbpy.wire.xdr import XdrReader, opaque, uint

_MOUNTD: Final = RpcService("mountd", oncrpc.MOUNT, 3)
_MNT, _UMNT = 1, 3
_GETATTR, _LOOKUP, _READ, _WRITE, _CREATE, _READDIR = 1, 3, 6, 7, 8, 16
_LOCK, _UNLOCK = 2, 4
_UNCHECKED: Final = 0
#: The sizes of fattr3 and wcc_attr, and where the former has the file's size.
_ATTRIBUTES_BYTES, _OLD_ATTRIBUTES_BYTES, _SIZE_OFFSET = 84, 24, 20
#: Linux's `nlm_timeout`.
_LOCK_TIMEOUT_S: Final = 10.0
#: The NSM state of a client in its first boot.
_OWN_STATE: Final = 1


class _Nlm(IntEnum):
    GRANTED = 0
    DENIED = 1
    DENIED_NOLOCKS = 2
    BLOCKED = 3
    DENIED_GRACE_PERIOD = 4
    DEADLCK = 5
    ROFS = 6
    STALE_FH = 7
    FBIG = 8
    FAILED = 9


class Nfs3Mount(NfsMount):
    """It reclaims its locks when its machine gets an SM_NOTIFY about this server, with a new state number."""

    def open(self, name: str, *, create: bool = True, mode: int = 0o666, write: bool = True) -> NfsFile:
        directory, _slash, last = name.rpartition("/")
        place = opaque(self.look_up(directory).handle) + opaque(last.encode())
        try:
            found = self._request(self._nfs, _LOOKUP, place)
        except NfsError as error:
            if error.status != errno.ENOENT or not create:
                raise
            only_mode = uints(True, mode, 0, 0, 0, 0, 0)
            created = self._request(self._nfs, _CREATE, place + uint(_UNCHECKED) + only_mode)
            found = created if created.uint() else self._request(self._nfs, _LOOKUP, place)
        file = NfsFile(name, found.opaque(), write)
        self.files.append(file)
        return file

    def lock(self, file: NfsFile, offset: int = 0, length: int = 0, *, is_waiting: bool = False) -> bool:
        for _ in self._attempts():
            with self._state_lock:
                status = self._request_lock(file, offset, length, is_reclaim=False, is_waiting=is_waiting)
                if status is _Nlm.GRANTED:
                    file.locks.add((offset, length))
            if status is not _Nlm.DENIED_GRACE_PERIOD:
                break
        refusal = _Nlm.BLOCKED if is_waiting else _Nlm.DENIED
        if status not in (_Nlm.GRANTED, refusal):
            raise NfsError(errno.ENOLCK, f"the lock got {status.name}")
        return status is _Nlm.GRANTED

    def unlock(self, file: NfsFile, offset: int = 0, length: int = 0) -> None:
        # Linux forgets the lock first, so it does not reclaim one whose release waits for a grace period.
        with self._state_lock:
            file.locks.discard((offset, length))
        for _ in self._attempts():
            status = self._call_nlm(_UNLOCK, self._describe_lock(file, offset, length))
            if status is not _Nlm.DENIED_GRACE_PERIOD:
                break
        if status is not _Nlm.GRANTED:
            raise NfsError(errno.ENOLCK, f"the unlock got {status.name}")

    def read(self, file: NfsFile, offset: int = 0, count: int = 1 << 16) -> bytes:
        reply = self._request(self._nfs, _READ, opaque(file.handle) + hypers(offset) + uint(count))
        reply.read(_ATTRIBUTES_BYTES * reply.uint())
        _count, _is_end = reply.uint(), reply.uint()
        return reply.opaque()

    def write(self, file: NfsFile, offset: int, data: bytes) -> None:
        place = opaque(file.handle) + hypers(offset)
        reply = self._request(self._nfs, _WRITE, place + uints(len(data), FILE_SYNC) + opaque(data))
        reply.read(_OLD_ATTRIBUTES_BYTES * reply.uint())
        reply.read(_ATTRIBUTES_BYTES * reply.uint())
        check_written(reply.uint(), data)

    def size(self, file: NfsFile) -> int:
        reply = self._request(self._nfs, _GETATTR, opaque(file.handle))
        reply.read(_SIZE_OFFSET)
        return int.from_bytes(reply.read(8), "big")

    def check_listing(self, directory: str) -> None:
        self._request(
            self._nfs, _READDIR, opaque(self.look_up(directory).handle) + hypers(0, 0) + uint(LISTING_BYTES)
        )

    def look_up(self, name: str) -> NfsFile:
        handle = self._root
        for part in filter(None, name.split("/")):
            handle = self._request(self._nfs, _LOOKUP, opaque(handle) + opaque(part.encode())).opaque()
        return NfsFile(name, handle)

    def _mount(self, path: str) -> None:
        self._path = opaque(path.encode())
        with closing(self._connect(_MOUNTD)) as mountd:
            self._root = self._request(mountd, _MNT, self._path).opaque()
        self._nfs = self._connect(RpcService("nfs", oncrpc.NFS, 3, NFS_PORT))
        self._nlm = self._connect(RpcService("nlockmgr", oncrpc.LOCK_MANAGER, 4), _LOCK_TIMEOUT_S)
        self._server_state: int | None = None
        self.host.notice_handlers.append(self._on_notice)

    def _release(self, file: NfsFile) -> None:
        if file.lost:
            self.unlock(file)  # A server may refuse the reclaim of a lock that it still has.

    def _unmount(self) -> None:
        call(self._connect(_MOUNTD), _UMNT, self._path)

    def _request(self, transport: Transport, procedure: int, arguments: bytes) -> XdrReader:
        for _ in self._attempts():
            reply = call(transport, procedure, arguments)
            if (status := reply.uint()) != Status.DELAY:
                break
        if status:
            raise NfsError(status)
        return reply

    # --- locks ------------------------------------------------------------------------------------

    def _on_notice(self, notice: Notice) -> None:
        if self.host.is_about(notice, self.name) and notice.state != self._server_state:
            self._server_state = notice.state
            threading.Thread(target=self._reclaim, args=(notice.state,), daemon=True).start()

    def _reclaim(self, state: int) -> None:
        with self._state_lock:
            for file, lock in [(each, held) for each in self.files for held in sorted(each.locks)]:
                if self._closed.wait(self._reclaim_pause_s) or state != self._server_state:
                    return  # The thread of a newer notice begins again.
                try:
                    answer = self._request_lock(file, *lock, is_reclaim=True).name
                except LabError as error:
                    answer = str(error)
                if answer == _Nlm.GRANTED.name:
                    self.reclaims_s.append(time.monotonic())
                else:
                    file.locks.discard(lock)
                    file.lost = f"its reclaim got {answer}"

    def _request_lock(
        self, file: NfsFile, offset: int, length: int, *, is_reclaim: bool, is_waiting: bool = False
    ) -> _Nlm:
        exclusive = uints(is_waiting, True)
        lock = self._describe_lock(file, offset, length)
        return self._call_nlm(_LOCK, exclusive + lock + uints(is_reclaim, _OWN_STATE))

    def _describe_lock(self, file: NfsFile, offset: int, length: int) -> bytes:
        owner = opaque(f"{file.owner}@{self.host.name}".encode()) + uint(file.owner)
        return opaque(self.host.name.encode()) + opaque(file.handle) + owner + hypers(offset, length)

    def _call_nlm(self, procedure: int, arguments: bytes) -> _Nlm:
        reply = call(self._nlm, procedure, opaque(b"lab") + arguments)
        reply.opaque()  # The cookie.
        return _Nlm(reply.uint())
