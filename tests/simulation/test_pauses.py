# SPDX-License-Identifier: GPL-3.0-or-later
"""PauseTolerance: shorter pauses and network gaps change nothing, and longer ones still cause a failover."""

from __future__ import annotations

from itertools import combinations

import pytest

from ctdbpy.core import state as core_state
from ctdbpy.core.leader import monitor
from ctdbpy.core.membership.election.lock_consistency import LockConsistency
from ctdbpy.core.state import State
from ctdbpy.sim.cluster import SimCluster
from ctdbpy.wire.controls import Control
from ctdbpy.wire.structures import TunableValue

TOLERANCE_S = 10
TROUBLES = ("member", "leader", "all nodes", "daemon", "switch", "leader's cable")
#: Words of the log that a tolerated pause must not cause.
_HARM = ("recovery", "election", "suspended", "banned", "fenced", "is blocked", "drops", "is silent")


def running(nodes: int, tolerance_s: int = TOLERANCE_S, **more: bool) -> SimCluster:
    cluster = SimCluster(1, nodes=nodes, clients=0, addresses=nodes, pause_tolerance_s=tolerance_s, **more)
    cluster.network.has_worst_backoff = True
    cluster.boot()
    return cluster


def set_tolerance(cluster: SimCluster, seconds: int) -> None:
    for node in cluster.nodes:
        cluster.send_control(node, Control.SET_TUNABLE, TunableValue("PauseTolerance", seconds).pack())
    # A follower uses it from its leader's next announcement on.
    cluster.world.run(1.1)


def harm_of(cluster: SimCluster, trouble: str, seconds: float) -> list[str]:
    """Cause a trouble, wait until TCP has caught up, and return the log lines that show harm."""
    world, network = cluster.world, cluster.network
    leader = cluster.nodes[cluster.nodes[0].node.state.leader]
    member = cluster.nodes[leader.pnn - 1]
    known = len(world.trace)
    for node in {"member": [member], "leader": [leader], "all nodes": cluster.nodes}.get(trouble, ()):
        node.pause(seconds)
    if trouble == "daemon":
        leader.stall(seconds)
    elif trouble == "leader's cable":
        network.split([leader.pnn])
    elif trouble == "switch":
        for one, other in combinations(cluster.nodes, 2):
            network.cut(one.pnn, other.pnn)
    world.run(seconds)
    network.heal()
    world.run(2 + seconds * (trouble in ("switch", "leader's cable")))
    return [line for line in world.trace[known:] if any(word in line for word in _HARM)]


@pytest.mark.release
@pytest.mark.parametrize(
    ("nodes", "more"),
    [
        (2, {"fencing": True}),
        (3, {"fencing": True}),
        pytest.param(5, {"watchdogs": True}, marks=pytest.mark.long),
    ],
    ids=["lock", "majority", "watchdogs"],
)
def test_no_pause_or_gap_within_the_tolerance_does_harm(nodes: int, more: dict[str, bool]) -> None:
    cluster = running(nodes, **more)
    generation = cluster.nodes[0].node.state.generation
    for trouble in TROUBLES:
        assert harm_of(cluster, trouble, TOLERANCE_S) == [], trouble
    assert not cluster.convergence_blockers()
    assert {node.node.state.generation for node in cluster.nodes} == {generation}


@pytest.mark.long
@pytest.mark.parametrize("nodes", [2, 3])
def test_a_tolerance_longer_than_all_other_timeouts_holds_while_clients_work(nodes: int) -> None:
    cluster = SimCluster(2, nodes=nodes, clients=1, addresses=nodes, pause_tolerance_s=40)
    cluster.network.has_worst_backoff = True
    cluster.boot()
    for trouble in ("leader", "switch"):
        assert harm_of(cluster, trouble, 40) == [], trouble
    cluster.heal_and_verify()


@pytest.mark.release
def test_the_tolerance_is_set_while_the_cluster_runs() -> None:
    cluster = running(3, tolerance_s=0)
    set_tolerance(cluster, TOLERANCE_S)
    assert harm_of(cluster, "switch", 7) == []
    set_tolerance(cluster, 0)
    cluster.world.run(TOLERANCE_S + 2)
    assert harm_of(cluster, "member", 1)


@pytest.mark.parametrize("nodes", [2, 3])
def test_a_dead_leader_is_replaced_soon_after_the_tolerance(nodes: int) -> None:
    cluster = running(nodes)
    leader = cluster.nodes[cluster.nodes[0].node.state.leader]
    other = cluster.nodes[leader.pnn - 1].node.state
    leader.power_off()
    # The file system takes up to a second to release the lock.
    cluster.world.run(TOLERANCE_S + (4 if nodes == 2 else 2))
    assert not other.is_recovering and leader.pnn not in other.lmasters


def test_a_survivor_does_not_lead_if_it_doubts_a_dead_leaders_lock(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(LockConsistency, "_may_be_dead", lambda _self, _leader: False)
    with pytest.raises(AssertionError, match="is_recovering"):
        test_a_dead_leader_is_replaced_soon_after_the_tolerance(2)


@pytest.mark.release
def test_a_node_with_another_lock_is_still_left_out() -> None:
    cluster = running(2)
    member = cluster.nodes[cluster.nodes[0].node.state.leader - 1]
    cluster.lock.rename(member)
    assert cluster.world.run_until(lambda: member.node.state.is_inactive, 20)


def test_a_killed_daemon_is_not_waited_for() -> None:
    cluster = running(3)
    leader = cluster.nodes[cluster.nodes[0].node.state.leader]
    other = cluster.nodes[leader.pnn - 1].node.state
    leader.crash()
    cluster.world.run(1)
    assert not other.is_recovering and leader.pnn not in other.lmasters


@pytest.mark.release
@pytest.mark.parametrize("trouble", ["switch", "pause"])
def test_a_node_that_returns_after_the_others_keeps_its_sessions(trouble: str) -> None:
    cluster = running(3)
    world, network, late = cluster.world, cluster.network, cluster.nodes[0]
    if trouble == "pause":
        for node in cluster.nodes:
            node.pause(20 + 6 * (node is late))
        world.run(27)
    else:
        for node in cluster.nodes:
            network.split([node.pnn])
        world.run(20)
        network.heal()
        network.split([late.pnn])
        assert world.run_until(lambda: cluster.nodes[1].node.state.has_majority, 30)
        world.run(6)
        network.heal()
    cluster.converge()
    assert not [line for line in world.trace if "drops public" in line]


def restart_beside_an_isolated_leader(nodes: int) -> None:
    """The isolated node serves on the lease from a daemon that no longer exists."""
    cluster = running(nodes)
    leader = cluster.nodes[cluster.nodes[0].node.state.leader]
    isolated = leader if nodes == 3 else cluster.nodes[leader.pnn - 1]
    cluster.network.split([isolated.pnn])
    others = [node for node in cluster.nodes if node is not isolated]
    for node in others:
        node.crash()
        node.boot_later(1.0)
    cluster.world.run(4)
    for node in others:
        node.node.components.stale_copies.accept("a test")
    cluster.world.run(TOLERANCE_S + 8)
    assert not others[0].node.state.is_recovering
    cluster.heal_and_verify()


@pytest.mark.release
@pytest.mark.parametrize("nodes", [2, 3])
def test_leases_from_before_a_restart_are_waited_for(nodes: int, monkeypatch: pytest.MonkeyPatch) -> None:
    restart_beside_an_isolated_leader(nodes)
    monkeypatch.setattr(monitor, "waits_for_missing", lambda *_: False)
    with pytest.raises(AssertionError, match=r"MinorityStops|OneHost"):
        restart_beside_an_isolated_leader(nodes)


@pytest.mark.release
def test_a_node_that_was_left_out_before_is_not_waited_for() -> None:
    cluster = running(5)
    leader = cluster.nodes[cluster.nodes[0].node.state.leader]
    cluster.nodes[leader.pnn - 1].power_off()
    cluster.world.run(TOLERANCE_S + 3)
    cluster.nodes[leader.pnn - 2].crash()
    cluster.world.run(1)
    assert not leader.node.state.is_recovering


def lower_tolerance_and_lose_a_node() -> None:
    """The others learn at once that its links are gone, but the node keeps the long lease that it has."""
    cluster = running(3)
    member = cluster.nodes[cluster.nodes[0].node.state.leader - 1]
    cluster.network.split([member.pnn])
    set_tolerance(cluster, 0)
    for node in cluster.nodes:
        if node is not member:
            cluster.network.drop(node.pnn, member.pnn, "reset", forget=False)
    cluster.world.run(TOLERANCE_S + 3)
    cluster.heal_and_verify()


@pytest.mark.release
def test_leases_from_before_a_lower_tolerance_are_waited_for() -> None:
    lower_tolerance_and_lose_a_node()


def test_a_checker_notices_if_earlier_leases_are_forgotten(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(State, "heartbeat_timeout_s", State._configured_timeout_s)
    with pytest.raises(AssertionError, match="MinorityStops"):
        lower_tolerance_and_lose_a_node()


@pytest.mark.release
@pytest.mark.parametrize(
    ("name", "instead"), [("extended", lambda given: given), ("link_allowance_s", lambda _: 0)]
)
def test_a_gap_does_harm_if_timeouts_are_not_extended(monkeypatch: pytest.MonkeyPatch, name, instead) -> None:
    monkeypatch.setattr(core_state, name, instead)
    assert harm_of(running(3), "switch", 7)


@pytest.mark.parametrize(("seconds", "count"), [(0.6, 0), (4, 1)])
def test_a_tolerated_pause_that_clients_notice_is_an_event(seconds: float, count: int) -> None:
    cluster = running(3)
    cluster.nodes[1].pause(seconds)
    cluster.world.run(seconds + 2)
    for node, words in zip(cluster.nodes, ("was silent for 4.", "was paused for 4."), strict=False):
        pauses = [each for each in node.node.state.history.events if each.kind == "pause"]
        assert [(each.pnn, words in each.text) for each in pauses] == [(1, True)] * count


@pytest.mark.release
@pytest.mark.parametrize("trouble", ["member", "leader"])
def test_tolerated_pauses_ban_a_node_only_when_they_have_gone_on_for_minutes(trouble: str) -> None:
    cluster = running(3, parts=True)
    pauses = 0
    while pauses < 60 and not (harm := harm_of(cluster, trouble, 2)):
        pauses += 1
    assert 4 * pauses > 180
    assert any("its link fails" in line for line in harm)


@pytest.mark.release
@pytest.mark.parametrize("is_leader", [False, True])
@pytest.mark.parametrize("has_ended", [False, True])
def test_a_loss_of_packets_bans_a_node_only_while_it_goes_on(is_leader: bool, has_ended: bool) -> None:
    cluster = running(3, parts=True)
    cluster.world.run(16)
    leader = cluster.nodes[0].node.state.leader
    lossy = leader if is_leader else (leader + 1) % 3
    for peer in sorted({0, 1, 2} - {lossy}):
        cluster.network.make_flaky(lossy, peer)
    cluster.world.run(13)
    if has_ended:
        cluster.network.heal()
    cluster.world.run(16)
    is_banned = any("its link fails" in line for line in cluster.world.trace)
    assert is_banned != has_ended


@pytest.mark.release
def test_one_link_that_is_silent_within_the_tolerance_bans_neither_end() -> None:
    cluster = running(3)
    known = len(cluster.world.trace)
    for one, other in combinations(range(3), 2):
        cluster.network.cut(one, other)
        cluster.world.run(TOLERANCE_S - 1)
        cluster.network.heal()
        cluster.world.run(TOLERANCE_S + 2)
    assert [line for line in cluster.world.trace[known:] if any(word in line for word in _HARM)] == []


@pytest.mark.release
def test_pauses_that_only_their_host_notices_are_no_failed_link() -> None:
    cluster = running(3, parts=True)
    leader = cluster.nodes[cluster.nodes[0].node.state.leader]
    for _ in range(45):
        cluster.nodes[leader.pnn - 1].pause(0.6)
        cluster.world.run(1.1)
    assert "node_slow" in [each.condition.code.name for each in leader.node.state.history.warnings]
    assert not [line for line in cluster.world.trace if "banned" in line]
