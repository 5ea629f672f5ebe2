# SPDX-License-Identifier: GPL-3.0-or-later
"""The file system releases only lost nodes, and only with a quorum."""

from __future__ import annotations

import pytest

from ctdbpy.core.effects import DisconnectStorage, Fence, ReleaseNode
from ctdbpy.core.inputs import (
    EventEnded,
    Fenced,
    PeerState,
    StorageDisconnected,
    StoragePrepared,
)
from ctdbpy.core.state import Quorum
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
    found = sorted((each.is_leader, each.pnn, each.storage_addresses) for each in releases(cluster))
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
    assert fence.storage_addresses == ("10.9.0.0",)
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
