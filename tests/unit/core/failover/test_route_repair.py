# SPDX-License-Identifier: GPL-3.0-or-later
"""Event scripts restore their routes after another program has changed the host's network."""

from __future__ import annotations

from ctdbpy.core.failover.route_repair import EVENTS_MAX, PERIOD_S
from ctdbpy.core.inputs import RoutesDisturbed
from tests.unit.core.failover.test_addresses import alone
from tests.unit.core.failover.test_takeovers import Addressed
from tests.unit.core.fakes import Harness


def events(harness):
    return [each.name for each in harness.events if each.name != "monitor"]


def test_a_burst_of_changes_causes_one_event():
    harness = alone()
    harness.events.clear()
    for _ in range(3):
        harness.give(RoutesDisturbed())
    harness.advance(1)
    assert events(harness) == ["ipreallocated"]


def test_endless_changes_leave_time_for_health_checks_and_the_last_one_is_not_forgotten():
    harness = alone()
    harness.events.clear()
    for _ in range(3 * EVENTS_MAX):
        harness.give(RoutesDisturbed())
        harness.advance(0.5)
    assert len(events(harness)) == EVENTS_MAX
    harness.advance(PERIOD_S)
    assert len(events(harness)) == EVENTS_MAX + 1


def test_a_node_that_is_cut_off_runs_no_event():
    harness = Harness(nodes=Addressed().nodes[0].config.nodes)
    harness.give(RoutesDisturbed())
    harness.advance(1)
    assert "ipreallocated" not in events(harness)
