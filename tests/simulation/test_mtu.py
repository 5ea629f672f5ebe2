# SPDX-License-Identifier: GPL-3.0-or-later
"""Paths that carry only small packets: which nodes go on, and how soon."""

from __future__ import annotations

from itertools import permutations

import pytest

from ctdbpy.core.state import Quorum
from ctdbpy.sim.cluster import SimCluster
from ctdbpy.sim.machine.node import SimNode

pytestmark = pytest.mark.release

#: Calls for records are larger than this.
_SMALL = 100


def running(nodes: int = 3, quorum: Quorum | None = None) -> tuple[SimCluster, SimNode]:
    """A cluster with clients at work, and its leader."""
    cluster = SimCluster(1, nodes=nodes, quorum=quorum, clients=1)
    cluster.boot()
    return cluster, cluster.nodes[cluster.nodes[0].node.state.leader]


def lose_large(cluster: SimCluster, bad: SimNode, ways: str) -> None:
    others = [node.pnn for node in cluster.nodes if node is not bad]
    inbound = [(pnn, bad.pnn) for pnn in others if "in" in ways]
    cluster.network.mtus.limit(inbound + [(bad.pnn, pnn) for pnn in others if "out" in ways], _SMALL)


def serve_without(cluster: SimCluster, bad: SimNode) -> bool:
    """True if all other nodes serve, in a generation without this one."""
    states = [node.node.state for node in cluster.nodes if node is not bad]
    return all(
        not state.is_recovering and not state.lease.suspended and bad.pnn not in state.lmasters
        for state in states
    )


@pytest.mark.parametrize(("role", "ways"), [("leader", "in"), ("member", "out"), ("member", "in out")])
def test_the_others_go_on_soon_and_are_not_disturbed_again(role: str, ways: str) -> None:
    cluster, leader = running()
    bad = leader if role == "leader" else cluster.nodes[leader.pnn - 1]
    good = cluster.nodes[bad.pnn - 1].node.state
    lose_large(cluster, bad, ways)
    # The first large packet, the probes, and a recovery. A wait for the link would add a second.
    cluster.world.run(1.5)
    assert serve_without(cluster, bad)
    before = good.generation, good.leader
    cluster.world.run(1.5)
    assert (good.generation, good.leader) == before
    assert not bad.node.state.is_leader
    for node in cluster.nodes:
        assert node.node.state.liveness.has_wrong_mtu is (node is bad)
        assert any("wrong MTU" in each.text for each in node.node.state.history.warnings)
    cluster.heal_and_verify()
    assert not any(node.node.state.history.warnings for node in cluster.nodes)


@pytest.mark.parametrize(("quorum", "ways"), [(Quorum.LOCK, "in"), (Quorum.LOCK, "out"), (Quorum.NONE, "in")])
def test_a_leader_that_needs_no_majority_steps_down(quorum: Quorum, ways: str) -> None:
    cluster, leader = running(3, quorum)
    if quorum is Quorum.NONE:
        # There are no leases, so nothing stops its clients in time.
        cluster.kill_clients(leader)
    lose_large(cluster, leader, ways)
    cluster.world.run(2.5)
    assert serve_without(cluster, leader)
    assert not leader.node.state.is_leader and leader.node.state.is_recovering
    if quorum is Quorum.LOCK:
        cluster.heal_and_verify()


def test_of_two_nodes_the_holder_of_the_lock_goes_on() -> None:
    cluster, leader = running(2)
    lose_large(cluster, leader, "in")
    cluster.world.run(2.0)
    assert serve_without(cluster, cluster.nodes[leader.pnn - 1])
    cluster.heal_and_verify()


def test_if_all_paths_lose_large_packets_the_holder_of_the_lock_goes_on() -> None:
    cluster, _leader = running(3, Quorum.LOCK)
    cluster.network.mtus.limit(permutations(range(3), 2), _SMALL)
    cluster.world.run(4.0)
    assert not any(node.node.state.liveness.has_wrong_mtu for node in cluster.nodes)
    assert sum(not node.node.state.is_recovering for node in cluster.nodes) == 1
    cluster.heal_and_verify()
