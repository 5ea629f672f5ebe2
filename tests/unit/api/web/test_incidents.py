# SPDX-License-Identifier: GPL-3.0-or-later
"""Events form incidents, whose titles are the verdicts of their times."""

from __future__ import annotations

from ctdbpy.api.web.incidents import INCIDENTS_MAX, Span, find_incidents
from ctdbpy.core.model.node_history import new_reason
from ctdbpy.nas.audit.model import ADDED, Change, Record
from ctdbpy.wire.constants import NodeFlag

FINE = (0, "OK", "", "fine")


def event(second, kind="address", text="moves", flags=0):
    return new_reason(second * 10**6, 1, 0, flags, kind, text)


def incidents(*periods, events=(), now=200):
    """The incidents, the oldest first, if each period begins with an event."""
    ends = [*(each[0] for each in periods[1:]), now]
    spans = [Span(each[0] * 10**6, end * 10**6, *each[1:]) for each, end in zip(periods, ends, strict=True)]
    return find_incidents([*(event(each[0]) for each in periods), *events], spans, {1: "n1"})[::-1]


def test_a_maintenance_belongs_to_the_events_that_follow_its_beginning():
    spans = [Span(0, 20 * 10**6, *FINE[1:]), Span(20 * 10**6, 30 * 10**6, "OK", "maintenance", "drained")]
    assert find_incidents([event(0), event(21)], spans, {})[0].label == "Maintenance"


def test_an_incident_has_the_verdict_that_lasted_longest_at_its_worst_level():
    found = incidents(
        (0, "STARTING", "no_service", "alone"),
        (20, "OK", "", "fine"),
        (22, "OK", "maintenance", "drained"),
        (25, "OK", "", "fine"),
        (40, "ERROR", "storage", "full on one"),
        (50, "ERROR", "storage", "full on all"),
        (80, "ERROR", "storage", "full on the last"),
        (90, "OK", "", "fine"),
        (150, "WARNING", "trouble", "nearly full"),
        (160, "WARNING", "trouble", "nearly full"),
        (170, "ERROR", "domain", "no trust"),
        (190, "ERROR", "no_service", "no leader"),
    )
    assert [(each.label, each.seconds, each.is_over, each.text) for each in found] == [
        ("Started", 20, True, "fine"),
        ("Maintenance", 0, True, "drained"),
        ("Storage error", 50, True, "full on all"),
        ("Warning", 50, False, "nearly full"),
        ("n1", 0, True, "address: moves"),
        ("Domain error", 30, False, "no trust"),
        ("Outage", 10, False, "no leader"),
    ]
    assert (found[2].began_at[14:19], found[2].ended_at[14:19]) == ("00:40", "01:30")


def test_without_a_new_verdict_the_most_severe_event_is_the_title():
    change = Record(1, 51 * 10**6, 1, "anna", "ctdbctl", Change("share/docs", ADDED))
    lost = event(101, "flags", "silent", NodeFlag.DISCONNECTED)
    found = incidents(FINE, events=[event(50), change, event(100), lost])
    assert [(each.level, each.text) for each in found[1:]] == [
        ("", "share 'docs' added by 'anna' with ctdbctl"),
        ("", "disconnected, says node 0: silent"),
    ]


def test_many_harmless_incidents_do_not_hide_the_last_problem():
    periods = FINE, (10, "WARNING", "trouble", "full"), (20, "OK", "", "fine")
    found = incidents(*periods, events=[event(100 + 10 * each) for each in range(100)], now=2000)
    assert len(found) == INCIDENTS_MAX and found[0].text == "full"
