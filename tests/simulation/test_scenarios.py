# SPDX-License-Identifier: GPL-3.0-or-later
"""Golden scenarios: a list of inputs to a cluster, and the log that it writes.

`python -m ctdbpy.sim --scenario FILE --update` writes a new log. Read the differences, then keep it.
"""

from __future__ import annotations

from pathlib import Path

import pytest

from ctdbpy.sim import scenarios

FILES = sorted((Path(__file__).parent / "scenarios").glob("*.txt"))
_IN_THE_GATE = {"arbiter-node-commits-alone-and-dies", "leader-loses-power", "lock-lost", "two-nodes-split"}
_SLOW = {
    "daemon-stalls",
    "fence-command-fails",
    "follower-loses-power",
    "frozen-and-fenced",
    "leader-isolated",
    "leader-killed",
    "leader-pauses",
    "leader-shut-down",
    "leader-stopped",
    "mesh",
    "node-added",
    "one-way-partition",
}


def _tier(name: str) -> list[pytest.MarkDecorator]:
    if name in _IN_THE_GATE:
        return []
    return [pytest.mark.release if name in _SLOW else pytest.mark.ci]


@pytest.mark.parametrize(
    "file",
    [pytest.param(file, marks=_tier(file.stem)) for file in FILES],
    ids=lambda file: file.stem,
)
def test_a_scenario_has_the_recorded_log(file: Path) -> None:
    text = file.read_text()
    played = scenarios.play(text)
    assert played.failures == ()
    assert played.story == scenarios.story_of(text), "python -m ctdbpy.sim --scenario FILE --update"


def test_there_are_scenarios_of_every_kind() -> None:
    assert len(FILES) >= 12


def test_an_unknown_word_in_a_scenario_is_refused() -> None:
    with pytest.raises(ValueError, match="do_explode"):
        scenarios.play("at 0 explode all\nend 1\n")
    with pytest.raises(ValueError, match="line 2"):
        scenarios.play("nodes 3\nboot all\nend 1\n")
