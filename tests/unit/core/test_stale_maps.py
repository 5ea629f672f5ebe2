# SPDX-License-Identifier: GPL-3.0-or-later
"""The newest vnnmap says which nodes may serve. So no node takes the map of a recovery that cannot end."""

from __future__ import annotations

from ctdbpy.core.effects import ReplyToNode
from ctdbpy.core.inputs import (
    LeaseHeld,
    LinkUp,
    NodeControlArrived,
    PeerState,
    PeerStateChanged,
)
from ctdbpy.core.quorum import Quorum
from ctdbpy.wire.codecs import U32
from ctdbpy.wire.controls import Control
from ctdbpy.wire.packets import ReqControl
from ctdbpy.wire.structures import VnnMap
from tests.unit.core.delays import DelayingCluster
from tests.unit.core.fakes import FIRST_GENERATION, Harness, of_kind, several_nodes
from tests.unit.core.fencing.test_fencing import lose, orders
from tests.unit.core.membership.election.test_election import in_term, leads
from tests.unit.core.test_quorum import logged, running


def vnnmap(harness):
    return VnnMap.unpack(harness.ask(Control.GETVNNMAP).data)


def follower_of_node_2():
    follower = Harness(several_nodes(3, 0, quorum=Quorum.MAJORITY))
    for pnn in (1, 2):
        follower.give(LinkUp(pnn))
        follower.give(PeerStateChanged(pnn, PeerState.LIVE, "it is heard"))
    follower.give(LeaseHeld())
    follower.give(in_term(2, 1))
    follower.give(leads(2))
    return follower


def test_a_map_that_had_to_wait_does_not_replace_a_later_one():
    follower = follower_of_node_2()
    # The first map leaves node 1 out, so it has to wait for the end of that node's lease.
    first, later = VnnMap(FIRST_GENERATION, (0, 2)), VnnMap(FIRST_GENERATION + 3, (0, 1, 2))
    for reqid, each in enumerate((first, later)):
        follower.give(NodeControlArrived(2, ReqControl(0, 0, 2, reqid, Control.SETVNNMAP, data=each.pack())))
    assert vnnmap(follower) == later
    follower.advance(3)
    assert vnnmap(follower) == later
    replies = of_kind(follower.effects, ReplyToNode)
    assert [(reply.reqid, reply.status == 0) for reply in replies] == [(1, True), (0, False)]


def test_a_map_that_had_to_wait_is_refused_if_its_leader_has_a_new_term():
    follower = follower_of_node_2()
    before, waiting = vnnmap(follower), VnnMap(FIRST_GENERATION, (0, 2))
    follower.give(NodeControlArrived(2, ReqControl(0, 0, 2, 1, Control.SETVNNMAP, data=waiting.pack())))
    follower.give(in_term(2, 2))
    follower.give(leads(2))
    follower.advance(3)
    assert vnnmap(follower) == before
    assert [reply.error for reply in of_kind(follower.effects, ReplyToNode)] == [
        "the leader's term has ended"
    ]


def test_a_former_leader_does_not_take_its_own_map_that_had_to_wait():
    cluster = running()
    before = vnnmap(cluster.nodes[2])
    # The next map waits for node 0, which is stopped and cannot freeze its database.
    cluster.nodes[0].hold_jobs = True
    cluster.nodes[2].effects.clear()
    cluster.send(0, Control.STOP_NODE)
    cluster.advance(0.3)
    assert logged(cluster, 2, "recovery begins")
    assert vnnmap(cluster.nodes[2]) == before
    cluster.cut(2, 0)
    cluster.cut(2, 1)
    cluster.advance(3)
    assert vnnmap(cluster.nodes[2]) == before


def test_a_new_leader_that_was_alone_for_a_moment_still_fences_a_lost_node():
    """If it made a map of only itself, that map would be the newest, and would not name the lost node."""
    cluster = DelayingCluster(3, quorum=Quorum.MAJORITY, has_fence_devices=True)
    cluster.advance(10)
    assert cluster.ask(1, Control.SET_RECMASTERROLE, U32.pack(0))[0] == 0
    cluster.kill(2)
    cluster.advance(5)
    assert vnnmap(cluster.nodes[1]).map == (0, 1)
    lose(cluster, 0)

    # Node 2 starts and wins the election. It loses node 1 before that has reported its map.
    cluster.delay(2, 1, Control.GETVNNMAP)
    cluster.restart(2)
    cluster.give(2, PeerStateChanged(0, PeerState.SILENT, "no heartbeat"))
    cluster.advance_until_delayed()
    cluster.guards_lag = True
    cluster.give(2, PeerStateChanged(1, PeerState.SILENT, "no heartbeat"))
    cluster.cut(1, 2)
    cluster.end_delay()
    cluster.advance(0.1)
    cluster.guards_lag = False
    cluster.advance(2)

    cluster.link(1, 2)
    cluster.advance(10)
    assert orders(cluster, 2) == [0]
