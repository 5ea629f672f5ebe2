# SPDX-License-Identifier: GPL-3.0-or-later
"""Debian's `ctdb` tool, unmodified, prints the same about one node of ours as about one of Debian's."""

from __future__ import annotations

import re

import pytest

from tests.interop.conftest import Pair
from tests.interop.conversations import CONVERSATIONS
from tests.interop.masks import check_same, masked, outline

# The layout is compared, not the numbers: the daemons need different numbers of packets.
COUNTERS = [
    "ctdb statistics",
    "ctdb -X statistics",
    "ctdb statisticsreset",
    "ctdb statistics -n 0",
    "ctdb attach counted.tdb",
    "ctdb dbstatistics counted.tdb | sed '/Num Hot Keys/,$d'",
    "ctdb dbstatistics frobnicate.tdb",
]


@pytest.mark.parametrize("topic", CONVERSATIONS)
def test_the_tool_prints_the_same_with_both_daemons(request, transcripts, topic):
    # This topic lists all databases, so it must not see those of other tests.
    both = request.getfixturevalue("fresh_pair" if topic == "attach and detach" else "pair")
    check_same(*transcripts(both, lambda stand: masked(stand.converse(CONVERSATIONS[topic]))))


def test_statistics_have_the_same_rows(pair, transcripts):
    check_same(*transcripts(pair, lambda stand: outline(stand.converse(COUNTERS))))


def test_a_reset_clears_the_counters(pair: Pair) -> None:
    stand = pair.ours
    stand.converse(
        ["ctdb attach reset.tdb", *(f"ctdb writekey reset.tdb k{number} v" for number in range(20))]
    )
    before = _counter(stand.converse(["ctdb statistics"]), "total_calls")
    stand.converse(["ctdb statisticsreset"])
    after = _counter(stand.converse(["ctdb statistics"]), "total_calls")
    assert after < before
    assert before >= 20


def test_the_memory_report_looks_like_a_talloc_report(pair: Pair) -> None:
    """The pattern with which upstream's own test of `dumpmemory` checks every line."""
    wanted = re.compile(
        r"(full )?talloc report on '?.+'? \(total +\d+ bytes in +\d+ blocks\)"
        r"| +.+ contains +\d+ bytes in +\d+ blocks \(ref -?\d+\)( 0x[0-9a-f]+)?"
        r"| +reference to: .+"
    )
    for stand in pair.running:
        report = stand.cluster.tool("n0", "dumpmemory").stdout.splitlines()
        assert len(report) >= 10
        assert [line for line in report if not wanted.fullmatch(line)] == []


@pytest.mark.long
def test_a_backup_of_either_flavour_restores_on_the_other(pair: Pair) -> None:
    fill = ["ctdb attach moved.tdb persistent", """printf '"a" "1"\\n"b" "2"\\n' | ctdb ptrans moved.tdb"""]
    for giver, taker in ((pair.ours, pair.debian), (pair.debian, pair.ours)):
        giver.converse([*fill, "ctdb backupdb moved.tdb /tmp/moved"])
        taker.lab.path("n0", "/tmp/moved").write_bytes(giver.lab.path("n0", "/tmp/moved").read_bytes())
        restored = taker.converse(
            ["ctdb restoredb /tmp/moved", "ctdb pfetch moved.tdb a", "ctdb pfetch moved.tdb b"]
        )
        assert restored.splitlines()[-4:] == [
            "$ ctdb pfetch moved.tdb a",
            "1",
            "$ ctdb pfetch moved.tdb b",
            "2",
        ]


def _counter(statistics: str, name: str) -> int:
    found = re.search(rf"^ +{name} +(\d+)$", statistics, re.MULTILINE)
    assert found, f"no row {name} in:\n{statistics}"
    return int(found[1])
