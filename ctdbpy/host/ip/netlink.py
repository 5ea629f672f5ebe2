# SPDX-License-Identifier: GPL-3.0-or-later
"""Requests to the kernel over netlink, one at a time, and the interfaces and addresses that it reports.

A request may have to wait while another program changes the network. So the address helper makes them, never
the daemon's loop. docs/decisions/032 says why pyroute2 is not used.

Source: Linux' uapi headers netlink.h, rtnetlink.h, if_addr.h; rtnetlink(7).
"""

from __future__ import annotations

import errno
import os
import socket
import struct
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from typing import Final

from ctdbpy.errors import HostError

#: The kernel sends its answers in parts of at most half this size.
READ_BYTES: Final = 1 << 16
#: The kernel replies immediately, unless the RTNL lock is stuck.
REPLY_TIMEOUT_S: Final = 10
#: If a list changes during a dump, the dump is retried up to this many times.
DUMP_ATTEMPTS: Final = 5
#: A routing daemon can cause events faster than they are read.
EVENTS_PER_READ: Final = 256

LOOPBACK_INDEX: Final = 1
#: Marks a public address that is on the loopback interface only for its kept SMB clients.
KEPT_METRIC: Final = 43790001

REQUEST: Final = 0x1
ACK: Final = 0x4
DUMP: Final = 0x300
_DUMP_CHANGED: Final = 0x10
_REPLACE: Final = 0x100
CREATE: Final = 0x400
CREATE_NEW: Final = CREATE | 0x200

_NLMSG_ERROR: Final = 2
_NLMSG_DONE: Final = 3
#: Stands for events that were lost in a full buffer.
OVERRUN: Final = 4

RTM_NEWLINK: Final = 16
_RTM_GETLINK: Final = 18
RTM_NEWADDR: Final = 20
RTM_DELADDR: Final = 21
_RTM_GETADDR: Final = 22
_RTM_NEWROUTE: Final = 24
RTM_DELROUTE: Final = 25
_RTM_GETROUTE: Final = 26
RTM_DELRULE: Final = 33
#: Groups of events.
LINKS_AND_ADDRESSES: Final = 0x1 | 0x10 | 0x100
IPV6_ROUTES: Final = 0x400
ROUTES: Final = 0x40 | IPV6_ROUTES
RULES: Final = 0x80 | 0x40000

_RTA_DST: Final = 1
_RTA_SRC: Final = 2
_RTA_GATEWAY: Final = 5
_RTA_SPORT, _RTA_DPORT = 28, 29
_FRA_PROTOCOL: Final = 21
_RTPROT_KERNEL: Final = 2
_TABLE_MAIN, _TABLE_LOCAL = 254, 255
_RTN_LOCAL: Final = 2
_IFF_UP: Final = 0x1
_IFF_LOOPBACK: Final = 0x8
_IFF_RUNNING: Final = 0x40
_IFLA_ADDRESS: Final = 1
_IFLA_BROADCAST: Final = 2
_IFLA_IFNAME: Final = 3
_IFA_ADDRESS: Final = 1
_IFA_F_SECONDARY, _IFA_F_PERMANENT = 0x01, 0x80
_IFA_LOCAL: Final = 2
_IFA_BROADCAST: Final = 4
_IFA_CACHEINFO: Final = 6
_IFA_RT_PRIORITY: Final = 9
_IFA_F_NODAD: Final = 0x02
_IFA_F_TENTATIVE: Final = 0x40
#: struct ifa_cacheinfo: preferred for 0 s, valid forever, and two times that only the kernel sets.
_DEPRECATED: Final = struct.pack("=IIII", 0, 0xFFFFFFFF, 0, 0)
_SCOPE_LINK: Final = 253
_SCOPE_HOST: Final = 254

_HEADER: Final = struct.Struct("=IHHII")
_LINK: Final = struct.Struct("=BxHiII")
_ADDRESS: Final = struct.Struct("=BBBBI")
_ROUTE: Final = struct.Struct("=BBBBBBBBI")
_ATTRIBUTE: Final = struct.Struct("=HH")
_METRIC: Final = struct.Struct("=I")
_ERRNO: Final = struct.Struct("=i")


@dataclass(frozen=True, slots=True)
class Link:
    """An interface. `hardware`: its kind (ARPHRD). `broadcast`: the hardware address of all neighbours."""

    name: str
    index: int
    is_up: bool
    hardware: int
    hardware_address: bytes
    broadcast: bytes = b"\xff" * 6


@dataclass(frozen=True, slots=True)
class InterfaceAddress:
    """An address, as bytes, on the interface with the number `index`."""

    address: bytes
    prefix: int
    index: int
    metric: int = field(default=0, compare=False)
    #: IPv6 has not finished its duplicate address detection, so the address cannot be used.
    is_tentative: bool = field(default=False, compare=False)


class Netlink:
    """A socket to one of the kernel's netlink families. Raises HostError if there is none."""

    def __init__(self, family: int = socket.NETLINK_ROUTE) -> None:
        try:
            self._socket = socket.socket(socket.AF_NETLINK, socket.SOCK_RAW | socket.SOCK_CLOEXEC, family)
            self._socket.bind((0, 0))
        except OSError as error:
            raise HostError(f"cannot talk to the kernel's network: {error.strerror}") from error
        self._socket.settimeout(REPLY_TIMEOUT_S)
        self._sequence = 0
        self._is_inconsistent = False

    def close(self) -> None:
        self._socket.close()

    def request(self, kind: int, flags: int, body: bytes) -> None:
        """Have the kernel change something. Raises OSError with the kernel's errno."""
        self.request_batch([(kind, flags | ACK, body)])

    def get(self, kind: int, body: bytes) -> list[tuple[int, bytes]]:
        """Send a query, and return the replies as pairs of kind and body. Raises OSError."""
        return list(self._transact([(kind, ACK, body)]))

    def dump(self, kind: int, body: bytes) -> list[tuple[int, bytes]]:
        """List everything of one kind, as pairs of kind and body. Raises OSError.

        If the list keeps changing faster than it can be read, entries may be missing or appear twice.
        """
        found: list[tuple[int, bytes]] = []
        for _ in range(DUMP_ATTEMPTS):
            self._is_inconsistent = False
            found = list(self._transact([(kind, DUMP, body)]))
            if not self._is_inconsistent:
                break
        return found

    def request_batch(self, requests: Iterable[tuple[int, int, bytes]]) -> None:
        """Send requests as one packet: kind, flags and body of each. Exactly one must have the flag ACK.

        Raises OSError with the first errno.
        """
        for _kind, _body in self._transact(requests):
            pass

    def _transact(self, requests: Iterable[tuple[int, int, bytes]]) -> Iterator[tuple[int, bytes]]:
        self._sequence += 1
        sequence = self._sequence
        packet = b"".join(
            _HEADER.pack(_HEADER.size + len(body), kind, REQUEST | flags, sequence, 0) + body
            for kind, flags, body in requests
        )
        self._socket.send(packet)
        while True:
            for reply_sequence, answer_kind, answer_flags, answer in _messages(self._socket.recv(READ_BYTES)):
                if reply_sequence != sequence:
                    # An answer to an earlier request, for which this process no longer waits.
                    continue
                self._is_inconsistent |= bool(answer_flags & _DUMP_CHANGED)
                if answer_kind in (_NLMSG_ERROR, _NLMSG_DONE):
                    # The end of a list may carry an error too, for example that a module is missing.
                    (code,) = _ERRNO.unpack_from(answer) if len(answer) >= _ERRNO.size else (0,)
                    if code < 0:
                        raise OSError(-code, os.strerror(-code))
                    return
                yield answer_kind, answer


def open_events(groups: int = LINKS_AND_ADDRESSES) -> socket.socket:
    """Open a socket that becomes readable when anything in these groups changes. Raises HostError."""
    try:
        events = socket.socket(
            socket.AF_NETLINK,
            socket.SOCK_RAW | socket.SOCK_CLOEXEC | socket.SOCK_NONBLOCK,
            socket.NETLINK_ROUTE,
        )
        events.bind((0, groups))
    except OSError as error:
        raise HostError(f"cannot watch the host's interfaces: {error.strerror}") from error
    return events


def drain(events: socket.socket) -> bool:
    """Discard all events, and return whether there were any, including those lost in a full buffer."""
    had_events = False
    while True:
        try:
            events.recv(READ_BYTES)
        except (BlockingIOError, InterruptedError):
            return had_events
        except OSError as error:
            if error.errno != errno.ENOBUFS:
                raise
        had_events = True


def read_events(events: socket.socket) -> Iterator[tuple[int, bytes]]:
    """Yield the kind and body of the waiting events, up to EVENTS_PER_READ packets."""
    for _ in range(EVENTS_PER_READ):
        try:
            packet = events.recv(READ_BYTES)
        except BlockingIOError:
            return
        except OSError as error:
            if error.errno != errno.ENOBUFS:
                raise
            yield OVERRUN, b""
            continue
        for _sequence, kind, _flags, body in _messages(packet):
            yield kind, body


def interface_set_up(body: bytes) -> int | None:
    """Return the interface's number if an event RTM_NEWLINK says that a program has set it up."""
    _family, _hardware, index, flags, changed = _LINK.unpack_from(body)
    return int(index) if flags & changed & _IFF_UP else None


def is_protected_route(body: bytes) -> bool:
    """Whether a route has `protocol kernel`, as ours do, although the kernel makes no such route."""
    table, protocol = _ROUTE.unpack_from(body)[4:6]
    if protocol != _RTPROT_KERNEL:
        return False
    return table not in (_TABLE_MAIN, _TABLE_LOCAL) or _RTA_GATEWAY in dict(
        parse_attributes(body, _ROUTE.size)
    )


def is_protected_rule(body: bytes) -> bool:
    """Whether a rule has `protocol kernel`, as ours do. Its header is as long as that of a route."""
    return (_FRA_PROTOCOL, bytes([_RTPROT_KERNEL])) in parse_attributes(body, _ROUTE.size)


def links(netlink: Netlink) -> dict[int, Link]:
    """Return all interfaces by their numbers. Raises OSError."""
    found: dict[int, Link] = {}
    for kind, body in netlink.dump(_RTM_GETLINK, _LINK.pack(socket.AF_UNSPEC, 0, 0, 0, 0)):
        if kind != RTM_NEWLINK:
            continue
        _family, hardware, index, flags, _change = _LINK.unpack_from(body)
        attributes = dict(parse_attributes(body, _LINK.size))
        name = os.fsdecode(attributes.get(_IFLA_IFNAME, b"").rstrip(b"\0"))
        # A loopback interface has no cable, so only IFF_UP counts for it.
        is_up = bool(flags & _IFF_UP and flags & (_IFF_RUNNING | _IFF_LOOPBACK))
        own, broadcast = attributes.get(_IFLA_ADDRESS, b""), attributes.get(_IFLA_BROADCAST, b"")
        found[index] = Link(name, index, is_up, hardware, own, broadcast)
    return found


def addresses(netlink: Netlink, *, only_fixed: bool = False) -> list[InterfaceAddress]:
    """Return all addresses of all interfaces. Raises OSError.

    only_fixed: none that expires, as those of DHCP do, and only the first of each subnet.
    """
    found: list[InterfaceAddress] = []
    for kind, body in netlink.dump(_RTM_GETADDR, _ADDRESS.pack(socket.AF_UNSPEC, 0, 0, 0, 0)):
        if kind != RTM_NEWADDR:
            continue
        _family, _prefix, flags, _scope, _index = _ADDRESS.unpack_from(body)
        if only_fixed and flags & (_IFA_F_SECONDARY | _IFA_F_PERMANENT) != _IFA_F_PERMANENT:
            continue
        if entry := parse_address(body):
            found.append(entry)
    return found


def parse_address(body: bytes) -> InterfaceAddress | None:
    """Decode a message RTM_NEWADDR or RTM_DELADDR."""
    _family, prefix, flags, _scope, index = _ADDRESS.unpack_from(body)
    attributes = dict(parse_attributes(body, _ADDRESS.size))
    # On a point-to-point interface, IFA_ADDRESS is the address of the other end.
    address = attributes.get(_IFA_LOCAL) or attributes.get(_IFA_ADDRESS)
    if not address:
        return None
    (metric,) = _METRIC.unpack(attributes.get(_IFA_RT_PRIORITY, bytes(_METRIC.size)))
    return InterfaceAddress(address, prefix, index, metric, is_tentative=bool(flags & _IFA_F_TENTATIVE))


def add_address(
    netlink: Netlink, entry: InterfaceAddress, *, is_deprecated: bool = False, has_host_scope: bool = False
) -> None:
    """Add an address, without IPv6 duplicate address detection. Raises OSError.

    The kernel avoids a deprecated IPv6 address as the source of new connections (RFC 6724, section 5,
    rule 3), and an IPv4 address with host scope.
    """
    body = _address_body(entry, _SCOPE_HOST if has_host_scope else 0)
    if is_deprecated:
        body += attribute(_IFA_CACHEINFO, _DEPRECATED)
    if entry.metric:
        body += attribute(_IFA_RT_PRIORITY, _METRIC.pack(entry.metric))
    netlink.request(RTM_NEWADDR, CREATE_NEW, body)


def deprecate_address(netlink: Netlink, entry: InterfaceAddress) -> None:
    """Mark an IPv6 address as deprecated. Raises OSError."""
    netlink.request(RTM_NEWADDR, _REPLACE, _address_body(entry) + attribute(_IFA_CACHEINFO, _DEPRECATED))


def delete_address(netlink: Netlink, entry: InterfaceAddress) -> None:
    """Remove an address. Raises OSError."""
    netlink.request(RTM_DELADDR, 0, _address_body(entry))


def is_local(netlink: Netlink, address: bytes) -> bool:
    """Return whether packets to an IPv6 address stay on this host. Raises OSError."""
    body = _ROUTE.pack(socket.AF_INET6, 128, 0, 0, 0, 0, 0, 0, 0) + attribute(_RTA_DST, address)
    try:
        answers = netlink.get(_RTM_GETROUTE, body)
    except OSError as error:
        if error.errno in (errno.ENETUNREACH, errno.EHOSTUNREACH):
            return False
        raise
    return any(kind == _RTM_NEWROUTE and _ROUTE.unpack_from(each)[7] == _RTN_LOCAL for kind, each in answers)


def gateway_of(netlink: Netlink, source: tuple[bytes, int], destination: tuple[bytes, int]) -> bytes | None:
    """Return the gateway that rules and routes choose between two pairs of address and port.

    None if the packet needs no gateway, or cannot be sent.
    """
    bits = 8 * len(source[0])
    family = socket.AF_INET6 if bits == 128 else socket.AF_INET
    body = _ROUTE.pack(family, bits, bits, 0, 0, 0, 0, 0, 0)
    body += attribute(_RTA_SRC, source[0]) + attribute(_RTA_SPORT, source[1].to_bytes(2, "big"))
    body += attribute(_RTA_DST, destination[0]) + attribute(_RTA_DPORT, destination[1].to_bytes(2, "big"))
    try:
        _kind, route = netlink.get(_RTM_GETROUTE, body)[0]
    except OSError:
        return None
    return dict(parse_attributes(route, _ROUTE.size)).get(_RTA_GATEWAY)


def is_link_local(address: bytes) -> bool:
    """Return whether this is an IPv6 address that is valid on one link only."""
    return len(address) == 16 and address[:2] == b"\xfe\x80"


def _address_body(entry: InterfaceAddress, scope: int = 0) -> bytes:
    is_ipv6 = len(entry.address) == 16
    family = socket.AF_INET6 if is_ipv6 else socket.AF_INET
    flags = _IFA_F_NODAD if is_ipv6 else 0
    if is_link_local(entry.address):
        scope = _SCOPE_LINK
    body = _ADDRESS.pack(family, entry.prefix, flags, scope, entry.index)
    body += attribute(_IFA_LOCAL, entry.address) + attribute(_IFA_ADDRESS, entry.address)
    if not is_ipv6 and entry.prefix < 31:
        hosts = (1 << 32 - entry.prefix) - 1
        body += attribute(_IFA_BROADCAST, (int.from_bytes(entry.address, "big") | hosts).to_bytes(4, "big"))
    return body


def attribute(kind: int, value: bytes) -> bytes:
    """Encode an attribute of a request."""
    return _ATTRIBUTE.pack(_ATTRIBUTE.size + len(value), kind) + value + bytes(-len(value) % 4)


def parse_attributes(body: bytes, offset: int) -> Iterator[tuple[int, bytes]]:
    """Yield the kind and value of each attribute from `offset` on."""
    while offset + _ATTRIBUTE.size <= len(body):
        length, kind = _ATTRIBUTE.unpack_from(body, offset)
        if length < _ATTRIBUTE.size:
            return
        yield kind & 0x3FFF, body[offset + _ATTRIBUTE.size : offset + length]
        offset += length + 3 & ~3


def _messages(data: bytes) -> Iterator[tuple[int, int, int, bytes]]:
    """Yield the sequence number, kind, flags and body of each message."""
    offset = 0
    while offset + _HEADER.size <= len(data):
        length, kind, flags, sequence, _port = _HEADER.unpack_from(data, offset)
        if length < _HEADER.size:
            return
        yield sequence, kind, flags, data[offset + _HEADER.size : offset + length]
        offset += length + 3 & ~3
