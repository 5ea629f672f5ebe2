# SPDX-License-Identifier: GPL-3.0-or-later
"""Heartbeats over a long line: node 0 leads, and node 1 is remote."""

from __future__ import annotations

import pytest

from tests.unit.net.heartbeats.heartbeat_net import MS, Net, S

BOTH_WAYS = {(0, 1), (1, 0)}


def line(round_trip_ms: int) -> Net:
    net = Net(2)
    net.way_us, net.delay_us = round_trip_ms * MS // 2, 10 * MS
    for pnn, node in enumerate(net.nodes):
        node.set_remote_peers(((1 - pnn, round_trip_ms + 20, pnn == 0),))
        net.tell(pnn, needed=0, leader=0)
    net.run(3 * S)
    assert net.holds(1)
    for events in net.events:
        events.clear()
    return net


def interrupt(net: Net, gap_us: int, ways: set[tuple[int, int]] = BOTH_WAYS) -> None:
    net.cut = ways
    net.run(gap_us)
    net.cut = set()
    net.run(S)


def until_silent_ms(net: Net) -> int:
    """Cut the line. Returns the time until the leader declares the remote node silent."""
    began_us, net.cut = net.now_us, BOTH_WAYS
    while "silent" not in net.sights(0, 1):
        net.run(MS)
    return (net.now_us - began_us) // MS


@pytest.mark.parametrize("round_trip_ms", [10, 200, 600])
def test_a_remote_lease_outlasts_loss_and_short_gaps(round_trip_ms: int) -> None:
    net = line(round_trip_ms)
    for _ in range(20):
        net.loss = 0.1
        net.run(S)
        net.loss = 0.0
        net.run(S + 7 * MS)
        interrupt(net, 300 * MS)
    assert net.events == [[], []]


def test_the_cut_of_a_steady_line_is_noticed_sooner() -> None:
    new, steady = line(200), line(200)
    steady.loss = 0.01
    steady.run(60 * S)
    assert steady.events == [[], []]
    assert 790 < until_silent_ms(new) < 840
    assert 630 < until_silent_ms(steady) < 680


@pytest.mark.parametrize("ways", [{(0, 1)}, {(1, 0)}, BOTH_WAYS])
def test_a_short_gap_prepares_a_steady_line_for_a_longer_one(ways: set[tuple[int, int]]) -> None:
    net = line(200)
    net.run(10 * S)
    interrupt(net, 180 * MS, ways)
    net.run(60 * S)
    interrupt(net, 300 * MS)
    assert net.events == [[], []]


def test_a_line_is_steady_again_ten_minutes_after_a_gap() -> None:
    net = line(200)
    interrupt(net, 300 * MS)
    net.run(600 * S)
    assert until_silent_ms(net) < 680


@pytest.mark.parametrize("steady_in_ms", range(-400, 400, 100))
def test_a_line_that_becomes_steady_keeps_its_longer_promises(steady_in_ms: int) -> None:
    net = line(200)
    net.way_us = net.delay_us = 0
    net.run(7400 * MS - steady_in_ms * MS)
    net.cut = {(1, 0)}
    while net.holds(1):
        net.run(MS)
    net.run(98 * MS)
    assert net.sights(0, 1) == []


@pytest.mark.parametrize("is_shorter_now", [False, True])
@pytest.mark.parametrize("round_trip_ms", [10, 200, 600])
def test_a_remote_node_stops_an_interval_before_it_is_silent(
    round_trip_ms: int, is_shorter_now: bool
) -> None:
    net = line(round_trip_ms)
    # The worst case: the leader hears a heartbeat as soon as it is sent.
    net.way_us = net.delay_us = 0
    net.run(S)
    net.cut = {(1, 0)}
    if is_shorter_now:
        net.nodes[0].set_remote_peers(((1, 10, True),))
    while net.holds(1):
        net.run(MS)
    net.run(98 * MS)
    assert net.sights(0, 1) == []
    net.run(50 * MS)
    assert net.sights(0, 1) == ["silent"]
