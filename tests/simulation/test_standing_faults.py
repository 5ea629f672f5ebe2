# SPDX-License-Identifier: GPL-3.0-or-later
"""A fault of all nodes moves no address, and keeps none from a better node."""

from __future__ import annotations

import pytest

from ctdbpy.core.inputs import DiskState
from ctdbpy.sim.cluster import SimCluster
from ctdbpy.sim.machine.monitor import LATE, SERVICE, Outcome
from ctdbpy.sim.machine.services import STANDING_FAULTS
from ctdbpy.wire.controls import Control

pytestmark = pytest.mark.ci


def beside(standing, for_s=30, **options):
    """A cluster that has had this fault for some time, and the address of its last node."""
    cluster = SimCluster(1, addresses=3, clients=0, **options)
    cluster.boot()
    cluster.world.run(5)
    before = places(cluster)
    cluster.services.begin_standing(standing)
    cluster.world.run(for_s)
    assert places(cluster) == before
    return cluster, min(cluster.nodes[-1].host.reachable)


def places(cluster):
    return [each.host.reachable for each in cluster.nodes]


def override(cluster, outcome_of):
    """Let outcome_of(node, script) decide what a script does, unless it returns None."""
    usual = cluster.services._outcome_of
    cluster.services._outcome_of = lambda node, script: outcome_of(node, script) or usual(node, script)


def why(cluster, address):
    (text,) = {
        each.node.components.placement_reasons.report(address).entries[0].reason.text
        for each in cluster.nodes
    }
    return text


@pytest.mark.parametrize("standing", STANDING_FAULTS)
def test_a_failed_service_loses_its_addresses_beside_a_standing_fault(standing):
    cluster, address = beside(standing)
    cluster.services.service_fails(cluster.nodes[-1])
    cluster.world.run(6)
    assert not places(cluster)[-1]
    assert any(address in each for each in places(cluster))


@pytest.mark.parametrize("standing", ["fails_late", "hangs_late"])
def test_a_pulled_cable_waits_for_the_tolerance_alone_and_why_says_so(standing):
    cluster, address = beside(standing, pause_tolerance_s=10)
    cluster.services.set_carrier(cluster.nodes[-1], is_up=False)
    cluster.world.run(9.5)
    assert address in places(cluster)[-1]
    assert why(cluster, address).endswith(
        "; it waits for node 2 to get its link back, for 10 s (PauseTolerance)"
    )
    cluster.world.run(1)
    assert not places(cluster)[-1]
    assert "waits" not in why(cluster, address)


def test_why_names_the_wait_for_a_better_node_only_while_it_lasts():
    cluster, address = beside("fails_late")
    reason, _, awaited = why(cluster, address).partition("; it waits for ")
    assert awaited == "a node that has fewer faults than node 2, which is unhealthy"
    cluster.services.end_standing()
    cluster.converge()
    cluster.world.run(1)
    assert why(cluster, address) == reason


def test_a_lost_node_leaves_its_addresses_to_the_least_faulty_one():
    cluster, _ = beside("fails_early")
    cluster.services.service_fails(cluster.nodes[1])
    cluster.world.run(3)
    taken = []
    cluster.nodes[1].on_addresses = lambda: taken.extend(cluster.nodes[1].host.assigned)
    cluster.kill(cluster.nodes[2])
    cluster.world.run(5)
    assert (len(places(cluster)[0]), taken) == (3, [])


def test_the_first_node_to_meet_a_hang_of_all_is_not_taken_for_worse():
    cluster = SimCluster(1, addresses=3, clients=0, parts=True)
    cluster.boot()
    cluster.world.run(30)
    first, *others = cluster.nodes
    for node in others:
        cluster.send_control(node, Control.CHECK_HEALTH)
    cluster.world.run(0.1)
    cluster.services.begin_standing("hangs_late")
    cluster.send_control(first, Control.CHECK_HEALTH)
    assert not cluster.world.run_until(lambda: bool(first.node.state.own.flags), 40)


def test_the_last_node_to_see_the_end_of_a_hang_is_not_taken_for_worse():
    cluster = SimCluster(1, addresses=3, clients=0, parts=True)
    cluster.boot()
    cluster.world.run(30)
    first = cluster.nodes[0]
    cluster.services.begin_standing("hangs_late")
    cluster.send_control(first, Control.CHECK_HEALTH)
    # Its check has timed out, and those of the others still wait.
    cluster.world.run(first.node.state.tunables.script_timeout + 0.5)
    cluster.services.end_standing()
    assert not cluster.world.run_until(lambda: bool(first.node.state.own.flags), 20)


@pytest.mark.parametrize("has_hung", [False, True])
def test_a_node_whose_script_is_slow_takes_the_addresses_of_a_failed_one(has_hung):
    cluster = SimCluster(1, addresses=3, clients=0)
    cluster.boot()
    *slow, failing = cluster.nodes
    began_s = {}

    def outcome_of(node, script):
        if script != LATE or node is failing:
            return None
        run = node.pnn, cluster.services._monitors[node.pnn].event_id
        return (
            Outcome.WAITS if cluster.world.now_s < began_s.setdefault(run, cluster.world.now_s) + 20 else None
        )

    override(cluster, outcome_of)
    if has_hung:
        for node in slow:
            cluster.send_control(node, Control.CHECK_HEALTH)
        cluster.world.run(13)
    cluster.services.service_fails(failing)
    assert cluster.world.run_until(lambda: not failing.host.reachable, 30)


@pytest.mark.parametrize("standing", ["fails_early", "hangs_late"])
def test_an_address_that_fails_each_check_comes_to_rest_beside_a_standing_fault(standing):
    cluster, address = beside(standing)

    def outcome_of(node, script):
        if script != SERVICE or address not in node.host.assigned:
            return None
        cluster.services._degraded_s[node.pnn] = cluster.world.now_s
        return Outcome.FAILS

    override(cluster, outcome_of)
    cluster.world.run(75)
    before = places(cluster)
    assert not cluster.world.run_until(lambda: places(cluster) != before, 45)


def test_a_failure_of_a_script_that_hangs_again_moves_nothing():
    cluster, _ = beside("hangs_within")
    before, node = places(cluster), cluster.nodes[-1]
    failures = iter([Outcome.FAILS])
    override(cluster, lambda each, script: each is node and script == SERVICE and next(failures, None))
    assert not cluster.world.run_until(lambda: places(cluster) != before, 45)


def test_an_address_without_a_link_does_not_go_to_a_node_with_a_failure_of_its_own():
    cluster = SimCluster(1, addresses=3, clients=0, pause_tolerance_s=3)
    cluster.boot()
    *failed, last = cluster.nodes
    for node in failed:
        cluster.services.service_fails(node)
    cluster.world.run(10)
    cluster.services.set_carrier(last, is_up=False)
    cluster.world.run(20)
    assert len(last.host.assigned) == 3
    cluster.services.heal()
    assert cluster.world.run_until(lambda: not last.host.assigned, 10)


def test_a_stalled_node_is_no_proof_that_others_still_reach_the_shared_disk():
    cluster = SimCluster(1, addresses=3, clients=0, disks=True, pause_tolerance_s=10)
    cluster.boot()
    cluster.world.run(5)
    cluster.nodes[2].stall(9)
    cluster.disk.lose()
    assert not cluster.world.run_until(lambda: any(each.node.state.disk.lost for each in cluster.nodes), 12)
    assert all(each.node.state.disk.state is DiskState.LOST for each in cluster.nodes)
