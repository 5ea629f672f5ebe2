# SPDX-License-Identifier: GPL-3.0-or-later
"""What nodes tell each other about themselves, and when."""

from __future__ import annotations

import pytest

from ctdbpy.core.effects import SendControl, SendMessage
from ctdbpy.core.inputs import LinkUp, MessageArrived
from ctdbpy.core.state import Quorum
from ctdbpy.wire.controls import Control
from ctdbpy.wire.profiles import Profile, Profiles
from ctdbpy.wire.srvids import SRVID_PROFILES
from tests.unit.core.clusters import Cluster
from tests.unit.core.fakes import Harness, several_nodes


def known(cluster: Cluster, pnn: int) -> dict[int, Profile]:
    status, data = cluster.ask(pnn, Control.GET_PROFILES)
    assert status == 0
    return {each.pnn: each for each in Profiles.unpack(data).entries}


def test_every_node_knows_the_profiles_of_the_others() -> None:
    cluster = Cluster(3, release="7.8", quorum=Quorum.MAJORITY)
    for pnn in range(3):
        found = known(cluster, pnn)
        assert set(found) == {0, 1, 2}
        assert {(each.version, each.quorum) for each in found.values()} == {("7.8", "majority")}
    cluster.kill(2)
    assert set(known(cluster, 0)) == {0, 1}
    cluster.restart(2)
    assert set(known(cluster, 0)) == {0, 1, 2}


def test_a_node_sends_its_profile_before_any_other_message() -> None:
    harness = Harness(several_nodes(2))
    said = [each for each in harness.give(LinkUp(1)) if isinstance(each, SendMessage | SendControl)]
    assert isinstance(said[0], SendMessage)
    assert (said[0].destnode, said[0].srvid) == (1, SRVID_PROFILES)


def test_a_leader_passes_on_the_profiles_before_a_recovery() -> None:
    cluster = Cluster(3)
    cluster.advance(5)
    leader = cluster.nodes[0].node.state.leader
    member, other = (pnn for pnn in range(3) if pnn != leader)
    # The node's own message is still under way.
    del cluster.nodes[member].node.state.profiles[other]
    cluster.nodes[leader].node.state.request_recovery("to see")
    cluster.advance(2)
    assert set(known(cluster, member)) == {0, 1, 2}


def test_only_the_leader_may_send_another_nodes_profile() -> None:
    cluster = Cluster(3)
    cluster.advance(5)
    leader = cluster.nodes[0].node.state.leader
    member, other = (pnn for pnn in range(3) if pnn != leader)
    state = cluster.nodes[member].node.state
    before = dict(state.profiles)
    del state.profiles[leader]
    for about in (leader, member, 9):
        said = Profiles((Profile.of(about, version="9"),)).pack()
        cluster.give(member, MessageArrived(other, SRVID_PROFILES, said))
    assert state.profiles == {pnn: each for pnn, each in before.items() if pnn != leader}


@pytest.mark.parametrize("data", [b"", b"\xff" * 8, Profiles((Profile(1, (("x", "y"),)),)).pack()[:-1]])
def test_an_unreadable_profile_is_dropped(data: bytes) -> None:
    harness = Harness(several_nodes(2))
    harness.give(LinkUp(1))
    harness.give(MessageArrived(1, SRVID_PROFILES, data))
    assert set(harness.node.state.profiles) == {0}


def test_fields_of_a_later_release_are_kept_and_cleaned() -> None:
    harness = Harness(several_nodes(2))
    harness.give(LinkUp(1))
    said = Profile(1, (("version", "9.0"), ("colour", "blue\x1b[2J"), ("features", "a b")))
    harness.give(MessageArrived(1, SRVID_PROFILES, Profiles((said,)).pack()))
    found = harness.node.state.profiles[1]
    assert (found.version, found.features, found.get("colour"), found.quorum) == (
        "9.0",
        frozenset({"a", "b"}),
        "blue?[2J",
        "",
    )
