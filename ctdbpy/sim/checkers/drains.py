# SPDX-License-Identifier: GPL-3.0-or-later
"""The promise of a drain that succeeds: the other nodes have the records of the drained one."""

from __future__ import annotations

from ctdbpy.sim.checkers.history import counters_in
from ctdbpy.sim.checkers.invariants import Checker
from ctdbpy.sim.machine.node import SimNode
from ctdbpy.wire.records import RecordHeader


class DrainKeepsRecords(Checker):
    """When a drained node counts its copy as handed over, another node has each record that it owned."""

    def on_handed_over(self, node: SimNode, db_id: int, others: list[SimNode]) -> None:
        """others: the nodes that have run since before the drain."""
        content = node.workers.content(db_id)
        holders = [each for each in others if db_id in each.node.state.databases]
        copies = [counters_in(each.workers.content(db_id)) for each in holders]
        for key, counter in counters_in(content).items():
            newest = max((each.get(key, 0) for each in copies), default=0)
            if RecordHeader.unpack(content[key]).dmaster == node.pnn and newest < counter:
                raise self.fail(f"n{node.pnn} is drained with {key!r} at {counter}; the others have {newest}")
