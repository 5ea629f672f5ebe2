# SPDX-License-Identifier: GPL-3.0-or-later
"""The rules for remote nodes, which get commits late. All rules of `invariants` hold for these nodes, too."""

from __future__ import annotations

from dataclasses import dataclass

from ctdbpy.sim.checkers.history import Generation, RecordChange, RunHistory
from ctdbpy.sim.checkers.invariants import Checker, DurableTransactions, NoLostWrites, persistent_value
from ctdbpy.sim.machine.node import SimNode
from ctdbpy.sim.workloads.clients import SimClient, number_in, own_key


class MonotonicReads(Checker):
    """A remote node has the transactions of its own clients, and never loses one that it has shown."""

    def __init__(self, history: RunHistory, durable: DurableTransactions) -> None:
        super().__init__(history)
        self._durable = durable
        #: By pnn: the newest transaction that the node has shown, of those that must be durable.
        self._shown: dict[int, int] = {}

    def on_commit(self, node: SimNode, value: int) -> None:
        if node.is_remote and _is_readable(node) and (has := persistent_value(node)) < value:
            raise self.fail(f"n{node.pnn} has transaction {has}, its client has committed {value}")

    def on_change(self, change: RecordChange) -> None:
        node = change.node
        if node.is_remote and _is_readable(node):
            value, shown = persistent_value(node), self._shown.get(node.pnn, 0)
            if value < shown:
                raise self.fail(f"n{node.pnn} shows transaction {value}, and has shown {shown} before")
            self._shown[node.pnn] = min(value, self._durable.acknowledged)

    def on_recovered(self, generation: Generation) -> None:
        self._shown = {pnn: min(shown, self._durable.acknowledged) for pnn, shown in self._shown.items()}


class FreshTransactions(Checker):
    """A client that has the lock of a database finds all transactions that were acknowledged before."""

    def __init__(self, history: RunHistory, durable: DurableTransactions) -> None:
        super().__init__(history)
        self._durable = durable

    def on_transaction_start(self, node: SimNode, value: int) -> None:
        if value < (last := self._durable.acknowledged) and not node.node.state.is_recovering:
            raise self.fail(
                f"a client of n{node.pnn} begins after transaction {value}; {last} was acknowledged"
            )


class LostChangesStayLost(Checker):
    """Changes that were lost with a remote node do not come back with it."""

    def __init__(self, history: RunHistory) -> None:
        super().__init__(history)
        #: By key: its counter, as long as no client has changed it since the main site took it back.
        self._reclaimed: dict[bytes, int] = {}
        self._db_id = 0

    def on_shut_out(self, node: SimNode) -> None:
        # Only this node changes its own record, so no newer copy of that is in flight.
        key = own_key(node)
        mains = [
            each for each in self.history.main if each.is_up and self._db_id in each.node.state.databases
        ]
        counters = [number_in(each.workers.committed(self._db_id, key)) for each in mains]
        self._reclaimed[key] = max(counters, default=0)

    def on_node_gone(self, node: SimNode) -> None:
        # The remote node's copy may be the only one now.
        if not node.is_remote:
            self._reclaimed.clear()

    def on_change(self, change: RecordChange) -> None:
        self._db_id = change.db_id
        if change.node.pnn in self.history.shut_out:
            return
        before = self._reclaimed.pop(change.key, change.counter)
        if change.counter > before + 1:
            raise self.fail(f"{change.key!r} was taken back at {before}, and counts {change.counter} now")


@dataclass(slots=True)
class _Read:
    """A read in progress, with the lowest and the highest counter that its record has had meanwhile."""

    record: tuple[int, bytes]
    least: int
    most: int


class LinearizableReads(Checker):
    """A read at a remote node returns a counter that the record had between the request and the answer."""

    def __init__(self, history: RunHistory, writes: NoLostWrites) -> None:
        super().__init__(history)
        self._writes = writes
        self._reads: dict[SimClient, _Read] = {}

    def on_read_start(self, client: SimClient, key: bytes) -> None:
        record, writes = (client.db_id, key), self._writes
        self._reads[client] = _Read(
            record, writes.lower_bounds.get(record, 0), writes.upper_bounds.get(record, 0)
        )

    def on_read_end(self, client: SimClient, counter: int) -> None:
        read, node = self._reads.pop(client), client.node
        if node.is_remote and not self.history.is_excluded(node) and not read.least <= counter <= read.most:
            raise self.fail(
                f"n{node.pnn} reads {counter} in {read.record[1]!r}, not {read.least} to {read.most}"
            )

    def on_change(self, change: RecordChange) -> None:
        for read in self._reads.values():
            if read.record == (change.db_id, change.key):
                read.most = max(read.most, change.counter)

    def on_new_generation(self, generation: Generation) -> None:
        self._allow_for_lost_changes()

    def on_shut_out(self, node: SimNode) -> None:
        self._allow_for_lost_changes()

    def _allow_for_lost_changes(self) -> None:
        for read in self._reads.values():
            read.least = min(read.least, self._writes.lower_bounds.get(read.record, 0))


def _is_readable(node: SimNode) -> bool:
    databases = node.node.state.databases.values()
    return any(each.is_persistent and not node.workers.is_locked(each.db_id) for each in databases)
