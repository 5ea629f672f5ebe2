# SPDX-License-Identifier: GPL-3.0-or-later
"""Writing through to the server. Many writes are in flight, and only close and fsync wait for them.

What was written stays cached only if the replies prove that no other host has written in between. That needs
the file's attributes from before each write, which NFS-Ganesha does not send.
"""

from __future__ import annotations

import errno
from dataclasses import dataclass, field
from typing import Final

from ctdbpy.cache.core.model import CHUNK, Attr, Change, Content, User, Version, stripes
from ctdbpy.cache.core.nodes import Node
from ctdbpy.cache.core.state import State
from ctdbpy.core.procedures import Promise

_UNSENT_BYTES_MAX: Final = 64 << 20
_IN_FLIGHT_MAX: Final = 128


@dataclass(slots=True)
class _Batch:
    """The writes to one file since the server last had all of them."""

    who: User
    content: Content
    began_s: float
    base: Version  # what this host took the file for
    made: set[Version]  # versions that these writes explain
    seen: set[Version | None] = field(default_factory=set)  # what they were applied to; None if unknown
    latest: Attr | None = None
    has_failed: bool = False
    has_lost_reply: bool = False
    offset: int = 0
    buffer: bytearray = field(default_factory=bytearray)
    in_flight: dict[Promise[None], range] = field(default_factory=dict)


class Writes:
    def __init__(self, state: State) -> None:
        self._state = state
        self.batches: dict[Node, _Batch] = {}

    async def write(self, node: Node, who: User, offset: int | None, data: bytes) -> None:
        """Without an offset, append."""
        state = self._state
        if not node.is_dirty:
            base = node.attr.version
            self.batches[node] = _Batch(who, state.content(node), state.now_s(), base, {base})
        batch, offset = self.batches[node], node.attr.size if offset is None else offset
        if not batch.buffer or who != batch.who or not 0 <= offset - batch.offset <= len(batch.buffer):
            self.send(node)
            batch.who, batch.offset = who, offset
        start = offset - batch.offset
        state.counters["unsent_bytes"] += max(0, start + len(data) - len(batch.buffer))
        batch.buffer[start : start + len(data)] = data
        node.attr = node.attr._replace(size=max(node.attr.size, offset + len(data)))
        node.is_dirty, node.spare, node.samples, node.epoch = True, (0, b""), (), node.epoch + 1
        if len(batch.buffer) >= CHUNK:
            self.send(node)
        limit = _IN_FLIGHT_MAX if state.counters["unsent_bytes"] < _UNSENT_BYTES_MAX else 0
        while len(batch.in_flight) > limit:
            await next(iter(batch.in_flight))

    async def flush(self, node: Node) -> None:
        """Wait until the server has answered all earlier writes. A refusal is recorded in the node."""
        if batch := self.batches.get(node):
            self.send(node)
            for each in list(batch.in_flight):
                await each

    def send(self, node: Node) -> None:
        """Send what is in the buffer."""
        batch = self.batches[node]
        if data := bytes(batch.buffer):
            batch.buffer.clear()
            batch.content.patch(batch.offset, data)
            for at, count in stripes(0, len(data), is_alone=not batch.in_flight):
                span, done = range(batch.offset + at, batch.offset + at + count), Promise[None]()
                # Later bytes for the same place must not arrive first.
                earlier = [p for p, s in batch.in_flight.items() if s.start in span or span.start in s]
                batch.in_flight[done] = span
                self._state.spawn(self._send(node, batch.who, data[at : at + count], earlier, done))

    async def _send(
        self, node: Node, who: User, data: bytes, earlier: list[Promise[None]], done: Promise[None]
    ) -> None:
        state, batch = self._state, self.batches[node]
        for each in earlier:
            await each
        try:
            with state.changing(node):
                offset = batch.in_flight[done].start
                before, after = await self._call(node, who, offset, data)
            batch.seen.add(before)
            batch.made.add(after.version)
            batch.latest = max(after, batch.latest or after, key=lambda attr: (attr.ctime_ns, attr.size))
        except OSError as error:
            node.failures, node.error, batch.has_failed = node.failures + 1, error.errno or errno.EIO, True
        state.count(node, "written_bytes", len(data))
        state.counters["unsent_bytes"] -= len(data)
        del batch.in_flight[done]
        if not batch.in_flight and not batch.buffer:
            self._finish(node, self.batches.pop(node))
        done.resolve(None)

    async def _call(self, node: Node, who: User, offset: int, data: bytes) -> Change:
        """A write whose reply is lost is repeated. It has made a version that no reply shows."""
        while True:
            try:
                return await self._state.source.write(who, node.handle, offset, data)
            except ConnectionResetError:
                self.batches[node].has_lost_reply = True

    def _finish(self, node: Node, batch: _Batch) -> None:
        """Keep the cached content if it is certain that no other host has written to the file meanwhile."""
        state, attr = self._state, batch.latest or node.attr
        is_explained = attr.size == node.attr.size and batch.seen - {None} <= batch.made
        if batch.has_failed or batch.has_lost_reply:
            node.last_read = None  # nothing tells this host's changes from those of others any more
        elif is_explained:
            node.note_own_change(batch.base, attr, keeps_bytes=False)
        if is_explained and None not in batch.seen and not batch.has_failed:
            batch.content.relabel(attr.version)
        else:
            state.outdate(node)
        node.is_dirty, node.attr, node.asked_s, node.answered_s = False, attr, batch.began_s, state.now_s()
        state.unsaved.setdefault(node.parent or node, batch.began_s)
