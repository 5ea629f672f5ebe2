# SPDX-License-Identifier: GPL-3.0-or-later
"""A small ONC-RPC client: single calls over TCP or UDP, or several over one connection.

Source: RFC 5531 (RPC), RFC 1833 (port mapper: version 2 for IPv4, 3 and 4 for all).
"""

from __future__ import annotations

import errno
import os
import socket
import struct
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from typing import Final

from ctdbpy.errors import ServiceError
from ctdbpy.wire.xdr import XdrReader, opaque, uint

PORTMAPPER: Final = 100000
NFS: Final = 100003
MOUNT: Final = 100005
QUOTA: Final = 100011
LOCK_MANAGER: Final = 100021
STATUS: Final = 100024

PORTMAPPER_PORT: Final = 111

#: Longer replies are refused. The longest valid one is an NFS read of 1 MiB with its header.
REPLY_BYTES_MAX: Final = (1 << 20) + 1024
_CALL: Final = 0
_REPLY: Final = 1
_RPC_VERSION: Final = 2
_AUTH_NONE: Final = b"\0" * 8
_LAST_FRAGMENT: Final = 1 << 31
_GETPORT: Final = 3
_GETADDR: Final = 3
_SET: Final = 1
_UNSET: Final = 2
_UDP_FIRST_PAUSE_S: Final = 0.3
#: EPERM: this host's firewall has dropped the datagram, as it does while the node is silent.
_UNREACHABLE: Final = (errno.ECONNREFUSED, errno.EHOSTUNREACH, errno.ENETUNREACH, errno.EPERM)
_PRIVILEGED: Final = range(1023, 599, -1)
_NO_PROGRAM: Final = 1
_NO_VERSION: Final = 2
_ACCEPT_ERRORS: Final = {
    _NO_PROGRAM: "it does not serve that program",
    _NO_VERSION: "it does not serve that version",
    3: "it does not know that procedure",
    4: "it did not understand the arguments",
    5: "it failed",
}


@dataclass(frozen=True, slots=True)
class RpcService:
    """An RPC program. port: None means to ask the port mapper at the same address."""

    name: str
    program: int
    version: int
    port: int | None = None


class RpcRefusedError(ServiceError):
    """The server has replied with an RPC error."""


class VersionError(RpcRefusedError):
    """The called program does not support this version."""


class RpcTimeoutError(ServiceError):
    """The called program did not answer in time: it is busy, or hangs."""


def null(address: str, service: RpcService, transport: str = "tcp", *, timeout_s: float) -> None:
    """Call procedure 0, which does nothing but answer. Raises ServiceError."""
    call(address, service, 0, transport=transport, timeout_s=timeout_s)


def call(
    address: str,
    service: RpcService,
    procedure: int,
    arguments: bytes = b"",
    *,
    transport: str = "tcp",
    timeout_s: float,
    source: str | None = None,
    credential: bytes = _AUTH_NONE,
) -> XdrReader:
    """Call a procedure and return its result.

    source: local address to call from, with a privileged port, as statd expects of its peers. Raises
    ServiceError with the program, the address and the reason.
    """
    deadline_s = time.monotonic() + timeout_s
    kind: type[ServiceError] = ServiceError
    try:
        port = service.port
        if port is None:
            port = port_of(address, service, transport, timeout_s=_remaining_s(deadline_s))
            if port == 0:
                raise ServiceError(f"the port mapper knows no version {service.version} of it")
        xid = int.from_bytes(os.urandom(4), "big")
        message = encode_call(xid, service, procedure, arguments, credential)
        with _connect(address, port, transport, source, _remaining_s(deadline_s)) as connection:
            if transport != "tcp":
                return _call_udp(connection, xid, message, deadline_s)
            result = _call_tcp(connection, xid, message, deadline_s)
            if source is not None:
                # A reset frees the privileged port at once. TIME_WAIT would allow only seven calls a second.
                connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
            return result
    except TimeoutError:
        kind, reason = RpcTimeoutError, f"no answer within {timeout_s:g} s"
    except OSError as error:
        reason = error.strerror or str(error)
    except ServiceError as error:
        kind, reason = type(error), str(error)
    raise kind(f"cannot call {service.name} at '{address}' by {transport}: {reason}")


class Connection:
    """A TCP connection to a service with a known port. `source` is as for `call`.

    Its creation and its calls raise OSError, also after the timeout, and ServiceError.
    """

    def __init__(self, address: str, service: RpcService, *, source: str | None, timeout_s: float) -> None:
        assert service.port is not None, "the caller knows the port"
        self._service = service
        self._timeout_s = timeout_s
        self._socket = _connect(address, service.port, "tcp", source, timeout_s)

    def call(self, procedure: int, arguments: bytes, credential: bytes = _AUTH_NONE) -> XdrReader:
        """Call a procedure and return its result."""
        xid = int.from_bytes(os.urandom(4), "big")
        message = encode_call(xid, self._service, procedure, arguments, credential)
        return _call_tcp(self._socket, xid, message, time.monotonic() + self._timeout_s)

    def close(self) -> None:
        self._socket.close()


def port_of(address: str, service: RpcService, transport: str, *, timeout_s: float) -> int:
    """The port of a service, according to the port mapper at an address; 0 if it has none.

    For IPv6 the port mapper's versions 4 and 3 are asked, because a service may have another port there.
    Version 2 knows only the IPv4 port, and is asked if the port mapper supports no other. Raises
    ServiceError.
    """
    deadline_s = time.monotonic() + timeout_s
    if ":" in address:
        # Program, version, protocol. The address and the owner matter only for registrations.
        arguments = uint(service.program) + uint(service.version) + opaque(f"{transport}6".encode())
        arguments += opaque(b"") + opaque(b"")
        for version in (4, 3):
            with suppress(VersionError):
                uaddr = _call_portmapper(
                    address, version, _GETADDR, arguments, transport, deadline_s
                ).opaque()
                return _parse_port(uaddr)
    protocol = socket.IPPROTO_TCP if transport == "tcp" else socket.IPPROTO_UDP
    arguments = uint(service.program) + uint(service.version) + uint(protocol) + uint(0)
    return _call_portmapper(address, 2, _GETPORT, arguments, transport, deadline_s).uint()


def register(service: RpcService, transport: str, address: str, port: int, *, timeout_s: float) -> None:
    """Register a service with the local port mapper, replacing any old entry. Raises ServiceError."""
    deadline_s = time.monotonic() + timeout_s
    uaddr = opaque(f"{address}.{port >> 8}.{port & 255}".encode())
    mapping = uint(service.program) + uint(service.version) + opaque(transport.encode()) + uaddr + opaque(b"")
    _call_portmapper("127.0.0.1", 4, _UNSET, mapping, "tcp", deadline_s)
    if not _call_portmapper("127.0.0.1", 4, _SET, mapping, "tcp", deadline_s).uint():
        raise ServiceError(f"cannot register {service.name}: the port mapper refuses {transport} port {port}")


def _call_portmapper(
    address: str, version: int, procedure: int, arguments: bytes, transport: str, deadline_s: float
) -> XdrReader:
    mapper = RpcService("the port mapper", PORTMAPPER, version, PORTMAPPER_PORT)
    left_s = max(0.0, deadline_s - time.monotonic())
    return call(address, mapper, procedure, arguments, transport=transport, timeout_s=left_s)


def _parse_port(uaddr: bytes) -> int:
    """The port in a universal address such as `::1.2.83`: the last two numbers are its bytes. 0 if empty."""
    if not uaddr:
        return 0
    try:
        _host, high, low = uaddr.decode("ascii").rsplit(".", 2)
        return int(high) << 8 | int(low)
    except ValueError:
        raise ServiceError(f"the port mapper answers with {uaddr!r}, which is not an address") from None


def encode_call(
    xid: int, service: RpcService, procedure: int, arguments: bytes, credential: bytes = _AUTH_NONE
) -> bytes:
    """The bytes of a call, without the record mark that TCP needs."""
    head = struct.pack(">6I", xid, _CALL, _RPC_VERSION, service.program, service.version, procedure)
    return head + credential + _AUTH_NONE + arguments


def encode_empty_reply(xid: int) -> bytes:
    """The answer to a call that succeeded and has no result."""
    return struct.pack(">6I", xid, _REPLY, 0, 0, 0, 0)


def decode_reply(xid: int, data: bytes) -> XdrReader | None:
    """The result in a reply; None if it belongs to another call.

    Raises ServiceError if the call was refused.
    """
    reply = XdrReader(data)
    if reply.uint() != xid or reply.uint() != _REPLY:
        return None
    if reply.uint() != 0:
        raise RpcRefusedError(
            "it refuses the call: " + ("RPC version" if reply.uint() == 0 else "credentials")
        )
    reply.uint()
    reply.opaque()
    status = reply.uint()
    if status != 0:
        # PROG_UNAVAIL means that some other service owns the port.
        kind = {_NO_PROGRAM: ServiceError, _NO_VERSION: VersionError}.get(status, RpcRefusedError)
        raise kind(_ACCEPT_ERRORS.get(status, f"status {status}"))
    return reply


def record(message: bytes) -> bytes:
    """A message with the record mark that TCP needs."""
    return uint(_LAST_FRAGMENT | len(message)) + message


def unix_credential(uid: int = 0, gid: int = 0, machine: str = "localhost") -> bytes:
    """An AUTH_SYS credential: the caller's own statement of its user, group and host."""
    return uint(1) + opaque(uint(0) + opaque(machine.encode()) + uint(uid) + uint(gid) + uint(0))


def _connect(address: str, port: int, transport: str, source: str | None, timeout_s: float) -> socket.socket:
    family = socket.AF_INET6 if ":" in address else socket.AF_INET
    kind = socket.SOCK_STREAM if transport == "tcp" else socket.SOCK_DGRAM
    connection = socket.socket(family, kind)
    try:
        connection.settimeout(timeout_s)
        if source is not None:
            _bind_privileged(connection, source)
        connection.connect((address, port))
    except BaseException:
        connection.close()
        raise
    return connection


def _bind_privileged(connection: socket.socket, source: str) -> None:
    for port in _PRIVILEGED:
        try:
            connection.bind((source, port))
        except OSError:
            if port == _PRIVILEGED[-1]:
                raise
        else:
            return


def _call_tcp(connection: socket.socket, xid: int, message: bytes, deadline_s: float) -> XdrReader:
    connection.sendall(record(message))
    while True:
        reply = decode_reply(xid, read_record(connection, deadline_s))
        if reply is not None:
            return reply


def read_record(connection: socket.socket, deadline_s: float) -> bytes:
    """The next message of a TCP connection. Raises OSError, TimeoutError, ServiceError."""
    message = b""
    while True:
        mark = int.from_bytes(_read(connection, 4, deadline_s), "big")
        size = mark & ~_LAST_FRAGMENT
        if size + len(message) > REPLY_BYTES_MAX:
            raise ServiceError(f"it answers with {size} bytes, more than {REPLY_BYTES_MAX}")
        message += _read(connection, size, deadline_s)
        if mark & _LAST_FRAGMENT:
            return message


def _read(connection: socket.socket, size: int, deadline_s: float) -> bytes:
    data = bytearray()
    while len(data) < size:
        connection.settimeout(_remaining_s(deadline_s))
        part = connection.recv(size - len(data))
        if not part:
            raise ServiceError("it closed the connection")
        data += part
    return bytes(data)


def _call_udp(connection: socket.socket, xid: int, message: bytes, deadline_s: float) -> XdrReader:
    """Retransmit after 0.3 s, 0.6 s …: datagrams get lost, and a refusing server may be starting."""
    pause_s = _UDP_FIRST_PAUSE_S
    while True:
        with _ignore_unreachable():
            connection.send(message)
        until_s = time.monotonic() + min(pause_s, _remaining_s(deadline_s))
        pause_s *= 2
        while (left_s := until_s - time.monotonic()) > 0:
            connection.settimeout(left_s)
            data = b""
            with suppress(TimeoutError), _ignore_unreachable():
                data = connection.recv(1 << 16)
            reply = decode_reply(xid, data) if data else None
            if reply is not None:
                return reply


@contextmanager
def _ignore_unreachable() -> Iterator[None]:
    """Ignore ICMP unreachable errors: the server may answer the next datagram."""
    try:
        yield
    except OSError as error:
        if error.errno not in _UNREACHABLE:
            raise


def _remaining_s(deadline_s: float) -> float:
    left_s = deadline_s - time.monotonic()
    if left_s <= 0:
        raise TimeoutError
    return left_s
