# SPDX-License-Identifier: GPL-3.0-or-later
"""A remote node that has lost the main site resets its clients, and ends their smbd processes."""

from __future__ import annotations

import pytest

from ctdbpy.core.effects import KillProcess, ResetBeforeSilence
from ctdbpy.core.inputs import ClientConnected, PublicAddressEntry
from ctdbpy.wire.controls import Control
from tests.unit.core.failover.test_connections import tcp
from tests.unit.core.fakes import of_kind
from tests.unit.core.sites.test_sites import LEADER, REMOTE, TwoSites

ADDRESSES = tuple(PublicAddressEntry(f"192.0.2.{number}", 24, ("eth0",)) for number in (1, 2, 3))
SMBD, OTHER = 101, 102


@pytest.fixture
def cluster():
    """Each node has an address, at which an smbd and another program have a client."""
    cluster = TwoSites(public_addresses=ADDRESSES)
    for pnn, harness in enumerate(cluster.nodes):
        cluster.give(pnn, harness.host.seen())
    cluster.advance(60)
    for pnn, harness in enumerate(cluster.nodes):
        (address,) = harness.node.components.addresses.table.local
        for pid, program in ((SMBD, "smbd"), (OTHER, "python3")):
            cluster.give(pnn, ClientConnected(pid, pid, 0, program))
            assert (
                harness.ask(Control.TCP_CLIENT, tcp(pid, address=address).pack(), client_id=pid).status == 0
            )
    return cluster


def killed(cluster):
    return [[each.pid for each in of_kind(harness.effects, KillProcess)] for harness in cluster.nodes]


def test_only_a_remote_node_has_its_clients_reset_before_a_silence(cluster):
    orders = [[each.is_on for each in of_kind(node.effects, ResetBeforeSilence)] for node in cluster.nodes]
    assert orders == [[], [], [True]]


def test_a_promoted_node_keeps_its_sessions_through_a_silence(cluster):
    cluster.cut_wan()
    cluster.advance(5)
    assert cluster.ask(REMOTE, Control.PROMOTE)[0] == 0
    cluster.advance(5)
    assert [each.is_on for each in of_kind(cluster.nodes[REMOTE].effects, ResetBeforeSilence)] == [
        True,
        False,
    ]


def test_a_cut_ends_the_smbd_processes_of_the_remote_node_before_the_link_returns(cluster):
    cluster.cut_wan()
    cluster.advance(5)
    assert killed(cluster) == [[], [], [SMBD]]


def test_a_recovery_of_the_main_site_ends_none(cluster):
    cluster.recover()
    cluster.advance(10)
    cluster.check_whole()
    assert cluster.state(0).leader == LEADER
    assert killed(cluster) == [[], [], []]
