# SPDX-License-Identifier: GPL-3.0-or-later
"""The options of an event's service, and the messages about wrong ones."""

from __future__ import annotations

import sys
from pathlib import Path
from types import ModuleType

import pytest

from ctdbpy.errors import ServiceError
from ctdbpy.runtime.node import SERVICES, Node
from ctdbpy.services.__main__ import main
from ctdbpy.wire.script_reports import TROUBLE_PREFIX


def make_node(**options: str) -> Node:
    return Node.from_environment({"CTDB_BASE": "/etc/ctdb", **options})


def test_options_have_defaults() -> None:
    bare = make_node(EMPTY="")
    assert bare.option("EMPTY", "so") == "so"
    assert bare.option_list("NONE", "a b") == ("a", "b")
    assert bare.option_bool("NONE", default=True)
    assert bare.option_int("NONE", 7) == 7


def test_options_are_read() -> None:
    given = make_node(WORDS=" a  b ", FLAG="No", NUMBER="5")
    assert given.option_list("WORDS") == ("a", "b")
    assert not given.option_bool("FLAG", default=True)
    assert given.option_int("NUMBER", 7) == 5


@pytest.mark.parametrize(
    ("value", "rule"), [("x", "a whole number from 1 to 9"), ("0", "from 1 to 9"), ("10", "from 1 to 9")]
)
def test_a_wrong_number_is_reported_in_one_line(value: str, rule: str) -> None:
    with pytest.raises(ServiceError, match=f"cannot use N='{value}' of '/etc/ctdb/script.options': .*{rule}"):
        make_node(N=value).option_int("N", 3, minimum=1, maximum=9)


def test_a_wrong_flag_is_reported_in_one_line() -> None:
    with pytest.raises(ServiceError, match=r"cannot use F='maybe' .*'yes' or 'no'"):
        make_node(F="maybe").option_bool("F", default=True)


def test_an_unknown_service_is_a_wrong_use(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["nothing", "monitor"]) == 1
    assert capsys.readouterr().out.startswith("usage: ")


def test_warnings_are_printed_before_the_reason(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    def run(node: Node) -> None:
        node.warnings.append(f"{node.name} is slow")
        if node.arguments:
            raise ServiceError("cannot go on")

    monkeypatch.setitem(SERVICES, "stub", "stub_service")
    module = ModuleType("stub_service")
    monkeypatch.setattr(module, "run", run, raising=False)
    monkeypatch.setitem(sys.modules, "stub_service", module)
    assert main(["stub", "monitor"]) == 0
    assert main(["stub", "takeip", "pub0"]) == 1
    assert capsys.readouterr().out == "monitor is slow\ntakeip is slow\ncannot go on\n"


def test_an_error_of_the_system_is_reported_in_one_line(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    def run(node: Node) -> None:
        raise OSError(28, "No space left on device", "/var/x")

    module = ModuleType("stub_service")
    monkeypatch.setattr(module, "run", run, raising=False)
    monkeypatch.setitem(SERVICES, "stub", "stub_service")
    monkeypatch.setitem(sys.modules, "stub_service", module)
    assert main(["stub", "monitor"]) == 1
    said = "cannot handle event 'monitor' for 'stub': [Errno 28] No space left on device: '/var/x'\n"
    assert capsys.readouterr().out == said


def test_a_bug_in_a_health_check_is_a_trouble(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setitem(SERVICES, "samba", "missing_library")
    monkeypatch.setenv("CTDB_SCRIPT_VARDIR", str(tmp_path))
    assert main(["samba", "monitor"]) == 0
    said = "cannot finish a check: ModuleNotFoundError: No module named 'missing_library'\n"
    assert capsys.readouterr().out == TROUBLE_PREFIX + said


def test_in_test_mode_the_state_is_not_the_hosts(tmp_path):
    environ = {"CTDB_BASE": str(tmp_path)}
    assert Node.from_environment(environ).state == Path("/var/lib/ctdb/scripts")
    environ["CTDB_TEST_MODE"] = "1"
    assert Node.from_environment(environ).state == tmp_path / "var/scripts"
