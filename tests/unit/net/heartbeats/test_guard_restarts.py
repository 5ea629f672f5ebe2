# SPDX-License-Identifier: GPL-3.0-or-later
"""Boot ids have no order, so a late heartbeat of an earlier guard looks like the first one of a new guard."""

from __future__ import annotations

from tests.unit.net.heartbeats.heartbeat_net import MS, S


def test_the_present_guard_is_heard_again_after_a_late_heartbeat_of_a_forgotten_one(pair):
    # This guard has heard node 0, so its heartbeat does not count as forged.
    earlier = pair.nodes[1]
    earlier.tick(pair.clock(1) + 200 * MS)
    (_, late), *_ = earlier.pop_datagrams()
    # Node 0 remembers only the last two boot ids.
    for _ in range(2):
        pair.nodes[1] = pair.born(1, 2)
        pair.tell(1)
        pair.run(S)
    pair.nodes[0].receive(pair.clock(0), 1, late)
    pair.run(S)
    pair.link(0, 1, False)
    pair.link(0, 1, True)
    pair.run(S)
    assert pair.sights(0, 1)[-1] == "live"
    assert pair.holds(0) and pair.holds(1)
