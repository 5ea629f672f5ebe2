# SPDX-License-Identifier: GPL-3.0-or-later
"""Every node knows the standing risks of all nodes."""

from __future__ import annotations

import pytest

from ctdbpy.conditions import codes
from ctdbpy.core.effects import SendMessage
from ctdbpy.core.inputs import LinkDown, LinkUp, MessageArrived
from ctdbpy.wire.codecs import U32
from ctdbpy.wire.constants import UNKNOWN_PNN
from ctdbpy.wire.controls import Control
from ctdbpy.wire.extensions import NodeRisks, ReasonReport
from ctdbpy.wire.srvids import SRVID_RISKS
from tests.unit.core.fakes import Harness, of_kind, several_nodes

RISKS = [codes.CEPH_FUSE_PAGE_CACHE(mount_point=f"/fs{number}") for number in range(20)]


def linked() -> Harness:
    harness = Harness(several_nodes(3))
    harness.give(LinkUp(1))
    return harness


def sent(effects) -> list[tuple[int, NodeRisks]]:
    messages = [each for each in of_kind(effects, SendMessage) if each.srvid == SRVID_RISKS]
    return [(each.destnode, NodeRisks.unpack(each.data)) for each in messages]


def report(harness: Harness, sender: int, risks: NodeRisks) -> list[tuple[int, NodeRisks]]:
    return sent(harness.give(MessageArrived(sender, SRVID_RISKS, risks.pack())))


def answer(harness: Harness) -> ReasonReport:
    return ReasonReport.unpack(harness.ask(Control.GET_REASONS, U32.pack(UNKNOWN_PNN)).data)


def test_risks_come_with_the_reasons_and_are_neither_warnings_nor_events() -> None:
    harness = linked()
    before = answer(harness)
    report(harness, 0, NodeRisks.of(0, RISKS))
    report(harness, 1, NodeRisks.of(1, RISKS[:1]))
    after = answer(harness)
    assert {each.pnn: each.conditions() for each in after.risks} == {0: RISKS, 1: RISKS[:1]}
    assert (after.standing, after.events) == (before.standing, before.events)
    report(harness, 1, NodeRisks(1))
    assert [each.pnn for each in answer(harness).risks] == [0]


def test_a_node_sends_its_risks_when_they_change_and_when_a_link_comes_up() -> None:
    harness, own = linked(), NodeRisks.of(0, RISKS)
    assert sent(harness.effects) == []
    assert report(harness, 0, own) == [(1, own)]
    assert report(harness, 0, own) == []
    assert sent(harness.give(LinkUp(2))) == [(2, own)]
    harness.give(LinkDown(2, "cut"))
    assert report(harness, 0, NodeRisks(0)) == [(1, NodeRisks(0))]
    assert sent(harness.give(LinkUp(2))) == [(2, NodeRisks(0))]


def test_the_risks_that_the_survey_has_from_an_older_node_are_kept_but_not_passed_on() -> None:
    harness, older = linked(), NodeRisks.of(2, RISKS)
    assert report(harness, 0, older) == []
    assert answer(harness).risks == (older,)


@pytest.mark.parametrize(
    ("sender", "data"), [(1, NodeRisks.of(0, RISKS).pack()), (0, NodeRisks.of(9, RISKS).pack()), (1, b"\1")]
)
def test_a_report_that_is_damaged_or_about_another_node_is_dropped(sender: int, data: bytes) -> None:
    harness = linked()
    harness.give(MessageArrived(sender, SRVID_RISKS, data))
    assert answer(harness).risks == ()
