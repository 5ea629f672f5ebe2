# SPDX-License-Identifier: GPL-3.0-or-later
"""`ctdbctl usage` and the status of a cluster, with real daemons and their node actions."""

from __future__ import annotations

import json
import time

import pytest

from ctdbpy.cli.ctdbctl import status
from ctdbpy.runtime.node import Node
from ctdbpy.usage import store
from ctdbpy.usage.samples import Sample
from tests.unit.cli.test_audit import ctl_of
from tests.unit.cli.test_config import start_all
from tests.unit.daemon.conftest import wait_until


@pytest.fixture
def pair(make):
    daemons = make(2)
    start_all(daemons, "quorum: none\n")
    return daemons


def node_of(daemon):
    return Node.from_environment({"CTDB_BASE": str(daemon.base), "CTDB_TEST_MODE": "1"})


def test_the_history_adds_up_the_nodes_and_names_one_that_is_lost(pair, run):
    ctl = ctl_of(run, pair[0])
    assert ctl("usage").stdout.startswith("no samples yet")
    minute = int(time.time()) // 60
    for number, daemon in enumerate(pair, 1):
        for age in (0, 100):
            sample = Sample(minute - age, 60_000, 60 * 1024 * number, 0, number, 1 << 30, 4 << 30, 0, 0)
            store.add(store.path_of(node_of(daemon)), sample)
    found = json.loads(ctl("--json", "usage").stdout)
    figures = [(each["read_bytes_per_s"], each["clients"], each["size_bytes"]) for each in found["samples"]]
    assert figures == [(3072, 3, 4 << 30)] * 2
    assert [(each["node"], each["clients"]) for each in found["nodes"]] == [(0, 1), (1, 2)]
    assert (found["step_s"], found["warnings"]) == (60, [])
    _titles, row = ctl("usage", "--hours", "1").stdout.splitlines()
    assert " ".join(row.split()[2:]) == "3.0 KiB 0.0 KiB 3 1.0 GiB 4.0 GiB"

    pair[1].end()
    wait_until(lambda: "node 1" in ctl("usage").stderr, "the warning names the lost node")
    assert [each["clients"] for each in json.loads(ctl("--json", "usage").stdout)["samples"]] == [1, 1]


@pytest.mark.parametrize("hours", ["0", "-1", "169"])
def test_a_time_that_no_node_keeps_is_refused(daemon, run, hours):
    done = run("usage", "--hours", hours, socket=daemon.socket)
    assert (done.returncode, done.stderr) == (1, f"ctdbctl: cannot look back {hours} hours: give 1 to 168\n")


def test_the_status_of_a_cluster_leads_with_its_shares_and_stays_short(pair, run, tmp_path):
    ctl = ctl_of(run, pair[0])
    sections = "".join(f"[share{number:04}]\npath = {tmp_path}\n" for number in range(2000))
    for daemon in pair:
        (node_of(daemon).state_dir("samba") / "smb.conf").write_text(f"[global]\nsmb ports = 1\n{sections}")
        script = daemon.base / "events/legacy/50.samba.script"
        script.parent.mkdir(parents=True, exist_ok=True)
        script.write_text("#!/bin/sh\n")
        script.chmod(0o755)
    text = ctl("status").stdout
    assert text.index("share0000") < text.index("and 1992 more") < text.index("SMB clients: none")
    assert text.index("SMB clients") < text.index("NODE") and "not counted" not in text
    assert len(text.splitlines()) <= 24
    assert not any(word in text for word in ("generation", "lmasters", "recovery mode"))
    assert {"generation", "lmasters", "recovery_mode"} < json.loads(ctl("--json", "status").stdout).keys()


@pytest.mark.parametrize(
    ("service", "unserved", "is_cut_off", "expected"),
    [
        ("WARNING", [], False, "public addresses: all are served"),
        ("OK", ["192.0.2.2"], False, "public addresses: 1 of 2 not served"),
        ("ERROR", [], False, "public addresses: 1 of 1 on a node with an error"),
        ("OK", [], True, "this node cannot tell which public addresses are served"),
    ],
)
def test_all_addresses_are_served_only_if_their_nodes_work(service, unserved, is_cut_off, expected):
    answer = {
        "nodes": [{"pnn": 0, "addresses": ["192.0.2.1"], "service": service}],
        "unserved_addresses": unserved,
        "verdict": {"is_cut_off": is_cut_off},
    }
    assert status._format_addresses(answer).strip().splitlines()[0] == expected
