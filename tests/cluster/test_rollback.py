# SPDX-License-Identifier: GPL-3.0-or-later
"""A change that ends the service is rolled back, even without the command and without links between nodes."""

from __future__ import annotations

import json
import subprocess
import sys
from collections.abc import Iterator

import pytest

from ctdbpy.admin.commands import configuration
from ctdbpy.client import nodes
from ctdbpy.client.connection import Connection
from ctdbpy.lab import Lab, wait_until
from ctdbpy.lab.services import Cluster
from ctdbpy.wire.controls import Control

pytestmark = pytest.mark.long

LIMIT_S = 180.0
FILE = "/etc/ctdbpy/cluster.yaml"
PUBLIC = "10.78.0.200"
CTDBCTL = [sys.executable, "-P", "-m", "ctdbpy.cli"]
GOOD = f"""\
cluster lock: /cluster/.ctdb/lock
settings: {{logging: {{location: 'file:/var/log/ctdb/log.ctdb'}}}}
tunables: {{HeartbeatLimit: 50, StallLimit: 30s, PauseTolerance: 0}}
addresses: [{{address: {PUBLIC}/24, interfaces: [pub0]}}]
nodes:
- {{number: 0, address: 10.77.0.1}}
- {{number: 1, address: 10.77.0.2}}
"""
#: Every host has this interface, but without a link.
BAD = GOOD.replace("pub0", "spare0").replace("30s", "31s")


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    with Lab(nodes=2, clients=0) as lab:
        cluster = Cluster(lab, "ctdbpy", priority=True)
        cluster.configure()
        for host in lab.nodes:
            lab.shell(host, "mkdir -p /etc/ctdbpy; ip link add spare0 type veth peer name spare1")
            lab.path(host, FILE).write_text(GOOD)
            cluster.start(host)
        cluster.wait_healthy()
        wait_as_before(cluster)
        yield cluster


def connect(lab: Lab, host: str) -> Connection:
    return Connection(lab.path(host, "/run/ctdb/ctdbd.socket"))


def stall_limit(lab: Lab, host: str) -> int:
    with connect(lab, host) as connection:
        return int(connection.ask(Control.GET_TUNABLE, "StallLimit"))


def is_served(lab: Lab) -> bool:
    return any(PUBLIC in lab.shell(host, "ip -br address show pub0") for host in lab.nodes)


def wait_as_before(cluster: Cluster) -> None:
    lab = cluster.lab

    def is_back() -> bool:
        found = {(lab.path(host, FILE).read_text(), stall_limit(lab, host)) for host in lab.nodes}
        return found == {(GOOD, 30_000)} and is_served(lab)

    wait_until("all nodes run and serve as before", is_back, timeout_s=LIMIT_S)
    cluster.wait_healthy()


def apply(lab: Lab, *options: str) -> subprocess.CompletedProcess[str]:
    argv = [*CTDBCTL, "--json", "config", "apply", "--yes", *options]
    return lab.run("n0", argv, timeout_s=LIMIT_S, check=False)


@pytest.mark.release
def test_a_change_that_ends_the_service_is_rolled_back(cluster: Cluster) -> None:
    lab = cluster.lab
    lab.path("n0", FILE).write_text(f"{BAD}- {{number: 2, address: 10.77.0.3}}\n")
    done = apply(lab, "--rollback-after", "5")
    assert done.returncode == 1
    assert "until node 2 runs, the cluster stops if any of node 0, 1 fails" in done.stderr
    answer = json.loads(done.stdout)
    assert f"{PUBLIC} is served by no node: interface spare0" in answer["rolled_back"]
    assert len(answer["failed"]) == 1 and "the change was rolled back" in done.stderr
    assert is_served(lab)
    wait_as_before(cluster)
    assert "spare0" in lab.path("n0", f"{FILE}.rejected").read_text()
    with connect(lab, "n1") as connection:
        assert len(connection.ask(Control.GET_NODEMAP).nodes) == 2


@pytest.mark.release
def test_a_file_that_the_nodes_share_is_changed_and_rolled_back(cluster: Cluster) -> None:
    lab, shared = cluster.lab, "/cluster/conf/cluster.yaml"
    lab.shell("n0", f"mkdir /cluster/conf; cp {FILE} {shared}")
    for host in lab.nodes:
        lab.shell(host, f"ln -sf {shared} {FILE}")
    try:
        lab.path("n0", "/tmp/new.yaml").write_text(GOOD.replace("30s", "32s"))
        done = apply(lab, "/tmp/new.yaml")
        assert done.returncode == 0, done
        assert [stall_limit(lab, host) for host in lab.nodes] == [32_000, 32_000]
        assert lab.shell("n1", f"cat {shared}.old").strip() == GOOD.strip()
        lab.path("n0", "/tmp/bad.yaml").write_text(f"{BAD}- {{number: 2, address: 10.77.0.3}}\n")
        answer = json.loads(apply(lab, "--rollback-after", "5", "/tmp/bad.yaml").stdout)
        assert answer["rolled_back"] and len(answer["failed"]) == 1, answer
        assert "32s" in lab.shell("n1", f"cat {shared}") and is_served(lab)
        for host in lab.nodes:
            with connect(lab, host) as connection:
                assert len(connection.ask(Control.GET_NODEMAP).nodes) == 2
        assert ".before-" not in lab.shell("n1", "ls /cluster/conf")
    finally:
        for host in lab.nodes:
            lab.shell(host, f"cp --remove-destination {shared} {FILE}")
        lab.path("n0", "/tmp/good.yaml").write_text(GOOD)
        apply(lab, "/tmp/good.yaml")
    wait_as_before(cluster)


def test_nodes_roll_back_without_the_command_and_without_each_other(cluster: Cluster) -> None:
    lab = cluster.lab
    lab.path("n0", "/tmp/bad.yaml").write_text(BAD)
    argv = [*CTDBCTL, "config", "apply", "--yes", "--rollback-after", "10", "/tmp/bad.yaml"]
    command = lab.spawn("n0", argv, lab.path("n0", "/tmp/apply.log"))
    wait_until("the service has ended", lambda: not is_served(lab), timeout_s=LIMIT_S)
    command.kill()
    lab.cut("n1", "private")
    for host in lab.nodes:
        wait_until(
            f"'{host}' has rolled back",
            lambda host=host: "rolled back: it was not confirmed in time" in cluster.log(host).read_text(),
            timeout_s=LIMIT_S,
        )
    lab.mend("n1")
    wait_as_before(cluster)


def test_the_command_of_the_api_refuses_rolls_back_and_confirms(cluster: Cluster) -> None:
    lab = cluster.lab
    with connect(lab, "n0") as connection:
        asked = nodes.Cluster(connection)
        own = GOOD.replace(PUBLIC, lab.address("n1", "public"))
        (finding,) = [each for each in configuration.check(asked, text=own).findings if each.level == "error"]
        assert finding.text.startswith("node 1: ") and "is an address of this host itself" in finding.text
        done = configuration.apply(asked, text=BAD, rollback_after_s=2)
        assert (done.kept, "spare0" in done.rolled_back, len(done.failed)) == ((), True, 1)
        wait_as_before(cluster)
        done = configuration.apply(asked, text=f"{GOOD}services: {{all: {{CTDB_OPTION: x}}}}\n")
        assert (done.kept, done.rolled_back, done.failed) == ((0, 1), "", ())
        assert not configuration.apply(asked, text=GOOD, rollback_after_s=0).failed


def test_a_daemon_that_dies_during_a_trial_starts_with_the_previous_file(cluster: Cluster) -> None:
    lab = cluster.lab
    lab.path("n0", "/tmp/bad.yaml").write_text(BAD)
    argv = [*CTDBCTL, "config", "apply", "--yes", "--rollback-after", "10", "/tmp/bad.yaml"]
    lab.spawn("n0", argv, lab.path("n0", "/tmp/apply.log"))
    wait_until("the service has ended", lambda: not is_served(lab), timeout_s=LIMIT_S)
    cluster.kill("n0")
    cluster.start("n0")
    cluster.wait_healthy()
    wait_as_before(cluster)
    assert "the daemon ended before it was confirmed" in cluster.log("n0").read_text()


def test_a_daemon_does_not_start_with_its_hosts_own_address_as_a_public_one(cluster: Cluster) -> None:
    lab = cluster.lab
    own = lab.address("n1", "public")
    cluster.stop("n1")
    lab.path("n1", FILE).write_text(GOOD.replace(PUBLIC, own))
    refused = cluster.start_second("n1")
    assert refused.returncode == 1 and f"'{own}' is an address of this host itself" in refused.stderr
    assert f"{own}/" in lab.shell("n1", "ip -br address show pub0")
    # What an earlier daemon may have left is still removed.
    lab.path("n1", FILE).write_text(GOOD)
    lab.shell("n1", f"ip address add {PUBLIC}/24 dev spare0")
    cluster.start("n1")
    lab.wait_for("n1", f"! ip address show spare0 | grep -q {PUBLIC}", timeout_s=LIMIT_S)
    wait_as_before(cluster)


def test_the_repetition_of_a_killed_command_is_not_rolled_back():
    with Lab(nodes=2, clients=0) as lab:
        cluster = Cluster(lab, "ctdbpy", cluster_file=True, secure=True, patient=True)
        cluster.configure()
        cluster.up()
        has_address = "grep -q 10.78.0.201 /etc/ctdbpy/cluster.yaml"
        command = lab.spawn("n0", ["ctdbctl", "ip", "add", "10.78.0.201"], lab.path("n0", "/tmp/killed"))
        lab.shell("n0", f"until {has_address}; do sleep 0.05; done")
        command.kill()

        lab.shell("n0", "ctdbctl ip add 10.78.0.201")
        assert "it was not confirmed in time" in cluster.log("n0").read_text()
        lab.shell("n0", f"{has_address}; ctdbctl status --check")
