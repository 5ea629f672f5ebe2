# SPDX-License-Identifier: GPL-3.0-or-later
"""A leader fences only while it certainly leads, and relies only on fencing done since it began to lead."""

from __future__ import annotations

import pytest

from ctdbpy.core.inputs import Fenced, Paused, PeerState, PeerStateChanged
from ctdbpy.core.state import Quorum
from ctdbpy.wire.codecs import U32
from ctdbpy.wire.controls import Control
from tests.unit.core.clusters import Cluster
from tests.unit.core.fencing.test_fencing import lose, orders, running
from tests.unit.core.membership.election.test_locked_clusters import LockedCluster
from tests.unit.core.test_clusters import agree


class WithFenceCommand(Cluster):
    def __init__(self, count, **changes):
        super().__init__(count, has_fence_devices=True, **changes)


class LockedWithFenceCommand(LockedCluster, WithFenceCommand):
    """Nodes with a cluster lock and a fence command."""


@pytest.mark.parametrize("is_lock_taken", [True, False])
def test_after_a_pause_a_leader_by_lock_fences_only_if_it_still_gets_the_lock(is_lock_taken):
    cluster = LockedWithFenceCommand(Quorum.LOCK, 2)
    cluster.advance(10)
    cluster.is_one_led_by(1)
    if is_lock_taken:
        # The file system has given the lock to node 0, and has not told node 1 yet.
        cluster.holder = (0, 1)
    # Node 1 resumes. It sees the silence of node 0 before it learns of its own pause.
    lose(cluster, 0)
    cluster.advance(0.01)
    cluster.give(1, Paused(5.0))
    cluster.advance(1)
    assert orders(cluster, 1) == ([] if is_lock_taken else [0])


def test_a_node_that_another_leader_took_back_is_fenced_again():
    cluster = running(5)
    lose(cluster, 0)
    cluster.advance(1)
    cluster.give(4, Fenced(0, ""))
    cluster.advance(2)
    agree(cluster, 1, 2, 3, 4)

    # Node 4 is cut off, and so never sees that node 0 is back.
    for pnn in (1, 2, 3):
        cluster.cut(pnn, 4)
    for pnn in (1, 2, 3):
        cluster.give(pnn, PeerStateChanged(4, PeerState.QUIESCED, "it is suspended"))
    cluster.advance(3)
    cluster.dead.add(4)
    cluster.restart(0)
    cluster.dead.discard(4)
    cluster.advance(10)
    agree(cluster, 0, 1, 2, 3)

    # Node 0 is lost again, and only node 4 may lead.
    for pnn in range(4):
        cluster.ask(pnn, Control.SET_RECMASTERROLE, U32.pack(0))
    lose(cluster, 0)
    for pnn in (1, 2, 3):
        cluster.link(pnn, 4)
    cluster.advance(10)
    assert cluster.nodes[1].node.state.leader == 4
    assert orders(cluster, 4) == [0, 0]
