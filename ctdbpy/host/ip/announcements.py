# SPDX-License-Identifier: GPL-3.0-or-later
"""Announces public addresses: neighbours learn where an address is now.

IPv4 uses gratuitous ARP (request and reply), IPv6 unsolicited neighbour advertisements. Each is sent three
times: networks lose packets, switches are slow to learn, and this host may not be ready when the first
answers come.

Source: docs/reference 7.15.
"""

from __future__ import annotations

import ctypes
import os
import socket
import struct
from contextlib import suppress
from dataclasses import dataclass
from typing import Final

from ctdbpy.host.ip import raw_packets
from ctdbpy.host.ip.connections import RawSender
from ctdbpy.host.ip.netlink import Link
from ctdbpy.host.ip.raw_packets import ArpKind

REPEATS: Final = 3
INTERVAL_S: Final = 1.1

#: struct sockaddr_ll, up to its hardware address.
_LINK_ADDRESS: Final = struct.Struct("=HHiHBB")
#: `socket.sendto` takes hardware addresses up to this length.
_PLAIN_ADDRESS_BYTES: Final = 8
_libc: Final = ctypes.CDLL(None, use_errno=True)
#: The length of hardware addresses, for each kind of hardware on which neighbours ask for them.
_HARDWARE_BYTES: Final = {raw_packets.ETHERNET: 6, raw_packets.INFINIBAND: 20}


@dataclass(slots=True)
class _Announcement:
    link: Link
    due_s: float
    remaining: int = REPEATS


class Announcer:
    """Sends announcements when they are due. Its owner calls `send_due` at `deadline_s`.

    If raw sockets are not allowed (a container without CAP_NET_RAW), it sends nothing, and reports that once.
    """

    def __init__(self) -> None:
        flags = socket.SOCK_DGRAM | socket.SOCK_CLOEXEC | socket.SOCK_NONBLOCK
        #: Also for other raw packets; None if raw sockets are not allowed.
        self.sender: RawSender | None = None
        self._unreported_error = ""
        try:
            self._packet_socket = socket.socket(socket.AF_PACKET, flags, 0)
            self.sender = RawSender()
        except OSError as error:
            self._unreported_error = (
                f"cannot announce public addresses: {error.strerror}; clients find a moved address only when "
                "their neighbour caches expire. Give ctdbpyd the capability CAP_NET_RAW"
            )
        self._running: dict[bytes, _Announcement] = {}

    @property
    def deadline_s(self) -> float | None:
        """When the next announcement is due; None if there is none."""
        return min((each.due_s for each in self._running.values()), default=None)

    def announce(self, now_s: float, address: bytes, link: Link) -> str:
        """Announce an address now and two more times. Returns the error this time, or ""."""
        if self.sender is None:
            missing, self._unreported_error = self._unreported_error, ""
            return missing
        announcement = _Announcement(link, now_s)
        self._running[address] = announcement
        return self._send(now_s, address, announcement)

    def announce_once(self, address: bytes, link: Link) -> None:
        """Announce an address one more time."""
        if self.sender is not None:
            self._notify_neighbours(address, link)

    def send_arp_probe(self, address: bytes, link: Link) -> None:
        """Probe whether another host has an IPv4 address, if the link allows it."""
        own_mac, hardware = link.hardware_address, link.hardware
        if self.sender is not None and len(own_mac) == _HARDWARE_BYTES.get(hardware, 0):
            probe = raw_packets.arp_probe(own_mac, address, hardware)
            with suppress(OSError):
                self._send_frame(probe, link, raw_packets.ETHERTYPE_ARP, link.broadcast)

    def stop(self, address: bytes) -> None:
        """Stop announcing an address."""
        self._running.pop(address, None)

    def send_due(self, now_s: float) -> list[str]:
        """Send what is due by now. Returns the error."""
        due = [(address, each) for address, each in self._running.items() if each.due_s <= now_s]
        return [error for address, each in due if (error := self._send(now_s, address, each))]

    def _send(self, now_s: float, address: bytes, announcement: _Announcement) -> str:
        announcement.remaining -= 1
        announcement.due_s = now_s + INTERVAL_S
        if announcement.remaining <= 0:
            self._running.pop(address, None)
        return self._notify_neighbours(address, announcement.link)

    def _notify_neighbours(self, address: bytes, link: Link) -> str:
        own_mac, hardware = link.hardware_address, link.hardware
        if hardware not in _HARDWARE_BYTES or len(own_mac) != _HARDWARE_BYTES[hardware]:
            # On loopback interfaces and tunnels there are no neighbours that ask for hardware addresses.
            return ""
        try:
            if len(address) == 16:
                packet = raw_packets.neighbour_advertisement(own_mac, address)
                destination = raw_packets.all_nodes_hardware(hardware, link.broadcast)
                self._send_frame(packet, link, raw_packets.ETHERTYPE_IPV6, destination)
            else:
                for arp_kind in ArpKind:
                    packet = raw_packets.arp(arp_kind, own_mac, address, hardware)
                    self._send_frame(packet, link, raw_packets.ETHERTYPE_ARP, link.broadcast)
        except OSError as error:
            return f"cannot announce '{format_address(address)}' on '{link.name}': {error.strerror}"
        return ""

    def _send_frame(self, packet: bytes, link: Link, kind: int, destination: bytes) -> None:
        """Send a packet to a hardware address on a link. Raises OSError."""
        if len(destination) <= _PLAIN_ADDRESS_BYTES:
            self._packet_socket.sendto(packet, (link.name, kind, 0, 0, destination))
            return
        head = _LINK_ADDRESS.pack(socket.AF_PACKET, socket.htons(kind), link.index, 0, 0, len(destination))
        sockaddr = head + destination
        if _libc.sendto(self._packet_socket.fileno(), packet, len(packet), 0, sockaddr, len(sockaddr)) < 0:
            number = ctypes.get_errno()
            raise OSError(number, os.strerror(number))


def pack_address(address: str) -> bytes:
    """Convert an address to bytes, without its scope. Raises OSError."""
    address = address.partition("%")[0]
    return socket.inet_pton(socket.AF_INET6 if ":" in address else socket.AF_INET, address)


def format_address(address: bytes) -> str:
    """Convert the bytes of an address to its canonical text."""
    return socket.inet_ntop(socket.AF_INET6 if len(address) == 16 else socket.AF_INET, address)
