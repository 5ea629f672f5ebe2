# SPDX-License-Identifier: GPL-3.0-or-later
"""A node without the lmaster role is in no vnnmap. All nodes treat it as a member nevertheless."""

from __future__ import annotations

import pytest

from ctdbpy.core.effects import RunNotifyScript, SendControl, UpdateGuard
from ctdbpy.core.inputs import LinkDown, LinkUp, MessageArrived
from ctdbpy.core.state import Quorum
from ctdbpy.wire.codecs import U32
from ctdbpy.wire.constants import NodeFlag, RecordFlag, RecoveryMode
from ctdbpy.wire.controls import Control
from ctdbpy.wire.profiles import Profile, Profiles
from ctdbpy.wire.records import RecordHeader, db_id_of
from ctdbpy.wire.srvids import SRVID_MEMBERS, SRVID_PROFILES
from ctdbpy.wire.structures import DbVacuum, TraverseStart, VnnMap
from tests.unit.core.addressed import Addressed
from tests.unit.core.clusters import Cluster
from tests.unit.core.fakes import Harness, of_kind, several_nodes
from tests.unit.core.records.test_traverses import SRVID, from_node, keys_seen
from tests.unit.core.records.test_vacuum import empty, key_of
from tests.unit.core.test_clusters import VOLATILE, stored
from tests.unit.core.test_quorum import running

DB_ID = db_id_of(VOLATILE)
FOLLOWER, NO_LMASTER, LEADER = range(3)


def without_role(pnn: int = NO_LMASTER, count: int = 3) -> Cluster:
    """A stable cluster in which this node has given up the lmaster role. The highest pnn leads."""
    cluster = running(count)
    for harness in cluster.nodes:
        harness.effects.clear()
    assert cluster.ask(pnn, Control.SET_LMASTERROLE, U32.pack(0))[0] == 0
    cluster.advance(5)
    for harness in cluster.nodes:
        assert not harness.node.state.is_recovering
        assert set(harness.node.state.lmasters) == set(range(count)) - {pnn}
    return cluster


def leased(harness):
    """The nodes whose leases this node confirms."""
    return of_kind(harness.effects, UpdateGuard)[-1].linked


@pytest.mark.parametrize("owner", range(3))
@pytest.mark.parametrize("asking", range(3))
def test_a_traverse_reads_the_records_of_a_node_without_the_role(asking, owner):
    cluster = without_role(owner)
    harness = cluster.nodes[asking]
    stored(cluster, asking, VOLATILE)[b"mine"] = RecordHeader(1, asking).pack() + b"1"
    cluster.ask(asking, Control.TRAVERSE_START, TraverseStart(DB_ID, 7, SRVID).pack())
    assert keys_seen(harness) == [b"mine"]
    asked = {
        each.pnn for each in of_kind(harness.effects, SendControl) if each.opcode == Control.TRAVERSE_ALL
    }
    assert asked == {0, 1, 2} - {asking}


def test_vacuuming_deletes_the_old_copy_on_a_node_without_the_role():
    """The next recovery would take that copy for the record."""
    cluster = without_role()
    key = key_of(cluster.nodes[FOLLOWER], lmaster=FOLLOWER)
    stored(cluster, NO_LMASTER, VOLATILE)[key] = RecordHeader(2, FOLLOWER).pack() + b"deleted since"
    empty(cluster.nodes[FOLLOWER], DB_ID, key, flags=int(RecordFlag.MIGRATED_WITH_DATA))
    cluster.send(FOLLOWER, Control.DB_VACUUM, DbVacuum(DB_ID).pack())
    cluster.advance(1)
    assert [stored(cluster, pnn, VOLATILE) for pnn in range(3)] == [{}, {}, {}]


def test_a_broken_link_to_a_node_without_the_role_needs_a_recovery():
    follower = without_role().nodes[FOLLOWER]
    follower.give(LinkDown(NO_LMASTER, "reset"))
    assert follower.node.state.is_recovering


def test_a_node_that_gives_up_the_role_is_not_reported_as_down():
    for harness in without_role().nodes:
        assert not [each for each in of_kind(harness.effects, RunNotifyScript) if each.event == "node-down"]


def test_all_members_confirm_the_lease_of_a_node_without_the_role():
    """Of five nodes, the leader's confirmation alone is no majority."""
    for pnn, harness in enumerate(without_role(count=5).nodes):
        assert set(leased(harness)) == set(range(5)) - {pnn}


def test_a_leader_without_the_role_moves_addresses():
    cluster = Addressed()
    leader = cluster.leader
    cluster.ask(leader, Control.SET_LMASTERROLE, U32.pack(0))
    cluster.advance(5)
    cluster.kill((leader + 1) % 3)
    cluster.advance(5)
    cluster.check_hosted()


def recovered_by_leader(*messages: MessageArrived) -> Harness:
    """A follower with links to both other nodes, after a recovery whose vnnmap omits `NO_LMASTER`."""
    harness = Harness(several_nodes(3, quorum=Quorum.NONE))
    for pnn in (NO_LMASTER, LEADER):
        harness.give(LinkUp(pnn))
    state = harness.running_with_all()
    harness.node.components.election.follow(LEADER)
    assert state.nodes[NO_LMASTER].flags == NodeFlag(0)
    harness.give(from_node(LEADER, Control.SET_RECMODE, U32.pack(RecoveryMode.ACTIVE)))
    for message in messages:
        harness.give(message)
    harness.give(from_node(LEADER, Control.SETVNNMAP, VnnMap(77, (FOLLOWER, LEADER)).pack()))
    harness.give(from_node(LEADER, Control.SET_RECMODE, U32.pack(RecoveryMode.NORMAL)))
    assert (state.generation, state.is_recovering) == (77, False)
    return harness


def profile(pnn: int, **fields: str) -> MessageArrived:
    return MessageArrived(pnn, SRVID_PROFILES, Profiles((Profile.of(pnn, **fields),)).pack())


def announcement(source: int, generation: int) -> MessageArrived:
    return MessageArrived(source, SRVID_MEMBERS, VnnMap(generation, (0, 1, 2)).pack())


@pytest.mark.parametrize(
    ("messages", "is_member"),
    [
        pytest.param([announcement(LEADER, 77)], True, id="announced"),
        pytest.param([announcement(LEADER, 77), announcement(NO_LMASTER, 78)], True, id="two leaders"),
        pytest.param([profile(NO_LMASTER, lmaster="no")], False, id="connected too late"),
        pytest.param([announcement(LEADER, 76)], False, id="announced for an earlier recovery"),
        pytest.param([announcement(NO_LMASTER, 77)], False, id="announced by another node"),
        pytest.param([MessageArrived(LEADER, SRVID_MEMBERS, b"short")], False, id="invalid"),
    ],
)
def test_the_leader_says_which_nodes_outside_the_map_are_members(messages, is_member):
    harness = recovered_by_leader(profile(LEADER), *messages)
    assert (NO_LMASTER in harness.node.state.record_holders()) is is_member


@pytest.mark.parametrize(
    ("messages", "is_member"),
    [
        pytest.param([], True, id="ctdbd"),
        pytest.param([profile(NO_LMASTER, lmaster="no")], True, id="without the role"),
        pytest.param([profile(NO_LMASTER)], False, id="with the role"),
    ],
)
def test_with_ctdbd_as_leader_active_nodes_are_members_unless_the_map_should_have_them(messages, is_member):
    harness = recovered_by_leader(*messages)
    assert (NO_LMASTER in harness.node.state.record_holders()) is is_member
