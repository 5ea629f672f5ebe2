# SPDX-License-Identifier: GPL-3.0-or-later
"""Changes outside the desired state reach the audit trail, and are made also if they do not."""

from __future__ import annotations

import json
from dataclasses import replace
from functools import partial
from types import SimpleNamespace

import pytest

from ctdbpy.admin.commands.definition import Role
from ctdbpy.admin.configuration import audit
from ctdbpy.admin.logins import issuer, network_port
from ctdbpy.client.authors import Author
from ctdbpy.client.databases import attach
from ctdbpy.client.nodes import Cluster
from ctdbpy.client.presence import may_exist
from ctdbpy.client.transactions import Transaction
from ctdbpy.diagnosis import risks
from ctdbpy.nas.audit import trail
from ctdbpy.nas.audit.model import ADDED, HIDDEN, Change, Difference
from ctdbpy.nas.audit.submission import submit
from ctdbpy.nas.document import Document
from ctdbpy.nas.domain import completion
from ctdbpy.nas.entries import WINBIND, Service
from ctdbpy.runtime.node import Node
from ctdbpy.servers.domain import membership
from ctdbpy.servers.storage import share_database
from ctdbpy.wire.constants import DbFlag
from ctdbpy.wire.controls import Control
from tests.unit.cli.test_config import start_all, tunable
from tests.unit.daemon.conftest import wait_until

INCOMPLETE = {"realm": "AD.EXAMPLE.COM", "workgroup": "AD", "name": "NAS", "dns_servers": [], "replaced": {}}
INCOMPLETE |= {"registers_dns": True, "is_complete": False, "process": [0, 1]}


def environ_of(daemon):
    return {"CTDB_TEST_MODE": "1", "CTDB_BASE": str(daemon.base), "SUDO_USER": "alice"}


def ctl_of(run, daemon):
    def ctl(*words):
        result = run(*words, socket=daemon.socket, cwd=daemon.base, **environ_of(daemon))
        assert result.returncode == 0, result.stderr
        return result

    return ctl


def node_of(daemon):
    node = Node.from_environment({**environ_of(daemon), "CTDB_SOCKET": str(daemon.socket)})
    return replace(node, author=Author("alice", "a test"))


def texts(daemon):
    with daemon.connect() as connection:
        return [each.text for each in trail.read(connection)]


def test_logins_are_recorded_without_their_secrets_and_without_a_desired_state(daemon, run):
    ctl = ctl_of(run, daemon)
    ctl("api", "grant", "bob", "--token")
    ctl("api", "browser-ca", "nas.example.com")
    ctl("api", "revoke", "bob", "--yes")
    changes = [each["change"] for each in json.loads(ctl("--json", "events", "--changes").stdout)["events"]]
    assert [(each["entry"], each["action"], [e["field"] for e in each["fields"]]) for each in changes] == [
        ("login/bob", "added", ["role", "kind", "ends_at"]),
        ("ca/browsers", "added", ["valid_for", "serial"]),
        ("login/bob", "removed", ["role", "kind", "ends_at"]),
    ]
    assert {each["user"] for each in changes} == {"alice"}
    with daemon.connect() as connection:
        assert not may_exist(connection, share_database.DATABASE)


def test_opening_and_closing_the_port_of_the_web_ui_is_recorded(daemon):
    opening = network_port.Opening(("nas.test",), issuer.constrained_ca(["nas.test"]), replaces_ca=False)
    with daemon.connect() as connection:
        opened = network_port.open_port(Cluster(connection), opening, "admin", Role.ADMINISTER, 4380)
        network_port.close_port(Cluster(connection))
    recorded = texts(daemon)
    assert sorted(each.partition(" by ")[0] for each in recorded) == [
        "ca 'browsers' added",
        "login 'admin' added",
        "login 'admin' removed",
        "port 'web UI' added",
        "port 'web UI' removed",
    ]
    assert not [each for each in recorded if opened.token in each or opened.login.mark in each]


def test_a_join_is_recorded_when_it_is_complete(daemon, monkeypatch):
    accepted = Document(entries={Service(WINBIND).key: SimpleNamespace(revision=1, is_settled=True)})
    monkeypatch.setattr(completion.store, "read", lambda _node: accepted)
    membership.replace(node_of(daemon), None, {**INCOMPLETE, "after_revision": 0})
    assert completion.finish(node_of(daemon), own=[0, 1])["is_complete"]
    fields = "name 'NAS', workgroup 'AD', registers_dns 'yes'"
    assert texts(daemon) == [f"domain 'AD.EXAMPLE.COM' added by 'alice' with a test: {fields}"]


def test_earlier_records_stay_when_the_cluster_gets_a_desired_state(daemon):
    with daemon.connect() as connection:
        submit(connection, [Change("login/early", ADDED)])
        database = attach(connection, share_database.DATABASE, DbFlag.PERSISTENT)
        submit(connection, [Change("login/late", ADDED)])
        early, late = trail.read(connection)
        assert (early.change.key, late.change.key) == ("login/early", "login/late")
        assert trail.read(connection, last=1) == trail.read(connection, after=early.number) == [late]
        with Transaction(connection, database, readonly=True) as transaction:
            assert trail.decode(transaction.fetch_all()) == [late]


def test_mutes_are_recorded_if_they_change(daemon):
    for reason in ("only read", "only read", ""):
        risks.mute(node_of(daemon), code="share_locks_hidden", subjects=["docs"], reason=reason)
    assert texts(daemon) == [
        "mute 'share_locks_hidden docs' added by 'alice' with a test: reason 'only read'",
        "mute 'share_locks_hidden docs' removed by 'alice' with a test: reason was 'only read'",
    ]


@pytest.mark.parametrize(("extra", "count"), [({}, 1), ({"after_revision": 0}, 0)], ids=["leave", "join"])
def test_a_leave_of_the_domain_is_recorded_and_a_failed_join_is_not(daemon, monkeypatch, extra, count):
    monkeypatch.setattr(completion.settings, "store", lambda _record, is_member: None)
    monkeypatch.setattr(completion, "run_on_nodes", lambda *_arguments: None)
    membership.replace(node_of(daemon), None, {**INCOMPLETE, **extra})
    assert completion.finish(node_of(daemon), own=[0, 1]) is None
    left = "domain 'AD.EXAMPLE.COM' removed by 'alice' with a test"
    assert [each.partition(":")[0] for each in texts(daemon)] == [left] * count


def test_a_drain_and_the_configuration_are_recorded_also_from_a_stopped_node(make, run):
    first, second = daemons = make(2)
    start_all(daemons, "quorum: none\n", log=first.base.parent / "log")
    ctl = ctl_of(run, first)
    ctl("node", "drain", "0", "--reason", "new disk", "--yes")
    ctl("config", "set", "MonitorInterval", "44", "-n", "1", "--yes")
    ctl("node", "resume", "0")
    drained, configured, resumed = texts(second)
    assert drained.startswith(
        "maintenance 'node 0' added by 'alice' with ctdbctl node drain: by 'alice', rea"
    )
    assert configured == (
        "configuration 'cluster.yaml' changed by 'alice' with ctdbctl config set: "
        "tunable MonitorInterval on node 1 '15' -> '44'"
    )
    assert resumed.startswith("maintenance 'node 0' removed by ")


def test_a_change_is_made_and_logged_if_no_node_can_record_it(make, run):
    (only,) = daemons = make(1)
    start_all(daemons, "", log=only.base.parent / "log")
    with only.connect() as connection:
        connection.ask(Control.STOP_NODE)
    result = ctl_of(run, only)("config", "set", "MonitorInterval", "44", "--yes")
    assert tunable(only, "MonitorInterval") == 44
    line = "tunable MonitorInterval '15' -> '44'; cannot add that to the audit trail"
    assert line in result.stderr
    wait_until(lambda: line in (only.base.parent / "log").read_text(), "the node has logged it")


def test_free_text_of_the_configuration_is_hidden():
    describe = partial(audit.describe, "cluster.yaml")
    new = {"fence devices of node 1": "x", "service 60.nfs X": "x", "[cluster] cluster lock": "!helper x"}
    (change,) = describe({0: {"configuration": "a"}}, {0: {"configuration": "b", **new}})
    assert change.differences == tuple(Difference(name, None, HIDDEN) for name in new)
    (repair,) = describe({0: {}}, {0: {"configuration": "b", **new}})
    assert repair.differences == (Difference("configuration", None, "b"),)
    assert describe({0: new}, {0: new}) == []
