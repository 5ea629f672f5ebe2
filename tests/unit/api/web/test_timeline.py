# SPDX-License-Identifier: GPL-3.0-or-later
"""The verdict of the past, from events that nodes report about themselves and about each other."""

from __future__ import annotations

import pytest

from ctdbpy.api.web.timeline import replay
from ctdbpy.conditions import codes
from ctdbpy.core.model.node_history import new_reason
from ctdbpy.diagnosis.health.verdict import Snapshot
from ctdbpy.nas.audit.model import ADDED, REMOVED, Change, Record, maintenance_key
from ctdbpy.wire.constants import NodeFlag
from ctdbpy.wire.structures import NodeEntry, SockAddr

ALONE = codes.NO_QUORUM(up=1, total=3, needed=2, node=0, absent=[1, 2])
FINE = "OK: OK OK OK"


def own(second, pnn, kind, what, flags=0):
    return new_reason(second * 10**6, pnn, pnn, flags, kind, what)


def link(second, source, pnn, *, is_up):
    flags = NodeFlag.UNHEALTHY | (0 if is_up else NodeFlag.DISCONNECTED)
    why = codes.LINK_UP() if is_up else codes.NODE_SILENT()
    return new_reason(second * 10**6, pnn, source, flags, "flags", why)


def all_links(second, pnn, *, is_up):
    ends = [pair for peer in {0, 1, 2} - {pnn} for pair in ((pnn, peer), (peer, pnn))]
    return [link(second, *pair, is_up=is_up) for pair in ends]


def maintenance(second, pnn, action):
    return Record(second, second * 10**6, 0, "anna", "ctdbctl", Change(maintenance_key(pnn), action))


def timeline(*events, asked=0, healthy=(0, 1, 2), **facts):
    nodes = tuple(NodeEntry(pnn, 0, SockAddr(f"192.0.2.{pnn + 1}")) for pnn in range(3))
    present = Snapshot(asked, nodes, leader=0, addresses={"192.0.2.9": 0}, **facts)
    # The last event keeps the present from hiding a mistake in the replay.
    events = [*(own(1, pnn, "flags", "healthy") for pnn in healthy), *events, own(900, 0, "recovery", "")]
    found = replay(events, present, 10**9)
    assert facts or "00:15:00" not in found.periods[-1].at
    return found


def story(*events, **options):
    """The verdict on the service and on each node, for each period."""
    periods = timeline(*events, **options).periods
    return [f"{each.level}: {' '.join(each.services.values())}" for each in periods]


@pytest.mark.parametrize("asked", [0, 2])
def test_a_node_that_was_cut_off_does_not_speak_for_the_others(asked):
    cut = [*all_links(10, 2, is_up=False), own(10, 2, "suspended", ALONE)]
    back = [*all_links(20, 2, is_up=True), own(20, 2, "suspended", codes.RESUMED())]
    assert story(*cut, *back, asked=asked) == [FINE, "WARNING: OK OK ERROR", FINE]


def test_the_last_view_of_a_dead_node_does_not_hide_an_outage():
    assert story(
        *(link(10, pnn, 2, is_up=False) for pnn in (0, 1)),
        link(20, 0, 1, is_up=False),
        own(20, 0, "suspended", ALONE),
        *(own(30, pnn, "flags", codes.NODE_STARTING()) for pnn in (1, 2)),
        *all_links(30, 1, is_up=True),
        *all_links(30, 2, is_up=True),
        own(30, 0, "suspended", codes.RESUMED()),
    ) == [FINE, "WARNING: OK OK ERROR", "ERROR: ERROR UNKNOWN UNKNOWN", FINE]


def test_maintenance_is_no_problem_until_no_node_is_left():
    out = [own(10 + 10 * pnn, pnn, "flags", "disabled", NodeFlag.PERMANENTLY_DISABLED) for pnn in range(3)]
    out += [maintenance(9 + 10 * pnn, pnn, ADDED) for pnn in range(3)]
    periods = story(*out, *(own(50, pnn, "flags", "enabled") for pnn in range(3)))
    assert periods[1] == "OK: MAINTENANCE OK OK" and periods[3].startswith("ERROR")


def test_a_warning_ends_although_its_text_was_changed_or_cut():
    first, long = (codes.REPORTED_TEXT(text=text) for text in ("at 91 %", "x" * 2000))
    warnings = {10: first, 20: long, 30: codes.ENDED(because=codes.REPORTED_TEXT(text="x" * 1000))}
    periods = story(*(own(second, 1, "trouble", each) for second, each in warnings.items()))
    assert periods == [FINE, "WARNING: OK WARNING OK", "WARNING: OK WARNING OK", FINE]


def test_the_last_period_is_the_present_verdict():
    assert story(damaged={"secrets.tdb": "bad"}) == [FINE, "WARNING: WARNING OK OK"]


def levels_of_a_start(*events):
    started = [own(1, pnn, "flags", codes.NODE_STARTING(), NodeFlag.UNHEALTHY) for pnn in range(3)]
    linked = [*all_links(10, 1, is_up=True), *all_links(10, 2, is_up=True)]
    checked = [own(100 + 20 * pnn, pnn, "flags", "healthy") for pnn in range(3)]
    return [each.partition(":")[0] for each in story(*started, *linked, *events, *checked, healthy=())]


def test_a_slow_start_is_no_outage():
    assert set(levels_of_a_start()) == {"STARTING", "OK"}


def test_a_start_that_fails_is_an_outage():
    failed = (own(30, pnn, "health", "cannot start up", NodeFlag.UNHEALTHY) for pnn in range(3))
    assert "ERROR" in levels_of_a_start(*failed)


def test_a_node_that_still_starts_hides_no_outage():
    full = codes.FILE_SYSTEM_FULL(what="the share directory", path="/a", more="")
    assert "ERROR" in levels_of_a_start(
        own(125, 0, "trouble", full), own(130, 0, "trouble", codes.ENDED(because=full))
    )


def titles(*events):
    """The incidents after the first and before the last event of `timeline`, the oldest first."""
    return [(each.label, each.is_problem, each.text) for each in timeline(*events).incidents[-2:0:-1]]


def reboot(off, on, healthy):
    return [
        *(link(off, pnn, 2, is_up=False) for pnn in (0, 1)),
        own(on, 2, "flags", codes.NODE_STARTING(), NodeFlag.UNHEALTHY),
        own(on, 2, "suspended", ALONE),
        *all_links(on + 1, 2, is_up=True),
        own(on + 3, 2, "suspended", codes.RESUMED()),
        own(healthy, 2, "flags", "healthy"),
    ]


@pytest.mark.parametrize("on", [13, 100])
def test_the_last_problem_is_the_power_loss_and_not_the_start_after_it(on):
    (problem,) = (each for each in timeline(*reboot(10, on, 200)).incidents if each.is_problem)
    assert problem.text.startswith("node 2 cannot be reached")
    assert (problem.label, problem.is_over, problem.seconds) == ("Warning", True, on + 1 - 10)


def test_a_planned_reboot_is_no_problem():
    drain = [maintenance(10, 2, ADDED), own(11, 2, "flags", "stopped", NodeFlag.STOPPED)]
    found = titles(*drain, *reboot(30, 100, 200), maintenance(201, 2, REMOVED))
    assert not any(is_problem for _label, is_problem, _text in found)
    assert ("Maintenance", False, "2 nodes serve, and 1 public address; node 2 in maintenance") in found


def test_a_start_that_fails_is_a_problem():
    failed = own(150, 2, "health", "cannot start up", NodeFlag.UNHEALTHY)
    assert titles(*reboot(10, 100, 200), failed)[1] == (
        "Warning",
        True,
        "node 2 is unhealthy: cannot start up",
    )


def test_a_node_that_was_disabled_without_a_drain_stays_a_warning():
    def disabled(second):
        flag = NodeFlag.PERMANENTLY_DISABLED
        return own(second, 2, "flags", "asked for", flag), own(second + 20, 2, "flags", "enabled")

    # The end of the earlier drain is missing in the audit trail.
    found = titles(maintenance(10, 2, ADDED), *disabled(10), *disabled(100))
    assert [each[0] for each in found] == ["Maintenance", "Back to normal", "Warning", "Back to normal"]
