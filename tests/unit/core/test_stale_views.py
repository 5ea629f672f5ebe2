# SPDX-License-Identifier: GPL-3.0-or-later
"""Flags, answers and claims of other nodes may be out of date when a node acts on them."""

from __future__ import annotations

from ctdbpy.core.effects import SendControl
from ctdbpy.core.inputs import LeaseHeld, LeaseLost, NodeControlArrived
from ctdbpy.wire.constants import NodeFlag
from ctdbpy.wire.controls import Control
from ctdbpy.wire.packets import ReqControl
from ctdbpy.wire.structures import NodeFlagChange, VnnMap
from tests.unit.core.fakes import of_kind
from tests.unit.core.records.test_commits import buffer
from tests.unit.core.test_clusters import PERSISTENT, agree, attach, stored
from tests.unit.core.three_nodes import LEADER, ThreeNodes


def test_a_commit_reaches_a_node_of_the_map_that_still_seems_to_be_stopped():
    cluster = ThreeNodes()
    db_id = attach(cluster, 0, PERSISTENT, Control.DB_ATTACH_PERSISTENT)
    late = ReqControl(
        generation=cluster.generation(1),
        destnode=0,
        srcnode=1,
        reqid=0,
        opcode=Control.MODIFY_FLAGS,
        srvid=0,
        client_id=0,
        flags=0,
        data=NodeFlagChange(1, int(NodeFlag.STOPPED), 0).pack(),
    )
    cluster.give(0, NodeControlArrived(1, late))
    assert cluster.nodes[0].node.state.nodes[1].flags & NodeFlag.STOPPED
    assert cluster.ask(0, Control.TRANS3_COMMIT, buffer(db_id))[0] == 0
    assert [pnn for pnn in range(3) if b"k" in stored(cluster, pnn, PERSISTENT)] == [0, 1, 2]


def test_a_node_that_connects_while_the_leader_asks_the_others_gets_no_map_without_itself():
    cluster = ThreeNodes()
    cluster.kill(0)
    cluster.advance(3)
    cluster.delay(LEADER, 1, Control.GET_NODEMAP)
    cluster.recover()
    cluster.nodes[LEADER].effects.clear()
    cluster.restart(0)
    cluster.end_delay()
    cluster.advance(10)
    agree(cluster, 0, 1, 2)
    sent = of_kind(cluster.nodes[LEADER].effects, SendControl)
    maps = {
        VnnMap.unpack(each.data).map for each in sent if (each.pnn, each.opcode) == (0, Control.SETVNNMAP)
    }
    assert maps == {(0, 1, 2)}


def test_an_election_ends_as_soon_as_the_last_node_has_a_lease_again():
    """Node 0 has said that it cannot lead yet. The winner must not wait for the end of the election."""
    cluster = ThreeNodes()
    cluster.guards_lag = True
    for pnn in (0, 1):
        cluster.give(pnn, LeaseLost("the leader is silent"))
    cluster.kill(LEADER)
    cluster.give(1, LeaseHeld())
    cluster.give(0, LeaseHeld())
    agree(cluster, 0, 1)
