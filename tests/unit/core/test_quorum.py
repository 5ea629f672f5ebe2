# SPDX-License-Identifier: GPL-3.0-or-later
"""If a cluster is cut into parts, only one of them serves, and only after the others have stopped."""

from __future__ import annotations

import pytest

from ctdbpy.core.effects import Log, LogLevel, UpdateGuard
from ctdbpy.core.inputs import (
    LeaseHeld,
    LeaseLost,
    LinkUp,
    MessageArrived,
    Paused,
    PeerState,
    PeerStateChanged,
    ShutdownRequested,
)
from ctdbpy.core.state import NOBODY, Quorum
from ctdbpy.wire.codecs import U32
from ctdbpy.wire.constants import NodeFlag, RecoveryMode, RunState
from ctdbpy.wire.controls import Control
from ctdbpy.wire.records import RecordHeader
from ctdbpy.wire.srvids import SRVID_LEADER
from tests.unit.core.clusters import Cluster
from tests.unit.core.fakes import Harness, of_kind, several_nodes
from tests.unit.core.membership.election.test_locked_clusters import LockedCluster
from tests.unit.core.test_clusters import VOLATILE, agree, attach, stored


def running(count: int = 3, quorum: Quorum = Quorum.MAJORITY) -> Cluster:
    """A stable cluster with a database. The highest pnn leads."""
    cluster = LockedCluster(quorum, count) if quorum is Quorum.LOCK else Cluster(count, quorum=quorum)
    cluster.advance(10)
    attach(cluster, 0, VOLATILE, Control.DB_ATTACH)
    cluster.advance(5)
    agree(cluster, *range(count))
    assert cluster.nodes[0].node.state.leader == count - 1
    return cluster


def is_suspended(cluster: Cluster, pnn: int) -> bool:
    state = cluster.nodes[pnn].node.state
    assert bool(state.lease.suspended) == (state.recmode is RecoveryMode.ACTIVE)
    return bool(state.lease.suspended) and all(each.is_frozen for each in state.databases.values())


def logged(cluster: Cluster, pnn: int, words: str) -> bool:
    return any(words in line.text for line in of_kind(cluster.nodes[pnn].effects, Log))


def heard_nobody(cluster: Cluster, pnn: int, leader: int) -> None:
    """A node learns that its leader does not lead any more."""
    cluster.give(pnn, MessageArrived(leader, SRVID_LEADER, U32.pack(NOBODY)))


def test_a_minority_is_suspended_and_comes_back() -> None:
    cluster = running()
    cluster.cut(0, 1)
    cluster.cut(0, 2)
    cluster.advance(3)
    agree(cluster, 1, 2)
    assert is_suspended(cluster, 0)
    assert logged(cluster, 0, "suspended until the next recovery")
    cluster.link(0, 1)
    cluster.link(0, 2)
    cluster.advance(5)
    agree(cluster, 0, 1, 2)
    assert logged(cluster, 0, "resumed service")


def test_a_node_that_is_cut_off_at_the_end_of_its_first_recovery_does_not_trust_its_copies() -> None:
    cluster = running()
    state = cluster.nodes[0].node.state
    # As it is in normal mode, until the event `on_recovered` has ended.
    state.runstate = RunState.FIRST_RECOVERY
    assert state.membership.trusted_generations == {state.generation}
    cluster.cut(0, 1)
    cluster.cut(0, 2)
    cluster.advance(3)
    agree(cluster, 1, 2)
    assert not state.membership.trusted_generations, "as the next leader, it would drop the others' copies"


def test_a_leader_in_the_minority_is_replaced() -> None:
    cluster = running()
    cluster.cut(2, 0)
    cluster.cut(2, 1)
    cluster.advance(3)
    agree(cluster, 0, 1)
    assert is_suspended(cluster, 2)
    assert cluster.nodes[2].node.state.leader == NOBODY
    cluster.link(2, 0)
    cluster.link(2, 1)
    cluster.advance(5)
    agree(cluster, 0, 1, 2)


def test_without_a_majority_no_node_serves_and_nothing_is_lost() -> None:
    cluster = running()
    for pair in ((0, 1), (0, 2), (1, 2)):
        cluster.cut(*pair)
    cluster.advance(10)
    assert all(is_suspended(cluster, pnn) for pnn in range(3))
    for pair in ((0, 1), (0, 2), (1, 2)):
        cluster.link(*pair)
    cluster.advance(10)
    agree(cluster, 0, 1, 2)


def test_a_node_that_cannot_reach_the_leader_stays_out_and_does_not_disturb_the_others() -> None:
    cluster = running()
    cluster.cut(0, 2)
    cluster.advance(10)
    agree(cluster, 1, 2)
    generation = cluster.nodes[1].node.state.generation
    assert is_suspended(cluster, 0)
    cluster.advance(30)
    assert cluster.nodes[1].node.state.generation == generation
    cluster.link(0, 2)
    cluster.advance(5)
    agree(cluster, 0, 1, 2)


def test_if_two_members_cannot_reach_each_other_one_is_banned_until_they_can() -> None:
    cluster = running(4)
    cluster.cut(0, 1)
    cluster.advance(5)
    agree(cluster, 0, 2, 3)
    assert cluster.nodes[1].node.state.own.flags & NodeFlag.BANNED
    assert logged(
        cluster, 3, "node 1 is banned for 300 s: it and node 0 have not reached each other for 1.1 s"
    )
    cluster.link(0, 1)
    cluster.advance(5)
    agree(cluster, 0, 1, 2, 3)


def test_a_link_that_returns_soon_causes_no_ban() -> None:
    cluster = running(4)
    cluster.cut(0, 1)
    cluster.advance(1)
    cluster.link(0, 1)
    cluster.advance(5)
    agree(cluster, 0, 1, 2, 3)
    assert not logged(cluster, 3, "banned")


def test_members_wait_until_a_node_that_is_left_out_has_stopped() -> None:
    cluster = running()
    before = cluster.nodes[2].node.state.generation
    cluster.cut(0, 2)
    # Node 0 still has its link to node 1, so it may have leases of both for half a second.
    cluster.advance(0.4)
    assert cluster.nodes[2].node.state.generation == before
    cluster.advance(1.4)
    agree(cluster, 1, 2)


def stop_slowly(cluster: Cluster, pnn: int) -> int:
    """Stop a node before its databases freeze. Returns the generation before."""
    cluster.nodes[pnn].hold_jobs = True
    before = cluster.nodes[2].node.state.generation
    assert cluster.ask(pnn, Control.STOP_NODE)[0] == 0
    cluster.advance(0.4)
    assert not all(each.is_frozen for each in cluster.nodes[pnn].node.state.databases.values())
    assert cluster.nodes[2].node.state.generation == before
    return before


def test_members_wait_until_a_stopped_node_has_frozen_its_databases() -> None:
    cluster = running()
    before = stop_slowly(cluster, 0)
    cluster.release(0)
    cluster.advance(0.05)
    assert cluster.nodes[2].node.state.generation != before
    agree(cluster, 1, 2)


def test_members_wait_only_briefly_for_a_stopped_node_that_does_not_freeze() -> None:
    cluster = running()
    stop_slowly(cluster, 0)
    cluster.advance(1)
    agree(cluster, 1, 2)


def test_a_link_that_returns_soon_causes_only_a_short_interruption() -> None:
    cluster = running()
    db_id = next(iter(cluster.nodes[0].node.state.databases))
    cluster.nodes[0].records.databases[db_id].records[b"k"] = RecordHeader(9, 0, 0, 0).pack() + b"only here"
    cluster.cut(0, 2)
    cluster.advance(0.5)
    cluster.link(0, 2)
    cluster.advance(0.1)
    agree(cluster, 0, 1, 2)
    for pnn in range(3):
        assert stored(cluster, pnn, VOLATILE)[b"k"].endswith(b"only here")


@pytest.mark.parametrize("sight", [PeerState.GONE, PeerState.STALLED])
def test_members_do_not_wait_for_a_node_that_has_certainly_stopped(sight: PeerState) -> None:
    cluster = running()
    before = cluster.nodes[2].node.state.generation
    cluster.cut(0, 2)
    for pnn in (1, 2):
        cluster.give(pnn, PeerStateChanged(0, sight, "a test"))
    cluster.advance(0.1)
    assert cluster.nodes[2].node.state.generation != before


def test_a_killed_leader_is_replaced_at_once() -> None:
    cluster = running()
    cluster.kill(2)
    cluster.advance(0.1)
    agree(cluster, 0, 1)


def test_with_a_lock_a_node_that_loses_the_leader_is_suspended() -> None:
    cluster = running(2, Quorum.LOCK)
    cluster.cut(0, 1)
    cluster.advance(0.1)
    assert is_suspended(cluster, 0)


def test_with_a_lock_a_node_without_a_leader_serves_while_all_linked_nodes_confirm() -> None:
    cluster = running(3, Quorum.LOCK)
    assert of_kind(cluster.nodes[0].effects, UpdateGuard)[-1].leader == 2
    heard_nobody(cluster, 0, 2)
    told = of_kind(cluster.nodes[0].effects, UpdateGuard)
    assert (2, NOBODY) in [(each.needed, each.leader) for each in told]
    cluster.advance(5)
    agree(cluster, 0, 1, 2)


def test_with_a_lock_a_node_is_suspended_if_an_unreachable_node_may_lead_next() -> None:
    cluster = running(3, Quorum.LOCK)
    cluster.cut(0, 1)
    assert not cluster.nodes[0].node.state.lease.suspended
    heard_nobody(cluster, 0, 2)
    assert logged(cluster, 0, "no node leads, and node 1, which cannot be reached, may lead next")


def test_a_leader_that_shuts_down_does_not_warn_that_it_is_suspended() -> None:
    cluster = running(3, Quorum.LOCK)
    cluster.cut(2, 1)
    cluster.nodes[2].effects.clear()
    cluster.give(2, ShutdownRequested("signal SIGTERM"))
    lines = of_kind(cluster.nodes[2].effects, Log)
    assert [line.level for line in lines if "suspended until" in line.text] == [LogLevel.INFO]


def test_without_quorum_both_sides_continue_as_with_upstream() -> None:
    cluster = running(2, Quorum.NONE)
    cluster.cut(0, 1)
    cluster.advance(5)
    agree(cluster, 0)
    agree(cluster, 1)


def test_a_long_pause_is_followed_by_a_recovery_and_a_short_one_is_not() -> None:
    cluster = running()
    generation = cluster.nodes[0].node.state.generation
    cluster.give(0, Paused(0.3))
    cluster.advance(5)
    assert cluster.nodes[0].node.state.generation == generation
    cluster.give(0, Paused(5.0))
    cluster.advance(0.1)
    agree(cluster, 0, 1, 2)
    assert cluster.nodes[0].node.state.generation != generation
    assert logged(cluster, 0, "this host was paused for 5.00 s")


def test_the_guard_is_told_what_the_node_needs() -> None:
    harness = Harness(several_nodes(5, quorum=Quorum.MAJORITY))
    (told,) = of_kind(harness.effects, UpdateGuard)
    assert (told.needed, told.leader, told.linked, told.quiesced) == (2, NOBODY, (), False)
    (told,) = of_kind(harness.give(LinkUp(3)), UpdateGuard)
    assert told.linked == (3,)
    assert not harness.node.state.can_lead()
    harness.give(LeaseHeld())
    assert harness.node.state.can_lead()
    harness.give(LeaseLost("a test"))
    assert not harness.node.state.can_lead()


def test_a_lease_that_ends_with_the_first_recovery_leads_to_another_one() -> None:
    """Else the engine would hold calls back for ever: it waits for a recovery that ends with a lease."""
    harness = Harness(several_nodes(3, quorum=Quorum.MAJORITY))
    state = harness.node.state
    state.runstate = RunState.FIRST_RECOVERY
    state.set_recmode(RecoveryMode.NORMAL, "a test")
    harness.node.components.lease.on_recovered()
    harness.give(LeaseLost(""))
    assert state.is_recovering


def test_a_pause_is_the_reason_for_a_suspension_even_if_the_daemon_wakes_before_its_guard() -> None:
    harness = running().nodes[1]
    for happened in (LeaseLost(""), Paused(2.0), LeaseLost("no node confirms")):
        harness.give(happened)
    state = harness.node.state
    assert state.lease.suspended.text == state.recovery_reason == "this host was paused for 2.00 s"


@pytest.mark.parametrize(
    ("first", "line"),
    [("", "databases are frozen: this host was paused for 2.00 s"), ("silence", "this host was paused for")],
)
def test_a_pause_is_logged_even_if_the_guard_reports_it_after_the_suspension(first: str, line: str) -> None:
    cluster = running()
    cluster.nodes[1].give(LeaseLost(first))
    cluster.nodes[1].advance(0.1)
    assert logged(cluster, 1, "suspended until the next recovery")
    cluster.nodes[1].give(Paused(2.0))
    assert logged(cluster, 1, line)


def test_a_node_seen_silent_is_disconnected_until_its_link_is_back() -> None:
    cluster = running()
    cluster.give(0, PeerStateChanged(1, PeerState.SILENT, "no heartbeat for 0.51 s"))
    assert cluster.nodes[0].node.state.nodes[1].flags & NodeFlag.DISCONNECTED
    assert logged(cluster, 0, "node 1 is silent: no heartbeat for 0.51 s")
    cluster.link(0, 1)
    cluster.advance(5)
    agree(cluster, 0, 1, 2)


def test_the_node_that_served_without_a_break_has_the_current_copies_even_with_wrong_clocks() -> None:
    cluster = running(2, Quorum.LOCK)
    db_id = next(iter(cluster.nodes[0].node.state.databases))
    leader = cluster.nodes[1]
    leader.records.databases[db_id].records[b"k"] = RecordHeader(5, 1, 0, 0).pack() + b"served"
    cluster.cut(0, 1)
    cluster.advance(2)
    agree(cluster, 1)
    gone = cluster.nodes[0]
    # As if the node had begun its last generation with a clock that runs ahead.
    state, ahead = gone.node.state, leader.node.state.generation + 5000
    state.set_map(ahead, state.lmasters)
    for database in state.databases.values():
        state.set_db_generation(database, ahead)
    gone.records.databases[db_id].records[b"k"] = RecordHeader(99, 0, 0, 0).pack() + b"stale"
    cluster.link(0, 1)
    cluster.advance(3)
    agree(cluster, 0, 1)
    assert logged(cluster, 1, "node 0 has stale copies")
    for pnn in range(2):
        assert stored(cluster, pnn, VOLATILE)[b"k"].endswith(b"served")


def test_a_leader_that_is_in_no_map_keeps_its_lease() -> None:
    cluster = Cluster(3, quorum=Quorum.MAJORITY)
    cluster.advance(10)
    assert cluster.ask(2, Control.SET_LMASTERROLE, U32.pack(0))[0] == 0
    cluster.advance(5)
    assert cluster.nodes[1].node.state.lmasters == (0, 1)
    # A node that has just started does not know that the leader may not be in the map.
    cluster.restart(0)
    cluster.advance(10)
    assert cluster.nodes[0].node.state.lmasters == (0, 1)
    assert cluster.nodes[0].node.state.leader == 2
    (*_, told) = of_kind(cluster.nodes[0].effects, UpdateGuard)
    assert told.linked == (1, 2)


def test_a_stale_copy_does_not_count_although_the_members_have_not_attached_its_database():
    """A program may attach it, and change records, while the recovery begins."""
    cluster = running()
    stored(cluster, 0, VOLATILE)[b"k"] = RecordHeader(99, 0, 0, 0).pack() + b"stale"
    for pnn in (1, 2):
        cluster.kill(pnn)
    cluster.advance(2)
    cluster.dead.add(0)
    for pnn in (1, 2):
        cluster.restart(pnn)
    cluster.advance(20)
    agree(cluster, 1, 2)
    cluster.dead.clear()
    for pnn in (1, 2):
        cluster.link(0, pnn)
    cluster.advance(10)
    agree(cluster, 0, 1, 2)
    assert [stored(cluster, pnn, VOLATILE) for pnn in range(3)] == [{}] * 3
