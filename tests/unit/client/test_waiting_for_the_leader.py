# SPDX-License-Identifier: GPL-3.0-or-later
"""After a cut, a node can learn its leader from a third node before its own link to the leader is back."""

from __future__ import annotations

from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from ctdbpy.client.connection import TimeUp
from ctdbpy.client.nodes import Cluster
from ctdbpy.wire.constants import NodeFlag

LEADER = 2


def node_map(flags):
    return SimpleNamespace(nodes=(SimpleNamespace(pnn=0, flags=0), SimpleNamespace(pnn=LEADER, flags=flags)))


def cluster_with(*leader_flags, limit_s):
    """Each look at the nodes finds the leader with the next of these flags."""
    connection = Mock()
    connection.try_ask.return_value = LEADER
    connection.ask.side_effect = map(node_map, leader_flags)
    return Cluster(connection, limit_s=limit_s)


def test_the_wait_ends_when_the_link_is_back():
    cluster = cluster_with(NodeFlag.DISCONNECTED, NodeFlag.DISCONNECTED, 0, limit_s=60)
    assert cluster.wait_for_leader() == LEADER
    assert cluster.connection.ask.call_count == 3


def test_a_link_that_stays_down_is_the_stated_cause():
    with pytest.raises(TimeUp, match="until this node reaches a leader"):
        cluster_with(NodeFlag.DISCONNECTED, limit_s=0).wait_for_leader()
