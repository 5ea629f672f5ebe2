# SPDX-License-Identifier: GPL-3.0-or-later
"""Faults that make copies of the persistent database diverge: replaced disks, blackouts, restores."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final

from ctdbpy.core.records.ancestry import with_new_epoch
from ctdbpy.core.records.histories import format_history_file
from ctdbpy.core.records.rosters import Roster
from ctdbpy.core.state import Quorum
from ctdbpy.sim.machine.node import SimNode
from ctdbpy.sim.machine.records import LocalDisk
from ctdbpy.sim.testbed import Testbed
from ctdbpy.sim.workloads.clients import COUNTER
from ctdbpy.sim.workloads.lineage import LAST_KEY
from ctdbpy.sim.workloads.transactions import PERSISTENT, Restorer
from ctdbpy.store.digests import add_records
from ctdbpy.wire.controls import Control
from ctdbpy.wire.histories import Content, Copy
from ctdbpy.wire.records import SEQNUM_KEY, RecBuffer, RecData, RecordHeader

#: Names and weights. `FaultInjector` calls the methods of `LostDisks` by these names.
HISTORY_FAULTS: Final = (
    ("empty_disk", 2),
    ("old_disk", 2),
    ("foreign_disk", 2),
    ("lost_file", 1),
    ("blackout", 4),
    ("accept_stale", 2),
    ("restore", 3),
    ("wipe", 1),
)
#: In a blackout: the time between two nodes that lose power, and until a node boots again.
NEXT_OFF_S: Final = (0.0, 2.0)
BOOT_S: Final = (0.0, 4.0)
#: A machine that ran as a single-node cluster has made more commits than any simulated cluster.
FOREIGN_COMMITS: Final = 100_000


class LostDisks:
    """These faults for one cluster."""

    def __init__(self, cluster: Testbed) -> None:
        self._cluster = cluster
        self._world = cluster.world
        #: By pnn: its disk at earlier times.
        self._snapshots: dict[int, list[LocalDisk]] = {}

    def take_snapshots(self) -> None:
        """Note what each disk holds now, for `old_disk`."""
        for node in self._cluster.nodes:
            snapshot = node.local_disk.snapshot()
            snapshot.acknowledged = len(self._cluster.lineage.acknowledged)
            self._snapshots.setdefault(node.pnn, []).append(snapshot)

    def empty_disk(self, node: SimNode) -> None:
        """A node restarts with a new disk."""
        # Nodes that all have empty disks cannot know that they are not a new cluster.
        others = [each for each in self._cluster.nodes if each is not node]
        may_begin = node.quorum is not Quorum.MAJORITY or not all(each.local_disk.history for each in others)
        self._restart(node, "an empty disk", LocalDisk, misleads=may_begin)

    def old_disk(self, node: SimNode) -> None:
        """A node restarts from a snapshot."""
        snapshot = self._world.random.choice(self._snapshots[node.pnn])
        self._restart(node, "an old disk", snapshot.snapshot, misleads=True)

    def foreign_disk(self, node: SimNode) -> None:
        """A machine that ran as a single-node cluster takes the place of a node."""
        self._restart(node, "a foreign disk", partial(self.make_foreign_disk, node), misleads=True)

    def lost_file(self, node: SimNode) -> None:
        """A node restarts without its TDB file, but with its history."""
        disk = node.local_disk
        self._restart(node, "no TDB file", lambda: LocalDisk({}, disk.history, disk.kept), misleads=False)

    def blackout(self, _node: SimNode) -> None:
        """All nodes lose power, at once or one after the other, and return in any order."""
        random, nodes = self._world.random, self._cluster.history.present
        is_gradual = random.random() < 0.6
        for node in random.sample(nodes, len(nodes)):
            if node.is_up:
                node.power_off()
                self._world.run(random.uniform(*NEXT_OFF_S) * is_gradual)
        for node in nodes:
            node.boot_later(random.uniform(*BOOT_S))
        self._world.run(random.uniform(*BOOT_S))

    def accept_stale(self, _node: SimNode) -> None:
        """Run `ctdbctl db accept-stale`."""
        for node in self._cluster.nodes:
            state = node.node.state
            if node.is_up and state.is_recovering and (state.is_leader or state.stale_reason):
                self._world.log(f"n{node.pnn} is told to accept stale databases")
                self._cluster.history.may_be_stale = True
                self._cluster.send_control(node, Control.ACCEPT_STALE)

    def restore(self, node: SimNode) -> None:
        """Run `ctdb restoredb`, with a backup that has the sequence number 1."""
        self._cluster.start_restorer(partial(Restorer, is_wipe=False), node)

    def wipe(self, node: SimNode) -> None:
        """Run `ctdb wipedb`."""
        self._cluster.start_restorer(partial(Restorer, is_wipe=True), node)

    def make_foreign_disk(self, node: SimNode) -> LocalDisk:
        """The disk of a machine that has served alone, under this node's number."""
        number = self._cluster.lineage.begin({})
        values = {SEQNUM_KEY: COUNTER.pack(FOREIGN_COMMITS), LAST_KEY: COUNTER.pack(number)}
        records = tuple(RecData.of(key, RecordHeader(1, node.pnn), value) for key, value in values.items())
        content = Content(*add_records(RecBuffer(0, records).pack()))
        history = with_new_epoch(Copy(), number, content, 1)
        text = format_history_file(Roster(number, 1, frozenset({node.pnn})), {PERSISTENT: history})
        return LocalDisk({PERSISTENT: {each.key: each.data for each in records}}, text)

    def replace_disk(self, node: SimNode, disk: LocalDisk, *, misleads: bool) -> None:
        """Give a node that is off another disk. misleads: its history file may claim the last commits."""
        node.local_disk = disk
        self._cluster.history.may_be_stale |= misleads
        for checker in self._cluster.checkers:
            checker.on_disk_lost(node)

    def _restart(self, node: SimNode, what: str, disk: Callable[[], LocalDisk], *, misleads: bool) -> None:
        self._cluster.kill(node, silently=True)
        if not node.is_up:
            self._world.log(f"n{node.pnn} gets {what}")
            self.replace_disk(node, disk(), misleads=misleads)
            node.boot_later(self._world.random.uniform(*BOOT_S))
