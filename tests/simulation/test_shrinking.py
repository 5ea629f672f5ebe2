# SPDX-License-Identifier: GPL-3.0-or-later
"""A majority shuts down in order, and something goes wrong meanwhile. All checkers watch, as in any run."""

from __future__ import annotations

import pytest

from ctdbpy.core.inputs import QuorumConfigStored
from ctdbpy.core.quorum import Quorum
from ctdbpy.sim.cluster import SimCluster
from ctdbpy.sim.faults.resizing import CALM_FAULTS
from ctdbpy.sim.machine.node_host import SimNodeHost
from ctdbpy.sim.runs import run

LIMIT_S = 60.0


def until(cluster, is_so, step_s=0.05):
    assert cluster.world.run_until(is_so, LIMIT_S, step_s), "\n".join(cluster.world.trace[-30:])


def booted(nodes):
    cluster = SimCluster(1, nodes=nodes, clients=1, resizing=True, everyday=True)
    cluster.boot()
    return cluster, cluster.faults.administrator.shrinking


def test_two_of_five_nodes_serve_when_three_shut_down_at_once():
    cluster, _shrinking = booted(5)
    for node in cluster.nodes[2:]:
        cluster.kill_clients(node)
        cluster.shut_down(node)
    until(cluster, lambda: not any(node.is_up for node in cluster.nodes[2:]))
    cluster.world.run(2.0)
    assert [(node.is_serving, node.quorum) for node in cluster.nodes[:2]] == [(True, Quorum.LOCK)] * 2
    cluster.heal_and_verify()


def test_the_last_of_five_nodes_serves_when_the_others_shut_down_one_by_one():
    cluster, shrinking = booted(5)
    shrinking.scale_down(cluster.nodes[0])
    until(cluster, lambda: not shrinking.is_busy)
    assert not any(" recovery failed" in line for line in cluster.world.trace)
    cluster.world.run(2.0)
    assert [node.pnn for node in cluster.nodes if node.is_serving] == [0]
    cluster.heal_and_verify()


def test_nodes_that_all_shut_down_at_once_keep_their_majority():
    cluster, _shrinking = booted(3)
    for node in cluster.nodes:
        cluster.shut_down(node)
    until(cluster, lambda: not any(node.is_up for node in cluster.nodes))
    for node in cluster.nodes[1:]:
        node.boot()
    until(cluster, lambda: all(node.is_serving for node in cluster.nodes[1:]))


def test_a_leaving_node_that_is_cut_off_does_not_take_itself_for_the_last():
    cluster, shrinking = booted(3)
    last, *others = cluster.nodes
    shrinking.scale_down(last)
    until(cluster, lambda: last.node.state.lmasters == (0,), step_s=0.00002)
    cluster.network.split([0])
    until(cluster, lambda: not any(node.is_up for node in others))
    shrinking.boot_apart()
    cluster.world.run(5.0)
    assert all(node.is_up and not node.is_serving for node in others)


def test_a_leaving_node_that_cannot_store_the_change_keeps_the_majority_in_force(monkeypatch):
    cluster, shrinking = booted(3)
    last, leaving, _first = cluster.nodes
    store = SimNodeHost.store_quorum_config

    def fail_on_one_node(self, request_id, text):
        if self._node is leaving:
            leaving.post(QuorumConfigStored(request_id, "no space left on device"))
        else:
            store(self, request_id, text)

    monkeypatch.setattr(SimNodeHost, "store_quorum_config", fail_on_one_node)
    shrinking.scale_down(last)
    until(cluster, lambda: not leaving.is_up)
    cluster.world.run(2.0)
    assert last.node.state.quorum_config.needs_majority and not last.is_serving


@pytest.mark.release
@pytest.mark.parametrize(
    "options", [{}, {"majority": True}, {"nodes": 2, "arbiter": True}, {"remote": 1}], ids=str
)
def test_a_calm_cluster_serves_while_it_shrinks(options):
    for seed in range(1, 4):
        run(seed, only=sorted(CALM_FAULTS), resizing=True, **options)
