# SPDX-License-Identifier: GPL-3.0-or-later
"""Drains, logs and the pause as commands, with real daemons."""

from __future__ import annotations

import json
import time
from dataclasses import replace
from datetime import datetime

import pytest

from ctdbpy.admin.commands import alerts, drains, logs, pause, snapshots
from ctdbpy.admin.commands import cluster as cluster_commands
from ctdbpy.client.nodes import Cluster
from ctdbpy.errors import ClientError, InvalidArgument, ServiceError
from ctdbpy.maintenance import records
from ctdbpy.maintenance.departure import new_terms
from ctdbpy.nas import receiver_urls
from ctdbpy.nas.hosts import accounts
from ctdbpy.runtime.node import Node
from ctdbpy.wire.controls import Control
from tests.unit.cli.test_audit import ctl_of, environ_of
from tests.unit.cli.test_config import start_all
from tests.unit.daemon.conftest import wait_until


@pytest.fixture
def pair(make):
    daemons = make(2)
    start_all(daemons, "quorum: none\n", log=daemons[0].base.parent / "log")
    return daemons


@pytest.fixture
def cluster(pair):
    with pair[0].connect() as connection:
        yield Cluster(connection)


def steps(cluster):
    return [(each.node, each.step) for each in drains.list_(cluster).drains]


def abandon_drain(cluster, *, was_disabled=False):
    """Leave node 1 as a drain does whose command has failed."""
    terms = new_terms(600, gives_up=False, was_disabled=was_disabled)
    records.begin(cluster.connection, 1, "new disk", "alice", terms)
    cluster.connection.ask(Control.DISABLE_NODE, destnode=1)
    wait_until(lambda: steps(cluster) == [(1, "clients")], "node 1 is being drained")


def test_only_a_drain_under_way_can_be_changed(pair, cluster, run):
    ctl = ctl_of(run, pair[0])
    assert ctl("node", "list-drains").stdout == "no node is in maintenance\n"
    with pytest.raises(ClientError, match="is not being drained"):
        drains.cut(cluster, node=1)
    with pytest.raises(InvalidArgument):
        drains.extend(cluster, node=1, seconds=0)
    ctl("node", "drain", "1", "--reason", "new {disk}", "--yes")
    (drain,) = drains.list_(cluster).drains
    assert (drain.step, drain.by, drain.reason, drain.deadline_at) == ("done", "alice", "new {disk}", None)
    assert "is out of service\n  drained by alice" in ctl("node", "list-drains").stdout
    with pytest.raises(ClientError, match="stopped already"):
        drains.give_up(cluster, node=1)


def test_a_drain_whose_command_has_failed_can_be_cut_short(pair, cluster, run):
    abandon_drain(cluster)
    ctl = ctl_of(run, pair[0])
    assert "waits for 0 connections with 0 open files" in ctl("node", "list-drains").stdout
    assert "will be cut off" in run("node", "cut-drain", "1", socket=pair[0].socket).stderr
    ctl("node", "cut-drain", "1", "--yes")
    wait_until(lambda: steps(cluster) == [(1, "done")], "the node has finished its drain")


@pytest.mark.parametrize("was_disabled", [False, True])
def test_a_drain_that_is_given_up_leaves_the_node_as_it_was(cluster, was_disabled):
    abandon_drain(cluster, was_disabled=was_disabled)
    drains.give_up(cluster, node=1)
    wait_until(lambda: not steps(cluster), "the drain has ended")
    assert cluster.node(1).flags == 4 * was_disabled


def test_a_node_without_a_quorum_does_not_vouch_for_the_end_of_a_drain(make):
    first, second = daemons = make(2)
    start_all(daemons, "quorum: majority\n", log=first.base.parent / "log")
    with first.connect() as connection, second.connect() as other:
        cluster = Cluster(connection)
        abandon_drain(cluster)
        other.tell(Control.SHUTDOWN)
        wait_until(
            lambda: "may still serve" in str(drains.list_(cluster).drains[0].warnings), "the list is in doubt"
        )


def test_users_need_an_smb_conf_only_where_samba_is_enabled(pair, tmp_path, monkeypatch):
    for name, body in (("smbd", f"echo 'CONFIGFILE: {tmp_path}/missing'"), ("testparm", "exit 1")):
        (tmp_path / name).write_text(f"#!/bin/sh\n{body}\n")
        (tmp_path / name).chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path), prepend=":")
    node = Node.from_environment(environ_of(pair[0]))
    assert accounts.smb_users(node) == {}
    monkeypatch.setattr(Node, "is_enabled", lambda _node, script: script == "50.samba")
    with pytest.raises(ServiceError, match="does not exist"):
        accounts.smb_users(node)


def test_receivers_are_listed_also_by_a_node_that_cannot_describe_them(pair, cluster, monkeypatch):
    receiver_urls.URLS.write(Node.from_environment(environ_of(pair[0])), {"mail": "mailto://secret"})
    expected = (alerts.AlertReceiver("mail", "mailto", is_failing=False),)
    assert alerts.list_(cluster).receivers == expected
    monkeypatch.setattr(alerts, "DESCRIBE_RECEIVERS", replace(alerts.DESCRIBE_RECEIVERS, name="alerts.later"))
    assert alerts.list_(cluster).receivers == expected


def test_the_log_of_a_stopped_node_is_read_through_another(pair, cluster, run):
    cluster.connection.ask(Control.STOP_NODE, destnode=1)
    wait_until(lambda: logs.read(cluster, node=1, text="STOPPED").lines, "the stop is logged")
    ctl = ctl_of(run, pair[0])
    answer = json.loads(
        ctl("--json", "log", "show", "--node", "1", "--text", "stopped", "--lines", "1").stdout
    )
    (line,), (entry,) = answer["lines"], answer["entries"]
    assert answer["node"] == 1 and line.endswith(f"{entry['level']}: {entry['text']}")


def test_the_log_of_a_node_without_a_quorum_is_read(make):
    first, second = daemons = make(2)
    start_all(daemons, "quorum: majority\n", log=first.base.parent / "log")
    with second.connect() as connection:
        connection.tell(Control.SHUTDOWN)
    with first.connect() as connection:
        cluster = Cluster(connection)
        wait_until(lambda: cluster_commands.judge(cluster, settle_s=0).level == "ERROR", "no node serves")
        assert logs.read(cluster).lines
        with pytest.raises(ClientError, match="cannot ask node 1"):
            logs.read(cluster, node=1)


def test_the_status_tells_until_when_the_cluster_is_paused(cluster):
    pause.pause_cluster(cluster, minutes=10)
    status = cluster_commands.status(cluster)
    assert status.is_paused
    assert 500 < datetime.fromisoformat(status.paused_until_at).timestamp() - time.time() <= 600
    pause.resume_cluster(cluster)
    status = cluster_commands.status(cluster)
    assert (status.is_paused, status.paused_until_at) == (False, None)


@pytest.mark.parametrize("both", ["", "/docs"])
def test_snapshots_are_those_of_either_a_share_or_an_export(both):
    with pytest.raises(InvalidArgument, match="give either"):
        snapshots.list_(None, share=both, path=both)
