# SPDX-License-Identifier: GPL-3.0-or-later
"""A stream calls itself complete only if it is, whatever is lost on the way."""

from __future__ import annotations

import random
from pathlib import PurePosixPath

import pytest

from ctdbpy.admin.remote.clocks import RemoteClock
from ctdbpy.api.changes.ledger import PENDING_MAX, Ledger, Members, Subscriber
from ctdbpy.wire.changes import ChangeReport

BOTH = Members({0: "alpha", 1: "beta"})


def begin(path="/srv/export"):
    ledger, reader = Ledger(), Subscriber(PurePosixPath(path), lambda: None)
    ledger.subscribers.add(reader)
    ledger.update_members(0, BOTH)
    for node in BOTH.nodes:
        ledger.add_report(0, node, ChangeReport(1, 0, 0, 2, "/srv/export"))
    return ledger, reader


@pytest.mark.parametrize(
    ("path", "is_covered"),
    [("/srv/export", True), ("/srv/export/a", True), ("/srv/exports", False), ("/srv", False)],
)
def test_a_watcher_covers_its_directory_and_those_below(path, is_covered):
    ledger, reader = begin(path)
    assert ledger.next_notice(0, reader).is_complete is is_covered


def test_a_reader_that_is_far_behind_gets_a_gap_and_no_backlog():
    ledger, reader = begin()
    assert [ledger.next_notice(0, reader).has_gap for _ in range(2)] == [True, False]
    ledger.add_report(0, 0, ChangeReport(1, 1, 0, 2, "/srv/export", "", tuple(range(PENDING_MAX + 1))))
    assert not reader.inodes
    assert ledger.next_notice(0, reader).has_gap


def test_reports_that_arrive_steadily_but_late_do_not_count():
    ledger, reader = begin()
    for second in range(1, 6):
        ledger.update_members(second, BOTH)
        ledger.add_report(second, 0, ChangeReport(1, second, second * 1_000_000, 2, "/srv/export"))
        ledger.add_report(second, 1, ChangeReport(1, second, second * 250_000, 2, "/srv/export"))
    assert ledger.next_notice(5, reader).reason.startswith("beta may miss changes")


def test_a_slower_clock_does_not_look_late_after_a_day():
    clock = RemoteClock(500, 0)
    assert max(now_s - clock.here_s(500 + now_s * 0.9999, now_s) for now_s in range(0, 86_400, 60)) < 0.001


@pytest.mark.parametrize("seed", range(5))
def test_every_change_is_told_or_followed_by_a_gap(seed):
    chance = random.Random(seed)
    ledger, reader = begin()
    sessions, members = [1, 1], BOTH
    untold, promises = {}, 0
    for step in range(1, 1000):
        now_s = step / 4
        if chance.random() < 0.03:
            members = chance.choice([BOTH, Members({0: "alpha"})])
        ledger.update_members(now_s, members)
        for node in members.nodes:
            inode = 2 * step + node
            untold[inode] = now_s
            fate = chance.choices(["told", "lost", "overflow", "restart"], [50, 1, 1, 1])[0]
            sessions[node] += fate == "restart"
            problem, inodes = "full" if fate == "overflow" else "", (inode,) if fate == "told" else ()
            report = ChangeReport(sessions[node], step, step * 250_000, 2, "/srv/export", problem, inodes)
            if fate != "lost":
                ledger.add_report(now_s, node, ChangeReport.unpack(report.pack()))
        if chance.random() < 0.4:
            notice = ledger.next_notice(now_s, reader)
            untold = {
                key: at for key, at in untold.items() if key not in notice.inodes and not notice.has_gap
            }
            assert all(at_s > notice.as_of_s for at_s in untold.values())
            promises += not notice.has_gap
    assert promises > 100
