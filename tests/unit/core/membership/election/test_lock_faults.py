# SPDX-License-Identifier: GPL-3.0-or-later
"""A cluster lock that is slow, hangs or lies on a local disk causes no split brain or needless outage."""

from __future__ import annotations

import pytest

from ctdbpy.core.effects import AcquireLock, LogLevel, UpdateGuard
from ctdbpy.core.inputs import (
    LockAnswered,
    LockOutcome,
    LockStalled,
    NodesFileEntry,
    Paused,
    PublicAddressEntry,
)
from ctdbpy.core.quorum import Quorum
from ctdbpy.wire.codecs import U32
from ctdbpy.wire.constants import UNKNOWN_PNN, RecoveryMode
from ctdbpy.wire.controls import Control
from tests.unit.core.fakes import of_kind
from tests.unit.core.fencing.test_fencing import verdict
from tests.unit.core.membership.election.test_locked_clusters import (
    LockedCluster,
    agreed,
    left_out,
    running,
    serving,
)

DISK = "ext4 '/dev/sda1', mounted at '/'"


def troubles(cluster, pnn):
    return " ".join(each.text for each in cluster.nodes[pnn].node.state.history.warnings)


def generation(cluster, pnn=0):
    return cluster.nodes[pnn].node.state.generation


def stall(cluster, is_stalled=True):
    pnn, attempt = cluster.holder
    cluster.hanging = set(range(len(cluster.nodes))) if is_stalled else set()
    cluster.give(pnn, LockStalled(attempt, is_stalled))


def test_a_node_that_boots_without_link_and_file_system_does_not_serve_until_it_has_both():
    cluster = running(Quorum.LOCK, 2)
    cluster.kill(0)
    cluster.others, cluster.disks = {0: "own"}, {0: DISK}
    cluster.dead.add(1)
    cluster.restart(0)
    cluster.dead.clear()
    for _ in range(100):
        cluster.advance(0.2)
        assert serving(cluster) == {1}
        assert 0 not in cluster.leaders()
    assert "mount the cluster file system" in troubles(cluster, 0)
    cluster.link(0, 1)
    for _ in range(100):
        cluster.advance(0.05)
        assert 0 not in serving(cluster)
    assert (left_out(cluster), serving(cluster), cluster.leaders()) == ({0}, {1}, {1})
    cluster.others, cluster.disks = {}, {}
    cluster.advance(15)
    cluster.is_one_led_by(1)
    assert not troubles(cluster, 0)


def test_the_node_that_served_last_does_not_lead_alone_with_a_lock_on_its_own_disk():
    cluster = running(Quorum.LOCK, 2)
    cluster.kill(1)
    cluster.advance(15)
    assert serving(cluster) == {0}
    cluster.kill(0)
    cluster.others, cluster.disks = {0: "own"}, {0: DISK}
    cluster.restart(0)
    for _ in range(100):
        cluster.advance(0.2)
        assert 0 not in cluster.leaders()


@pytest.mark.release
def test_linked_nodes_that_all_lack_the_file_system_serve_when_one_has_it():
    cluster = LockedCluster(Quorum.LOCK, 2, {0: DISK, 1: DISK})
    cluster.others = {0: "a", 1: "b"}
    for _ in range(100):
        cluster.advance(0.2)
        assert not serving(cluster)
    assert "mount the cluster file system" in troubles(cluster, 1)
    del cluster.others[0], cluster.disks[0]
    cluster.advance(15)
    assert (left_out(cluster), serving(cluster)) == ({1}, {0})


@pytest.mark.parametrize("dies", [0, 1])
def test_nodes_on_one_host_show_each_other_that_their_disk_is_shared(dies):
    cluster = LockedCluster(Quorum.LOCK, 2, {0: DISK, 1: DISK})
    cluster.advance(10)
    cluster.is_one_led_by(1)
    cluster.kill(dies)
    cluster.advance(10)
    cluster.is_one_led_by(1 - dies)
    assert not troubles(cluster, 1 - dies)


@pytest.mark.parametrize("quorum", [Quorum.LOCK, Quorum.MAJORITY])
def test_a_node_whose_first_check_is_slow_does_not_count_against_the_leaders_disk(quorum):
    cluster = LockedCluster(quorum, 2, {0: DISK, 1: DISK})
    cluster.kill(0)
    cluster.hanging = {0}
    cluster.restart(0)
    cluster.advance(2)
    cluster.hanging.clear()
    cluster.advance(20)
    cluster.is_one_led_by(1)
    assert not cluster.logged(LogLevel.ERROR, "may not lead")


def test_a_node_whose_first_check_was_slow_takes_over_from_a_leader_that_loses_power():
    cluster = LockedCluster(Quorum.LOCK, 2)
    cluster.advance(10)
    cluster.kill(0)
    cluster.hanging = {0}
    cluster.restart(0)
    cluster.advance(0.05)
    cluster.hanging.clear()
    for check in of_kind(cluster.nodes[0].effects, AcquireLock):
        cluster.give(0, LockAnswered(check.attempt, LockOutcome.CONTENDED))
    cluster.advance(9)
    cluster.is_one_led_by(1)
    # The next check finds the lock free before the leader counts as dead.
    cluster.dead.add(1)
    cluster.holder = None
    cluster.advance(2)
    cluster.cut(0, 1)
    cluster.advance(5)
    cluster.is_one_led_by(0)


class RationedCluster(LockedCluster):
    """Fails if the nodes ask for the lock without end. No time would pass then."""

    def _answer(self, own, attempt, only_look):
        assert self.asked < 200
        return super()._answer(own, attempt, only_look)


@pytest.mark.parametrize("count", [2, 3])
def test_a_lock_program_that_fails_on_all_nodes_is_reported_and_tried_at_intervals(count):
    cluster = RationedCluster(Quorum.LOCK, count, cluster_lock="!/usr/bin/helper")
    cluster.broken = set(range(count))
    cluster.advance(20)
    assert all("cannot take cluster lock" in troubles(cluster, pnn) for pnn in range(count))
    cluster.broken.clear()
    cluster.advance(5)
    (leader,) = cluster.leaders()
    cluster.is_one_led_by(leader)
    assert not any(troubles(cluster, pnn) for pnn in range(count))


def test_a_leader_that_reaches_neither_nodes_nor_clients_leaves_the_lock_to_the_other():
    cluster = LockedCluster(
        Quorum.LOCK, 2, public_addresses=(PublicAddressEntry("192.0.2.1", 24, ("eth1",)),)
    )
    cluster.advance(10)
    cluster.nodes[1].host.links["eth1"] = False
    cluster.give(1, cluster.nodes[1].host.seen())
    cluster.advance(5)
    assert cluster.leaders() == {1}, "it still serves the other node"
    cluster.cut(0, 1)
    cluster.advance(2)
    assert (serving(cluster), cluster.holder[0]) == ({0}, 0)


def test_a_lock_that_takes_a_minute_is_taken():
    cluster = LockedCluster(Quorum.LOCK, 2)
    cluster.hanging = {0, 1}
    cluster.advance(60)
    assert "is slow or hangs" in troubles(cluster, 1)
    first = next(each for each in of_kind(cluster.nodes[1].effects, AcquireLock) if not each.probe_only)
    cluster.holder = (1, first.attempt)
    cluster.give(1, LockAnswered(first.attempt, LockOutcome.HELD))
    cluster.advance(10)
    cluster.is_one_led_by(1)


@pytest.mark.release
def test_a_majority_replaces_its_leader_while_the_lock_hangs():
    cluster = running(Quorum.MAJORITY)
    cluster.hanging = {0, 1}
    cluster.kill(2)
    cluster.advance(1)
    assert serving(cluster) == {0, 1}
    before = generation(cluster)
    cluster.advance(300)
    (leader,) = cluster.leaders()
    assert (serving(cluster), generation(cluster)) == ({0, 1}, before)
    assert "cluster lock" in troubles(cluster, leader)
    assert not cluster.logged(LogLevel.ERROR, "lock")


def test_a_majority_keeps_its_leader_when_the_lock_hangs_and_is_lost():
    cluster = running(Quorum.MAJORITY)
    before = generation(cluster)
    stall(cluster)
    assert "is slow or hangs" in troubles(cluster, 2)
    cluster.advance(120)
    cluster.lose("its file system has not answered")
    cluster.hanging.clear()
    cluster.advance(20)
    cluster.is_one_led_by(2)
    assert (generation(cluster), troubles(cluster, 2)) == (before, "")


def test_a_majority_keeps_a_lock_that_hangs_while_a_node_is_absent():
    cluster = running(Quorum.MAJORITY)
    holder = cluster.holder
    stall(cluster)
    cluster.cut(0, 1)
    cluster.cut(0, 2)
    cluster.advance(10)
    assert (serving(cluster), cluster.holder) == ({1, 2}, holder)


def test_a_majority_ends_a_recovery_although_the_lock_is_free():
    cluster = agreed()
    cluster.advance(5)
    (leader,) = cluster.leaders()
    # The leader's last attempt was a moment ago. The former holder was fenced, so a recovery follows at once.
    cluster.holder = None
    cluster.ask(leader, Control.SET_RECMODE, U32.pack(RecoveryMode.ACTIVE))
    cluster.advance(0.01)
    assert serving(cluster) == {0, 1, 2}
    cluster.advance(1)
    cluster.is_one_led_by(leader)


def test_a_leader_whose_lock_hangs_goes_on_while_all_nodes_confirm_it():
    cluster = running(Quorum.LOCK, 2)
    before = generation(cluster)
    stall(cluster)
    assert of_kind(cluster.nodes[1].effects, UpdateGuard)[-1].needed == 1
    cluster.advance(60)
    stall(cluster, is_stalled=False)
    cluster.advance(1)
    cluster.is_one_led_by(1)
    assert (generation(cluster), troubles(cluster, 1)) == (before, "")
    assert of_kind(cluster.nodes[1].effects, UpdateGuard)[-1].needed == 0


def test_a_leader_whose_lock_hangs_stops_when_it_loses_a_node_that_may_take_it():
    cluster = running(Quorum.LOCK, 2)
    stall(cluster)
    # The file system has evicted the leader, and answers the other node again.
    cluster.holder, cluster.hanging = None, {1}
    cluster.cut(0, 1)
    for _ in range(100):
        assert 1 not in serving(cluster)
        cluster.advance(0.05)
    assert serving(cluster) == {0}


def test_a_leader_whose_lock_hangs_does_not_count_on_a_node_to_stay_down():
    cluster = running(Quorum.LOCK, 2)
    cluster.kill(0)
    cluster.advance(2)
    stall(cluster)
    cluster.advance(1)
    assert not serving(cluster)


def test_a_leader_that_was_paused_does_not_trust_its_lock():
    cluster = running(Quorum.LOCK, 2)
    cluster.holder = None
    cluster.cut(0, 1)
    cluster.give(1, Paused(60.0))
    cluster.advance(5)
    assert serving(cluster) == {0}


def test_a_remote_node_with_another_lock_does_not_serve_for_a_moment():
    nodes = [
        NodesFileEntry(pnn, f"10.0.0.{pnn + 1}", site=at, is_remote=at == "b") for pnn, at in enumerate("aab")
    ]
    cluster = LockedCluster(Quorum.LOCK, nodes=tuple(nodes))
    cluster.advance(10)
    assert serving(cluster) == {0, 1, 2}
    for pnn in (0, 1):
        cluster.cut(pnn, 2)
    cluster.advance(5)
    cluster.others = {2: "other"}
    for pnn in (0, 1):
        cluster.link(pnn, 2)
    for _ in range(200):
        cluster.advance(0.05)
        assert 2 not in serving(cluster)
    assert left_out(cluster) == {2}
    cluster.others.clear()
    cluster.advance(30)
    assert serving(cluster) == {0, 1, 2}


def test_a_node_that_waits_for_the_lock_of_a_lost_leader_says_so():
    cluster = LockedCluster(Quorum.LOCK, 2)
    cluster.advance(10)
    cluster.cut(0, 1)
    cluster.advance(5)
    assert cluster.ask(0, Control.GET_LEADER)[1] == U32.pack(UNKNOWN_PNN)
    first = verdict(cluster, 0).findings[0]
    assert "whether node 1 does: a node that cannot be reached holds the cluster lock" in first.text
    assert first.repair.startswith("repair the private network")
