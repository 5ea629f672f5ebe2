# SPDX-License-Identifier: GPL-3.0-or-later
"""The facts about a run that several checkers need: generations, their members, and copies of databases."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field

from ctdbpy.core.quorum import ARBITER
from ctdbpy.sim.machine.arbiter import SimArbiter
from ctdbpy.sim.machine.node import SimNode
from ctdbpy.sim.workloads.clients import number_in
from ctdbpy.wire.records import RecordHeader


@dataclass(frozen=True, slots=True)
class RecordChange:
    """A client has increased the counter in a record. Its node is the record's dmaster."""

    node: SimNode
    db_id: int
    key: bytes
    header: RecordHeader
    counter: int


@dataclass(slots=True)
class Generation:
    """A generation, and the nodes that took part in it."""

    number: int
    #: Its place in the order in which generations began.
    order: int
    leader: int = -1
    #: The nodes that took part when the recovery was done.
    members: frozenset[int] = frozenset()
    #: By pnn: how long each node had run when this generation began.
    runtime_s: dict[int, float] = field(default_factory=dict)
    #: The nodes in its map. Some may have left before the recovery was done.
    mapped: frozenset[int] = frozenset()
    #: The cluster lock was the quorum when it began. Its recovery may change that at its end.
    began_by_lock: bool = False
    #: Remote nodes, which are never among `members`: those that had sent their records when it began, and
    #: those that have served in it.
    fetched: frozenset[int] = frozenset()
    joined: set[int] = field(default_factory=set)


@dataclass(frozen=True, slots=True)
class ReplacedCopy:
    """The content of a database on one node, just before a recovery replaced it.

    Attributes:
        order: `Generation.order` of the generation that this content belonged to.
        recovery: `Generation.order` of the generation that replaced it.
        counters: The counters in the records, by key.
    """

    order: int
    recovery: int
    counters: Mapping[bytes, int]


@dataclass(slots=True)
class RunHistory:
    """The facts, kept up to date by `Testbed`."""

    nodes: list[SimNode]
    #: All faults are harmless: every acknowledged change must survive, also if only a stopped node has it.
    is_lossless: bool = False
    generations: dict[int, Generation] = field(default_factory=dict)
    newest: Generation | None = None
    #: By pnn and database: the contents that recoveries have replaced since the newest generation was done.
    copies: dict[tuple[int, int], list[ReplacedCopy]] = field(default_factory=dict)
    #: By pnn and generation of a copy: that of the directory rebuild which has kept it, and which some node
    #: has committed. The copy is a part of that generation, also if its own node has missed the commit.
    kept_copies: dict[tuple[int, int], int] = field(default_factory=dict)
    #: The counters on nodes that have left since then.
    departed: list[Mapping[bytes, int]] = field(default_factory=list)
    #: Remote nodes that their generation continued without, until their copies are replaced.
    shut_out: set[int] = field(default_factory=set)
    #: An administrator or a disk has claimed to have the last commits, perhaps wrongly.
    may_be_stale: bool = False
    #: The arbiter was reset to a disk image, so it may deny that a node was left out: docs/decisions/034.
    has_old_arbiter: bool = False
    arbiter: SimArbiter | None = None
    #: What PauseTolerance adds to a lease, and to a vote of the arbiter.
    pause_allowance_s: int = 0

    def votes_for(self, node: SimNode, since_s: float) -> list[int]:
        """The node itself, and the arbiter if that has given the node its vote since this time."""
        has_voted = self.arbiter is not None and self.arbiter.granted_s.get(node.pnn, 0.0) >= since_s
        return [node.pnn, *[ARBITER] * has_voted]

    @property
    def present(self) -> list[SimNode]:
        """The nodes that were not removed from the cluster."""
        return [node for node in self.nodes if not node.is_removed]

    @property
    def main(self) -> list[SimNode]:
        """Those of them that are at the main site."""
        return [node for node in self.present if not node.is_remote]

    def add_generation(self, number: int, mapped: Iterable[int] = ()) -> Generation:
        """A node has taken the map of this generation. The first time, add the generation."""
        known = self.generations.get(number)
        if known is None:
            known = Generation(number, len(self.generations), mapped=frozenset(mapped))
            known.runtime_s = {node.pnn: node.runtime_s for node in self.nodes}
            self.generations[number] = known
        return known

    def order(self, number: int) -> int:
        """The place of a generation in the order in which they began; -1 if it is unknown."""
        known = self.generations.get(number)
        return known.order if known else -1

    def order_of_copy(self, node: SimNode, number: int) -> int:
        """`order` of the generation to which a node's copy belongs that was last committed in this one."""
        return self.order(self.kept_copies.get((node.pnn, number), number))

    def is_excluded(self, node: SimNode) -> bool:
        """True if the others have moved to a new generation without this node."""
        newest = self.newest
        if node.pnn in self.shut_out:
            return True
        if newest is None or node.pnn in newest.members:
            return False
        return node.pnn not in newest.fetched and node.pnn not in newest.joined

    def is_newer(self, number: int) -> bool:
        """True if this generation began after the newest one in which records were changed."""
        return self.newest is None or self.order(number) > self.newest.order

    def survivors(self, db_id: int) -> dict[bytes, int]:
        """The highest counter of each key that the members of the newest generation had before it."""
        assert self.newest is not None
        # Each recovery uses only the copies of the latest generation that it finds. Older copies do not
        # count, even if their counters are higher. That is so for recoveries that failed later, too. An empty
        # copy sets the latest generation only if an earlier recovery has left it on that node. Otherwise the
        # database may have been created during one of these recoveries.
        base: dict[int, int] = {}
        for (_, of_db), held in self.copies.items():
            been_through = {copies.recovery for copies in held}
            for copies in held:
                if of_db == db_id and (copies.counters or copies.order in been_through):
                    base[copies.recovery] = max(base.get(copies.recovery, -1), copies.order)
        best: dict[bytes, int] = {}
        for pnn in self.newest.members | self.newest.fetched:
            for copies in self.copies.get((pnn, db_id), []):
                if copies.order >= base.get(copies.recovery, -1):
                    for key, counter in copies.counters.items():
                        best[key] = max(best.get(key, 0), counter)
        for counters in self.departed if self.is_lossless else ():
            for key, counter in counters.items():
                best[key] = max(best.get(key, 0), counter)
        return best


def counters_in(content: Mapping[bytes, bytes]) -> dict[bytes, int]:
    """The counters in the records of a database, by key."""
    return {key: number_in(record) for key, record in content.items() if len(record) > RecordHeader.SIZE}
