# SPDX-License-Identifier: GPL-3.0-or-later
"""Numbers of events rise from run to run, whatever the clock says."""

from __future__ import annotations

from pathlib import Path

from ctdbpy.daemon.files.event_numbers import EVENTS_PER_RUN_MAX, first_number

YEAR_US = 365 * 86400 * 10**6


def test_numbers_follow_the_clock(tmp_path: Path) -> None:
    assert first_number(tmp_path, 0, 50 * YEAR_US) == 50 * YEAR_US
    assert first_number(tmp_path, 0, 51 * YEAR_US) == 51 * YEAR_US


def test_numbers_rise_although_the_clock_was_set_back_or_the_daemon_starts_again_at_once(
    tmp_path: Path,
) -> None:
    first = first_number(tmp_path, 0, 50 * YEAR_US)
    assert first_number(tmp_path, 0, 0) == first + EVENTS_PER_RUN_MAX
    assert first_number(tmp_path, 0, first) == first + 2 * EVENTS_PER_RUN_MAX


def test_a_damaged_or_missing_file_is_no_reason_not_to_start(tmp_path: Path) -> None:
    (tmp_path / "events.0").write_text("x")
    assert first_number(tmp_path, 0, 7 * EVENTS_PER_RUN_MAX) == 7 * EVENTS_PER_RUN_MAX
    assert first_number(tmp_path / "missing", 0, 7 * EVENTS_PER_RUN_MAX) == 7 * EVENTS_PER_RUN_MAX
