# SPDX-License-Identifier: GPL-3.0-or-later
"""`config check` and `cluster init` advise PauseTolerance where short pauses are likely or costly."""

from __future__ import annotations

from pathlib import Path

import pytest

from ctdbpy.admin.bootstrap.plan import cluster_file
from ctdbpy.admin.checks.pause_tolerance import pause_causes
from ctdbpy.cli.ctdbctl.cluster import questions
from ctdbpy.cli.ctdbctl.cluster.questions import InitOptions, Questions
from ctdbpy.cli.ctdbctl.framework.session import Session
from ctdbpy.errors import ClientError
from tests.unit.admin.bootstrap.test_plan import TWO, host
from tests.unit.cli.conftest import Run


def write(root: Path, name: str, text: str) -> None:
    (root / name).parent.mkdir(parents=True, exist_ok=True)
    (root / name).write_text(text)


def test_virtual_machines_and_bonds_below_other_interfaces_are_found(tmp_path: Path) -> None:
    write(tmp_path, "proc/cpuinfo", "flags\t\t: fpu vmx\n")
    write(tmp_path, "sys/class/net/eth0/uevent", "INTERFACE=eth0\n")
    write(tmp_path, "sys/class/net/bond0/uevent", "DEVTYPE=bond\nINTERFACE=bond0\n")
    write(tmp_path, "sys/class/net/vlan7/uevent", "DEVTYPE=vlan\n")
    (tmp_path / "sys/class/net/vlan7/lower_bond0").symlink_to("../bond0")
    assert pause_causes("eth0", tmp_path) == []
    assert "'vlan7' uses a bond" in pause_causes("vlan7", tmp_path)[0]
    write(tmp_path, "proc/cpuinfo", "flags\t\t: fpu hypervisor lahf_lm\n")
    assert "virtual machine" in pause_causes("", tmp_path)[0]


def test_keepalives_of_ctdbd_are_warned_of_and_imported(run: Run, tmp_path: Path) -> None:
    write(tmp_path, "nodes", "127.0.0.1\n192.0.2.2\n")
    write(tmp_path, "ctdb.tunables", "KeepaliveLimit=20\n")
    where = {"CTDB_BASE": str(tmp_path), "CTDB_TEST_MODE": "1"}
    said = run("config", "check", "--local", **where).stdout
    assert "ask for 100 s, but heartbeats decide; add 'PauseTolerance=100' to" in said
    imported = run("config", "import", **where)
    assert "  PauseTolerance: 100\n" in imported.stdout and imported.returncode == 0
    assert "carried over as 'PauseTolerance: 100'" in imported.stderr
    for text in ("", "KeepaliveLimit=20\nHeartbeatLimit=30\n"):
        write(tmp_path, "ctdb.tunables", text)
        assert "PauseTolerance" not in run("config", "import", **where).stdout


def tunables_of_new_cluster(given: str | None) -> dict[str, int]:
    session = Session(assume_yes=True)
    reports = [host(1), host(2)]
    answers = Questions(session, reports[0], InitOptions(pause_tolerance=given)).answers(TWO, reports)
    return dict(cluster_file(TWO, reports, answers).tunables)


@pytest.mark.parametrize(
    ("causes", "given", "seconds"),
    [([], None, None), (["a bond"], None, 10), (["a bond"], "0", 0), ([], "1 min", 60)],
)
def test_cluster_init_proposes_a_tolerance_and_takes_the_option(
    monkeypatch: pytest.MonkeyPatch, causes: list[str], given: str | None, seconds: int | None
) -> None:
    monkeypatch.setattr(questions, "pause_causes", lambda _interface: causes)
    assert tunables_of_new_cluster(given).get("PauseTolerance") == seconds


@pytest.mark.parametrize("given", ["soon", "301", "500 ms"])
def test_cluster_init_refuses_a_tolerance_that_cannot_be_used(given: str) -> None:
    with pytest.raises(ClientError, match=f"cannot use pause tolerance '{given}'"):
        tunables_of_new_cluster(given)
