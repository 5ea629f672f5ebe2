# SPDX-License-Identifier: GPL-3.0-or-later
"""The verdict of a node whose peers are lost names a way out that does not need them."""

from __future__ import annotations

from dataclasses import replace

import pytest

from ctdbpy.conditions import codes
from ctdbpy.core.model.node_history import new_reason
from ctdbpy.diagnosis.health.verdict import evaluate
from ctdbpy.wire.constants import NodeFlag
from ctdbpy.wire.extensions import SUSPENDED
from ctdbpy.wire.maintenance import Maintenance
from tests.unit.diagnosis.health.snapshots import GONE, ONE, UP, sight

DRAINED = {0: Maintenance("fan", "anna", 1)}


@pytest.mark.parametrize(
    ("flags", "pnn"),
    [
        ((NodeFlag.STOPPED, GONE, GONE), 0),
        ((NodeFlag.BANNED, GONE, GONE), 0),
        ((NodeFlag.BANNED, GONE, NodeFlag.STOPPED), 2),
    ],
)
def test_the_last_node_is_to_be_resumed(flags, pnn):
    outage = evaluate(sight(*flags, leader=None, is_recovering=True, maintenance=DRAINED)).outage
    assert f"'ctdbctl node resume {pnn}'" in outage.repair


def test_a_node_in_the_middle_of_its_drain_is_to_be_enabled():
    found = sight(
        *(NodeFlag.PERMANENTLY_DISABLED, GONE, GONE),
        leader=0,
        maintenance=DRAINED,
        addresses={ONE: None},
        interfaces={ONE: {0: (UP,)}},
    )
    assert "'ctdbctl node enable 0'" in evaluate(found).findings[0].repair


@pytest.mark.parametrize(
    "code", [codes.NO_VOTE, codes.NO_QUORUM, codes.TOO_FEW_NODES, codes.ARBITER_NOT_ENROLLED]
)
def test_a_quorum_that_cannot_return_is_to_be_forced(code):
    assert "ctdbctl cluster force-quorum" in code(node=1, absent=[0]).repair


@pytest.mark.parametrize("asked", [1, 2])
def test_a_remote_node_is_no_part_of_the_majority(asked):
    waits = new_reason(1, 2, 2, 0, SUSPENDED, codes.NO_LEASE_FROM_MAIN_SITE())
    found = sight(GONE, 0, 0, leader=None, is_recovering=True, reasons=(waits,), without_vote={2})
    outage = evaluate(replace(found, pnn=asked)).outage
    assert "1 of 2 nodes is up" in outage.text
    assert "ctdbctl cluster force-quorum" in outage.repair


@pytest.mark.parametrize("why", [codes.NO_LEADER(), codes.MAY_NOT_LEAD(), codes.ALL_NODES_INACTIVE(node=1)])
def test_no_repair_needs_a_leader_while_there_is_none(why):
    assert "leader" not in codes.NO_SERVICE(because=why).repair
