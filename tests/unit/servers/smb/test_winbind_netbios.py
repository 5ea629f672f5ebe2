# SPDX-License-Identifier: GPL-3.0-or-later
"""49.winbind and 48.netbios, the real scripts, with stubs for Samba's commands."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from tests.unit.runtime.stage import Stage

pytestmark = pytest.mark.release

# The script, its option for the service's name, the program that checks the service, and the expected call.
WINBIND = ("49.winbind", "CTDB_SERVICE_WINBIND", "wbinfo", "wbinfo --ping")
NETBIOS = ("48.netbios", "CTDB_SERVICE_NMB", "smbcontrol", "smbcontrol -t 3600 nmbd ping")
BOTH = pytest.mark.parametrize(("script", "option", "tool", "call"), [WINBIND, NETBIOS])


@pytest.fixture
def stage(tmp_path: Path) -> Stage:
    stage = Stage(tmp_path)
    for name in ("systemctl", "wbinfo", "smbcontrol"):
        stage.stub(name)
    return stage


@BOTH
@pytest.mark.parametrize(
    ("event", "verbs"),
    [("startup", ["stop", "start"]), ("shutdown", ["stop"]), ("reload", ["reload"]), ("takeip", [])],
)
def test_systemd_starts_and_stops_the_service(
    stage: Stage, script: str, option: str, tool: str, call: str, event: str, verbs: list[str]
) -> None:
    options = {"CTDB_SERVICE_MANAGER": "systemd", option: "mine"}
    assert stage.run(script, event, **options) == (0, "")
    assert stage.asked() == [f"systemctl {verb} mine" for verb in verbs]


@BOTH
def test_a_service_that_answers_is_healthy(
    stage: Stage, script: str, option: str, tool: str, call: str
) -> None:
    assert stage.run(script, "monitor") == (0, "")
    assert stage.asked() == [call]


@BOTH
def test_a_service_that_does_not_answer_is_reported(
    stage: Stage, script: str, option: str, tool: str, call: str
) -> None:
    stage.stub(tool, "echo 'could not ping it' >&2; exit 1")
    assert stage.run(script, "monitor") == (1, f"cannot run '{call}': exit status 1: could not ping it\n")


@pytest.mark.long
@BOTH
def test_the_check_waits_for_a_slow_service(
    stage: Stage, script: str, option: str, tool: str, call: str
) -> None:
    fifo = stage.home / "go"
    os.mkfifo(fifo)
    stage.stub(tool, f"read line <{fifo}")
    with stage.start(script, "monitor") as process:
        said = process.stdout.readline()
        fifo.write_text("go\n")
    assert (process.returncode, said.startswith("waiting for ")) == (0, True)


@BOTH
def test_a_failed_start_is_reported(stage: Stage, script: str, option: str, tool: str, call: str) -> None:
    stage.stub("systemctl", '[ "$1" = stop ] || exit 5')
    options = {"CTDB_SERVICE_MANAGER": "systemd", option: "mine"}
    assert stage.run(script, "startup", **options) == (
        1,
        "cannot run 'systemctl start mine': exit status 5\n",
    )


@BOTH
def test_a_broken_option_gives_one_line(stage: Stage, script: str, option: str, tool: str, call: str) -> None:
    status, said = stage.run(script, "startup", CTDB_SERVICE_MANAGER="upstart")
    rule = "it must be 'systemd' or 'commands'"
    assert said == f"cannot use CTDB_SERVICE_MANAGER='upstart' of '{stage.base}/script.options': {rule}\n"
    assert status == 1


# -- samba-dcerpcd, for which there is no program that checks it ---------------------------------------


def test_samba_dcerpcd_is_started_and_checked(stage: Stage) -> None:
    options = {"CTDB_SERVICE_MANAGER": "systemd", "CTDB_SERVICE_SAMBA_DCERPCD": "rpc"}
    assert stage.run("47.samba-dcerpcd", "startup", **options) == (0, "")
    assert stage.asked() == ["systemctl stop rpc", "systemctl start rpc"]
    assert stage.run("47.samba-dcerpcd", "monitor", **options) == (0, "")
    assert stage.asked() == ["systemctl is-active --quiet rpc"]
    stage.stub("systemctl", "exit 3")
    status, said = stage.run("47.samba-dcerpcd", "monitor", **options)
    assert status == 1
    assert said.startswith("samba-dcerpcd does not run")
