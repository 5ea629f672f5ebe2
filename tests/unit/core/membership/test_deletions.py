# SPDX-License-Identifier: GPL-3.0-or-later
"""Which notice of deleted nodes stops a node, and which quorum an administrator can force."""

from __future__ import annotations

import pytest

from ctdbpy.core.inputs import DeletionsReported
from ctdbpy.core.quorum import QuorumConfig, QuorumRule, forced_config
from ctdbpy.core.records.rosters import (
    DataCondition,
    DataStatus,
    Roster,
    nodes_to_wait_for,
    parse_data_status,
)
from ctdbpy.core.state import Quorum
from ctdbpy.wire.deletions import DeletionNotice
from tests.unit.core.clusters import Cluster


@pytest.mark.parametrize(
    ("deleted", "agreement", "is_removed"),
    [
        pytest.param((1, 2), "101 none 0", True, id="forced out"),
        pytest.param((1, 2), "1 majority 0-2", False, id="only the sender's file says so"),
        pytest.param((1, 2), "2 majority 0-2 > none 0", False, id="the change has not ended"),
        pytest.param((1, 2), "0 none 0", False, id="the sender has lost its disk"),
        pytest.param((3,), "101 none 0", False, id="other nodes"),
        pytest.param((1, 2), "nonsense", False, id="no agreement"),
    ],
)
def test_only_a_newer_quorum_without_them_stops_a_majority(deleted, agreement, is_removed):
    cluster = Cluster(3, quorum=Quorum.MAJORITY)
    cluster.advance(10)
    cluster.kill(0)
    cluster.advance(30)
    for pnn in (1, 2):
        cluster.give(pnn, DeletionsReported(0, DeletionNotice(deleted, agreement)))
    cluster.advance(30)
    for pnn in (1, 2):
        state = cluster.nodes[pnn].node.state
        assert state.is_recovering is is_removed
        assert any("was removed" in each.text for each in state.history.warnings) is is_removed


@pytest.mark.parametrize(
    ("configured", "present", "has_lock", "expected"),
    [
        ("lock 0", [0], True, "107 lock 0"),
        ("majority 0-2", [0, 1], False, "107 majority 0-2"),
        ("majority 0-4", [0], True, "107 lock 0-4"),
        ("majority 0-4", [0], False, None),
        ("majority 0,5-6", [0, 5, 6], False, "107 majority 0"),
        ("lock 5", [5], True, None),
    ],
)
def test_a_forced_quorum_has_only_listed_nodes_that_have_counted(configured, present, has_lock, expected):
    current = QuorumConfig.parse("7 majority 0-4")
    forced = forced_config(current, QuorumRule.parse(configured), present, has_lock=has_lock)
    assert (forced and forced.text) == expected


def test_renumbered_nodes_wait_for_all_others_unless_one_has_served():
    rule, roster = QuorumRule.parse("majority 0-2"), Roster(8, 1, frozenset({0, 1, 2}))
    renumbered = parse_data_status(DataStatus(is_renumbered=True).text)
    assert nodes_to_wait_for(rule, {0: DataStatus(DataCondition.STORED, roster), 1: renumbered}) == [2]
    assert not nodes_to_wait_for(rule, {0: DataStatus(DataCondition.RUNNING, roster), 1: renumbered})


def test_the_quorum_of_renumbered_nodes_has_a_higher_version_than_before():
    cluster = Cluster(3, quorum=Quorum.MAJORITY, history="renumbered 5 7\n")
    cluster.advance(10)
    assert {each.node.state.quorum_config.text for each in cluster.nodes} == {"8 majority 0-2"}
