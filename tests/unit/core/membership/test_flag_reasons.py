# SPDX-License-Identifier: GPL-3.0-or-later
"""Every node can say why any node has its flags, on which order, and what happened before."""

from __future__ import annotations

import pytest

from ctdbpy.conditions import codes
from ctdbpy.core.effects import SendMessage
from ctdbpy.core.inputs import (
    ClockSet,
    HeartbeatsLate,
    LinkDown,
    LinkUp,
    MessageArrived,
    Paused,
    PeerState,
    PeerStateChanged,
)
from ctdbpy.core.model.node_history import EVENTS_MAX
from ctdbpy.wire.codecs import U32
from ctdbpy.wire.constants import UNKNOWN_PNN, NodeFlag
from ctdbpy.wire.controls import Control
from ctdbpy.wire.srvids import SRVID_ACCOUNT, SRVID_ORDER
from ctdbpy.wire.structures import BanState, NodeFlagChange, Reason, ReasonReport, Reasons, reason_text
from ctdbpy.wire.text import REASON_TEXT_MAX
from tests.unit.core.clusters import Cluster
from tests.unit.core.fakes import Harness, of_kind, several_nodes


def running(count: int) -> Cluster:
    cluster = Cluster(count)
    cluster.advance(5)
    assert all(not harness.node.state.own.flags for harness in cluster.nodes)
    return cluster


def why(cluster: Cluster, asked: int, about: int) -> list[tuple[NodeFlag, int, str]]:
    """The reasons for a node's flags according to another node: flag, node that reported it, text."""
    status, data = cluster.ask(asked, Control.GET_REASONS, U32.pack(about))
    assert status == 0
    standing = ReasonReport.unpack(data).standing.entries
    assert all(each.pnn == about for each in standing)
    return [(NodeFlag(each.flags), each.source, each.text) for each in standing]


def events(harness: Harness, pnn: int) -> list[Reason]:
    reply = harness.ask(Control.GET_REASONS, U32.pack(pnn))
    assert reply.status == 0
    return list(ReasonReport.unpack(reply.data).events.entries)


def order(cluster: Cluster, asked: int, about: int, control: Control, data: bytes = b"") -> None:
    """A client of one node sends an order to another."""
    assert cluster.ask(asked, control, data, dest=about)[0] == 0


def test_a_report_on_a_late_node_has_the_time_since_its_last_heartbeat() -> None:
    cluster = running(3)

    def silent_ms(about: int) -> int:
        return ReasonReport.unpack(cluster.ask(0, Control.GET_REASONS, U32.pack(about))[1]).silent_ms

    cluster.give(0, HeartbeatsLate(2, boot_id=1, seconds=0.5))
    cluster.advance(2)
    assert silent_ms(2) == pytest.approx(2500, abs=50)
    assert silent_ms(1) == silent_ms(UNKNOWN_PNN) == 0
    cluster.give(0, PeerStateChanged(2, PeerState.LIVE, "heard again"))
    assert silent_ms(2) == 0


@pytest.mark.parametrize("asked", [0, 1, 2])
def test_every_node_knows_the_reason_and_the_length_of_a_ban(asked: int) -> None:
    cluster = running(3)
    order(cluster, 0, 2, Control.SET_BAN_STATE, BanState(2, 60).pack())
    text = "banned for 60 s: asked for by process 4711 (uid 0) on node 0"
    assert why(cluster, asked, 2) == [(NodeFlag.BANNED, 2, text)]
    assert why(cluster, asked, 1) == [
        (NodeFlag(0), 1, "no event script reports a problem"),
    ]


def test_a_change_of_flags_is_one_event_on_the_other_nodes() -> None:
    cluster = running(2)
    before = len(events(cluster.nodes[1], 0))
    order(cluster, 0, 0, Control.DISABLE_NODE)
    (event,) = events(cluster.nodes[1], 0)[before:]
    assert event.text == "asked for by process 4711 (uid 0) on this node"


@pytest.mark.parametrize(
    ("control", "flag"),
    [
        (Control.STOP_NODE, NodeFlag.STOPPED),
        (Control.DISABLE_NODE, NodeFlag.PERMANENTLY_DISABLED),
    ],
)
def test_an_order_names_its_client(control: Control, flag: NodeFlag) -> None:
    cluster = running(2)
    order(cluster, 1, 0, control)
    assert why(cluster, 1, 0) == [(flag, 0, "asked for by process 4711 (uid 0) on node 1")]
    order(cluster, 0, 0, Control.CONTINUE_NODE if flag is NodeFlag.STOPPED else Control.ENABLE_NODE)
    ((none, source, reason),) = why(cluster, 1, 0)
    assert (none, source) == (NodeFlag(0), 0)
    assert reason.endswith("asked for by process 4711 (uid 0) on this node")


def test_each_flag_keeps_its_own_reason() -> None:
    harness = Harness()
    harness.ask(Control.DISABLE_NODE)
    harness.ask(Control.SET_BAN_STATE, BanState(0, 60).pack())
    harness.ask(Control.SET_BAN_STATE, BanState(0, 90).pack())
    reply = harness.ask(Control.GET_REASONS, U32.pack(0))
    who = "asked for by process 4711 (uid 0) on this node"
    standing = ReasonReport.unpack(reply.data).standing.entries
    assert {NodeFlag(each.flags): each.text for each in standing} == {
        NodeFlag.PERMANENTLY_DISABLED: f"{who}",
        NodeFlag.BANNED: f"banned for 90 s: {who}",
    }


def test_a_node_that_starts_later_is_told_and_a_lost_one_has_its_link_as_the_reason() -> None:
    cluster = running(3)
    cluster.cut(0, 1)
    order(cluster, 2, 1, Control.STOP_NODE)
    assert [flag for flag, _, _ in why(cluster, 0, 1)] == [NodeFlag.DISCONNECTED, NodeFlag.UNHEALTHY]
    assert {text for _, _, text in why(cluster, 0, 1)} == {"cut"}
    cluster.link(0, 1)
    cluster.advance(3)
    assert (
        NodeFlag.STOPPED,
        1,
        "asked for by process 4711 (uid 0) on node 2",
    ) in why(cluster, 0, 1)


def test_a_suspended_node_says_why() -> None:
    cluster = running(2)
    reason = "this host was paused for 9.00 s"
    # The recovery that ends the suspension waits until this node has frozen its database.
    assert cluster.ask(1, Control.DB_ATTACH, b"test.tdb\0")[0] == 0
    cluster.nodes[1].hold_jobs = True
    cluster.give(1, Paused(9.0))
    cluster.advance(2)
    assert why(cluster, 0, 1)[-1] == (NodeFlag(0), 1, reason)
    cluster.release(1)
    cluster.advance(2)
    assert all(text != reason for _, _, text in why(cluster, 0, 1))


def test_reasons_of_upstreams_nodes_come_from_the_leader() -> None:
    harness = Harness(several_nodes(3))
    harness.give(LinkUp(1))
    harness.running_with_all()
    harness.ask(Control.MODIFY_FLAGS, NodeFlagChange(1, int(NodeFlag.BANNED), 0).pack())
    assert [(each.source, each.text) for each in events(harness, 1)][-1] == (0, "node 0 says so")


def test_a_question_may_be_about_all_nodes_but_not_about_an_unknown_one() -> None:
    cluster = running(2)
    status, data = cluster.ask(0, Control.GET_REASONS, U32.pack(UNKNOWN_PNN))
    assert status == 0
    assert [each.pnn for each in ReasonReport.unpack(data).standing.entries] == [0, 1]
    assert cluster.ask(0, Control.GET_REASONS, U32.pack(2))[0] == -1


def test_only_the_newest_events_are_kept() -> None:
    harness = Harness()
    for number in range(EVENTS_MAX + 10):
        harness.node.state.record_event("test", 0, f"event {number}")
    kept = events(harness, 0)
    assert len(kept) == EVENTS_MAX
    assert kept[-1].text == f"event {EVENTS_MAX + 9}"
    assert kept[-1].wall_us == round((harness.now_s + harness.config.wall_offset_s) * 1e6)


def test_every_node_learns_of_problems_that_an_administrator_has_to_solve_on_another() -> None:
    cluster = running(2)
    cluster.nodes[1].node.state.set_warning(
        "interface eth1", codes.INTERFACE_DOWN(interface="eth1", nodes="")
    )
    cluster.advance(1)
    healthy = (NodeFlag(0), 1, "no event script reports a problem")
    assert why(cluster, 0, 1) == [healthy, (NodeFlag(0), 1, "interface eth1 has no link")]
    cluster.nodes[1].node.state.set_warning("interface eth1", None)
    cluster.advance(1)
    assert why(cluster, 0, 1) == [healthy]


def test_after_a_jump_of_the_clock_all_times_follow_the_new_clock() -> None:
    cluster = running(2)
    own, others = events(cluster.nodes[1], 1), events(cluster.nodes[0], 1)
    state = cluster.nodes[1].node.state
    cluster.give(1, ClockSet(state.wall_offset_s + 3600))
    cluster.advance(1)
    ahead = [each.wall_us + 3_600_000_000 for each in own if each.source == 1]
    assert [each.wall_us for each in events(cluster.nodes[1], 1) if each.source == 1] == ahead
    # The other node has received no new event.
    assert events(cluster.nodes[0], 1) == others


def test_a_node_that_was_never_reached_has_a_reason_for_that() -> None:
    harness = Harness(several_nodes(2))
    report = ReasonReport.unpack(harness.ask(Control.GET_REASONS, U32.pack(1)).data)
    (reason,) = report.standing.entries
    assert (reason.flags, "TCP port 4379 is blocked" in reason.text) == (NodeFlag.DISCONNECTED, True)
    assert report.events.entries == ()


def test_an_order_without_a_following_control_explains_no_later_change() -> None:
    harness = Harness(several_nodes(2))
    harness.give(LinkUp(1))
    reason = Reason(0, 0, 1, 0, "order", "an old one")
    harness.give(MessageArrived(1, SRVID_ORDER, Reasons((reason,)).pack()))
    harness.advance(11)
    harness.ask(Control.STOP_NODE)
    assert "an old one" not in events(harness, 0)[-1].text


_GOOD = Reason(1, 1, 1, int(NodeFlag.BANNED), "flags", "because")


@pytest.mark.parametrize(
    "data",
    [
        b"",
        b"\xff\xff\xff\x7f" + bytes(64),
        Reasons((_GOOD,)).pack()[:-1],
        Reasons((_GOOD,) * 17).pack(),
        Reasons((Reason(1, 0, 1, 8, "flags", "of somebody else"),)).pack(),
        Reasons((Reason(1, 1, 0, 8, "flags", "by somebody else"),)).pack(),
    ],
)
def test_an_invalid_report_is_dropped(data: bytes) -> None:
    harness = Harness(several_nodes(2))
    harness.give(LinkUp(1))
    before = events(harness, 1)
    harness.give(MessageArrived(1, SRVID_ACCOUNT, data))
    harness.give(MessageArrived(1, SRVID_ORDER, data))
    harness.give(MessageArrived(9, SRVID_ACCOUNT, Reasons((_GOOD,)).pack()))
    harness.give(MessageArrived(0, SRVID_ACCOUNT, Reasons((_GOOD,)).pack()))
    assert events(harness, 1) == before


def test_texts_of_other_nodes_become_one_printable_line() -> None:
    harness = Harness(several_nodes(2))
    harness.give(LinkUp(1))
    said = Reason(1, 1, 1, int(NodeFlag.UNHEALTHY), "flags", "red \x1b[31m\nline \udcff")
    harness.give(MessageArrived(1, SRVID_ACCOUNT, Reasons((said,)).pack()))
    assert events(harness, 1)[-1].text == "red ?[31m?line ?"


def test_a_long_text_is_cut_between_characters() -> None:
    text = reason_text("é" * REASON_TEXT_MAX)
    assert text.endswith("é…")
    assert REASON_TEXT_MAX - 4 < len(text.encode()) <= REASON_TEXT_MAX


def test_a_report_is_sent_once_and_again_when_it_changes() -> None:
    harness = Harness(several_nodes(3))
    harness.give(LinkUp(1))
    harness.give(LinkUp(2))

    def told() -> list[int]:
        sent = [
            each.destnode for each in of_kind(harness.effects, SendMessage) if each.srvid == SRVID_ACCOUNT
        ]
        harness.effects.clear()
        return sent

    assert told() == [1, 2]
    harness.advance(30)
    told()
    harness.advance(30)
    assert told() == []
    harness.give(LinkDown(1, "reset"))
    assert told() == [2], "what it says of node 1 has changed"
    harness.give(LinkUp(1))
    assert told() == [1]
    harness.ask(Control.DISABLE_NODE)
    assert told() == [1, 2]
