# SPDX-License-Identifier: GPL-3.0-or-later
"""Simulated clients that push records as smbd does for persistent handles.

Each client changes and deletes one record of its own. In between it reads those of the other nodes, so
records migrate while their pushes are in flight.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from typing import Final, Protocol

from ctdbpy.sim.machine.node import SimNode
from ctdbpy.sim.workloads.clients import COUNTER, FROZEN_RETRY_S, THINK_S, Reply, SimClient, number_in
from ctdbpy.wire import packets
from ctdbpy.wire.constants import RecordFlag
from ctdbpy.wire.controls import Control
from ctdbpy.wire.databases import KeyData, PushRecord
from ctdbpy.wire.records import RecordHeader

HANDLES: Final = "handles.tdb"
#: The share of changes that delete the record.
_DELETE_PROBABILITY: Final = 0.2
#: The time between the local store and the push.
_DELAY_S: Final = (0.0, 0.003)


class PushObserver(Protocol):
    """The checker to which a `Pusher` reports."""

    numbers: Iterator[int]

    def on_acknowledged(self, node: SimNode, key: bytes, number: int, generation: int) -> None: ...

    def on_refused(self, node: SimNode, key: bytes, stored_s: float) -> None: ...

    def on_delete(self, key: bytes) -> None: ...

    def on_read(self, node: SimNode, key: bytes, number: int) -> None: ...


class Pusher(SimClient):
    """Pushes ever higher numbers in its node's record."""

    def __init__(self, node: SimNode, nodes: list[SimNode], checker: PushObserver) -> None:
        self._nodes = nodes
        self._checker = checker
        self._key = b""
        self._pushed: PushRecord | None = None
        self._stored_s = 0.0
        super().__init__(node, HANDLES, Control.DB_ATTACH)

    def on_reply(self, packet: Reply) -> None:
        """Go on, or retry a push that has met a recovery."""
        pushed, self._pushed = self._pushed, None
        if isinstance(packet, packets.ReplyCall):
            self._attempt()
        elif packet.status == 0:
            if pushed:
                (number,) = COUNTER.unpack(pushed.value)
                self._checker.on_acknowledged(self.node, pushed.key, number, pushed.generation)
            self._schedule_next()
        elif pushed and pushed.generation != self.node.node.state.generation:
            self._push(pushed)
        else:
            if pushed:
                self._checker.on_refused(self.node, pushed.key, self._stored_s)
            self.terminate()

    def _schedule_next(self) -> None:
        if not self.is_stopped:
            random = self.world.random
            self._key = _key_of(random.choice([self.node, random.choice(self._nodes)]))
            self.pause(random.uniform(*THINK_S), self._attempt)

    def _attempt(self) -> None:
        if not self.is_alive:
            return
        if self.is_locked_out:
            self.pause(FROZEN_RETRY_S, self._attempt)
            return
        record = self.node.records.tdb(self.db_id).fetch(self._key)
        if not record or (header := RecordHeader.unpack(record)).dmaster != self.node.pnn:
            self.request_record(self.db_id, self._key)
            return
        self._checker.on_read(self.node, self._key, number_in(record))
        if self._key != _key_of(self.node):
            self._schedule_next()
        elif self.world.random.random() < _DELETE_PROBABILITY:
            self._delete(replace(header, flags=header.flags & ~RecordFlag.PERSISTENT))
        else:
            self._store(replace(header, flags=header.flags | RecordFlag.PERSISTENT))

    def _delete(self, header: RecordHeader) -> None:
        self._checker.on_delete(self._key)
        self.node.records.tdb(self.db_id).store(self._key, header.pack())
        self.control(Control.SCHEDULE_FOR_DELETION, KeyData(self.db_id, header, self._key).pack())

    def _store(self, header: RecordHeader) -> None:
        value = COUNTER.pack(next(self._checker.numbers))
        own = replace(header, rsn=header.rsn + 1, flags=header.flags | RecordFlag.MIGRATED_WITH_DATA)
        self.node.records.tdb(self.db_id).store(self._key, own.pack() + value)
        self._stored_s = self.world.now_s
        pushed = PushRecord(0, self.db_id, header, self._key, value)
        self.later(self.world.random.uniform(*_DELAY_S), lambda: self._push(pushed))

    def _push(self, pushed: PushRecord) -> None:
        if self.is_alive:
            self._pushed = replace(pushed, generation=self.node.node.state.generation)
            self.control(Control.PUSH_RECORD, self._pushed.pack())


def _key_of(node: SimNode) -> bytes:
    return f"handle-{node.pnn}".encode()
