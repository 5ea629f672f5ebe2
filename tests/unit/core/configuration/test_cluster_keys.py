# SPDX-License-Identifier: GPL-3.0-or-later
"""Cluster keys: nodes take newer ones from each other, and the leader brings a rotation to its end."""

from __future__ import annotations

import pytest

from ctdbpy.core.effects import ChangeKeys, Log
from ctdbpy.core.inputs import HeartbeatSigningChanged, HeartbeatsRejected, KeysRead
from ctdbpy.core.membership.rejected_heartbeats import LOG_INTERVAL_S
from ctdbpy.wire.constants import UNKNOWN_PNN
from ctdbpy.wire.controls import Control
from ctdbpy.wire.profiles import Profiles
from tests.unit.core.clusters import Cluster
from tests.unit.core.fakes import Harness, of_kind, several_nodes

OLD, NEW, NEXT = "00000010", "00000020", "00000030"


def put(cluster: Cluster, pnn: int, *ids: str) -> None:
    """An administrator replaces a node's key file."""
    cluster.nodes[pnn].keys = ids
    cluster.give(pnn, KeysRead(ids))


def keyed(count: int, *ids: str) -> Cluster:
    """A cluster that has had these keys for a while."""
    cluster = Cluster(count)
    cluster.advance(5)
    for pnn in range(count):
        put(cluster, pnn, *ids)
    cluster.advance(10)
    return cluster


def keys(cluster: Cluster) -> list[tuple[str, ...]]:
    return [harness.keys for harness in cluster.nodes]


def recoveries(cluster: Cluster) -> list[int]:
    return [harness.node.state.recoveries for harness in cluster.nodes]


def changes(harness: Harness) -> list[tuple[str, ...]]:
    return [each.ids for each in of_kind(harness.effects, ChangeKeys)]


@pytest.mark.parametrize("first", range(3))
def test_a_new_key_on_one_node_replaces_the_old_one_on_all(first: int) -> None:
    cluster = keyed(3, OLD)
    before = recoveries(cluster)
    for harness in cluster.nodes:
        harness.effects.clear()
    put(cluster, first, OLD, NEW)
    assert keys(cluster) == [(NEW,)] * 3
    steps = [(OLD, NEW), (NEW, OLD), (NEW,)]
    for pnn, harness in enumerate(cluster.nodes):
        assert changes(harness) == steps[pnn == first :]
    assert recoveries(cluster) == before


def test_no_node_uses_a_key_that_another_one_lacks() -> None:
    cluster = keyed(3, OLD)
    cluster.kill(2)
    cluster.advance(10)
    put(cluster, 0, OLD, NEW)
    cluster.advance(60)
    assert keys(cluster) == [(OLD, NEW), (OLD, NEW), (OLD,)]
    cluster.restart(2, lambda harness: setattr(harness, "keys", (OLD,)))
    cluster.give(2, KeysRead((OLD,)))
    cluster.advance(10)
    assert keys(cluster) == [(NEW,)] * 3


def test_a_node_that_was_away_for_the_last_steps_takes_the_newest_key() -> None:
    cluster = keyed(3, OLD)
    cluster.kill(1)
    cluster.advance(10)
    for pnn in (0, 2):
        put(cluster, pnn, NEW)
    cluster.restart(1, lambda harness: setattr(harness, "keys", (NEW, OLD)))
    cluster.give(1, KeysRead((NEW, OLD)))
    cluster.advance(10)
    assert keys(cluster) == [(NEW,)] * 3


def test_keys_do_not_travel_by_plain_links_and_the_repair_is_named() -> None:
    cluster = keyed(2, OLD)
    cluster.nodes[0].has_secure_links = False
    put(cluster, 0, OLD, NEW)
    cluster.advance(30)
    assert keys(cluster) == [(OLD, NEW), (OLD,)]
    texts = [
        each.text for each in of_kind(cluster.nodes[1].effects, Log) if "newer cluster keys" in each.text
    ]
    assert len(texts) == 1
    assert "the link is not secure; run 'ctdbctl cluster key push' on node 0" in texts[0]
    assert any("newer cluster keys" in each.text for each in cluster.nodes[1].node.state.history.warnings)
    put(cluster, 1, OLD, NEW)
    cluster.advance(10)
    assert not [each for each in cluster.nodes[1].node.state.history.warnings if "cluster key" in each.text]


def test_a_node_without_a_key_does_not_hold_up_the_others() -> None:
    """It may be in a release that has no keys, or its file may be damaged."""
    cluster = keyed(3, OLD)
    cluster.give(1, KeysRead((OLD,), "cannot use '/etc/ctdbpy/cluster.key': its mode is 0644, not 0400"))
    assert any("its mode is 0644" in each.text for each in cluster.nodes[1].node.state.history.warnings)
    put(cluster, 0, OLD, NEW)
    assert keys(cluster) == [(NEW,)] * 3


def test_no_program_gets_the_keys_not_even_through_another_node() -> None:
    cluster = keyed(2, OLD)
    for dest in (0, 1):
        status, data = cluster.ask(0, Control.GET_KEYS, dest=dest)
        assert status != 0
        assert OLD.encode() not in data


# -- heartbeats -------------------------------------------------------------------------------------


def lines(harness: Harness) -> list[str]:
    return [each.text for each in of_kind(harness.effects, Log) if "heartbeats" in each.text]


@pytest.mark.release
@pytest.mark.parametrize("reason", ["unsigned", "foreign", "forged", "old", "strange"])
def test_each_kind_of_refused_heartbeats_is_one_line_an_hour(reason: str) -> None:
    harness = Harness(several_nodes(2))
    harness.effects.clear()
    for number in range(1, 600):
        harness.now_s += 1
        harness.give(HeartbeatsRejected(1, reason, number * 100))
    assert len(lines(harness)) == 1
    assert "from the address of node 1: they are" in lines(harness)[0] or "they have" in lines(harness)[0]
    harness.now_s += LOG_INTERVAL_S
    harness.give(HeartbeatsRejected(1, reason, 100_000))
    assert len(lines(harness)) == 2


def test_a_few_late_heartbeats_are_normal() -> None:
    harness = Harness(several_nodes(2))
    harness.effects.clear()
    for number in range(1, 100):
        harness.now_s += 1
        harness.give(HeartbeatsRejected(1, "old", number))
    assert lines(harness) == []


def test_the_address_of_a_stranger_is_named() -> None:
    harness = Harness(several_nodes(2))
    harness.effects.clear()
    harness.give(HeartbeatsRejected("10.0.0.9", "strange", 1))
    assert lines(harness) == [
        "a host that is not a node (10.0.0.9) sends datagrams to the port for heartbeats"
    ]


def test_nodes_that_the_guard_does_not_know_yet_are_no_strangers() -> None:
    harness = Harness(several_nodes(2))
    harness.effects.clear()
    harness.give(HeartbeatsRejected(harness.config.nodes[1].address, "strange", 1))
    assert lines(harness) == []


def test_counts_go_on_when_the_guard_is_restarted() -> None:
    cluster = keyed(2, OLD)
    for count in (10, 15, 3):
        cluster.give(0, HeartbeatsRejected(1, "forged", count))
    cluster.give(0, HeartbeatsRejected("10.0.0.9", "strange", 4))
    cluster.give(0, HeartbeatSigningChanged(1, False))
    status, data = cluster.ask(0, Control.GET_HEARTBEATS)
    assert status == 0
    assert {each.pnn: dict(each.fields) for each in Profiles.unpack(data).entries} == {
        1: {"signed": "no", "forged": "18"},
        UNKNOWN_PNN: {"strange": "4"},
    }
