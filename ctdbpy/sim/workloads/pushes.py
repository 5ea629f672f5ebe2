# SPDX-License-Identifier: GPL-3.0-or-later
"""Simulated clients that push records as smbd does for persistent handles, and their checker.

Each client changes and deletes one record of its own. In between it reads those of the other nodes, so
records migrate while their pushes are in flight.
"""

from __future__ import annotations

import itertools
from dataclasses import replace
from typing import Final

from ctdbpy.sim.checkers.history import Generation, RunHistory, counters_in
from ctdbpy.sim.checkers.invariants import Checker
from ctdbpy.sim.machine.node import SimNode
from ctdbpy.sim.workloads.clients import COUNTER, FROZEN_RETRY_S, THINK_S, SimClient
from ctdbpy.sim.world import World
from ctdbpy.wire import packets
from ctdbpy.wire.constants import CallFlag, CallId, RecordFlag
from ctdbpy.wire.controls import Control
from ctdbpy.wire.databases import KeyData, PushRecord
from ctdbpy.wire.records import RecordHeader, db_id_of

HANDLES: Final = "handles.tdb"
_DB_ID: Final = db_id_of(HANDLES)
#: The share of changes that delete the record.
_DELETE_PROBABILITY: Final = 0.2
#: The time between the local store and the push.
_DELAY_S: Final = (0.0, 0.003)


class NoLostPushes(Checker):
    """An acknowledged push is on all members, and survives while one of them serves without a break."""

    def __init__(self, history: RunHistory) -> None:
        super().__init__(history)
        #: Each push has the next of these as its value.
        self.numbers = itertools.count(1)
        self.pushes = 0
        #: By key: the number of the last acknowledged push.
        self._last_acknowledged: dict[bytes, int] = {}
        #: By pnn, for the members of the newest generation: `_service_epoch` when that began.
        self._members: dict[int, tuple[int, float]] = {}

    def on_acknowledged(self, node: SimNode, key: bytes, number: int, generation: int) -> None:
        """A push that began in this generation has succeeded."""
        self.pushes += 1
        if not self._is_current(node) or (node.is_remote and node.node.state.generation != generation):
            return
        self._last_acknowledged[key] = number
        for member in filter(self._is_current, (self.history.nodes[pnn] for pnn in self._members)):
            if (found := _number(key, member.workers.committed(_DB_ID, key))) < number:
                raise self.fail(f"push {number} of {key!r} is acknowledged, but n{member.pnn} has {found}")

    def on_refused(self, node: SimNode, key: bytes, stored_s: float) -> None:
        """A push has failed for good, so smbd would panic."""
        if node.out_of_service_s < stored_s and not node.is_remote:
            raise self.fail(f"a push of {key!r} has failed on n{node.pnn}, which served all the time")

    def on_delete(self, key: bytes) -> None:
        self._last_acknowledged.pop(key, None)

    def on_read(self, node: SimNode, key: bytes, number: int) -> None:
        """A client has read a record on its dmaster."""
        if self._is_current(node) and number < self._last_acknowledged.get(key, 0):
            raise self.fail(
                f"n{node.pnn} reads {number} in {key!r}, after push {self._last_acknowledged[key]}"
            )

    def on_new_generation(self, generation: Generation) -> None:
        members = {pnn: _service_epoch(self.history.nodes[pnn]) for pnn in generation.members}
        if not members.items() & self._members.items():
            self._last_acknowledged.clear()
        self._members = members

    def _is_current(self, node: SimNode) -> bool:
        """True if the node's copy of the database is of the newest generation."""
        database = node.node.state.databases.get(_DB_ID) if node.is_up else None
        newest = self.history.newest
        if database is None or newest is None or node.pnn in self.history.shut_out:
            return False
        return database.generation == node.node.state.generation == newest.number


class Pusher(SimClient):
    """Pushes ever higher numbers in its node's record."""

    def __init__(self, world: World, node: SimNode, checker: NoLostPushes) -> None:
        self._checker = checker
        self._key = b""
        self._pushed: PushRecord | None = None
        self._stored_s = 0.0
        super().__init__(world, node, HANDLES, Control.DB_ATTACH)

    def on_reply(self, packet: packets.ReplyControl | packets.ReplyCall) -> None:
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
            self._key = _key_of(random.choice([self.node, random.choice(self._checker.history.nodes)]))
            self.pause(random.uniform(*THINK_S), self._attempt)

    def _attempt(self) -> None:
        if not self.is_alive:
            return
        if self.is_locked_out:
            self.pause(FROZEN_RETRY_S, self._attempt)
            return
        record = self.node.records.tdb(self.db_id).fetch(self._key)
        if not record or (header := RecordHeader.unpack(record)).dmaster != self.node.pnn:
            self.reqid += 1
            flags = CallFlag.IMMEDIATE_MIGRATION
            self.send(packets.ReqCall(0, 0, 0, self.reqid, flags, self.db_id, CallId.NULL, 0, self._key, b""))
            return
        self._checker.on_read(self.node, self._key, _number(self._key, record))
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


def _number(key: bytes, record: bytes | None) -> int:
    return counters_in({key: record or b""}).get(key, 0)


def _service_epoch(node: SimNode) -> tuple[int, float]:
    """Changes when the node restarts, or is suspended, banned or stopped."""
    return node.incarnation, node.out_of_service_s
