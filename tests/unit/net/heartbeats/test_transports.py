# SPDX-License-Identifier: GPL-3.0-or-later
"""Heartbeats that do not arrive as datagrams, that are forged, or that come from the next release."""

from __future__ import annotations

import pytest

from ctdbpy.net.heartbeats.protocol import Heartbeats
from tests.unit.net.heartbeats.heartbeat_net import MS, NOBODY, START_US, Net, S, boots

# -- datagrams that do not arrive although the link stands ------------------------------------


@pytest.mark.parametrize("ways", [{(0, 1)}, {(1, 0)}, {(0, 1), (1, 0)}])
def test_with_a_blocked_port_every_node_keeps_its_lease(pair: Net, ways: set[tuple[int, int]]) -> None:
    told = [len(events) for events in pair.events]
    pair.blocked = ways
    lost: list[int] = []
    for _ in range(1000):
        pair.run(10 * MS)
        lost += [pnn for pnn in (0, 1) if not pair.holds(pnn)]
    assert not lost
    deaf = sorted(target for _source, target in ways)
    assert [pnn for pnn in (0, 1) if ("blocked", 1 - pnn, True) in pair.events[pnn]] == deaf
    pair.blocked = set()
    pair.run(S)
    carried = pair.carried
    pair.run(S)
    assert pair.carried == carried > 100
    for pnn in (0, 1):
        new = [(kind, *rest) for kind, *rest in pair.events[pnn][told[pnn] :]]
        assert new == ([("blocked", 1 - pnn, True), ("blocked", 1 - pnn, False)] if pnn in deaf else [])


def test_a_cut_cable_is_not_taken_for_a_blocked_port(pair: Net) -> None:
    for node in pair.nodes:
        node.set_limits(100 * MS, 100, 2 * S)
    pair.cut = {(0, 1), (1, 0)}
    pair.run(7 * S)
    # After the repair, the link happens to deliver first.
    pair.cut, pair.blocked = set(), pair.cut
    pair.run(200 * MS)
    pair.blocked = set()
    pair.run(S)
    assert pair.port_events(0) == pair.port_events(1) == []
    pair.blocked = {(1, 0)}
    pair.run(7 * S)
    assert pair.port_events(0) == [("blocked", 1, True)]


def test_a_port_blocked_from_the_start_does_not_replace_heartbeats_by_keepalives() -> None:
    net = Net(2)
    net.blocked = {(0, 1), (1, 0)}
    net.tell_all()
    net.run(S)
    assert net.sights(0, 1) == ["live"]
    net.cut = {(0, 1), (1, 0)}
    net.run(600 * MS)
    assert net.sights(0, 1) == ["live", "silent"]
    assert not net.holds(0) and not net.holds(1)


def test_a_node_cut_off_while_its_port_is_blocked_is_declared_silent_as_soon(pair: Net) -> None:
    pair.blocked = {(0, 1), (1, 0)}
    pair.run(5 * S)
    pair.cut = {(1, 0)}
    pair.run(390 * MS)
    assert pair.sights(0, 1) == ["live"]
    pair.run(300 * MS)
    assert pair.sights(0, 1) == ["live", "silent"]
    assert not pair.holds(1)


def test_a_node_that_never_answers_gets_few_heartbeats_over_its_link() -> None:
    """Upstream's daemons have no guard, and drop such a message."""
    node = Heartbeats(0, 1)
    node.set_peers((0, 1))
    node.update(1, NOBODY, (1,), False, 7)
    carried, now_us = 0, START_US
    while now_us < START_US + 60 * S:
        now_us = max(node.deadline_us, now_us)
        node.tick(now_us)
        node.pop_datagrams()
        carried += len(node.pop_tunneled())
    assert 60 <= carried <= 120


# -- forged heartbeats --------------------------------------------------------------------------


def heartbeat(pnn: int, *, gone: bool = False, boot: int = 0) -> bytes:
    """The heartbeat with which a new guard of this node begins, addressed to node 0."""
    sender = Heartbeats(pnn, boot or next(boots))
    sender.set_peers((0, pnn))
    if gone:
        sender.daemon_gone()
    sender.tick(START_US)
    return sender.pop_datagrams()[0][1]


@pytest.mark.parametrize("gone", [False, True])
def test_forged_heartbeats_without_an_answer_to_the_node_change_nothing(pair: Net, gone: bool) -> None:
    told, unproven = len(pair.events[0]), pair.nodes[0].unproven
    for number in range(500):
        pair.nodes[0].receive(pair.clock(0), 1, heartbeat(1, gone=gone))
        pair.run(7 * MS)
        assert pair.holds(0) and pair.holds(1), f"after {number} forged heartbeats"
    assert pair.events[0][told:] == []
    assert pair.nodes[0].unproven == unproven + 500


def test_forged_heartbeats_are_not_answered_one_by_one(pair: Net) -> None:
    answers = 0
    for _ in range(10_000):
        pair.nodes[0].receive(pair.clock(0), 1, heartbeat(1, boot=7))
        if pair.nodes[0].deadline_us <= pair.clock(0):
            pair.nodes[0].tick(pair.clock(0))
            answers += len(pair.nodes[0].pop_datagrams())
        pair.now_us += 10
    assert answers <= 25


def test_a_jump_of_the_sequence_does_not_make_a_node_deaf(pair: Net) -> None:
    """A stranger can send this if it reads the datagrams."""
    true = pair.wire[-1] if pair.wire[-1][0] == 1 else pair.wire[-2]
    forged = true[2][:24] + b"\xff\xff\xff\xff" + true[2][28:]
    pair.nodes[0].receive(pair.clock(0), 1, forged)
    pair.run(S)
    assert pair.sights(0, 1) == ["live"]
    assert pair.holds(0) and pair.holds(1)


def test_forged_sequences_are_forgotten_after_a_silence(pair: Net) -> None:
    for _ in range(100):
        true = next(data for source, _target, data in reversed(pair.wire) if source == 1)
        sequence = int.from_bytes(true[24:28], "little") + 60
        pair.nodes[0].receive(pair.clock(0), 1, true[:24] + sequence.to_bytes(4, "little") + true[28:])
        pair.run(50 * MS)
    pair.run(S)
    pair.link(0, 1, False)
    pair.link(0, 1, True)
    pair.run(S)
    assert pair.sights(0, 1)[-1] == "live"
    assert pair.holds(0) and pair.holds(1)


def test_a_new_guard_is_heard_within_a_round_trip(pair: Net) -> None:
    pair.nodes[1].daemon_gone()
    pair.run(50 * MS)
    pair.nodes[1] = pair.born(1, 2)
    pair.tell(1)
    pair.link(0, 1, False)
    pair.link(0, 1, True)
    began_us = pair.now_us
    while not (pair.holds(0) and pair.holds(1)):
        pair.run(100)
    assert pair.now_us - began_us <= 2 * 5 * MS


def test_a_heartbeat_of_the_next_release_is_heard(pair: Net) -> None:
    """Such a heartbeat is longer, and names the oldest version that can read it."""
    pair.blocked = {(1, 0)}
    pair.carries = False
    for _ in range(20):
        pair.run(100 * MS)
        sent = next(data for source, _target, data in reversed(pair.wire) if source == 1)
        pair.nodes[0].receive(pair.clock(0), 1, sent[:56] + b"\xab" * 8 + bytes(range(32)))
    assert pair.sights(0, 1) == ["live"]
    assert pair.holds(0) and pair.holds(1)
