# SPDX-License-Identifier: GPL-3.0-or-later
"""Leases that end or begin during a recovery: only a node with a lease thaws, and no member stays frozen."""

from __future__ import annotations

from ctdbpy.core.effects import UpdateGuard
from ctdbpy.core.inputs import LeaseHeld, LeaseLost, MessageArrived
from ctdbpy.wire.codecs import U32
from ctdbpy.wire.controls import Control
from ctdbpy.wire.srvids import SRVID_MEMBERS
from tests.unit.core.fakes import of_kind
from tests.unit.core.test_clusters import agree
from tests.unit.core.three_nodes import LEADER, ThreeNodes

LOST = LeaseLost("a test")


class WithoutMemberLists(ThreeNodes):
    """The leader does not announce the members of a recovery, as ctdbd does not."""

    def _to(self, source, target, happened):
        if not (isinstance(happened, MessageArrived) and happened.srvid == SRVID_MEMBERS):
            super()._to(source, target, happened)


def thawed_before_the_end_of_a_recovery():
    """Node 0 was suspended. A recovery has thawed its database, and its last step is delayed."""
    cluster = ThreeNodes()
    cluster.delay(LEADER, 0, Control.DB_THAW)
    cluster.give(0, LOST)
    cluster.give(0, LeaseHeld())
    cluster.delay(LEADER, 0, Control.SET_RECMODE)
    cluster.give(0, cluster.delayed.pop(0))
    cluster.advance_until_delayed()
    assert not cluster.is_frozen(0)
    return cluster


def test_a_node_without_a_lease_does_not_thaw():
    cluster = ThreeNodes()
    before = cluster.generation(0)
    cluster.give(0, LOST)
    for _ in range(10):
        cluster.advance(0.05)
        assert cluster.is_frozen(0)
    assert cluster.generation(0) != before, "a recovery has included it"


def test_a_thaw_from_before_the_loss_of_a_lease_is_refused_although_the_lease_is_back():
    """The other nodes may have recovered without this one in between."""
    cluster = ThreeNodes()
    cluster.delay(LEADER, 0, Control.DB_THAW)
    cluster.recover()
    cluster.give(0, LOST)
    cluster.give(0, LeaseHeld())
    cluster.give(0, cluster.delayed.pop(0))
    assert cluster.is_frozen(0)
    cluster.end_delay()
    cluster.advance(3)
    agree(cluster, 0, 1, 2)


def test_a_node_that_loses_its_lease_again_freezes_what_the_recovery_has_thawed():
    cluster = thawed_before_the_end_of_a_recovery()
    cluster.give(0, LOST)
    assert cluster.is_frozen(0)


def test_a_lease_lost_at_the_end_of_a_recovery_leaves_no_database_frozen():
    cluster = thawed_before_the_end_of_a_recovery()
    # The last step arrives while the worker still waits for the locks of the new freeze.
    cluster.nodes[0].hold_jobs = True
    cluster.give(0, LOST)
    cluster.give(0, LeaseHeld())
    cluster.end_delay()
    cluster.release(0)
    cluster.advance(3)
    agree(cluster, 0, 1, 2)


def test_a_recovery_waits_a_moment_for_the_lease_of_a_returning_node():
    cluster = ThreeNodes()
    cluster.give(0, LOST)
    generation = cluster.generation(LEADER)
    cluster.advance(0.1)
    cluster.give(0, LeaseHeld())
    agree(cluster, 0, 1, 2)
    assert cluster.generation(LEADER) == generation


def test_followers_confirm_the_lease_of_a_leader_that_is_in_no_map_and_announces_no_members():
    cluster = WithoutMemberLists()
    cluster.ask(LEADER, Control.SET_LMASTERROLE, U32.pack(0))
    cluster.advance(5)
    for pnn in (0, 1):
        assert cluster.nodes[pnn].node.state.lmasters == (0, 1)
        assert LEADER in of_kind(cluster.nodes[pnn].effects, UpdateGuard)[-1].linked
