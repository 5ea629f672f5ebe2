# SPDX-License-Identifier: GPL-3.0-or-later
"""Pacemaker's resource agent `ocf:heartbeat:CTDB` runs our daemon as it runs Samba's.

The agent is started as Pacemaker starts it: with an action, and its parameters in the environment.
"""

from __future__ import annotations

import os
import re
import subprocess
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest

from ctdbpy.cli.compat.ctdb.stranded import STRANDED_AFTER_S
from ctdbpy.lab import Lab, wait_until
from tests.cluster.deployments import LIMIT_S, install

AGENT = "/usr/lib/ocf/resource.d/heartbeat/CTDB"

pytestmark = [
    pytest.mark.skipif(not os.path.exists(AGENT), reason="resource-agents is not installed"),
]

OK, FAILED, NOT_RUNNING = 0, 1, 7
PARAMETERS = {
    "OCF_ROOT": "/usr/lib/ocf",
    "OCF_RESOURCE_INSTANCE": "ctdb:0",
    "OCF_RESOURCE_TYPE": "CTDB",
    "OCF_RESOURCE_PROVIDER": "heartbeat",
    "OCF_RESKEY_ctdb_recovery_lock": "/cluster/lock",
    "OCF_RESKEY_CRM_meta_timeout": "90000",
}


def agent(lab: Lab, host: str, action: str, **parameters: str) -> subprocess.CompletedProcess[str]:
    """Run an action of the agent on a host."""
    return lab.run(host, [AGENT, action], timeout_s=LIMIT_S, check=False, env={**PARAMETERS, **parameters})


@pytest.fixture
def lab(request: pytest.FixtureRequest) -> Iterator[Lab]:
    with Lab(nodes=getattr(request, "param", 2), clients=0) as lab:
        prepare(lab, "ctdbpy")
        yield lab


def prepare(lab: Lab, flavour: str) -> None:
    nodes = "".join(f"{lab.address(host, 'private')}\n" for host in lab.nodes)
    for host in lab.nodes:
        if flavour == "ctdbpy":
            install(lab, host)
        lab.path(host, "/etc/ctdb/nodes").write_text(nodes)


def on_all(lab: Lab, action: str) -> list[int]:
    """Run an action on all hosts at the same time, as Pacemaker does. Returns the agent's exit codes."""
    with ThreadPoolExecutor() as pool:
        done = list(pool.map(lambda host: agent(lab, host, action), lab.nodes))
    for host, each in zip(lab.nodes, done, strict=True):
        log = lab.path(host, "/var/log/ctdb/log.ctdb")
        print(host, action, each, log.read_text()[-2000:] if log.exists() else "")
    return [each.returncode for each in done]


def processes(lab: Lab, host: str) -> list[str]:
    """All programs on a host but its first process and the one that lists them."""
    said = lab.run(host, ["ps", "-eo", "pid=,args="], timeout_s=LIMIT_S).stdout.splitlines()
    return [line for line in said if line.split()[0] != "1" and "ps -eo" not in line]


@pytest.mark.release
def test_the_agent_starts_watches_and_stops_the_daemon(lab: Lab) -> None:
    assert on_all(lab, "validate-all") == [OK, OK]
    assert on_all(lab, "monitor") == [NOT_RUNNING, NOT_RUNNING]
    assert on_all(lab, "start") == [OK, OK]
    assert on_all(lab, "monitor") == [OK, OK]
    assert on_all(lab, "start") == [OK, OK]
    seen = lab.run("n0", ["ctdb", "-X", "status"], timeout_s=LIMIT_S).stdout
    assert seen.count("|0|0|0|0|0|0|") == 2, seen

    # A drained node would fail each monitor, also after a restart.
    refused = lab.ctdbctl("n0", "node", "drain", "1", "--yes", timeout_s=LIMIT_S)
    assert refused.returncode == 1 and "standby" in refused.stderr, refused
    assert on_all(lab, "monitor") == [OK, OK]
    assert "standby" in lab.ctdbctl("n0", "node", "stop", "1", "--yes", timeout_s=LIMIT_S).stderr
    restart(lab, "n1")
    assert on_all(lab, "monitor") == [OK, OK]

    # After a crash, the agent says that the daemon does not run. So Pacemaker starts it again.
    pid = lab.path("n1", "/run/ctdb/ctdbd.pid").read_text().strip()
    lab.run("n1", ["kill", "-KILL", pid], timeout_s=LIMIT_S)
    assert agent(lab, "n1", "monitor").returncode == NOT_RUNNING
    assert agent(lab, "n1", "start").returncode == OK

    assert on_all(lab, "stop") == [OK, OK]
    assert [processes(lab, host) for host in lab.nodes] == [[], []]
    assert on_all(lab, "monitor") == [NOT_RUNNING, NOT_RUNNING]
    assert on_all(lab, "stop") == [OK, OK]


def quorums(lab: Lab) -> set[str]:
    """The quorums that the nodes have agreed on. The agent's log level hides the lines that say so."""
    files = (lab.path(host, f"/var/lib/ctdb/state/quorum.{host[1:]}") for host in lab.nodes)
    return {
        found
        for file in files
        for found in re.findall("majority|lock|none", file.read_text().splitlines()[-1])
    }


def restart(lab: Lab, host: str) -> None:
    assert [agent(lab, host, action).returncode for action in ("stop", "start")] == [OK, OK]


def commits(lab: Lab, host: str, text: str) -> None:
    """Check that a node serves."""
    for words in (["attach", "kept.tdb", "persistent"], ["pstore", "kept.tdb", "key", text]):
        lab.run(host, ["ctdb", *words], timeout_s=LIMIT_S)
    assert lab.run(host, ["ctdb", "pfetch", "kept.tdb", "key"], timeout_s=LIMIT_S).stdout == f"{text}\n"


@pytest.mark.long
@pytest.mark.parametrize("lab", [3], indirect=True)
def test_nodes_change_from_a_majority_to_the_lock_one_by_one_and_the_last_one_serves(lab: Lab) -> None:
    # An earlier release has a majority under the agent.
    for host in lab.nodes:
        lab.path(host, "/etc/ctdb/ctdbpy.conf").write_text("[cluster]\nquorum = majority\n")
    assert on_all(lab, "start") == [OK] * 3
    for host in lab.nodes:
        assert quorums(lab) == {"majority"}
        lab.path(host, "/etc/ctdb/ctdbpy.conf").unlink()
        restart(lab, host)
        for each in lab.nodes:
            commits(lab, each, f"{host} {each}")
        assert on_all(lab, "monitor") == [OK] * 3
    wait_until(
        "all nodes go by the lock",
        lambda: quorums(lab) == {"lock"},
        timeout_s=LIMIT_S,
    )
    leader = "n" + lab.run("n0", ["ctdb", "leader"], timeout_s=LIMIT_S).stdout.strip()
    last, other = (host for host in lab.nodes if host != leader)
    for host in (other, leader):
        assert agent(lab, host, "stop").returncode == OK
    commits(lab, last, "alone")
    assert agent(lab, last, "monitor").returncode == OK
    restart(lab, last)
    commits(lab, last, "alone again")


@pytest.mark.long
@pytest.mark.parametrize("lab", [3], indirect=True)
def test_our_settings_outlast_the_agent_and_a_node_without_a_quorum_fails_its_monitor(lab: Lab) -> None:
    assert on_all(lab, "start") == [OK] * 3
    assert quorums(lab) == {"lock"}
    for name, value in (("quorum", "majority"), ("MonitorInterval", "1 min")):
        done = lab.ctdbctl("n0", "config", "set", name, value, "--yes", timeout_s=90.0)
        assert done.returncode == 0 and "stored on node 0, 1, 2" in done.stdout, done
    getvar = ["ctdb", "getvar", "MonitorInterval"]
    assert lab.run("n2", getvar, timeout_s=LIMIT_S).stdout.split()[-1] == "60"
    refused = lab.ctdbctl("n0", "config", "set", "fence-command", "/bin/true", "--yes", timeout_s=90.0)
    assert refused.returncode == 1 and "without TLS" in refused.stderr, refused
    assert "fence" not in lab.path("n0", "/etc/ctdb/ctdbpy.conf").read_text()
    own = lab.ctdbctl(
        "n0", "config", "set", "fence-command", "/bin/true", "--node", "0", "--dry-run", timeout_s=90.0
    )
    assert own.returncode == 0 and "/bin/true (after a restart)" in own.stdout, own
    for host in lab.nodes:
        restart(lab, host)
    assert lab.run("n2", getvar, timeout_s=LIMIT_S).stdout.split()[-1] == "60"
    wait_until(
        "all nodes go by a majority",
        lambda: quorums(lab) == {"majority"},
        timeout_s=LIMIT_S,
    )
    checked = lab.ctdbctl("n0", "config", "check", timeout_s=90.0)
    assert checked.returncode == 0, checked

    for host in ("n2", "n1"):
        assert agent(lab, host, "stop").returncode == OK
    # The agent's `ctdb status` waits this long for a leader.
    brief = {"OCF_RESKEY_ctdb_timeout": "2"}
    assert agent(lab, "n0", "monitor", **brief).returncode == OK, "the others may return in a moment"
    wait_until(
        "the monitor fails",
        lambda: agent(lab, "n0", "monitor", **brief).returncode == FAILED,
        timeout_s=STRANDED_AFTER_S + 30,
        pause_s=2,
    )
    assert agent(lab, "n1", "start").returncode == OK
    commits(lab, "n0", "back")
    assert agent(lab, "n0", "monitor").returncode == OK


@pytest.mark.long
@pytest.mark.parametrize("flavour", ["debian", "ctdbpy"])
def test_the_steps_of_pacemaker_with_both_daemons(flavour: str) -> None:
    """Source: docs/reference/deployers.md."""
    with Lab(nodes=3, clients=0) as lab:
        prepare(lab, flavour)
        assert on_all(lab, "start") == [OK] * 3
        assert on_all(lab, "monitor") == [OK] * 3
        commits(lab, "n0", "started")

        lab.shell("n2", "kill -KILL $(cat /run/ctdb/ctdbd.pid)")
        wait_for_monitor(lab, "n2", NOT_RUNNING)
        restart(lab, "n2")
        commits(lab, "n2", "after a crash")

        lab.shell("n2", "ctdb stop")
        assert agent(lab, "n2", "monitor").returncode == FAILED
        restart(lab, "n2")
        assert agent(lab, "n2", "monitor").returncode == OK
        commits(lab, "n2", "after a stop")

        leader = "n" + lab.shell("n0", "ctdb leader").strip()
        alone, other = (host for host in lab.nodes if host != leader)
        for host in (leader, other):
            lab.silence(alone, host)
            lab.silence(host, alone)
        if flavour == "ctdbpy":
            wait_for_monitor(lab, alone, FAILED)
        else:
            until_s = time.monotonic() + 2 * STRANDED_AFTER_S
            while time.monotonic() < until_s:
                assert agent(lab, alone, "monitor").returncode == OK
        assert agent(lab, leader, "monitor").returncode == OK
        for host in lab.nodes:
            lab.unsilence(host)
        wait_for_monitor(lab, alone, OK)
        lab.wait_for(alone, "ctdb nodestatus all")
        commits(lab, alone, "back")

        for host in (other, leader):
            assert agent(lab, host, "stop").returncode == OK
        commits(lab, alone, "alone")
        assert agent(lab, alone, "monitor").returncode == OK


def wait_for_monitor(lab: Lab, host: str, code: int) -> None:
    wait_until(
        f"the monitor of {host} exits with {code}",
        lambda: agent(lab, host, "monitor").returncode == code,
        timeout_s=LIMIT_S,
        pause_s=1,
    )
