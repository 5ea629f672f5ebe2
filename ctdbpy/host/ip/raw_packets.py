# SPDX-License-Identifier: GPL-3.0-or-later
"""Builds packets that ordinary sockets do not send: gratuitous ARP, neighbour advertisements, TCP segments.

This module only handles bytes; `announcements` and `connections` send them. Addresses are bytes, too.

Source: RFC 826, 4861, 9293; docs/reference 7.15.
"""

from __future__ import annotations

import struct
from enum import IntEnum, IntFlag
from typing import Final, NamedTuple

#: Kinds of hardware (ARPHRD) on which neighbours ask for hardware addresses.
ETHERNET: Final = 1
INFINIBAND: Final = 32
ETHERTYPE_IPV4: Final = 0x0800
ETHERTYPE_ARP: Final = 0x0806
ETHERTYPE_IPV6: Final = 0x86DD
#: The multicast address of every IPv6 host on a link.
ALL_NODES: Final = bytes.fromhex("ff02" + "00" * 13 + "01")

#: With the Ethernet header, the frame has 64 bytes, as upstream's have.
_ARP_BYTES: Final = 50
#: In an IPoIB hardware address, these two bytes mark a multicast group as one of IPv6.
_IPOIB_SIGNATURE: Final = slice(6, 8)
_IPOIB_IPV6: Final = bytes.fromhex("601b")
_TTL: Final = 255
_TCP: Final = 6
_ICMPV6: Final = 58
_ADVERTISEMENT: Final = 136
_OVERRIDE: Final = 0x20000000
_TARGET_HARDWARE_ADDRESS: Final = 2

_IPV4: Final = struct.Struct("!BBHHHBBH4s4s")
_IPV6: Final = struct.Struct("!IHBB16s16s")
_ARP_HEAD: Final = struct.Struct("!HHBBH")
_SEGMENT: Final = struct.Struct("!HHIIBBHHH")
_DONT_FRAGMENT: Final = 0x4000


class ArpKind(IntEnum):
    """Some neighbours learn from requests, some from replies, and some from both."""

    REQUEST = 1
    REPLY = 2


class TcpFlag(IntFlag):
    """The flags of TCP segments that are used here."""

    FIN = 0x01
    RST = 0x04
    ACK = 0x10


class Segment(NamedTuple):
    """A TCP segment without data."""

    src: bytes
    src_port: int
    dst: bytes
    dst_port: int
    seq: int
    ack: int
    flags: int
    window: int


def arp(kind: ArpKind, hardware_address: bytes, address: bytes, hardware: int = ETHERNET) -> bytes:
    """A gratuitous ARP packet without the link's header. It says that `address` is at `hardware_address`.

    Source: RFC 826; RFC 4391, section 9.
    """
    length = len(hardware_address)
    packet = struct.pack("!HHBBH", hardware, ETHERTYPE_IPV4, length, 4, kind) + hardware_address + address
    target = bytes(length) if kind is ArpKind.REQUEST else hardware_address
    return (packet + target + address).ljust(_ARP_BYTES, b"\0")


def arp_probe(hardware_address: bytes, address: bytes, hardware: int = ETHERNET) -> bytes:
    """An ARP request for an address that names no address of its sender, so it changes no neighbour's cache.

    Source: RFC 5227, section 1.1, "ARP Probe".
    """
    length = len(hardware_address)
    head = struct.pack("!HHBBH", hardware, ETHERTYPE_IPV4, length, 4, ArpKind.REQUEST)
    return (head + hardware_address + bytes(4) + bytes(length) + address).ljust(_ARP_BYTES, b"\0")


class Arp(NamedTuple):
    """An ARP packet: its sender's hardware address and IPv4 address."""

    kind: int
    sender_hardware: bytes
    sender: bytes


def parse_arp(packet: bytes) -> Arp | None:
    """Parse an ARP packet about IPv4 addresses, without the link's header. Returns None for anything else."""
    if len(packet) < _ARP_HEAD.size:
        return None
    _hardware, protocol, length, address_length, kind = _ARP_HEAD.unpack_from(packet)
    if protocol != ETHERTYPE_IPV4 or address_length != 4 or len(packet) < _ARP_HEAD.size + 2 * (length + 4):
        return None
    sender = packet[_ARP_HEAD.size + length :][:4]
    return Arp(kind, packet[_ARP_HEAD.size :][:length], sender)


def all_nodes_hardware(hardware: int, broadcast: bytes) -> bytes:
    """The hardware address of `ALL_NODES` on a link. `broadcast` is the link's broadcast address.

    Source: RFC 2464, section 7; RFC 4391, section 4.
    """
    if hardware != INFINIBAND:
        return b"\x33\x33" + ALL_NODES[-4:]
    # It is the group of IPv4's broadcast, except for the protocol's signature and the last four bytes.
    group = bytearray(broadcast)
    group[_IPOIB_SIGNATURE] = _IPOIB_IPV6
    group[-4:] = ALL_NODES[-4:]
    return bytes(group)


def neighbour_advertisement(hardware_address: bytes, address: bytes) -> bytes:
    """An unsolicited advertisement with its IPv6 header. It says that `address` is at `hardware_address`."""
    # Options have whole units of 8 bytes; long hardware addresses are at the end (RFC 4391, section 9.3).
    units = (2 + len(hardware_address) + 7) // 8
    option = bytes((_TARGET_HARDWARE_ADDRESS, units)) + hardware_address.rjust(units * 8 - 2, b"\0")
    message = struct.pack("!BBHI", _ADVERTISEMENT, 0, 0, _OVERRIDE) + address + option
    message = _with_checksum(message, 2, address, ALL_NODES, _ICMPV6)
    return _IPV6.pack(6 << 28, len(message), _ICMPV6, _TTL, address, ALL_NODES) + message


def segment(fields: Segment) -> bytes:
    """The packet for a segment, with its IPv4 or IPv6 header."""
    src, src_port, dst, dst_port, seq, ack, flags, window = fields
    tcp = _SEGMENT.pack(src_port, dst_port, seq, ack, _SEGMENT.size // 4 << 4, flags, window, 0, 0)
    tcp = _with_checksum(tcp, 16, src, dst, _TCP)
    if len(src) == 16:
        return _IPV6.pack(6 << 28, len(tcp), _TCP, _TTL, src, dst) + tcp
    length = _IPV4.size + len(tcp)
    header = _IPV4.pack(0x45, 0, length, 0, _DONT_FRAGMENT, _TTL, _TCP, 0, src, dst)
    return header[:10] + checksum(header).to_bytes(2, "big") + header[12:] + tcp


def tickle(server: bytes, server_port: int, client: bytes, client_port: int) -> bytes:
    """An unexpected ACK. The client answers it, and is reset if the server does not know the connection."""
    return segment(Segment(server, server_port, client, client_port, 0, 0, TcpFlag.ACK, 1234))


def parse_segment(packet: bytes) -> Segment | None:
    """Parse the TCP segment in an IP packet, without its data. Returns None if there is none."""
    version = packet[0] >> 4 if packet else 0
    if version == 4 and len(packet) >= _IPV4.size and packet[9] == _TCP:
        src, dst = packet[12:16], packet[16:20]
        offset = (packet[0] & 0xF) * 4
    elif version == 6 and len(packet) >= _IPV6.size and packet[6] == _TCP:
        src, dst = packet[8:24], packet[24:40]
        offset = _IPV6.size
    else:
        return None
    if len(packet) < offset + _SEGMENT.size:
        return None
    src_port, dst_port, seq, ack, _offset, flags, window, _sum, _urgent = _SEGMENT.unpack_from(packet, offset)
    return Segment(src, src_port, dst, dst_port, seq, ack, flags, window)


def checksum(data: bytes) -> int:
    """The Internet checksum: the complement of the sum of all 16-bit words, with carries added again."""
    # That sum equals the whole number modulo 0xFFFF, just as a digit sum equals a decimal number modulo 9. So
    # no loop over the words is needed.
    total = int.from_bytes(data + bytes(len(data) % 2), "big")
    rest = total % 0xFFFF
    return 0xFFFF - (rest or (0xFFFF if total else 0))


def _with_checksum(message: bytes, offset: int, src: bytes, dst: bytes, protocol: int) -> bytes:
    """Fill in the checksum of a message, for protocols that include the addresses in it."""
    pseudo = src + dst + struct.pack("!II", len(message), protocol)
    total = checksum(pseudo + message)
    return message[:offset] + total.to_bytes(2, "big") + message[offset + 2 :]
