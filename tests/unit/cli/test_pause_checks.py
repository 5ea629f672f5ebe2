# SPDX-License-Identifier: GPL-3.0-or-later
"""`config check` advises PauseTolerance where ctdbd was more patient, and `cluster init` can set it."""

from __future__ import annotations

from pathlib import Path

import pytest

from ctdbpy.admin.bootstrap.plan import cluster_file
from ctdbpy.cli.ctdbctl.cluster.questions import InitOptions, Questions
from ctdbpy.cli.ctdbctl.framework.session import Session
from ctdbpy.errors import ClientError
from tests.unit.admin.bootstrap.test_plan import TWO, host
from tests.unit.cli.conftest import Run


def write(root: Path, name: str, text: str) -> None:
    (root / name).parent.mkdir(parents=True, exist_ok=True)
    (root / name).write_text(text)


@pytest.mark.release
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


@pytest.mark.parametrize(("given", "seconds"), [(None, None), ("0", 0), ("1 min", 60)])
def test_cluster_init_sets_a_tolerance_only_by_its_option(given: str | None, seconds: int | None) -> None:
    assert tunables_of_new_cluster(given).get("PauseTolerance") == seconds


@pytest.mark.parametrize("given", ["soon", "301", "500 ms"])
def test_cluster_init_refuses_a_tolerance_that_cannot_be_used(given: str) -> None:
    with pytest.raises(ClientError, match=f"cannot use pause tolerance '{given}'"):
        tunables_of_new_cluster(given)
