# SPDX-License-Identifier: GPL-3.0-or-later
"""What happens to a node while the end of a recovery waits for its check of the cluster lock."""

from __future__ import annotations

from ctdbpy.sim.cluster import SimCluster


def test_a_node_that_is_stopped_meanwhile_keeps_its_databases_frozen():
    cluster = SimCluster(1, nodes=2, clients=1)
    cluster.boot()
    cluster.world.run(1)
    follower = next(node for node in cluster.nodes if not node.node.state.is_leader)
    state, check = follower.node.state, follower.node.components.cluster_lock
    cluster.lock.hang()
    cluster.request_recovery(follower)
    while not (check._check and check._check.waiters):
        cluster.world.run(0.001)
    cluster.kill_clients(follower)
    cluster.faults.set_stopped(follower, True)
    cluster.node_gone(follower)
    cluster.world.run(0.3)
    assert state.databases and all(each.is_frozen for each in state.databases.values())
