# SPDX-License-Identifier: GPL-3.0-or-later
"""A cluster shrinks to one node and grows again, removed nodes return, and hosts get other numbers."""

from __future__ import annotations

import json

import pytest

from ctdbpy.lab import Lab, arbiter, wait_until
from ctdbpy.lab.logins import allow_logins
from ctdbpy.lab.services import Cluster
from tests.cluster.deployments import install

pytestmark = pytest.mark.release

LIMIT_S = 60.0
ADDRESS = "10.78.0.200"


class Stage:
    """A cluster with one public address and one persistent record."""

    def __init__(self, lab, **options):
        self.lab = lab
        self.cluster = Cluster(lab, "ctdbpy", public_addresses=[f"{ADDRESS}/24"], patient=True, **options)
        self.cluster.configure()
        self.cluster.up()
        self.cluster.tool("n0", "attach", "kept.tdb", "persistent")
        self.cluster.tool("n0", "pstore", "kept.tdb", "who", "all")

    def ctdbctl(self, host, line, code=0):
        done = self.lab.ctdbctl(host, *line.split(), timeout_s=180)
        said = " ".join((done.stdout + done.stderr).split())
        assert code in (None, done.returncode), said
        return said

    def shows(self, host, text):
        def is_shown():
            return text in self.ctdbctl(host, "status", None)

        try:
            wait_until(f"{host} shows {text!r}", is_shown, timeout_s=LIMIT_S, pause_s=0.5)
        finally:
            print(self.ctdbctl(host, "status", None))

    def serves(self, host, value="all"):
        """Wait until the node has this value of the record, and commits."""
        line = "ctdb -T 5 nodestatus && ctdb -T 5 pstore kept.tdb probe $$"
        self.lab.wait_for(
            host, f"{line} && ctdb -T 5 pfetch kept.tdb who | grep -x {value}", timeout_s=LIMIT_S
        )

    def quorum(self, host):
        return json.loads(self.lab.ctdbctl(host, "--json", "status", timeout_s=LIMIT_S).stdout)["quorum"]

    def list_nodes(self, hosts, *lines):
        """Write upstream's nodes file. A host's name stands for its address."""
        text = "".join(f"{each[:-2]}{self.lab.address(each[-2:], 'private')}\n" for each in lines)
        for host in hosts:
            self.lab.path(host, "/etc/ctdb/nodes").write_text(text)

    def stop(self, *hosts):
        for host in hosts:
            self.cluster.stop(host)

    def start(self, *hosts):
        for host in hosts:
            self.cluster.start(host)


def test_with_upstreams_files_the_last_node_serves_when_the_others_have_shut_down():
    with Lab(nodes=3, clients=0) as lab:
        stage = Stage(lab)
        stage.stop("n2", "n1")
        stage.serves("n0")
        stage.cluster.tool("n0", "pstore", "kept.tdb", "who", "alone")

        # The two would be a majority, and lack that commit.
        stage.stop("n0")
        stage.start("n1", "n2")
        stage.shows("n2", "waiting for node 0")
        stage.start("n0")
        stage.serves("n2", "alone")
        wait_until("it is a majority", lambda: stage.quorum("n2")["quorum"] == "majority", timeout_s=LIMIT_S)

        stage.stop("n2", "n1")
        stage.list_nodes(lab.nodes, "n0", "#n1", "#n2")
        stage.cluster.tool("n0", "reloadnodes")
        stage.stop("n0")
        stage.start("n0")
        stage.serves("n0", "alone")
        stage.shows("n0", "OK: 1 node serves")
        assert "this host was node 1" in stage.cluster.start_second("n1").stderr


def test_a_deleted_majority_is_named_is_forced_without_ssh_and_is_told_when_it_returns():
    with Lab(nodes=3, clients=0) as lab:
        stage = Stage(lab, secure=True)
        install(lab, "n0")
        assert "lack no majority" in stage.ctdbctl("n0", "cluster force-quorum --yes", 1)
        for host in ("n1", "n2"):
            stage.cluster.kill(host)
        lab.wait_for("n0", "ctdb status | grep -c DISCONNECTED | grep 2")
        stage.list_nodes(["n0"], "n0", "#n1", "#n2")
        assert "No node serves" in stage.cluster.tool("n0", "reloadnodes").stderr
        stage.shows("n0", "still counts the deleted nodes 1, 2")
        probe = stage.cluster.tool("n0", "nodestatus", check=False)
        assert "UNHEALTHY" in probe.stdout and "'ctdbctl cluster force-quorum'" in probe.stderr
        pid = stage.cluster.pid("n0")
        stage.ctdbctl("n0", "cluster force-quorum --yes")
        stage.serves("n0")
        assert stage.cluster.pid("n0") == pid

        stage.stop("n0")
        stage.start("n0")
        stage.serves("n0")
        stage.start("n1", "n2")
        for host in ("n1", "n2"):
            stage.shows(host, f"ERROR: node {host[1]} was removed from the cluster")
            assert "was removed from the cluster" in stage.cluster.log_end(host)
        stage.stop("n0", "n1", "n2")
        stage.start("n1", "n2")
        for host in ("n1", "n2"):
            stage.shows(host, "was removed from the cluster")
            assert not stage.cluster.hosted(host)

        stage.list_nodes(["n0"], *lab.nodes)
        stage.start("n0")
        stage.shows("n1", "OK: 3 nodes serve")


SET_UPS = {
    "majority": (4, {"cluster_lock": False}, ""),
    "arbiter": (2, {"cluster_lock": False}, ""),
    "lock": (2, {}, ""),
    "sites": (4, {"cluster_lock": False, "remote": ["n1"]}, "--site branch"),
}


@pytest.mark.long
@pytest.mark.timeout(600)
@pytest.mark.parametrize("name", SET_UPS)
def test_a_cluster_loses_a_node_shrinks_to_one_and_grows_again(name, tmp_path):
    size, options, site = SET_UPS[name]
    with Lab(nodes=size, clients=0, servers=[arbiter.HOST] if name == "arbiter" else []) as lab:
        allow_logins(lab, tmp_path)
        stage = Stage(lab, cluster_file=True, secure=True, **options)
        if name == "arbiter":
            stage.shows("n0", "arbiter: ready")
        *running, lost = lab.nodes[1:]
        stage.cluster.kill(lost)
        stage.serves("n0")
        if name == "majority":
            assert "'ctdbctl node remove 3'" in stage.ctdbctl(
                "n0", "node remove 1 --yes --skip-unreachable", 1
            )
        for host in (lost, *reversed(running)):
            stage.ctdbctl("n0", f"node remove {host[1]} --yes")
            stage.serves("n0")
        stage.shows("n0", "OK: 1 node serves")

        stage.start(*lab.nodes[1:])
        for host in lab.nodes[1:]:
            stage.shows(host, f"ERROR: node {host[1]} was removed from the cluster")
            assert not stage.cluster.hosted(host)
        stage.cluster.tool("n0", "pstore", "kept.tdb", "who", "alone")

        stage.ctdbctl("n0", f"node add {lab.address('n1', 'private')} --yes {site}")
        stage.serves("n1", "alone")
        stage.shows("n1", "2 nodes serve")
        if name == "arbiter":
            stage.shows("n0", "arbiter: ready")
        stage.ctdbctl("n0", f"node remove {size} --yes")
        stage.serves("n0", "alone")
        stage.shows("n0", "OK: 1 node serves")


@pytest.mark.long
def test_a_promoted_site_removes_the_lost_main_site():
    with Lab(nodes=3, clients=0) as lab:
        stage = Stage(lab, secure=True, remote=["n2"])
        stage.ctdbctl("n2", "node remove 1 --yes")
        assert "last node of the main site" in stage.ctdbctl("n2", "node remove 0 --yes", 1)
        stage.cluster.kill("n0")
        lab.wait_for("n2", "ctdb status | grep DISCONNECTED")
        stage.ctdbctl("n2", "cluster promote branch --yes")
        stage.serves("n2")
        stage.ctdbctl("n2", "node remove 0 --yes")
        stage.shows("n2", "OK: 1 node serves")
        stage.start("n0")
        stage.shows("n0", "ERROR: node 0 was removed from the cluster")


@pytest.mark.long
def test_renumbered_hosts_keep_their_databases_and_wait_for_the_one_that_served_last():
    with Lab(nodes=4, clients=0) as lab:
        stage = Stage(lab, members=3)
        stage.stop("n0", "n1")
        stage.serves("n2")
        stage.cluster.tool("n2", "pstore", "kept.tdb", "who", "alone")
        stage.stop("n2")
        stage.list_nodes(lab.nodes, "n3", "n0", "n1", "n2")
        stage.start("n3", "n0", "n1")
        stage.shows("n0", "waiting for node 3")
        stage.start("n2")
        stage.serves("n3", "alone")
        stage.shows("n0", "OK: 4 nodes serve")
        assert "was node 0, and is node 1 now" in lab.shell("n0", "cat /var/log/ctdb/log.ctdb")
        assert not lab.shell("n0", "find /var/lib/ctdb/persistent /var/lib/ctdb/state -name '*.0'")
