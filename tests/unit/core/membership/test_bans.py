# SPDX-License-Identifier: GPL-3.0-or-later
"""The leader bans a node that often makes recoveries fail.

A ban ends, and the cluster continues meanwhile.
"""

from __future__ import annotations

import pytest

from ctdbpy.conditions import codes
from ctdbpy.core.effects import JobKind, Log
from ctdbpy.core.inputs import NodeControlArrived
from ctdbpy.core.state import Quorum
from ctdbpy.wire.codecs import U32
from ctdbpy.wire.constants import BROADCAST_CONNECTED, NodeFlag
from ctdbpy.wire.controls import Control
from ctdbpy.wire.packets import ReqControl
from ctdbpy.wire.srvids import SRVID_BANNING
from ctdbpy.wire.structures import BanState, ReasonReport, TunableValue
from tests.unit.core.clusters import Cluster
from tests.unit.core.fakes import Harness, of_kind, several_nodes

BANNED = NodeFlag.BANNED


def running(count: int = 3) -> Cluster:
    cluster = Cluster(count)
    cluster.advance(5)
    assert settled(cluster) == [NodeFlag(0)] * count
    return cluster


def settled(cluster: Cluster) -> list[NodeFlag]:
    """Each node's own flags. Checks that all nodes see the same ones."""
    alive = [harness for pnn, harness in enumerate(cluster.nodes) if pnn not in cluster.dead]
    own = [harness.node.state.own.flags for harness in alive]
    for harness in alive:
        assert [harness.node.state.nodes[each.config.pnn].flags for each in alive] == own
    return own


def leader(cluster: Cluster) -> int:
    (found,) = {
        harness.node.state.leader for pnn, harness in enumerate(cluster.nodes) if pnn not in cluster.dead
    }
    return found


def fail_recoveries(cluster: Cluster, culprit: int, seconds: float) -> None:
    """Start recoveries, each of which fails because of one node's worker."""
    assert cluster.ask(0, Control.DB_ATTACH, b"locking.tdb\0")[0] == 0
    cluster.nodes[culprit].workers.failing.add(JobKind.COMMIT)
    cluster.send(0, Control.SET_RECMODE, U32.pack(1))
    cluster.advance(seconds)


def why_banned(cluster: Cluster, asked: int, about: int) -> str:
    data = cluster.ask(asked, Control.GET_REASONS, U32.pack(about))[1]
    (text,) = [each.text for each in ReasonReport.unpack(data).standing.entries if each.flags == BANNED]
    return text


def test_a_node_that_fails_every_recovery_is_banned_and_the_others_continue() -> None:
    cluster = running()
    culprit = (leader(cluster) + 1) % 3
    fail_recoveries(cluster, culprit, 8)
    flags = [NodeFlag(0)] * 3
    flags[culprit] = BANNED
    assert settled(cluster) == flags
    others = [harness.node.state for pnn, harness in enumerate(cluster.nodes) if pnn != culprit]
    assert not any(state.is_recovering for state in others)
    for asked in range(3):
        text = why_banned(cluster, asked, culprit)
        assert text.startswith(f"banned for 5 s: asked for by node {leader(cluster)}: 6 ban credits")
        assert "DB_TRANSACTION_COMMIT on node" in text
    cluster.nodes[culprit].workers.failing.clear()
    cluster.advance(5)
    assert settled(cluster) == [NodeFlag(0)] * 3
    assert not any(harness.node.state.is_recovering for harness in cluster.nodes)


def test_a_leader_that_fails_its_own_recoveries_resigns_and_is_banned() -> None:
    cluster = running()
    first = leader(cluster)
    fail_recoveries(cluster, first, 8)
    assert leader(cluster) != first
    flags = [NodeFlag(0)] * 3
    flags[first] = BANNED
    assert settled(cluster) == flags


def test_a_node_that_does_not_answer_in_time_is_banned_after_two_recoveries() -> None:
    cluster = running()
    culprit = (leader(cluster) + 1) % 3
    assert cluster.ask(0, Control.DB_ATTACH, b"locking.tdb\0")[0] == 0
    cluster.nodes[culprit].hold_jobs = True
    cluster.send(0, Control.SET_RECMODE, U32.pack(1))
    cluster.advance(2 * 30 + 3)
    assert cluster.nodes[culprit].node.state.own.flags == BANNED
    text = why_banned(cluster, leader(cluster), culprit)
    assert "6 ban credits" in text
    assert "timed out" in text


def test_a_successful_recovery_clears_all_credits() -> None:
    cluster = running()
    bans = cluster.nodes[leader(cluster)].node.components.bans
    bans.add_credits(1, bans.limit - 1, "a test")
    cluster.send(0, Control.SET_RECMODE, U32.pack(1))
    cluster.advance(3)
    assert bans.credits_of(1) == 0


def leading(count: int = 3) -> Harness:
    """The leader of several configured nodes. The others do not run."""
    harness = Harness(several_nodes(count))
    harness.advance(5)
    assert harness.node.state.is_leader
    return harness


def test_credits_are_forgotten_after_the_grace_period() -> None:
    harness = leading()
    bans = harness.node.components.bans
    bans.add_credits(1, 3, "a test")
    harness.advance(119)
    bans.add_credits(1, 1, "a test")
    assert bans.credits_of(1) == 4
    harness.advance(121)
    bans.add_credits(1, 1, "a test")
    assert bans.credits_of(1) == 1


def test_an_inactive_node_gives_no_credits_and_an_unknown_node_gets_none() -> None:
    harness = leading()
    bans = harness.node.components.bans
    bans.add_credits(7, 100, "a test")
    assert bans.credits_of(7) == 0
    harness.ask(Control.STOP_NODE)
    bans.add_credits(1, 1, "a test")
    assert bans.credits_of(1) == 0


@pytest.mark.parametrize("times", [1, 2])
def test_two_banning_messages_are_a_ban(times: int) -> None:
    cluster = running()
    sender = cluster.nodes[leader(cluster)]
    culprit = (leader(cluster) + 1) % 3
    for _ in range(times):
        sender.node.state.send_message(BROADCAST_CONNECTED, SRVID_BANNING, U32.pack(culprit))
        cluster.advance(0.2)
    cluster.advance(1)
    assert cluster.nodes[culprit].node.state.own.flags == (BANNED if times == 2 else NodeFlag(0))


@pytest.mark.parametrize("data", [b"", b"\x01", U32.pack(0xFFFFFFFF), U32.pack(99)])
def test_a_bad_banning_message_is_dropped(data: bytes) -> None:
    cluster = running()
    for _ in range(4):
        cluster.nodes[0].node.state.send_message(BROADCAST_CONNECTED, SRVID_BANNING, data)
        cluster.advance(0.2)
    assert settled(cluster) == [NodeFlag(0)] * 3


def test_without_bans_the_leader_logs_that_and_bans_no_node() -> None:
    cluster = running()
    for harness in cluster.nodes:
        harness.node.state.tunables = harness.node.state.tunables.replaced("EnableBans", 0)
    culprit = (leader(cluster) + 1) % 3
    fail_recoveries(cluster, culprit, 10)
    assert settled(cluster) == [NodeFlag(0)] * 3
    lines = [each.text for each in of_kind(cluster.nodes[leader(cluster)].effects, Log)]
    assert any(f"node {culprit} is not banned, as EnableBans is 0" in line for line in lines)


def by_daemon(harness: Harness, source: int, seconds: int, client_id: int = 0) -> None:
    """Another node's daemon (or a program there) orders a ban."""
    control = ReqControl(
        generation=0,
        destnode=harness.config.pnn,
        srcnode=source,
        reqid=1,
        opcode=Control.SET_BAN_STATE,
        srvid=0,
        client_id=client_id,
        flags=0,
        data=BanState(harness.config.pnn, seconds).pack(),
    )
    harness.give(NodeControlArrived(source, control))


def test_two_nodes_that_both_consider_themselves_leader_do_not_ban_each_other() -> None:
    cluster = running(2)
    first, second = cluster.nodes[0], cluster.nodes[1]
    cluster.cut(0, 1)
    assert (first.node.state.leader, second.node.state.leader) == (0, 1)
    by_daemon(first, 1, 300)
    by_daemon(second, 0, 300)
    assert not first.node.state.is_inactive
    assert not second.node.state.is_inactive
    cluster.link(0, 1)
    cluster.advance(5)
    assert settled(cluster) == [NodeFlag(0)] * 2
    leader(cluster)


def test_a_program_on_any_node_may_ban() -> None:
    cluster = running()
    outsider = (leader(cluster) + 1) % 3
    target = (leader(cluster) + 2) % 3
    by_daemon(cluster.nodes[target], outsider, 300, client_id=9)
    assert cluster.nodes[target].node.state.own.flags == BANNED


def test_a_banned_leader_is_replaced() -> None:
    cluster = running()
    first = leader(cluster)
    cluster.ask((first + 1) % 3, Control.SET_BAN_STATE, BanState(first, 60).pack(), dest=first)
    cluster.advance(5)
    assert leader(cluster) not in (first, 0xFFFFFFFF)
    cluster.advance(60)
    assert settled(cluster) == [NodeFlag(0)] * 3


@pytest.mark.parametrize("after_s", [0.0, 0.3, 1.1])
def test_a_ban_during_a_recovery_leaves_the_node_out_and_frozen(after_s: float) -> None:
    cluster = running()
    target = (leader(cluster) + 1) % 3
    assert cluster.ask(0, Control.DB_ATTACH, b"locking.tdb\0")[0] == 0
    cluster.nodes[target].hold_jobs = True
    cluster.send(0, Control.SET_RECMODE, U32.pack(1))
    cluster.advance(after_s)
    cluster.ask(target, Control.SET_BAN_STATE, BanState(target, 60).pack())
    cluster.release(target)
    cluster.advance(5)
    state = cluster.nodes[target].node.state
    assert state.is_recovering
    assert all(database.is_frozen for database in state.databases.values())
    others = [harness.node.state for pnn, harness in enumerate(cluster.nodes) if pnn != target]
    assert not any(each.is_recovering for each in others)
    assert all(target not in each.lmasters for each in others)
    cluster.advance(70)
    assert settled(cluster) == [NodeFlag(0)] * 3


def test_a_banned_node_does_not_end_a_recovery() -> None:
    harness = Harness()
    harness.attach("locking.tdb")
    harness.ask(Control.SET_BAN_STATE, BanState(0, 60).pack())
    by_daemon(harness, 0, 60)
    assert harness.ask(Control.SET_RECMODE, U32.pack(0)).status == -1
    state = harness.node.state
    assert state.is_recovering
    assert all(database.is_frozen for database in state.databases.values())


@pytest.mark.release
def test_a_permanent_ban_lasts_until_it_is_lifted() -> None:
    cluster = running()
    cluster.ask(0, Control.SET_BAN_STATE, BanState(1, 0).pack(), dest=1)
    assert settled(cluster) == [NodeFlag(0)] * 3
    cluster.ask(0, Control.SET_BAN_STATE, BanState(1, 0xFFFFFFFF).pack(), dest=1)
    cluster.advance(1000)
    assert settled(cluster) == [NodeFlag(0), BANNED, NodeFlag(0)]
    assert cluster.ask(0, Control.GET_BAN_STATE, dest=1) == (0, BanState(1, 0xFFFFFFFF).pack())
    cluster.ask(0, Control.SET_BAN_STATE, BanState(1, 0).pack(), dest=1)
    cluster.advance(5)
    assert settled(cluster) == [NodeFlag(0)] * 3


def test_a_later_ban_replaces_an_earlier_one() -> None:
    cluster = running()
    cluster.ask(0, Control.SET_BAN_STATE, BanState(1, 1000).pack(), dest=1)
    cluster.ask(0, Control.SET_BAN_STATE, BanState(1, 30).pack(), dest=1)
    assert "banned for 30 s" in why_banned(cluster, 0, 1)
    cluster.advance(40)
    assert settled(cluster) == [NodeFlag(0)] * 3


def test_a_banned_node_is_not_banned_any_more_after_a_restart() -> None:
    cluster = running()
    cluster.ask(0, Control.SET_BAN_STATE, BanState(1, 1000).pack(), dest=1)
    cluster.advance(3)
    cluster.kill(1)
    cluster.advance(3)
    gone = NodeFlag.DISCONNECTED | NodeFlag.UNHEALTHY | BANNED
    assert cluster.nodes[0].node.state.nodes[1].flags == gone
    cluster.restart(1)
    cluster.advance(10)
    assert settled(cluster) == [NodeFlag(0)] * 3


def test_if_all_nodes_are_banned_all_come_back() -> None:
    cluster = running()
    for pnn in range(3):
        cluster.ask(pnn, Control.SET_BAN_STATE, BanState(pnn, 20).pack())
    cluster.advance(5)
    assert [harness.node.state.own.flags for harness in cluster.nodes] == [BANNED] * 3
    cluster.advance(40)
    assert settled(cluster) == [NodeFlag(0)] * 3
    leader(cluster)


@pytest.mark.parametrize("all_frozen", [True, False])
def test_a_ban_ends_although_bans_were_switched_off_meanwhile(all_frozen: bool) -> None:
    harness = Harness()
    harness.attach("locking.tdb")
    harness.hold_jobs = not all_frozen
    harness.ask(Control.SET_BAN_STATE, BanState(0, 60).pack())
    state = harness.node.state
    state.tunables = state.tunables.replaced("EnableBans", 0)
    harness.ask(Control.SET_BAN_STATE, BanState(0, 1000).pack())
    assert harness.ask(Control.GET_BAN_STATE).data == BanState(0, 60).pack()
    harness.advance(61)
    assert bool(state.own.flags & BANNED) is not all_frozen
    harness.release_jobs()
    harness.advance(300)
    assert not state.own.flags


def test_the_reason_of_a_refused_order_is_not_used_for_a_later_ban() -> None:
    cluster = running()
    target = cluster.nodes[(leader(cluster) + 1) % 3]
    outsider = cluster.nodes[(leader(cluster) + 2) % 3]
    outsider.node.components.bans.ban(target.config.pnn, 60, codes.NOTE(text="it thinks it leads"))
    cluster.advance(0.1)
    assert not target.node.state.is_inactive
    by_daemon(target, outsider.config.pnn, 60, client_id=9)
    assert why_banned(cluster, 0, target.config.pnn).endswith(f"asked for by node {outsider.config.pnn}")


# -- what ends an automatic ban -------------------------------------------------------------------


def with_majority(count: int = 3) -> Cluster:
    cluster = Cluster(count, quorum=Quorum.MAJORITY)
    cluster.advance(10)
    assert cluster.ask(0, Control.DB_ATTACH, b"locking.tdb\0")[0] == 0
    return cluster


def serving(cluster: Cluster) -> list[int]:
    states = [each.node.state for pnn, each in enumerate(cluster.nodes) if pnn not in cluster.dead]
    return [state.pnn for state in states if not (state.is_recovering or state.is_inactive)]


def banned(cluster: Cluster) -> list[int]:
    return [pnn for pnn, each in enumerate(cluster.nodes) if each.node.state.own.flags & BANNED]


def test_each_further_ban_for_failures_lasts_twice_as_long_until_the_node_has_been_quiet() -> None:
    cluster = running()
    bans, culprit = cluster.nodes[leader(cluster)].node.components.bans, (leader(cluster) + 1) % 3
    cluster.ask(leader(cluster), Control.SET_TUNABLE, TunableValue("RecoveryBanPeriod", 15).pack())
    seconds = []
    for quiet_s in (1, 1, 1, 16, 1):
        bans.add_credits(culprit, bans.limit, "a test")
        cluster.advance(1.1)
        seconds.append(cluster.nodes[culprit].node.components.flags.ban_state.time_s)
        cluster.advance(seconds[-1] + quiet_s)
    assert seconds == [5, 10, 15, 15, 5]


@pytest.mark.parametrize("change", ["restart", "stop"])
def test_a_ban_for_a_cut_link_ends_with_the_cut_although_the_leader_has_changed(change: str) -> None:
    cluster = with_majority(4)
    first = leader(cluster)
    cluster.cut(0, 1)
    cluster.advance(5)
    assert banned(cluster) == [1]
    if change == "restart":
        cluster.kill(first)
        cluster.restart(first)
    else:
        cluster.ask(first, Control.STOP_NODE)
        cluster.advance(1)
        cluster.ask(first, Control.CONTINUE_NODE)
    cluster.advance(20)
    assert len(serving(cluster)) == 3, "one of the two stays out while the link is cut"
    cluster.link(0, 1)
    cluster.advance(5)
    assert serving(cluster) == [0, 1, 2, 3]


def test_the_ban_of_an_administrator_outlasts_the_leader_and_its_bans() -> None:
    cluster = with_majority(4)
    cluster.ask(0, Control.SET_BAN_STATE, BanState(1, 100).pack(), dest=1)
    for seconds in (5, 0):
        by_daemon(cluster.nodes[1], leader(cluster), seconds)
    cluster.kill(leader(cluster))
    cluster.advance(90)
    assert banned(cluster) == [1]
    cluster.advance(15)
    assert not banned(cluster)


@pytest.mark.release
@pytest.mark.parametrize(
    ("full", "full_for_s"), [((0,), 20), ((2,), 20), ((1, 2), 20), ((0, 1, 2), 90)], ids=str
)
def test_full_disks_never_ban_all_nodes_and_free_space_ends_the_bans(
    full: tuple[int, ...], full_for_s: int
) -> None:
    cluster = with_majority()
    for pnn in full:
        cluster.nodes[pnn].workers.is_disk_full = True
    cluster.send(0, Control.SET_RECMODE, U32.pack(1))
    most_banned = 0
    for _ in range(2 * full_for_s):
        cluster.advance(0.5)
        most_banned = max(most_banned, len(banned(cluster)))
    assert 0 < most_banned < 3
    for pnn in full:
        cluster.nodes[pnn].workers.is_disk_full = False
    cluster.advance(4)
    assert serving(cluster) == [0, 1, 2]


@pytest.mark.release
def test_the_only_active_node_is_not_banned_for_failed_recoveries() -> None:
    cluster = with_majority()
    for pnn in (0, 1):
        cluster.ask(pnn, Control.STOP_NODE)
    cluster.advance(3)
    cluster.nodes[2].workers.failing.add(JobKind.COMMIT)
    cluster.send(2, Control.SET_RECMODE, U32.pack(1))
    cluster.advance(30)
    lines = [each.text for each in of_kind(cluster.nodes[2].effects, Log)]
    assert any("node 2 is not banned, as no other is active" in line for line in lines)
    assert not any("BANNED" in line for line in lines)
    cluster.nodes[2].workers.failing.clear()
    cluster.advance(2)
    assert serving(cluster) == [2]


@pytest.mark.release
def test_a_ban_that_has_run_out_ends_as_soon_as_the_databases_are_frozen() -> None:
    cluster = with_majority()
    cluster.nodes[0].hold_jobs = True
    cluster.ask(0, Control.SET_BAN_STATE, BanState(0, 10).pack())
    cluster.advance(42)
    assert why_banned(cluster, 1, 0) == "the last ban is over, but not all databases are frozen"
    cluster.release(0)
    assert not banned(cluster)


def test_a_joining_node_that_fails_every_recovery_does_not_stop_the_only_other_one() -> None:
    cluster = with_majority()
    cluster.kill(0)
    cluster.advance(2)
    cluster.kill(1)
    cluster.restart(0, lambda harness: harness.workers.failing.add(JobKind.COMMIT))
    served = 0
    for _ in range(100):
        cluster.advance(1)
        served += serving(cluster) == [2]
    assert served > 90
    cluster.nodes[0].workers.failing.clear()
    cluster.advance(32)
    assert serving(cluster) == [0, 2]
