# SPDX-License-Identifier: GPL-3.0-or-later
"""A node whose winbindd has not reached a domain controller gets addresses only if no other node can."""

from __future__ import annotations

import pytest

from ctdbpy.conditions import codes
from ctdbpy.wire.controls import Control
from ctdbpy.wire.srvids import SRVID_FAILBACK_NOW
from ctdbpy.wire.structures import SrvidMessage
from ctdbpy.wire.tunables import FAILBACK_WAITS, Tunables
from tests.unit.core.addressed import Addressed

#: Each node has run a health check by then.
CHECKED_S = 20


def order(cluster, pnn, opcode):
    cluster.send(pnn, opcode)
    cluster.advance(2)


def set_awaiting(cluster, pnn, is_awaiting):
    cluster.nodes[pnn].conditions = (codes.DOMAIN_AWAITED(),) if is_awaiting else ()
    cluster.advance(CHECKED_S)


@pytest.fixture(params=[0, FAILBACK_WAITS], ids=["failback", "guarded failback"])
def cluster(request):
    return Addressed(tunables=Tunables(pause_tolerance=0, no_ip_failback=request.param))


def come_back_without_controller(cluster, pnn):
    order(cluster, pnn, Control.DISABLE_NODE)
    set_awaiting(cluster, pnn, True)
    order(cluster, pnn, Control.ENABLE_NODE)
    assert cluster.counts()[pnn] == 0


@pytest.mark.parametrize("pnn", range(3))
def test_a_failback_waits_until_the_node_has_reached_a_controller(cluster, pnn):
    before = cluster.holders()
    come_back_without_controller(cluster, pnn)
    set_awaiting(cluster, pnn, False)
    assert cluster.holders() == before


def test_an_administrator_can_have_the_failback_at_once(cluster):
    come_back_without_controller(cluster, 1)
    cluster.message(SRVID_FAILBACK_NOW, SrvidMessage(0, 0).pack())
    assert cluster.counts()[1] > 0


def test_a_failover_prefers_another_node_but_never_waits(cluster):
    come_back_without_controller(cluster, 1)
    order(cluster, 0, Control.DISABLE_NODE)
    assert cluster.counts()[:2] == [0, 0]
    order(cluster, 2, Control.DISABLE_NODE)
    cluster.check_hosted()
    assert cluster.counts()[0::2] == [0, 0]


@pytest.mark.parametrize("pnns", [[1], [0, 1, 2]])
def test_a_node_keeps_the_addresses_that_it_has(cluster, pnns):
    before = cluster.holders()
    for pnn in pnns:
        set_awaiting(cluster, pnn, True)
    order(cluster, 0, Control.ENABLE_NODE)
    assert cluster.holders() == before
