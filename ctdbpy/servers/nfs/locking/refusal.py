# SPDX-License-Identifier: GPL-3.0-or-later
"""A lock manager that grants nothing, for a node that has a router between it and the lock node.

Such a node cannot forward lock traffic, and its own server must not grant locks that the lock node does not
know. A closed port would not do: Linux repeats the call for ever. So each request gets NLM4_DENIED_NOLOCKS,
which a program sees as ENOLCK. An unlock succeeds, because Linux sends one after a failed request, too.

Source: RFC 1813 6.1; RFC 5531 9.
"""

from __future__ import annotations

import socket
import threading
import time
from collections.abc import Callable, Iterable
from contextlib import ExitStack, suppress
from typing import Final

from ctdbpy.errors import CtdbpyError, ServiceError
from ctdbpy.net.rpc import oncrpc
from ctdbpy.servers.nfs.locking.forwarding.routing import REFUSAL_PORT
from ctdbpy.waiting import sleep_until
from ctdbpy.wire.xdr import XdrReader, opaque, uint

_CALL, _REPLY, _RPC_VERSION = 0, 1, 2
_SUCCESS, _PROG_UNAVAIL, _PROC_UNAVAIL = 0, 1, 3
_NULL, _TEST, _LOCK, _CANCEL, _UNLOCK, _SHARE, _UNSHARE, _NM_LOCK, _FREE_ALL = 0, 1, 2, 3, 4, 20, 21, 22, 23
_GRANTED, _DENIED_NOLOCKS = uint(0), uint(2)
#: By procedure: its result after the cookie. That of a share ends with a sequence number.
_RESULTS: Final = {
    _TEST: _DENIED_NOLOCKS,
    _LOCK: _DENIED_NOLOCKS,
    _NM_LOCK: _DENIED_NOLOCKS,
    _CANCEL: _GRANTED,
    _UNLOCK: _GRANTED,
    _SHARE: _DENIED_NOLOCKS + uint(0),
    _UNSHARE: _GRANTED + uint(0),
}
_IP_PKTINFO: Final = 8
_CALL_BYTES_MAX, _CONTROL_BYTES_MAX = 8192, 256
_CONNECTIONS_MAX: Final = 128
#: A client connects again for its next call.
_IDLE_S: Final = 10.0


def answer(call: bytes) -> bytes:
    """The reply to a call of NLM. Raises CtdbpyError if it is none."""
    reader = XdrReader(call)
    xid, kind, rpc_version, program, _version, procedure = (reader.uint() for _ in range(6))
    if (kind, rpc_version) != (_CALL, _RPC_VERSION):
        raise ServiceError("cannot answer a message that is no call")
    for _credentials_and_verifier in range(2):
        reader.uint()
        reader.opaque()
    accepted = uint(xid) + uint(_REPLY) + uint(0) + uint(0) + opaque(b"")
    if program != oncrpc.LOCK_MANAGER:
        return accepted + uint(_PROG_UNAVAIL)
    if procedure in (_NULL, _FREE_ALL):
        return accepted + uint(_SUCCESS)
    if procedure not in _RESULTS:
        return accepted + uint(_PROC_UNAVAIL)
    return accepted + uint(_SUCCESS) + opaque(reader.opaque()) + _RESULTS[procedure]


class RefusingLockManager:
    """Answers by TCP and UDP, in threads that end with the process."""

    def __init__(self, port: int = REFUSAL_PORT) -> None:
        self._port = port
        self._versions: set[int] = set()
        self._slots = threading.Semaphore(_CONNECTIONS_MAX)

    def listen(self, versions: Iterable[int]) -> None:
        """Begin to answer by these IP versions, unless it does. Raises ServiceError."""
        for version in set(versions) - self._versions:
            try:
                listener, datagrams = self._bind(version)
            except OSError as error:
                raise ServiceError(
                    f"cannot refuse NFSv3 locks at port {self._port}: {error.strerror}"
                ) from None
            self._versions.add(version)
            _start(self._accept, listener)
            _start(self._answer_datagrams, datagrams)

    def _bind(self, version: int) -> tuple[socket.socket, socket.socket]:
        family = socket.AF_INET if version == 4 else socket.AF_INET6
        with ExitStack() as opened:
            listener = opened.enter_context(socket.create_server(("", self._port), family=family))
            datagrams = opened.enter_context(socket.socket(family, socket.SOCK_DGRAM))
            if version == 4:
                datagrams.setsockopt(socket.IPPROTO_IP, _IP_PKTINFO, 1)
            else:
                datagrams.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
                datagrams.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_RECVPKTINFO, 1)
            datagrams.bind(("", self._port))
            opened.pop_all()
        return listener, datagrams

    def _accept(self, listener: socket.socket) -> None:
        while True:
            self._slots.acquire()
            try:
                _start(self._answer_connection, listener.accept()[0])
            except OSError:
                self._slots.release()
                sleep_until(time.monotonic() + 1.0)  # The process may have run out of descriptors.

    def _answer_connection(self, connection: socket.socket) -> None:
        with suppress(OSError, CtdbpyError), connection:
            while True:
                call = oncrpc.read_record(connection, time.monotonic() + _IDLE_S)
                connection.sendall(oncrpc.record(answer(call)))
        self._slots.release()

    def _answer_datagrams(self, datagrams: socket.socket) -> None:
        while True:
            with suppress(OSError, CtdbpyError):
                call, called_address, _flags, client = datagrams.recvmsg(_CALL_BYTES_MAX, _CONTROL_BYTES_MAX)
                # The reply has to come from the address that was called.
                datagrams.sendmsg([answer(call)], called_address, 0, client)


def _start(serve: Callable[[socket.socket], None], source: socket.socket) -> None:
    threading.Thread(target=serve, args=(source,), daemon=True).start()
