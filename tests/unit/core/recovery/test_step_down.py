# SPDX-License-Identifier: GPL-3.0-or-later
"""A leader that cannot finish recoveries tries for a while, and then resigns."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from ctdbpy.core.procedures import Promise
from ctdbpy.core.recovery.step_down import BACKOFF_S, FAILURES_MAX, GRACE_PERIOD_S, LEADERLESS_TIMEOUT_S
from ctdbpy.core.state import NOBODY
from ctdbpy.wire.codecs import U32
from ctdbpy.wire.constants import NodeFlag, RecoveryMode
from ctdbpy.wire.controls import Control
from tests.unit.core.clusters import Cluster


def refusing(cluster: Cluster, pnn: int, refuses: Callable[[int, int], bool]) -> Callable[[], Promise[str]]:
    """Refuse the end of recoveries, depending on which node leads."""
    state = cluster.nodes[pnn].node.state

    def check() -> Promise[str]:
        promise: Promise[str] = Promise()
        promise.resolve("it has its reasons" if refuses(pnn, state.leader) else "")
        return promise

    return check


def troubled(monkeypatch: pytest.MonkeyPatch, count: int, refuses: Callable[[int, int], bool]) -> Cluster:
    """A cluster led by its last node.

    From now on, a node refuses to end recoveries if `refuses(node, leader)`.
    """
    cluster = Cluster(count)
    cluster.advance(10)
    assert leaders(cluster) == {count - 1}
    for pnn in range(count):
        lock = cluster.nodes[pnn].node.components.cluster_lock
        monkeypatch.setattr(lock, "check", refusing(cluster, pnn, refuses))
    cluster.ask(0, Control.SET_RECMODE, U32.pack(RecoveryMode.ACTIVE))
    return cluster


def leaders(cluster: Cluster) -> set[int]:
    return {harness.node.state.leader for harness in cluster.nodes}


def serving(cluster: Cluster) -> list[int]:
    states = [harness.node.state for harness in cluster.nodes]
    return [each.pnn for each in states if each.recmode is RecoveryMode.NORMAL and not each.is_inactive]


def test_a_leader_that_most_members_refuse_resigns(monkeypatch: pytest.MonkeyPatch) -> None:
    cluster = troubled(monkeypatch, 3, lambda pnn, leader: pnn != leader == 2)
    cluster.advance(GRACE_PERIOD_S - 1)
    assert leaders(cluster) == {2}, "it is patient"
    said = cluster.nodes[0].node.state.profiles[2].recovery
    assert "recoveries have failed" in said and "it has its reasons" in said
    told = cluster.nodes[0].node.components.flag_reasons.report(2).standing.entries
    assert any(each.text.startswith("recoveries fail: SET_RECMODE on node 0: ") for each in told)
    cluster.advance(5)
    assert leaders(cluster) == {1} and serving(cluster) == [0, 1, 2]
    assert "recoveries that it led have failed" in cluster.nodes[0].node.state.profiles[2].recovery
    cluster.advance(BACKOFF_S[0])
    assert not cluster.nodes[2].node.state.step_down_reason
    assert leaders(cluster) == {1}, "and nothing changes once it may lead again"


def test_a_member_that_alone_refuses_every_recovery_is_banned(monkeypatch: pytest.MonkeyPatch) -> None:
    cluster = troubled(monkeypatch, 3, lambda pnn, _leader: pnn == 0)
    cluster.advance(GRACE_PERIOD_S + 5)
    assert leaders(cluster) == {2} and serving(cluster) == [1, 2]
    own = cluster.nodes[0].node.state
    assert "no recovery succeeds with it" in own.history.flag_reasons(0)[NodeFlag.BANNED].text


def test_of_two_nodes_each_leads_before_one_is_banned(monkeypatch: pytest.MonkeyPatch) -> None:
    cluster = troubled(monkeypatch, 2, lambda pnn, leader: pnn != leader == 1)
    cluster.advance(GRACE_PERIOD_S + 5)
    assert leaders(cluster) == {0} and serving(cluster) == [0, 1]


def test_a_leader_that_no_node_could_replace_stays(monkeypatch: pytest.MonkeyPatch) -> None:
    cluster = troubled(monkeypatch, 2, lambda pnn, leader: pnn != leader)
    cluster.advance(3 * (GRACE_PERIOD_S + LEADERLESS_TIMEOUT_S))
    assert leaders(cluster) != {NOBODY}
    cluster.advance(2 * BACKOFF_S[0])
    assert len(serving(cluster)) == 1, "one that refuses every other leader is banned in the end"


def test_single_failures_between_good_recoveries_do_not_add_up(monkeypatch: pytest.MonkeyPatch) -> None:
    refusing_once: set[int] = set()

    def refuses(pnn: int, _leader: int) -> bool:
        is_due = pnn in refusing_once
        refusing_once.discard(pnn)
        return is_due

    cluster = troubled(monkeypatch, 3, refuses)
    for _ in range(FAILURES_MAX + 1):
        refusing_once.update((0, 1))
        cluster.ask(0, Control.SET_RECMODE, U32.pack(RecoveryMode.ACTIVE))
        cluster.advance(GRACE_PERIOD_S / 2)
        assert not refusing_once
        assert leaders(cluster) == {2} and serving(cluster) == [0, 1, 2]
