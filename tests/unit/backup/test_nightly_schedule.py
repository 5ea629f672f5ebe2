# SPDX-License-Identifier: GPL-3.0-or-later
"""When a node begins a nightly backup, and what the status shows."""

from __future__ import annotations

import datetime
import time
from dataclasses import replace

import pytest

from ctdbpy.backup.nightly_schedule import RETRY_S, SAME_NODE_RETRY_S, Result, Schedule, Series
from ctdbpy.backup.subject import NIGHTLY_INTERVAL_S, NIGHTLY_TIMEOUT_S
from ctdbpy.conditions import codes

DAY_S = 24 * 3600
NEW = Series("/backups", has_secrets=True, number=1)


@pytest.fixture(autouse=True)
def central_europe():
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("TZ", "CET-1CEST,M3.5.0,M10.5.0/3")
        time.tzset()
        yield
    time.tzset()


def at(text):
    return datetime.datetime.fromisoformat(text).timestamp()


def node(pnn, now_s, active=(0, 1, 2)):
    return Schedule(pnn, active, now_s, datetime.time(2, 30))


def attempts(first_s, days, result, skews_s=(0, 0, 0)):
    """Let each node look at its interval. Returns the node and the time of each attempt."""
    series, found = NEW, []
    for now_s in range(int(first_s), int(first_s + days * DAY_S), NIGHTLY_INTERVAL_S):
        for pnn, skew_s in enumerate(skews_s):
            if (schedule := node(pnn, now_s + skew_s)).is_due(series):
                series = replace(schedule.begin(series), result=result)
                found.append((pnn, now_s))
    return found


@pytest.mark.parametrize("day", ["2027-01-10", "2027-03-26", "2027-10-29"])
def test_there_is_one_backup_at_once_and_one_each_night_also_when_the_clocks_change(day):
    first_s = at(f"{day} 12:00")
    first, *others = (now_s for _pnn, now_s in attempts(first_s, 4, Result.COMPLETE))
    assert first == first_s
    assert len(others) == len({time.localtime(each).tm_yday for each in others}) == 4
    assert time.strftime("%H:%M", time.localtime(others[-1])) == "02:30"


def test_a_night_without_a_node_is_made_up_for():
    series = replace(node(0, at("2027-01-10 02:30")).begin(NEW), result=Result.COMPLETE)
    assert not node(1, at("2027-01-11 02:29")).is_due(series)
    assert node(1, at("2027-01-11 17:00")).is_due(series)


@pytest.mark.parametrize("result", [Result.FAILED, Result.PARTIAL, Result.RUNNING])
def test_a_failure_is_retried_each_hour_by_another_node(result):
    first_s = at("2027-01-10 12:00")
    expected = [(number % 2, first_s + number * RETRY_S) for number in range(24)]
    assert attempts(first_s, 1, result) == expected
    assert node(0, first_s + SAME_NODE_RETRY_S).is_due(node(0, first_s).begin(NEW))


@pytest.mark.parametrize("skew_s", [-400 * DAY_S, -DAY_S, -1800, 1800, DAY_S, 400 * DAY_S])
def test_a_wrong_clock_neither_stops_the_backups_nor_multiplies_them(skew_s):
    assert 5 <= len(attempts(at("2027-01-10 12:00"), 4, Result.COMPLETE, (0, skew_s, 0))) <= 6


def test_a_backup_from_the_future_is_reported_until_its_node_is_right_or_gone():
    now_s = at("2027-01-10 12:00")
    series = replace(node(1, now_s + 400 * DAY_S).begin(NEW), result=Result.COMPLETE)
    assert "node 1 has dated" in node(0, now_s).problems(series)[0].text
    assert node(1, now_s).is_due(series)
    assert node(0, now_s, active=(0, 2)).is_due(series)


def test_an_attempt_that_does_not_end_is_reported_until_another_has_ended():
    now_s = at("2027-01-10 12:00")
    series = node(1, now_s).begin(NEW)
    missed = (codes.NIGHTLY_BACKUP_MISSED(maker=1),)
    assert node(0, now_s + 60).problems(series) == ()
    assert node(0, now_s + 60, active=(0, 2)).problems(series) == missed
    assert node(1, now_s + 60).problems(series) == missed
    assert node(0, now_s + NIGHTLY_TIMEOUT_S).problems(series) == missed
    retried = node(0, now_s + RETRY_S).begin(series)
    assert node(2, now_s + RETRY_S + 60).problems(retried) == missed
