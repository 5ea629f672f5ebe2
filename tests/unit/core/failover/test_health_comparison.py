# SPDX-License-Identifier: GPL-3.0-or-later
"""An address leaves an unhealthy node only for a node that a new check shows to be better."""

from __future__ import annotations

import errno
from dataclasses import replace

import pytest

from ctdbpy.core.effects import RemoveAddress, StopEvent
from ctdbpy.core.inputs import EventEnded
from ctdbpy.core.membership import profiles
from ctdbpy.wire.constants import NodeFlag
from ctdbpy.wire.controls import Control
from ctdbpy.wire.structures import AddrInfo, Iface, SockAddr
from ctdbpy.wire.tunables import Tunables
from tests.unit.core.addressed import Addressed
from tests.unit.core.fakes import Harness, of_kind

BAD = (errno.ENOEXEC, "50.samba failed")
SLOW = (errno.ETIMEDOUT, "50.samba hung")
ALL = (0, 1, 2)


def settled(**changes: object) -> Addressed:
    cluster = Addressed(**changes)
    cluster.advance(30)
    for harness in cluster.nodes:
        harness.effects.clear()
        harness.events.clear()
    return cluster


def check(cluster: Addressed, pnn: int) -> None:
    """Let one node run `monitor` before the others do."""
    cluster.send(pnn, Control.CHECK_HEALTH)


def fail(cluster: Addressed, *pnns: int, verdict: tuple[int, str] = BAD) -> None:
    for pnn in pnns:
        cluster.nodes[pnn].verdicts["monitor"] = verdict


def mend(cluster: Addressed, *pnns: int) -> None:
    for pnn in pnns:
        cluster.nodes[pnn].verdicts.clear()


def all_unhealthy() -> Addressed:
    cluster = settled()
    fail(cluster, *ALL)
    cluster.advance(20)
    assert unhealthy(cluster) == [0, 1, 2]
    return cluster


def unhealthy(cluster: Addressed) -> list[int]:
    return [pnn for pnn, each in enumerate(cluster.nodes) if each.node.state.own.flags & NodeFlag.UNHEALTHY]


def removed(cluster: Addressed) -> list[RemoveAddress]:
    return [effect for each in cluster.nodes for effect in of_kind(each.effects, RemoveAddress)]


def monitors(harness: Harness) -> list[int]:
    return [event.event_id for event in harness.events if event.name == "monitor"]


def end_check(cluster: Addressed, pnn: int, *verdict: object) -> None:
    """End the last `monitor` event of a node whose events hang, and let later events run."""
    harness = cluster.nodes[pnn]
    harness.hold_events = False
    cluster.give(pnn, EventEnded(monitors(harness)[-1], *verdict))


@pytest.mark.release
@pytest.mark.parametrize("algorithm", [0, 1, 2])
@pytest.mark.parametrize("first", ALL)
def test_a_fault_that_all_nodes_share_moves_nothing_when_it_begins_or_ends(
    first: int, algorithm: int
) -> None:
    cluster = settled(tunables=Tunables(pause_tolerance=0, ip_alloc_algorithm=algorithm))
    fail(cluster, *ALL)
    check(cluster, first)
    assert unhealthy(cluster) == [0, 1, 2]
    cluster.advance(40)
    mend(cluster, *ALL)
    check(cluster, first)
    assert unhealthy(cluster) == []
    cluster.advance(20)
    assert removed(cluster) == []
    cluster.check_hosted()


@pytest.mark.parametrize("pnn", ALL)
def test_a_single_failure_moves_addresses_after_one_check_of_the_other_nodes(pnn: int) -> None:
    cluster = settled()
    fail(cluster, pnn)
    check(cluster, pnn)
    assert cluster.counts()[pnn] == 0
    cluster.check_hosted()
    for harness in cluster.nodes:
        names = [event.name for event in harness.events]
        assert names[: names.index("startipreallocate")] == ["monitor"]


def test_a_check_that_began_before_the_failure_confirms_nothing() -> None:
    cluster = settled()
    for pnn in (1, 2):
        cluster.nodes[pnn].hold_events = True
        check(cluster, pnn)
    fail(cluster, *ALL)
    check(cluster, 0)
    for pnn in (1, 2):
        assert StopEvent(monitors(cluster.nodes[pnn])[0]) in cluster.nodes[pnn].effects
        end_check(cluster, pnn, 0)
    assert unhealthy(cluster) == [0, 1, 2]
    assert removed(cluster) == []


@pytest.mark.parametrize(("is_shared", "kept"), [(True, 4), (False, 0)])
def test_after_checks_that_had_to_wait_the_failed_node_is_checked_again(is_shared: bool, kept: int) -> None:
    cluster = settled()
    for pnn in (1, 2):
        cluster.nodes[pnn].hold_events = True
    fail(cluster, 0)
    check(cluster, 0)
    cluster.advance(3)
    assert removed(cluster) == []
    if is_shared:
        mend(cluster, 0)
    for pnn in (1, 2):
        end_check(cluster, pnn, 0)
    assert cluster.counts()[0] == kept
    cluster.check_hosted()


def test_after_checks_that_began_again_the_failed_node_is_checked_again() -> None:
    cluster = settled()
    for pnn in (1, 2):
        cluster.nodes[pnn].hold_events = True
    fail(cluster, 0)
    check(cluster, 0)
    cluster.advance(0.7)
    cluster.send(2, Control.DISABLE_NODE)
    cluster.advance(0.1)
    mend(cluster, 0)
    for pnn in (1, 2):
        harness = cluster.nodes[pnn]
        harness.hold_events = False
        for event in list(harness.events):
            cluster.give(pnn, EventEnded(event.event_id, 0))
    cluster.advance(5)
    assert not of_kind(cluster.nodes[0].effects, RemoveAddress)


def test_a_node_whose_check_hangs_neither_gets_addresses_nor_holds_up_the_others() -> None:
    cluster = settled()
    cluster.nodes[2].hold_events = True
    fail(cluster, 0)
    check(cluster, 0)
    cluster.advance(1.1)
    assert cluster.counts() == [0, 8, 4]


def test_checks_that_time_out_everywhere_move_nothing() -> None:
    cluster = settled(tunables=Tunables(pause_tolerance=0, monitor_timeout_count=3))
    fail(cluster, *ALL, verdict=SLOW)
    for _ in range(3):
        check(cluster, 0)
    assert unhealthy(cluster) == [0]
    cluster.advance(60)
    assert unhealthy(cluster) == [0, 1, 2]
    mend(cluster, *ALL)
    cluster.advance(20)
    assert (unhealthy(cluster), removed(cluster)) == ([], [])


def test_a_node_that_alone_recovers_gets_the_addresses_and_gives_them_back() -> None:
    cluster = all_unhealthy()
    before = cluster.holders()
    mend(cluster, 1)
    check(cluster, 1)
    assert cluster.counts() == [0, 12, 0]
    mend(cluster, *ALL)
    cluster.advance(20)
    assert cluster.holders() == before


@pytest.mark.parametrize("leads", [True, False])
def test_addresses_of_a_dead_node_go_to_unhealthy_nodes_but_not_to_one_that_never_was_healthy(
    leads: bool,
) -> None:
    cluster = all_unhealthy()
    dead = cluster.leader if leads else (cluster.leader + 1) % 3
    cluster.kill(dead)
    cluster.advance(2)
    cluster.check_hosted()
    assert sorted(cluster.counts()) == [0, 6, 6]
    cluster.restart(dead, lambda harness: harness.verdicts.update(monitor=BAD))
    cluster.advance(20)
    other = (dead + 1) % 3
    assert cluster.ask(other, Control.DISABLE_NODE)[0] == 0
    cluster.advance(2)
    assert cluster.counts()[(dead + 2) % 3] == 12


@pytest.mark.parametrize("order", [Control.DISABLE_NODE, Control.STOP_NODE])
def test_an_administrator_still_removes_addresses_from_unhealthy_nodes(order: Control) -> None:
    cluster = all_unhealthy()
    for pnn in ALL:
        assert cluster.ask(pnn, order)[0] == 0
        cluster.advance(2)
        assert cluster.counts()[pnn] == 0
    assert cluster.holders() == {}


def test_a_deleted_address_leaves_an_unhealthy_node() -> None:
    cluster = all_unhealthy()
    address = min(cluster.nodes[0].host.carried)
    for pnn in (1, 2, 0):
        assert cluster.ask(pnn, Control.DEL_PUBLIC_IP, AddrInfo(SockAddr(address), 24, "").pack())[0] == 0
    cluster.advance(2)
    assert address not in cluster.holders()
    assert len(removed(cluster)) == 1


def test_addresses_stay_if_all_nodes_lose_their_public_links() -> None:
    cluster = settled()
    for is_up in (False, True):
        for harness in cluster.nodes:
            harness.host.links = dict.fromkeys(harness.host.links, is_up)
        cluster._queue += [(pnn, each.host.seen()) for pnn, each in enumerate(cluster.nodes)]
        cluster.give_all(0, [])
        cluster.advance(20)
        said = [each.text for each in cluster.nodes[0].node.state.history.warnings]
        assert ("none of its public addresses has a link" in said) is not is_up
    assert removed(cluster) == []
    assert not any(each.node.state.own.flags for each in cluster.nodes)


def test_interfaces_that_are_marked_down_although_they_have_a_link_lose_their_addresses() -> None:
    cluster = settled()
    for pnn in ALL:
        for name in ("eth0", "eth1"):
            assert cluster.ask(pnn, Control.SET_IFACE_LINK_STATE, Iface(name, 0).pack())[0] == 0
    cluster.advance(2)
    assert cluster.holders() == {}


def test_nodes_that_cannot_be_asked_are_judged_by_their_flags(monkeypatch: pytest.MonkeyPatch) -> None:
    features = tuple(each for each in profiles.FEATURES if each != profiles.HEALTH_CHECKS)
    monkeypatch.setattr(profiles, "FEATURES", features)
    cluster = settled()
    fail(cluster, 0)
    check(cluster, 0)
    assert cluster.counts() == [0, 6, 6]
    assert monitors(cluster.nodes[1]) == []
    fail(cluster, *ALL)
    cluster.advance(20)
    assert unhealthy(cluster) == [0, 1, 2]
    cluster.check_hosted()


def test_a_check_that_fails_during_a_suspension_does_not_count() -> None:
    harness = Harness()
    harness.hold_events = True
    harness.send(harness.connect(), Control.CHECK_HEALTH)
    state = harness.node.state
    state.lease = replace(state.lease, suspensions=state.lease.suspensions + 1)
    harness.give(EventEnded(monitors(harness)[-1], *BAD))
    assert not state.own.flags
