# SPDX-License-Identifier: GPL-3.0-or-later
"""For which absent nodes a leader waits."""

from __future__ import annotations

import pytest

from ctdbpy.core.quorum import QuorumRule
from ctdbpy.core.records.rosters import are_databases_lost, nodes_to_wait_for, parse_data_status

TWO, THREE = "lock 0-1", "majority 0-2"

CASES = {
    "a single node": ("none 0", {0: "lacking 7 1 0"}, []),
    "a new cluster": (THREE, {0: "lacking", 1: "lacking"}, []),
    "the first upgrade": (TWO, {0: "unknown"}, []),
    "both lost power": (TWO, {0: "stored 7 1 0-1"}, [1]),
    "went down last": (TWO, {0: "stored 7 2 0"}, []),
    "died while its peer joined": (TWO, {0: "stored 7 2 0 1"}, [1]),
    "went down last, but lost a file": (TWO, {0: "lacking 7 2 0"}, [1]),
    "a failover": (TWO, {0: "running 7 1 0-1"}, []),
    "a failover to a node that was banned": (TWO, {0: "running 7 2 1"}, []),
    "resumed after its peer died": (TWO, {0: "stored 7 2 1"}, [1]),
    "all are there": (TWO, {0: "lacking", 1: "stored 7 2 0"}, []),
    "a majority after a power cut": (THREE, {0: "stored 7 1 0-2", 1: "stored 7 2 1-2"}, []),
    "a majority by an empty disk": (THREE, {0: "lacking", 1: "stored 7 1 0-2"}, [2]),
    "the same with a node that was cut off": (THREE, {0: "lacking", 1: "running 7 1 0-2"}, [2]),
    "a majority by a foreign machine": (THREE, {0: "stored 9 1 0", 1: "stored 7 1 0-2"}, [2]),
    "a majority with a damaged file": (THREE, {0: "lacking 7 1 0-2", 1: "stored 7 1 0-2"}, []),
    "the same, and the other was left out": (THREE, {0: "lacking 7 2 0,2", 1: "running 7 1 0-2"}, [2]),
    "a majority with an earlier release": (THREE, {0: "", 1: "stored 7 1 0-2"}, []),
    "a majority of witnesses": (THREE, {0: "stored 7 2 2", 1: "stored 7 1 0-2"}, [2]),
    "the last member is from a snapshot": (THREE, {0: "stored 7 2 1-2", 1: "stored 7 1 0-2"}, [2]),
    "new nodes join the only one": (THREE, {0: "stored 7 1 0", 1: "lacking"}, []),
    "the last members were deleted": (THREE, {0: "stored 7 2 3-4", 1: "stored 7 2 3-4"}, []),
}


@pytest.mark.parametrize("case", CASES)
def test_the_nodes_that_are_waited_for(case: str) -> None:
    rule, said, absent = CASES[case]
    assert (
        nodes_to_wait_for(
            QuorumRule.parse(rule), {pnn: parse_data_status(text) for pnn, text in said.items()}
        )
        == absent
    )


@pytest.mark.parametrize("text", ["running 7 2 0-2,4", "stored 7 2 0 1-2", "lacking"])
def test_a_holding_is_read_as_it_is_written(text: str) -> None:
    assert parse_data_status(text).text == text


@pytest.mark.parametrize("text", ["", "new words", "stored 7 2", "stored 7 x 0", "stored 7 2 2-0"])
def test_an_invalid_roster_counts_as_none(text: str) -> None:
    assert parse_data_status(text).roster is None


@pytest.mark.parametrize(
    ("texts", "are_lost"),
    [
        (["lacking", "lacking"], False),
        (["lacking", "lacking wiped"], True),
        (["lacking wiped", "stored 7 1 0-1"], False),
        (["lacking wiped", "unknown"], False),
    ],
)
def test_only_nodes_that_know_of_no_cluster_begin_a_new_one(texts, are_lost):
    present = dict(enumerate(map(parse_data_status, texts)))
    assert [each.text for each in present.values()] == texts
    assert are_databases_lost(present) is are_lost
