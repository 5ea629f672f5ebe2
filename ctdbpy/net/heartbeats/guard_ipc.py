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

#: pnn, UDP port of all nodes, 1 for real-time scheduling.
HELLO: Final = struct.Struct("<IHH")

_LENGTH: Final = struct.Struct("<I")
_PAIR: Final = struct.Struct("<II")
_PEER: Final = struct.Struct("<IHH16s")
_LIMITS: Final = struct.Struct("<IIqqq")
_UPDATE: Final = struct.Struct("<IIIII")
_KEY: Final = struct.Struct("<I32s")
_VOTE: Final = struct.Struct("<I4xq")
_LOG_FRAME: Final = b"\xff"
_TUNNEL_FRAME: Final = b"\xfe"
_TUNNEL_HEADER: Final = struct.Struct("<B3xI")

PEERS, GUARDED, LIMITS, UPDATE, TUNNELED, KEYS, REMOTE_PEERS, VOTE = 1, 2, 3, 4, 5, 6, 7, 8


@dataclass(frozen=True, slots=True)
class GuardHello:
    """The daemon's first message to a guard."""

    pnn: int
    port: int
    realtime: bool


@dataclass(frozen=True, slots=True)
class TunneledHeartbeat:
    """A heartbeat that is sent over the TCP link instead of UDP. pnn: the node at the other end."""

    pnn: int
    data: bytes


@dataclass(frozen=True, slots=True)
class LogLine:
    """A line for the daemon's log, about a startup step that succeeded or failed."""

    succeeded: bool
    text: str


def pack_hello(hello: GuardHello) -> bytes:
    """Pack the first bytes on the socket. Three file descriptors are sent with them."""
    return HELLO.pack(hello.pnn, hello.port, hello.realtime)


def unpack_hello(data: bytes) -> GuardHello:
    """Unpack the result of `pack_hello`."""
    pnn, port, realtime = HELLO.unpack(data)
    return GuardHello(pnn, port, bool(realtime))


def pack_peers(addresses: Iterable[tuple[int, str]]) -> bytes:
    """Command: exchange heartbeats with exactly these nodes, at these addresses."""
    peers = b"".join(_pack_peer(pnn, address) for pnn, address in addresses)
    return _frame(_LENGTH.pack(PEERS) + peers)


def pack_guarded(pnns: Iterable[int]) -> bytes:
    """Command: these nodes have guards, because a previous guard received their heartbeats."""
    return _frame(_LENGTH.pack(GUARDED) + b"".join(_LENGTH.pack(pnn) for pnn in pnns))


def pack_limits(interval_us: int, limit: int, stall_us: int, unguarded_us: int) -> bytes:
    """Command: call `Heartbeats.set_limits`."""
    return _frame(_LIMITS.pack(LIMITS, limit, interval_us, stall_us, unguarded_us))


def pack_keys(keys: Iterable[ClusterKey], *, only_signed: bool) -> bytes:
    """Command: call `Heartbeats.set_keys`. The guard gets only what it needs for heartbeats."""
    entries = b"".join(_KEY.pack(_key_number(key), key.derive(HEARTBEAT)) for key in keys)
    return _frame(_PAIR.pack(KEYS, only_signed) + entries)


def pack_update(
    needed: int,
    leader: int,
    linked: Iterable[int],
    is_quiesced: bool,
    generation: int,
    keeps_addresses: bool = False,
) -> bytes:
    """Command: call `Heartbeats.update`."""
    head = _UPDATE.pack(UPDATE, needed, leader, generation, is_quiesced | keeps_addresses << 1)
    return _frame(head + b"".join(_LENGTH.pack(pnn) for pnn in linked))


def pack_remote_peers(rows: Iterable[tuple[int, int, bool]]) -> bytes:
    """Command: call `Heartbeats.set_remote_peers`."""
    return _frame(
        _LENGTH.pack(REMOTE_PEERS) + b"".join(_LENGTH.pack(number) for row in rows for number in row)
    )


def pack_vote(until_us: int) -> bytes:
    """Command: call `Heartbeats.set_vote`. The time is by CLOCK_BOOTTIME."""
    return _frame(_VOTE.pack(VOTE, until_us))


def pack_tunneled(heartbeat: TunneledHeartbeat) -> bytes:
    """Command: process a heartbeat that arrived over a node link."""
    return _frame(_PAIR.pack(TUNNELED, heartbeat.pnn) + heartbeat.data)


def send_log_line(control: socket.socket, succeeded: bool, text: str) -> None:
    """Send a line for the daemon's log."""
    control.sendall(_frame(_LOG_FRAME + bytes((succeeded,)) + text.encode()))


def pop_frames(received: bytearray) -> Iterator[bytes | LogLine | TunneledHeartbeat]:
    """Remove and return all complete frames from what the guard has sent."""
    while len(received) >= _LENGTH.size:
        (length,) = _LENGTH.unpack_from(received)
        end = _LENGTH.size + length
        if len(received) < end:
            return
        frame = bytes(received[_LENGTH.size : end])
        del received[:end]
        if frame[:1] == _LOG_FRAME:
            yield LogLine(bool(frame[1]), frame[2:].decode(errors="replace"))
        elif frame[:1] == _TUNNEL_FRAME:
            _kind, pnn = _TUNNEL_HEADER.unpack_from(frame)
            yield TunneledHeartbeat(pnn, frame[_TUNNEL_HEADER.size :])
        else:
            assert len(frame) == NOTICE.size, f"a frame of {length} bytes from the guard"
            yield frame


def _key_number(key: ClusterKey) -> int:
    # In a heartbeat, 0 stands for "no key".
    return int(key.id, 16) or 0xFFFFFFFF


def _pack_peer(pnn: int, address: str) -> bytes:
    parsed = ip_address(address)
    return _PEER.pack(pnn, parsed.version, 0, parsed.packed)


def _frame(data: bytes) -> bytes:
    return _LENGTH.pack(len(data)) + data
