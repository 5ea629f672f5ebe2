# SPDX-License-Identifier: GPL-3.0-or-later
"""ctdbctl reports its errors, and the reasons for the state of nodes."""

from __future__ import annotations

import json
import re
import signal
import socket
import threading
from pathlib import Path

import pytest

import ctdbpy
from ctdbpy.admin.commands.cluster import mixed_release_notes, unsafe_handle_notes
from ctdbpy.admin.commands.states import NodeState
from ctdbpy.wire import packets
from ctdbpy.wire.constants import NodeFlag
from ctdbpy.wire.controls import Control
from ctdbpy.wire.structures import BanState, NodeEntry, NodeMap, SockAddr
from tests.unit.cli.conftest import Run
from tests.unit.daemon.conftest import LIMIT_S, Cluster, Daemon, wait_until

STAMP = r"\d{4}-\d\d-\d\d \d\d:\d\d:\d\d\.\d{3}"


@pytest.mark.release
def test_without_a_daemon_one_line_reports_that(run: Run, tmp_path: Path) -> None:
    done = run("why")
    assert (done.returncode, done.stdout) == (1, "")
    assert done.stderr == (
        f"ctdbctl: cannot connect to the daemon at '{tmp_path}/nothing': "
        "No such file or directory; is ctdbpyd running?\n"
    )


def test_it_uses_the_named_socket(run: Run, tmp_path: Path) -> None:
    other = run("--socket", f"{tmp_path}/other", "why")
    assert f"'{tmp_path}/other'" in other.stderr
    base = run("why", CTDB_SOCKET="", CTDB_TEST_MODE="1", CTDB_BASE=str(tmp_path))
    assert f"'{tmp_path}/run/ctdbd.socket'" in base.stderr
    wrong = run("why", CTDB_SOCKET="", CTDB_TEST_MODE="1", CTDB_BASE="")
    assert wrong.returncode == 1
    assert "CTDB_TEST_MODE is set without CTDB_BASE" in wrong.stderr


@pytest.mark.parametrize("wrong", [["why", "x"], ["why", "-1"], ["frobnicate"], ["--timeout", "0", "why"]])
def test_wrong_usage_has_an_exit_code_of_its_own(run: Run, wrong: list[str]) -> None:
    done = run(*wrong)
    assert (done.returncode, done.stdout) == (2, "")
    assert "Usage: ctdbctl" in done.stderr


def test_it_has_a_help_text(run: Run) -> None:
    assert run("--version").stdout == f"ctdbctl {ctdbpy.__version__}\n"
    shown = run("--help")
    assert shown.returncode == 0
    assert re.search(r"^  why ", shown.stdout, re.MULTILINE)


@pytest.mark.release
def test_a_healthy_node_shows_since_when(run: Run, daemon: Daemon) -> None:
    daemon.wait_log("own flags UNHEALTHY -> OK")
    done = run("why", socket=daemon.socket)
    assert (done.returncode, done.stderr) == (0, "")
    address = (daemon.base / "nodes").read_text().strip()
    assert re.fullmatch(
        rf"node 0 {re.escape(address)} \(this node\): OK\n    OK since {STAMP}: \S.*\n", done.stdout
    )
    unknown = run("why", "7", socket=daemon.socket)
    assert unknown.returncode == 1
    assert unknown.stderr == "ctdbctl: there is no node 7; this cluster has node 0\n"


@pytest.mark.release
def test_a_node_shows_the_end_of_its_own_log(run: Run, make: Cluster) -> None:
    first, _second = (each.start() for each in make(2))
    first.wait_log("recovery done")
    where = {"CTDB_BASE": str(first.base), "CTDB_TEST_MODE": "1"}
    said = run("why", "0", socket=first.socket, **where).stdout
    lines = said[said.index("its log:\n") :].splitlines()[1:]
    assert len(lines) == 5 and all("ctdbpyd[" in each for each in lines)
    assert "its log:" not in run("why", "1", socket=first.socket, **where).stdout
    assert "its log:" not in run("why", socket=first.socket, **where).stdout


@pytest.mark.release
def test_status_shows_each_nodes_own_report(run: Run, make: Cluster) -> None:
    first, _second = (each.start() for each in make(2))
    first.wait_log("recovery done")

    def profiles(*command: str) -> list[dict[str, str]]:
        answer = json.loads(run("--json", *command, socket=first.socket).stdout)
        return [row["profile"] for row in answer["nodes"]]

    wait_until(lambda: all(profiles("status")), "both are known")
    assert [each["version"] for each in profiles("status")] == [ctdbpy.__version__] * 2
    assert [each["quorum"] for each in profiles("node", "status", "1")] == ["none"]


def test_status_warns_that_handles_are_not_safe_beside_an_older_release():
    def notes(*features):
        profiles = [each and {"features": each} for each in features]
        rows = [NodeState(pnn, "", "OK", False, False, profile=each) for pnn, each in enumerate(profiles)]
        return list(unsafe_handle_notes(rows))

    assert notes("a persistent-handles", "persistent-handles") == notes(None, None) == []
    assert notes("persistent-handles", "histories", None) == [
        "persistent SMB handles are not safe: an older release runs on node 1, 2"
    ]


def test_status_names_the_nodes_that_an_upgrade_has_left_out() -> None:
    def row(pnn: int, version: str | None, state: str = "OK") -> NodeState:
        profile = None if version is None else {"version": version}
        return NodeState(pnn, "192.0.2.1", state, False, False, profile=profile)

    assert not list(mixed_release_notes([row(0, "0.2"), row(1, "0.2"), row(2, None, "DISCONNECTED")]))
    (note,) = mixed_release_notes([row(0, "0.2"), row(1, None), row(2, "0.2")])
    assert note.startswith("nodes run different releases: 0.2 on node 0, 2; an older one on node 1.")


@pytest.mark.release
def test_every_node_knows_why_another_is_banned(run: Run, make: Cluster) -> None:
    nodes = make(2)
    for node in nodes:
        node.spawn()
    for node in nodes:
        node.wait_serving()
    first, second = nodes

    def sees(node: Daemon, flags: NodeFlag) -> bool:
        with node.connect() as connection:
            return bool(connection.ask(Control.GET_NODEMAP).nodes[1].flags == flags)

    wait_until(lambda: sees(first, NodeFlag(0)), "node 1 is well")
    with first.connect() as connection:
        connection.ask(Control.SET_BAN_STATE, BanState(1, 0xFFFFFFFF), destnode=1)
    who = r"asked for by process \d+ \(uid \d+, \w+(, login uid \d+)?\) on node 0"
    for node in nodes:
        wait_until(lambda node=node: sees(node, NodeFlag.BANNED), "node 1 is banned")  # type: ignore[misc]
        done = run("why", "1", socket=node.socket)
        assert done.returncode == 0
        line = r"^node 1 \S+( \(this node\))?: BANNED(, plain link)?$"
        assert re.search(line, done.stdout, re.MULTILINE), done.stdout
        banned = rf"^    BANNED since {STAMP}: banned for 4294967295 s: {who}$"
        assert re.search(banned, done.stdout, re.MULTILINE), done.stdout
    answer = json.loads(run("--json", "why", "1", socket=first.socket).stdout)
    ((told_by, what),) = [(each["told_by"], each["what"]) for each in answer["nodes"][0]["reasons"]]
    assert (told_by, what) == (1, "BANNED")
    found = json.loads(run("--json", "events", "1", socket=second.socket).stdout)["events"]
    assert (1, "flags", "BANNED") in [(each["pnn"], each["kind"], each["state"]) for each in found]
    last = run("events", "--last", "1", socket=second.socket).stdout
    assert re.fullmatch(rf"{STAMP} node [01] \w+: .*\n", last), last
    with second.connect() as connection:
        connection.ask(Control.SET_BAN_STATE, BanState(1, 0))
    wait_until(lambda: sees(first, NodeFlag(0)), "node 1 is well again")


def test_a_daemon_without_reasons_is_named_as_upstreams(run: Run, tmp_path: Path) -> None:
    path = tmp_path / "socket"
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind(str(path))
        listener.listen()

        def upstream() -> None:
            peer, _address = listener.accept()
            with peer:
                while data := peer.recv(4096):
                    asked = packets.decode(data)
                    assert isinstance(asked, packets.ReqControl)
                    known = asked.opcode < 163
                    nodes = NodeMap((NodeEntry(0, 0, SockAddr("192.0.2.1")),)).pack()
                    reply = nodes if asked.opcode == Control.GET_NODEMAP else b""
                    answer = packets.ReplyControl(0, 0, 0, asked.reqid, 0 if known else -1, reply, "")
                    peer.sendall(answer.encode(padded=False))

        thread = threading.Thread(target=upstream, daemon=True)
        thread.start()
        done = run("why", socket=path)
        thread.join(LIMIT_S)
    assert done.returncode == 1
    assert done.stderr == (
        "ctdbctl: cannot ask for reasons: the daemon of this node keeps none: it is not ctdbpyd\n"
    )


@pytest.mark.release
def test_status_begins_with_a_verdict_and_its_exit_code_is_for_monitoring(
    run: Run, make: Cluster, tmp_path: Path
) -> None:
    first, second = (each.start() for each in make(2))
    for daemon in (first, second):
        daemon.wait_log("own flags UNHEALTHY -> OK")
    wait_until(lambda: run("status", "--check", socket=first.socket).returncode == 0, "all is well")
    assert run("status", socket=first.socket).stdout.startswith("OK: 2 nodes serve\n\n")
    with first.connect() as connection:
        connection.ask(Control.DISABLE_NODE, destnode=1)
    ill = run("status", "--check", socket=first.socket)
    assert ill.returncode == 1
    assert ill.stdout.startswith("WARNING: node 1 is disabled: asked for by process ")
    assert ill.stdout.endswith(
        "    repair: run 'ctdbctl node enable 1' to let it serve public addresses again\n"
    )
    (finding,) = json.loads(run("--json", "why", "1", socket=first.socket).stdout)["verdict"]["findings"]
    assert (finding["level"], finding["node"]) == ("WARNING", 1)
    silent = run("status", "--check", socket=tmp_path / "nothing")
    assert (silent.returncode, silent.stdout.startswith("ERROR: cannot connect")) == (2, True)


@pytest.mark.release
def test_the_last_node_of_three_says_how_many_are_needed(run: Run, make: Cluster) -> None:
    last, *others = daemons = make(3)
    for daemon in daemons:
        daemon.spawn()
    for daemon in daemons:
        daemon.wait_log("own flags UNHEALTHY -> OK")
    for daemon in others:
        daemon.end(signal.SIGKILL)
    cause, repair = "1 of 3 nodes is up, 2 are needed", "if it works, start ctdbpyd on nodes 1, 2"

    def is_explained() -> bool:
        said = run("why", socket=last.socket).stdout
        return said.startswith("ERROR: node 0 does not serve") and cause in said and repair in said

    wait_until(is_explained, "why names the missing majority")


@pytest.mark.release
def test_a_script_is_started_before_it_is_enabled(run: Run, make: Cluster) -> None:
    daemon = make()[0]
    provided = daemon.base / "share/events/legacy"
    provided.mkdir(parents=True)
    (daemon.base / "events/legacy").mkdir(parents=True)
    licence, started = daemon.base / "licence", daemon.base / "started"
    script = provided / "50.files.script"
    script.write_text(
        "#!/bin/sh\n"
        f"[ $1 != startup ] || {{ [ -e {licence} ] && touch {started}; }} || {{ echo no licence; exit 1; }}\n"
        f"[ $1 != monitor ] || [ -e {started} ]\n"
    )
    script.chmod(0o755)
    daemon.start().wait_log("runstate RUNNING")
    environ = {"CTDB_TEST_MODE": "1", "CTDB_BASE": str(daemon.base)}
    refused = run("script", "enable", "50.files", socket=daemon.socket, **environ)
    assert refused.returncode == 1
    assert "its startup ended with ERROR 1: 'no licence'; it stays disabled" in refused.stderr
    assert not (daemon.base / "events/legacy/50.files.script").is_symlink()
    licence.touch()
    done = run("script", "enable", "50.files", socket=daemon.socket, **environ)
    assert (done.returncode, done.stderr) == (0, "")
    assert started.exists()
    assert run("script", "status", socket=daemon.socket, **environ).returncode == 0
    # Also if no event has run since it was disabled and its service was stopped.
    (daemon.base / "events/legacy/50.files.script").unlink()
    started.unlink()
    assert run("script", "enable", "50.files", socket=daemon.socket, **environ).returncode == 0
    assert started.exists()
