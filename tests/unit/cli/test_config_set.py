# SPDX-License-Identifier: GPL-3.0-or-later
"""`ctdbctl config set` and `unset` change a value on all nodes, and undo no other change."""

from __future__ import annotations

import json
from functools import partial

import pytest

from ctdbpy.admin.configuration.rollout import apply_plan, make_plan
from ctdbpy.client import nodes
from ctdbpy.errors import ClientError
from tests.unit.cli.conftest import Run
from tests.unit.cli.test_config import start_all, tunable
from tests.unit.daemon.conftest import Cluster


@pytest.mark.release
def test_a_value_is_stored_and_used_on_every_node(make: Cluster, run: Run) -> None:
    first, _second = daemons = make(2)
    set_ = partial(run, "config", "set", socket=first.socket, CTDB_TEST_MODE="1", CTDB_BASE=str(first.base))
    assert "'ctdbctl config import' can make one" in set_("MonitorInterval", "44").stderr
    before = start_all(daemons, "quorum: none # for now\n", log=first.base.parent / "log")
    files = [daemon.base / "cluster.yaml" for daemon in daemons]
    assert "MonitorInterval: 15 s -> 60 s (at once)" in set_("MonitorInterval", "1min", "--dry-run").stdout
    assert "add --yes" in set_("MonitorInterval", "1min").stderr
    assert "'LOUD' is not valid" in set_("log-level", "LOUD", "--yes").stderr
    assert "5 is less than 500 ms; for 5 s, write 5000" in set_("StallLimit", "5", "--yes").stderr
    assert [file.read_text() for file in files] == [before] * 2

    with first.connect() as connection:
        cluster = nodes.Cluster(connection)
        slower = make_plan(cluster, f"{before}# mine\n", files[0], skip_unreachable=False, made_from=before)
        assert set_("MonitorInterval", "1min", "--yes").returncode == 0
        with pytest.raises(ClientError, match="nothing was changed"):
            apply_plan(cluster, slower, lambda _pnn, why: [why])
    assert [file.read_text() for file in files] == [f"{before}tunables:\n  MonitorInterval: 1min\n"] * 2
    assert set_("MonitorInterval", "44", "-n", "1", "--yes").returncode == 0
    assert [tunable(daemon, "MonitorInterval") for daemon in daemons] == [60, 44]

    # This node has missed both changes.
    files[0].write_text(before)
    assert "on node 1 is another one" in set_("log-level", "INFO", "--yes").stderr
    assert "MonitorInterval: 44" in files[1].read_text()


@pytest.mark.release
def test_a_removed_value_has_its_default_on_every_node(make: Cluster, run: Run) -> None:
    first, _second = daemons = make(2)
    config = partial(run, "config", socket=first.socket, CTDB_TEST_MODE="1", CTDB_BASE=str(first.base))
    before = start_all(
        daemons, "quorum: none\ntunables:\n  MonitorInterval: 44 # slow\n", log=first.base.parent / "log"
    )
    files = [daemon.base / "cluster.yaml" for daemon in daemons]
    preview = json.loads(config("unset", "monitorinterval", "--dry-run", "--json").stdout)
    assert "every node: tunable MonitorInterval: 44 s -> 15 s (at once)" in preview.get("changes", ()), (
        preview
    )
    assert "add --yes" in config("unset", "MonitorInterval").stderr
    assert [file.read_text() for file in files] == [before] * 2

    assert json.loads(config("unset", "MonitorInterval", "--yes", "--json").stdout)["kept"] == [0, 1]
    assert [tunable(daemon, "MonitorInterval") for daemon in daemons] == [15, 15]
    assert [file.read_text() for file in files] == [
        before.replace("tunables:\n  MonitorInterval: 44 ", "")
    ] * 2
    again = config("unset", "MonitorInterval")
    assert (again.returncode, "no such value to remove" in again.stderr) == (0, True)
