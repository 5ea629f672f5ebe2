# SPDX-License-Identifier: GPL-3.0-or-later
"""Only a result counts in the comparison of nodes, never the lack of one."""

from __future__ import annotations

import pytest

from ctdbpy.core.model.parts import parse_report
from ctdbpy.policy.comparison import HANGS_ALONE, Faults, fails_alone, is_better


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


def faults(text):
    """Scripts in upper case fail, and those in lower case hang. "!" says that the node hangs alone."""
    failed = {HANGS_ALONE if each == "!" else each.lower() for each in text if not each.islower()}
    return Faults(frozenset(failed), frozenset(filter(str.islower, text)))


@pytest.mark.parametrize(
    ("fewer", "more"), [("A", "AB"), ("a", "aB"), ("a", "aA"), ("A", "Ab!"), ("a!", "aB"), ("", "A")]
)
def test_a_node_with_only_some_of_the_faults_of_another_is_better(fewer, more):
    assert faults(fewer).are_fewer_than(faults(more))
    assert not faults(more).are_fewer_than(faults(fewer))


@pytest.mark.parametrize(("one", "other"), [("A", "A"), ("A", "B"), ("a", "A"), ("A", "Ab"), ("a", "a!")])
def test_neither_other_faults_nor_a_hang_that_may_be_load_make_a_node_worse(one, other):
    assert not faults(one).are_fewer_than(faults(other))
    assert not faults(other).are_fewer_than(faults(one))
