# SPDX-License-Identifier: GPL-3.0-or-later
"""A lost carrier moves addresses only after another node has been better for PauseTolerance."""

from __future__ import annotations

import errno

import pytest

from ctdbpy.core.effects import RemoveAddress
from ctdbpy.core.inputs import EventEnded
from ctdbpy.wire.codecs import Text
from ctdbpy.wire.controls import Control
from ctdbpy.wire.structures import Iface
from ctdbpy.wire.tunables import Tunables
from tests.unit.core.addressed import Addressed
from tests.unit.core.fakes import of_kind


@pytest.fixture
def cluster():
    cluster = Addressed(tunables=Tunables(pause_tolerance=10))
    cluster.advance(20)
    assert cluster.counts() == [4, 4, 4]
    for each in cluster.nodes:
        each.effects.clear()
    return cluster


def has_moved(cluster):
    return any(of_kind(each.effects, RemoveAddress) for each in cluster.nodes)


def mark(cluster, pnn, state):
    for name in ("eth0", "eth1"):
        cluster.send(pnn, Control.SET_IFACE_LINK_STATE, Iface(name, state).pack())


@pytest.mark.parametrize("is_leader", [False, True])
@pytest.mark.parametrize("fails_check", [False, True])
@pytest.mark.parametrize("seconds", [0.2, 9, 11])
def test_only_a_loss_beyond_the_tolerance_moves_addresses(cluster, is_leader, fails_check, seconds):
    pnn = cluster.leader if is_leader else (cluster.leader + 1) % 3
    cluster.set_carrier(pnn, False)
    if fails_check:
        cluster.nodes[pnn].verdicts["monitor"] = (errno.ENOEXEC, "10.interface failed")
        cluster.send(pnn, Control.CHECK_HEALTH)
    cluster.advance(seconds)
    assert cluster.counts()[pnn] == (0 if seconds > 10 else 4)
    cluster.nodes[pnn].verdicts.clear()
    cluster.set_carrier(pnn, True)
    assert not cluster.nodes[pnn].node.state.own.flags
    cluster.advance(15)
    assert cluster.counts() == [4, 4, 4] and has_moved(cluster) == (seconds > 10)


def test_the_time_counts_from_when_the_first_port_of_a_switch_returns(cluster):
    for is_up in (False, True):
        for pnn in range(3):
            cluster.set_carrier(pnn, is_up)
            cluster.advance(4)
        cluster.advance(30)
    assert not has_moved(cluster)


@pytest.mark.parametrize(("down_s", "up_s"), [(1, 4), (4, 1)])
def test_a_flapping_port_loses_its_addresses_if_it_is_mostly_down(cluster, down_s, up_s):
    for _ in range(12):
        for is_up, seconds in ((False, down_s), (True, up_s)):
            cluster.set_carrier(1, is_up)
            cluster.advance(seconds)
    assert has_moved(cluster) == (down_s > up_s)


def test_a_check_that_sees_the_loss_before_the_daemon_is_no_order_to_move(cluster):
    node = cluster.nodes[1]
    node.hold_events = True
    cluster.send(1, Control.CHECK_HEALTH)
    node.hold_events, check = False, node.events[-1]
    mark(cluster, 1, 0)
    cluster.give(1, EventEnded(check.event_id, errno.ENOEXEC, "10.interface failed"))
    cluster.advance(0.5)
    mark(cluster, 1, 1)
    cluster.advance(20)
    assert not has_moved(cluster)


def test_an_administrator_does_not_wait(cluster):
    mark(cluster, 1, 0)
    assert cluster.counts() == [6, 0, 6]


@pytest.mark.parametrize("seconds", [8, 12])
def test_an_interface_that_is_deleted_with_its_addresses_gets_the_same_time(cluster, seconds):
    host = cluster.nodes[1].host
    links = host.links
    host.links, host.refusing, host.carried = {}, set(host.carried), {}
    cluster.give(1, host.seen())
    cluster.advance(seconds)
    assert cluster.counts() == ([6, 0, 6] if seconds > 10 else [4, 0, 4])
    host.links, host.refusing = links, set()
    cluster.give(1, host.seen())
    cluster.advance(15)
    assert cluster.counts() == [4, 4, 4] and has_moved(cluster) == (seconds > 10)


def test_an_order_through_the_api_is_not_taken_for_the_report_of_a_running_check(cluster):
    node = cluster.nodes[1]
    node.hold_events = True
    cluster.send(1, Control.CHECK_HEALTH)
    node.hold_events = False
    client = node.connect()
    node.send(client, Control.SET_REQUESTER, Text.pack("alice"))
    node.send(client, Control.SET_IFACE_LINK_STATE, Iface("eth0", 0).pack())
    assert node.node.components.addresses.table.interfaces["eth0"].is_withdrawn
