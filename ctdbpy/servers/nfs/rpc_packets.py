# SPDX-License-Identifier: GPL-3.0-or-later
"""Selects and parses the IP packets of small RPC messages, as a packet socket gets them.

Source: packet(7), bpf(2); RFC 5531 9 and 11.
"""

from __future__ import annotations

import socket
import struct
from collections.abc import Sequence
from typing import Final, NamedTuple

PACKET_BYTES: Final = 4096
#: xid, message type, and in a call: RPC version, program, version, procedure.
HEAD: Final = struct.Struct("!6I")
CALL, REPLY = 0, 1

#: An instruction of classic BPF: its code, how many to skip if it is true and if it is false, and a number.
Instruction = tuple[int, int, int, int]
ACCEPT: Final = (0x06, 0, 0, PACKET_BYTES)
REJECT: Final = (0x06, 0, 0, 0)


class Packet(NamedTuple):
    source: bytes
    source_port: int
    target: bytes
    target_port: int
    messages: list[bytes]


def parse(packet: bytes) -> Packet:
    """Raises struct.error and IndexError if the packet is too short."""
    if packet[0] >> 4 == 4:
        protocol, source, target = packet[9], packet[12:16], packet[16:20]
        segment = packet[(packet[0] & 15) * 4 : int.from_bytes(packet[2:4])]
    else:
        protocol, source, target, segment = packet[6], packet[8:24], packet[24:40], packet[40:]
    source_port, target_port = struct.unpack_from("!HH", segment)
    messages = (
        _records(segment[(segment[12] >> 4) * 4 :]) if protocol == socket.IPPROTO_TCP else [segment[8:]]
    )
    return Packet(source, source_port, target, target_port, messages)


def port_filter(port: int, then: Sequence[Instruction] = (ACCEPT,)) -> list[Instruction]:
    """A BPF program that rejects all but the packets from and to a port. It goes on with `then` for those."""
    return [
        (0x30, 0, 0, 0),  # A = the first byte
        (0x74, 0, 0, 4),  # A >>= 4: the IP version
        (0x01, 0, 0, 40),  # X = the length of IPv6's header
        (0x15, 2, 0, 6),  # if IPv6, go on with the ports
        (0x15, 0, 5, 4),  # unless IPv4, reject
        (0xB1, 0, 0, 0),  # X = the length of IPv4's header
        (0x48, 0, 0, 0),  # A = the source port
        (0x15, 3, 0, port),
        (0x48, 0, 0, 2),  # A = the destination port
        (0x15, 1, 0, port),
        REJECT,
        *then,
    ]


def _records(data: bytes) -> list[bytes]:
    """The RPC messages in a TCP segment. These are small, so each segment begins with one."""
    found = []
    while len(data) > HEAD.size:
        end = 4 + (int.from_bytes(data[:4]) & 0x7FFF_FFFF)
        found.append(data[4:end])
        data = data[end:]
    return found
