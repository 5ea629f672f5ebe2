# SPDX-License-Identifier: GPL-3.0-or-later
"""What clients lose if nodes leave."""

from __future__ import annotations

from dataclasses import replace

import pytest

from ctdbpy.core.quorum import QuorumConfig
from ctdbpy.maintenance.impact import ClusterFacts, NodeFacts, after, dangers
from ctdbpy.wire.constants import Capability, NodeFlag

UP, OFF = NodeFacts(), NodeFacts(NodeFlag.DISCONNECTED)
STOPPED, UNHEALTHY = NodeFacts(NodeFlag.STOPPED), NodeFacts(NodeFlag.UNHEALTHY)
REMOTE = NodeFacts(remote_site="branch")
HOLDER = NodeFacts(held=frozenset({"192.0.2.1"}), available=frozenset({"192.0.2.1"}))
STANDBY = NodeFacts(available=HOLDER.held)
LACKS_A, LACKS_B = NodeFacts(not_served=frozenset("A")), NodeFacts(not_served=frozenset("B"))
FALLS_BACK = NodeFacts(falls_back_to_lock=True)
ALONE = NodeFacts(data_status="running 7 2 0")
BEHIND = NodeFacts(NodeFlag.STOPPED, data_status="stored 7 1 0-1")


@pytest.mark.parametrize(
    ("quorum", "nodes", "action", "causes"),
    [
        ("majority 0-2", [UP, UP, UP], "shutdown", []),
        ("majority 0-2", [UP, UP, OFF], "shutdown", ["majority"]),
        ("majority 0-2", [OFF, UP, UP], "shutdown", []),
        ("majority 0-2", [UP, UP, OFF], "stop", []),
        ("majority 0-2", [STOPPED, UP, OFF], "shutdown", ["majority"]),
        ("majority 0-2", [UP, STOPPED, STOPPED], "stop", ["no_node"]),
        ("majority 0-2", [UP, STOPPED, OFF], "disable", ["no_node"]),
        ("majority 0-2", [UP, UP, OFF, REMOTE], "shutdown", ["majority"]),
        ("majority 0-2", [FALLS_BACK, FALLS_BACK, OFF], "shutdown", []),
        ("majority 0-2", [FALLS_BACK, UP, OFF], "shutdown", ["majority"]),
        ("majority 0-2", [FALLS_BACK, replace(FALLS_BACK, lock_fault="hangs"), OFF], "shutdown", ["lock"]),
        (
            "majority 0-2",
            [replace(FALLS_BACK, flags=NodeFlag.STOPPED), FALLS_BACK, OFF],
            "shutdown",
            ["majority"],
        ),
        ("majority 0-3", [UP, UP, UP, UP], "stop", []),
        ("majority 0-3", [UP, UP, UP, STOPPED], "stop", ["majority"]),
        ("majority 0-3", [UP, UP, UP, STOPPED], "shutdown", ["majority"]),
        ("majority 0-3", [UP, UP, UP, OFF], "stop", ["majority"]),
        ("majority 0-4", [UP, UP, UP, UP, STOPPED], "stop", []),
        ("lock 0-3", [UP, UP, UP, STOPPED], "stop", []),
        ("lock 0-1 > majority 0-2", [UP, UP, OFF], "shutdown", ["majority"]),
        ("lock 0-1", [UP, UP], "shutdown", []),
        ("lock 0-1", [UP, UNHEALTHY], "shutdown", ["no_node"]),
        ("lock 0-1", [UP, NodeFacts(lock_fault="I/O error")], "stop", ["lock"]),
        ("lock 0-1", [UP, NodeFacts(lock_fault="I/O error")], "disable", []),
        ("lock 0-1", [UP, NodeFacts(capabilities=Capability.LMASTER)], "stop", ["role"]),
        ("lock 0-1", [ALONE, BEHIND], "shutdown", ["stale_databases"]),
        ("lock 0-1", [HOLDER, UP], "disable", ["addresses"]),
        ("lock 0-1", [HOLDER, STANDBY], "disable", []),
        ("lock 0-1", [LACKS_A, LACKS_B], "disable", ["shares"]),
        ("lock 0-1", [LACKS_A, LACKS_A], "disable", []),
        ("lock 0-1", [LACKS_A, UP], "disable", []),
        ("none 0", [UP, REMOTE], "stop", ["no_node"]),
        ("none 1", [REMOTE, UP], "shutdown", ["site"]),
        ("none 1", [REMOTE, UP, REMOTE], "shutdown", []),
    ],
)
def test_the_dangers_of_losing_the_first_node(quorum, nodes, action, causes):
    now = ClusterFacts(dict(enumerate(nodes)), QuorumConfig.parse(f"1 {quorum}"))
    assert [cause for cause, _text in dangers(now, after(now, [0], action))] == causes


def test_a_node_that_is_cut_off_does_not_allow_to_stop_the_other_one():
    now = ClusterFacts({0: OFF, 1: UP}, QuorumConfig.parse("1 lock 0-1"), has_leader=False)
    assert "no_leader" in dict(dangers(now, after(now, [0], "shutdown")))
