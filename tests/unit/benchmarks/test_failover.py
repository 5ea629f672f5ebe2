# SPDX-License-Identifier: GPL-3.0-or-later
"""The results that benchmarks/failover calculates from its clients and its prober."""

from __future__ import annotations

import dataclasses
from pathlib import Path

import pytest

from benchmarks.blocks import ATTEMPT, block, spoilt
from benchmarks.interruptions import FAULTS, Run, render
from benchmarks.rounds import append, load
from ctdbpy.errors import LabError
from ctdbpy.lab.clients.arp_watch import Answer, longest_double_s

RUN = Run(
    flavour="ctdbpy",
    fault="power",
    began="2026-11-21T09:00:00.000",
    led=True,
    load=1.5,
    interruption=0.7,
    others=0.3,
    back=0.2,
    double=0.0,
    late=0,
    lost=0,
    course=("0.6 connected",),
)


@pytest.mark.parametrize(
    ("cards", "questions"), [("a a b b a", 0), ("a ab ab ab b", 3), ("ab ab b ab a ab", 2)]
)
def test_only_an_unbroken_run_of_answers_by_two_cards_counts_as_double(cards, questions):
    answers = [Answer(number, "x", card) for number, each in enumerate(cards.split()) for card in each]
    assert longest_double_s(answers, "x", interval_s=1) == questions


def test_late_blocks_and_lost_ones_are_distinguished() -> None:
    attempts = b"".join(ATTEMPT.pack(attempt) for attempt in (0, 2, 2, 3)) + b"\1"
    data = block(0, 0) + block(1, 1) + block(2, 3)
    assert list(spoilt(data, attempts)) == [(1, True), (2, False), (3, False)]


def test_the_table_names_missing_results() -> None:
    slow = dataclasses.replace(RUN, interruption=1.6, lost=1, flavour="ctdbpy")
    theirs = dataclasses.replace(RUN, interruption=30.0, flavour="debian")
    lines = render([RUN, slow, theirs]).splitlines()
    interruption = next(line for line in lines if line.startswith("power: interruption"))
    assert "30.00 (30.00 .. 30.00) x1" in interruption
    assert "1.15 (0.70 .. 1.60) x2  median <= 1 MISSED  most <= 1.5 MISSED" in interruption
    assert next(line for line in lines if line.startswith("power: lost")).endswith("most <= 0 MISSED")
    assert not any(line.startswith("frozen") for line in lines)


def test_runs_with_fencing_have_a_column_that_names_the_fenced_nodes() -> None:
    frozen = dataclasses.replace(RUN, fault="frozen", late=3)
    fenced = dataclasses.replace(RUN, fault="frozen", fencing=True, off=True, interruption=0.8)
    killed = dataclasses.replace(RUN, fault="daemon", fencing=True)
    lines = render([frozen, fenced, killed, dataclasses.replace(killed, off=True)]).splitlines()

    def line(begin: str) -> str:
        return " ".join(next(line for line in lines if line.startswith(begin)).split())

    assert lines[0].split() == ["s", "Debian", "ctdbpy", "ctdbpy,", "fencing", "wanted"]
    assert "- 0.70 (0.70 .. 0.70) x1 0.80 (0.80 .. 0.80) x1 median <= 1 met" in line("frozen: interruption")
    assert line("frozen: late").endswith("3.00 (3.00 .. 3.00) x1 0.00 (0.00 .. 0.00) x1 most <= 0 met")
    assert line("frozen: off").endswith("1 of 1 all met")
    assert line("daemon: off").endswith("1 of 2 none MISSED")
    assert not any(line.startswith("frozen: off") for line in render([frozen]).splitlines())


def test_saved_runs_are_read_again(tmp_path: Path) -> None:
    saved = tmp_path / "runs"
    append(saved, RUN)
    (run,) = load(saved, Run)
    assert dataclasses.replace(run, course=tuple(run.course)) == RUN
    saved.write_text("{}\n")
    with pytest.raises(LabError, match="cannot use the measurement"):
        load(saved, Run)


def test_all_unplanned_faults_have_the_same_bounds() -> None:
    bounds = {name: (fault.middle_s, fault.most_s) for name, fault in FAULTS.items()}
    assert {bounds[name] for name in ("power", "unplugged", "private", "frozen", "daemon")} == {(1.0, 1.5)}
    assert bounds["moveip"] == bounds["drain"] == (None, 0.3)
