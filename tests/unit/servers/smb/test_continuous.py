# SPDX-License-Identifier: GPL-3.0-or-later
"""50.samba sets up continuously available shares, and says what one lacks."""

from __future__ import annotations

import shutil

import pytest

from ctdbpy.admin.commands import shares
from ctdbpy.admin.commands.confirmation import build_question
from ctdbpy.admin.commands.handles import HandleSupport
from ctdbpy.errors import ServiceError
from ctdbpy.nas.hosts.continuous import change, check
from ctdbpy.runtime.node import Node
from tests.unit.runtime.stage import Stage

SMB_CONF = "[global]\n[Machines]\npath = /srv/machines\nposix locking = yes"


@pytest.fixture
def stage(tmp_path, monkeypatch):
    """This machine's testparm, on an smb.conf of the test. smbd does not run."""
    stage = Stage(tmp_path)
    (tmp_path / "smb.conf").write_text(SMB_CONF)
    stage.stub("testparm", f'exec {shutil.which("testparm")} "$@" {tmp_path}/smb.conf')
    stage.stub("smbd", f"echo '   CONFIGFILE: {tmp_path}/smb.conf'")
    stage.stub("net")
    stage.stub("systemctl", "exit 3")
    monkeypatch.setenv("PATH", stage.environ["PATH"])
    return stage


def run(stage, *words):
    return stage.run("50.samba", *words, CTDB_SERVICE_MANAGER="systemd")


def refusal(stage, step, share):
    """Have `continuous.check` or `change` turn it on for a share. Returns the error, "" if there is none."""
    try:
        step(Node.from_environment(stage.environ | {"CTDB_SERVICE_MANAGER": "systemd"}), share, is_on=True)
    except ServiceError as error:
        return str(error)
    return ""


def enable(stage, script):
    (stage.base / "events/legacy").mkdir(parents=True, exist_ok=True)
    (stage.base / f"events/legacy/{script}.script").touch(0o755)


@pytest.mark.parametrize("newline", ["\n", "\r\n"])
@pytest.mark.programs("testparm")
def test_smb_conf_keeps_its_text_and_gets_one_include(stage, newline):
    before = SMB_CONF.replace("\n", newline).encode()
    (stage.home / "smb.conf").write_bytes(before)
    for _ in range(2):
        assert not refusal(stage, change, "machines")
    after = (stage.home / "smb.conf").read_bytes()
    assert after.startswith(before) and after.count(b"include") == 1
    assert "posix locking = No" in (stage.state / "samba/smb.conf").read_text().partition("[Machines]")[2]


@pytest.mark.programs("testparm")
def test_a_share_and_a_global_setting_may_be_added_behind_the_include(stage):
    assert not refusal(stage, change, "machines")
    with (stage.home / "smb.conf").open("a") as file:
        file.write("workgroup = LATER\n[later]\npath = /srv/later\n")
    assert not refusal(stage, change, "later")
    shown = (stage.state / "samba/smb.conf").read_text()
    assert "workgroup = LATER" in shown and "available = No" not in shown


@pytest.mark.programs("testparm")
def test_durable_handles_can_be_turned_off_and_on_again(stage):
    node = Node.from_environment(stage.environ | {"CTDB_SERVICE_MANAGER": "systemd"})
    for is_on in (True, False, True):
        assert change(node, "machines", is_on=is_on, durable=is_on)[1]
        section = (stage.state / "samba/smb.conf").read_text().partition("[Machines]")[2]
        assert ("durable handles = No" in section) != is_on


@pytest.mark.parametrize("has_persistent", [False, True])
def test_the_question_promises_only_what_this_samba_can_do(has_persistent):
    def ask(**arguments):
        support = HandleSupport(has_persistent)
        return build_question(lambda _command: support, shares.continuous, {"share": "db", **arguments}).text

    assert ("will survive the loss of a node" in ask()) == ("smbd restarts" in ask()) == has_persistent
    assert ("loss of a node" in ask(off=True)) == has_persistent
    assert "not the loss of a node" in ask(durable=True)


def test_settings_without_effect_are_undone(stage):
    stage.stub("testparm", f"echo '{SMB_CONF}'")
    assert "overrides" in refusal(stage, change, "machines")
    assert [each.read_text() for each in stage.home.glob("*.conf")] == [SMB_CONF]


def test_the_check_is_silent_while_the_registry_cannot_be_read(stage):
    stage.stub("testparm", "exit 1")
    assert run(stage, "check") == (0, "")


@pytest.mark.parametrize("name", ["other", "global"])
@pytest.mark.programs("testparm")
def test_an_unknown_share_is_refused(stage, name):
    assert refusal(stage, change, name) == f"Samba has no share '{name}'"


@pytest.mark.parametrize(("export", "status"), [("/srv", 1), ("/srv/machines/a", 1), ("/srv/machines2", 0)])
@pytest.mark.programs("testparm")
def test_a_share_whose_files_nfs_exports_is_refused(stage, export, status):
    enable(stage, "60.nfs")
    stage.stub("exportfs", f"echo '{export} <world>'")
    (stage.base / "exports").write_text(f"{export} *(rw)\n")
    assert bool(refusal(stage, check, "machines")) == status
    assert (stage.home / "smb.conf").read_text() == SMB_CONF


def test_the_check_names_what_a_share_that_was_set_up_by_hand_lacks(stage):
    shown = (
        "persistent handles = No\nrpc start on demand helpers = No\ndurable handles = Yes\n"
        "kernel oplocks = No\nkernel share modes = No\nposix locking = Yes\n"
        "strict sync = Yes\nsync always = No\n"
        "[plain]\n[machines]\ncontinuous availability = Yes"
    )
    stage.stub("testparm", f"echo '{shown}'")
    (line,) = run(stage, "check")[1].splitlines()
    needs = "'persistent handles = yes', 'posix locking = no', 'sync always = yes', the event script 47"
    assert f"'machines' needs {needs}" in line


def test_the_check_says_that_an_older_samba_ignores_the_setting(stage):
    assert run(stage, "check") == (0, "")
    stage.stub("testparm", "echo 'Unknown parameter encountered: \"Continuous Availability\"' >&2")
    assert "need Samba 4.25" in run(stage, "check")[1]
