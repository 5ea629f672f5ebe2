# SPDX-License-Identifier: GPL-3.0-or-later
"""Supports silent addresses, which stay assigned while `dead_man_switch` drops their packets.

Source: docs/decisions/026.
"""

from __future__ import annotations

import os
import signal
import socket
from collections.abc import Callable, Collection, Iterable
from contextlib import suppress
from typing import Final

from ctdbpy import syscalls
from ctdbpy.host.ip import raw_packets, xfrm
from ctdbpy.host.ip.connections import attach_filter

_READ_BYTES: Final = 256
#: Read at most this many packets per call, because the network may be full of them.
_PACKETS_MAX: Final = 100
#: A socket filter that passes only neighbour advertisements, of all IPv6 packets.
#: Source: Documentation/networking/filter.rst of the Linux kernel; RFC 4861, section 4.4.
_ONLY_ADVERTISEMENTS: Final = (
    (0x30, 0, 0, 6),  # Load the next header.
    (0x15, 0, 3, socket.IPPROTO_ICMPV6),  # Unless it is ICMPv6, go to the last line.
    (0x30, 0, 0, 40),  # Load the message's type.
    (0x15, 0, 1, 136),  # Unless it is an advertisement, skip one line.
    (0x06, 0, 0, _READ_BYTES),  # Pass the packet.
    (0x06, 0, 0, 0),  # Drop it.
)
#: The target address field of an advertisement.
_TARGET: Final = slice(48, 64)
_POLICY_LIFETIME_S: Final = 15


class SilencePolicies:
    """Drops the IP packets of silent addresses a second time, in case a firewall deletes our tables."""

    def __init__(self, log: Callable[[str], None]) -> None:
        self._policies = xfrm.BlockPolicies(xfrm.SILENCE_BIT, _POLICY_LIFETIME_S, log)
        self._held: frozenset[bytes] = frozenset()

    @property
    def deadline_s(self) -> float | None:
        """When to call `update` again, by the monotonic clock."""
        return self._policies.deadline_s

    def update(self, held: Collection[bytes], *, is_silent: bool) -> None:
        """Block these addresses, or let them pass."""
        if not self._held.issuperset(held):
            # A killed helper may have left policies. Those for other addresses may be another cluster's.
            self._policies.adopt(lambda flow: flow.address in held)
        self._held = frozenset(held)
        silent = held if is_silent else ()
        self._policies.replace(xfrm.Flow(way, address) for address in silent for way in (xfrm.IN, xfrm.OUT))


class TakeoverListener:
    """Detects when another host announces an address. Without CAP_NET_RAW it detects nothing."""

    def __init__(self) -> None:
        self.sockets: list[socket.socket] = []
        flags = socket.SOCK_DGRAM | socket.SOCK_CLOEXEC | socket.SOCK_NONBLOCK
        with suppress(OSError):
            for kind in (raw_packets.ETHERTYPE_ARP, raw_packets.ETHERTYPE_IPV6):
                self.sockets.append(socket.socket(socket.AF_PACKET, flags, socket.htons(kind)))
            attach_filter(self.sockets[-1], _ONLY_ADVERTISEMENTS)

    def close(self) -> None:
        for each in self.sockets:
            each.close()

    def find_takeovers(self, addresses: Collection[bytes], own_macs: Collection[bytes]) -> list[bytes]:
        """Return those of the addresses that a foreign MAC address has announced."""
        found = []
        for each in self.sockets:
            for _ in range(_PACKETS_MAX):
                try:
                    packet, (_interface, kind, _to, _hardware, mac) = each.recvfrom(_READ_BYTES)
                except OSError:
                    break
                address = _announced_address(kind, packet)
                if address in addresses and mac not in own_macs:
                    found.append(address)
        return found


class PausedProcesses:
    """Processes that are paused with SIGSTOP."""

    def __init__(self) -> None:
        #: By pid: a pidfd, so that SIGCONT cannot reach a later process with that pid.
        self._paused: dict[int, int] = {}

    def set(self, pids: Iterable[int]) -> None:
        """Pause exactly these processes, and let the others continue. Those that have ended are skipped."""
        to_pause = set(pids)
        for pid in self._paused.keys() - to_pause:
            pidfd = self._paused.pop(pid)
            with suppress(OSError):
                syscalls.pidfd_send_signal(pidfd, signal.SIGCONT)
            os.close(pidfd)
        for pid in to_pause - self._paused.keys():
            with suppress(OSError):
                self._paused[pid] = syscalls.pidfd_open(pid)
                syscalls.pidfd_send_signal(self._paused[pid], signal.SIGSTOP)


def _announced_address(kind: int, packet: bytes) -> bytes:
    """The address that the sender of this packet says it has."""
    if kind == raw_packets.ETHERTYPE_ARP:
        arp = raw_packets.parse_arp(packet)
        return arp.sender if arp is not None else b""
    # Other packets arrive, too, before the filter is attached.
    is_advertisement = packet[6:7] == bytes([socket.IPPROTO_ICMPV6]) and packet[40:41] == bytes([136])
    return packet[_TARGET] if is_advertisement else b""
