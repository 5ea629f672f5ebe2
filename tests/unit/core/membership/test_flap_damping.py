# SPDX-License-Identifier: GPL-3.0-or-later
"""A node that leaves and returns often, or makes its recovery fail, waits longer each time.

The others continue.
"""

from __future__ import annotations

import pytest

from ctdbpy.core.effects import JobKind
from ctdbpy.core.inputs import ShutdownRequested, TimeElapsed
from ctdbpy.core.state import Quorum
from ctdbpy.wire.codecs import U32
from ctdbpy.wire.constants import NodeFlag
from ctdbpy.wire.controls import Control
from ctdbpy.wire.structures import BanState
from tests.unit.core.clusters import Cluster
from tests.unit.core.test_clusters import PERSISTENT, agree, attach
from tests.unit.core.test_quorum import running

BANNED = NodeFlag.BANNED


def leave(cluster: Cluster, pnn: int, seconds: float = 1.0) -> None:
    """Interrupt the private link of a node for a moment."""
    others = [other for other in range(len(cluster.nodes)) if other != pnn and other not in cluster.dead]
    for other in others:
        cluster.cut(pnn, other)
    cluster.advance(seconds)
    for other in others:
        cluster.link(pnn, other)


def waits(cluster: Cluster, pnn: int) -> int:
    """For how many seconds a node is banned now. 0 if it takes part, or is about to."""
    return BanState.unpack(cluster.ask(pnn, Control.GET_BAN_STATE)[1]).time_s


def recoveries(cluster: Cluster, pnn: int) -> int:
    return cluster.nodes[pnn].node.state.recoveries


def test_the_first_return_costs_no_wait() -> None:
    cluster = running()
    leave(cluster, 0)
    assert waits(cluster, 0) == 0
    cluster.advance(1)
    agree(cluster, 0, 1, 2)


def test_a_node_that_comes_and_goes_waits_longer_each_time() -> None:
    cluster = running()
    leave(cluster, 0)
    cluster.advance(1)
    for seconds in (5, 10, 20):
        leave(cluster, 0)
        cluster.advance(0.1)
        assert waits(cluster, 0) == seconds
        agree(cluster, 1, 2)
        cluster.advance(seconds + 1)
        agree(cluster, 0, 1, 2)


def test_the_reason_counts_the_failures_of_a_node_that_was_away_for_long() -> None:
    cluster = running()
    leave(cluster, 0)
    cluster.advance(1)
    leave(cluster, 0, seconds=70)
    cluster.advance(0.1)
    assert b"its link broke 2 times within a minute" in cluster.ask(0, Control.GET_REASONS, U32.pack(0))[1]


@pytest.mark.release
def test_the_others_do_not_stop_for_a_node_that_waits() -> None:
    cluster = running()
    for _ in range(2):
        leave(cluster, 0)
        cluster.advance(1)
    before = recoveries(cluster, 1)
    for _ in range(10):
        leave(cluster, 0)
        cluster.advance(2)
    assert recoveries(cluster, 1) == before
    agree(cluster, 1, 2)
    assert waits(cluster, 0) == 5
    cluster.advance(5)
    agree(cluster, 0, 1, 2)


def test_a_leader_that_comes_and_goes_waits_too() -> None:
    cluster = running()
    for _ in range(4):
        leave(cluster, 2)
        cluster.advance(1.5)
    assert waits(cluster, 2) > 0
    agree(cluster, 0, 1)


@pytest.mark.release
def test_after_a_quiet_minute_the_next_return_costs_no_wait() -> None:
    cluster = running()
    for _ in range(2):
        leave(cluster, 0)
        cluster.advance(7)
    cluster.advance(61)
    leave(cluster, 0)
    cluster.advance(1)
    agree(cluster, 0, 1, 2)


def test_an_administrator_can_end_a_wait() -> None:
    cluster = running()
    for _ in range(2):
        leave(cluster, 0)
        cluster.advance(1)
    assert waits(cluster, 0) == 5
    cluster.ask(0, Control.SET_BAN_STATE, BanState(0, 0).pack())
    cluster.advance(1)
    agree(cluster, 0, 1, 2)


def test_a_node_that_is_needed_for_a_majority_does_not_wait() -> None:
    cluster = running()
    cluster.kill(1)
    cluster.advance(1)
    for _ in range(3):
        leave(cluster, 0)
        cluster.advance(1)
        agree(cluster, 0, 2)


@pytest.mark.release
def test_a_node_that_waits_is_taken_back_when_a_majority_needs_it() -> None:
    cluster = running(5)
    for _ in range(2):
        leave(cluster, 0)
        cluster.advance(1)
    assert waits(cluster, 0) == 5
    cluster.kill(1)
    cluster.kill(2)
    cluster.advance(1)
    agree(cluster, 0, 3, 4)


def test_of_two_nodes_the_one_that_waits_can_take_over_when_its_leader_dies() -> None:
    cluster = running(2, Quorum.LOCK)
    for _ in range(2):
        leave(cluster, 0)
        cluster.advance(1)
    assert waits(cluster, 0) == 5
    agree(cluster, 1)
    cluster.kill(1)
    cluster.advance(1)
    # Its ban has ended, but it may have missed commits.
    assert cluster.ask(0, Control.ACCEPT_STALE)[0] == 0
    cluster.advance(1)
    agree(cluster, 0)


@pytest.mark.release
def test_the_next_leader_knows_which_nodes_come_and_go() -> None:
    cluster = running(5)
    for _ in range(2):
        leave(cluster, 0)
        cluster.advance(1)
    cluster.kill(4)
    cluster.advance(1)
    assert waits(cluster, 0) > 0
    agree(cluster, 1, 2, 3)


@pytest.mark.release
def test_a_node_that_is_told_to_shut_down_does_not_wait() -> None:
    cluster = running()
    for _ in range(3):
        cluster.give(0, ShutdownRequested("told to"))
        cluster.kill(0)
        cluster.advance(1)
        cluster.restart(0)
        cluster.advance(3)
        agree(cluster, 0, 1, 2)


@pytest.mark.release
@pytest.mark.parametrize("kind", [JobKind.BEGIN, JobKind.WIPE, JobKind.COMMIT])
def test_a_node_that_fails_the_recovery_in_which_it_joins_is_left_out_at_once(kind: JobKind) -> None:
    cluster = running()
    cluster.kill(0)
    cluster.advance(1)
    cluster.restart(0, lambda harness: harness.workers.failing.add(kind))
    cluster.advance(2)
    agree(cluster, 1, 2)
    assert waits(cluster, 0) == 5
    for _ in range(3):
        before = recoveries(cluster, 1)
        cluster.advance(waits(cluster, 0) + 0.5)
        agree(cluster, 1, 2)
        assert recoveries(cluster, 1) <= before + 1
    assert waits(cluster, 0) == 40
    cluster.nodes[0].workers.failing.clear()
    cluster.advance(41)
    agree(cluster, 0, 1, 2)


def test_a_node_that_joins_and_answers_too_late_delays_the_others_only_briefly() -> None:
    cluster = running()
    cluster.kill(0)
    cluster.advance(1)
    cluster.restart(0, lambda harness: setattr(harness, "hold_jobs", True))
    cluster.advance(2)
    assert cluster.nodes[1].node.state.is_recovering
    cluster.advance(5)
    agree(cluster, 1, 2)


def test_nodes_that_are_deleted_do_not_count_in_the_limit_of_credits() -> None:
    cluster = running()
    components = cluster.nodes[2].node.components
    assert components.bans.limit == 6
    state = cluster.nodes[2].node.state
    state.set_flags(0, state.nodes[0].flags | NodeFlag.DELETED, "the nodes file has changed")
    assert components.bans.limit == 4


def test_the_others_do_not_stop_for_a_node_that_cannot_work_on_its_databases() -> None:
    cluster = running()
    attach(cluster, 0, PERSISTENT, Control.DB_ATTACH_PERSISTENT)
    cluster.advance(1)
    leave(cluster, 0, 0.0)
    for other in (1, 2):
        cluster.cut(0, other)
    cluster.advance(1)
    cluster.nodes[0].hold_jobs = True
    before = recoveries(cluster, 1)
    for other in (1, 2):
        cluster.link(0, other)
    for _ in range(120):
        cluster.advance(0.1)
        assert not cluster.nodes[1].node.state.is_recovering
    assert recoveries(cluster, 1) == before


def test_two_members_that_lose_each_other_again_and_again_are_not_waited_for() -> None:
    cluster = running()
    for _ in range(2):
        cluster.cut(0, 1)
        cluster.advance(0.5)
        cluster.link(0, 1)
        cluster.advance(2)
        agree(cluster, 0, 1, 2)
    cluster.cut(0, 1)
    cluster.advance(1)
    agree(cluster, 0, 2)
    cluster.link(0, 1)
    cluster.advance(2)
    agree(cluster, 0, 1, 2)


def test_a_returning_node_that_the_majority_needed_is_an_ordinary_member_again() -> None:
    cluster = running()
    attach(cluster, 1, PERSISTENT, Control.DB_ATTACH_PERSISTENT)
    cluster.kill(0)
    cluster.advance(1)
    leader = cluster.nodes[2].node.state
    for _ in range(4):
        # The node is suspended, but the leader needs it for a majority.
        leader.newly_suspended.add(1)
        cluster.give(2, TimeElapsed())
        leader.request_recovery("node 1 stopped by itself")
        cluster.advance(2)
    agree(cluster, 1, 2)
    assert cluster.nodes[2].node.components.flap_damping.step_timeouts([0, 1, 2]).keys() == {0}, (
        "only node 0 joins"
    )
    cluster.restart(0)
    cluster.advance(3)
    assert waits(cluster, 1) == 0
    agree(cluster, 0, 1, 2)
