# SPDX-License-Identifier: GPL-3.0-or-later
"""When a node that lacks a share fails its check. tests/cluster/test_closed_shares.py has real peers."""

from __future__ import annotations

from unittest.mock import patch

import pytest

from ctdbpy.conditions import codes
from ctdbpy.errors import ServiceError
from ctdbpy.runtime.node import Node
from ctdbpy.servers.storage import availability
from ctdbpy.servers.storage.availability import DELAY_MAX_S, DELAY_S, Fault


@pytest.fixture
def fails(tmp_path):
    """Runs a check. A node is given by the shares that it lacks; it can still read those in lower case."""
    node = Node(tmp_path, tmp_path / "state", {}, is_health_check=True)
    (tmp_path / "events/legacy").mkdir(parents=True)
    (tmp_path / "events/legacy/50.samba.script").touch(0o755)

    def faults(node):
        return {each.upper(): Fault(codes.NOTE(text=each), can_read=each.islower()) for each in node}

    def check(now_s, own, *peers, has_addresses=True):
        answers = {
            pnn: None if peer is None else availability._failed_probes({"samba": faults(peer)})
            for pnn, peer in enumerate(peers)
        }
        with (
            patch.object(availability, "_survey", return_value=(answers, DELAY_S)),
            patch.object(availability, "_has_addresses", return_value=has_addresses),
            patch("time.monotonic", return_value=now_s),
        ):
            try:
                availability.check(node, "samba", "ABC", {}, faults(own))
            except ServiceError as error:
                return str(error)
        return ""

    return check


@pytest.mark.parametrize(
    ("own", "peer", "reason"),
    [
        ("A", "", "A"),
        ("AB", "A", "B"),
        ("A", "a", "A"),
        ("a", "", "a"),
        ("A", "A", ""),
        ("AB", "C", ""),
        ("A", "b", ""),
        ("A", None, ""),
    ],
)
def test_a_node_fails_only_beside_one_that_serves_a_strict_superset(fails, own, peer, reason):
    assert not fails(0, own, peer)
    assert fails(DELAY_S, own, peer) == reason
    assert not fails(DELAY_S + 1, own, own)


def test_unmounting_and_mounting_on_one_node_after_the_other_fails_no_check(fails):
    for step, peers in enumerate([("", ""), ("A", ""), ("A", "A"), ("A", ""), ("", "")]):
        for second in range(8):
            assert not fails(8 * step + second, "A", *peers)


def test_a_flapping_peer_does_not_delay_the_move_for_ever(fails):
    for second in range(int(DELAY_MAX_S)):
        assert not fails(second, "A", "", "A" * (second % 2))
    assert fails(DELAY_MAX_S, "A", "", "")


def test_a_peer_that_does_not_answer_neither_begins_nor_ends_a_move(fails):
    assert not fails(0, "A", "")
    assert not fails(DELAY_S, "A", None)
    assert fails(DELAY_S + 1, "A", "")
    assert fails(DELAY_S + 2, "A", None)


def test_a_starting_node_takes_no_address_from_a_better_one(fails):
    assert fails(0, "A", "", has_addresses=False)


def test_a_starting_node_waits_for_the_answer_of_a_busy_peer(fails):
    assert fails(0, "A", None, has_addresses=False)
    assert not fails(1, "A", "A", has_addresses=False)
