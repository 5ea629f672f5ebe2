# SPDX-License-Identifier: GPL-3.0-or-later
"""Detects other hosts that use a public address of this host, with ARP probes.

With a duplicate address, clients reach whichever host replies first. Replies from a second NIC of this host
on the same network are ignored. Only IPv4 addresses are checked.

Source: RFC 5227, section 2.1.1.
"""

from __future__ import annotations

import socket
from collections.abc import Mapping
from contextlib import closing, suppress
from typing import Final

from ctdbpy.errors import HostError
from ctdbpy.host.ip import netlink, raw_packets
from ctdbpy.host.ip.connections import attach_filter
from ctdbpy.host.ip.raw_packets import ArpKind

#: Delay of the first probe after an address was added. By then its previous node has released it.
FIRST_PROBE_S: Final = 1.0
#: A conflict counts as resolved when two probes at this interval get no reply.
PROBE_INTERVAL_S: Final = 15.0
_READ_BYTES: Final = 256
#: Read at most this many replies per call, because the network may be flooded with them.
_REPLIES_MAX: Final = 100
#: A socket filter that passes only ARP replies, so that the network's requests do not wake this process.
#: Source: Documentation/networking/filter.rst of the Linux kernel.
_ONLY_REPLIES: Final = (
    (0x28, 0, 0, 6),  # Load the opcode.
    (0x15, 0, 1, ArpKind.REPLY),  # Unless it is an answer, skip one line.
    (0x06, 0, 0, _READ_BYTES),  # Pass the packet.
    (0x06, 0, 0, 0),  # Drop it.
)


class DuplicateIpDetector:
    """Tracks other hosts that reply for addresses held here. The caller sends the probes."""

    def __init__(self) -> None:
        """Raises OSError if this process may not open a raw socket."""
        flags = socket.SOCK_DGRAM | socket.SOCK_CLOEXEC | socket.SOCK_NONBLOCK
        self._socket = socket.socket(socket.AF_PACKET, flags, socket.htons(raw_packets.ETHERTYPE_ARP))
        # Without the filter, `read` drops the requests.
        with suppress(OSError):
            attach_filter(self._socket, _ONLY_REPLIES)
        self._due_s: dict[bytes, float] = {}
        #: When another host last answered for each address.
        self._conflicts: dict[bytes, float] = {}
        #: When the next probe is due.
        self.deadline_s: float | None = None

    def fileno(self) -> int:
        """Readable when ARP answers have arrived."""
        return self._socket.fileno()

    def due_probes(self, now_s: float, held: Mapping[bytes, str]) -> list[bytes]:
        """Return the held addresses to probe now."""
        for address in self._due_s.keys() - held.keys():
            del self._due_s[address]
        for address in held.keys() - self._due_s.keys():
            if len(address) == 4:
                self._due_s[address] = now_s + FIRST_PROBE_S
        found = [address for address, due_s in self._due_s.items() if due_s <= now_s]
        for address in found:
            self._due_s[address] = now_s + PROBE_INTERVAL_S
        self.deadline_s = min(self._due_s.values(), default=None)
        return found

    def read(self, now_s: float, held: Mapping[bytes, str]) -> list[tuple[bytes, str]]:
        """Return addresses for which another machine has begun to answer, each with its hardware address."""
        new = []
        own: set[bytes] | None = None
        for _ in range(_REPLIES_MAX):
            try:
                packet, (interface, *_) = self._socket.recvfrom(_READ_BYTES)
            except OSError:
                break
            answer = raw_packets.parse_arp(packet)
            if answer is None or answer.kind != ArpKind.REPLY or held.get(answer.sender) != interface:
                continue
            if own is None:
                own = _own_macs()
            if answer.sender_hardware in own:
                continue
            if answer.sender not in self._conflicts:
                new.append((answer.sender, answer.sender_hardware.hex(":")))
            self._conflicts[answer.sender] = now_s
        return new

    def pop_resolved(self, now_s: float, held: Mapping[bytes, str]) -> list[bytes]:
        """Return addresses for which no other machine answers any more, or that have left this host."""
        resolved = [
            address
            for address, last_seen_s in self._conflicts.items()
            if address not in held or last_seen_s + 2 * PROBE_INTERVAL_S + 1 < now_s
        ]
        for address in resolved:
            del self._conflicts[address]
        return resolved


def _own_macs() -> set[bytes]:
    """The hardware addresses of this host; none if the kernel does not list them."""
    try:
        with closing(netlink.Netlink()) as route:
            return {link.hardware_address for link in netlink.links(route).values()}
    except (HostError, OSError):
        return set()
