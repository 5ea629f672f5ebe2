# SPDX-License-Identifier: GPL-3.0-or-later
"""The majority of four nodes needs stopped ones. All checkers watch, as in any run."""

from __future__ import annotations

import pytest

from ctdbpy.core.membership.graceful_leave import BUSY_TIMEOUT_S
from ctdbpy.errors import NeedsForce
from ctdbpy.maintenance import drain
from ctdbpy.sim.cluster import SimCluster
from ctdbpy.wire.controls import Control
from tests.simulation.test_drain import connected_to

#: Several times the simulator's RecoveryBanPeriod.
LONG_S = 10.0


def booted():
    """The cluster, its leader, and the followers."""
    cluster = SimCluster(1, nodes=4, clients=1, everyday=True)
    cluster.boot()
    cluster.world.run(2.0)
    leader, *followers = sorted(cluster.nodes, key=lambda node: not node.node.state.is_leader)
    return cluster, leader, followers


def stop(cluster, node):
    cluster.kill_clients(node)
    cluster.send_control(node, Control.STOP_NODE)
    cluster.world.run(1.0)


def serving(cluster):
    return {node for node in cluster.nodes if node.is_serving}


def count(cluster, text):
    return sum(text in line for line in cluster.world.trace)


def test_the_leader_serves_without_a_break_until_a_node_is_resumed():
    cluster, leader, (first, second, follower) = booted()
    stop(cluster, first)
    stop(cluster, second)
    recoveries = count(cluster, "recovery begins")
    assert not cluster.world.run_until(lambda: serving(cluster) != {leader}, LONG_S, 0.05)
    assert count(cluster, "recovery begins") == recoveries
    assert count(cluster, f"the majority needs the drained nodes {first.pnn}, {second.pnn}")

    cluster.send_control(first, Control.CONTINUE_NODE)
    cluster.world.run(1.0)
    assert serving(cluster) == {leader, first, follower}
    assert not count(cluster, "recovery failed")
    cluster.heal_and_verify()


def test_the_leader_serves_while_one_node_is_stopped_and_another_has_crashed():
    cluster, leader, (stopped, crashed, follower) = booted()
    stop(cluster, stopped)
    cluster.kill(crashed)
    cluster.world.run(2.0)
    assert serving(cluster) == {leader}
    crashed.boot()
    assert cluster.world.run_until(lambda: serving(cluster) == {leader, crashed, follower}, LONG_S, 0.05)
    cluster.heal_and_verify()


def test_the_next_leader_bans_the_one_before_when_that_returns():
    cluster, leader, (first, second, follower) = booted()
    stop(cluster, first)
    stop(cluster, second)
    cluster.kill(leader)
    cluster.world.run(1.0)
    assert follower.node.state.is_leader and count(cluster, "the persistent databases may be stale")
    leader.boot()
    assert cluster.world.run_until(lambda: len(serving(cluster)) == 1, LONG_S, 0.05)
    cluster.heal_and_verify()


def test_nodes_that_shut_down_do_not_count_as_drained():
    cluster, _leader, (first, second, _follower) = booted()
    for node in (first, second):
        cluster.kill_clients(node)
        cluster.shut_down(node)
    assert cluster.world.run_until(lambda: not (first.is_up or second.is_up), BUSY_TIMEOUT_S + 1, 0.05)
    assert not count(cluster, "the majority needs the drained")


def test_a_drain_that_would_leave_the_leader_alone_is_refused():
    cluster, leader, (first, second, _follower) = booted()
    stop(cluster, first)
    advice = f"only the leader could serve.*'ctdbctl node resume {first.pnn}'"
    with connected_to(leader) as client, pytest.raises(NeedsForce, match=advice):
        drain.drain(client, second.pnn)
    assert len(serving(cluster)) == 3
