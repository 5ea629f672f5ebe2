# SPDX-License-Identifier: GPL-3.0-or-later
"""The invariants of docs/decisions/040, checked whenever a client opens or closes a file."""

from __future__ import annotations

from dataclasses import dataclass

from ctdbpy.core.state import FreezeState
from ctdbpy.sim.checkers.history import RunHistory
from ctdbpy.sim.checkers.invariants import Checker
from ctdbpy.sim.machine.node import SimNode
from ctdbpy.sim.workloads.opens import OpeningClient
from ctdbpy.wire.constants import RecordFlag
from ctdbpy.wire.records import RecordHeader


@dataclass(frozen=True, slots=True)
class _Session:
    """A client, with its node's `Generation.order` and number of departures when it began."""

    client: OpeningClient
    order: int
    departures: int


class ExactOpens(Checker):
    """A file's record has exactly the opens of the survivors, and the directory leads to it.

    A client survives while it runs, each map has its node, and that node is neither banned nor stopped.
    """

    def __init__(self, history: RunHistory) -> None:
        super().__init__(history)
        self._sessions: dict[bytes, _Session] = {}

    def register(self, client: OpeningClient) -> bytes:
        state = client.node.node.state
        name = b"n%d:%d" % (state.pnn, len(self._sessions))
        self._sessions[name] = _Session(client, self.history.order(state.generation), state.departures)
        return name

    def is_survivor(self, name: bytes) -> bool:
        session = self._sessions[name]
        node = session.client.node
        if not session.client.is_alive or node.node.state.departures != session.departures:
            return False
        generations = self.history.generations.values()
        return all(node.pnn in each.mapped for each in generations if each.order >= session.order)

    def on_read(self, client: OpeningClient, key: bytes, header: RecordHeader, names: set[bytes]) -> None:
        for name in filter(self.is_survivor, self._sessions):
            is_open = key in self._sessions[name].client.open_files
            if is_open != (name in names):
                what = "has lost the open" if is_open else "has the closed open"
                raise self.fail(f"{key!r} on n{client.node.pnn} {what} of client {name.decode()}")
        generation = client.node.node.state.databases[client.db_id].generation
        for node in self.history.main:
            if node is not client.node and _serves(node, client.db_id, generation):
                self._check_copy(node, client.db_id, key, header)

    def _check_copy(self, node: SimNode, db_id: int, key: bytes, owned: RecordHeader) -> None:
        record = node.records.tdb(db_id).fetch(key)
        lmaster = node.records.lmaster_of(db_id, key)
        fact = f"n{owned.dmaster} owns {key!r} with rsn {owned.rsn}"
        if record is None:
            if lmaster == node.pnn:
                raise self.fail(f"{fact}, but its lmaster n{lmaster} does not know it")
            return
        copy = RecordHeader.unpack(record)
        if copy.dmaster == node.pnn or copy.rsn >= owned.rsn:
            raise self.fail(f"{fact}, but n{node.pnn} has {copy}")
        if lmaster == node.pnn and copy.dmaster != owned.dmaster:
            raise self.fail(f"{fact}, but its lmaster n{lmaster} points to n{copy.dmaster}")
        is_pointer = len(record) == RecordHeader.SIZE and not copy.flags & RecordFlag.MIGRATED_WITH_DATA
        if is_pointer and lmaster != node.pnn:
            raise self.fail(f"{fact}, and n{node.pnn} has a pointer although it is not the lmaster")


def _serves(node: SimNode, db_id: int, generation: int) -> bool:
    if not node.is_up or (database := node.node.state.databases.get(db_id)) is None:
        return False
    is_current = database.generation == node.node.state.generation == generation
    return is_current and database.freeze is FreezeState.THAWED
