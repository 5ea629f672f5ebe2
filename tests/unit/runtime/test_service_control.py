# SPDX-License-Identifier: GPL-3.0-or-later
"""Daemons that are started and stopped by systemd or by plain commands. The stub's name is unique."""

from __future__ import annotations

import itertools
import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import pytest

from ctdbpy import syscalls
from ctdbpy.errors import ServiceError
from ctdbpy.runtime import addresses, service_control
from ctdbpy.runtime.node import Node
from ctdbpy.runtime.service_control import Daemon

_serial = itertools.count()

# It reports on a fifo when it is ready and which signals it gets, so that tests need not guess.
_PROGRAM = """\
#!{python} -IS
import os, signal, socket
from pathlib import Path
heard = {{signal.SIGHUP, signal.SIGTERM}}
signal.pthread_sigmask(signal.SIG_BLOCK, heard)
Path("{home}/pid").write_text(str(os.getpid()))
Path("{home}/said").write_text("ready\\n")
if Path("{home}/listens").exists():
    listener = socket.create_server(("127.0.0.1", 0))
while signal.sigwait(heard) == signal.SIGHUP:
    Path("{home}/said").write_text("reload\\n")
"""


# A separate process with an event that restarts a daemon, with a command that hangs.
_RESTART = """
import sys
from pathlib import Path
from ctdbpy.runtime import service_control
from ctdbpy.runtime.node import Node
from ctdbpy.runtime.service_control import Daemon
home, process, command = sys.argv[1:]
node = Node(Path("/etc/ctdb"), Path(home), {"CTDB_SERVICE_MANAGER": "commands"}, is_starting=True)
service_control.restart(node, Daemon(("stub",), ("sh", "-c", command), process))
"""


class Stub:
    """A daemon for tests, in a directory of its own."""

    def __init__(self, home: Path) -> None:
        self.home = home
        name = f"stub{os.getpid()}.{next(_serial)}d"
        os.mkfifo(home / "said")
        program = home / name
        program.write_text(_PROGRAM.format(python=sys.executable, home=home), encoding="ascii")
        program.chmod(0o755)
        # Read to the end, or the next reader could see the end of "ready" in place of its own line.
        background = f"setsid {program} </dev/null >/dev/null 2>&1 & cat {home}/said >/dev/null"
        self.daemon = Daemon(("stub", "stubd"), ("sh", "-c", background), name, home / "pid")

    def said(self) -> str:
        return (self.home / "said").read_text()


@pytest.fixture
def stub(tmp_path: Path) -> Iterator[Stub]:
    stub = Stub(tmp_path)
    yield stub
    for pid in service_control.processes(stub.daemon):
        os.kill(pid, signal.SIGKILL)


@pytest.fixture(autouse=True)
def state(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Each test has its own state of events."""
    monkeypatch.setenv("CTDB_SCRIPT_VARDIR", str(tmp_path / "state"))


def make_node(**options: str) -> Node:
    state = Path(os.environ["CTDB_SCRIPT_VARDIR"])
    return Node(Path("/etc/ctdb"), state, {"CTDB_SERVICE_MANAGER": "commands", **options}, is_starting=True)


def test_a_daemon_is_started_and_stopped(stub: Stub) -> None:
    assert not service_control.is_running(make_node(), stub.daemon)
    service_control.start(make_node(), stub.daemon)
    assert service_control.is_running(make_node(), stub.daemon)
    service_control.stop(make_node(), stub.daemon)
    assert not service_control.is_running(make_node(), stub.daemon)


def test_stopping_a_daemon_that_does_not_run_is_harmless(stub: Stub) -> None:
    service_control.stop(make_node(), stub.daemon)


def test_a_paused_daemon_is_killed(stub: Stub, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(service_control, "_STOP_TIMEOUT_S", 0.1)
    service_control.start(make_node(), stub.daemon)
    [pid] = service_control.processes(stub.daemon)
    os.kill(pid, signal.SIGSTOP)
    service_control.restart(make_node(), stub.daemon)
    assert service_control.processes(stub.daemon) != [pid]


def test_a_process_that_ends_just_as_it_is_stopped_is_not_waited_for(
    stub: Stub, monkeypatch: pytest.MonkeyPatch
) -> None:
    child = subprocess.Popen(["sleep", "60"])
    opened = syscalls.pidfd_open

    def open_too_late(pid: int) -> int:
        handle = opened(pid)
        child.kill()
        child.wait()
        return handle

    monkeypatch.setattr(syscalls, "pidfd_open", open_too_late)
    # With any time limit, the remaining process would be reported as a survivor.
    assert service_control._signal_and_wait([child.pid], signal.SIGKILL, 0.1) == []


def test_a_server_has_started_once_it_listens(stub: Stub) -> None:
    (stub.home / "listens").touch()
    service_control.start(make_node(), replace(stub.daemon, listens=True))
    assert [addresses.is_listener(pid) for pid in service_control.processes(stub.daemon)] == [True]


def test_a_server_that_does_not_listen_is_reported(stub: Stub, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(service_control, "_LISTEN_TIMEOUT_S", 0.2)
    with pytest.raises(ServiceError, match=r"process \d+ listens on no TCP port after 0\.2 s"):
        service_control.start(make_node(), replace(stub.daemon, listens=True))


def test_a_server_that_ends_at_once_is_reported(stub: Stub) -> None:
    with pytest.raises(ServiceError, match=f"^cannot start '{stub.daemon.process}': it exited at once"):
        service_control.start(make_node(), replace(stub.daemon, command=("true",), listens=True))


def test_a_start_does_not_interfere_with_an_earlier_one_that_hangs(
    stub: Stub, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(service_control, "_START_LOCK_TIMEOUT_S", 0.1)
    at_home = replace(make_node(), state=stub.home)
    waits = f"echo hangs >{stub.home}/said; exec sleep 60"
    argv = [sys.executable, "-c", _RESTART, str(stub.home), stub.daemon.process, waits]
    older = subprocess.Popen(argv, process_group=0)
    try:
        assert stub.said() == "hangs\n"
        with pytest.raises(ServiceError, match="an earlier event that hangs is about to start it"):
            service_control.restart(at_home, stub.daemon)
        assert not service_control.is_running(at_home, stub.daemon)
    finally:
        os.killpg(older.pid, signal.SIGKILL)
        older.wait()
    service_control.restart(at_home, stub.daemon)
    assert service_control.is_running(at_home, stub.daemon)


def test_a_started_daemon_does_not_delay_its_next_start(stub: Stub, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(service_control, "_START_LOCK_TIMEOUT_S", 0.1)
    at_home = replace(make_node(), state=stub.home)
    service_control.start(at_home, stub.daemon)
    [pid] = service_control.processes(stub.daemon)
    service_control.restart(at_home, stub.daemon)
    assert service_control.processes(stub.daemon) != [pid]


def test_a_reload_reaches_the_main_process(stub: Stub) -> None:
    service_control.start(make_node(), stub.daemon)
    service_control.reload(make_node(), stub.daemon)
    assert stub.said() == "reload\n"
    (stub.home / "pid").write_text("1\n")
    service_control.reload(make_node(), stub.daemon)
    assert stub.said() == "reload\n"


def test_reloading_a_daemon_that_does_not_run_is_an_error(stub: Stub) -> None:
    with pytest.raises(ServiceError, match=f"^cannot reload '{stub.daemon.process}': it does not run$"):
        service_control.reload(make_node(), stub.daemon)


def test_processes_of_another_container_are_not_ours(stub: Stub, monkeypatch: pytest.MonkeyPatch) -> None:
    service_control.start(make_node(), stub.daemon)
    readlink = os.readlink
    with monkeypatch.context() as patch:
        patch.setattr(
            os, "readlink", lambda path: "another" if path == "/proc/self/ns/pid" else readlink(path)
        )
        assert service_control.processes(stub.daemon) == []
    assert len(service_control.processes(stub.daemon)) == 1


def test_a_dead_process_does_not_run(stub: Stub) -> None:
    with subprocess.Popen([str(stub.home / stub.daemon.process)]) as process:
        assert stub.said() == "ready\n"
        assert service_control.processes(stub.daemon) == [process.pid]
        process.kill()
        os.waitid(os.P_PID, process.pid, os.WEXITED | os.WNOWAIT)
        assert service_control.processes(stub.daemon) == []


def test_systemd_gets_the_name_of_the_installed_unit(
    stub: Stub, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    tools = tmp_path / "bin"
    tools.mkdir()
    systemctl = tools / "systemctl"
    systemctl.write_text(f'#!/bin/sh\necho "$*" >>{tmp_path}/asked\n[ "$1" != reload ] || exit 4\n')
    systemctl.chmod(0o755)
    monkeypatch.setenv("PATH", str(tools), prepend=":")
    monkeypatch.setattr(service_control, "_UNIT_DIRECTORIES", (str(tmp_path / "none"), str(tmp_path)))
    systemd = make_node(CTDB_SERVICE_MANAGER="systemd")
    service_control.start(systemd, stub.daemon)
    (tmp_path / "stubd.service").touch()
    service_control.restart(systemd, stub.daemon)
    assert service_control.is_running(systemd, stub.daemon)
    with pytest.raises(ServiceError, match=r"^cannot run 'systemctl reload stubd': exit status 4$"):
        service_control.reload(systemd, stub.daemon)
    asked = (tmp_path / "asked").read_text().splitlines()
    assert asked == ["start stub", "stop stubd", "start stubd", "is-active --quiet stubd", "reload stubd"]


@pytest.mark.release
def test_a_unit_that_does_not_stop_is_killed(
    stub: Stub, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    systemctl, asked = tmp_path / "bin/systemctl", tmp_path / "asked"
    systemctl.parent.mkdir()
    systemctl.write_text(f'#!/bin/sh\necho "$*" >>{asked}\ngrep -q kill {asked} || exec tail -f /dev/null\n')
    systemctl.chmod(0o755)
    monkeypatch.setenv("PATH", str(systemctl.parent), prepend=":")
    monkeypatch.setattr(service_control, "_STOP_TIMEOUT_S", 3.0)
    service_control.restart(make_node(CTDB_SERVICE_MANAGER="systemd"), stub.daemon)
    assert asked.read_text().splitlines() == [
        "stop stub",
        "kill --signal=KILL stub",
        "stop stub",
        "start stub",
    ]


def test_an_unknown_manager_is_reported_in_one_line(stub: Stub) -> None:
    with pytest.raises(
        ServiceError, match=r"cannot use CTDB_SERVICE_MANAGER='upstart' .*'systemd' or 'commands'"
    ):
        service_control.start(make_node(CTDB_SERVICE_MANAGER="upstart"), replace(stub.daemon))
