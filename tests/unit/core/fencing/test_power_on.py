# SPDX-License-Identifier: GPL-3.0-or-later
"""A node whose power the cluster has cut is powered on again, but no other node, and not for ever."""

from __future__ import annotations

import pytest

from ctdbpy.core.effects import PowerOn
from ctdbpy.core.fencing import power_on
from ctdbpy.core.fencing.power_on import POWER_ONS_MAX
from ctdbpy.core.inputs import Fenced, PoweredOn
from ctdbpy.wire.controls import Control
from ctdbpy.wire.structures import TunableValue
from tests.unit.core.clusters import Cluster
from tests.unit.core.fakes import of_kind
from tests.unit.core.fencing.test_fencing import lose, running
from tests.unit.core.test_quorum import logged

LEADER = 2


def fence(cluster: Cluster, *, was_on: bool = True) -> Cluster:
    lose(cluster, 0)
    cluster.advance(5)
    cluster.give(LEADER, Fenced(0, has_cut_power=was_on))
    return cluster


def requests(cluster: Cluster, by: int = LEADER) -> list[int]:
    return [each.pnn for each in of_kind(cluster.nodes[by].effects, PowerOn)]


def test_the_devices_that_have_cut_the_power_restore_it_after_the_delay_even_without_a_quorum() -> None:
    cluster = fence(running())
    cluster.kill(1)
    cluster.advance(29)
    assert requests(cluster) == []
    cluster.advance(2)
    cluster.give(LEADER, PoweredOn(0))
    cluster.advance(100)
    assert requests(cluster) == [0]


def test_a_host_that_was_off_already_stays_off() -> None:
    cluster = fence(running(), was_on=False)
    cluster.advance(40)
    assert requests(cluster) == []


@pytest.mark.parametrize("fate", ["stays", "dies", "restarts"])
def test_another_node_restores_the_power_only_if_it_has_lost_the_one_that_has_cut_it(fate) -> None:
    cluster = fence(running())
    cluster.advance(5)
    if fate != "stays":
        cluster.kill(LEADER)
    if fate == "restarts":
        cluster.restart(LEADER)
    cluster.advance(30)
    assert requests(cluster, by=1) == ([] if fate == "stays" else [0])


@pytest.mark.parametrize("is_hit", [True, False])
def test_a_host_that_a_cancelled_fence_has_hit_is_powered_on(is_hit) -> None:
    cluster = running()
    lose(cluster, 0)
    cluster.advance(5)
    cluster.restart(0)
    cluster.advance(1)
    cluster.give(LEADER, Fenced(0, "it was cancelled", may_cut_power=True))
    cluster.advance(10)
    if is_hit:
        lose(cluster, 0)
        cluster.advance(5)
        cluster.give(LEADER, Fenced(0))
    cluster.advance(31)
    assert requests(cluster) == ([0] if is_hit else [])


def test_so_it_is_if_the_fence_was_cancelled_because_the_leader_lost_its_quorum() -> None:
    cluster = running()
    lose(cluster, 0)
    cluster.advance(2)
    cluster.cut(1, LEADER)
    cluster.advance(3)
    cluster.give(LEADER, Fenced(0, "it was cancelled", may_cut_power=True))
    cluster.advance(31)
    assert requests(cluster) == [0]


def test_the_tunable_keeps_a_host_off_even_if_it_is_set_during_the_delay() -> None:
    cluster = fence(running())
    cluster.ask(LEADER, Control.SET_TUNABLE, TunableValue("PowerOnDelay", 0).pack())
    cluster.advance(40)
    assert requests(cluster) == []


def test_a_host_that_fails_after_each_boot_stays_off_in_the_end() -> None:
    cluster = running()
    for _ in range(POWER_ONS_MAX + 1):
        fence(cluster).advance(31)
        cluster.give(LEADER, PoweredOn(0))
        cluster.restart(0)
        cluster.advance(25)
    assert len(requests(cluster)) == POWER_ONS_MAX
    assert logged(cluster, LEADER, "node 0 stays off after 3 fences")


@pytest.mark.release
def test_a_device_that_fails_is_asked_again_but_not_for_ever(monkeypatch) -> None:
    monkeypatch.setattr(power_on, "RETRY_FOR_S", 150.0)
    cluster = fence(running())
    for _ in range(7):
        cluster.advance(32)
        cluster.give(LEADER, PoweredOn(0, "it does not answer"))
    assert len(requests(cluster)) == 5
    assert logged(cluster, LEADER, "node 0 stays off: it does not answer")
