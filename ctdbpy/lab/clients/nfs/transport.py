# SPDX-License-Identifier: GPL-3.0-or-later
"""The TCP connection of a hard mount: it reconnects, and repeats a call until that is answered."""

from __future__ import annotations

import itertools
import secrets
import socket
import struct
import threading
import time
from contextlib import suppress
from dataclasses import dataclass
from typing import Final

from ctdbpy.errors import ServiceError
from ctdbpy.lab.clients.nfs.host import NfsHost
from ctdbpy.net.rpc import oncrpc
from ctdbpy.net.rpc.oncrpc import RpcService
from ctdbpy.wire.xdr import XdrReader, opaque, uint

_CONNECT_TIMEOUT_S: Final = 1.0
_RETRY_S: Final = 0.5
_AUTH_SYS: Final = 1
#: The ports of Linux's client.
_PRIVILEGED: Final = range(665, 1024)
_ports = itertools.cycle(_PRIVILEGED)


@dataclass(frozen=True, slots=True)
class Caller:
    """A client's user, by default the owner of the test bed's export. is_privileged: a port below 1024."""

    uid: int = 2000
    gid: int = 2000
    groups: tuple[int, ...] = ()
    is_privileged: bool = True


def uints(*numbers: int) -> bytes:
    """Numbers of 32 bits."""
    return b"".join(map(uint, numbers))


def hypers(*numbers: int) -> bytes:
    """Numbers of 64 bits."""
    return b"".join(number.to_bytes(8, "big") for number in numbers)


class Transport:
    """One call at a time. A call without an answer for `timeout_s` is repeated on a new connection."""

    def __init__(
        self, host: NfsHost, address: str, service: RpcService, caller: Caller, timeout_s: float
    ) -> None:
        self._host = host
        self._address = address
        self._service = service
        self._is_privileged = caller.is_privileged
        self._timeout_s = timeout_s
        ids = uints(caller.uid, caller.gid, len(caller.groups), *caller.groups)
        self._credential = uint(_AUTH_SYS) + opaque(uint(0) + opaque(host.name.encode()) + ids)
        self._xids = itertools.count(secrets.randbits(31))
        self._connection: socket.socket | None = None
        self._turn = threading.Lock()
        self._closed = threading.Event()

    def call(self, procedure: int, arguments: bytes) -> XdrReader:
        """Return the result. Raises `RpcRefusedError`, and what `NfsHost.attempts` raises."""
        xid = next(self._xids)
        message = oncrpc.record(
            oncrpc.encode_call(xid, self._service, procedure, arguments, self._credential)
        )
        attempts = self._host.attempts(f"{self._service.name} at {self._address}", _RETRY_S, self._closed)
        with self._turn:
            while True:
                next(attempts)
                try:
                    connection = self._connection or self._connect()
                    connection.sendall(message)
                    deadline_s = time.monotonic() + self._timeout_s
                    while not self._closed.is_set():
                        if reply := oncrpc.decode_reply(xid, oncrpc.read_record(connection, deadline_s)):
                            return reply
                except oncrpc.RpcRefusedError:
                    raise
                except (OSError, ServiceError):
                    self._disconnect()

    def close(self) -> None:
        """Disconnect, and end a call that waits."""
        self._closed.set()
        if connection := self._connection:
            with suppress(OSError):
                connection.shutdown(socket.SHUT_RDWR)
        with self._turn:
            self._disconnect()

    def _connect(self) -> socket.socket:
        with self._host.network():
            port = self._service.port or oncrpc.port_of(
                self._address, self._service, "tcp", timeout_s=_CONNECT_TIMEOUT_S
            )
            connection = socket.socket(socket.AF_INET6 if ":" in self._address else socket.AF_INET)
        self._connection = connection
        # Otherwise the kernel could deliver a call after we have closed, and repeated it elsewhere.
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        connection.settimeout(_CONNECT_TIMEOUT_S)
        connection.bind((self._host.address, next(_ports) if self._is_privileged else 0))
        connection.connect((self._address, port))
        return connection

    def _disconnect(self) -> None:
        if self._connection:
            self._connection.close()
            self._connection = None
