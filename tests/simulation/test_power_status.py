# SPDX-License-Identifier: GPL-3.0-or-later
"""A fence device that reports a silent node as off ends the wait for it. Nothing else does."""

from __future__ import annotations

from dataclasses import replace

import pytest

from ctdbpy.core.fencing.power_status import PowerStatus
from ctdbpy.sim import runs
from ctdbpy.sim.cluster import SimCluster
from ctdbpy.sim.machine import power

TOLERANCE_S = 10


@pytest.fixture
def reliable_switch(monkeypatch):
    monkeypatch.setattr(power, "OUTCOMES", (("off", 1),))
    monkeypatch.setattr(power, "PAUSE_PROBABILITY", 0.0)


def booted(nodes=3, *, is_trusted=True, **more):
    cluster = SimCluster(
        1, nodes=nodes, clients=0, addresses=nodes, fencing=True, pause_tolerance_s=TOLERANCE_S, **more
    )
    cluster.switch.is_trusted, cluster.switch.is_first_dead = is_trusted, False
    cluster.boot()
    leader = cluster.nodes[cluster.nodes[0].node.state.leader]
    return cluster, leader, cluster.nodes[leader.pnn - 1]


def failover_s(cluster, lost):
    """Cut a node's power, and return how long it takes until the others serve without it."""
    began_s = cluster.world.now_s
    states = [node.node.state for node in cluster.nodes if node is not lost]
    lost.power_off()
    assert cluster.world.run_until(
        lambda: all(not state.is_recovering and lost.pnn not in state.lmasters for state in states), 30
    )
    return cluster.world.now_s - began_s


@pytest.mark.release
@pytest.mark.usefixtures("reliable_switch")
@pytest.mark.parametrize("lost", ["leader", "follower"])
@pytest.mark.parametrize(("nodes", "more"), [(2, {}), (3, {}), (5, {}), (3, {"disks": True})])
def test_a_node_that_is_off_is_fenced_and_replaced_at_once(nodes, more, lost):
    cluster, leader, follower = booted(nodes, **more)
    # With two nodes, the file system takes up to a second to release the lock.
    assert failover_s(cluster, leader if lost == "leader" else follower) < (3 if nodes == 2 else 1.5)
    assert any("fenced: " in line for line in cluster.world.trace)
    cluster.heal_and_verify()


@pytest.mark.usefixtures("reliable_switch")
def test_a_node_that_loses_its_power_during_a_pause_is_not_waited_for_any_longer():
    cluster, _leader, follower = booted()
    follower.pause(20)
    cluster.world.run(3)
    assert failover_s(cluster, follower) < 1.5


@pytest.mark.usefixtures("reliable_switch")
def test_a_device_that_is_not_trusted_ends_no_wait():
    cluster, _leader, follower = booted(is_trusted=False)
    assert failover_s(cluster, follower) > TOLERANCE_S


def test_a_device_that_has_never_said_on_ends_no_wait(monkeypatch):
    device_state = power.inputs.DeviceState
    monkeypatch.setattr(
        power.inputs,
        "DeviceState",
        lambda name, level, _state, **more: device_state(name, level, "off", **more),
    )
    cluster, _leader, follower = booted()
    generation = follower.node.state.generation
    follower.pause(TOLERANCE_S)
    cluster.world.run(TOLERANCE_S + 2)
    assert {node.node.state.generation for node in cluster.nodes} == {generation}


def answer_after_a_reboot():
    """The answer "off" takes so long that the node has rejoined, and is now paused. Returns the harm."""
    cluster, _leader, follower = booted()
    cluster.switch.check_s = 12.0
    follower.power_off()
    cluster.world.run(1)
    cluster.switch.check_s = 0.01
    follower.boot()
    cluster.world.run(8)
    assert not cluster.convergence_blockers()
    known = len(cluster.world.trace)
    follower.pause(6)
    cluster.world.run(8)
    return [line for line in cluster.world.trace[known:] if "is silent" in line]


@pytest.mark.release
@pytest.mark.usefixtures("reliable_switch")
def test_a_late_answer_says_nothing_about_the_next_boot(monkeypatch):
    assert answer_after_a_reboot() == []
    on_late = PowerStatus.on_late
    monkeypatch.setattr(PowerStatus, "on_late", lambda self, late: on_late(self, replace(late, boot_id=1)))
    assert answer_after_a_reboot()


@pytest.mark.release
@pytest.mark.parametrize("seeds", [1, pytest.param(20, marks=pytest.mark.long)])
@pytest.mark.parametrize("nodes", [2, 3])
def test_clusters_that_act_on_proof_keep_all_invariants(nodes, seeds):
    options = {"addresses": nodes, "fencing": True, "odd_locks": False, "locks": True, "pause_tolerance_s": 2}
    for spec in runs.make_specs(1, seeds, nodes=nodes, **options):
        failure = runs.run_spec(spec).failure
        assert not failure, f"{failure}\nreplay: {spec.command}"
