# SPDX-License-Identifier: GPL-3.0-or-later
"""An NFSv4.1 mount: a session with one slot, and no delegations. Source: RFC 8881; recovery is in 8.4.2."""

from __future__ import annotations

import errno
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Final, TypeVar

from ctdbpy.errors import LabError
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
from ctdbpy.lab.clients.nfs.transport import hypers, uints
from ctdbpy.net.rpc import oncrpc
from ctdbpy.net.rpc.oncrpc import RpcService
from ctdbpy.wire.xdr import XdrReader, opaque, uint

_COMPOUND, _MINOR_VERSION = 1, 1
_CLOSE, _GETATTR, _GETFH, _LOCK, _LOCKU, _LOOKUP, _OPEN = 4, 9, 10, 12, 14, 15, 18
_PUTFH, _PUTROOTFH, _READ, _READDIR, _WRITE = 22, 24, 25, 26, 38
_EXCHANGE_ID, _CREATE_SESSION, _DESTROY_SESSION = 42, 43, 44
_SEQUENCE, _DESTROY_CLIENTID, _RECLAIM_COMPLETE = 53, 57, 58
#: Attributes.
_SIZE, _LEASE_TIME, _MODE = 4, 10, 33
_CLAIM_NULL, _CLAIM_PREVIOUS, _CLAIM_FH = 0, 1, 4
_NO_CREATE, _CREATE_UNCHECKED = uint(0), uints(1, 0)
_ACCESS_READ, _ACCESS_BOTH = 1, 3
_ANONYMOUS_STATEID: Final = bytes(16)
_WRITE_LOCK, _WAITING_WRITE_LOCK = 2, 4
_TO_THE_END: Final = (1 << 64) - 1
#: EXCHGID4_FLAG_SUPP_MOVED_REFER and BIND_PRINC_STATEID.
_CLIENT_FLAGS: Final = 0x101
#: Padding; bytes of a request, a reply and a cached reply; operations; slots; no RDMA.
_CHANNEL: Final = uints(0, 1 << 20, 1 << 20, 4096, 16, 1, 0)
#: The callback program, and AUTH_NONE as its only flavour.
_CALLBACK: Final = uints(0x40000000, 1, 0)
_SEQUENCE_RESULT_BYTES, _RESULT_HEADER_BYTES = 36, 8
_TRANSIENT: Final = (Status.DELAY, Status.GRACE, Status.RETRY_UNCACHED_REP)
_REVOKED: Final = (Status.EXPIRED, Status.BAD_STATEID, Status.STALE_STATEID, Status.ADMIN_REVOKED)

_T = TypeVar("_T")


class _SessionLostError(Exception):
    """The server does not know the session, or its client."""


class Nfs4Mount(NfsMount):
    """It notices a failover only by its next request. If it is idle, that comes after 2/3 of `lease_s`.

    All mounts of one machine have the same client name and verifier, but each has a session of its own.
    """

    def open(self, name: str, *, create: bool = True, mode: int = 0o666, write: bool = True) -> NfsFile:
        directory, _slash, last = name.rpartition("/")
        only_mode = uints(2, 0, 1 << _MODE - 32) + opaque(uint(mode))
        how = _CREATE_UNCHECKED + only_mode if create else _NO_CREATE
        file = NfsFile(name, b"", write)

        def attempt() -> None:
            opening = self._opening(file, how + uint(_CLAIM_NULL) + opaque(last.encode()))
            reply = self._in_session(_put(self._root), *_lookups(directory), opening)
            file.handle = self._in_session(_put(self._root), *_lookups(name), uint(_GETFH)).opaque()
            file.open_stateid = _read_stateid(reply)
            self.files.append(file)

        self._persist(attempt)
        return file

    def lock(self, file: NfsFile, offset: int = 0, length: int = 0, *, is_waiting: bool = False) -> bool:
        kind = _WAITING_WRITE_LOCK if is_waiting else _WRITE_LOCK
        try:
            self._with_state(file, lambda: self._request_lock(file, offset, length, kind, is_reclaim=False))
        except NfsError as error:
            if error.status != Status.DENIED:
                raise
            return False
        return True

    def unlock(self, file: NfsFile, offset: int = 0, length: int = 0) -> None:
        def attempt() -> None:
            if (offset, length) in file.locks:
                extent = hypers(offset, length or _TO_THE_END)
                self._on_file(file, uints(_LOCKU, _WRITE_LOCK, 0) + file.lock_stateid + extent)
                file.locks.remove((offset, length))

        self._persist(attempt)

    def read(self, file: NfsFile, offset: int = 0, count: int = 1 << 16) -> bytes:
        reply = self._transfer(file, _READ, hypers(offset) + uint(count))
        _is_end = reply.uint()
        return reply.opaque()

    def write(self, file: NfsFile, offset: int, data: bytes) -> None:
        check_written(
            self._transfer(file, _WRITE, hypers(offset) + uint(FILE_SYNC) + opaque(data)).uint(), data
        )

    def size(self, file: NfsFile) -> int:
        return self._persist(lambda: self._attribute(_put(file.handle), _SIZE))

    def look_up(self, name: str) -> NfsFile:
        found = self._persist(lambda: self._in_session(_put(self._root), *_lookups(name), uint(_GETFH)))
        return NfsFile(name, found.opaque(), open_stateid=_ANONYMOUS_STATEID)

    def check_listing(self, directory: str) -> None:
        listing = uint(_READDIR) + hypers(0, 0) + uints(LISTING_BYTES, LISTING_BYTES, 0)
        self._persist(lambda: self._in_session(_put(self._root), *_lookups(directory), listing))

    def _mount(self, path: str) -> None:
        self._nfs = self._connect(RpcService("nfs", oncrpc.NFS, 4, NFS_PORT))
        self._client_id = self._session = self._scope = b""
        self._session_number = self._sequence = 0
        self._must_reclaim = False
        self._renewed_s = time.monotonic()
        self.lease_s = 0
        walk = (uint(_PUTROOTFH), *_lookups(path), uint(_GETFH))
        try:
            self._root = self._persist(lambda: self._in_session(*walk)).opaque()
        except NfsError:
            self.unmount()
            raise
        threading.Thread(target=self._renew, daemon=True).start()

    def _release(self, file: NfsFile) -> None:
        def attempt() -> None:
            if file.open_stateid:
                self._on_file(file, uints(_CLOSE, 0) + file.open_stateid)
                file.open_stateid = b""

        self._persist(attempt)

    def _unmount(self) -> None:
        # The server refuses the second one if another mount of this machine has a session there.
        with self._state_lock, suppress(NfsError):
            self._closed.set()
            if self._session:
                self._alone(uint(_DESTROY_SESSION) + self._session)
                self._alone(uint(_DESTROY_CLIENTID) + self._client_id)

    # --- opens and locks --------------------------------------------------------------------------

    def _opening(self, file: NfsFile, how_and_claim: bytes) -> bytes:
        access = _ACCESS_BOTH if file.is_writable else _ACCESS_READ
        return uints(_OPEN, 0, access, 0) + self._client_id + opaque(b"open %d" % file.owner) + how_and_claim

    def _reopen(self, file: NfsFile, claim: bytes) -> None:
        reply = self._in_session(_put(file.handle), self._opening(file, _NO_CREATE + claim))
        file.open_stateid, file.lock_stateid = _read_stateid(reply), b""

    def _request_lock(
        self, file: NfsFile, offset: int, length: int, kind: int = _WRITE_LOCK, *, is_reclaim: bool
    ) -> None:
        if file.lock_stateid:
            locker = uint(False) + file.lock_stateid + uint(0)
        else:
            owner = self._client_id + opaque(b"lock %d" % file.owner)
            locker = uints(True, 0) + file.open_stateid + uint(0) + owner
        request = uints(_LOCK, kind, is_reclaim) + hypers(offset, length or _TO_THE_END) + locker
        reply = self._in_session(_put(file.handle), request) if is_reclaim else self._on_file(file, request)
        file.lock_stateid = _read_stateid(reply)
        file.locks.add((offset, length))

    def _transfer(self, file: NfsFile, operation: int, arguments: bytes) -> XdrReader:
        def attempt() -> XdrReader:
            stateid = file.lock_stateid if file.locks else file.open_stateid
            return self._on_file(file, uint(operation) + stateid + arguments)

        return self._with_state(file, attempt)

    def _with_state(self, file: NfsFile, action: Callable[[], _T]) -> _T:
        """Linux opens a file again whose state is gone, but never takes a lost lock again."""

        def attempt() -> _T:
            if file.lost:
                raise NfsError(errno.EIO, f"the lock is lost: {file.lost}")
            if not file.open_stateid:
                self._reopen(file, uint(_CLAIM_FH))
            return action()

        return self._persist(attempt)

    def _on_file(self, file: NfsFile, operation: bytes) -> XdrReader:
        try:
            return self._in_session(_put(file.handle), operation)
        except NfsError as error:
            if error.status not in _REVOKED:
                raise
            _drop_state(file, f"the server has answered {error}")
            raise NfsError(Status.DELAY) from None

    def _attribute(self, put: bytes, number: int) -> int:
        reply = self._in_session(put, uints(_GETATTR, 1, 1 << number))
        reply.read(4 * reply.uint())
        return int.from_bytes(reply.opaque(), "big")

    # --- the lease, and recovery ------------------------------------------------------------------

    def _persist(self, action: Callable[[], _T]) -> _T:
        """Repeat an action until the server has decided on it. Recover first if that is needed."""

        def attempt() -> _T:
            with self._state_lock:
                if not self._session:
                    self._establish_session()
                if self._must_reclaim:
                    self._reclaim()
                return action()

        attempts = self._attempts()
        while True:
            next(attempts)
            with suppress(_SessionLostError):
                return self._despite_delays(attempt)

    def _despite_delays(self, action: Callable[[], _T]) -> _T:
        attempts = self._attempts()
        while True:
            next(attempts)
            try:
                return action()
            except NfsError as error:
                if error.status not in _TRANSIENT:
                    raise

    def _renew(self) -> None:
        def left_s() -> float:
            return self._renewed_s + self.lease_s * 2 / 3 - time.monotonic()

        while not self._closed.wait(max(left_s(), 0.1)):
            if left_s() <= 0:
                with suppress(LabError):  # The program's next call gets the error, too.
                    self._persist(self._in_session)

    def _establish_session(self) -> None:
        if not self._client_id:
            self._exchange_id()
        arguments = self._client_id + uints(self._session_number, 0) + _CHANNEL * 2 + _CALLBACK
        try:
            self._session = self._alone(uint(_CREATE_SESSION) + arguments).read(16)
        except NfsError as error:
            if error.status not in (Status.STALE_CLIENTID, Status.SEQ_MISORDERED, Status.EXPIRED):
                raise
            self._client_id = b""
            self._must_reclaim |= error.status != Status.SEQ_MISORDERED
            raise _SessionLostError from None
        self._session_number += 1
        self._sequence = 1

    def _exchange_id(self) -> None:
        owner = self.host.verifier + opaque(f"Linux NFSv4.1 {self.host.name}".encode())
        reply = self._alone(uint(_EXCHANGE_ID) + owner + uints(_CLIENT_FLAGS, 0, 0))
        self._client_id, self._session_number = reply.read(8), reply.uint()
        _flags, _protection, _minor_id, _major_id = reply.uint(), reply.uint(), reply.read(8), reply.opaque()
        scope = reply.opaque()
        self._must_reclaim |= not self.lease_s
        for file in self.files if scope != self._scope else ():
            _drop_state(file, "the new server has another scope")
        self._scope = scope

    def _reclaim(self) -> None:
        self.lease_s = self._attribute(uint(_PUTROOTFH), _LEASE_TIME)
        for file in self.files:
            if file.open_stateid:
                self._reclaim_file(file)
        with suppress(NfsError):  # Another mount of this machine may have sent it.
            self._despite_delays(lambda: self._in_session(uints(_RECLAIM_COMPLETE, False)))
        self._must_reclaim = False

    def _reclaim_file(self, file: NfsFile) -> None:
        try:
            self._despite_delays(lambda: self._reopen(file, uints(_CLAIM_PREVIOUS, 0)))
        except NfsError as error:
            _drop_state(file, f"the reclaim of its open got {error}")
        for lock in sorted(file.locks):
            self._closed.wait(self._reclaim_pause_s)
            try:
                self._despite_delays(partial(self._request_lock, file, *lock, is_reclaim=True))
                self.reclaims_s.append(time.monotonic())
            except NfsError as error:
                file.locks.remove(lock)
                file.lost = f"its reclaim got {error}"

    # --- compounds --------------------------------------------------------------------------------

    def _in_session(self, *operations: bytes) -> XdrReader:
        """Return the result of the last operation. The others must be ones without a result."""
        is_cached = not any(each.startswith(uint(_READ)) for each in operations)
        sequence = uint(_SEQUENCE) + self._session + uints(self._sequence, 0, 0, is_cached)
        for _ in self._attempts():
            sent_s = time.monotonic()
            status, count, reply = self._compound(sequence, *operations)
            if status != Status.DELAY or count > 1:
                break
        if (status and count <= 1) or status in (Status.STALE_CLIENTID, Status.BADSESSION):
            session, self._session = self._session, b""
            self._compound(uint(_DESTROY_SESSION) + session)
            raise _SessionLostError
        self._sequence += 1
        self._renewed_s = sent_s
        if status:
            raise NfsError(status)
        reply.read(_SEQUENCE_RESULT_BYTES + count * _RESULT_HEADER_BYTES)
        return reply

    def _alone(self, operation: bytes) -> XdrReader:
        status, _count, reply = self._compound(operation)
        if status:
            raise NfsError(status)
        reply.read(_RESULT_HEADER_BYTES)
        return reply

    def _compound(self, *operations: bytes) -> tuple[int, int, XdrReader]:
        """Return the status, the number of results, and those."""
        header = opaque(b"") + uints(_MINOR_VERSION, len(operations))
        reply = call(self._nfs, _COMPOUND, header + b"".join(operations))
        status, _tag = reply.uint(), reply.opaque()
        return status, reply.uint(), reply


def _put(handle: bytes) -> bytes:
    return uint(_PUTFH) + opaque(handle)


def _lookups(path: str) -> list[bytes]:
    return [uint(_LOOKUP) + opaque(part.encode()) for part in path.split("/") if part]


def _read_stateid(reply: XdrReader) -> bytes:
    """The sequence number 0 stands for the current one."""
    return uint(0) + reply.read(16)[4:]


def _drop_state(file: NfsFile, reason: str) -> None:
    if file.locks:
        file.lost = reason
    file.locks.clear()
    file.open_stateid = file.lock_stateid = b""
