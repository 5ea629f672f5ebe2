# SPDX-License-Identifier: GPL-3.0-or-later
"""The supervisor's races, with a small real daemon. tests/cluster/test_restarts.py has Samba's."""

from __future__ import annotations

import os
import signal
from collections.abc import Iterator
from pathlib import Path

import pytest

from ctdbpy.conditions import codes
from ctdbpy.errors import ServiceError
from ctdbpy.policy import rules
from ctdbpy.runtime import service_control, state, supervisor
from ctdbpy.runtime.node import Node
from ctdbpy.runtime.supervisor import SupervisedService
from tests.unit.runtime.test_service_control import Stub


class Service:
    """A supervised daemon. Nothing listens at the socket, so watchers end at once."""

    def __init__(self, home: Path) -> None:
        (home / "socket").touch()
        self.options = {"CTDB_SERVICE_MANAGER": "commands", "CTDB_SOCKET": str(home / "socket")}
        self.node = Node(home, home / "state", self.options, is_health_check=True)
        self.daemon = Stub(home).daemon
        self.note = service_control.supervision_file(self.node, self.daemon)

    def start(self) -> None:
        service_control.start(self.node, self.daemon)

    def pid(self) -> int | None:
        return service_control.reported_pid(self.node, self.daemon)

    def crash(self) -> None:
        assert not service_control._signal_and_wait([self.pid()], signal.SIGKILL, 60)

    def monitor(self, check=lambda: None) -> None:
        supervisor.monitor(self.node, SupervisedService("50.stub", self.daemon, self.start), check)


@pytest.fixture
def service(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Service]:
    monkeypatch.setattr(supervisor, "_is_active", lambda _node: True)
    monkeypatch.setattr(supervisor, "_is_shut_down", lambda _node: False)
    service = Service(tmp_path)
    service.start()
    service.monitor()
    yield service
    service_control.stop(service.node, service.daemon)
    assert all(each.code == codes.SERVER_CRASHED for each in service.node.conditions)


def test_a_check_that_meets_the_crash_is_repeated(service: Service) -> None:
    checked = []

    def check() -> None:
        checked.append(service.pid())
        if len(checked) == 1:
            service.crash()
            raise ServiceError("it has ended")

    service.monitor(check)
    assert checked[1] == service.pid() not in (None, checked[0])


def test_a_crash_between_a_start_and_the_first_check_is_one_too(service: Service) -> None:
    service_control.restart(service.node, service.daemon)
    service.crash()
    service.monitor()
    assert service.pid() and service.node.conditions


def test_our_own_stop_is_no_crash_even_if_the_pid_file_stays(service: Service) -> None:
    service_control.stop(service.node, service.daemon)
    service.monitor()
    assert (service.pid(), service.daemon.pid_file.exists()) == (None, True)


def test_a_surviving_child_is_neither_ended_nor_taken_for_the_service(service: Service) -> None:
    main = service.pid()
    service.start()
    child = service.pid()
    service.daemon.pid_file.write_text(str(main))
    service.crash()
    service.monitor()
    assert sorted(service_control.processes(service.daemon)) == sorted([child, service.pid()])


def test_another_process_with_the_same_pid_is_not_taken_for_the_service(service: Service) -> None:
    service.crash()
    service.daemon.pid_file.write_text(str(os.getpid()))
    state.write(service.note, state.read(service.note) | {"process": f"{os.getpid()} 0"})
    service.monitor()
    assert service.pid() not in (None, os.getpid())


def test_a_restart_that_meets_the_shutdown_is_undone(service: Service, monkeypatch) -> None:
    monkeypatch.setattr(supervisor, "_is_shut_down", lambda _node: True)
    service.crash()
    with pytest.raises(ServiceError):
        service.monitor()
    assert not service_control.processes(service.daemon)


def test_a_service_without_restarts_is_started_again_when_they_have_expired(
    service: Service, monkeypatch
) -> None:
    monkeypatch.setitem(rules.RESTART_SERVER.limits, "window_s", 0)
    service.options["CTDB_SERVICE_RESTARTS"] = "1"
    for _ in range(2):
        service.crash()
        service.monitor()
    service.crash()
    monkeypatch.setitem(rules.RESTART_SERVER.limits, "window_s", 600)
    for _ in range(2):
        with pytest.raises(ServiceError, match="no restart is left"):
            service.monitor()
    monkeypatch.setitem(rules.RESTART_SERVER.limits, "window_s", 0)
    service.monitor()
    assert service_control.processes(service.daemon)


@pytest.mark.parametrize(
    ("result", "left_active_us", "has_crashed"),
    [
        ("signal", 21, True),
        ("exit-code", 21, True),
        ("oom-kill", 19, True),
        ("success", 19, False),
        ("success", 21, False),
        ("timeout", 19, False),
        ("core-dump", 19, False),
    ],
)
def test_a_unit_that_fails_while_it_is_stopped_has_not_crashed(
    tmp_path: Path, monkeypatch, result: str, left_active_us: int, has_crashed: bool
) -> None:
    times = f"ExecMainExitTimestampMonotonic=20 ActiveExitTimestampMonotonic={left_active_us}"
    (tmp_path / "systemctl").write_text(f"#!/bin/sh\nprintf '%s\\n' MainPID=0 Result={result} {times}\n")
    (tmp_path / "systemctl").chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path))
    node = Node(tmp_path, tmp_path, {"CTDB_SERVICE_MANAGER": "systemd"}, is_health_check=True)
    assert service_control.has_crashed(node, service_control.Daemon(("stub",), (), "stub")) is has_crashed
