# SPDX-License-Identifier: GPL-3.0-or-later
"""A lost node is fenced before the others continue, and only lost nodes are fenced."""

from __future__ import annotations

from dataclasses import replace

import pytest

from ctdbpy.conditions import codes
from ctdbpy.core.effects import CheckFence, Fence, StopFence
from ctdbpy.core.fencing.device_monitor import STARTED_AFTER_S
from ctdbpy.core.inputs import (
    DeviceState,
    FenceChecked,
    Fenced,
    LinkDown,
    NodesFileEntry,
    NodesRead,
    PeerState,
    PeerStateChanged,
    TimeElapsed,
)
from ctdbpy.core.model.node_history import WARNINGS_MAX
from ctdbpy.core.state import Quorum
from ctdbpy.diagnosis.health.verdict import HealthVerdict, Snapshot, evaluate
from ctdbpy.wire.codecs import U32
from ctdbpy.wire.constants import UNKNOWN_PNN, NodeFlag, RecoveryMode
from ctdbpy.wire.controls import Control, decode_reply
from ctdbpy.wire.fences import FenceStates, FenceTime
from tests.unit.core.clusters import Cluster
from tests.unit.core.delays import DelayingCluster
from tests.unit.core.fakes import of_kind
from tests.unit.core.test_clusters import VOLATILE, agree, attach
from tests.unit.core.test_quorum import logged


def running(count: int = 3) -> Cluster:
    """A cluster with a fence command; the highest pnn leads."""
    cluster = Cluster(count, quorum=Quorum.MAJORITY, has_fence_devices=True)
    cluster.advance(10)
    attach(cluster, 0, VOLATILE, Control.DB_ATTACH)
    cluster.advance(5)
    agree(cluster, *range(count))
    assert not any(orders(cluster, pnn) for pnn in range(count))
    return cluster


def lose(cluster: Cluster, pnn: int, sight: PeerState = PeerState.SILENT) -> None:
    """A node is silent and does nothing any more."""
    cluster.dead.add(pnn)
    for other in range(len(cluster.nodes)):
        if (pnn, other) in cluster.links:
            cluster.links -= {(pnn, other), (other, pnn)}
            cluster.give(other, PeerStateChanged(pnn, sight, "no heartbeat"))
            cluster.give(other, LinkDown(pnn, "silent"))


def orders(cluster: Cluster, pnn: int) -> list[int]:
    """Nodes for which this node has run the fence command so far."""
    return [each.pnn for each in of_kind(cluster.nodes[pnn].effects, Fence)]


def stopped(cluster: Cluster, pnn: int) -> list[int]:
    """Nodes for which this node has ended the fence command so far."""
    return [each.pnn for each in of_kind(cluster.nodes[pnn].effects, StopFence)]


def members(cluster: Cluster, pnn: int) -> tuple[int, ...]:
    return cluster.nodes[pnn].node.state.lmasters


def test_a_lost_node_is_fenced_before_the_others_continue() -> None:
    cluster = running()
    lose(cluster, 0)
    cluster.advance(10)
    assert orders(cluster, 2) == [0], "its command runs: it is asked for once"
    assert not orders(cluster, 1), "only the leader fences"
    assert members(cluster, 1) == members(cluster, 2) == (0, 1, 2)
    assert cluster.nodes[1].node.state.is_recovering
    (order,) = of_kind(cluster.nodes[2].effects, Fence)
    assert order.address == cluster.nodes[2].config.nodes[0].address
    cluster.give(2, Fenced(0))
    cluster.advance(1)
    agree(cluster, 1, 2)
    assert members(cluster, 1) == (1, 2)
    assert logged(cluster, 2, "node 0 is fenced")


def test_a_lost_leader_is_fenced_by_the_next() -> None:
    cluster = running()
    lose(cluster, 2)
    cluster.advance(2)
    leader = cluster.nodes[0].node.state.leader
    assert orders(cluster, leader) == [2]
    cluster.give(leader, Fenced(2))
    cluster.advance(1)
    agree(cluster, 0, 1)


def test_a_failed_command_is_repeated_until_it_succeeds() -> None:
    cluster = running()
    lose(cluster, 0)
    cluster.advance(1)
    cluster.give(2, Fenced(0, "the power strip does not answer"))
    assert logged(cluster, 2, "cannot fence node 0: the power strip does not answer")
    assert logged(cluster, 2, "confirm-off 0")
    cluster.advance(1)
    assert orders(cluster, 2) == [0]
    cluster.advance(3)
    assert orders(cluster, 2) == [0, 0]
    assert members(cluster, 2) == (0, 1, 2)
    cluster.give(2, Fenced(0))
    cluster.advance(1)
    agree(cluster, 1, 2)


@pytest.mark.parametrize("sight", [PeerState.QUIESCED, PeerState.GONE])
def test_a_node_that_reported_frozen_databases_or_its_end_is_not_fenced(sight: PeerState) -> None:
    cluster = running()
    lose(cluster, 0, sight)
    cluster.advance(5)
    agree(cluster, 1, 2)
    assert members(cluster, 2) == (1, 2)
    assert not orders(cluster, 2)


def test_a_node_that_was_stopped_before_is_not_fenced() -> None:
    cluster = running()
    cluster.ask(0, Control.STOP_NODE)
    cluster.advance(5)
    agree(cluster, 1, 2)
    lose(cluster, 0)
    cluster.advance(5)
    agree(cluster, 1, 2)
    assert not orders(cluster, 2)


def test_a_recovery_does_not_wait_for_fencing_a_node_that_is_back() -> None:
    cluster = running()
    lose(cluster, 0)
    cluster.advance(1)
    cluster.give(2, Fenced(0, "it does not answer"))
    cluster.dead.discard(0)
    for other in (1, 2):
        cluster.give(0, LinkDown(other, "reset"))
        cluster.link(0, other)
    cluster.advance(1)
    agree(cluster, 0, 1, 2)
    assert orders(cluster, 2) == [0]


def test_the_command_for_a_node_that_is_back_is_ended() -> None:
    cluster = running()
    lose(cluster, 0)
    cluster.advance(1)
    assert not stopped(cluster, 2)
    cluster.restart(0)
    cluster.advance(1)
    assert stopped(cluster, 2) == [0]
    cluster.give(2, Fenced(0, "it was ended"))
    cluster.advance(5)
    agree(cluster, 0, 1, 2)
    assert stopped(cluster, 2) == [0]
    assert logged(cluster, 2, "was no longer needed: it was ended")
    assert not logged(cluster, 2, "cannot fence")


def test_a_node_that_may_not_lead_any_more_ends_its_command() -> None:
    cluster = running()
    lose(cluster, 0)
    cluster.advance(1)
    assert orders(cluster, 2) == [0]
    cluster.cut(1, 2)
    cluster.advance(1)
    assert stopped(cluster, 2) == [0]
    # The command has succeeded all the same. The next leader fences again, even if it is the same node.
    cluster.give(2, Fenced(0))
    cluster.link(1, 2)
    cluster.advance(2)
    leader = cluster.nodes[1].node.state.leader
    assert orders(cluster, leader)[-1] == 0
    assert cluster.nodes[1].node.state.is_recovering
    cluster.give(leader, Fenced(0))
    cluster.advance(5)
    agree(cluster, 1, 2)


def test_a_node_that_came_back_is_fenced_again_when_it_is_lost_again() -> None:
    cluster = running()
    for number in (1, 2):
        lose(cluster, 0)
        cluster.advance(3)
        assert orders(cluster, 2) == [0] * number
        cluster.give(2, Fenced(0))
        cluster.advance(1)
        agree(cluster, 1, 2)
        cluster.restart(0)
        cluster.advance(10)
        agree(cluster, 0, 1, 2)


def test_the_result_of_a_command_does_not_count_for_a_later_loss() -> None:
    cluster = running()
    lose(cluster, 0)
    cluster.advance(1)
    assert orders(cluster, 2) == [0]
    # The node was switched on again at once, returned, and is lost once more before the command has ended.
    cluster.restart(0)
    cluster.advance(1)
    lose(cluster, 0)
    cluster.give(2, Fenced(0))
    cluster.advance(5)
    assert orders(cluster, 2) == [0, 0]


def test_a_leader_that_has_just_started_learns_which_nodes_took_part() -> None:
    cluster = running()
    lose(cluster, 0)
    cluster.advance(1)
    lose(cluster, 2, PeerState.GONE)
    cluster.restart(2)
    cluster.advance(1)
    leader = cluster.nodes[1].node.state.leader
    assert orders(cluster, leader) == [0]
    cluster.give(leader, Fenced(0))
    cluster.advance(10)
    agree(cluster, 1, 2)


def test_a_node_that_was_off_for_long_does_not_decide_which_nodes_are_lost() -> None:
    cluster = running()
    # Node 2 misses that node 0 is shut down in good order, and that the others continue.
    for other in (0, 1):
        cluster.cut(2, other)
        cluster.give(other, PeerStateChanged(2, PeerState.SILENT, "no heartbeat"))
    cluster.advance(5)
    fenced = cluster.nodes[1].node.state.leader
    assert orders(cluster, fenced) == [2]
    cluster.give(fenced, Fenced(2))
    cluster.advance(2)
    agree(cluster, 0, 1)
    lose(cluster, 0, PeerState.GONE)
    cluster.advance(5)
    cluster.link(1, 2)
    cluster.advance(10)
    agree(cluster, 1, 2)
    assert 0 not in orders(cluster, 1) + orders(cluster, 2)


def test_a_minority_fences_no_node() -> None:
    cluster = running(5)
    for pnn in (0, 1, 2):
        for other in (3, 4):
            cluster.cut(pnn, other)
    cluster.advance(10)
    assert not orders(cluster, 3) and not orders(cluster, 4)
    leader = cluster.nodes[0].node.state.leader
    assert leader in (0, 1, 2)
    assert sorted(set(orders(cluster, leader))) == [3, 4]


def test_without_a_quorum_no_node_is_fenced() -> None:
    # The nodes file has grown since the start: this configuration is refused for more than one node.
    cluster = Cluster(3, quorum=Quorum.NONE, has_fence_devices=True)
    cluster.advance(10)
    agree(cluster, 0, 1, 2)
    lose(cluster, 0)
    cluster.advance(5)
    agree(cluster, 1, 2)
    assert not orders(cluster, 2)


def test_a_node_that_is_lost_before_its_databases_are_frozen_is_fenced() -> None:
    cluster = running()
    cluster.nodes[0].hold_jobs = True
    cluster.ask(0, Control.STOP_NODE)
    cluster.advance(0.2)
    assert members(cluster, 2) == (0, 1, 2), "its databases are not frozen yet"
    lose(cluster, 0)
    cluster.advance(5)
    assert orders(cluster, 2) == [0]
    assert cluster.nodes[1].node.state.is_recovering
    assert not cluster.nodes[1].node.state.own.flags & NodeFlag.BANNED, "it is not to blame"
    cluster.give(2, Fenced(0))
    cluster.advance(5)
    agree(cluster, 1, 2)
    assert members(cluster, 2) == (1, 2)


def test_a_node_that_is_lost_while_another_is_fenced_is_fenced_at_once() -> None:
    cluster = running(5)
    lose(cluster, 0)
    cluster.advance(0.1)
    assert orders(cluster, 4) == [0]
    lose(cluster, 1)
    cluster.advance(0.1)
    assert orders(cluster, 4) == [0, 1]
    cluster.give(4, Fenced(0))
    cluster.advance(5)
    assert members(cluster, 4) == (0, 1, 2, 3, 4)
    cluster.give(4, Fenced(1))
    cluster.advance(1)
    agree(cluster, 2, 3, 4)


@pytest.mark.parametrize("error", ["", "it does not answer"])
def test_a_node_deleted_from_the_nodes_file_is_not_waited_for(error: str) -> None:
    cluster = running()
    lose(cluster, 2)
    cluster.advance(2)
    leader = cluster.nodes[0].node.state.leader
    assert orders(cluster, leader) == [2]
    nodes = (
        NodesFileEntry(0, "10.0.0.1"),
        NodesFileEntry(1, "10.0.0.2"),
        NodesFileEntry(2, "0.0.0.0", deleted=True),
    )
    for pnn in (0, 1):
        assert not cluster.nodes[pnn].node.components.links.reload(NodesRead(0, nodes))
        cluster.give(pnn, TimeElapsed())
    cluster.give(leader, Fenced(2, error))
    cluster.advance(5)
    agree(cluster, 0, 1)
    assert members(cluster, leader) == (0, 1)


def test_a_lost_node_outside_the_map_is_fenced_too() -> None:
    cluster = running()
    assert cluster.ask(0, Control.SET_LMASTERROLE, U32.pack(0))[0] == 0
    cluster.advance(5)
    assert members(cluster, 2) == (1, 2)
    # A recovery has ended for this node and the others, but not yet for the leader, when the node is lost.
    cluster.nodes[2].hold_jobs = True
    cluster.ask(2, Control.SET_RECMODE, U32.pack(RecoveryMode.ACTIVE))
    cluster.advance(1)
    lose(cluster, 0)
    cluster.release(2)
    cluster.advance(1)
    assert orders(cluster, 2) == [0]


def test_a_cluster_that_starts_fences_no_node() -> None:
    cluster = Cluster(3, quorum=Quorum.MAJORITY, has_fence_devices=True)
    lose(cluster, 0)
    cluster.advance(10)
    agree(cluster, 1, 2)
    assert not orders(cluster, 1) and not orders(cluster, 2)


def test_if_a_device_fails_the_next_one_is_used_at_once() -> None:
    cluster = running()
    lose(cluster, 0)
    cluster.advance(0.5)
    cluster.give(2, Fenced(0, "ipmi 10.0.9.1: it does not answer", is_last=False))
    cluster.advance(0.2)
    assert [each.attempt for each in of_kind(cluster.nodes[2].effects, Fence)] == [0, 1]
    assert logged(cluster, 2, "cannot fence node 0: ipmi 10.0.9.1: it does not answer; the next device is")
    cluster.give(2, Fenced(0, "snmp: it refuses"))
    cluster.advance(3)
    assert [each.attempt for each in of_kind(cluster.nodes[2].effects, Fence)] == [0, 1, 0]
    cluster.give(2, Fenced(0, device="ipmi 10.0.9.1"))
    cluster.advance(1)
    agree(cluster, 1, 2)
    assert logged(cluster, 2, "node 0 is fenced: ipmi 10.0.9.1 says that it is off")


def test_a_device_is_not_believed_while_the_node_is_heard() -> None:
    cluster = running()
    for other in (1, 2):
        cluster.cut(0, other)
        cluster.give(other, PeerStateChanged(0, PeerState.LIVE, "its heartbeats arrive"))
    cluster.advance(3)
    assert orders(cluster, 2) == [0]
    cluster.give(2, Fenced(0, device="snmp 10.0.9.9 outlet 3"))
    cluster.advance(1)
    assert logged(cluster, 2, "does the device belong to another host?")
    assert members(cluster, 2) == (0, 1, 2)
    # At the next attempt, the right host goes off.
    cluster.advance(2)
    cluster.give(2, Fenced(0))
    cluster.advance(0.3)
    assert members(cluster, 2) == (0, 1, 2)
    for other in (1, 2):
        cluster.give(other, PeerStateChanged(0, PeerState.SILENT, "no heartbeat"))
    cluster.advance(1)
    agree(cluster, 1, 2)


def test_a_node_with_a_watchdog_is_off_after_its_time() -> None:
    cluster = Cluster(3, quorum=Quorum.MAJORITY, watchdog_ms=10_000)
    cluster.advance(10)
    agree(cluster, 0, 1, 2)
    lose(cluster, 0)
    cluster.advance(10)
    assert members(cluster, 2) == (0, 1, 2)
    assert logged(cluster, 2, "node 0 is lost, and may still run: its watchdog resets it within 11.")
    cluster.advance(3)
    agree(cluster, 1, 2)
    assert logged(cluster, 2, "node 0 is certainly off")
    assert not orders(cluster, 2)


def test_the_time_of_a_watchdog_begins_when_no_majority_confirms_the_node() -> None:
    cluster = Cluster(3, quorum=Quorum.MAJORITY, watchdog_ms=10_000)
    cluster.advance(10)
    agree(cluster, 0, 1, 2)
    # Node 1 still hears node 0, so that one may still have its public addresses.
    cluster.cut(0, 2)
    cluster.give(2, PeerStateChanged(0, PeerState.SILENT, "no heartbeat"))
    watchdogs = cluster.nodes[2].node.components.watchdogs
    about = {1: cluster.nodes[1].node.components.watchdogs.silences(), 2: watchdogs.silences()}
    assert watchdogs._time_until_reset(0, about) == pytest.approx(11.5, abs=0.6)


def test_a_lost_node_without_a_watchdog_is_not_taken_for_off_by_the_watchdogs_of_others():
    cluster = Cluster(3, quorum=Quorum.MAJORITY, watchdog_ms=2000)
    cluster.kill(0)
    cluster.nodes[0].config = replace(cluster.nodes[0].config, watchdog_ms=0)
    cluster.restart(0)
    cluster.advance(10)
    agree(cluster, 0, 1, 2)
    lose(cluster, 0)
    cluster.advance(20)
    assert members(cluster, 2) == (0, 1, 2)
    assert logged(cluster, 2, "cannot fence node 0: it has no watchdog")


@pytest.mark.parametrize(("status", "data"), [(-1, b""), (0, b"nonsense")])
def test_the_leader_does_not_count_on_a_watchdog_until_a_majority_reports_the_silence(status, data):
    cluster = DelayingCluster(3, quorum=Quorum.MAJORITY, watchdog_ms=1000)
    cluster.advance(10)
    lose(cluster, 0)
    for _ in range(50):
        cluster.answer_for(1, Control.GET_SILENCES, status, data)
        cluster.advance(0.1)
    assert members(cluster, 2) == (0, 1, 2)
    cluster.advance(5)
    agree(cluster, 1, 2)


def test_devices_are_asked_and_what_would_fail_is_reported() -> None:
    cluster = running()
    asked = list(of_kind(cluster.nodes[2].effects, CheckFence))
    assert [each.pnn for each in asked] == [0], "one after the other"
    good = DeviceState("ipmi 10.0.9.1", 0, "on")
    cluster.give(2, FenceChecked(asked[0].check_id, (good,)))
    (second,) = of_kind(cluster.nodes[2].effects, CheckFence)[1:]
    bad = DeviceState("ipmi 10.0.9.2", 0, "", "the password is wrong")
    cluster.give(2, FenceChecked(second.check_id, (bad, DeviceState("snmp 10.0.9.9", 1, "off"))))
    troubles = [each.text for each in cluster.nodes[2].node.state.history.warnings]
    text = (
        "node 1 could not be fenced if it were lost: ipmi 10.0.9.2: the password is wrong; snmp 10.0.9.9: "
        "it says that node 1 is off, but the node runs: does it belong to another host?"
    )
    assert troubles == [text]
    status, data = cluster.ask(2, Control.GET_FENCES)
    assert status == 0
    assert [(each.pnn, each.device, each.state) for each in FenceStates.unpack(data).entries] == [
        (0, "ipmi 10.0.9.1", "on"),
        (1, "ipmi 10.0.9.2", ""),
        (1, "snmp 10.0.9.9", "off"),
    ]


def answer_checks(cluster: Cluster, pnn: int, *devices: DeviceState) -> None:
    """Answer a round of checks of both other nodes."""
    for _ in range(2):
        cluster.give(pnn, FenceChecked(of_kind(cluster.nodes[pnn].effects, CheckFence)[-1].check_id, devices))


def test_a_device_that_was_replaced_is_forgotten_at_the_reload() -> None:
    cluster = running()
    answer_checks(cluster, 2, DeviceState("old", 0, "", "it does not answer"))
    assert cluster.ask(2, Control.RELOAD_NODES_FILE)[0] == 0
    answer_checks(cluster, 2, DeviceState("new", 0, "on", "", 1.5, 20))
    found = FenceStates.unpack(cluster.ask(2, Control.GET_FENCES)[1])
    assert [each.device for each in found.entries] == ["new", "new"]
    assert found.times == (FenceTime(1500, 20_000),) * 2
    assert not cluster.nodes[2].node.state.history.warnings


@pytest.mark.parametrize("is_repaired", [True, False])
def test_a_device_that_fails_while_its_node_starts_is_asked_once_more(is_repaired: bool) -> None:
    cluster = running()
    empty = DeviceState("the shared disk", 0, "", "it has written nothing to it yet")
    answer_checks(cluster, 2, empty)
    harness = cluster.nodes[2]
    cluster.kill(1)
    cluster.give(2, PeerStateChanged(1, PeerState.GONE, "its daemon has ended"))
    cluster.advance(20)
    harness.effects.clear()
    cluster.restart(1)
    cluster.give(2, PeerStateChanged(1, PeerState.LIVE, "it is heard"))
    cluster.advance(STARTED_AFTER_S + 1)
    (retry,) = of_kind(harness.effects, CheckFence)
    cluster.give(
        2, FenceChecked(retry.check_id, (replace(empty, state="on", error="") if is_repaired else empty,))
    )
    warned = [each.text for each in harness.node.state.history.warnings if "node 1 could not" in each.text]
    assert bool(warned) is not is_repaired
    cluster.advance(60)
    assert len(list(of_kind(harness.effects, CheckFence))) == 1


def verdict(cluster: Cluster, pnn: int) -> HealthVerdict:
    """What `ctdbctl status` finds on this node."""
    state = cluster.nodes[pnn].node.state
    nodes = decode_reply(Control.GET_NODEMAP, cluster.ask(pnn, Control.GET_NODEMAP)[1]).nodes
    _status, data = cluster.ask(pnn, Control.GET_REASONS, U32.pack(UNKNOWN_PNN))
    report = decode_reply(Control.GET_REASONS, data)
    leader = None if state.leader == UNKNOWN_PNN else state.leader
    sight = Snapshot(pnn, nodes, report.standing.entries, report.events.entries, leader, state.is_recovering)
    return evaluate(sight)


def test_the_verdict_of_each_node_names_the_fencing_that_all_wait_for() -> None:
    def first_lines() -> set[str]:
        return {verdict(cluster, pnn).text.partition(" can see: ")[2] for pnn in (1, 2)}

    cluster = running()
    answer_checks(cluster, 2, DeviceState("ipmi", 0, "on"), DeviceState("snmp", 1, "on"))
    for number in range(WARNINGS_MAX):
        cluster.nodes[2].node.state.set_warning(f"other {number}", codes.NOTE(text=f"trouble {number}"))
    lose(cluster, 0)
    cluster.advance(1)
    waits = "the cluster waits until node 0 is fenced"
    assert first_lines() == {f"{waits}: no result yet from ipmi, snmp"}
    for _round in range(2):
        cluster.give(2, Fenced(0, "ipmi: it does not answer", is_last=False))
        cluster.advance(0.1)
        cluster.give(2, Fenced(0, "snmp: it has no such outlet"))
        cluster.advance(3)
        assert first_lines() == {f"{waits}: ipmi: it does not answer; snmp: it has no such outlet"}
    first, *others = verdict(cluster, 1).findings
    assert "'ctdbctl node confirm-off 0'" in first.repair
    assert not any(waits in each.text for each in others)
    cluster.give(2, Fenced(0))
    cluster.advance(1)
    assert not any(waits in each.text for pnn in (1, 2) for each in verdict(cluster, pnn).findings)


def test_a_node_that_no_longer_leads_does_not_say_that_it_waits_for_fencing() -> None:
    cluster = running()
    lose(cluster, 0)
    cluster.advance(1)
    lose(cluster, 1)
    cluster.advance(1)
    assert "1 of 3 nodes is up" in verdict(cluster, 2).text


def test_without_a_fence_command_no_recovery_waits() -> None:
    cluster = Cluster(3, quorum=Quorum.MAJORITY)
    cluster.advance(10)
    lose(cluster, 0)
    cluster.advance(5)
    agree(cluster, 1, 2)
    assert not orders(cluster, 2)


def test_an_administrator_may_confirm_that_a_node_is_off() -> None:
    cluster = running()

    def confirm(pnn: int, *, at: int = 2) -> int:
        return cluster.ask(at, Control.CONFIRM_FENCED, U32.pack(pnn))[0]

    assert confirm(0) == -1, "it is there"
    lose(cluster, 0)
    cluster.advance(1)
    cluster.give(2, Fenced(0, "it does not answer"))
    cluster.advance(0.5)
    assert confirm(7) == confirm(1) == -1
    assert confirm(0, at=1) == -1, "only the leader waits"
    assert confirm(0) == 0
    cluster.advance(1)
    agree(cluster, 1, 2)
    assert logged(cluster, 2, "node 0 is considered fenced: asked for by")
    assert confirm(0) == -1, "nothing waits for it any more"
    assert not cluster.nodes[2].node.state.own.flags & NodeFlag.BANNED


def test_a_node_that_has_never_had_a_map_fences_the_leader_that_it_has_followed():
    """That leader may serve alone, beside a stopped node."""
    cluster = DelayingCluster(3, quorum=Quorum.MAJORITY, has_fence_devices=True)
    cluster.delay(2, 0, Control.START_RECOVERY)
    cluster.advance_until_delayed()
    lose(cluster, 2)
    cluster.advance(10)
    assert orders(cluster, 1) == [2]


def test_no_recovery_waits_for_the_failed_device_of_a_node_that_works() -> None:
    cluster = running()
    (check,) = of_kind(cluster.nodes[2].effects, CheckFence)
    cluster.give(2, FenceChecked(check.check_id, (DeviceState("ipmi 10.0.9.1", 0, "", "no answer"),)))
    state = cluster.nodes[2].node.state
    generation = state.generation
    state.request_recovery("a test")
    cluster.advance(3)
    agree(cluster, 0, 1, 2)
    assert state.generation != generation and not orders(cluster, 2)
