# SPDX-License-Identifier: GPL-3.0-or-later
"""rpcd_witness never reads IPREALLOCATED and then an answer that it would discard."""

from __future__ import annotations

import pytest

from ctdbpy.core.effects import DropClient, SendControl, SendMessage
from ctdbpy.core.failover.witness import HANDLER_TIMEOUT_S
from ctdbpy.core.inputs import ClientConnected, LinkDown, LinkUp, ReplyArrived
from ctdbpy.wire.controls import Control
from ctdbpy.wire.packets import ReplyControl
from ctdbpy.wire.srvids import SRVID_IPREALLOCATED
from tests.unit.core.fakes import Harness, of_kind, several_nodes

WITNESS = 9


@pytest.fixture
def harness():
    harness = Harness(several_nodes(2))
    harness.give(LinkUp(1))
    harness.running_with_all()
    harness.connect()
    harness.give(ClientConnected(WITNESS, 99, 0, "rpcd_witness, login uid 0"))
    harness.send(WITNESS, Control.REGISTER_SRVID, srvid=SRVID_IPREALLOCATED)
    return harness


def messages(harness):
    harness.advance(0.02)
    return sum(each.srvid == SRVID_IPREALLOCATED for each in of_kind(harness.effects, SendMessage))


def handler(harness):
    """Yields before each of its steps."""
    for opcode, pnn in ((Control.GET_NODEMAP, 0), (Control.GET_PUBLIC_IPS, 0), (Control.GET_PUBLIC_IPS, 1)):
        yield
        _, effects = harness.send(WITNESS, opcode, dest=pnn)
    yield
    (asked,) = of_kind(effects, SendControl)
    harness.give(ReplyArrived(1, ReplyControl(0, 0, 1, asked.reqid, 0)))


def test_runs_that_end_during_the_handler_share_one_message_after_it(harness):
    for _ in handler(harness):
        harness.ask(Control.IPREALLOCATED)
        assert messages(harness) == 1
    for _ in handler(harness):
        assert messages(harness) == 2
    assert messages(harness) == 2


def test_a_request_that_crosses_the_message_is_answered_after_the_handler(harness):
    harness.ask(Control.IPREALLOCATED)
    reqid, _ = harness.send(WITNESS, Control.GET_PNN)
    for _ in handler(harness):
        harness.advance(0.02)
        assert not harness.replies(harness.effects, reqid) and harness.records.deferred == {WITNESS}
    assert harness.replies(harness.advance(0.02), reqid) and not harness.records.deferred


def test_the_message_waits_for_the_answer_to_a_call(harness):
    harness.records.calling.add(WITNESS)
    harness.ask(Control.IPREALLOCATED)
    assert messages(harness) == 0
    harness.records.calling.clear()
    assert messages(harness) == 1


@pytest.mark.parametrize("has_ended", [False, True])
def test_a_process_that_hangs_or_ends_does_not_keep_the_message_from_others(harness, has_ended):
    harness.ask(Control.IPREALLOCATED)
    harness.ask(Control.IPREALLOCATED)
    if has_ended:
        harness.hang_up(WITNESS)
    else:
        harness.advance(HANDLER_TIMEOUT_S)
    assert messages(harness) == 2
    assert len(of_kind(harness.effects, DropClient)) == (0 if has_ended else 1)


def test_a_request_for_the_node_map_that_crosses_the_message_is_answered_again(harness):
    harness.ask(Control.IPREALLOCATED)
    reqid, _ = harness.send(WITNESS, Control.GET_NODEMAP)
    list(handler(harness))
    assert harness.replies(harness.advance(0.02), reqid)


def test_a_handler_that_has_asked_a_lost_node_is_not_waited_for(harness):
    harness.ask(Control.IPREALLOCATED)
    harness.send(WITNESS, Control.GET_NODEMAP)
    harness.send(WITNESS, Control.GET_PUBLIC_IPS, dest=1)
    harness.give(LinkDown(1, "a test"))
    harness.advance(0.02)
    assert not harness.records.deferred
