# SPDX-License-Identifier: GPL-3.0-or-later
"""Heartbeats over a long line: node 0 leads, and node 1 is remote."""

from __future__ import annotations

import pytest

from tests.unit.net.heartbeat_net import MS, Net, S


def line(round_trip_ms: int) -> Net:
    net = Net(2)
    net.way_us, net.delay_us = round_trip_ms * MS // 2, 10 * MS
    for pnn, node in enumerate(net.nodes):
        node.set_far(((1 - pnn, round_trip_ms + 20, pnn == 0),))
        net.tell(pnn, needed=0, leader=0)
    net.run(3 * S)
    assert net.holds(1)
    for events in net.events:
        events.clear()
    return net


@pytest.mark.parametrize("round_trip_ms", [10, 200, 600])
def test_a_remote_lease_outlasts_loss_and_short_gaps(round_trip_ms: int) -> None:
    net = line(round_trip_ms)
    for _ in range(20):
        net.loss = 0.1
        net.run(S)
        net.loss = 0.0
        net.run(S + 7 * MS)
        net.cut = {(0, 1), (1, 0)}
        net.run(300 * MS)
        net.cut = set()
        net.run(S)
    assert net.events == [[], []]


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
        net.nodes[0].set_far(((1, 10, True),))
    while net.holds(1):
        net.run(MS)
    net.run(98 * MS)
    assert net.sights(0, 1) == []
    net.run(50 * MS)
    assert net.sights(0, 1) == ["silent"]
