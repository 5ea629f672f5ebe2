# SPDX-License-Identifier: GPL-3.0-or-later
"""What a drain records, which decides whether the node serves after a restart."""

from __future__ import annotations

from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from ctdbpy.conditions import codes
from ctdbpy.diagnosis.checks.findings import finding
from ctdbpy.errors import ClientError
from ctdbpy.maintenance import drain, impact, records
from ctdbpy.maintenance.own_record import replaces
from ctdbpy.wire.constants import NodeFlag
from ctdbpy.wire.controls import Control
from ctdbpy.wire.maintenance import DEFAULT_REASON, Maintenance


@pytest.fixture
def begin(monkeypatch):
    """Stands for the writing of the record. Node 1 is banned, so a drain has no other work."""
    monkeypatch.setattr(drain.Cluster, "nodes", lambda _self: [SimpleNamespace(pnn=1, flags=NodeFlag.BANNED)])
    monkeypatch.setattr(records, "begin", Mock())
    monkeypatch.setattr(impact, "profiles_of", lambda _connection: {})
    return records.begin


def test_a_drain_without_a_reason_is_recorded_as_one_that_lasts(begin):
    connection = Mock()
    assert drain.drain(connection, 1, by="anna") == ""
    begin.assert_called_once_with(connection, 1, DEFAULT_REASON, "anna", None)
    connection.ask.assert_called_once_with(Control.STOP_NODE, destnode=1)


def test_a_drain_until_the_restart_records_nothing_that_lasts(begin):
    assert drain.drain(Mock(), 1, until_restart=True) == ""
    begin.assert_not_called()


def test_a_drain_that_cannot_be_recorded_warns_or_with_a_reason_fails(begin):
    begin.side_effect = ClientError("no node leads")
    assert drain.drain(Mock(), 1) == "node 1 may serve again after a restart: no node leads"
    with pytest.raises(ClientError, match="drain it without --reason"):
        drain.drain(Mock(), 1, reason="fan")


@pytest.mark.parametrize(
    ("earlier", "later", "kept"),
    [
        ("fan", "disk", "disk"),
        ("fan", DEFAULT_REASON, "fan"),
        ("fan", "", "fan"),
        (DEFAULT_REASON, "fan", "fan"),
        (DEFAULT_REASON, "", DEFAULT_REASON),
        ("", DEFAULT_REASON, DEFAULT_REASON),
    ],
)
def test_a_further_drain_neither_shortens_the_first_nor_loses_its_reason(earlier, later, kept):
    assert (later if replaces(later, Maintenance(earlier, "anna", 1)) else earlier) == kept


def test_a_node_that_stops_itself_during_its_resume_is_resumed(monkeypatch):
    node = SimpleNamespace(pnn=1, flags=NodeFlag(0))
    ended_with = []

    def ask(opcode, **_options):
        if opcode is Control.CONTINUE_NODE:
            node.flags = NodeFlag(0)
        return SimpleNamespace(nodes={1: node})

    def take_over(*_arguments):
        if not ended_with:
            node.flags = NodeFlag.STOPPED  # Its `startup` event has found the record.

    monkeypatch.setattr(drain.Cluster, "nodes", lambda _self: [node])
    monkeypatch.setattr(drain.Drain, "_reallocate", take_over)
    monkeypatch.setattr(drain.Drain, "_addresses", lambda _self: set())
    monkeypatch.setattr(records, "end", lambda *_args: ended_with.append(node.flags))
    drain.resume(Mock(ask=ask), 1)
    assert ended_with == [NodeFlag.STOPPED, 0]


@pytest.mark.parametrize(
    ("why", "timeout_s", "advice"),
    [
        (codes.DATABASES_STALE(peers=[0]), 3600, "db accept-stale"),
        (codes.NO_VOTE(absent=[0], why="is not enrolled"), 0.01, "force-quorum --lost 0"),
    ],
)
def test_a_resumed_node_that_cannot_serve_alone_says_what_it_waits_for(monkeypatch, why, timeout_s, advice):
    node = SimpleNamespace(pnn=1, flags=NodeFlag(0))
    connection = Mock(pnn=1, **{"ask.return_value.nodes": {1: node}, "message_to.return_value": None})
    monkeypatch.setattr(drain, "STEP_TIMEOUT_S", timeout_s)
    monkeypatch.setattr(drain.Cluster, "nodes", lambda _self: [node])
    monkeypatch.setattr(drain.snapshot, "find_outage", lambda _: finding(codes.NO_SERVICE(because=why)))
    with pytest.raises(drain.NotHealthy, match=f"node 1 is resumed, but does not serve yet: .*{advice}"):
        drain.resume(connection, 1)
