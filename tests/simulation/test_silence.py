# SPDX-License-Identifier: GPL-3.0-or-later
"""A node without a lease keeps its addresses, unless a recovery has gone on without it or may have."""

from __future__ import annotations

import re

import pytest

from ctdbpy.core.failover.silence import SILENT_MAX_S
from ctdbpy.core.membership.election.cluster_lock import ClusterLock
from ctdbpy.core.procedures import Promise
from ctdbpy.core.recovery.continuity import Continuity
from ctdbpy.sim.checkers.invariants import Violation
from ctdbpy.sim.cluster import SimCluster


class Scene:
    """A cluster at rest in which each node has two addresses."""

    def __init__(self, nodes, seed=1):
        self.cluster = SimCluster(seed, nodes=nodes, clients=0, addresses=2 * nodes)
        self.cluster.boot()
        self.run = self.cluster.world.run
        self.run(2)
        self.nodes, self.network = self.cluster.nodes, self.cluster.network
        self.leader = self.nodes[self.nodes[0].node.state.leader]
        self.follower = next(node for node in self.nodes if node is not self.leader)
        self._first_line = len(self.cluster.world.trace)

    def cut_all(self):
        for node in self.nodes:
            self.network.split([node.pnn])

    def drops(self):
        """By pnn: why the node has dropped its addresses."""
        text = "\n".join(self.cluster.world.trace[self._first_line :])
        return {int(pnn): why for pnn, why in re.findall(r"n(\d+) drops public addresses [^:]*: (.*)", text)}

    def moves(self):
        return [line for line in self.cluster.world.trace[self._first_line :] if " goes from " in line]


@pytest.mark.release
@pytest.mark.parametrize("seconds", [0.6, 1, 4])
@pytest.mark.parametrize("nodes", [3, 5])
def test_a_silent_switch_costs_no_address(nodes, seconds):
    scene = Scene(nodes)
    scene.cut_all()
    scene.run(seconds)
    assert not any(node.host.reachable for node in scene.nodes)
    scene.network.heal()
    scene.cluster.converge()
    assert (scene.drops(), scene.moves()) == ({}, [])


@pytest.mark.parametrize("nodes", [1, 2, 3])
def test_a_pause_of_all_hosts_costs_no_address(nodes):
    cluster = SimCluster(1, nodes=nodes, clients=0, addresses=2 * nodes)
    cluster.boot()
    cluster.world.run(2)
    first_line = len(cluster.world.trace)
    for node in cluster.nodes:
        node.pause(2)
    cluster.world.run(3)
    cluster.converge()
    text = "\n".join(cluster.world.trace[first_line:])
    assert text.count("public addresses answer again") == nodes
    assert "drops public" not in text and " goes from " not in text


@pytest.mark.parametrize("fault", ["power_off", "crash"])
def test_the_survivor_of_two_nodes_keeps_its_addresses(fault):
    scene = Scene(2)
    own = scene.follower.host.reachable
    getattr(scene.leader, fault)()
    scene.run(5)
    assert scene.follower.host.reachable > own
    assert scene.drops() == {}


def test_the_survivor_leads_although_it_has_found_the_lock_free_before_it_missed_the_leader():
    scene = Scene(2)
    scene.leader.power_off()
    scene.cluster.lock.lose()
    scene.follower.node.components.cluster_lock.begin_check(is_periodic=True)
    scene.follower.later(0.0, scene.follower.pump)
    scene.run(5)
    assert scene.follower.node.state.is_leader and not scene.follower.node.state.is_recovering


@pytest.mark.release
@pytest.mark.parametrize("nodes", [2, 3])
def test_a_node_that_was_left_out_drops_its_addresses_before_it_serves(nodes):
    scene = Scene(nodes)
    scene.network.split([scene.follower.pnn])
    scene.run(3)
    assert scene.follower.host.assigned and not scene.follower.host.reachable
    scene.network.heal()
    scene.cluster.converge()
    assert scene.drops() == {scene.follower.pnn: "a recovery went on without this node"}


def go_on_alone_and_die(scene):
    scene.network.split([scene.follower.pnn])
    scene.run(3)
    scene.leader.power_off()
    scene.run(5)


def test_the_lock_tells_that_a_dead_leader_had_gone_on_alone():
    scene = Scene(2)
    go_on_alone_and_die(scene)
    # It may have missed commits, too, so it waits for its peer or for an administrator.
    scene.cluster.faults.lost_disks.accept_stale(scene.follower)
    scene.run(3)
    assert scene.drops() == {scene.follower.pnn: "a recovery went on without this node"}


def test_a_checker_notices_if_the_lock_gets_no_value(monkeypatch):
    done = Promise()
    done.resolve(None)
    monkeypatch.setattr(ClusterLock, "write_value", lambda _self, _generation: done)
    with pytest.raises(Violation, match="NoStaleSessions"):
        go_on_alone_and_die(Scene(2))


def go_on_and_forget(scene):
    """Two nodes go on without the third. Then one of them dies, and the other is restarted."""
    (third,) = (node for node in scene.nodes if node not in (scene.leader, scene.follower))
    scene.network.split([scene.follower.pnn])
    scene.run(3)
    scene.leader.power_off()
    third.crash()
    scene.run(1)
    scene.network.heal()
    third.boot()
    scene.run(10)


@pytest.mark.release
def test_a_restarted_node_cannot_tell_that_no_recovery_went_on():
    scene = Scene(3)
    go_on_and_forget(scene)
    assert "cannot tell" in scene.drops()[scene.follower.pnn]


@pytest.mark.release
def test_a_checker_notices_if_a_restarted_node_is_believed(monkeypatch):
    monkeypatch.setattr(Continuity, "_last_generation", lambda _self, seen: max(seen.values()))
    with pytest.raises(Violation, match="NoStaleSessions"):
        go_on_and_forget(Scene(3))


def test_a_leader_that_needs_no_lease_is_silent_while_its_daemon_is_stalled():
    scene = Scene(2)
    scene.leader.stall(10)
    scene.run(2.5)
    # Its helper gives the lock up now.
    assert scene.leader.host.assigned and not scene.leader.host.reachable


@pytest.mark.release
def test_a_node_does_not_stay_silent_for_ever():
    scene = Scene(3)
    scene.network.split([scene.follower.pnn])
    scene.run(SILENT_MAX_S - 1)
    assert scene.follower.host.assigned
    scene.run(2)
    assert not scene.follower.host.assigned
    assert scene.drops() == {scene.follower.pnn: "this node has been silent for 60 s"}
