# SPDX-License-Identifier: GPL-3.0-or-later
"""A fault or an attach between two steps of a recovery leaves nothing wrong behind."""

from __future__ import annotations

from ctdbpy.core.quorum import Quorum
from ctdbpy.wire.codecs import U32
from ctdbpy.wire.constants import RecoveryMode
from ctdbpy.wire.controls import Control
from tests.unit.core.delays import DelayingCluster
from tests.unit.core.membership.election import test_locked_clusters as locked
from tests.unit.core.recovery.test_inactive_copies import change
from tests.unit.core.test_clusters import VOLATILE, agree, attach, stored


def test_the_leader_survives_the_loss_of_a_node_that_has_just_agreed():
    cluster = DelayingCluster(3, quorum=Quorum.MAJORITY)
    cluster.delay(2, 1, Control.AGREE)
    cluster.advance_until_delayed()
    assert cluster.nodes[0].agreement, "node 0 has answered, and the leader waits for node 1"
    cluster.kill(0)
    cluster.end_delay()
    cluster.advance(5)
    agree(cluster, 1, 2)


def test_a_database_that_is_attached_in_the_last_step_of_a_recovery_is_served_on_all_nodes():
    cluster = locked.running(Quorum.MAJORITY)
    # Node 0 waits for its check of the cluster lock before it leaves recovery mode.
    cluster.hanging = {0}
    cluster.ask(2, Control.SET_RECMODE, U32.pack(RecoveryMode.ACTIVE))
    assert locked.serving(cluster) == {1, 2}
    attach(cluster, 1, VOLATILE, Control.DB_ATTACH)
    cluster.advance(5)
    agree(cluster, 0, 1, 2)


def test_a_node_that_was_cut_off_in_its_first_recovery_keeps_later_changes_when_it_leads():
    cluster = DelayingCluster(3, quorum=Quorum.MAJORITY)
    cluster.advance(10)
    attach(cluster, 1, VOLATILE, Control.DB_ATTACH)
    change(cluster, 1, b"k", b"old")
    cluster.kill(0)
    cluster.advance(5)

    cluster.delay(2, 0, Control.END_RECOVERY)
    cluster.restart(0)
    cluster.advance_until_delayed()
    assert stored(cluster, 0, VOLATILE)[b"k"].endswith(b"old")
    cluster.cut(0, 1)
    cluster.cut(0, 2)
    cluster.end_delay()
    cluster.advance(5)
    agree(cluster, 1, 2)
    change(cluster, 1, b"k", b"new", rsn=20)

    assert cluster.ask(1, Control.SET_RECMASTERROLE, U32.pack(0))[0] == 0
    cluster.kill(2)
    cluster.link(0, 1)
    cluster.advance(10)
    agree(cluster, 0, 1)
    assert [stored(cluster, pnn, VOLATILE)[b"k"][-3:] for pnn in (0, 1)] == [b"new", b"new"]
