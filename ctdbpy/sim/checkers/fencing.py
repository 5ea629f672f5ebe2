# SPDX-License-Identifier: GPL-3.0-or-later
"""The rules for fencing: no lost node is forgotten, and none is powered off without need."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from ctdbpy.core.fencing.fencing import is_unclean
from ctdbpy.core.state import Quorum
from ctdbpy.sim.checkers.history import Generation, RunHistory
from ctdbpy.sim.checkers.invariants import LIVENESS_WINDOW_S, Checker
from ctdbpy.sim.machine.disks import SimSharedDisk
from ctdbpy.sim.machine.locks import SimClusterLock
from ctdbpy.sim.machine.node import SimNode

#: The longest time from a request to the power switch until the machine is off.
LATE_FENCE_S: Final = 0.4
#: When the shared disk is gone for all, each node knows within this time that the others have lost it, too.
OUTAGE_DETECTION_S: Final = 4.0
#: A sound disk has stored a pending fence after this time.
STORED_S: Final = 0.1


@dataclass(frozen=True, slots=True)
class _DueFence:
    """incarnation: the target's. stored_s: in the `runtime_s` of the node that fences."""

    incarnation: int
    stored_s: float
    link_broken_s: float | None


class FencedFirst(Checker):
    """With a fence command, the others do not continue without a node that served until it can do no harm.

    A client on a paused host may be about to write to a file. When the host continues, it would overwrite
    what others have written since. A node does no harm if it has no power, if its daemon has exited, or if
    its databases are frozen and its public addresses are silent or gone.
    """

    def __init__(self, history: RunHistory) -> None:
        super().__init__(history)
        #: By pnn, for the nodes that served in the newest generation: their incarnations.
        self._served: dict[int, int] = {}

    def on_joined(self, node: SimNode) -> None:
        self._served[node.pnn] = node.incarnation

    def on_shut_out(self, node: SimNode) -> None:
        still_running = self._served.pop(node.pnn, None) == node.incarnation and node.is_up
        if still_running and node.has_fencing and not _cannot_write(node):
            raise self.fail(f"the main site takes back the records of n{node.pnn}, which was not fenced")

    def on_new_generation(self, generation: Generation) -> None:
        nodes = self.history.nodes
        still_running = {
            pnn for pnn, incarnation in self._served.items() if nodes[pnn].is_running(incarnation)
        }
        # A node that leaves during a recovery whose map still names it does not count as left behind.
        included = generation.members | generation.mapped | generation.fetched
        self._served = {
            pnn: nodes[pnn].incarnation for pnn in generation.members | still_running & generation.mapped
        }
        if not nodes[0].has_fencing or not still_running & generation.members:
            # All members have started since then. They know only what `FenceSurvivesRestart` checks.
            return
        for pnn in still_running - included:
            if not _cannot_write(nodes[pnn]):
                how = "is paused" if nodes[pnn].is_paused else "runs"
                raise self.fail(
                    f"nodes {sorted(generation.members)} went on to generation {generation.number} without "
                    f"n{pnn}, which {how} and was not fenced"
                )


class FenceSurvivesRestart(Checker):
    """A node that has begun to fence another one does not go on without that fence after its own restart."""

    def __init__(self, history: RunHistory) -> None:
        super().__init__(history)
        #: By the node that fences and its target.
        self._due: dict[tuple[int, int], _DueFence] = {}

    def on_fence_start(self, node: SimNode, target: SimNode) -> None:
        if target.is_up and not target.is_remote and node.workers.is_healthy and not node.write_delay_s:
            broken_s = node.node.state.liveness.link_broken_since_s.get(target.pnn)
            due = _DueFence(target.incarnation, node.runtime_s + STORED_S, broken_s)
            self._due.setdefault((node.pnn, target.pnn), due)

    def on_node_gone(self, node: SimNode) -> None:
        if node.is_up:
            return
        state = node.node.state
        for pnn, target in [each for each in self._due if each[0] == node.pnn]:
            due = self._due.pop((pnn, target))
            has_returned = state.liveness.link_broken_since_s.get(target) != due.link_broken_s
            if is_unclean(state, target) and not has_returned and node.runtime_s >= due.stored_s:
                self._due[pnn, target] = _DueFence(due.incarnation, 0.0, None)

    def on_disk_lost(self, node: SimNode) -> None:
        self._due = {key: due for key, due in self._due.items() if key[0] != node.pnn}

    def on_new_generation(self, generation: Generation) -> None:
        due, self._due = self._due, {}
        for (pnn, target), fence in due.items():
            node = self.history.nodes[target]
            is_left_behind = (
                pnn in generation.members and target not in generation.members | generation.mapped
            )
            if is_left_behind and node.is_running(fence.incarnation) and not _cannot_write(node):
                raise self.fail(
                    f"n{pnn} went on to generation {generation.number}, and has not fenced n{target}"
                )


class FencingNeedsQuorum(Checker):
    """A node may fence another only if it has recent heartbeats of a majority, or holds the cluster lock."""

    def __init__(self, history: RunHistory, lock: SimClusterLock) -> None:
        super().__init__(history)
        self._lock = lock

    def on_fence_start(self, node: SimNode, target: SimNode) -> None:
        if node.quorum is Quorum.LOCK:
            if not self._lock.believes_it_holds(node.pnn):
                raise self.fail(
                    f"n{node.pnn} has n{target.pnn} fenced without the cluster lock "
                    f"(its holder: {self._lock.holder})"
                )
            return
        since_s = node.world.now_s - LIVENESS_WINDOW_S - self.history.pause_allowance_s
        # Until its first heartbeat arrives, a node counts as upstream's daemon does: by its link.
        by_link = {pnn: node.network.last_received_s(node.pnn, pnn) for pnn in node.node.state.linked}
        live_peers = [
            pnn for pnn, heard_s in (by_link | node.guard.last_received_s).items() if heard_s >= since_s
        ]
        if not node.node.state.quorum_config.is_met_by((*self.history.votes_for(node, since_s), *live_peers)):
            raise self.fail(
                f"n{node.pnn} has n{target.pnn} fenced, but has lately heard only {live_peers} of "
                f"{len(node.peers)} other nodes"
            )


class NoLateFence(Checker):
    """A leader does not power off a node that it has readmitted.

    A request that has reached the switch before is executed anyway.
    """

    def __init__(self, history: RunHistory) -> None:
        super().__init__(history)
        #: By (pnn of the node that fences, pnn of its target): the former's `runtime_s` at the start.
        self._began: dict[tuple[int, int], float] = {}
        #: By pnn of a leader, for its last recovery: its incarnation, its `runtime_s` then, and the
        #: incarnations of all members.
        self._done: dict[int, tuple[int, float, dict[int, int]]] = {}

    def on_recovered(self, generation: Generation) -> None:
        nodes, leader = self.history.nodes, self.history.nodes[generation.leader]
        incarnations = {pnn: nodes[pnn].incarnation for pnn in generation.members}
        self._done[leader.pnn] = (leader.incarnation, leader.runtime_s, incarnations)

    def on_fence_start(self, node: SimNode, target: SimNode) -> None:
        self._began[node.pnn, target.pnn] = node.runtime_s

    def on_power_off(self, node: SimNode, target: SimNode) -> None:
        incarnation, ran_s, incarnations = self._done.get(node.pnn, (-1, 0.0, {}))
        is_member = node.incarnation == incarnation and incarnations.get(target.pnn) == target.incarnation
        if is_member and self._began[node.pnn, target.pnn] < ran_s < node.runtime_s - LATE_FENCE_S:
            raise self.fail(
                f"n{node.pnn} has n{target.pnn} switched off, "
                f"which it took back {node.runtime_s - ran_s:.3f} s ago"
            )


class DiskOutageKeepsAddresses(Checker):
    """If no node reaches the shared disk, no node gives up its addresses for that."""

    def __init__(self, history: RunHistory, disk: SimSharedDisk | None) -> None:
        super().__init__(history)
        self._disk = disk

    def on_disk_check(self, node: SimNode) -> None:
        disk = self._disk
        if disk is None or not disk.is_gone or node.world.now_s < disk.gone_s + OUTAGE_DETECTION_S:
            return
        if node.node.state.disk.lost:
            raise self.fail(f"n{node.pnn} gives up its addresses: {node.node.state.disk.lost}")


def _cannot_write(node: SimNode) -> bool:
    databases = node.node.state.databases
    return not node.host.in_use and all(node.workers.is_locked(db_id) for db_id in databases)
