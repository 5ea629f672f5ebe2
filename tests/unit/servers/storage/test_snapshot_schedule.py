# SPDX-License-Identifier: GPL-3.0-or-later
"""Which snapshots are taken, and which are kept."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta

import pytest

from ctdbpy.config.schema.storage import CEPHFS
from ctdbpy.errors import InvalidArgument
from ctdbpy.servers.storage import locations, snapshots
from ctdbpy.servers.storage.snapshot_schedule import expired, is_due, merge, normalize

START = datetime(2026, 12, 1, 14, 37, tzinfo=UTC)


def follow(schedule, taken, *times):
    for now in times:
        taken |= {now} if is_due(schedule, taken, now) else set()
        taken -= set(expired(schedule, taken))
    return taken


def hours(count, start=START):
    return [start + timedelta(minutes=20 * each) for each in range(3 * count)]


def test_the_first_snapshot_of_each_period_is_kept():
    taken = follow("hourly=3,daily=2", set(), *hours(72))
    assert [f"{each:%d. %H:%M}" for each in sorted(taken)] == [
        "03. 00:17",
        "04. 00:17",
        "04. 12:17",
        "04. 13:17",
        "04. 14:17",
    ]


@pytest.mark.parametrize("jump", [timedelta(days=4000), timedelta(days=-4000)])
def test_a_clock_that_jumps_costs_at_most_one_snapshot(jump):
    before = follow("hourly=10", set(), *hours(20))
    assert len(before - follow("hourly=10", set(before), START + jump)) <= 1


def test_names_in_the_future_are_reported_and_make_no_snapshot_expire(tmp_path, monkeypatch):
    monkeypatch.setattr(locations, "kind_of", lambda _path: CEPHFS)
    future = [f"ctdbpy-2099.01.0{day}-00.00.00" for day in (1, 2)]
    for name in future:
        (tmp_path / ".snap" / name).mkdir(parents=True)
    for now in hours(3):
        assert snapshots.follow_schedule(str(tmp_path), "hourly=2", now) == future
    kept = sorted(each.name for each in (tmp_path / ".snap").iterdir())
    assert kept == ["ctdbpy-2026.12.01-16.17.00", "ctdbpy-2026.12.01-17.17.00", *future]


def test_a_snapshot_by_command_lives_as_long_as_its_hour():
    extra = START + timedelta(minutes=5)
    assert extra in follow("hourly=3,daily=2", {START, extra}, *hours(2))
    assert extra not in follow("hourly=3,daily=2", {START, extra}, *hours(4))


def test_a_schedule_is_read_as_people_write_it():
    assert normalize(" Daily = 7, hourly=24 ") == "hourly=24,daily=7"
    assert normalize("off") == normalize("") == ""


@pytest.mark.parametrize("text", ["daily", "daily=0", "daily=1,daily=2", "yearly=1", "hourly=91", "daily=٣"])
def test_a_bad_schedule_is_refused(text):
    with pytest.raises(InvalidArgument):
        normalize(text)


def test_shares_of_one_directory_keep_what_any_of_them_wants():
    assert merge(["daily=2", "", "hourly=4,daily=30"]) == "hourly=4,daily=30"
    assert merge(["daily=7"]) == "daily=7"
    with pytest.raises(InvalidArgument, match="the most is 90"):
        merge(["hourly=60", "daily=60"])


def test_the_list_has_the_newest_first_and_tells_scheduled_ones_from_the_others(tmp_path, monkeypatch):
    assert snapshots.why_unsupported(str(tmp_path)) == "snapshots need CephFS"
    monkeypatch.setattr(locations, "kind_of", lambda _path: CEPHFS)
    first, second = "ctdbpy-2026.12.01-00.00.00", "ctdbpy-2026.12.01-09.30.12"
    for name in ("mine", first, "_top_1", second):
        (tmp_path / ".snap" / name).mkdir(parents=True)
    found = snapshots.describe(str(tmp_path), "daily=2")
    assert [(each.name, each.kind) for each in found] == [
        (second, "manual"),
        (first, "scheduled"),
        ("_top_1", "inherited"),
        ("mine", "other"),
    ]
    assert [each.time_s for each in found[1:3]] == [datetime(2026, 12, 1, tzinfo=UTC).timestamp(), None]
