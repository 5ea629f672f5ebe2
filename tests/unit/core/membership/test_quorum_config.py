# SPDX-License-Identifier: GPL-3.0-or-later
"""All nodes follow one quorum and change it together, even if their files differ or nodes are away."""

from __future__ import annotations

from dataclasses import replace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from ctdbpy.core.effects import Log
from ctdbpy.core.inputs import NodesFileEntry, NodesRead
from ctdbpy.core.quorum import Quorum, QuorumConfig, QuorumRule, parse_quorum_config
from ctdbpy.wire.codecs import Str0
from ctdbpy.wire.constants import UNKNOWN_PNN
from ctdbpy.wire.controls import Control
from tests.unit.core.clusters import Cluster
from tests.unit.core.fakes import Harness, of_kind
from tests.unit.core.test_clusters import agree

MAJORITY, LOCK = Quorum.MAJORITY, Quorum.LOCK
members = st.sets(st.integers(0, 40), min_size=1, max_size=12).map(lambda found: tuple(sorted(found)))
rules = st.builds(QuorumRule, st.sampled_from(Quorum), members)


@given(st.builds(QuorumConfig, st.integers(0, 2**40), rules, st.none() | rules))
def test_an_agreement_survives_its_text(agreement: QuorumConfig) -> None:
    assert parse_quorum_config(agreement.text) == agreement


@pytest.mark.parametrize(
    "text",
    ["", "7", "x majority 0", "7 majority", "7 most 0-2", "7 majority 2-0", "7 lock 0-99999", "-1 lock 0"],
)
def test_an_invalid_text_is_no_agreement(text: str) -> None:
    assert parse_quorum_config(text) is None


@given(st.builds(QuorumConfig, st.integers(1, 9), rules, st.none() | rules), members, st.data())
def test_enough_confirmations_of_linked_nodes_always_meet_the_agreement(
    agreement: QuorumConfig, nodes: tuple[int, ...], data: st.DataObject
) -> None:
    own = data.draw(st.sampled_from(nodes))
    linked = [pnn for pnn in nodes if pnn != own]
    needed = agreement.others_needed(own, linked)
    confirming = data.draw(st.permutations(linked))[:needed]
    if needed <= len(linked):
        assert agreement.is_met_by([own, *confirming])


def files(cluster: Cluster, pnn: int, addresses: int, quorum: Quorum, gone: int = UNKNOWN_PNN) -> None:
    """Give a node a new nodes file, and the quorum that its settings lead to."""
    lines = tuple(
        NodesFileEntry(each, "0.0.0.0" if each == gone else f"10.0.0.{each + 1}", deleted=each == gone)
        for each in range(addresses)
    )
    harness = cluster.nodes[pnn]
    harness.nodes_file = NodesRead(0, lines, "", quorum)


def agreements(cluster: Cluster) -> set[str]:
    return {
        each.node.state.quorum_config.text
        for pnn, each in enumerate(cluster.nodes)
        if pnn not in cluster.dead
    }


def running(quorum: Quorum = MAJORITY) -> Cluster:
    cluster = Cluster(3, quorum=quorum)
    cluster.advance(10)
    assert agreements(cluster) == {f"1 {quorum.value} 0-2"}
    return cluster


def reload(cluster: Cluster, *nodes: int) -> None:
    for pnn in nodes:
        assert cluster.ask(pnn, Control.RELOAD_NODES_FILE)[0] == 0
    cluster.advance(5)


def test_a_removed_node_does_not_count_once_all_others_know() -> None:
    cluster = running()
    cluster.kill(2)
    cluster.advance(5)
    for pnn in (0, 1):
        files(cluster, pnn, 3, MAJORITY, gone=2)
    reload(cluster, 0)
    assert agreements(cluster) == {"1 majority 0-2"}, "node 1 has the old file"
    reload(cluster, 1)
    assert agreements(cluster) == {"3 majority 0-1"}
    agree(cluster, 0, 1)


def test_a_node_with_other_files_is_named_and_follows_the_agreement() -> None:
    cluster = running()
    for pnn in (0, 1):
        files(cluster, pnn, 3, Quorum.NONE)
    reload(cluster, 0, 1)
    assert agreements(cluster) == {"1 majority 0-2"}
    leader = cluster.nodes[0].node.state.leader
    assert leader == 2
    assert "node 0, 1 has another nodes file" in cluster.nodes[leader].node.state.quorum_change_blocker
    cluster.advance(15)
    troubles = cluster.nodes[leader].node.state.history.warnings
    assert any("node 0, 1 has another nodes file" in each.text for each in troubles)
    files(cluster, 2, 3, Quorum.NONE)
    reload(cluster, 2)
    assert agreements(cluster) == {"3 none 0-2"}
    assert not cluster.nodes[leader].node.state.history.warnings


def test_nothing_changes_without_a_node_that_has_to_agree() -> None:
    cluster = running()
    cluster.kill(0)
    cluster.advance(5)
    for pnn in (1, 2):
        files(cluster, pnn, 3, Quorum.NONE)
    reload(cluster, 1, 2)
    assert agreements(cluster) == {"1 majority 0-2"}
    cluster.restart(0)
    cluster.advance(5)
    assert agreements(cluster) == {"1 majority 0-2"}, "its files ask for a majority"
    files(cluster, 0, 3, Quorum.NONE)
    reload(cluster, 0)
    assert agreements(cluster) == {"3 none 0-2"}


def test_a_majority_counts_only_when_a_majority_has_the_records() -> None:
    cluster = running(Quorum.NONE)
    for pnn in (0, 1):
        assert cluster.ask(pnn, Control.STOP_NODE)[0] == 0
    for pnn in range(3):
        files(cluster, pnn, 3, MAJORITY)
    reload(cluster, 0, 1, 2)
    assert agreements(cluster) == {"1 none 0-2"}
    assert "has to be active" in cluster.nodes[2].node.state.quorum_change_blocker
    assert cluster.ask(0, Control.CONTINUE_NODE)[0] == 0
    cluster.advance(5)
    assert agreements(cluster) == {"3 majority 0-2"}


def test_an_agreement_binds_a_node_that_starts_with_other_files() -> None:
    cluster = running()
    old = cluster.nodes[0]
    cluster.kill(0)
    old.config = replace(old.config, quorum=Quorum.NONE)
    cluster.kill(1)
    cluster.kill(2)
    cluster.restart(0)
    cluster.advance(30)
    state = cluster.nodes[0].node.state
    assert state.quorum_config.text == "1 majority 0-2"
    assert state.is_recovering, "it is one of three"


def test_a_change_that_a_death_interrupted_is_finished_by_the_next_leader() -> None:
    cluster = running()
    half = QuorumConfig(2, QuorumRule(MAJORITY, (0, 1, 2)), QuorumRule(Quorum.NONE, (0, 1, 2)))
    for pnn in (0, 1, 2):
        files(cluster, pnn, 3, Quorum.NONE)
    # Only node 0 knows of the change when the leader dies.
    cluster.nodes[0].node.state.set_quorum_config(half)
    cluster.kill(2)
    cluster.advance(5)
    assert agreements(cluster) == {half.text}, "both count until the dead node is back"
    cluster.restart(2)
    cluster.advance(5)
    # The change was finished. Then the nodes agreed on a majority, as in the files that they had read at
    # their start.
    assert agreements(cluster) == {"5 majority 0-2"}
    files(cluster, 2, 3, Quorum.NONE)
    reload(cluster, 0, 1, 2)
    assert agreements(cluster) == {"7 none 0-2"}


def test_two_agreements_with_one_number_become_one() -> None:
    cluster = running()
    cluster.kill(0)
    cluster.nodes[0].agreement = "1 majority 0-1"
    cluster.restart(0)
    cluster.advance(10)
    agree(cluster, 0, 1, 2)
    assert agreements(cluster) == {"2 majority 0-2"}


def test_only_the_leader_changes_an_agreement() -> None:
    cluster = running()
    text = Str0.pack("9 none 0-2")
    assert cluster.ask(0, Control.AGREE, text)[0] == -1
    answer = cluster.nodes[1].node.components.routing.call(0, Control.AGREE, text)
    cluster.advance(1)
    assert answer.result().status == -1
    answer = cluster.nodes[2].node.components.routing.call(0, Control.AGREE, Str0.pack("1 none 0-2"))
    cluster.advance(1)
    assert "not newer" in answer.result().error
    assert agreements(cluster) == {"1 majority 0-2"}


def test_a_failed_write_of_the_agreement_is_repeated() -> None:
    harness = Harness(start=False)
    harness.disk_error = "no space left on device"
    harness.begin()
    effects = harness.advance(3)
    assert harness.node.state.quorum_config.version == 1
    assert any("no space left" in each.text for each in of_kind([*harness.effects, *effects], Log))
    before = harness.agreement
    harness.disk_error = ""
    harness.advance(15)
    assert (before, harness.agreement) == ("", "1 none 0")


def test_a_node_outside_the_agreement_does_not_lead() -> None:
    """Its own agreement may be old, because a change does not wait for such a node."""
    agreement = QuorumConfig(3, QuorumRule(LOCK, (0, 1)))
    assert [agreement.may_lead(pnn) for pnn in range(3)] == [True, True, False]
    changing = replace(agreement, next_rule=QuorumRule(MAJORITY, (1, 2, 3)))
    assert [changing.may_lead(pnn) for pnn in range(4)] == [False, True, False, False]
    state = running().nodes[2].node.state
    assert state.can_lead()
    state.set_quorum_config(QuorumConfig(2, QuorumRule(MAJORITY, (0, 1))))
    assert not state.can_lead()
