# SPDX-License-Identifier: GPL-3.0-or-later
"""What a round of `./dev bench programs` hands to the performance page."""

from __future__ import annotations

from benchmarks import figures
from benchmarks.real_programs.results import Round
from ctdbpy.lab.clients.programs import Outcome, Report
from ctdbpy.lab.clients.programs.workload import Job


def test_a_round_counts_the_harm_at_both_addresses_and_only_true_bystanders(tmp_path, monkeypatch):
    monkeypatch.setenv(figures.VARIABLE, str(tmp_path / "figures"))
    outcomes = [
        Outcome(Job("smb", "affected", "holder"), 9, 2.0, ["refused"], ["two holders"]),
        Outcome(Job("smb", "affected", "sqlite3"), 1, 50.0, ["locked"], [], cannot_run=True),
        Outcome(Job("smb", "other", "dd"), 9, 7.0, ["refused"], ["a hole"]),
        Outcome(Job("smb", "other", "lock"), 9, 1.0, [], []),
        Outcome(Job("smb", "third", "lock"), 9, 5.0, [], []),
    ]
    before, after = ["n0", "n1", "n2"], ["n2", "n1", "n2"]
    Round("ctdbpyd", "drain", Report(outcomes), before, after, set(), None, []).record("ctdbpy")
    assert {each.subject: each.values for each in figures.read(tmp_path / "figures")} == {
        "drain smb": {"wait_s": 2.0, "still_waits": False, "errors": 2, "locks_lost": 1, "wrong_data": 1},
        "drain smb lock": {"wait_s": 1.0},
    }
