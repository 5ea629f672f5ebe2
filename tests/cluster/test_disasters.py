# SPDX-License-Identifier: GPL-3.0-or-later
"""A majority is lost, disks are empty, or the arbiter comes from a backup."""

from __future__ import annotations

import time

import pytest

from ctdbpy.arbiter.clusters import WRITE_S_MAX
from ctdbpy.lab import Lab, arbiter, wait_until
from ctdbpy.lab.logins import allow_logins
from ctdbpy.lab.services import Cluster

pytestmark = pytest.mark.long


class Stage:
    """A cluster without a cluster lock that has stored one record."""

    def __init__(self, lab, **options):
        self.lab = lab
        self.cluster = Cluster(lab, "ctdbpy", cluster_lock=False, tunables={"PauseTolerance": 4}, **options)
        self.cluster.configure()
        self.start(*lab.nodes)
        self.cluster.wait_healthy()
        self.cluster.tool("n0", "attach", "kept.tdb", "persistent")
        self.cluster.tool("n0", "pstore", "kept.tdb", "who", "all")

    def start(self, *hosts):
        for host in hosts:
            self.cluster.start(host)

    def ctdbctl(self, host, line):
        done = self.lab.ctdbctl(host, *line.split(), timeout_s=120)
        return " ".join((done.stdout + done.stderr).split())

    def shows(self, host, text):
        wait_until(text, lambda: text in self.ctdbctl(host, "status"), timeout_s=60, pause_s=0.5)

    def record(self, host):
        wait_until(
            "it serves",
            lambda: not self.cluster.tool(host, "nodestatus", check=False).returncode,
            timeout_s=60,
        )
        return self.cluster.tool(host, "pfetch", "kept.tdb", "who").stdout.strip()


def test_the_last_of_three_nodes_goes_on_with_upstreams_files():
    with Lab(nodes=3, clients=0) as lab:
        stage, force = Stage(lab), "cluster force-quorum --lost 1 --lost 2"
        assert "connected to nodes 1, 2" in stage.ctdbctl("n0", f"{force} --yes")
        assert "a node that remains" in stage.ctdbctl("n1", f"{force} --yes")
        assert "no node '7'" in stage.ctdbctl("n0", f"{force} --lost 7 --yes")
        stage.cluster.stop("n0")
        assert "node 1 still runs" in stage.ctdbctl("n0", f"{force} --yes")
        stage.cluster.kill("n1")
        stage.cluster.kill("n2")
        stage.start("n0")
        assert "are a quorum" in stage.ctdbctl("n0", "cluster force-quorum --lost 1 --this-node --yes")
        assert "--yes" in stage.ctdbctl("n0", force)
        pids = set()
        for _ in range(2):
            assert "starts without nodes 1, 2" in stage.ctdbctl("n0", f"{force} --yes")
            assert stage.record("n0") == "all"
            pids.add(stage.cluster.tool("n0", "getpid").stdout)
        assert len(pids) == 1


def test_two_of_four_nodes_go_on_and_keep_a_quorum(tmp_path):
    with Lab(nodes=4, clients=0) as lab:
        allow_logins(lab, tmp_path)
        stage = Stage(lab, cluster_file=True)
        lab.power_off("n0")
        lab.power_off("n2")
        for host in ("n1", "n3"):
            wait_until(
                "both are lost",
                lambda host=host: stage.ctdbctl(host, "node list").count("DISCONNECTED") == 2,
                timeout_s=60,
            )
        assert "add a node" in stage.ctdbctl("n1", "cluster force-quorum --lost 0 --lost 2 --yes")
        assert stage.record("n3") == "all"
        stage.shows("n1", "a majority of nodes 1, 3")


def test_a_reload_does_not_leave_two_nodes_without_a_quorum():
    with Lab(nodes=3, clients=0) as lab:
        stage = Stage(lab, cluster_file=True)
        stage.cluster.stop("n2")
        files = [lab.path(host, "/etc/ctdbpy/cluster.yaml") for host in ("n0", "n1")]
        text = files[0].read_text().replace('"number": 2,', '"number": 2, "deleted": true,')
        for more, answer in (("", "cannot prevent a split brain"), ("quorum: none\n", "loaded again")):
            for file in files:
                file.write_text(text + more)
            assert answer in stage.ctdbctl("n0", "node reload --yes")


def test_nodes_with_empty_disks_wait_for_the_databases_or_for_a_command():
    with Lab(nodes=3, clients=0) as lab:
        stage = Stage(lab, cluster_file=True, scripts=["00.ctdb"])

        def start_two_empty_nodes():
            for host in lab.nodes:
                stage.cluster.stop(host)
            for host in ("n0", "n1"):
                lab.shell(host, "rm -r /var/lib/ctdb/persistent /var/lib/ctdb/state")
            stage.start("n0", "n1")
            stage.shows("n1", "has served before")

        start_two_empty_nodes()
        stage.cluster.stop("n0")
        stage.start("n0")
        stage.shows("n0", "has served before")
        stage.start("n2")
        assert stage.record("n0") == "all"
        start_two_empty_nodes()
        stage.ctdbctl("n0", "db accept-stale --yes")
        stage.cluster.wait_healthy(["n0", "n1"])


def test_a_restored_arbiter_lets_no_stale_node_serve():
    with Lab(nodes=2, clients=0, servers=[arbiter.HOST]) as lab:
        stage = Stage(lab)
        stage.shows("n0", "arbiter: ready")
        (file,) = lab.path(arbiter.HOST, arbiter.STATE).glob("[!.]*")
        backup = file.read_text()

        def restore():
            lab.shell(arbiter.HOST, f"printf '{backup}' >{arbiter.STATE}/{file.name}")
            lab.power_off(arbiter.HOST)
            lab.power_on(arbiter.HOST)

        lab.power_off("n1")
        time.sleep(WRITE_S_MAX + 1)
        stage.cluster.tool("n0", "pstore", "kept.tdb", "who", "alone")
        restore()
        wait_until(
            "the serving node has corrected it",
            lambda: "members 0\n" in lab.path(arbiter.HOST, f"{arbiter.STATE}/{file.name}").read_text(),
            timeout_s=30,
        )
        lab.power_off("n0")
        restore()
        lab.power_on("n1")
        stage.start("n1")
        stage.shows("n1", "waiting for node 0")
        lab.power_on("n0")
        stage.start("n0")
        assert stage.record("n1") == "alone"
