# SPDX-License-Identifier: GPL-3.0-or-later
"""Two nodes and an arbiter, as real processes."""

from __future__ import annotations

import json
import shutil

import pytest

from ctdbpy.lab import Lab, arbiter, wait_until
from ctdbpy.lab.services import Cluster
from ctdbpy.lab.stack import booted
from tests.cluster.installed import ROOT, build, init_cluster
from tests.cluster.scene import LIMIT_S, Scene


def test_one_node_serves_with_the_vote_and_a_stale_one_waits():
    with Lab(nodes=2, clients=0, servers=[arbiter.HOST]) as lab:
        cluster = Cluster(lab, "ctdbpy", cluster_lock=False, tunables={"PauseTolerance": 2})
        cluster.configure()

        def shows(host, text):
            wait_until(
                f"{host}: {text}",
                lambda: text in scene.lab.ctdbctl(host, "status", timeout_s=LIMIT_S).stdout,
                timeout_s=LIMIT_S,
            )

        cluster.up()
        scene = Scene(cluster)
        scene.serves(*lab.nodes)
        shows("n0", "arbiter: ready")
        assert cluster.tool("n0", "listnodes").stdout.count("\n") == 2
        lab.power_off(arbiter.HOST)
        shows("n0", "does not answer")
        cluster.tool("n1", "pstore", "kept.tdb", "who", "both")
        lab.power_on(arbiter.HOST)
        shows("n0", "arbiter: ready")

        lab.power_off("n1")
        scene.wait_said(r"lmasters \[0\]", "n0")
        shows("n0", "voted for node 0")
        cluster.tool("n0", "pstore", "kept.tdb", "who", "alone")
        assert "alone" not in "".join(
            each.read_text() for each in lab.path(arbiter.HOST, arbiter.STATE).iterdir()
        )
        lab.power_off("n0")
        lab.power_on("n1")
        cluster.start("n1")
        shows("n1", "waiting for node 0")
        lab.power_on("n0")
        cluster.start("n0")
        cluster.wait_healthy()
        assert cluster.tool("n1", "pfetch", "kept.tdb", "who").stdout == "alone\n"


@pytest.mark.long
def test_the_advice_of_a_lone_survivor_works_without_the_other_node():
    with Lab(nodes=2, clients=0, servers=[arbiter.HOST]) as lab:
        cluster = Cluster(lab, "ctdbpy", cluster_lock=False, tunables={"PauseTolerance": 2})
        cluster.configure()
        cluster.up()
        scene = Scene(cluster)
        scene.serves(*lab.nodes)

        def run(command):
            done = lab.ctdbctl("n1", *command.split(), timeout_s=LIMIT_S)
            return done.returncode, done.stdout + done.stderr

        def shows(text, command="status"):
            wait_until(f"{command}: {text}", lambda: text in run(command)[1], timeout_s=LIMIT_S)

        shows("arbiter: ready")
        assert run("node drain 1 --yes")[0] == 0
        lab.power_off("n0")
        shows("ctdbctl node resume 1")
        status, text = run("node resume 1")
        assert status == 0 and "ctdbctl db accept-stale" in text, text
        assert run("db accept-stale --yes")[0] == 0
        # No event script runs here, which would end the maintenance now that commits work.
        assert run("node resume 1") == (0, "node 1 is in service\n")

        lost = ["/etc/ctdbpy/secrets/arbiter.key", "/var/lib/ctdb/state/quorum.1"]
        for path in lost:
            lab.path("n1", path).unlink()
        for path in lost:
            shows(f"'{path}' is gone")
            shows(f"'{path}' is gone", "config check")
        assert run("config restore-files") == (0, f"restored {', '.join(lost)}\n")
        lab.power_off("n1")
        lab.power_on("n1")
        cluster.start("n1")
        scene.serves("n1")

        # Without a daemon that has the key, the arbiter's copy helps.
        lab.power_off("n1")
        lab.path("n1", lost[0]).unlink()
        lab.power_on("n1")
        shows("the arbiter has it in /etc/ctdbpy-arbiter", "config check --local")
        cluster.start("n1")
        shows("the arbiter has it in /etc/ctdbpy-arbiter")
        (key,) = lab.path(arbiter.HOST, "/etc/ctdbpy-arbiter").glob("*.key")
        shutil.copy(key, lab.path("n1", lost[0]))
        scene.serves("n1")

        lab.power_off(arbiter.HOST)
        shutil.rmtree(lab.path(arbiter.HOST, arbiter.STATE))
        lab.power_on(arbiter.HOST)
        shows("ctdbctl cluster force-quorum --lost 0")
        assert run("cluster force-quorum --lost 0 --yes")[0] == 0
        shows("OK: 1 node serves", "status --check")
        cluster.tool("n1", "pstore", "kept.tdb", "who", "forced")


@pytest.mark.long
@pytest.mark.timeout(1800)
def test_a_running_cluster_gets_an_arbiter_upgrades_it_and_returns_to_its_lock(tmp_path):
    package = build(ROOT, tmp_path)
    with booted.BootedLab(booted.image("4.17" if "debian12" in package else "4.22"), nodes=3) as lab:
        n0, n1, third = lab.nodes
        init_cluster(lab, 2)

        def quorum():
            return json.loads(n1.shell("ctdbctl --json status"))["quorum"]

        def pids():
            return [node.shell("ctdb getpid") for node in (n0, n1)]

        before = pids()
        assert "arbiter" in n0.run("ctdbctl config check").stderr
        for wrong, text in ((n1.private, "use a third host"), ("10.0.0.77", "10.0.0.77")):
            assert text in n0.run(f"ctdbctl arbiter add {wrong} --yes").stderr
        assert quorum()["quorum"] == "lock"
        n0.shell(f"ctdbctl arbiter add {third.private} --yes")
        assert (quorum()["quorum"], quorum()["arbiter"]["state"]) == ("majority", "ready")
        assert 'ctdbpy_arbiter{state="ready"} 1' in n0.shell(
            "python3 -c \"import urllib.request as r; print(r.urlopen('http://127.0.0.1:9385/metrics').read().decode())\""
        )

        lab.reinstall(third)
        n0.wait_for("ctdbctl status | grep 'arbiter .* does not answer'")
        n1.wait_for(f"ssh {third.private} true")
        n1.shell(f"ctdbctl arbiter add {third.private} --yes")
        assert "nodes 0, 1" in third.shell("ctdbpy-arbiter list")
        assert pids() == before

        shutil.copy(package, n0.path("/root/new.deb"))
        lab.on_nodes("sed -i 1d /var/lib/dpkg/info/ctdbpy.md5sums")
        output = n0.shell("ctdbctl cluster upgrade new.deb --yes 2>&1", timeout_s=900)
        assert output.index("the arbiter") < output.index("draining"), output
        assert "already" in n0.shell("ctdbctl cluster upgrade new.deb --yes")

        before = pids()
        n1.shell("ctdbctl arbiter remove --yes")
        assert (quorum()["quorum"], quorum()["arbiter"]) == ("lock", None)
        assert third.shell("ctdbpy-arbiter list") == ""
        assert pids() == before
