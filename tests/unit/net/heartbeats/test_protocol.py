# SPDX-License-Identifier: GPL-3.0-or-later
"""Heartbeats on virtual time: how nodes see each other, and when a node holds a lease."""

from __future__ import annotations

import struct

from hypothesis import given, settings
from hypothesis import strategies as st

from ctdbpy.net.heartbeats.protocol import Heartbeats
from tests.unit.net.heartbeats.heartbeat_net import MS, NOBODY, START_US, Net, S, boots


def test_two_nodes_see_each_other_and_hold_leases(pair: Net) -> None:
    assert pair.sights(0, 1) == ["live"]
    assert pair.sights(1, 0) == ["live"]
    assert pair.holds(0) and pair.holds(1)
    left_us = pair.nodes[0].serve_until_us - pair.clock(0)
    assert 190 * MS <= left_us <= 400 * MS


def test_one_datagram_goes_to_each_node_in_an_interval() -> None:
    node = Heartbeats(0, 1)
    node.set_peers((0, 1, 2))
    sent = []
    now_us = START_US
    while now_us < START_US + S:
        now_us = max(node.deadline_us, now_us)
        node.tick(now_us)
        sent += [pnn for pnn, _data in node.pop_datagrams()]
    assert sent.count(0) == 0
    assert 10 <= sent.count(1) <= 11
    assert sent.count(1) == sent.count(2)


def test_a_node_that_falls_silent_has_stopped_before_it_is_reported(pair: Net) -> None:
    pair.cut = {(1, 0), (0, 1)}
    pair.run(390 * MS)
    assert pair.sights(0, 1) == ["live"]
    pair.run(200 * MS)
    assert pair.sights(0, 1) == ["live", "silent"]
    assert pair.sights(1, 0) == ["live", "silent"]
    kinds = pair.kinds(1)
    assert kinds[-2:] == ["lease_lost", "seen"]
    text = next(str(event[3]) for event in pair.events[0] if len(event) == 4 and event[2] == "silent")
    assert "limit 5 x 100 ms" in text and "no heartbeat for 0.5" in text


def test_a_node_that_needs_no_lease_never_loses_one() -> None:
    net = Net(2)
    net.tell(0, needed=0)
    net.run(S)
    assert net.nodes[0].serve_until_us == 0
    assert "lease_lost" not in net.kinds(0)


def test_the_leader_has_to_be_among_the_nodes_that_confirm() -> None:
    net = Net(3)
    net.tell_all()
    net.tell(0, needed=1, leader=2)
    net.run(S)
    assert net.holds(0)
    net.cut = {(2, 0)}
    net.run(S)
    assert not net.holds(0)
    assert [kind for kind in net.kinds(0) if kind.startswith("lease")] == ["lease_held", "lease_lost"]
    texts = [str(event[1]) for event in net.events[0] if event[0] == "lease_lost"]
    assert "its leader, node 2, does not confirm" in texts[-1]


def test_a_node_may_keep_its_addresses_without_the_leaders_confirmation() -> None:
    net = Net(3)
    net.tell_all()
    net.tell(0, needed=1, leader=2, keeps=True)
    net.tell(1, needed=1, leader=2)
    net.run(S)
    net.cut = {(2, 0), (2, 1)}
    net.run(S)
    node, other = net.nodes[0], net.nodes[1]
    assert not net.holds(0) and not net.holds(1)
    assert node.hold_until_us > net.clock(0)
    assert other.hold_until_us == other.serve_until_us
    net.cut |= {(1, 0)}
    net.run(S)
    assert node.hold_until_us < net.clock(0)
    net.progressing[0] = False
    net.cut = {(2, 0), (2, 1)}
    net.link(0, 1, False)
    net.link(0, 1, True)
    net.tell(0, needed=1, leader=2, keeps=True)
    net.run(5 * S)
    # The daemon is stalled: the others continue without this node, under any leader.
    assert node.hold_until_us < net.clock(0)
    net.tell(0, needed=0)
    assert 0 < node.hold_until_us < net.clock(0)
    net.progressing[0] = True
    net.run(S)
    assert node.hold_until_us == 0


def test_as_many_nodes_as_needed_have_to_confirm() -> None:
    net = Net(5)
    net.tell_all(needed=2)
    net.run(S)
    assert net.holds(0)
    net.cut = {(1, 0), (2, 0)}
    net.run(S)
    assert net.holds(0)
    net.cut |= {(3, 0)}
    net.run(S)
    assert not net.holds(0)
    net.cut = set()
    for other in (1, 2, 3):
        net.link(0, other, False)
        net.link(0, other, True)
    net.tell(0, needed=2)
    net.run(S)
    assert net.holds(0)
    assert [kind for kind in net.kinds(0) if kind.startswith("lease")][-1] == "lease_held"


def test_a_node_that_is_left_out_loses_its_lease_at_once(pair: Net) -> None:
    """A node that loses its link to another continues without it.

    It says so, and withdraws its confirmation.
    """
    pair.linked[0].clear()
    pair.tell(0, needed=0)
    pair.run(2 * MS)
    assert not pair.holds(1)
    assert pair.sights(0, 1) == ["live"]


def test_a_node_declared_silent_gets_a_lease_only_on_a_new_link(pair: Net) -> None:
    pair.cut = {(1, 0)}
    pair.run(700 * MS)
    assert pair.sights(0, 1) == ["live", "silent"]
    pair.cut = set()
    pair.run(S)
    assert pair.sights(0, 1) == ["live", "silent", "live"]
    assert not pair.holds(1)
    pair.link(0, 1, False)
    pair.link(0, 1, True)
    pair.run(10 * MS)
    assert pair.holds(1)


def test_a_stalled_daemon_loses_its_lease_before_others_learn_of_it(pair: Net) -> None:
    pair.progressing[1] = False
    held: list[bool] = []
    pair.watch = lambda: held.append(pair.holds(1)) if "stalled" in pair.sights(0, 1) else None
    pair.run(3 * S)
    assert pair.sights(0, 1) == ["live", "stalled"]
    assert held and not any(held)
    # A stalled node does not confirm the leases of others either.
    assert not pair.holds(0)
    pair.progressing[1] = True
    pair.run(S)
    assert pair.sights(0, 1) == ["live", "stalled", "live"]
    assert pair.holds(0) and pair.holds(1)


def test_the_end_of_a_daemon_is_sent_three_times(pair: Net) -> None:
    pair.nodes[1].daemon_gone()
    now_us = pair.clock(1)
    sent = []
    for _ in range(3):
        now_us = max(now_us, pair.nodes[1].deadline_us)
        pair.nodes[1].tick(now_us)
        sent += [(now_us - pair.clock(1), pnn) for pnn, _data in pair.nodes[1].pop_datagrams()]
    assert [pnn for _us, pnn in sent] == [0, 0, 0]
    assert [us for us, _pnn in sent] == [0, 20 * MS, 40 * MS]
    assert pair.nodes[1].deadline_us > now_us + 1000 * S
    assert pair.nodes[1].serve_until_us == 1


def test_one_message_about_the_end_is_enough(pair: Net) -> None:
    pair.nodes[1].daemon_gone()
    pair.run(MS)
    assert pair.sights(0, 1) == ["live", "gone"]


def test_a_node_with_frozen_databases_is_seen_as_still(pair: Net) -> None:
    pair.tell(1, still=True)
    pair.run(MS)
    assert pair.sights(0, 1) == ["live", "still"]
    assert pair.holds(0)
    pair.tell(1, still=False)
    pair.run(MS)
    assert pair.sights(0, 1) == ["live", "still", "live"]


def test_a_pause_is_reported_first_and_no_node_is_declared_silent_for_it(pair: Net) -> None:
    told = len(pair.events[0])
    pair.awake_us[0] = pair.now_us + 3 * S
    pair.run(3 * S + 400 * MS)
    new = pair.events[0][told:]
    assert new[0][0] == "paused"
    assert abs(float(new[0][-1]) - 3.0) < 0.2
    assert new[1][0] == "lease_lost"
    assert "silent" not in pair.sights(0, 1)
    # The other node has noticed the silence, so the two need a new link.
    assert pair.sights(1, 0) == ["live", "silent", "live"]


def test_a_node_without_a_guard_confirms_by_its_link() -> None:
    net = Net(2)
    net.cut = {(0, 1), (1, 0)}
    net.tell_all()
    net.run(3 * S)
    assert net.holds(0) and net.holds(1)
    assert net.sights(0, 1) == ["unknown"]
    assert "only keepalives" in str(net.events[0][-1])
    net.link(0, 1, False)
    net.run(MS)
    assert not net.holds(0)


def test_a_port_blocked_one_way_makes_no_node_silent() -> None:
    """The deaf node relies on the link alone. A node that it does not hear must not take it for dead."""
    net = Net(2)
    net.carries = False
    net.blocked = {(0, 1)}
    net.tell_all()
    net.run(3 * S)
    net.blocked = {(0, 1), (1, 0)}
    net.run(3 * S)
    assert net.sights(0, 1) == ["unknown"]
    assert net.sights(1, 0) == ["unknown"]
    assert net.holds(0) and net.holds(1)


def test_with_a_port_that_stays_blocked_the_link_alone_counts_again_after_a_time() -> None:
    net = Net(2)
    net.carries = False
    for node in net.nodes:
        node.set_limits(100 * MS, 5, 2 * S, 10 * S)
    net.tell_all()
    net.run(S)
    net.cut = {(0, 1), (1, 0)}
    net.run(S)
    net.link(0, 1, False)
    net.link(0, 1, True)
    net.run(7 * S)
    assert not net.holds(0)
    net.run(3 * S)
    assert net.holds(0) and net.holds(1)


def test_a_restarted_guard_knows_which_nodes_have_a_guard() -> None:
    net = Net(2)
    net.cut = {(1, 0)}
    net.nodes[0].set_guarded((1,))
    net.tell_all()
    net.run(S)
    assert not net.holds(0)


def test_after_a_restart_the_new_boot_counts_and_the_old_one_does_not(pair: Net) -> None:
    old = pair.nodes[1]
    old.tick(pair.clock(1) + 200 * MS)
    late = old.pop_datagrams()[0][1]
    pair.nodes[1] = pair.born(1, 2)
    pair.tell(1)
    pair.run(S)
    assert pair.sights(0, 1) == ["live"]
    assert pair.holds(0) and pair.holds(1)
    outdated = pair.nodes[0].outdated
    pair.nodes[0].receive(pair.clock(0), 1, late)
    assert pair.nodes[0].outdated == outdated + 1


def test_late_packets_of_an_earlier_guard_do_not_last() -> None:
    """A node that has itself just started cannot tell which of two guards is the earlier one."""
    net = Net(2)
    net.tell_all()
    net.run(1 * S)
    late = Heartbeats(1, next(boots))
    late.set_peers((0, 1))
    late.daemon_gone()
    late.tick(START_US)
    for pnn, data in late.pop_datagrams():
        net.nodes[pnn].receive(net.clock(pnn), 1, data)
    net.run(300 * MS)
    assert net.nodes[0].outdated > 0
    net.link(0, 1, False)
    net.link(0, 1, True)
    net.run(1 * S)
    assert net.sights(0, 1)[-1] == "live"
    assert net.holds(1)


def test_a_shorter_limit_does_not_shorten_leases_that_were_confirmed_before() -> None:
    net = Net(2)
    for node in net.nodes:
        node.set_limits(S, 5, 20 * S)
    net.tell_all()
    net.run(10 * S)
    net.cut = {(0, 1), (1, 0)}
    net.nodes[0].set_limits(100 * MS, 5, 2 * S)
    net.run(1500 * MS)
    assert "silent" not in net.sights(0, 1)
    assert net.holds(1)
    net.run(4 * S)
    assert "silent" in net.sights(0, 1)
    assert not net.holds(1)


def test_invalid_heartbeats_are_ignored(pair: Net) -> None:
    node = pair.nodes[0]
    sender = Heartbeats(1, next(boots))
    sender.set_peers((0, 1))
    sender.update(0, NOBODY, (0,), False, 1)
    sender.tick(START_US)
    good = sender.pop_datagrams()[0][1]
    assert len(good) == 64

    def changed(offset: int, value: bytes) -> bytes:
        return good[:offset] + value + good[offset + len(value) :]

    bad = [
        b"",
        good[:63],
        changed(0, b"XXXX"),
        changed(4, b"\0"),
        changed(4, b"\2"),
        changed(6, struct.pack("<H", 0)),
        changed(8, struct.pack("<H", 2)),
        changed(16, bytes(8)),
        changed(24, bytes(4)),
    ]
    for data in bad:
        node.receive(pair.clock(0), 1, data)
    node.receive(pair.clock(0), 9, good)
    node.receive(pair.clock(0), 1 << 20, good)
    node.receive(pair.clock(0), 2, good, by_link=True)
    assert node.ignored == len(bad) + 3
    assert not [event for event in node.pop_events() if event[0] != "seen"]


@settings(max_examples=200)
@given(st.binary(min_size=64, max_size=64), st.integers(0, 63))
def test_any_bytes_are_ignored_or_accepted_without_an_error(data: bytes, kept: int) -> None:
    node = Heartbeats(0, 5)
    node.set_peers((0, 1))
    node.update(1, 1, (1,), False, 1)
    sender = Heartbeats(1, 6)
    sender.set_peers((0, 1))
    sender.tick(START_US)
    good = sender.pop_datagrams()[0][1]
    node.tick(START_US)
    node.receive(START_US + 1, 1, good[:kept] + data[kept:])
    node.tick(node.deadline_us or START_US + 2)
    node.pop_events()
    assert node.serve_until_us >= 1


def test_a_late_node_is_reported_once_and_again_when_it_is_heard(pair: Net) -> None:
    for node in pair.nodes:
        node.set_limits(100 * MS, 115, 20 * S)
    pair.run(S)
    known = len(pair.events[0])
    pair.cut = {(1, 0), (0, 1)}
    pair.run(3 * S)
    assert pair.events[0][known:] == [("late", 1, pair.nodes[1].boot, 0.5)]
    pair.cut = set()
    pair.run(S)
    assert pair.sights(0, 1) == ["live", "live"]
