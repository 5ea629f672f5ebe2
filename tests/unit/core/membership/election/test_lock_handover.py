# SPDX-License-Identifier: GPL-3.0-or-later
"""The cluster lock reaches the right node when a leader takes it again, is replaced, or cannot take it."""

from __future__ import annotations

import pytest

from ctdbpy.core.effects import AcquireLock
from ctdbpy.core.inputs import LockAnswered, LockOutcome, MessageArrived
from ctdbpy.core.quorum import Quorum
from ctdbpy.wire.codecs import U32
from ctdbpy.wire.constants import RecoveryMode
from ctdbpy.wire.controls import Control
from ctdbpy.wire.profiles import Profile, Profiles
from ctdbpy.wire.srvids import SRVID_LEADER, SRVID_PROFILES
from tests.unit.core.fakes import of_kind
from tests.unit.core.membership.election.test_locked_clusters import (
    LockedCluster,
    agreed,
    left_out,
    running,
    serving,
)


def recover(cluster, pnn):
    cluster.ask(pnn, Control.SET_RECMODE, U32.pack(RecoveryMode.ACTIVE))


def test_a_leader_without_the_lock_resigns_when_its_file_system_is_unmounted():
    """It could never take the lock, and no recovery ends while the lock is free."""
    cluster = agreed()
    cluster.advance(5)
    cluster.is_one_led_by(2, has_lock=False)
    cluster.others, cluster.disks = {2: "own"}, {2: "ext4 '/dev/sda1', mounted at '/'"}
    cluster.holder = None
    recover(cluster, 2)
    # Any leader steps down after 10 s of failed recoveries. This one must not wait for that.
    cluster.advance(5)
    assert (left_out(cluster), serving(cluster)) == ({2}, {0, 1})


def test_a_lock_that_is_free_while_the_leader_takes_it_again_does_not_count_against_the_leader():
    cluster = running(Quorum.MAJORITY)
    before = cluster.holder

    def node_1_finds_it_free():
        check = of_kind(cluster.nodes[1].effects, AcquireLock)[-1]
        cluster.give(1, LockAnswered(check.attempt, LockOutcome.HELD))

    # Node 0 has a wrong lock and finds it free. So the leader gives its own back, and takes it again.
    cluster.others, cluster.hanging = {0: "other"}, {1}
    recover(cluster, 2)
    # A node's first such result does not count, because the leader might be dead.
    node_1_finds_it_free()
    recover(cluster, 2)
    cluster.advance(1.5)
    assert cluster.holder not in (before, None)
    # The check of node 1 fell between the two. Its result is late, and node 0 has checked again by then.
    cluster.advance(1)
    cluster.hanging.clear()
    node_1_finds_it_free()
    cluster.advance(20)
    assert (left_out(cluster), serving(cluster), cluster.leaders()) == ({0}, {1, 2}, {2})


@pytest.mark.parametrize("quorum", [Quorum.MAJORITY, Quorum.LOCK])
def test_a_leader_that_loses_an_election_leaves_the_lock_to_the_winner(quorum):
    cluster = LockedCluster(quorum)
    # Node 2 has the best claim, but its file system hangs at first.
    cluster.hanging = {2}
    cluster.advance(10)
    (leader,) = cluster.leaders()
    cluster.is_one_led_by(leader)
    assert leader != 2
    cluster.hanging.clear()
    # A leader calls an election if a node without a term says that it leads, too.
    other = 1 - leader
    cluster.give(leader, MessageArrived(other, SRVID_PROFILES, Profiles((Profile.of(other),)).pack()))
    cluster.give(leader, MessageArrived(other, SRVID_LEADER, U32.pack(other)))
    cluster.advance(10)
    cluster.is_one_led_by(2)
