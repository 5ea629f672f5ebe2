# SPDX-License-Identifier: GPL-3.0-or-later
"""Nodes have the names from cluster.yaml: in commands, answers, log lines and completion."""

from __future__ import annotations

import json
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from ctdbpy.cli.ctdbctl.framework import fields
from ctdbpy.errors import ClientError
from ctdbpy.wire.controls import Control
from ctdbpy.wire.structures import ConfigurationOperation, ConfigurationRequest
from ctdbpy.wire.text import with_node_names
from tests.unit.cli.conftest import Run
from tests.unit.daemon.conftest import LIMIT_S, PATIENT_NODE, Cluster, Daemon, wait_until

NAMES = {0: "alpha", 1: "beta"}


@pytest.mark.parametrize(
    ("text", "named"),
    [
        ("node 1 leads now", "node 1 (beta) leads now"),
        ("Node 0: node 1's link", "Node 0 (alpha): node 1 (beta)'s link"),
        ("node 1 (192.0.2.2) is gone", "node 1 (beta, 192.0.2.2) is gone"),
        ("node 1 (beta) leads, node 0 'alpha' not", "node 1 (beta) leads, node 0 'alpha' not"),
        ("no key 'node 1' on node 1", "no key 'node 1' on node 1 (beta)"),
        ("node 0: 60.own: node 1 is slow", "node 0 (alpha): 60.own: node 1 is slow"),
        ("60.own failed: 'no 'x' on node 1' [node 0]", "60.own failed: 'no 'x' on node 1' [node 0 (alpha)]"),
        ("node 0: planned maintenance by ben: node 1", "node 0 (alpha): planned maintenance by ben: node 1"),
        ("node 7, node 1… and 'node unban 1'", "node 7, node 1… and 'node unban 1'"),
    ],
)
def test_a_nodes_name_follows_its_number(text: str, named: str) -> None:
    assert with_node_names(text, NAMES) == named
    assert with_node_names(named, NAMES) == named
    assert with_node_names(text, {}) == text


def test_json_has_one_form_for_nodes_times_and_booleans() -> None:
    old = {"pnn": 1, "told_by": 0, "time": "2026-01-02T03:04:05.678+00:00", "frozen": 0, "text": "node 1"}
    found = fields.for_json({"events": [old], "started": "2026-01-02 05:04:05+02:00"}, NAMES)
    (event,) = found["events"]
    assert event.items() >= old.items()
    assert (event["node"], event["name"], event["told_by_name"]) == (1, "beta", "alpha")
    assert (event["at"], event["is_frozen"]) == ("2026-01-02T03:04:05.678+00:00", False)
    assert found["started_at"] == "2026-01-02T03:04:05.000+00:00"
    assert "name" not in fields.for_json({"pnn": 1}, {})


def test_a_single_field_is_printed_as_one_value_a_line() -> None:
    answer = {
        "node": 0,
        "rows": [{"address": "192.0.2.1", "node": None}, {"address": "192.0.2.2", "node": 1}],
    }
    assert fields.field_values(answer, "address") == ["192.0.2.1", "192.0.2.2"]
    assert fields.field_values(answer, "node") == ["0"]
    assert fields.field_values({"rows": answer["rows"]}, "node") == ["-", "1"]
    assert fields.field_values({"rows": []}, "node") == []
    with pytest.raises(ClientError, match="no field 'pid' in this answer; it has node, rows, address"):
        fields.field_values(answer, "pid")


def named_cluster(daemon: Daemon, names: tuple[str, ...]) -> str:
    """Give a daemon a cluster file with names. Returns its text."""
    nodes = zip((daemon.base / "nodes").read_text().split(), names, strict=True)
    text = "nodes:\n" + "".join(
        f"- {{number: {number}, name: {name}, address: {address}{PATIENT_NODE}}}\n"
        for number, (address, name) in enumerate(nodes)
    )
    text += (
        f"addresses:\n- {{address: 192.0.2.11/24, interfaces: [lo]}}\n"
        f"settings:\n  logging: {{location: 'file:{daemon.log_path}', log level: DEBUG}}\n"
        f"  cluster: {{port: {daemon.port}}}\n"
    )
    (daemon.base / "cluster.yaml").write_text(text)
    (daemon.base / "node").write_text(f"{daemon.pnn}\n")
    return text


@pytest.mark.release
def test_a_node_can_be_named_in_commands(run: Run, make: Cluster) -> None:
    first, second = make(2)
    for daemon in (first, second):
        named_cluster(daemon, ("alpha", "beta"))
        daemon.spawn()
    for daemon in (first, second):
        daemon.wait_log("own flags UNHEALTHY -> OK")

    def ask(*words: str, code: int = 0) -> str:
        done = run(*words, socket=first.socket)
        assert done.returncode == code, done.stderr
        return done.stdout if code == 0 else done.stderr

    assert ask("node", "ping", "beta", "--only", "node") == "1\n"
    assert ask("node", "ping", "-n", "BETA", "--only", "name") == "beta\n"
    assert "NODE  NAME " in ask("status")
    assert "node 1 (beta) " in ask("why", "beta")
    wrong = ask("why", "gamma", code=1)
    assert wrong == (
        "ctdbctl: there is no node 'gamma'; this cluster has nodes 0 (alpha), 1 (beta); "
        "no open file or SMB user has that name either\n"
    )
    wrong = ask("node", "ping", "7", code=1)
    assert wrong == "ctdbctl: there is no node 7; this cluster has nodes 0 (alpha), 1 (beta)\n"
    listed = json.loads(ask("node", "list", "--json"))["nodes"]
    assert [(row["pnn"], row["node"], row["name"]) for row in listed] == [(0, 0, "alpha"), (1, 1, "beta")]
    first.wait_log(r"node 1 \(beta\)")
    begun = {"COMP_WORDS": "ctdbctl why ", "COMP_CWORD": "2", "_CTDBCTL_COMPLETE": "bash_complete"}
    wanted = {f"plain,{each}" for each in ("0", "beta", "192.0.2.11", "recovery", "record")}
    # Completion does not wait for a slow daemon.
    wait_until(lambda: wanted <= set(run(socket=first.socket, **begun).stdout.split()), "all are offered")

    # New names count at once.
    text = (first.base / "cluster.yaml").read_text().replace("beta", "delta")
    with first.connect() as connection:
        report = connection.ask(Control.CONFIGURE, ConfigurationRequest(ConfigurationOperation.STORE, text))
        assert report.problems == ""
    assert ask("node", "ping", "delta", "--only", "name") == "delta\n"


@pytest.mark.release
def test_an_answer_can_be_watched(run: Run, daemon: Daemon, tmp_path: Path) -> None:
    daemon.wait_log("own flags UNHEALTHY -> OK")
    shown = tmp_path / "shown"
    with shown.open("w") as out:
        watch = subprocess.Popen(
            [
                sys.executable,
                "-m",
                "ctdbpy.cli",
                "--socket",
                str(daemon.socket),
                "node",
                "list",
                "--json",
                "-w",
            ],
            stdout=out,
        )
        try:
            wait_until(lambda: len(shown.read_text().splitlines()) >= 1, "the first answer")
            with daemon.connect() as connection:
                connection.ask(Control.DISABLE_NODE)
            wait_until(lambda: "DISABLED" in shown.read_text(), "the change")
        finally:
            watch.send_signal(signal.SIGINT)
            assert watch.wait(LIMIT_S) == 0
    states = [json.loads(line)["nodes"][0]["state"] for line in shown.read_text().splitlines()]
    assert (states[0], states[-1]) == ("OK", "DISABLED") and len(states) <= 4


@pytest.mark.release
def test_records_and_the_output_of_scripts_are_escaped_but_get_no_names(run: Run, make: Cluster) -> None:
    (daemon,) = make()
    named_cluster(daemon, ("alpha",))
    script = daemon.base / "events/legacy/60.odd.script"
    script.parent.mkdir(parents=True)
    script.write_text("#!/bin/sh\n" + r"printf 'M\374ller \033[31m\007\342\200\256 node 0 ok\n'")
    script.chmod(0o755)
    daemon.spawn()
    daemon.wait_log("own flags UNHEALTHY -> OK")

    def ask(*words: str) -> str:
        done = run(*words, socket=daemon.socket, CTDB_TEST_MODE="1", CTDB_BASE=str(daemon.base))
        assert all(line.isprintable() for line in (done.stdout + done.stderr).split("\n"))
        return done.stdout + done.stderr

    escaped = r"M\xfcller \x1b[31m\x07\u202e node 0 ok"
    assert escaped in ask("script", "status")
    assert escaped in ask("top", "--interval", "0.2")
    (row,) = json.loads(ask("script", "status", "--json"))["scripts"]
    assert row["output"] == "M\\xfcller \x1b[31m\x07\u202e node 0 ok\n"
    daemon.wait_log(r"60\.odd: .* node 0 ok")

    ask("db", "attach", "odd.tdb", "persistent")
    ask("db", "put", "odd.tdb", "node 0", "on node 0 \\")
    assert ask("db", "get", "odd.tdb", "node 0") == "on node 0 \\x5c\n"
    assert "node 0" in ask("db", "keys", "odd.tdb").splitlines()
    assert ask("why", "record", "odd.tdb", "node 0").startswith("record node 0 of odd.tdb")
    assert r"'node 0 \x1b\xfc'" in ask("db", "status", "node 0 \x1b\udcfc")
