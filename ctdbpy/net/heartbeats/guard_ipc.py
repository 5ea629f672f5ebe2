# SPDX-License-Identifier: GPL-3.0-or-later
"""Length-prefixed messages between the daemon and its guard, the process that exchanges heartbeats.

The daemon sends commands. Each begins with its kind, and replaces the previous one of that kind. The guard
sends notices (see `notices`), heartbeats to tunnel through node links, and, during startup, log lines.
"""

from __future__ import annotations

import socket
import struct
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from ipaddress import ip_address
from typing import Final

from ctdbpy.net.heartbeats.notices import NOTICE
from ctdbpy.wire.cluster_keys import HEARTBEAT, ClusterKey

#: pnn, UDP port of all nodes, flags `_REALTIME` and `_CARRIES`.
HELLO: Final = struct.Struct("<IHH")

_LENGTH: Final = struct.Struct("<I")
_PAIR: Final = struct.Struct("<II")
_PEER: Final = struct.Struct("<IHH16s")
_LIMITS: Final = struct.Struct("<IIqqq")
_TELL: Final = struct.Struct("<IIIII")
_KEY: Final = struct.Struct("<I32s")
_WORDS: Final = b"\xff"
_CARRY: Final = b"\xfe"
_CARRIED: Final = struct.Struct("<B3xI")
_REALTIME, _CARRIES = 1, 2

PEERS, GUARDED, LIMITS, TELL, CARRIED, KEYS, FAR = 1, 2, 3, 4, 5, 6, 7


@dataclass(frozen=True, slots=True)
class Hello:
    """The daemon's first message to a guard."""

    pnn: int
    port: int
    realtime: bool
    #: The daemon can tunnel heartbeats through node links. Release 0.1 cannot.
    carries: bool = True


@dataclass(frozen=True, slots=True)
class Carried:
    """A heartbeat that is sent over the TCP link instead of UDP. pnn: the node at the other end."""

    pnn: int
    data: bytes


@dataclass(frozen=True, slots=True)
class Words:
    """A line for the daemon's log, about a startup step that succeeded or failed."""

    done: bool
    text: str


def pack_hello(hello: Hello) -> bytes:
    """Pack the first bytes on the socket. Three file descriptors are sent with them."""
    wanted = _REALTIME * hello.realtime | _CARRIES * hello.carries
    return HELLO.pack(hello.pnn, hello.port, wanted)


def unpack_hello(data: bytes) -> Hello:
    """Unpack the result of `pack_hello`."""
    pnn, port, wanted = HELLO.unpack(data)
    return Hello(pnn, port, bool(wanted & _REALTIME), bool(wanted & _CARRIES))


def pack_peers(addresses: Iterable[tuple[int, str]]) -> bytes:
    """Command: exchange heartbeats with exactly these nodes, at these addresses."""
    peers = b"".join(_peer(pnn, address) for pnn, address in addresses)
    return _frame(_LENGTH.pack(PEERS) + peers)


def pack_guarded(pnns: Iterable[int]) -> bytes:
    """Command: these nodes have guards, because a previous guard received their heartbeats."""
    return _frame(_LENGTH.pack(GUARDED) + b"".join(_LENGTH.pack(pnn) for pnn in pnns))


def pack_limits(interval_us: int, limit: int, stall_us: int, unguarded_us: int) -> bytes:
    """Command: call `Heartbeats.set_limits`."""
    return _frame(_LIMITS.pack(LIMITS, limit, interval_us, stall_us, unguarded_us))


def pack_keys(keys: Iterable[ClusterKey], *, only_signed: bool) -> bytes:
    """Command: call `Heartbeats.set_keys`. The guard gets only what it needs for heartbeats."""
    entries = b"".join(_KEY.pack(_number(key), key.derive(HEARTBEAT)) for key in keys)
    return _frame(_PAIR.pack(KEYS, only_signed) + entries)


def pack_tell(
    needed: int, leader: int, linked: Iterable[int], still: bool, generation: int, keeps: bool = False
) -> bytes:
    """Command: call `Heartbeats.tell`."""
    head = _TELL.pack(TELL, needed, leader, generation, still | keeps << 1)
    return _frame(head + b"".join(_LENGTH.pack(pnn) for pnn in linked))


def pack_far(rows: Iterable[tuple[int, int, bool]]) -> bytes:
    """Command: call `Heartbeats.set_far`."""
    return _frame(_LENGTH.pack(FAR) + b"".join(_LENGTH.pack(number) for row in rows for number in row))


def pack_carried(carried: Carried) -> bytes:
    """Command: process a heartbeat that arrived over a node link."""
    return _frame(_PAIR.pack(CARRIED, carried.pnn) + carried.data)


def send_words(control: socket.socket, done: bool, text: str) -> None:
    """Send a line for the daemon's log."""
    control.sendall(_frame(_WORDS + bytes((done,)) + text.encode()))


def take_frames(received: bytearray) -> Iterator[bytes | Words | Carried]:
    """Remove and return all complete frames from what the guard has sent."""
    while len(received) >= _LENGTH.size:
        (length,) = _LENGTH.unpack_from(received)
        end = _LENGTH.size + length
        if len(received) < end:
            return
        frame = bytes(received[_LENGTH.size : end])
        del received[:end]
        if frame[:1] == _WORDS:
            yield Words(bool(frame[1]), frame[2:].decode(errors="replace"))
        elif frame[:1] == _CARRY:
            _kind, pnn = _CARRIED.unpack_from(frame)
            yield Carried(pnn, frame[_CARRIED.size :])
        else:
            assert len(frame) == NOTICE.size, f"a frame of {length} bytes from the guard"
            yield frame


def _number(key: ClusterKey) -> int:
    # In a heartbeat, 0 stands for "no key".
    return int(key.id, 16) or 0xFFFFFFFF


def _peer(pnn: int, address: str) -> bytes:
    parsed = ip_address(address)
    return _PEER.pack(pnn, parsed.version, 0, parsed.packed)


def _frame(data: bytes) -> bytes:
    return _LENGTH.pack(len(data)) + data
