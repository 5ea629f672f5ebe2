# SPDX-License-Identifier: GPL-3.0-or-later
"""The events `outofservice`, `inservice` and `catchup`."""

from __future__ import annotations

import errno

import pytest

from ctdbpy.conditions import codes
from ctdbpy.core.inputs import EventEnded, Paused
from ctdbpy.wire.constants import NodeFlag
from ctdbpy.wire.controls import Control
from tests.unit.core.events.test_health import names
from tests.unit.core.failover.test_addresses import alone
from tests.unit.core.fakes import Harness


def test_a_node_whose_scripts_stop_nothing_returns_healthy():
    harness = Harness()
    harness.ask(Control.STOP_NODE)
    harness.advance(30)
    harness.ask(Control.CONTINUE_NODE)
    assert not harness.node.state.own.flags
    harness.advance(30)
    assert (names(harness).count("outofservice"), names(harness).count("inservice")) == (1, 0)


def test_a_node_with_a_stopped_service_returns_unhealthy_and_retries_the_start():
    harness = Harness()
    harness.ask(Control.STOP_NODE)
    harness.advance(2)
    harness.hold_events = True
    harness.advance(2)
    harness.hold_events = False
    (event,) = (each for each in harness.events if each.name == "outofservice")
    harness.give(EventEnded(event.event_id, 0, "", conditions=(codes.NODE_STARTING(),)))
    assert harness.node.state.own.flags == NodeFlag.STOPPED
    harness.verdicts["inservice"] = harness.verdicts["monitor"] = (errno.ENOEXEC, "49.winbind failed")
    harness.ask(Control.CONTINUE_NODE)
    assert harness.node.state.own.flags == NodeFlag.UNHEALTHY
    harness.advance(20)
    failures = names(harness).count("inservice")
    harness.verdicts.clear()
    harness.advance(60)
    assert names(harness).count("inservice") == failures + 1 > 2
    assert not harness.node.state.own.flags


@pytest.mark.parametrize("status", [0, errno.ENOEXEC, errno.ETIMEDOUT])
def test_a_node_that_was_left_out_takes_no_address_until_catchup_has_ended(status):
    harness = alone()
    addresses = harness.node.components.addresses
    harness.ask(Control.STOP_NODE)
    harness.advance(10)
    harness.held_events = {"catchup"}
    harness.ask(Control.CONTINUE_NODE)
    harness.advance(10)
    assert not harness.node.state.is_recovering
    assert (addresses.available(), addresses.last_resort_addresses(may_take=True)) == ([], [])
    (event,) = (each for each in harness.events if each.name == "catchup")
    harness.give(EventEnded(event.event_id, status))
    assert addresses.available()


def test_a_recovery_that_leaves_no_node_out_needs_no_catchup():
    harness = alone()
    harness.give(Paused(2.0))
    harness.advance(10)
    assert not harness.node.state.is_recovering and "catchup" not in names(harness)
