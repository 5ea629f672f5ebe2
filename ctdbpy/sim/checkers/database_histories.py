# SPDX-License-Identifier: GPL-3.0-or-later
"""Invariants for diverged copies of the persistent database. They are checked on the nodes' disks."""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from ctdbpy.conditions import codes
from ctdbpy.sim.checkers.history import Generation, RunHistory
from ctdbpy.sim.checkers.invariants import Checker
from ctdbpy.sim.machine.locks import SimClusterLock
from ctdbpy.sim.machine.node import SimNode
from ctdbpy.sim.workloads.lineage import Lineage
from ctdbpy.sim.workloads.transactions import PERSISTENT


class LineageChecker(Checker):
    """A checker that needs to know which commit follows which."""

    def __init__(self, history: RunHistory, lineage: Lineage) -> None:
        super().__init__(history)
        self.lineage = lineage
        #: Acknowledged commits of which the last copy was on a disk that is lost.
        self._destroyed: set[int] = set()

    def on_disk_lost(self, node: SimNode) -> None:
        nodes = self.history.nodes
        self._destroyed |= self.missing([*_copies(nodes), *_kept_copies(nodes)])
        if (count := node.local_disk.acknowledged) is not None:
            # A commit that was in flight at the snapshot is unfinished again.
            others = _copies([each for each in nodes if each is not node])
            self._destroyed |= self.missing([*others, *_kept_copies(nodes)]) & {
                *self.lineage.acknowledged[count:]
            }

    def missing(self, contents: Iterable[Mapping[bytes, bytes]]) -> set[int]:
        """The acknowledged commits that none of these copies has, although some disk should."""
        return set(self.lineage.acknowledged) - self._destroyed - self.lineage.ancestors_of(contents)


class NothingVanishes(LineageChecker):
    """Each acknowledged commit, restore and wipe is in the database, or in a reported kept copy."""

    def check_final_state(self) -> None:
        nodes = self.history.nodes
        removed = [node for node in nodes if node.is_removed]
        if lost := self.missing(
            [*_copies(self.history.present[:1]), *_copies(removed), *_kept_copies(nodes)]
        ):
            raise self.fail(f"the acknowledged commits {sorted(lost)} are neither in the database nor kept")
        for node in self.history.present:
            is_reported = any(
                each.condition and each.condition.involves(code)
                for code in (codes.DATABASE_COPIES_KEPT, codes.DAMAGED_COPIES_KEPT)
                for each in node.node.state.history.warnings
            )
            if bool(node.local_disk.kept) != is_reported:
                raise self.fail(f"n{node.pnn} has the kept copies {list(node.local_disk.kept)}, unreported")


class StaleNodesWait(LineageChecker):
    """Only a failover may continue without an acknowledged commit, restore or wipe.

    So nodes that have booted wait for a newer copy, and an older copy never wins against one that is present.
    """

    def __init__(self, history: RunHistory, lineage: Lineage) -> None:
        super().__init__(history, lineage)
        #: Pnn and incarnation of the daemons that have served.
        self._served: set[tuple[int, int]] = set()
        #: Commits that the cluster was allowed to continue without.
        self._excused: set[int] = set()
        self._members: frozenset[int] = frozenset()
        #: A cut-off node has taken over from nodes that served without it. Both sides seem to be the last.
        self._is_forked = False

    def on_recovered(self, generation: Generation) -> None:
        history = self.history
        members = [history.nodes[pnn] for pnn in sorted(generation.members)]
        is_failover = any((node.pnn, node.incarnation) in self._served for node in members)
        # Added nodes that meet none of the others cannot know that they are not a new cluster.
        are_new = generation.members.isdisjoint(pnn for pnn, _incarnation in self._served)
        self._served |= {(node.pnn, node.incarnation) for node in members}
        is_complete = len(members) == len(history.main)
        if any(node.is_removed for node in history.nodes):
            # An administrator who deletes a node gives up the commits that only that node has.
            self._excused |= self.missing(_copies([node for node in history.nodes if not node.is_removed]))
        lacking = self.missing(_copies(members)) - self._excused
        # Once two copies have diverged, a booted node cannot know which of them counts.
        is_excused = history.may_be_stale or are_new or self._excused or self._destroyed
        if members and lacking and not is_excused and (is_complete or not (is_failover or self._is_forked)):
            raise self.fail(f"generation {generation.number} lacks the commits {sorted(lacking)}")
        self._excused |= lacking
        has_forked = bool(self._members) and self._members.isdisjoint(generation.members)
        self._is_forked, self._members = (
            (self._is_forked or has_forked) and not is_complete,
            generation.members,
        )


class LeftOutWaits(LineageChecker):
    """If the lock is the quorum, not even a failover continues without an acknowledged commit.

    The exceptions are a lock file without the last generation, and changes of the nodes or of the main site.
    """

    def __init__(self, history: RunHistory, lineage: Lineage, lock: SimClusterLock) -> None:
        super().__init__(history, lineage)
        self._lock = lock
        self._nodes = 0
        self._is_excused = False

    def on_recovered(self, generation: Generation) -> None:
        history = self.history
        self._nodes = self._nodes or len(history.nodes)
        self._is_excused |= (
            not generation.began_by_lock
            or not self._lock.is_reliable
            or len(history.main) != self._nodes
            or len(history.nodes) != self._nodes
        )
        if self._is_excused or history.may_be_stale or self._destroyed or not generation.members:
            return
        if lacking := self.missing(_copies(history.nodes[pnn] for pnn in generation.members)):
            raise self.fail(f"generation {generation.number} lacks the commits {sorted(lacking)}")


class MembersKeepTheirCopy(Checker):
    """A node that has served without a break never loses commits to a node that joins."""

    def __init__(self, history: RunHistory) -> None:
        super().__init__(history)
        #: By member of the last recovery: what would show a break, and the number of its kept copies.
        self._before: dict[int, tuple[tuple[int, ...], int]] = {}

    def on_recovered(self, generation: Generation) -> None:
        before, self._before = self._before, {}
        for node in (self.history.nodes[pnn] for pnn in generation.members):
            state, kept = node.node.state, len(node.local_disk.kept)
            breaks = (node.incarnation, state.lease.suspensions, state.departures)
            if node.pnn in before and before[node.pnn][0] == breaks and before[node.pnn][1] != kept:
                raise self.fail(f"n{node.pnn} has served without a break, and its copy was replaced")
            if state.runstate.name == "RUNNING" and not state.lease.suspended:
                self._before[node.pnn] = (breaks, kept)


class NoNeedlessCopies(Checker):
    """Nodes that only leave and return gracefully keep no copy."""

    def check_final_state(self) -> None:
        for node in self.history.nodes if self.history.is_lossless else ():
            if node.local_disk.kept:
                raise self.fail(f"n{node.pnn} has kept {list(node.local_disk.kept)}")


def _copies(nodes: Iterable[SimNode]) -> list[Mapping[bytes, bytes]]:
    return [
        node.local_disk.databases[PERSISTENT] for node in nodes if PERSISTENT in node.local_disk.databases
    ]


def _kept_copies(nodes: Iterable[SimNode]) -> list[Mapping[bytes, bytes]]:
    return [content for node in nodes for content in node.local_disk.kept.values()]
