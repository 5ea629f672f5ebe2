# SPDX-License-Identifier: GPL-3.0-or-later
"""Takeover runs of several nodes: every address is on one node, never on two, and moves at once."""

from __future__ import annotations

import errno

import pytest

from ctdbpy.core.effects import Exit, Log, LogLevel, RemoveAddress, SendMessage
from ctdbpy.core.failover import slices
from ctdbpy.core.inputs import (
    EventEnded,
    HomeNodesRead,
    MessageArrived,
    NodeControlArrived,
    ShutdownRequested,
    TimeElapsed,
    WorkProgressed,
)
from ctdbpy.core.messaging.routing import TIMED_OUT
from ctdbpy.wire.codecs import I32, U32
from ctdbpy.wire.constants import NodeFlag
from ctdbpy.wire.controls import Control
from ctdbpy.wire.srvids import (
    SRVID_DISABLE_IP_CHECK,
    SRVID_DISABLE_TAKEOVER_RUNS,
    SRVID_REBALANCE_NODE,
    SRVID_TAKEOVER_RUN,
    SRVID_TOOL_RANGE,
)
from ctdbpy.wire.structures import AddrInfo, DisableMessage, PublicIp, SockAddr, SrvidMessage
from ctdbpy.wire.tunables import Tunables
from tests.unit.core.addressed import ADDRESSES, Addressed, order
from tests.unit.core.fakes import of_kind


def test_addresses_are_spread_over_healthy_nodes() -> None:
    cluster = Addressed()
    cluster.check_hosted()
    assert cluster.counts() == [4, 4, 4]


def test_an_address_with_a_home_goes_there_by_the_deterministic_algorithm() -> None:
    cluster = Addressed(tunables=Tunables(pause_tolerance=0, ip_alloc_algorithm=0))
    leader = cluster.leader
    turn = cluster.holders()[ADDRESSES[0]][0]
    home = (turn + 1) % 3
    for harness in cluster.nodes:
        harness.homes_file = HomeNodesRead(0, ((ADDRESSES[0], home), ("203.0.113.1", 9)))
    wanted = SrvidMessage(0, 0).pack()
    cluster.message(SRVID_TAKEOVER_RUN, wanted)
    assert cluster.holders()[ADDRESSES[0]] == [home]
    assert (
        cluster.nodes[turn]
        .node.components.placement_reasons.report(ADDRESSES[0])
        .entries[0]
        .reason.text.endswith(f"node {home} is its home")
    )
    for broken in (HomeNodesRead(0, (), "line 1 is wrong"), None):
        # The home nodes that were read last count.
        cluster.nodes[leader].homes_file = broken
        cluster.message(SRVID_TAKEOVER_RUN, wanted)
        cluster.advance(2)
        assert cluster.holders()[ADDRESSES[0]] == [home]
        cluster.check_hosted()
    for harness in cluster.nodes:
        harness.homes_file = HomeNodesRead(0, ())
    cluster.message(SRVID_TAKEOVER_RUN, wanted)
    assert cluster.holders()[ADDRESSES[0]] == [turn]


def test_a_node_asks_for_a_run_once_and_not_with_each_address_that_it_takes() -> None:
    cluster = Addressed()
    for harness in cluster.nodes:
        asked = [each for each in of_kind(harness.effects, SendMessage) if each.srvid == SRVID_TAKEOVER_RUN]
        assert 1 <= len(asked) <= 2, asked


def test_a_dead_nodes_addresses_are_taken_with_the_recovery() -> None:
    cluster = Addressed()
    cluster.kill(2 if cluster.leader != 2 else 1)
    cluster.advance(0.6)
    cluster.check_hosted()


def test_a_dead_leaders_addresses_are_taken_with_the_recovery() -> None:
    cluster = Addressed()
    cluster.kill(cluster.leader)
    cluster.advance(1)
    cluster.check_hosted()
    assert sorted(cluster.counts()) == [0, 6, 6]


def test_survivors_keep_their_addresses_while_there_is_no_leader() -> None:
    cluster = Addressed()
    survivors = [pnn for pnn in range(3) if pnn != cluster.leader]
    before = {pnn: set(cluster.nodes[pnn].host.carried) for pnn in survivors}
    for pnn in survivors:
        cluster.nodes[pnn].effects.clear()
    cluster.kill(cluster.leader)
    cluster.advance(2)
    for pnn in survivors:
        assert before[pnn] < set(cluster.nodes[pnn].host.carried)
        assert of_kind(cluster.nodes[pnn].effects, RemoveAddress) == []


@pytest.mark.parametrize("enable_bans", [0, 1])
def test_if_only_the_leader_cannot_reach_a_node_no_address_is_on_two_nodes(enable_bans: int) -> None:
    cluster = Addressed(tunables=Tunables(pause_tolerance=0, enable_bans=enable_bans))
    node = (cluster.leader + 1) % 3
    leader = cluster.leader
    cluster.cut(leader, node)
    cluster.advance(5)
    assert sorted(cluster.holders()) == sorted(ADDRESSES)
    cluster.link(leader, node)
    cluster.advance(5)
    cluster.check_hosted()
    assert cluster.counts() == [4, 4, 4]


def test_a_node_outside_the_map_silences_its_addresses_with_the_leaders_lease() -> None:
    cluster = Addressed()
    leader = cluster.leader
    node = (leader + 1) % 3
    cluster.ask(node, Control.SET_LMASTERROLE, U32.pack(0))
    cluster.advance(3)
    assert cluster.counts()[node] == 4
    cluster.cut(leader, node)
    assert cluster.nodes[node].host.is_silent
    cluster.advance(5)
    assert sorted(cluster.holders()) == sorted(ADDRESSES)


@pytest.mark.parametrize(
    ("leave", "back"),
    [
        (Control.DISABLE_NODE, Control.ENABLE_NODE),
        (Control.STOP_NODE, Control.CONTINUE_NODE),
    ],
)
def test_addresses_leave_a_node_at_once_and_come_back(leave: Control, back: Control) -> None:
    cluster = Addressed()
    node = (cluster.leader + 1) % 3
    assert cluster.ask(node, leave)[0] == 0
    cluster.advance(0.1)
    assert cluster.counts()[node] == 0
    cluster.check_hosted()
    assert cluster.ask(node, back)[0] == 0
    cluster.advance(2)
    assert cluster.counts() == [4, 4, 4]


def test_unhealthy_nodes_keep_no_address_and_the_only_healthy_one_has_all() -> None:
    cluster = Addressed()
    for pnn in (0, 1):
        cluster.nodes[pnn].verdicts["monitor"] = (errno.ENOEXEC, "50.samba failed")
    cluster.advance(20)
    assert cluster.counts() == [0, 0, 12]


def test_a_run_is_answered_after_scripts_have_run() -> None:
    cluster = Addressed()
    leader = cluster.leader
    answers: list[bytes] = []
    cluster.nodes[leader].node.state.listen(0xAE05, lambda _pnn, data: answers.append(data))
    cluster.nodes[leader].listening.add(0xAE05)
    for harness in cluster.nodes:
        harness.events.clear()
    cluster.message(SRVID_TAKEOVER_RUN, SrvidMessage(leader, 0xAE05).pack())
    assert [I32.unpack(data) for data in answers] == [leader]
    for harness in cluster.nodes:
        assert [event.name for event in harness.events] == ["ipreallocated"]


def test_a_run_requested_between_two_leaders_is_made_and_answered_by_the_next() -> None:
    cluster = Addressed()
    leader = cluster.leader
    asking = (leader + 1) % 3
    answers: list[bytes] = []
    cluster.nodes[asking].node.state.listen(0xAE05, lambda _pnn, data: answers.append(data))
    cluster.nodes[asking].listening.add(0xAE05)
    # The nodes that could lead next still follow the leader that has just been stopped.
    stopped = cluster.nodes[leader]
    effects = stopped.give(NodeControlArrived(asking, order(Control.STOP_NODE, leader)))
    cluster.message(SRVID_TAKEOVER_RUN, SrvidMessage(asking, 0xAE05).pack())
    assert not answers
    cluster.tell(stopped, effects)
    cluster.advance(2.5)
    assert [I32.unpack(data) for data in answers] == [cluster.leader]
    assert cluster.leader != leader


def test_hanging_scripts_delay_no_failover() -> None:
    cluster = Addressed()
    node = (cluster.leader + 1) % 3
    other = 3 - node - cluster.leader
    cluster.nodes[other].hold_events = True
    cluster.ask(node, Control.DISABLE_NODE)
    assert cluster.counts()[node] == 0
    cluster.kill(node)
    cluster.advance(1)
    cluster.check_hosted()
    assert cluster.counts()[node] == 0


def test_a_node_that_fails_runs_gets_ban_credits() -> None:
    cluster = Addressed()
    leader = cluster.leader
    node = (leader + 1) % 3
    cluster.nodes[node].verdicts["ipreallocated"] = (errno.ENOEXEC, "91.lvs failed")
    cluster.message(SRVID_TAKEOVER_RUN, SrvidMessage(0, 0).pack())
    assert cluster.nodes[leader].node.components.bans.credits_of(node) == 3
    cluster.advance(1.1)
    flags = cluster.nodes[leader].node.state.nodes[node].flags
    assert flags & NodeFlag.BANNED
    cluster.advance(0.1)
    assert cluster.counts()[node] == 0
    cluster.check_hosted()


@pytest.mark.parametrize("is_busy", [True, False])
def test_a_run_waits_for_slow_scripts_only_while_they_make_progress(is_busy: bool) -> None:
    cluster = Addressed(tunables=Tunables(pause_tolerance=0, takeover_timeout=1))
    node = (cluster.leader + 1) % 3
    cluster.nodes[node].hold_events = True
    cluster.message(SRVID_TAKEOVER_RUN, SrvidMessage(0, 0).pack())
    for _ in range(20):
        cluster.advance(0.5)
        if is_busy:
            cluster.give(node, WorkProgressed(by_worker=False))
    events = cluster.nodes[cluster.leader].node.state.history.events
    assert any(each.kind == "blame" for each in events) is not is_busy


@pytest.mark.parametrize("fault", ["fail", "hang"])
@pytest.mark.ci
def test_scripts_that_fail_a_run_on_all_nodes_ban_none_and_move_nothing(fault: str) -> None:
    cluster = Addressed()
    before = cluster.holders()
    for harness in cluster.nodes:
        harness.verdicts["ipreallocated"] = (errno.ENOEXEC, "60.nfs failed")
        harness.hold_events = fault == "hang"
    cluster.message(SRVID_TAKEOVER_RUN, SrvidMessage(0, 0).pack())
    for _ in range(70):
        cluster.advance(1)
        assert not any(harness.node.state.own.flags & NodeFlag.BANNED for harness in cluster.nodes)
        assert cluster.holders() == before
    assert any(
        "takeover run failed" in log.text for log in of_kind(cluster.nodes[cluster.leader].effects, Log)
    )


@pytest.mark.ci
def test_a_node_that_uses_up_the_time_of_a_run_is_blamed_although_the_others_take_a_moment() -> None:
    cluster = Addressed(scripts_first=True)
    leader = cluster.leader
    slow, drained = (leader + 1) % 3, (leader + 2) % 3
    cluster.nodes[slow].hold_events = True
    cluster.ask(drained, Control.DISABLE_NODE)
    cluster.advance(1)
    others = [cluster.nodes[leader], cluster.nodes[drained]]
    for harness in others:
        harness.hold_events = True
        harness.events.clear()
    for _ in range(2 * (3 * Tunables().takeover_timeout + 10)):
        cluster.advance(0.5)
        for harness in others:
            if harness.events:
                cluster.give(harness.config.pnn, EventEnded(harness.events.pop(0).event_id, 0))
    logs = [log.text for log in of_kind(cluster.nodes[leader].effects, Log)]
    assert f"takeover run failed: node {slow}: START_IPREALLOCATE: {TIMED_OUT}" in logs
    assert cluster.nodes[leader].node.components.bans.credits_of(slow) == 3


def failed_runs(cluster):
    logs = of_kind(cluster.nodes[cluster.leader].effects, Log)
    return [log.text for log in logs if "takeover run failed" in log.text]


def test_a_node_is_not_blamed_for_the_time_that_another_took_in_an_earlier_step() -> None:
    cluster = Addressed(scripts_first=True)
    drained, taker = (cluster.nodes[(cluster.leader + offset) % 3] for offset in (1, 2))
    drained.held_events, taker.held_events = {"startipreallocate"}, {"takeip"}
    drained.events.clear()
    taker.events.clear()
    cluster.ask(drained.config.pnn, Control.DISABLE_NODE)
    for harness in (drained, taker):
        cluster.advance(2 * Tunables().takeover_timeout)
        held = [event for event in harness.events if event.name in harness.held_events]
        assert held
        harness.held_events.clear()
        cluster.give_all(harness.config.pnn, [EventEnded(event.event_id, 0) for event in held])
    cluster.check_hosted()
    assert failed_runs(cluster) == []


@pytest.mark.release
def test_a_slow_startup_fails_no_run() -> None:
    cluster = Addressed(scripts_first=True)
    node = (cluster.leader + 1) % 3
    cluster.kill(node)
    cluster.advance(5)
    cluster.restart(node, lambda harness: harness.held_events.update({"startup", "ipreallocated"}))
    cluster.advance(8 * Tunables().takeover_timeout)
    assert {"startup", "ipreallocated"} <= {event.name for event in cluster.nodes[node].events}
    assert failed_runs(cluster) == []


@pytest.mark.release
def test_an_address_that_a_host_cannot_add_goes_to_another_node_and_the_others_stay() -> None:
    cluster = Addressed()
    node = (cluster.leader + 1) % 3
    address = next(iter(cluster.nodes[node].host.carried))
    others = set(cluster.nodes[node].host.carried) - {address}
    cluster.nodes[node].host.refusing.add(address)
    cluster.message(SRVID_DISABLE_TAKEOVER_RUNS, DisableMessage(0, 0, 1).pack())
    cluster.ask(node, Control.RELEASE_IP, PublicIp(0xFFFFFFFF, SockAddr(address)).pack())
    cluster.ask(node, Control.TAKEOVER_IP, PublicIp(node, SockAddr(address)).pack())
    for _ in range(30):
        cluster.advance(2)
        assert others <= set(cluster.nodes[node].host.carried)
    cluster.check_hosted()


def test_a_script_that_refuses_one_address_affects_no_other() -> None:
    cluster = Addressed()
    leader = cluster.leader
    for harness in cluster.nodes:
        harness.verdicts["takeip"] = (errno.ENOEXEC, "13.per_ip_routing failed")
        harness.effects.clear()
    address = min(cluster.nodes[leader].host.carried)
    cluster.ask(leader, Control.RELEASE_IP, PublicIp(0xFFFFFFFF, SockAddr(address)).pack())
    cluster.message(SRVID_TAKEOVER_RUN, SrvidMessage(0, 0).pack())
    for _ in range(30):
        cluster.advance(2)
        assert [harness.node.state.own.flags for harness in cluster.nodes] == [NodeFlag(0)] * 3
    cluster.check_hosted()
    pnn = cluster.holders()[address][0]
    assert cluster.nodes[pnn].node.components.addresses.table.entries[address].needs_takeip
    for harness in cluster.nodes:
        harness.verdicts.clear()
    cluster.advance(10)
    assert not cluster.nodes[pnn].node.components.addresses.table.entries[address].needs_takeip


def test_a_failure_in_simultaneous_runs_counts_once() -> None:
    cluster = Addressed()
    leader = cluster.leader
    node = (leader + 1) % 3
    cluster.nodes[node].verdicts["ipreallocated"] = (errno.ENOEXEC, "91.lvs failed")
    for _ in range(3):
        cluster.message(SRVID_TAKEOVER_RUN, SrvidMessage(0, 0).pack())
    assert cluster.nodes[leader].node.components.bans.credits_of(node) == 3


def test_a_request_during_the_survey_is_served_by_the_same_run() -> None:
    cluster = Addressed()
    for harness in cluster.nodes:
        harness.events.clear()
    wanted = MessageArrived(0, SRVID_TAKEOVER_RUN, SrvidMessage(0, 0).pack())
    cluster.give_all(cluster.leader, [wanted, wanted, wanted])
    for harness in cluster.nodes:
        assert [event.name for event in harness.events] == ["ipreallocated"]


@pytest.mark.parametrize("answers", range(4))
def test_a_node_that_can_serve_again_after_the_survey_is_asked_again(answers: int) -> None:
    cluster = Addressed()
    node = min(pnn for pnn in range(3) if pnn != cluster.leader)
    cluster.ask(node, Control.DISABLE_NODE)
    cluster.advance(2)
    assert cluster.counts()[node] == 0
    cluster.answering, cluster.interrupted_after = node, answers
    cluster.interrupt = lambda: cluster.send(node, Control.ENABLE_NODE)
    cluster.give(cluster.leader, MessageArrived(0, SRVID_TAKEOVER_RUN, SrvidMessage(0, 0).pack()))
    if not answers:
        cluster.interrupt()
    cluster.advance(2)
    assert cluster.counts() == [4, 4, 4]


def test_a_long_plan_lets_other_work_run_and_starts_again_if_something_changes(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    cluster = Addressed()
    node, other = (pnn for pnn in range(3) if pnn != cluster.leader)
    monkeypatch.setattr(slices, "SLICE_BUDGET", 1)
    leader = cluster.nodes[cluster.leader]
    effects = leader.give(MessageArrived(0, SRVID_TAKEOVER_RUN, SrvidMessage(0, 0).pack()))
    cluster.tell(leader, effects)
    for _ in range(20):
        # The leader is in the middle of the plan.
        assert leader.node.deadline_s is not None and leader.node.deadline_s <= leader.now_s
        cluster.give(cluster.leader, TimeElapsed())
    cluster.ask(node, Control.DISABLE_NODE)
    cluster.advance(1)
    assert cluster.counts()[node] == 0
    assert cluster.counts()[other] == 6
    cluster.check_hosted()


def test_an_address_that_cannot_be_released_stays_and_delays_no_other() -> None:
    cluster = Addressed(tunables=Tunables(pause_tolerance=0, takeover_timeout=1))
    node = (cluster.leader + 1) % 3
    stuck = sorted(cluster.nodes[node].host.carried)[0]
    host = cluster.nodes[node].host
    host.stuck.add(stuck)
    cluster.ask(node, Control.DISABLE_NODE)
    assert list(host.carried) == [stuck]
    assert sorted(cluster.holders()) == sorted(ADDRESSES)
    host.stuck.clear()
    cluster.advance(3)
    cluster.check_hosted()
    assert cluster.counts()[node] == 0


def test_nothing_moves_while_runs_are_disabled() -> None:
    cluster = Addressed()
    node = (cluster.leader + 1) % 3
    cluster.message(SRVID_DISABLE_TAKEOVER_RUNS, DisableMessage(0, 0, 5).pack())
    cluster.ask(node, Control.DISABLE_NODE)
    cluster.advance(4)
    assert cluster.counts() == [4, 4, 4]
    cluster.advance(2)
    assert cluster.counts()[node] == 0


@pytest.mark.parametrize("later_s", [0.1, 4])
def test_an_interface_that_fails_soon_after_moveip_does_not_keep_its_addresses(later_s: float) -> None:
    cluster = Addressed()
    node = (cluster.leader + 1) % 3
    cluster.message(SRVID_DISABLE_IP_CHECK, U32.pack(20))
    cluster.advance(later_s)
    host = cluster.nodes[node].host
    host.links = dict.fromkeys(host.links, False)
    cluster.give(node, host.seen())
    cluster.advance(1.1)
    assert cluster.counts()[node] == 0
    cluster.check_hosted()


@pytest.mark.parametrize("what", ["dies", "is disabled", "ends"])
@pytest.mark.parametrize("leads", [True, False])
@pytest.mark.ci
def test_long_after_moveip_a_nodes_failure_moves_addresses_at_once(what: str, leads: bool) -> None:
    cluster = Addressed()
    node = cluster.leader if leads else (cluster.leader + 1) % 3
    cluster.message(SRVID_DISABLE_IP_CHECK, U32.pack(20))
    cluster.advance(4)
    match what:
        case "dies":
            cluster.kill(node)
        case "is disabled":
            cluster.ask(node, Control.DISABLE_NODE)
        case "ends":
            cluster.give(node, ShutdownRequested("a test"))
    cluster.advance(1)
    cluster.check_hosted()
    assert cluster.counts()[node] == 0


@pytest.mark.parametrize("what", ["dies", "is disabled", "ends"])
@pytest.mark.parametrize("leads", [True, False])
@pytest.mark.ci
def test_shortly_after_moveip_a_nodes_failure_moves_addresses_after_a_moment(what: str, leads: bool) -> None:
    cluster = Addressed()
    node = cluster.leader if leads else (cluster.leader + 1) % 3
    cluster.message(SRVID_DISABLE_IP_CHECK, U32.pack(20))
    cluster.advance(0.1)
    match what:
        case "dies":
            cluster.kill(node)
        case "is disabled":
            cluster.ask(node, Control.DISABLE_NODE)
        case "ends":
            cluster.give(node, ShutdownRequested("a test"))
    cluster.advance(0.5)
    assert len(cluster.holders()) == (8 if what == "dies" else 12)
    cluster.advance(1.5)
    cluster.check_hosted()
    assert cluster.counts()[node] == 0


@pytest.mark.parametrize("source", range(3))
def test_a_run_in_the_middle_of_a_slow_moveip_puts_no_address_on_two_nodes(source: int) -> None:
    cluster = Addressed()
    address, target = min(cluster.nodes[source].host.carried), (source + 1) % 3
    cluster.ask(target, Control.DISABLE_NODE)
    cluster.message(SRVID_DISABLE_IP_CHECK, U32.pack(20))
    moved = PublicIp(target, SockAddr(address)).pack()
    for pnn in {0, 1, 2} - {target}:
        assert cluster.ask(pnn, Control.RELEASE_IP, moved)[0] == 0
    cluster.ask(source, Control.DISABLE_NODE)
    cluster.advance(2)
    assert cluster.holders()[address] == [(source + 2) % 3]
    assert cluster.ask(target, Control.TAKEOVER_IP, moved)[0] == 0
    assert cluster.holders()[address] == [target]


def test_an_address_that_a_tool_left_on_no_node_is_taken_when_runs_are_enabled_again() -> None:
    cluster = Addressed()
    (holder,) = cluster.holders()[ADDRESSES[0]]
    cluster.message(SRVID_DISABLE_IP_CHECK, U32.pack(20))
    moved = PublicIp((holder + 1) % 3, SockAddr(ADDRESSES[0])).pack()
    for pnn in (holder, (holder + 2) % 3):
        # Another node has not answered: `ctdb moveip` gives up before any node has been told to take the
        # address.
        assert cluster.ask(pnn, Control.RELEASE_IP, moved)[0] == 0
    cluster.advance(19)
    assert ADDRESSES[0] not in cluster.holders()
    cluster.advance(2)
    cluster.check_hosted()


@pytest.mark.parametrize("algorithm", [0, 1, 2])
@pytest.mark.parametrize("ends_it", [True, False])
@pytest.mark.ci
def test_an_address_that_a_tool_has_moved_stays_when_runs_are_enabled_again(
    algorithm: int, ends_it: bool
) -> None:
    cluster = Addressed(tunables=Tunables(pause_tolerance=0, ip_alloc_algorithm=algorithm))
    (holder,) = cluster.holders()[ADDRESSES[0]]
    taker = (holder + 1) % 3
    cluster.message(SRVID_DISABLE_TAKEOVER_RUNS, DisableMessage(0, 0, 20).pack())
    moved = PublicIp(taker, SockAddr(ADDRESSES[0])).pack()
    for pnn in (holder, (holder + 2) % 3):
        assert cluster.ask(pnn, Control.RELEASE_IP, moved)[0] == 0
    assert cluster.ask(taker, Control.TAKEOVER_IP, moved)[0] == 0
    for harness in cluster.nodes:
        harness.events.clear()
    if ends_it:
        cluster.message(SRVID_DISABLE_TAKEOVER_RUNS, DisableMessage(0, 0, 0).pack())
    cluster.advance(25)
    assert cluster.holders()[ADDRESSES[0]] == [taker]
    cluster.check_hosted()
    for harness in cluster.nodes:
        assert "ipreallocated" not in [event.name for event in harness.events]


def test_moveip_disables_other_runs_for_the_time_in_its_message() -> None:
    cluster = Addressed()
    cluster.message(SRVID_DISABLE_IP_CHECK, U32.pack(20))
    cluster.nodes[0].events.clear()
    cluster.message(SRVID_TAKEOVER_RUN, SrvidMessage(0, SRVID_TOOL_RANGE | 1).pack())
    cluster.advance(19)
    assert "ipreallocated" not in [event.name for event in cluster.nodes[0].events]
    cluster.advance(2)
    assert "ipreallocated" in [event.name for event in cluster.nodes[0].events]


def test_new_addresses_of_a_node_are_served() -> None:
    cluster = Addressed(public_addresses=())
    for pnn in range(3):
        for address in ADDRESSES:
            wanted = AddrInfo(SockAddr(address), 24, "eth0")
            assert cluster.ask(pnn, Control.ADD_PUBLIC_IP, wanted.pack())[0] == 0
        cluster.message(SRVID_REBALANCE_NODE, U32.pack(pnn))
    cluster.advance(1)
    assert cluster.counts() == [4, 4, 4]


def test_an_address_deleted_on_all_nodes_is_on_none_and_that_is_no_error() -> None:
    cluster = Addressed()
    gone = AddrInfo(SockAddr(ADDRESSES[0])).pack()
    for pnn in range(3):
        assert cluster.ask(pnn, Control.DEL_PUBLIC_IP, gone)[0] == 0
    cluster.advance(1)
    assert ADDRESSES[0] not in cluster.holders()
    for harness in cluster.nodes:
        assert ADDRESSES[0] not in harness.node.components.addresses.table.entries
        assert [each.text for each in of_kind(harness.effects, Log) if each.level is LogLevel.ERROR] == []


def test_a_node_that_shuts_down_hands_its_addresses_over_first() -> None:
    cluster = Addressed()
    node = (cluster.leader + 1) % 3
    cluster.give(node, ShutdownRequested("a test"))
    assert cluster.counts()[node] == 0
    cluster.check_hosted()
    assert of_kind(cluster.nodes[node].effects, Exit)


def test_a_node_that_shuts_down_gives_clients_time_to_reclaim_their_files_elsewhere() -> None:
    cluster = Addressed(shutdown_extra_s=7.0)
    node = (cluster.leader + 1) % 3
    cluster.give(node, ShutdownRequested("a test"))
    cluster.check_hosted()
    cluster.advance(6.9)
    assert not of_kind(cluster.nodes[node].effects, Exit)
    cluster.advance(0.2)
    assert of_kind(cluster.nodes[node].effects, Exit)


def test_a_node_does_not_wait_for_claims_if_no_other_takes_its_addresses() -> None:
    cluster = Addressed(shutdown_extra_s=1000.0, shutdown_wait_s=3.0)
    node = (cluster.leader + 1) % 3
    cluster.message(SRVID_DISABLE_TAKEOVER_RUNS, DisableMessage(0, 0, 60).pack())
    cluster.give(node, ShutdownRequested("a test"))
    cluster.advance(2)
    assert cluster.counts()[node]
    assert not of_kind(cluster.nodes[node].effects, Exit)
    cluster.advance(2)
    assert not cluster.counts()[node]
    assert of_kind(cluster.nodes[node].effects, Exit)


def test_a_leader_that_shuts_down_hands_its_addresses_over_too() -> None:
    cluster = Addressed()
    node = cluster.leader
    cluster.give(node, ShutdownRequested("a test"))
    assert cluster.counts()[node] == 0
    cluster.advance(2)
    cluster.check_hosted()
    assert of_kind(cluster.nodes[node].effects, Exit)


@pytest.mark.parametrize("offset", [0, 1], ids=["leader", "follower"])
def test_a_node_that_shuts_down_serves_its_addresses_until_a_planned_move(offset):
    cluster = Addressed()
    pnn = (cluster.leader + offset) % 3
    node, count = cluster.nodes[pnn], cluster.counts()[pnn]
    node.effects.clear()
    cluster.give(pnn, ShutdownRequested("a test"))
    cluster.advance(2)
    lines = [each.text for each in of_kind(node.effects, Log)]
    assert sum("takes it over" in line for line in lines) == count
    reasons = [each.text for other in cluster.nodes for each in of_kind(other.effects, Log)]
    assert any(f"node {pnn} is shutting down" in line for line in reasons)
    assert not any("drops public addresses" in line for line in lines)
    events = [each.name for each in node.events if each.name in ("releaseip", "shutdown")]
    assert events[-count - 1 :] == [*["releaseip"] * count, "shutdown"]


def test_nodes_that_all_shut_down_do_not_wait_for_each_other():
    cluster = Addressed()
    cluster.message(SRVID_DISABLE_TAKEOVER_RUNS, DisableMessage(0, 0, 60).pack())
    for pnn in range(3):
        cluster.give(pnn, ShutdownRequested("a test"))
    cluster.advance(2)
    assert not cluster.holders()


def test_the_log_and_the_plan_say_why_addresses_move() -> None:
    cluster = Addressed()
    leader, node = cluster.leader, (cluster.leader + 1) % 3
    moved = sorted(cluster.nodes[node].host.carried)[0]
    cluster.ask(node, Control.DISABLE_NODE)
    logged = of_kind(cluster.nodes[leader].effects, Log)
    lines = [each.text for each in logged if each.level is LogLevel.NOTICE]
    assert any(moved in line and f"node {node} is disabled" in line for line in lines)
    for each in cluster.nodes:
        assert (
            f"node {node} is disabled"
            in each.node.components.placement_reasons.report(moved).entries[0].reason.text
        )
        assert each.node.components.placement_reasons.report("203.0.113.1").entries == ()


def test_with_failover_disabled_scripts_run_and_nothing_moves() -> None:
    cluster = Addressed(moves_addresses=False)
    assert cluster.holders() == {}
    assert "ipreallocated" in [event.name for event in cluster.nodes[0].events]


def test_a_late_order_of_an_earlier_leader_is_refused() -> None:
    cluster = Addressed()
    leader = cluster.leader
    node, other = [pnn for pnn in range(3) if pnn != leader]
    address = next(iter(cluster.nodes[leader].host.carried))
    promise = cluster.nodes[other].node.components.routing.call(
        node, Control.TAKEOVER_IP, PublicIp(node, SockAddr(address)).pack()
    )
    cluster.give(other, TimeElapsed())
    assert "does not lead" in promise.result().error


def test_a_tool_moves_an_address() -> None:
    cluster = Addressed()
    source = 0
    address = next(iter(cluster.nodes[source].host.carried))
    cluster.message(SRVID_DISABLE_IP_CHECK, U32.pack(20))
    body = PublicIp(1, SockAddr(address)).pack()
    for pnn in (0, 2):
        assert cluster.ask(0, Control.RELEASE_IP, body, dest=pnn)[0] == 0
    assert cluster.ask(0, Control.TAKEOVER_IP, body, dest=1)[0] == 0
    assert cluster.holders()[address] == [1]
    cluster.check_hosted()


def test_a_node_cut_off_drops_its_addresses_before_others_take_them() -> None:
    cluster = Addressed()
    alone = (cluster.leader + 1) % 3
    for pnn in range(3):
        if pnn != alone:
            cluster.cut(alone, pnn)
    assert cluster.counts()[alone] == 0
    cluster.advance(1)
    cluster.check_hosted()
    for pnn in range(3):
        if pnn != alone:
            cluster.link(alone, pnn)
    cluster.advance(3)
    assert cluster.counts() == [4, 4, 4]


def test_a_node_that_cannot_add_an_address_is_not_banned_and_the_address_is_served_later():
    cluster = Addressed()
    address = next(iter(cluster.nodes[0].host.carried))
    for harness in cluster.nodes:
        harness.host.refusing.add(address)
    cluster.kill(0)
    cluster.advance(30)
    assert sorted(cluster.holders()) == sorted(set(ADDRESSES) - {address})
    assert not any(cluster.nodes[pnn].node.state.own.flags for pnn in (1, 2))
    for harness in cluster.nodes:
        harness.host.refusing.clear()
    cluster.advance(30)
    cluster.check_hosted()


def test_a_straggler_delays_only_its_own_addresses_and_these_stay_in_service() -> None:
    cluster = Addressed(scripts_first=True)
    nodes = _, slow, drained = [(cluster.leader + offset) % 3 for offset in range(3)]
    cluster.nodes[slow].hold_events = True
    cluster.ask(drained, Control.DISABLE_NODE)
    for seconds, counts in ((8, [4, 4, 4]), (3, [6, 4, 2])):
        cluster.advance(seconds)
        assert [len(cluster.nodes[pnn].host.carried) for pnn in nodes] == counts
