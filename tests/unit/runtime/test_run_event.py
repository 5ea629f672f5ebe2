# SPDX-License-Identifier: GPL-3.0-or-later
"""What an event prints, and which services get the events of 00.ctdb."""

from __future__ import annotations

import pytest

from ctdbpy.errors import ServiceError
from ctdbpy.runtime import subjects
from ctdbpy.runtime.declarations import Service, lazy_import
from ctdbpy.runtime.run_event import main
from ctdbpy.runtime.subject import NODE_SERVICE
from ctdbpy.wire.script_reports import TROUBLE_PREFIX


@pytest.fixture
def declare(monkeypatch, tmp_path):
    """Replaces the product's services."""
    monkeypatch.setenv("CTDB_SCRIPT_VARDIR", str(tmp_path))
    monkeypatch.setenv("CTDB_SOCKET", str(tmp_path / "socket"))
    return lambda *services: monkeypatch.setattr(subjects, "declared", lambda _kind: iter(services))


def test_an_unknown_service_is_a_wrong_use(capsys):
    assert main(["nothing", "monitor"]) == 1
    assert capsys.readouterr().out.startswith("usage: ")


def test_warnings_are_printed_before_the_reason(declare, capsys):
    def run(node, event):
        node.warnings.append(f"{event.name} is slow")
        if event.arguments:
            raise ServiceError("cannot go on")

    declare(Service("stub", lambda: run))
    assert main(["stub", "monitor"]) == 0
    assert main(["stub", "takeip", "pub0"]) == 1
    assert capsys.readouterr().out == "monitor is slow\ntakeip is slow\ncannot go on\n"


def test_an_error_of_the_system_is_reported_in_one_line(declare, capsys):
    def run(_node, _event):
        raise OSError(28, "No space left on device", "/var/x")

    declare(Service("stub", lambda: run))
    assert main(["stub", "monitor"]) == 1
    said = "cannot handle event 'monitor' for 'stub': [Errno 28] No space left on device: '/var/x'\n"
    assert capsys.readouterr().out == said


def test_a_bug_in_a_health_check_is_a_trouble(declare, capsys):
    (module,) = lazy_import("missing_library", "module")
    declare(Service("stub", lambda: module.run, tolerates_check_errors=True))
    assert main(["stub", "monitor"]) == 0
    said = "cannot finish a check: ModuleNotFoundError: No module named 'missing_library'\n"
    assert capsys.readouterr().out == TROUBLE_PREFIX + said


def test_node_events_reach_the_services_that_need_them_in_order_until_one_fails(declare, capsys):
    def service(name, order, events=("catchup",), **options):
        def run(node, _event):
            node.output.append(name)
            if name == "failing":
                raise ServiceError("cannot go on")

        return Service(name, lambda: run, node_events=events, order=order, **options)

    declare(
        NODE_SERVICE,
        service("late", 90),
        service("failing", 80),
        service("first", 10),
        service("needless", 20, is_needed=lambda _node, _event: False),
        service("other event", 30, ("setup",)),
    )
    assert main(["node", "catchup"]) == 1
    assert capsys.readouterr().out == "first\nfailing\ncannot go on\n"


def test_a_bug_in_a_service_that_only_checks_keeps_no_later_one_from_running(declare, capsys):
    declare(
        NODE_SERVICE,
        Service("buggy", lambda: {}["bug"], tolerates_check_errors=True, node_events=("monitor",), order=10),
        Service("later", lambda: lambda node, _event: node.output.append("later"), node_events=("monitor",)),
    )
    assert main(["node", "monitor"]) == 0
    assert capsys.readouterr().out == f"later\n{TROUBLE_PREFIX}cannot finish a check: KeyError: 'bug'\n"
