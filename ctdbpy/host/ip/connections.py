# SPDX-License-Identifier: GPL-3.0-or-later
"""Lists and kills this host's TCP connections at an address.

Normally the kernel kills them (SOCK_DESTROY): the program gets ECONNABORTED, and the client gets a reset if
the address is still on this host. If the kernel was built without that, raw packets do it: an unexpected ACK
makes the client send its sequence numbers, and with these both ends are reset. Listening sockets are left
alone.

Source: Linux' uapi headers inet_diag.h, sock_diag.h; packet(7), bpf(2); RFC 5961 3.2; docs/reference 7.15.
"""

from __future__ import annotations

import ctypes
import errno
import select
import socket
import struct
import time
from collections.abc import Collection, Iterable, Iterator
from dataclasses import dataclass
from typing import Final, Protocol

from ctdbpy.host.ip import raw_packets
from ctdbpy.host.ip.netlink import READ_BYTES, Netlink, parse_attributes
from ctdbpy.host.ip.raw_packets import ETHERTYPE_IPV4, ETHERTYPE_IPV6, Segment, TcpFlag

#: The netlink family that reports on sockets.
FAMILY: Final = 4
#: How long to wait for the clients' sequence numbers.
ACK_TIMEOUT_S: Final = 0.1

_BY_FAMILY: Final = 20
_DESTROY: Final = 21
_TCP_ESTABLISHED: Final = 1
_TCP_SYN_RECV: Final = 3
_TCP_FIN_WAIT1: Final = 4
_TCP_CLOSE: Final = 7
_TCP_CLOSE_WAIT: Final = 8
_TCP_LISTEN: Final = 10
#: In these states the client may be waiting for a reply or a FIN from this host.
_CLIENT_WAITS: Final = (_TCP_ESTABLISHED, _TCP_SYN_RECV, _TCP_FIN_WAIT1, _TCP_CLOSE_WAIT)
#: All TCP states except CLOSE and LISTEN.
_ALL_STATES: Final = 0x1FFE & ~(1 << _TCP_CLOSE | 1 << _TCP_LISTEN)
_MAPPED: Final = bytes(10) + b"\xff\xff"

_REQUEST: Final = struct.Struct("=BBBxI")
_IDENTITY: Final = struct.Struct("!HH16s16s")
_IDENTITY_BYTES: Final = 48
_INODE: Final = struct.Struct("=68xI")
#: The attribute with `struct tcp_info`, and its last_data_recv, bytes_acked and bytes_received.
_INFO: Final = 2
_COUNTERS: Final = struct.Struct("=52xI64xQQ")
#: A filter program for the kernel. It compares the port and then jumps: 8 bytes if it is equal, to the end,
#: which accepts the socket; otherwise 12 bytes, beyond the end, which rejects it.
_BYTECODE: Final = struct.Struct("=HHBBHBBH")
_REQUEST_BYTECODE: Final = 1
_PORT_EQUALS: Final = 11
_SO_ATTACH_FILTER: Final = 26
_FILTER: Final = struct.Struct("=HBBI")
#: SKNLGRP_INET_TCP_DESTROY and SKNLGRP_INET6_TCP_DESTROY. Each of their packets has one message.
_DESTROY_GROUPS: Final = 0x1 | 0x4
_HEADER_BYTES: Final = 16
_PORT_OFFSET: Final = _HEADER_BYTES + 4
_SO_RCVBUFFORCE: Final = 33
#: Room for some thousand connections that end together, as at a failover.
_ENDINGS_BYTES: Final = 4 << 20


@dataclass(frozen=True, slots=True)
class TcpSocket:
    """A socket of this host. `identity` is the kernel's name for it.

    client_waits: the client would hang if the socket vanished without a RST.
    idle_s: how long ago it received data; only `all_sockets` and `established_at` tell that, and the
    bytes.
    retransmits: how often it has repeated a packet that is still not acknowledged.
    """

    address: bytes
    port: int
    client: bytes
    client_port: int
    is_established: bool
    client_waits: bool
    family: int
    identity: bytes
    inode: int = 0
    idle_s: float = 0.0
    retransmits: int = 0
    sent_bytes: int = 0
    received_bytes: int = 0

    @property
    def cookie(self) -> bytes:
        """The part of `identity` that stays the same when the connection ends."""
        return self.identity[-8:]


class Identified(Protocol):
    """A socket, by the kernel's name for it."""

    @property
    def family(self) -> int: ...

    @property
    def identity(self) -> bytes: ...


def list_sockets(netlink: Netlink, addresses: Collection[bytes], *, port: int = 0) -> list[TcpSocket]:
    """Return the sockets at these addresses (and this port), without listening ones. Raises OSError."""
    try:
        return _query_sock_diag(netlink, addresses, port)
    except FileNotFoundError:
        # The kernel has no module tcp_diag, but it has these files.
        return [each for each in _read_proc_net() if each.address in addresses and port in (0, each.port)]


def all_sockets(netlink: Netlink) -> list[TcpSocket]:
    """Return all sockets of this host, without listening ones. Raises OSError."""
    return _in_states(netlink, _ALL_STATES)


def established_at(netlink: Netlink, port: int) -> list[TcpSocket]:
    """Return the established connections to a port of this host. Raises OSError."""
    try:
        return _in_states(netlink, 1 << _TCP_ESTABLISHED, _port_filter(port))
    except FileNotFoundError:  # The kernel has no module tcp_diag.
        return [each for each in _read_proc_net() if each.is_established and each.port == port]


def all_at(netlink: Netlink, port: int) -> list[TcpSocket]:
    """Return the connections to a port of this host, also those that begin or end. Raises OSError."""
    return _in_states(netlink, _ALL_STATES, _port_filter(port))


def open_endings(ports: Collection[int]) -> socket.socket:
    """Open a socket that gets the last counters of each connection to these ports. Raises OSError."""
    flags = socket.SOCK_RAW | socket.SOCK_CLOEXEC | socket.SOCK_NONBLOCK
    endings = socket.socket(socket.AF_NETLINK, flags, FAMILY)
    try:
        # Load the port. If it is one of these, skip to the last instruction, which accepts the message.
        tests = [(0x15, len(ports) - number, 0, port) for number, port in enumerate(ports)]
        attach_filter(
            endings, [(0x28, 0, 0, _PORT_OFFSET), *tests, (0x06, 0, 0, 0), (0x06, 0, 0, 0xFFFFFFFF)]
        )
        try:
            endings.setsockopt(socket.SOL_SOCKET, _SO_RCVBUFFORCE, _ENDINGS_BYTES)
        except PermissionError:
            endings.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, _ENDINGS_BYTES)
        endings.bind((0, _DESTROY_GROUPS))
    except OSError:
        endings.close()
        raise
    return endings


def read_endings(endings: socket.socket) -> Iterator[TcpSocket]:
    """Yield the connections that have ended, except those lost in a full buffer. Raises OSError."""
    while True:
        try:
            message = endings.recv(READ_BYTES)
        except BlockingIOError:
            return
        except OSError as error:
            if error.errno != errno.ENOBUFS:
                raise
        else:
            yield _parse_socket(message[_HEADER_BYTES:])


def listening_ports(netlink: Netlink) -> set[int]:
    """Return the ports at which this host accepts connections. Raises OSError."""
    return {each.port for each in _in_states(netlink, 1 << _TCP_LISTEN)}


def _in_states(netlink: Netlink, states: int, bytecode: bytes = b"") -> list[TcpSocket]:
    requests = (_dump_request(family, states, 1 << _INFO - 1) for family in (socket.AF_INET, socket.AF_INET6))
    return [
        _parse_socket(each)
        for request in requests
        for _, each in netlink.dump(_BY_FAMILY, request + bytecode)
    ]


def _port_filter(port: int) -> bytes:
    return _BYTECODE.pack(_BYTECODE.size, _REQUEST_BYTECODE, _PORT_EQUALS, 8, 12, 0, 0, port)


def _dump_request(family: int, states: int = _ALL_STATES, attributes: int = 0) -> bytes:
    return _REQUEST.pack(family, socket.IPPROTO_TCP, attributes, states) + bytes(_IDENTITY_BYTES)


def _read_proc_net() -> Iterator[TcpSocket]:
    """Yield all sockets from /proc/net/tcp and tcp6, which do not tell their `identity`. Raises OSError."""
    for family, name in ((socket.AF_INET, "tcp"), (socket.AF_INET6, "tcp6")):
        try:
            with open(f"/proc/net/{name}", encoding="ascii") as table:
                lines = table.readlines()
        except FileNotFoundError:
            continue
        for line in lines[1:]:
            _number, local, remote, state, *_rest = line.split()
            (address, port), (client, client_port) = map(_parse_endpoint, (local, remote))
            number = int(state, 16)
            if _ALL_STATES & 1 << number:
                yield TcpSocket(
                    normalize_address(family, address),
                    port,
                    normalize_address(family, client),
                    client_port,
                    number == _TCP_ESTABLISHED,
                    number in _CLIENT_WAITS,
                    family,
                    b"",
                )


def _parse_endpoint(text: str) -> tuple[bytes, int]:
    """Parse address and port. The address is written as 32-bit words in the machine's byte order."""
    address, _, port = text.partition(":")
    words = [int(address[first : first + 8], 16) for first in range(0, len(address), 8)]
    return struct.pack(f"={len(words)}I", *words), int(port, 16)


def _query_sock_diag(netlink: Netlink, addresses: Collection[bytes], port: int) -> list[TcpSocket]:
    padded = {address if len(address) == 16 else address.ljust(16, b"\0") for address in addresses}
    mapped = {_MAPPED + address for address in addresses if len(address) == 4}
    found: list[TcpSocket] = []
    # IPv4 connections to a program that listens on IPv6 are listed under IPv6.
    for family, keys in ((socket.AF_INET, padded), (socket.AF_INET6, padded | mapped)):
        body = _dump_request(family)
        if port:
            body += _port_filter(port)
        for _kind, answer in netlink.dump(_BY_FAMILY, body):
            if answer[8:24] in keys:
                found.append(_parse_socket(answer))
    return found


def _parse_socket(answer: bytes) -> TcpSocket:
    identity = answer[4 : 4 + _IDENTITY_BYTES]
    port, client_port, address, client = _IDENTITY.unpack_from(identity)
    info = dict(parse_attributes(answer, _INODE.size)).get(_INFO, b"")
    idle_ms, *counted = _COUNTERS.unpack_from(info.ljust(_COUNTERS.size, b"\0"))
    return TcpSocket(
        normalize_address(answer[0], address),
        port,
        normalize_address(answer[0], client),
        client_port,
        answer[1] == _TCP_ESTABLISHED,
        answer[1] in _CLIENT_WAITS,
        answer[0],
        identity,
        _INODE.unpack_from(answer)[0],
        idle_ms / 1000,
        answer[3],
        *counted,
    )


def normalize_address(family: int, address: bytes) -> bytes:
    """Shorten an address of sock_diag to 4 bytes if it is IPv4, even on an IPv6 socket."""
    if family == socket.AF_INET:
        return address[:4]
    return address[12:] if address.startswith(_MAPPED) else address


def can_destroy(netlink: Netlink) -> bool:
    """Return whether the kernel can kill connections, and lets this process ask for it."""
    try:
        # Without the module, the kernel answers ENOENT too. So first see if it can list sockets at all.
        _query_sock_diag(netlink, (), port=1)
    except OSError:
        return False
    nonexistent = _IDENTITY.pack(1, 1, b"\x7f\0\0\1".ljust(16, b"\0"), b"\x7f\0\0\1".ljust(16, b"\0"))
    try:
        _destroy(netlink, socket.AF_INET, nonexistent + struct.pack("=III", 0, 0xFFFFFFFF, 0xFFFFFFFF))
    except OSError as error:
        return error.errno == errno.ENOENT
    return True


def destroy(netlink: Netlink, sockets: Iterable[Identified]) -> OSError | None:
    """Destroy all these sockets. Returns the last error, or None."""
    last_error = None
    for each in sockets:
        try:
            _destroy(netlink, each.family, each.identity)
        except OSError as error:
            if error.errno != errno.ENOENT:  # ENOENT: it has ended by itself.
                last_error = error
    return last_error


def _destroy(netlink: Netlink, family: int, identity: bytes) -> None:
    netlink.request(_DESTROY, 0, _REQUEST.pack(family, socket.IPPROTO_TCP, 0, _ALL_STATES) + identity)


class RawSender:
    """Sends whole IP packets, and receives nothing."""

    def __init__(self) -> None:
        """Raises OSError."""
        flags = socket.SOCK_RAW | socket.SOCK_CLOEXEC | socket.SOCK_NONBLOCK
        self._ipv4 = socket.socket(socket.AF_INET, flags, socket.IPPROTO_RAW)
        try:
            self._ipv6: socket.socket | None = socket.socket(socket.AF_INET6, flags, socket.IPPROTO_RAW)
        except OSError:
            # A host without IPv6 has no IPv6 connections to reset.
            self._ipv6 = None

    def close(self) -> None:
        self._ipv4.close()
        if self._ipv6 is not None:
            self._ipv6.close()

    def send(self, packet: bytes, destination: bytes) -> None:
        """Send one packet. Raises OSError."""
        if len(destination) == 4:
            self._ipv4.sendto(packet, (socket.inet_ntop(socket.AF_INET, destination), 0))
        elif self._ipv6 is not None:
            self._ipv6.sendto(packet, (socket.inet_ntop(socket.AF_INET6, destination), 0))


def reset(sender: RawSender, sockets: Collection[TcpSocket], *, timeout_s: float = ACK_TIMEOUT_S) -> int:
    """Reset both ends of connections with raw packets. Returns how many clients have answered in time.

    The address must still be on this host. Raises OSError.
    """
    waiting = {(each.address, each.port, each.client, each.client_port) for each in sockets}
    count = 0
    for address in {each.address for each in sockets}:
        own = {each for each in waiting if each[0] == address}
        with _open_capture(address) as capture:
            for each in own:
                sender.send(raw_packets.tickle(*each), each[2])
            count += _reset_on_ack(sender, capture, own, timeout_s)
    return count


def _reset_on_ack(
    sender: RawSender, capture: socket.socket, waiting: set[tuple[bytes, int, bytes, int]], timeout_s: float
) -> int:
    count = 0
    poll = select.poll()
    poll.register(capture, select.POLLIN)
    until_s = time.monotonic() + timeout_s
    while waiting and (left_s := until_s - time.monotonic()) > 0:
        if not poll.poll(left_s * 1000):
            break
        received = raw_packets.parse_segment(capture.recv(2048))
        if received is None or not received.flags & TcpFlag.ACK or received.flags & TcpFlag.RST:
            continue
        server = (received.dst, received.dst_port, received.src, received.src_port)
        if server not in waiting:
            continue
        waiting.discard(server)
        count += 1
        client = (received.src, received.src_port, received.dst, received.dst_port)
        to_client = Segment(*server, received.ack, received.seq, TcpFlag.RST | TcpFlag.ACK, 0)
        to_server = Segment(*client, received.seq, received.ack, TcpFlag.RST | TcpFlag.ACK, 0)
        sender.send(raw_packets.segment(to_client), received.src)
        sender.send(raw_packets.segment(to_server), received.dst)
    return count


def attach_filter(capture: socket.socket, program: Collection[tuple[int, int, int, int]]) -> None:
    """Attach a classic BPF program to a socket. Raises OSError."""
    code = ctypes.create_string_buffer(b"".join(_FILTER.pack(*instruction) for instruction in program))
    fprog = struct.pack("@HP", len(program), ctypes.addressof(code))
    capture.setsockopt(socket.SOL_SOCKET, _SO_ATTACH_FILTER, fprog)


def _open_capture(address: bytes) -> socket.socket:
    """Open a socket that gets the IP packets which arrive for an address. Raises OSError."""
    protocol = socket.htons(ETHERTYPE_IPV4 if len(address) == 4 else ETHERTYPE_IPV6)
    # Until the filter is attached, a few packets for other addresses may arrive, too.
    capture = socket.socket(socket.AF_PACKET, socket.SOCK_DGRAM | socket.SOCK_CLOEXEC, protocol)
    try:
        offset = 16 if len(address) == 4 else 24
        words = struct.unpack(f"!{len(address) // 4}I", address)
        program = []
        for number, word in enumerate(words):
            beyond = 2 * (len(words) - number) - 1
            # Load the word. If it differs, skip to the last instruction, which rejects the packet.
            program += [(0x20, 0, 0, offset + 4 * number), (0x15, 0, beyond, word)]
        attach_filter(capture, [*program, (0x06, 0, 0, 0xFFFFFFFF), (0x06, 0, 0, 0)])
    except OSError:
        capture.close()
        raise
    return capture
