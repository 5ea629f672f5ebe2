# SPDX-License-Identifier: GPL-3.0-or-later
"""Features of the program `ctdb` that Debian's does not have, or that need a process:

JSON, options, time limit.
"""

from __future__ import annotations

import importlib
import json
import os
import re
import signal
import socket
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import pytest

from ctdbpy.cli.compat.ctdb.program import parse
from ctdbpy.cli.compat.ctdb.table import COMMANDS
from ctdbpy.cli.compat.ctdb.tool import CommandFailed, ToolOptions, format_flags, parse_number
from tests.unit.cli.warm import WarmPython
from tests.unit.daemon.conftest import LIMIT_S, Cluster, Daemon, is_alive, wait_until

Ctdb = Callable[..., subprocess.CompletedProcess[str]]


@pytest.fixture
def ctdb() -> Ctdb:
    """Run the program as a process."""

    def run(*words: str, **environ: str) -> subprocess.CompletedProcess[str]:
        return subprocess.run(
            [sys.executable, "-m", "ctdbpy.cli.compat.ctdb", *words],
            env={**os.environ, **environ},
            capture_output=True,
            text=True,
            timeout=LIMIT_S,
            check=False,
        )

    return run


@pytest.mark.parametrize("name", COMMANDS)
def test_every_command_has_its_function(name: str) -> None:
    command = COMMANDS[name]
    assert callable(
        getattr(importlib.import_module(f"ctdbpy.cli.compat.ctdb.{command.module}"), command.function)
    )


@pytest.mark.parametrize(
    ("words", "options", "rest"),
    [
        ("status -n 1", ToolOptions(node=1), ["status"]),
        ("-n1 -Xv status", ToolOptions(node=1, is_machine=True, is_verbose=True), ["status"]),
        ("--node=0x2 -t7 x -Y", ToolOptions(node=2, timelimit_s=7, is_machine=True), ["x"]),
        ("-Y -x: --separator , y", ToolOptions(is_machine=True, separator=","), ["y"]),
        ("-T 5 -j version", ToolOptions(maxruntime_s=5, is_json=True), ["version"]),
        ("event -d DEBUG -- run -1 x", ToolOptions(debug="DEBUG"), ["event", "run", "-1", "x"]),
    ],
)
def test_options_may_stand_anywhere(words: str, options: ToolOptions, rest: list[str]) -> None:
    assert parse(words.split()) == (options, rest)


@pytest.mark.parametrize("words", ["-q", "--no-such", "-n", "-t x", "-T -x"])
def test_wrong_options_are_named(words: str) -> None:
    with pytest.raises(CommandFailed, match=r"Invalid option \S+: "):
        parse(words.split())


def test_numbers_are_read_as_c_reads_them() -> None:
    numbers = {"10": 10, "0x10": 16, "010": 8, "-1": -1, " 7": 7, "0": 0, "": None, "x": None, "1x": None}
    assert {text: parse_number(text) for text in numbers} == numbers


def test_flags_have_upstreams_order() -> None:
    assert format_flags(0) == "OK"
    assert format_flags(0x40) == "UNKNOWN"
    assert format_flags(0x2F) == "DISCONNECTED|DISABLED|BANNED|UNHEALTHY|STOPPED|INACTIVE"


@pytest.mark.release
def test_status_in_json_has_the_newest_form(ctdb: Ctdb, make: Cluster) -> None:
    daemon: Daemon = make(1)[0].start()
    daemon.wait_log("own flags UNHEALTHY -> OK")
    where = {"CTDB_SOCKET": str(daemon.socket)}
    status = json.loads(ctdb("-j", "status", **where).stdout)
    address = (daemon.base / "nodes").read_text().strip()
    flags = ("disconnected", "unknown", "disabled", "banned", "unhealthy", "deleted", "stopped", "inactive")
    assert status == {
        "node_status": {
            "node_count": 1,
            "deleted_node_count": 0,
            "nodes": {
                "0": {
                    "pnn": 0,
                    "address": address,
                    "partially_online": False,
                    "flags_raw": 0,
                    "flags_ok": True,
                    "flags": dict.fromkeys(flags, False),
                    "this_node": True,
                }
            },
        },
        "vnn_status": {
            "generation": status["vnn_status"]["generation"],
            "size": 1,
            "vnn_map": [{"hash": 0, "lmaster": 0}],
        },
        "recovery_mode": "NORMAL",
        "recovery_mode_raw": 0,
        "leader": 0,
    }
    assert list(json.loads(ctdb("version", "--json").stdout)) == ["version"]
    assert ctdb("-j", "pnn", **where).stderr == "--json not supported by the pnn subcommand\n"
    both = ctdb("-j", "-X", "status", **where)
    assert (both.returncode, both.stdout) == (1, "")


@pytest.mark.release
def test_leader_can_be_asked_by_its_old_name(ctdb: Ctdb, daemon: Daemon) -> None:
    """Exporters written before Samba 4.16 use it."""
    environment = {"CTDB_TEST_MODE": "1", "CTDB_BASE": str(daemon.base)}
    assert ctdb("recmaster", **environment).stdout == ctdb("leader", **environment).stdout == "0\n"


@pytest.mark.release
def test_the_time_limit_ends_it_and_its_helpers(ctdb: Ctdb, tmp_path: Path) -> None:
    with socket.socket(socket.AF_UNIX) as mute:
        mute.bind(str(tmp_path / "mute"))
        mute.listen()
        done = ctdb("-T", "1", "-t", "60", "pnn", CTDB_SOCKET=str(tmp_path / "mute"))
    assert (done.returncode, done.stderr) == (1, "Maximum runtime exceeded - exiting\n")
    helper = tmp_path / "helper"
    helper.write_text(f"#!/bin/sh\nsh -c 'echo $$ >{tmp_path}/pid; exec sleep 1000'\n")
    helper.chmod(0o755)
    done = ctdb("event", "status", CTDB_EVENT_HELPER=str(helper), CTDB_TIMEOUT="3")
    assert done.returncode == 1
    pid = int((tmp_path / "pid").read_text())
    wait_until(lambda: not is_alive(pid), "the helper's child has ended")
    assert ctdb("pnn", CTDB_TIMEOUT="soon").stderr == "Invalid value CTDB_TIMEOUT\n"


@pytest.mark.release
def test_a_closed_pipe_ends_it(daemon: Daemon) -> None:
    with subprocess.Popen(
        [sys.executable, "-m", "ctdbpy.cli.compat.ctdb", "listvars"],
        env={**os.environ, "CTDB_SOCKET": str(daemon.socket)},
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
    ) as process:
        assert process.stdout is not None
        assert process.stderr is not None
        process.stdout.close()
        assert process.wait(LIMIT_S) == -signal.SIGPIPE
        assert process.stderr.read() == b""


def test_it_reads_the_same_nodes_as_the_daemon(ctdb: Ctdb, tmp_path: Path) -> None:
    where = {"CTDB_BASE": str(tmp_path)}
    (tmp_path / "nodes").write_text("10.0.0.9\n")
    assert ctdb("listnodes", **where).stdout == "10.0.0.9\n"
    (tmp_path / "ctdb.conf").write_text("[cluster]\n  nodes list = !/bin/echo 10.0.0.1\n")
    assert ctdb("listnodes", **where).stdout == "10.0.0.1\n"
    (tmp_path / "others").write_text("10.0.0.2\n#10.0.0.3\n10.0.0.4\n")
    (tmp_path / "ctdb.conf").write_text(f"[cluster]\n  nodes list = {tmp_path}/others\n")
    assert ctdb("listnodes", **where).stdout == "10.0.0.2\n10.0.0.4\n"


@pytest.mark.release
def test_the_output_of_scripts_that_succeed_is_shown(ctdb: Ctdb, make: Cluster) -> None:
    (daemon,) = make()
    scripts = daemon.base / "events/legacy"
    scripts.mkdir(parents=True)
    for name, body in {"10.silent": "", "20.one": "echo nearly full", "30.two": "echo a; echo b"}.items():
        (scripts / f"{name}.script").write_text(f"#!/bin/sh\n{body}\n")
        (scripts / f"{name}.script").chmod(0o755)
    daemon.start()
    done = ctdb("event", "status", "legacy", "init", CTDB_TEST_MODE="1", CTDB_BASE=str(daemon.base))
    assert done.returncode == 0
    assert re.sub(" +OK .*", "", done.stdout) == (
        "10.silent\n20.one\n  OUTPUT: nearly full\n30.two\n  OUTPUT:\n    a\n    b\n"
    )


@pytest.mark.release
def test_onnode_numbers_nodes_as_the_daemon_does(python: WarmPython, tmp_path: Path) -> None:
    (tmp_path / "nodes").write_text("\n192.0.2.1\n \n#192.0.2.2\n192.0.2.3\n")
    environ = {**os.environ, "ONNODE_SSH": "echo", "CTDB_TEST_MODE": "1", "CTDB_BASE": str(tmp_path)}
    done = python.run("ctdbpy.cli.compat.onnode", ["2", "uptime"], environ, None, LIMIT_S)
    assert done.stdout == "192.0.2.3 uptime"
