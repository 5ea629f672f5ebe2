# SPDX-License-Identifier: GPL-3.0-or-later
"""Two nodes, one of which is lost: what the other one does, also after its own restart."""

from __future__ import annotations

from dataclasses import replace

import pytest

from ctdbpy.conditions import codes
from ctdbpy.core.state import Quorum
from ctdbpy.sim import runs
from tests.simulation.test_arbiter import serving, warns
from tests.simulation.test_histories import Stage

DAY_S = 86400.0


def by_role(stage):
    return sorted(stage.nodes, key=lambda node: not node.node.state.is_leader)


def advance_clock(node, seconds):
    config = node.node.state.config
    node.node.state.config = replace(config, wall_offset_s=config.wall_offset_s + seconds)


def split():
    """The lock is the quorum. The first node has committed without the second one."""
    stage = Stage(2)
    current, stale = by_role(stage)
    stage.cluster.network.split([stale.pnn])
    stage.commit(current)
    return stage, current, stale


def restart(stage, node, away_s=3.0):
    node.crash()
    stage.cluster.world.run(away_s)
    node.boot()


@pytest.mark.parametrize("is_restarted", [False, True])
def test_a_node_that_was_left_out_leaves_the_lock_to_the_current_one(is_restarted):
    stage, current, stale = split()
    if is_restarted:
        restart(stage, stale)
    current.crash()
    assert f"waiting for node {current.pnn}," in stage.waits(stale)
    assert stage.cluster.lock.holder is None
    current.boot()
    stage.commit(current)
    stage.until(lambda: not warns(stale, codes.DATABASES_STALE))
    assert stage.end() == [[], []]


def test_an_administrator_lets_the_stale_node_serve_and_then_the_other_one_waits():
    stage, current, stale = split()
    current.power_off()
    stage.waits(stale)
    stage.accept(stale)
    stage.commit(stale)
    stale.power_off()
    current.boot()
    stage.waits(current)
    assert sorted(stage.end()) == [[], ["diverged"]]


def test_accepting_stale_databases_is_void_if_the_current_node_serves():
    stage, current, stale = split()
    restart(stage, current, 1.0)
    stage.serve(current)
    assert stale.node.state.stale_reason
    stage.accept(stale)
    stage.cluster.world.run(2)
    current.crash()
    stage.waits(stale)


@pytest.mark.parametrize("days", [0, 300])
def test_a_node_that_was_left_out_and_has_returned_takes_over(days):
    """Generations that are more than 248 days apart cannot be compared."""
    stage, first, second = split()
    stage.end()
    for _ in range(3):
        for node in stage.nodes:
            advance_clock(node, days / 3 * DAY_S)
        stage.cluster.request_recovery(first)
        stage.cluster.world.run(3)
    first.power_off()
    stage.commit(second)
    assert not warns(second, codes.LOCK_REPLACED)


def test_a_leader_of_many_months_still_writes_later_generations():
    stage = Stage(2)
    other, leader = by_role(stage)
    restart(stage, other)
    stage.commit(*stage.nodes)
    for days in (120, 120, 20):
        for node in stage.nodes:
            advance_clock(node, days * DAY_S)
        stage.cluster.request_recovery(leader)
        stage.cluster.world.run(3)
    stage.cluster.network.split([other.pnn])
    stage.commit(leader)
    leader.crash()
    stage.waits(other)


def test_an_unfinished_recovery_does_not_vouch_for_a_node_whose_clock_is_ahead():
    stage = Stage(2)
    ahead, other = by_role(stage)
    world, lock = stage.cluster.world, stage.cluster.lock
    stage.pause()
    advance_clock(ahead, 120)
    stage.cluster.request_recovery(ahead)
    world.run(3)
    stage.cluster.network.split([ahead.pnn])
    world.run(0.3)
    lock.evict()
    stage.commit(other)
    assert ahead.node.state.begun_generations
    lock.heal()
    other.crash()
    stage.waits(ahead)


def test_a_node_that_has_all_commits_takes_over_if_the_leader_dies_after_its_write():
    stage = Stage(3, quorum=Quorum.LOCK)
    leader, follower, lost = by_role(stage)
    lock = stage.cluster.lock
    before = lock._value
    lost.power_off()
    assert stage.cluster.world.run_until(lambda: lock._value != before, 5, 0.0001)
    leader.power_off()
    follower.pause(2)
    stage.commit(follower)


def test_with_a_replaced_lock_file_the_stale_node_takes_over_and_warns():
    stage, current, stale = split()
    current.power_off()
    stage.cluster.lock.replace_file()
    stage.commit(stale)
    assert warns(stale, codes.LOCK_REPLACED)
    assert sorted(stage.end()) == [[], ["diverged"]]
    assert not warns(stale, codes.LOCK_REPLACED)


def test_a_lock_file_that_cannot_be_written_delays_nothing_and_is_reported():
    stage = Stage(2)
    leader, follower = by_role(stage)
    stage.cluster.lock.is_read_only = True
    follower.power_off()
    stage.commit(leader)
    assert warns(leader, codes.LOCK_UNWRITABLE)
    stage.cluster.lock.is_read_only = False
    stage.end()
    assert not any(warns(node, codes.LOCK_UNWRITABLE) for node in stage.nodes)


def unfenced(**options):
    """The second node is paused, and cannot be fenced."""
    stage = Stage(2, arbiter=True, fencing=True, **options)
    survivor, lost = by_role(stage)
    stage.cluster.switch.is_broken = True
    lost.pause(40)
    stage.until(lambda: warns(survivor, codes.WAITING_FOR_FENCE))
    stage.cluster.world.run(0.2)
    return stage, survivor, lost


@pytest.mark.parametrize("end", ["fence", "confirmation", "return"])
def test_a_pending_fence_survives_restarts_until_it_is_done(end):
    stage, survivor, lost = unfenced()
    for _ in range(2):
        restart(stage, survivor, 0.1)
        stage.cluster.world.run(8)
        assert warns(survivor, codes.WAITING_FOR_FENCE) and not survivor.is_serving
    if end == "return":
        stage.commit(*stage.nodes)
    elif end == "fence":
        stage.cluster.switch.is_broken = False
        stage.serve(survivor)
    else:
        lost.power_off()
        stage.cluster.confirm_off(survivor, lost)
        stage.serve(survivor)
    stage.cluster.world.run(0.1)
    assert survivor.local_disk.pending_fences.strip() == "[]"


def test_a_watchdog_is_still_counted_on_after_a_restart():
    stage = Stage(2, arbiter=True, watchdogs=True)
    survivor, lost = by_role(stage)
    lost.power_off()
    stage.until(lambda: survivor.local_disk.pending_fences)
    restart(stage, survivor, 0.1)
    stage.until(lambda: warns(survivor, codes.WAITING_FOR_FENCE))
    stage.commit(survivor)


@pytest.mark.parametrize("gap_s", [0.0, 0.01, 2.0])
def test_a_node_that_has_stopped_in_order_is_not_fenced_after_a_restart(gap_s):
    stage = Stage(2, arbiter=True, fencing=True)
    stage.cluster.switch.is_broken = True
    stage.pause()
    for node in stage.nodes:
        stage.cluster.shut_down(node)
        stage.cluster.world.run(gap_s)
    stage.until(lambda: not any(node.is_up for node in stage.nodes))
    stage.nodes[1].boot()
    stage.commit(stage.nodes[1])


def test_a_fence_that_cannot_be_stored_delays_nothing_and_is_reported():
    stage = Stage(2, arbiter=True, fencing=True)
    survivor, lost = by_role(stage)
    stage.pause()
    survivor.workers.fill_disk()
    lost.pause(40)
    stage.until(lambda: stage.cluster.switch.power_offs)
    assert warns(survivor, codes.PENDING_FENCES_UNWRITABLE)
    survivor.workers.heal()
    stage.until(lambda: not warns(survivor, codes.PENDING_FENCES_UNWRITABLE))


@pytest.mark.parametrize("text", ["{", "[1]", '[{"pnn": 1}]'])
def test_a_damaged_file_of_pending_fences_is_replaced(text):
    stage = Stage(2, arbiter=True, fencing=True)
    node = stage.nodes[0]
    node.local_disk.pending_fences = text
    restart(stage, node, 0.1)
    stage.commit(*stage.nodes)
    assert node.local_disk.pending_fences.strip() == "[]"


def test_a_restarted_node_with_the_vote_does_not_let_the_other_one_keep_its_sessions():
    stage = Stage(2, arbiter=True, addresses=4, pause_tolerance_s=3)
    survivor, lost = by_role(stage)
    world = stage.cluster.world
    stage.cluster.faults.arbiter.cut_from_both(lost)
    stage.commit(survivor)
    assert lost.host.assigned
    restart(stage, survivor, 0.1)
    assert world.run_until(lambda: survivor.node.state.is_leader, 5, 0.001)
    stage.cluster.network.heal()
    first_line = len(world.trace)
    stage.serve(*stage.nodes)
    assert any(f"n{lost.pnn} drops public addresses" in line for line in world.trace[first_line:])


def test_a_recovery_that_has_lost_the_vote_does_not_make_its_node_the_current_one():
    stage = Stage(2, arbiter=True)
    first, second = stage.nodes
    arbiter, state = stage.cluster.arbiter, first.node.state
    stage.cluster.faults.arbiter.cut_from_both(second)
    assert stage.cluster.world.run_until(
        lambda: state.is_leader and state.is_recovering and state.arbiter.has_vote, 5, 0.0001
    )
    arbiter.power_off()
    stage.cluster.world.run(1)
    arbiter.heal()
    arbiter.cut(first.pnn)
    stage.until(lambda: serving(stage.cluster) == [second.pnn])
    assert state.membership.map_is_new
    stage.commit(second)
    second.power_off()
    arbiter.heal()
    stage.waits(first)


@pytest.mark.parametrize("tolerance_s", [0, 10])
def test_a_failover_needs_one_write_of_a_slow_arbiter(tolerance_s):
    stage = Stage(2, arbiter=True, pause_tolerance_s=tolerance_s)
    lost, survivor = by_role(stage)
    arbiter = stage.cluster.arbiter
    written = len(arbiter.records)
    arbiter.slow_down()
    lost.power_off()
    stage.commit(survivor)
    assert serving(stage.cluster) == [survivor.pnn]
    assert [record.members for record in arbiter.records[written:]] == [{survivor.pnn}]


@pytest.mark.release
@pytest.mark.parametrize("kind", runs.PAIRS)
@pytest.mark.parametrize("seed", [1, *(pytest.param(seed, marks=pytest.mark.long) for seed in range(2, 20))])
def test_two_nodes_survive_faults_of_the_survivor(kind, seed):
    spec = runs.pair_spec(seed, kind)
    result = runs.run_spec(spec)
    assert not result.failure, f"{result.failure}\nreplay: {spec.command}"
