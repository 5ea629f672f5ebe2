# SPDX-License-Identifier: GPL-3.0-or-later
"""Two nodes and an arbiter: who serves, and what an administrator is told."""

from __future__ import annotations

import pytest

from ctdbpy.conditions import codes
from ctdbpy.sim.cluster import SimCluster


def booted(seed=1, **options):
    cluster = SimCluster(seed, nodes=2, arbiter=True, addresses=2, clients=1, **options)
    cluster.boot()
    return cluster


def serving(cluster):
    return [node.pnn for node in cluster.nodes if node.is_serving]


def has_all_addresses(node):
    return all(
        each.address in node.host.reachable or node.host.refuses(each.address)
        for each in node.public_addresses
    )


def warns(node, code):
    return any(each.condition and each.condition.involves(code) for each in node.node.state.history.warnings)


def test_without_their_arbiter_the_nodes_go_on_and_warn():
    cluster = booted()
    generation = cluster.nodes[0].node.state.generation
    cluster.arbiter.power_off()
    cluster.world.run(7)
    assert serving(cluster) == [0, 1]
    assert cluster.nodes[0].node.state.generation == generation
    assert all(warns(node, codes.ARBITER_UNREACHABLE) for node in cluster.nodes)
    cluster.heal_and_verify()
    assert not any(warns(node, codes.ARBITER_UNREACHABLE) for node in cluster.nodes)


@pytest.mark.release
@pytest.mark.parametrize("tolerance_s", [0, 2])
@pytest.mark.parametrize("broken", [0, 1])
def test_of_two_nodes_that_lose_each_other_the_one_with_a_working_service_serves(broken, tolerance_s):
    cluster = booted(pause_tolerance_s=tolerance_s)
    cluster.services.service_fails(cluster.nodes[broken])
    cluster.world.run(1)
    cluster.network.cut(0, 1)
    cluster.world.run(6)
    assert serving(cluster) == [1 - broken]
    assert has_all_addresses(cluster.nodes[1 - broken])
    cluster.heal_and_verify()


@pytest.mark.parametrize("lost", [0, 1])
def test_the_survivor_of_a_power_loss_is_never_silent_within_the_tolerance(lost):
    cluster = booted(pause_tolerance_s=2)
    survivor = cluster.nodes[1 - lost]
    own, seen = set(survivor.host.reachable), []
    survivor.on_addresses = lambda: seen.append(own <= set(survivor.host.reachable))
    cluster.nodes[lost].power_off()
    cluster.world.run(survivor.node.state.heartbeat_timeout_s + 0.7)
    assert serving(cluster) == [survivor.pnn]
    assert has_all_addresses(survivor)
    assert all(seen)


def test_a_silent_switch_costs_no_takeover():
    cluster = booted(pause_tolerance_s=2)
    before = [set(node.host.reachable) for node in cluster.nodes]
    for pnn in (0, 1):
        cluster.arbiter.cut(pnn)
    cluster.network.cut(0, 1)
    cluster.world.run(8)
    assert serving(cluster) == []
    cluster.faults.heal()
    cluster.converge()
    assert [set(node.host.reachable) for node in cluster.nodes] == before
    assert not any("lmasters [0]" in line or "lmasters [1]" in line for line in cluster.world.trace)


def test_after_a_blackout_one_node_starts_with_the_arbiter():
    cluster = booted()
    for node in cluster.nodes:
        node.power_off()
    cluster.nodes[1].boot()
    cluster.world.run(4)
    assert serving(cluster) == [1]
    cluster.heal_and_verify()


def test_a_node_with_an_empty_disk_does_not_start_alone():
    cluster = booted()
    for node in cluster.nodes:
        node.power_off()
    cluster.faults.lost_disks.replace_disk(
        cluster.nodes[1], type(cluster.nodes[1].local_disk)(), misleads=False
    )
    cluster.nodes[1].boot()
    cluster.world.run(4)
    assert serving(cluster) == []
    cluster.heal_and_verify()


def drained_without_the_arbiter():
    """Node 0 cannot reach the arbiter, and has just set a map without the stopped node 1."""
    cluster = booted(pause_tolerance_s=2)
    cluster.arbiter.cut(0)
    cluster.faults.stop_node(cluster.nodes[1])
    state = cluster.nodes[0].node.state
    assert cluster.world.run_until(lambda: set(state.membership.members) == {0}, 3, step_s=0.0001)
    return cluster, len(cluster.lineage.acknowledged)


def test_a_node_commits_while_the_other_is_drained_and_the_arbiter_is_out_of_reach():
    cluster, before = drained_without_the_arbiter()
    cluster.world.run(2)
    assert len(cluster.lineage.acknowledged) > before


def test_it_does_not_if_the_drained_node_has_lost_power_before_it_knew():
    cluster, before = drained_without_the_arbiter()
    cluster.nodes[1].power_off()
    cluster.world.run(2)
    assert serving(cluster) == [0]
    assert len(cluster.lineage.acknowledged) == before
    cluster.heal_and_verify()


def test_two_nodes_that_work_commit_without_their_arbiter():
    cluster = booted()
    cluster.arbiter.power_off()
    cluster.world.run(7)
    before = len(cluster.lineage.acknowledged)
    cluster.world.run(2)
    assert len(cluster.lineage.acknowledged) > before


def with_one_lost(lost):
    """The cluster, its administrator and the survivor."""
    cluster = booted(resizing=True, everyday=True)
    cluster.world.run(2)
    cluster.nodes[lost].cut_power()
    survivor = cluster.nodes[1 - lost]
    assert cluster.world.run_until(lambda: survivor.node.state.lmasters == (survivor.pnn,), 10, 0.05)
    return cluster, cluster.faults.administrator, survivor


def has_failed_recovery(cluster):
    return any(" recovery failed" in line for line in cluster.world.trace)


@pytest.mark.parametrize("lost", [0, 1])
def test_one_edit_replaces_a_lost_node(lost):
    cluster = booted(resizing=True, everyday=True)
    cluster.world.run(2)
    cluster.faults.administrator.shrinking.replace_absent(cluster.nodes[lost])
    assert cluster.world.run_until(lambda: serving(cluster) == [1 - lost, 2], 15, 0.05)
    cluster.world.run(3)
    assert not has_failed_recovery(cluster)

    cluster.nodes[1 - lost].cut_power()
    cluster.world.run(5)
    assert serving(cluster) == [2]
    cluster.heal_and_verify()


@pytest.mark.parametrize("restarts", [False, True])
def test_a_node_that_is_added_while_one_is_away_waits_for_it(restarts):
    cluster, administrator, survivor = with_one_lost(1)
    administrator.add()
    administrator.finish()
    cluster.world.run(4)
    if restarts:
        survivor.crash()
        survivor.boot()
        cluster.world.run(6)
    assert not cluster.world.run_until(lambda: serving(cluster) != [0], 10, 0.05)
    assert not has_failed_recovery(cluster)

    cluster.nodes[1].boot()
    assert cluster.world.run_until(lambda: serving(cluster) == [0, 1, 2], 10, 0.05)
    cluster.heal_and_verify()
