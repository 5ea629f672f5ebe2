# SPDX-License-Identifier: GPL-3.0-or-later
"""What the disk heartbeat means for a node: its own health, and the reasons for lost nodes."""

from __future__ import annotations

import pytest

from ctdbpy.core.fencing.shared_disk import DETECTION_MAX_S
from ctdbpy.core.inputs import DiskChanged, DiskPeerChanged, DiskPeerState, DiskState
from ctdbpy.wire.constants import NodeFlag
from tests.unit.core.clusters import Cluster
from tests.unit.core.fencing.test_fencing import lose, running
from tests.unit.core.test_quorum import logged


def unhealthy(cluster: Cluster) -> list[int]:
    return [pnn for pnn, each in enumerate(cluster.nodes) if each.node.state.own.flags & NodeFlag.UNHEALTHY]


def with_disk() -> Cluster:
    cluster = running()
    for pnn in range(3):
        cluster.give(pnn, DiskChanged(DiskState.WORKS))
    cluster.advance(20)
    assert not unhealthy(cluster)
    return cluster


def test_a_node_that_alone_has_lost_the_disk_gives_up_its_addresses() -> None:
    cluster = with_disk()
    cluster.give(1, DiskChanged(DiskState.SLOW, "the disk does not answer"))
    cluster.advance(20)
    assert not unhealthy(cluster), "40 s of 60 s are no loss"
    cluster.give(1, DiskChanged(DiskState.LOST, "the disk does not answer"))
    cluster.advance(2)
    assert unhealthy(cluster) == [1]
    assert logged(cluster, 1, "its addresses go to other nodes")
    cluster.give(1, DiskChanged(DiskState.WORKS))
    cluster.advance(2)
    assert not unhealthy(cluster)


def test_if_all_have_lost_the_disk_none_gives_up() -> None:
    cluster = with_disk()
    for state in (DiskState.SLOW, DiskState.LOST):
        for pnn in range(3):
            cluster.give(pnn, DiskChanged(state, "the disk does not answer"))
        cluster.advance(20)
    assert not unhealthy(cluster)
    assert logged(cluster, 1, "no other node reaches it, so all keep serving")
    # One has it again: now the others cannot serve as well as that one.
    cluster.give(2, DiskChanged(DiskState.WORKS))
    cluster.advance(2)
    assert unhealthy(cluster) == [0, 1]


@pytest.mark.parametrize(
    ("sight", "words"),
    [
        (DiskPeerState.QUIESCED, "its network is cut: it still writes to the shared disk, and has given up"),
        (DiskPeerState.GONE, "its daemon has ended"),
        (DiskPeerState.SILENT, "it is off or hangs"),
    ],
)
def test_a_lost_node_is_dead_or_cut_off(sight: DiskPeerState, words: str) -> None:
    cluster = with_disk()
    cluster.give(1, DiskPeerChanged(0, DiskPeerState.ALIVE))
    lose(cluster, 0)
    cluster.give(1, DiskPeerChanged(0, sight))
    cluster.advance(1)
    reason = cluster.nodes[1].node.state.history.flag_reasons(0)[NodeFlag.DISCONNECTED]
    assert reason.text.startswith(words)


def test_a_node_that_still_writes_after_its_loss_is_cut_off() -> None:
    cluster = with_disk()
    cluster.give(1, DiskPeerChanged(0, DiskPeerState.ALIVE))
    cluster.advance(10)
    lose(cluster, 0)
    cluster.advance(1)
    standing = cluster.nodes[1].node.state.history.flag_reasons(0)
    assert "disk" not in standing[NodeFlag.DISCONNECTED].text, "what it wrote may be older than its loss"
    cluster.advance(DETECTION_MAX_S)
    assert "it still writes to the shared disk" in standing[NodeFlag.DISCONNECTED].text


def test_the_reason_for_a_lost_node_does_not_wait_for_another_timer() -> None:
    cluster = with_disk()
    cluster.give(1, DiskPeerChanged(0, DiskPeerState.ALIVE))
    cluster.advance(10.123)
    lose(cluster, 0)
    node = cluster.nodes[1]
    due_s = node.node.state.liveness.link_broken_since_s[0] + DETECTION_MAX_S
    cluster.advance(due_s - node.now_s + 0.001)
    assert logged(cluster, 1, "it still writes to the shared disk")
