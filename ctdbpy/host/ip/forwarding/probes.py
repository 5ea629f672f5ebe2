# SPDX-License-Identifier: GPL-3.0-or-later
"""Two kinds of packets between a backend and a forwarder, on the public network.

A *probe* looks like a packet of a kept client. The backend sends it to the forwarder, whose rule sends it
back. So it fails wherever the client's own packets would, as at a switch that filters source addresses.

A *notice* tells a silent backend that the others have gone on without it. For an address that a node has, an
announcement by another host means that. But a kept address is announced by its forwarder all the time.

Both are TCP resets from a port that no client uses, so every TCP ignores them.
"""

from __future__ import annotations

import secrets
import socket
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass
from typing import Final

from ctdbpy.errors import HostError
from ctdbpy.host.ip import raw_packets
from ctdbpy.host.ip.announcements import format_address
from ctdbpy.host.ip.connections import RawSender, attach_filter
from ctdbpy.host.ip.raw_packets import ETHERTYPE_IPV4, ETHERTYPE_IPV6, Segment, TcpFlag
from ctdbpy.wire.forwarding import SMB_PORT

_PROBES, _PROBE_INTERVAL_S = 5, 0.15
_NOTICES, _NOTICE_INTERVAL_S = 5, 1.1
_SOURCE_PORT: Final = 9
#: The sequence number of a notice. That of a probe is random.
_NOTICE: Final = 0
_READ_BYTES: Final = 128
_PACKETS_MAX: Final = 100
#: By EtherType: where the IP header names the protocol, and the instruction that loads its length.
_HEADERS: Final = {ETHERTYPE_IPV4: (9, (0xB1, 0, 0, 0)), ETHERTYPE_IPV6: (6, (0x01, 0, 0, 40))}


@dataclass(slots=True)
class _Series:
    """A packet that is repeated. request_id: of a probe; "" for a notice."""

    segment: Segment
    via: bytes
    left: int
    interval_s: float
    due_s: float
    request_id: str = ""
    error: str = ""


class PathProbes:
    """Its owner calls `poll` at `deadline_s`, and when one of its `sockets` is readable."""

    def __init__(self, sender: RawSender | None) -> None:
        self._sender = sender
        self._series: list[_Series] = []
        #: They are open only while a packet is awaited, because they see every IP packet.
        self.sockets: list[socket.socket] = []
        self._awaits_notices = False
        #: The addresses of the notices since `await_notices` began.
        self.noticed: set[bytes] = set()

    @property
    def deadline_s(self) -> float | None:
        return min((each.due_s for each in self._series), default=None)

    def probe(self, now_s: float, request_id: str, address: bytes, via: bytes, client: bytes) -> None:
        """Begin a probe through the host `via`. Raises HostError."""
        if self._sender is None:
            raise HostError("raw sockets are not allowed")
        try:
            self._open()
        except OSError as error:
            raise HostError(f"cannot capture packets: {error.strerror}") from error
        segment = _reset(client, address, 1 + secrets.randbits(31))
        self._series.append(_Series(segment, via, _PROBES, _PROBE_INTERVAL_S, now_s, request_id))

    def notify(self, now_s: float, address: bytes, source: bytes, via: bytes) -> None:
        """Begin to send a notice to the host `via`."""
        self._series.append(
            _Series(_reset(source, address, _NOTICE), via, _NOTICES, _NOTICE_INTERVAL_S, now_s)
        )

    def await_notices(self, is_awaited: bool) -> None:
        """Collect notices in `noticed`, or stop that. Without a capture, the silence ends by its timeout."""
        if is_awaited and not self._awaits_notices:
            with suppress(OSError):
                self._open()
        self._awaits_notices = is_awaited
        if not is_awaited:
            self.noticed.clear()

    def poll(self, now_s: float) -> dict[str, str]:
        """Read and send what is due. Returns the error, or "", of each finished probe, by request id."""
        received = set(self._receive())
        if self._awaits_notices:
            self.noticed.update(each.dst for each in received if each.seq == _NOTICE)
        ended = {}
        for series in list(self._series):
            has_returned = bool(series.request_id) and series.segment in received
            if has_returned or (series.due_s <= now_s and not series.left):
                self._series.remove(series)
                problem = series.error or "it has not come back; the network may filter source addresses"
                ended[series.request_id] = "" if has_returned else problem
            elif series.due_s <= now_s:
                self._send(now_s, series)
        if not self._awaits_notices and not any(each.request_id for each in self._series):
            while self.sockets:
                self.sockets.pop().close()
        ended.pop("", None)
        return ended

    def _send(self, now_s: float, series: _Series) -> None:
        series.left, series.due_s = series.left - 1, now_s + series.interval_s
        if self._sender is None:
            return
        try:
            # With its own IP header, a packet goes to the neighbour that `sendto` names.
            self._sender.send(raw_packets.segment(series.segment), series.via)
        except OSError as error:
            series.error = f"cannot send to {format_address(series.via)}: {error.strerror}"

    def _open(self) -> None:
        flags = socket.SOCK_DGRAM | socket.SOCK_CLOEXEC | socket.SOCK_NONBLOCK
        for ethertype in list(_HEADERS)[len(self.sockets) :]:
            self.sockets.append(socket.socket(socket.AF_PACKET, flags, socket.htons(ethertype)))
            attach_filter(self.sockets[-1], _filter(ethertype))

    def _receive(self) -> Iterator[Segment]:
        for capture in self.sockets:
            for _ in range(_PACKETS_MAX):
                try:
                    packet, (interface, _protocol, recipient, *_) = capture.recvfrom(_READ_BYTES)
                except OSError:
                    break
                segment = raw_packets.parse_segment(packet)
                # Other packets arrive, too, before the filter is attached.
                is_ours = segment is not None and (segment.src_port, segment.dst_port) == (
                    _SOURCE_PORT,
                    SMB_PORT,
                )
                if segment is not None and is_ours and recipient == socket.PACKET_HOST and interface != "lo":
                    yield segment


def _reset(source: bytes, address: bytes, seq: int) -> Segment:
    return Segment(source, _SOURCE_PORT, address, SMB_PORT, seq, 0, TcpFlag.RST, 0)


def _filter(ethertype: int) -> list[tuple[int, int, int, int]]:
    """A socket filter for TCP between the two ports. Source: Linux' Documentation/networking/filter.rst."""
    protocol_offset, load_header_length = _HEADERS[ethertype]
    return [
        (0x30, 0, 0, protocol_offset),
        (0x15, 0, 4, socket.IPPROTO_TCP),  # Unless it is TCP, go to the last line.
        load_header_length,
        (0x40, 0, 0, 0),  # Load both ports.
        (0x15, 0, 1, _SOURCE_PORT << 16 | SMB_PORT),
        (0x06, 0, 0, _READ_BYTES),  # Pass the packet.
        (0x06, 0, 0, 0),  # Drop it.
    ]
