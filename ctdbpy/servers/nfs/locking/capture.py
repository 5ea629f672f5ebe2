# SPDX-License-Identifier: GPL-3.0-or-later
"""Reads the RPC messages that this host's interfaces carry from and to the lock manager's port.

Source: packet(7).
"""

from __future__ import annotations

import socket
import struct
from contextlib import suppress
from dataclasses import dataclass
from typing import Final

from ctdbpy.host.ip.connections import attach_filter
from ctdbpy.servers.nfs import rpc_packets

_ETH_P_ALL: Final = 3
_SO_RCVBUFFORCE: Final = 33


@dataclass(frozen=True, slots=True)
class Message:
    """A call or a reply, with its whole head. is_outgoing: this host has sent it, or forwarded it."""

    source: bytes
    source_port: int
    target: bytes
    target_port: int
    is_outgoing: bool
    data: bytes


class Capture:
    """Captures from its creation, which raises OSError. The loopback interface is left out."""

    def __init__(self, port: int, buffer_bytes: int) -> None:
        self._socket = socket.socket(socket.AF_PACKET, socket.SOCK_DGRAM, socket.htons(_ETH_P_ALL))
        self._socket.setblocking(False)
        attach_filter(self._socket, rpc_packets.port_filter(port))
        with suppress(OSError):
            self._socket.setsockopt(socket.SOL_SOCKET, _SO_RCVBUFFORCE, buffer_bytes)

    def close(self) -> None:
        self._socket.close()

    def read(self, packets_max: int) -> list[Message]:
        """The messages since the last call. Does not wait."""
        found: list[Message] = []
        with suppress(BlockingIOError):
            for _ in range(packets_max):
                packet, (interface, _protocol, kind, *_) = self._socket.recvfrom(rpc_packets.PACKET_BYTES)
                if interface != "lo":
                    with suppress(struct.error, IndexError):
                        found += _messages(packet, is_outgoing=kind == socket.PACKET_OUTGOING)
        return found


def _messages(packet: bytes, *, is_outgoing: bool) -> list[Message]:
    source, source_port, target, target_port, messages = rpc_packets.parse(packet)
    return [
        Message(source, source_port, target, target_port, is_outgoing, each)
        for each in messages
        if len(each) >= rpc_packets.HEAD.size
    ]
