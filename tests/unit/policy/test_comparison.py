# SPDX-License-Identifier: GPL-3.0-or-later
"""Only a result counts in the comparison of nodes, never the lack of one."""

from __future__ import annotations

import pytest

from ctdbpy.core.model.parts import parse_report
from ctdbpy.policy.comparison import fails_alone, is_better


@pytest.mark.parametrize(
    ("peer", "own", "expected"),
    [
        ("+a +b", "+a -b", True),
        ("+a -b", "-a -b", True),
        ("+a -b", "+a -b", False),
        ("+a -b", "-a +b", False),
        ("+a", "+a -b", False),
        ("+a +b", "+a", False),
    ],
)
def test_a_better_peer_serves_more_and_nothing_less(peer, own, expected):
    assert is_better(parse_report(peer), parse_report(own)) is expected


@pytest.mark.parametrize(
    ("reports", "expected"), [("-a, +a,", True), ("-a, +a, -a", False), ("-a, ,", False), (", +a", False)]
)
def test_a_node_fails_alone_if_one_peer_passes_and_none_fails(reports, expected):
    own, *peers = map(parse_report, reports.split(","))
    assert fails_alone("a", own, peers) is expected
