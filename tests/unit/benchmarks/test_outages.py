# SPDX-License-Identifier: GPL-3.0-or-later
"""`./dev bench clients` sums up what clients report, and marks what is worse than with ctdbd."""

from __future__ import annotations

from dataclasses import replace

import pytest

from benchmarks.blocks import block
from benchmarks.outages import faults, table
from benchmarks.outages.trial import Outcome, Result, sum_up
from benchmarks.outages.writer import Record

_CTDBD = Outcome(wait_s=10.0, sessions_lost=2, errors=["refused"], writes_lost=0)


def test_only_what_happens_after_the_fault_counts():
    records = [
        Record("a", 0, 0.0, 9.0, is_acknowledged=True, errors=["at the start"]),
        Record("a", 1, 9.5, 12.0, attempt=3, is_acknowledged=True, sessions_lost=1, errors=["x", "y"]),
        Record("a", 2, 12.2, 12.3),
    ]
    assert sum_up(records, {"a": block(0, 0) + block(1, 3)}, began_s=10.0) == Outcome(2.5, 1, ["x; y"], 0)


@pytest.mark.parametrize(
    ("stored", "lost"),
    [
        ({"a": block(0, 0) + block(1, 1) + block(2, 0)}, 0),
        ({"a": block(0, 0) + block(1, 1)}, 0),
        ({"a": block(0, 0) + block(1, 0)}, 1),
        ({"a": block(0, 0)}, 1),
        ({}, 2),
    ],
)
def test_an_acknowledged_record_is_lost_if_it_is_missing_or_an_earlier_attempt_overwrote_it(stored, lost):
    records = [
        Record("a", 0, 0.0, 0.1, is_acknowledged=True),
        Record("a", 1, 1.0, 2.0, attempt=1, is_acknowledged=True),
        Record("a", 2, 2.2, 2.3),
    ]
    assert sum_up(records, stored, began_s=0.5).writes_lost == lost


def test_a_client_that_still_waits_is_shown():
    outcome = sum_up([Record("a", 0, 1.0, 301.0, sessions_lost=1)], {}, began_s=0.0)
    assert table.cell(outcome) == "over 300.0 s; 1 / 0 / 0"


@pytest.mark.parametrize(
    ("change", "is_worse"),
    [
        ({}, False),
        ({"wait_s": 12.4}, False),
        ({"wait_s": 12.6}, True),
        ({"wait_s": 0.1, "sessions_lost": 3}, True),
        ({"wait_s": 0.1, "errors": ["one", "two"]}, True),
        ({"wait_s": 0.1, "writes_lost": 1}, True),
        ({"still_waits": True}, True),
    ],
)
def test_a_cell_is_marked_if_it_is_worse_in_any_respect(change, is_worse):
    ours = replace(_CTDBD, **change)
    row = table.render({"a fault": (Result(_CTDBD, _CTDBD), Result(_CTDBD, ours))}).splitlines()[2]
    cells = [cell.strip() for cell in row.split("|")[1:-1]]
    assert cells[:4] == ["a fault", *["10.0 s; 2 / 1 / 0"] * 3]
    assert cells[4] == (f"**{table.cell(ours)}**" if is_worse else table.cell(ours))


@pytest.mark.parametrize("result", [Result(_CTDBD, None), Result(_CTDBD, replace(_CTDBD, still_waits=True))])
def test_a_kept_result_is_read_back(tmp_path, result):
    path = tmp_path / "power" / "result.json"
    assert table.load(path) is None
    table.save(path, result)
    assert table.load(path) == result


def test_rows_are_chosen_by_name_and_length():
    assert [fault.key for fault in faults.chosen("silent")] == ["silent:1", "silent:4"]
    assert [fault.title for fault in faults.chosen("pause-all:7")] == ["all nodes paused for 7 s"]
    for fault in faults.STANDARD:
        assert fault in faults.chosen(fault.key)


@pytest.mark.parametrize("word", ["flood", "power:3", "pause:", "pause:-1", "pause:nan", "pause:inf"])
def test_a_wrong_row_is_refused(word):
    with pytest.raises(ValueError, match=r"no fault|no length|no number of seconds"):
        faults.chosen(word)
