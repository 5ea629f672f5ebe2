# SPDX-License-Identifier: GPL-3.0-or-later
"""Tells from the kernel's view of a TCP connection whether its client is idle, or waits for an answer.

Source: tcp(7) and Linux' uapi headers inet_diag.h, tcp.h. The kernel tells how many bytes a program has not
read, how many the client has not acknowledged, and how long ago data went each way.
"""

from __future__ import annotations

import errno
import socket
import struct
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Final

from ctdbpy.errors import HostError
from ctdbpy.host.ip.connections import normalize_address
from ctdbpy.host.ip.netlink import Netlink, parse_attributes

ESTABLISHED: Final = 1
SYN_RECEIVED: Final = 3
#: FIN_WAIT1: the server has closed the connection, but its last data and FIN are not acknowledged yet.
CLOSED: Final = 4
CLOSE_WAIT: Final = 8
#: A client that has all its answers, and has sent nothing for this long, sends no more. Before that, its
#: program may only pause before the next request.
IDLE_MS: Final = 1000

_BY_FAMILY: Final = 20
_REQUEST: Final = struct.Struct("=BBBxI")
_TCP_INFO: Final = 2
#: Family, state, retransmits, both ports, both addresses.
_HEAD: Final = struct.Struct("!BBxBHH16s16s")
_IDENTITY: Final = slice(4, 52)
_QUEUES: Final = struct.Struct("=56xII")
_ATTRIBUTES_OFFSET: Final = 72
#: In tcp_info: milliseconds since data was last sent, since it was last received, and since the last ACK;
#: then the acknowledged bytes, and the received segments.
_INFO: Final = struct.Struct("=44xI4xII60xQ12xI")


@dataclass(frozen=True, slots=True)
class SocketState:
    """A connection and its queued data. The times are ages. `identity` is the kernel's name for it."""

    address: bytes
    port: int
    client: tuple[bytes, int]
    state: int
    unread: int
    unsent: int
    sent_ms: int
    received_ms: int
    acked_ms: int
    acked_bytes: int = 0
    received_segments: int = 0
    retransmits: int = 0
    family: int = socket.AF_INET
    identity: bytes = b""

    @property
    def is_closed(self) -> bool:
        """True if the server has closed it."""
        return self.state == CLOSED

    @property
    def has_sent_last(self) -> bool:
        """True if the client has sent no data since the server has."""
        return self.sent_ms <= self.received_ms

    def is_idle_for(self, time_ms: float) -> bool:
        """True if the client has received an answer last, at least this long ago."""
        if self.unread or self.unsent or not self.has_sent_last:
            return False
        # If request and answer came in one tick of the kernel's clock, only a later ACK tells their order.
        is_answered = min(self.sent_ms, self.acked_ms) < self.received_ms
        return self.sent_ms >= (time_ms if is_answered else max(time_ms, IDLE_MS))


def list_states(netlink: Netlink, states: Iterable[int]) -> list[SocketState]:
    """Return this host's connections in these states. Raises HostError."""
    mask = sum(1 << each for each in states)
    found: list[SocketState] = []
    for family in (socket.AF_INET, socket.AF_INET6):
        try:
            answers = netlink.dump(_BY_FAMILY, _request(family, mask, bytes(48)))
        except OSError as error:
            raise HostError(f"cannot list connections: {error.strerror}") from error
        found += (parse_state(answer) for _kind, answer in answers)
    return found


def refresh(netlink: Netlink, known: SocketState) -> SocketState | None:
    """Return the present state of one connection; None if it has ended. Raises HostError."""
    try:
        _kind, answer = netlink.get(_BY_FAMILY, _request(known.family, 0xFFFF, known.identity))[0]
    except OSError as error:
        if error.errno in (errno.ENOENT, errno.ESTALE):
            return None
        raise HostError(f"cannot inspect a connection: {error.strerror}") from error
    return parse_state(answer)


def parse_state(answer: bytes) -> SocketState:
    """Decode an answer of sock_diag."""
    family, state, retransmits, port, client_port, address, client = _HEAD.unpack_from(answer)
    info = dict(parse_attributes(answer, _ATTRIBUTES_OFFSET)).get(_TCP_INFO, b"")
    unread, unsent = _QUEUES.unpack_from(answer)
    sent_ms, received_ms, acked_ms, acked_bytes, segments = _INFO.unpack_from(info.ljust(_INFO.size, b"\0"))
    return SocketState(
        normalize_address(family, address),
        port,
        (normalize_address(family, client), client_port),
        state,
        unread,
        unsent,
        sent_ms,
        received_ms,
        acked_ms,
        acked_bytes,
        segments,
        retransmits,
        family,
        answer[_IDENTITY],
    )


def _request(family: int, states: int, identity: bytes) -> bytes:
    return _REQUEST.pack(family, socket.IPPROTO_TCP, 1 << (_TCP_INFO - 1), states) + identity
