# SPDX-License-Identifier: GPL-3.0-or-later
"""Limits the memory that connections without valid credentials can take, all together.

gRPC and aiohttp limit each request, but not their sum, and they buffer before a handler sees the caller. So
the TLS proxy estimates the cost of what it forwards. Above the budget, the costliest connection is closed.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncIterator
from dataclasses import dataclass, field
from typing import Final

CONNECTIONS_MAX: Final = 256
#: The limit of concurrent gRPC calls on one connection.
STREAMS_MAX: Final = 200
_BUDGET_BYTES: Final = 96 << 20
#: Estimates of the memory for an open gRPC call, and for each byte of gRPC and of HTTP. aiohttp parses
#: pipelined requests ahead, into objects that are far larger than their text.
_CALL_COST: Final = 64 << 10
_GRPC_BYTE_COST: Final = 4
_HTTP_BYTE_COST: Final = 128
#: A connection is exempt for this long after a request with valid credentials.
_TRUST_S: Final = 60.0
#: A connection may authenticate with this many calls. Further ones are paced, because gRPC queues calls
#: without a limit if they arrive faster than Python accepts them.
_FREE_CALLS: Final = 4
_CALL_INTERVAL_S: Final = 0.002
#: Source: RFC 9113, sections 3.4, 4.1 and 6.2.
_PREFACE_BYTES: Final = 24
_FRAME_HEADER_BYTES: Final = 9
_HEADERS_FRAME: Final = 1


@dataclass(slots=True, eq=False)
class Peer:
    """A TLS client, with its certificate's serial number. `cost` and `calls` count while it is untrusted.

    server_address: The address of this node that it has connected to.
    """

    address: str
    server_address: str = ""
    serial: str = ""
    verify_error: str = ""
    cost: int = 0
    calls: int = 0
    trusted_until_s: float = 0.0
    active_s: float = field(default_factory=time.monotonic)
    evicted: asyncio.Event = field(default_factory=asyncio.Event)

    @property
    def is_trusted(self) -> bool:
        return time.monotonic() < self.trusted_until_s

    def trust(self) -> None:
        """Record that the client has presented valid credentials."""
        self.cost, self.calls, self.trusted_until_s = 0, 0, time.monotonic() + _TRUST_S


class Admission:
    """The open connections of all listeners."""

    def __init__(self) -> None:
        self._peers: set[Peer] = set()
        self._pacing = asyncio.Lock()

    def add(self, peer: Peer) -> None:
        """Make room if necessary: leaked connections must not lock others out."""
        if len(self._peers) >= CONNECTIONS_MAX:
            self._evict(min(self._peers, key=lambda each: (each.is_trusted, each.active_s)))
        self._peers.add(peer)

    def remove(self, peer: Peer) -> None:
        self._peers.discard(peer)

    async def meter_http(self, peer: Peer, chunks: AsyncIterator[bytes]) -> AsyncIterator[bytes]:
        """Pass on a browser's data. Raises ConnectionError if it is evicted."""
        async for chunk in chunks:
            self._charge(peer, len(chunk) * _HTTP_BYTE_COST)
            yield chunk

    async def meter_grpc(self, peer: Peer, chunks: AsyncIterator[bytes]) -> AsyncIterator[bytes]:
        """Pass on a gRPC client's data, and count its calls. Raises ConnectionError if it is evicted."""
        data, frame = b"", _PREFACE_BYTES  # `frame` is the offset of the next frame in `data`.
        async for chunk in chunks:
            self._charge(peer, len(chunk) * _GRPC_BYTE_COST)
            data += chunk
            while frame + _FRAME_HEADER_BYTES <= len(data):
                if data[frame + 3] == _HEADERS_FRAME and not peer.is_trusted:
                    yield data[:frame]
                    data, frame = data[frame:], 0
                    await self._admit_call(peer)
                frame += _FRAME_HEADER_BYTES + int.from_bytes(data[frame : frame + 3])
            yield data[:frame]
            data, frame = data[frame:], max(0, frame - len(data))

    async def _admit_call(self, peer: Peer) -> None:
        peer.calls += 1
        if peer.calls > _FREE_CALLS:
            async with self._pacing:
                await asyncio.sleep(_CALL_INTERVAL_S)
        if peer.calls <= STREAMS_MAX:
            self._charge(peer, _CALL_COST)

    def _charge(self, peer: Peer, cost: int) -> None:
        peer.active_s = time.monotonic()
        if not peer.is_trusted:
            peer.cost += cost
            while sum(each.cost for each in self._peers) > _BUDGET_BYTES:
                self._evict(max(self._peers, key=lambda each: each.cost))
        if peer.evicted.is_set():
            raise ConnectionError("it was evicted")

    def _evict(self, peer: Peer) -> None:
        self.remove(peer)
        peer.evicted.set()
