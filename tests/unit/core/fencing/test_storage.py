# SPDX-License-Identifier: GPL-3.0-or-later
"""The file system releases only lost nodes, and only with a quorum."""

from __future__ import annotations

from dataclasses import replace

import pytest

from ctdbpy.core.effects import DisconnectStorage, Fence, Log, LogLevel, ReleaseNode
from ctdbpy.core.inputs import (
    EventEnded,
    Fenced,
    HeartbeatsLate,
    LinkDown,
    Paused,
    PeerState,
    PeerStateChanged,
    StorageDisconnected,
    StoragePrepared,
)
from ctdbpy.core.state import Quorum
from ctdbpy.wire.tunables import Tunables
from tests.unit.core.clusters import Cluster
from tests.unit.core.fakes import of_kind
from tests.unit.core.fencing.test_fencing import lose
from tests.unit.core.test_clusters import agree


def running(**changes):
    """Node 2 leads. Each node's first probe has not answered yet."""
    cluster = Cluster(3, quorum=Quorum.MAJORITY, has_storage_driver=True, **changes)
    for pnn in range(3):
        cluster.give(pnn, StoragePrepared((f"10.9.0.{pnn}",)))
    cluster.advance(10)
    agree(cluster, 0, 1, 2)
    return cluster


def releases(cluster):
    return [each for node in cluster.nodes for each in of_kind(node.effects, ReleaseNode)]


@pytest.mark.parametrize("lost", [0, 2], ids=["member", "leader"])
def test_each_member_releases_a_lost_node_once_by_the_addresses_that_it_has_told(lost):
    cluster = running()
    lose(cluster, lost)
    cluster.advance(10)
    next(node for node in cluster.nodes if node.node.state.pnn != lost).node.state.request_recovery("a test")
    cluster.advance(10)
    found = sorted((each.is_leader, each.pnn, each.boot.addresses) for each in releases(cluster))
    assert found == [(is_leader, lost, (f"10.9.0.{lost}",)) for is_leader in (False, True)]


@pytest.mark.parametrize("sight", [PeerState.GONE, PeerState.QUIESCED])
def test_a_node_that_has_said_that_it_stopped_is_not_released(sight):
    cluster = running()
    lose(cluster, 0, sight)
    cluster.advance(10)
    agree(cluster, 1, 2)
    assert not releases(cluster)


def test_a_node_that_a_third_one_hears_is_not_released():
    cluster = running()
    cluster.cut(0, 2)
    cluster.advance(10)
    assert cluster.nodes[2].node.state.lmasters == (1, 2)
    assert not releases(cluster)


def test_a_minority_releases_no_node():
    cluster = running()
    lose(cluster, 0)
    lose(cluster, 1)
    cluster.advance(10)
    assert 1 not in [each.pnn for each in releases(cluster)]


def test_an_eviction_counts_as_fencing_although_heartbeats_arrive():
    cluster = running(has_fence_devices=True)
    lose(cluster, 0, PeerState.STALLED)
    cluster.advance(5)
    (fence,) = of_kind(cluster.nodes[2].effects, Fence)
    assert fence.boot.addresses == ("10.9.0.0",)
    cluster.give(2, Fenced(0, device="CephFS", keeps_running=True))
    cluster.advance(1)
    agree(cluster, 1, 2)


def disconnect(cluster, pnn):
    (wanted,) = of_kind(cluster.nodes[pnn].effects, DisconnectStorage)
    assert "startrelease" not in [each.name for each in cluster.nodes[pnn].events]
    cluster.give(pnn, StorageDisconnected(wanted.request_id))


@pytest.mark.parametrize("release", [ReleaseNode, Fence])
@pytest.mark.parametrize("hangs", [False, True])
def test_a_release_waits_for_the_grace_period_of_each_member_but_not_for_ever(release, hangs):
    cluster = running(scripts_first=True, has_fence_devices=release is Fence)
    cluster.nodes[1].hold_events = True
    lose(cluster, 0)
    cluster.advance(3)
    disconnect(cluster, 1)
    disconnect(cluster, 2)
    cluster.advance(1)
    (event,) = (each for each in cluster.nodes[1].events if each.name == "startrelease")
    assert not of_kind(cluster.nodes[2].effects, release)
    if hangs:
        cluster.advance(9)
    else:
        cluster.give(1, EventEnded(event.event_id, 0, ""))
    assert of_kind(cluster.nodes[2].effects, release)


def fail_evictions(cluster, seconds, level=0):
    """Each attempt of the leader to evict node 0 fails."""
    answered = len(of_kind(cluster.nodes[2].effects, Fence)) - 1
    for _ in range(seconds):
        if answered < (answered := len(of_kind(cluster.nodes[2].effects, Fence))):
            cluster.give(2, Fenced(0, "CephFS: no MDS", keeps_running=True, level=level))
        cluster.advance(1)


def test_after_a_nodes_own_devices_a_timeout_is_no_fence():
    cluster = running(has_fence_devices=True)
    cluster.give(2, StoragePrepared(("10.9.0.2",), timeout_s=30))
    lose(cluster, 0)
    cluster.advance(2)
    fail_evictions(cluster, 60, level=1)
    assert 0 in cluster.nodes[2].node.state.lmasters


def test_if_eviction_is_the_only_fence_and_fails_the_cluster_goes_on_after_the_file_systems_timeout():
    cluster = running(has_fence_devices=True)
    cluster.give(2, StoragePrepared(("10.9.0.2",), timeout_s=30))
    lose(cluster, 0)
    cluster.advance(2)
    fail_evictions(cluster, 25)
    assert 0 in cluster.nodes[2].node.state.lmasters
    fail_evictions(cluster, 8)
    agree(cluster, 1, 2)
    said = [each for each in of_kind(cluster.nodes[2].effects, Log) if "goes on without fencing" in each.text]
    assert [each.level for each in said] == [LogLevel.WARNING]


def test_a_watchdog_is_awaited_although_the_file_systems_timeout_has_passed():
    cluster = running(has_fence_devices=True, watchdog_ms=100_000)
    lose(cluster, 0)
    cluster.advance(2)
    fail_evictions(cluster, 90)
    assert 0 in cluster.nodes[2].node.state.lmasters
    fail_evictions(cluster, 30)
    agree(cluster, 1, 2)


def fall_quiet(cluster, pnn):
    """The guards of the others miss this node's heartbeats. Returns when they last heard it."""
    heard_s = cluster.nodes[2].now_s
    cluster.dead.add(pnn)
    cluster.advance(0.5)
    for other in {0, 1, 2} - {pnn}:
        cluster.give(other, HeartbeatsLate(pnn, 1, 0.5))
    return heard_s


def hear_again(cluster, pnn):
    for other in {0, 1, 2} - {pnn}:
        cluster.give(other, PeerStateChanged(pnn, PeerState.LIVE, "as before"))


def reset_links(cluster, pnn):
    for other in {0, 1, 2} - {pnn}:
        cluster.links -= {(pnn, other), (other, pnn)}
        cluster.give(other, LinkDown(pnn, "reset"))


@pytest.mark.parametrize("was_closed", [False, True], ids=["host reset", "container killed"])
def test_the_driver_learns_when_the_lost_boot_fell_silent_and_the_addresses_of_running_nodes(was_closed):
    cluster = running(has_fence_devices=True)
    if was_closed:
        reset_links(cluster, 0)
    heard_s = fall_quiet(cluster, 0)
    if not was_closed:
        reset_links(cluster, 0)
    cluster.advance(5)
    (fence,) = of_kind(cluster.nodes[2].effects, Fence)
    assert heard_s + 0.1 < fence.boot.silent_s < heard_s + 0.5
    assert fence.boot.other_addresses == ("10.9.0.1", "10.9.0.2")
    assert fence.boot.was_closed is was_closed


def test_a_silence_that_has_ended_spares_no_session_of_a_later_loss():
    cluster = running(has_fence_devices=True)
    fall_quiet(cluster, 0)
    hear_again(cluster, 0)
    cluster.dead.clear()
    cluster.advance(10)
    lose(cluster, 0, PeerState.STALLED)
    cluster.advance(5)
    (fence,) = of_kind(cluster.nodes[2].effects, Fence)
    assert fence.boot.silent_s is None


@pytest.mark.parametrize(
    ("before", "after", "is_released"),
    [("a", "b", True), ("a", "a", False), ("", "b", False), ("a", "", False)],
    ids=["reboot", "same boot", "upgrade", "downgrade"],
)
def test_the_earlier_boot_of_a_node_that_is_back_before_a_recovery_is_released(before, after, is_released):
    cluster = running(boot_id=before)
    heard_s = fall_quiet(cluster, 0)
    hear_again(cluster, 0)
    reset_links(cluster, 0)
    cluster.nodes[0].config = replace(cluster.nodes[0].config, boot_id=after)
    cluster.restart(0)
    cluster.advance(10)
    agree(cluster, 0, 1, 2)
    boots = [each.boot for each in releases(cluster)]
    assert len(boots) == (2 if is_released else 0)
    for boot in boots:
        assert boot.has_rebooted and boot.addresses == ("10.9.0.0",) and boot.silent_s < heard_s + 0.5
        assert not boot.was_closed


def test_a_new_boot_id_after_the_end_of_a_daemon_may_be_that_of_a_container():
    cluster = running(boot_id="a")
    cluster.kill(0)
    cluster.advance(5)
    cluster.nodes[0].config = replace(cluster.nodes[0].config, boot_id="b")
    cluster.restart(0)
    cluster.advance(10)
    assert [each.boot.was_closed for each in releases(cluster)] == [True, True]


@pytest.mark.parametrize("has_nfs", [False, True])
def test_a_node_releases_its_own_earlier_boot_once_and_with_nfs_after_the_grace_periods_begin(has_nfs):
    cluster = running(scripts_first=has_nfs)
    cluster.give(0, StoragePrepared(("10.9.0.0",), earlier_clients=(7, 9)))
    cluster.advance(1)
    assert len(releases(cluster)) == (0 if has_nfs else 1)
    cluster.advance(10)
    ((pnn, boot),) = [(each.pnn, each.boot) for each in releases(cluster)]
    assert (pnn, boot.addresses, boot.client_ids, boot.has_rebooted) == (0, ("10.9.0.0",), (7, 9), True)
    assert boot.other_addresses == ("10.9.0.1", "10.9.0.2")


def test_a_node_that_was_paused_during_a_reboot_leaves_the_earlier_boot_to_the_others():
    cluster = running(boot_id="a")
    cluster.give(1, Paused(0.4))
    fall_quiet(cluster, 0)
    hear_again(cluster, 0)
    reset_links(cluster, 0)
    cluster.nodes[0].config = replace(cluster.nodes[0].config, boot_id="b")
    cluster.restart(0)
    cluster.advance(10)
    assert [len(of_kind(node.effects, ReleaseNode)) for node in cluster.nodes] == [0, 0, 1]


@pytest.mark.parametrize("evicts", [True, False])
def test_nodes_that_an_eviction_would_hit_together_warn_of_it(evicts):
    cluster = running()

    def warnings():
        history = cluster.nodes[0].node.state.history
        return [each for each in history.warnings if "sees both at 10.9.0.1" in each.text]

    cluster.give(0, StoragePrepared(("10.9.0.1",), evicts=evicts))
    assert bool(warnings()) is evicts
    cluster.give(1, StoragePrepared(("10.9.0.7",), evicts=evicts))
    assert not warnings()


def test_the_scripts_of_the_leader_delay_a_release_no_longer_than_those_of_a_member():
    cluster = running(scripts_first=True, has_fence_devices=True)
    cluster.nodes[2].hold_events = True
    lose(cluster, 0)
    cluster.advance(3)
    disconnect(cluster, 1)
    disconnect(cluster, 2)
    cluster.advance(10)
    assert of_kind(cluster.nodes[2].effects, Fence)


def test_a_new_leader_knows_the_last_mounts_of_a_lost_node():
    cluster = running()
    for mounts in (("10.9.0.2:0/1",), ("10.9.0.2:0/2",), ()):
        cluster.give(2, StoragePrepared(("10.9.0.2",), mounts=mounts))
        cluster.advance(1)
    lose(cluster, 2)
    cluster.advance(10)
    assert {each.boot.mounts for each in releases(cluster)} == {("10.9.0.2:0/2",)}


@pytest.mark.parametrize("returns", [False, True])
def test_a_grace_period_begins_before_dlm_frees_the_locks_of_a_silent_host(returns):
    cluster = running(scripts_first=True)
    cluster.give(1, StoragePrepared(("2",), fences_after_s=3.0))
    cluster.give(1, HeartbeatsLate(0, 7, 0.5))
    cluster.advance(2)
    assert "startrelease" not in [each.name for each in cluster.nodes[1].events]
    if returns:
        cluster.give(1, PeerStateChanged(0, PeerState.LIVE, "its heartbeats arrive"))
    cluster.advance(2)
    assert ("startrelease" in [each.name for each in cluster.nodes[1].events]) != returns


def test_a_leader_that_cannot_have_a_node_fenced_gives_way_to_one_that_can():
    cluster = running(has_fence_devices=True)
    lose(cluster, 0)
    cluster.advance(5)
    (fence,) = of_kind(cluster.nodes[2].effects, Fence)
    assert fence.boot.lost_addresses == ("10.9.0.0",)
    cluster.give(2, Fenced(0, "DLM: dlm_controld does not run", needs_other_leader=True))
    cluster.advance(4)
    assert cluster.nodes[1].node.state.is_leader
    assert [each.pnn for each in of_kind(cluster.nodes[1].effects, Fence)] == [0]


def test_a_node_whose_heartbeats_are_only_late_is_not_released():
    cluster = running(tunables=Tunables(pause_tolerance=10))
    for pnn in (1, 2):
        cluster.give(pnn, HeartbeatsLate(0, 1, 0.5))
    cluster.advance(9)
    for pnn in (1, 2):
        cluster.give(pnn, PeerStateChanged(0, PeerState.LIVE, ""))
    cluster.advance(10)
    agree(cluster, 0, 1, 2)
    assert not releases(cluster)
