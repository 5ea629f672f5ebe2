# SPDX-License-Identifier: GPL-3.0-or-later
"""Races for names: agents of all nodes do the same to a name at the same moment, and only one may succeed."""

from __future__ import annotations

import os
import time

from ctdbpy.admin.qualify.steps.state import AgentState
from ctdbpy.waiting import sleep_until


def race_to_create(
    _state: AgentState, *, directory: str, begin_s: float, step_s: float, rounds: int
) -> list[int]:
    """Create one file in each round, exclusively. Returns the rounds in which this agent created it."""
    won = []
    for number in range(rounds):
        sleep_until(begin_s + number * step_s)
        try:
            os.close(os.open(f"{directory}/{number}", os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600))
        except FileExistsError:
            continue
        won.append(number)
    return won


def race_to_rename(
    _state: AgentState, *, directory: str, name: str, begin_s: float, step_s: float, rounds: int
) -> list[int]:
    """Rename the file of each round to this agent's name. Returns the rounds in which that succeeded."""
    won = []
    for number in range(rounds):
        sleep_until(begin_s + number * step_s)
        try:
            os.rename(f"{directory}/{number}", f"{directory}/{number}.{name}")
        except FileNotFoundError:
            continue
        won.append(number)
    return won


def replace(_state: AgentState, *, file: str, seconds: float, pause_s: float) -> int:
    """Replace a file by rename, repeatedly. Returns how often."""
    done = 0
    deadline_s = time.monotonic() + seconds
    while time.monotonic() < deadline_s:
        with open(f"{file}.new", "w") as stream:
            stream.write(f"{done:08}")
        os.rename(f"{file}.new", file)
        done += 1
        time.sleep(pause_s)
    return done


def find_always(_state: AgentState, *, file: str, seconds: float, pause_s: float) -> dict[str, int]:
    """Open a file that is being replaced, repeatedly. Counts how often it was missing or incomplete."""
    found = {"looks": 0, "missing": 0, "incomplete": 0}
    deadline_s = time.monotonic() + seconds
    while time.monotonic() < deadline_s:
        found["looks"] += 1
        try:
            with open(file) as stream:
                found["incomplete"] += len(stream.read()) != 8
        except FileNotFoundError:
            found["missing"] += 1
        time.sleep(pause_s)
    return found
