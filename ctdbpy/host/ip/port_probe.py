# SPDX-License-Identifier: GPL-3.0-or-later
"""Finds an Ethernet port that has a link, but passes no packets.

It sends ARP probes to the other nodes and to the routers. These need no address, and change no ARP cache.

Source: RFC 5227, 2.1.1.
"""

from __future__ import annotations

import socket
import struct
from collections.abc import Collection
from contextlib import suppress
from pathlib import Path
from typing import Final

from ctdbpy.host.ip import raw_packets

#: A port is dead after so many rounds without an answer.
ROUNDS_MAX: Final = 4
_TARGETS_MAX, _FRAMES_MAX = 3, 200
_ETHERNET: Final = 1


class PortProbe:
    """No method blocks."""

    def __init__(self, interface: str) -> None:
        self._interface = interface
        self._socket: socket.socket | None = None
        #: None until the first answer: a network may keep its hosts apart.
        self._silent_rounds: int | None = None

    def probe(self, nodes: Collection[str]) -> bool | None:
        """Begin a round. Returns whether the port has worked in the last ones, or None if that is unknown."""
        try:
            targets = [*self._routers(), *map(socket.inet_aton, sorted(nodes))][:_TARGETS_MAX]
            # The only target may be the one that has failed. The questions of any host then count, too.
            if self._has_heard(counts_questions=len(targets) < 2):
                self._silent_rounds = 0
            elif self._silent_rounds is not None:
                # If no other node serves this network, none is better there.
                self._silent_rounds = self._silent_rounds + 1 if nodes else None
            self._send(targets)
        except OSError:
            self.close()
            return None
        return None if self._silent_rounds is None else self._silent_rounds < ROUNDS_MAX

    def close(self) -> None:
        if self._socket is not None:
            self._socket.close()
        self._socket = None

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

    def _send(self, targets: list[bytes]) -> None:
        if self._socket is None:
            self._socket = socket.socket(socket.AF_PACKET, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK)
            self._socket.bind((self._interface, raw_packets.ETHERTYPE_ARP))
        *_, hardware, own = self._socket.getsockname()
        if hardware != _ETHERNET:
            self._silent_rounds = None
            return
        for each in targets:
            with suppress(OSError):  # A port that drops packets may say so.
                to = (self._interface, raw_packets.ETHERTYPE_ARP, 0, hardware, b"\xff" * 6)
                self._socket.sendto(raw_packets.arp_probe(own, each, hardware), to)
