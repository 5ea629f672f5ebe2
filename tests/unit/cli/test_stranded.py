# SPDX-License-Identifier: GPL-3.0-or-later
"""When `ctdb status` lets the resource agent's monitor fail. tests/cluster/test_resource_agent.py runs it."""

from __future__ import annotations

import pytest

from ctdbpy.cli.compat.ctdb.stranded import is_stranded
from ctdbpy.conditions import codes
from ctdbpy.wire.constants import UNKNOWN_PNN, NodeFlag
from ctdbpy.wire.extensions import SUSPENDED, TROUBLE, Reason, ReasonReport, Reasons
from ctdbpy.wire.nodes import NodeEntry
from ctdbpy.wire.structures import SockAddr

NODES = [
    NodeEntry(pnn, flags, SockAddr(f"10.0.0.{pnn + 1}", 4379))
    for pnn, flags in enumerate((NodeFlag(0), NodeFlag(0), NodeFlag.DISCONNECTED))
]


@pytest.mark.parametrize(
    ("is_suspended", "seconds", "leader", "expected"),
    [
        pytest.param(True, 31, UNKNOWN_PNN, True, id="no quorum"),
        pytest.param(True, 31, 2, True, id="cut off from the leader"),
        pytest.param(True, 5, UNKNOWN_PNN, False, id="an election"),
        pytest.param(True, 600, 1, False, id="the leader waits for a fence"),
        pytest.param(False, 600, 0, False, id="a long recovery"),
    ],
)
def test_only_a_node_that_no_leader_will_resume_is_stranded(is_suspended, seconds, leader, expected):
    standing = Reasons((Reason(0, 0, 0, 0, SUSPENDED, "no lease"),) * is_suspended)
    assert is_stranded(ReasonReport(standing, recovering_ms=1000 * seconds), NODES, leader) is expected


def test_a_node_that_waits_for_newer_databases_is_not_stranded():
    stale = codes.DATABASES_STALE(peers=[2])
    standing = Reasons(
        (Reason(0, 0, 0, 0, SUSPENDED, "no lease"), Reason(0, 0, 0, 0, TROUBLE, stale.text, stale))
    )
    assert not is_stranded(ReasonReport(standing, recovering_ms=600_000), NODES, UNKNOWN_PNN)
