# SPDX-License-Identifier: GPL-3.0-or-later
"""Finds an Ethernet port that has a link, but passes no packets.

It sends ARP probes to the other nodes and to the routers. These need no address, and change no ARP cache.
A switch may keep the nodes apart, so if none of these answers, any other neighbour that does counts, too.

Source: RFC 5227, 2.1.1.
"""

from __future__ import annotations

import socket
import struct
import threading
import time
from collections.abc import Collection
from contextlib import suppress
from enum import Enum, auto
from pathlib import Path
from typing import Final

from ctdbpy.errors import HostError
from ctdbpy.host.ip import neighbours, raw_packets

#: A port is dead after so many rounds without an answer.
ROUNDS_MAX: Final = 4
_TARGETS_MAX, _FRAMES_MAX = 3, 200
_ETHERNET: Final = 1
#: The kernel tells the time of a confirmation in ticks.
_CLOCK_ERROR_S: Final = 0.1


class PortState(Enum):
    UNKNOWN = auto()
    WORKS = auto()
    DEAD = auto()
    #: It is dead, or the network keeps its hosts apart.
    NEVER_ANSWERED = auto()


class PortProbe:
    """No method blocks."""

    def __init__(self, interface: str) -> None:
        self._interface = interface
        self._socket: socket.socket | None = None
        self._has_worked = False
        self._silent_rounds = 0
        self._silent_since_s = 0.0
        self._asking: threading.Thread | None = None
        #: When the kernel has last confirmed a neighbour, as far as it was asked.
        self._confirmed_s: float | None = None

    def probe(self, nodes: Collection[str]) -> PortState:
        """Begin a round. Returns what the earlier ones have found."""
        try:
            targets = [*self._routers(), *map(socket.inet_aton, sorted(nodes))][:_TARGETS_MAX]
            # The only target may be the one that has failed. The questions of any host then count, too.
            has_heard = self._has_heard(counts_questions=len(targets) < 2)
            is_ethernet = self._send(targets)
        except OSError:
            self.close()
            return PortState.UNKNOWN
        if has_heard or self._has_reached_neighbour():
            self._has_worked, self._silent_rounds = True, 0
            return PortState.WORKS
        if not (nodes and is_ethernet):
            # If no other node serves this network, none is better there.
            self._has_worked, self._silent_rounds = False, 0
            return PortState.UNKNOWN
        if not self._silent_rounds:
            self._silent_since_s = time.monotonic()
        self._silent_rounds += 1
        if self._asking is None or not self._asking.is_alive():
            self._asking = threading.Thread(target=self._ask_neighbours, daemon=True)
            self._asking.start()
        if self._silent_rounds < ROUNDS_MAX:
            return PortState.WORKS if self._has_worked else PortState.UNKNOWN
        return PortState.DEAD if self._has_worked else PortState.NEVER_ANSWERED

    def close(self) -> None:
        if self._socket is not None:
            self._socket.close()
        self._socket = None

    def _ask_neighbours(self) -> None:
        with suppress(OSError, HostError):
            self._confirmed_s = neighbours.solicit(self._interface)

    def _has_reached_neighbour(self) -> bool:
        """Only a confirmation after the first silent round counts, so that it delays no failover."""
        if not self._silent_rounds or self._confirmed_s is None:
            return False
        return self._confirmed_s >= self._silent_since_s - _CLOCK_ERROR_S

    def _routers(self) -> list[bytes]:
        rows = (line.split() for line in Path("/proc/net/route").read_text("utf-8", "replace").splitlines())
        found = {int(row[2], 16) for row in rows if row[0] == self._interface}
        return [struct.pack("=I", each) for each in sorted(found - {0})[:1]]

    def _has_heard(self, *, counts_questions: bool) -> bool:
        kinds: list[int] = []
        with suppress(BlockingIOError):
            while self._socket is not None and len(kinds) < _FRAMES_MAX:
                kinds.append(self._socket.recvfrom(64)[1][2])
        # In a flood of questions, the socket may have dropped the answers.
        return socket.PACKET_HOST in kinds or len(kinds) >= (1 if counts_questions else _FRAMES_MAX // 4)

    def _send(self, targets: list[bytes]) -> bool:
        """Returns False if the interface is no Ethernet."""
        if self._socket is None:
            self._socket = socket.socket(socket.AF_PACKET, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK)
            self._socket.bind((self._interface, raw_packets.ETHERTYPE_ARP))
        *_, hardware, own = self._socket.getsockname()
        if hardware != _ETHERNET:
            return False
        for each in targets:
            with suppress(OSError):  # A port that drops packets may say so.
                to = (self._interface, raw_packets.ETHERTYPE_ARP, 0, hardware, b"\xff" * 6)
                self._socket.sendto(raw_packets.arp_probe(own, each, hardware), to)
        return True
