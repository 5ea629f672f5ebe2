# SPDX-License-Identifier: GPL-3.0-or-later
"""The leader's next action, all reasons for a recovery, and a cluster that needs none."""

from __future__ import annotations

from dataclasses import replace
from itertools import combinations
from typing import Any

import pytest

from ctdbpy.core.leader.recovery_triggers import (
    POLL_S,
    BanFlapping,
    ClusterView,
    FenceNodes,
    Idle,
    NodeView,
    ReclaimRecords,
    Recover,
    RetryAfter,
    StopRemoteNodes,
    lmasters_of,
    next_decision,
    reason_to_recover,
)
from ctdbpy.wire.constants import Capability, NodeFlag, RecoveryMode

NODES = ((0, "10.0.0.1"), (1, "10.0.0.2"))


def view(pnn: int, **changes: Any) -> NodeView:
    plain = NodeView(
        pnn, NodeFlag(0), RecoveryMode.NORMAL, 9, (0, 1), Capability.DEFAULT, NODES, frozenset({0, 1})
    )
    return replace(plain, **changes)


def test_a_consistent_cluster_needs_nothing() -> None:
    assert reason_to_recover(0, (view(0), view(1)), "", recoveries_enabled=True) == ""


@pytest.mark.parametrize(
    ("changes", "words"),
    [
        ({"recmode": RecoveryMode.ACTIVE}, "node 1 asks for a recovery"),
        ({"recmode": RecoveryMode.ACTIVE, "recovery_reason": "disk full"}, "asks for a recovery: disk full"),
        ({"generation": 8}, "another map"),
        ({"lmasters": (1,)}, "another map"),
        ({"capabilities": Capability.RECMASTER}, "lmasters"),
        ({"flags": NodeFlag.STOPPED}, "node 1 was drained or stopped"),
    ],
)
def test_a_difference_on_another_node_is_a_reason(changes: dict[str, Any], words: str) -> None:
    assert words in reason_to_recover(0, (view(0), view(1, **changes)), "", recoveries_enabled=True)


def test_a_known_reason_always_counts() -> None:
    assert reason_to_recover(0, (view(0), view(1)), "because", recoveries_enabled=False) == "because"


def test_if_recoveries_are_disabled_the_present_one_ends_and_none_begins() -> None:
    other_map = (view(0), view(1, generation=8))
    assert reason_to_recover(0, other_map, "", recoveries_enabled=False) == ""
    active = (view(0), view(1, recmode=RecoveryMode.ACTIVE))
    assert reason_to_recover(0, active, "", recoveries_enabled=False)


def test_an_inactive_node_does_not_count() -> None:
    stopped = view(1, flags=NodeFlag.STOPPED, generation=1, recmode=RecoveryMode.ACTIVE)
    assert reason_to_recover(0, (view(0, lmasters=(0,)), stopped), "", recoveries_enabled=True) == ""


def test_without_any_lmaster_the_leader_is_lmaster() -> None:
    nobody = tuple(view(pnn, capabilities=Capability.RECMASTER, lmasters=(0,)) for pnn in (0, 1))
    assert lmasters_of(nobody, 0) == (0,)
    assert reason_to_recover(0, nobody, "", recoveries_enabled=True) == ""


def action(**changes):
    """What node 0 does as the leader of a consistent cluster with these changes."""
    return next_decision(replace(ClusterView(0, (view(0), view(1)), frozenset({0, 1})), **changes))


#: What comes before a wanted recovery, the most urgent first: a change of the view, and its action.
RULES = {
    "held back": ({"flapping": ((1, 30),)}, BanFlapping(((1, 30),))),
    "members changed": ({"active": frozenset({0})}, RetryAfter(0.0)),
    "missing link": ({"mesh_wait_s": 0.7}, RetryAfter(0.7)),
    "returning link": ({"relink_wait_s": 0.4}, RetryAfter(0.4)),
    "unshown lock": ({"lock_is_unverified": True}, RetryAfter(POLL_S)),
    "remote nodes serve": ({"remotes_are_stopped": False}, StopRemoteNodes("because")),
    "remote lease": ({"remote_lease_s": 3.0}, RetryAfter(3.0)),
    "lost node": ({"unfenced": (2,)}, FenceNodes((2,))),
    "only remote nodes lost": ({"reclaim_reason": "because"}, ReclaimRecords()),
    "members unknown": ({"knows_members": False}, RetryAfter(POLL_S)),
}
#: The rules that apply even if no recovery is needed.
ALWAYS = ("held back", "members changed", "missing link")


@pytest.mark.parametrize("rule", RULES)
def test_a_rule_comes_before_the_recovery(rule):
    changes, expected = RULES[rule]
    assert action(requested_reason="because", **changes) == expected


def test_of_two_rules_the_more_urgent_one_decides():
    for (first, expected), (second, _) in combinations(RULES.values(), 2):
        assert action(requested_reason="because", **first, **second) == expected, (first, second)


@pytest.mark.parametrize("rule", RULES)
def test_most_rules_apply_only_if_a_recovery_is_needed(rule):
    changes, expected = RULES[rule]
    assert action(**changes) == (expected if rule in ALWAYS else Idle())


@pytest.mark.parametrize(
    ("changes", "expected"),
    [
        ({}, Idle()),
        (
            {"requested_reason": "own", "remote_reason": "remote", "quorum_reason": "quorum"},
            Recover("own", (0, 1)),
        ),
        ({"remote_reason": "remote", "quorum_reason": "quorum"}, Recover("remote", (0, 1))),
        ({"quorum_reason": "quorum"}, Recover("quorum", (0, 1))),
        ({"requested_reason": "own", "reclaim_reason": "remote"}, Recover("own", (0, 1))),
        ({"requested_reason": "own", "mesh_wait_s": 0.2, "relink_wait_s": 0.4}, RetryAfter(0.4)),
        ({"nodes": (view(0), view(1, generation=8)), "recoveries_enabled": False}, Idle()),
        (
            {"nodes": (view(0), view(1, recmode=RecoveryMode.ACTIVE)), "members": frozenset({0})},
            Recover("node 1 joins", (0, 1)),
        ),
        (
            {
                "nodes": (view(0), view(1, flags=NodeFlag.BANNED)),
                "active": frozenset({0}),
                "requested_reason": "own",
            },
            Recover("own", (0,)),
        ),
    ],
)
def test_a_recovery_has_the_first_reason_and_the_active_lmasters(changes, expected):
    assert action(**changes) == expected
