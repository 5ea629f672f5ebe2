# SPDX-License-Identifier: GPL-3.0-or-later
"""Pacemaker and ctdbpyd on the same hosts: one side decides which nodes are fenced."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

from ctdbpy.lab import Lab, power, wait_until
from ctdbpy.lab.services import Cluster
from tests.cluster import pacemaker
from tests.cluster.pacemaker import Pacemaker
from tests.cluster.scene import Scene

pytestmark = [
    pytest.mark.long,
    pytest.mark.skipif(not pacemaker.is_installed(), reason="pacemaker is not installed"),
    pytest.mark.timeout(600),
]

LIMIT_S = 90.0
_ROOT = Path(__file__).resolve().parents[2]
_WAIT, _FENCE = (
    _ROOT / "eventscripts/helpers" / f"ctdb_{way}_pacemaker" for way in ("wait_for", "fence_with")
)
_ENVIRON = {"CTDBPY_PYTHON": sys.executable, "PYTHONPATH": str(_ROOT)}


def configuration(lab: Lab, command: Path, tunables: dict[str, int]) -> str:
    """A cluster file whose nodes are fenced by this command."""
    device = f"{{command: {command}, status: yes, timeout: 60}}"
    nodes = [
        f"  - {{number: {number}, name: {host}, address: {lab.address(host, 'private')}, fence: [{device}]}}"
        for number, host in enumerate(lab.nodes)
    ]
    logging = "  logging: {location: file:/var/log/ctdb/log.ctdb, log level: NOTICE}"
    more = ["settings:", logging, "  legacy: {realtime scheduling: no}"]
    return "\n".join(["quorum: majority", f"tunables: {tunables}", "nodes:", *nodes, *more]) + "\n"


def command(lab: Lab, program: Path, deed: str, host: str) -> subprocess.CompletedProcess[str]:
    """Run a fence command for a host, as the daemon does."""
    argv = [str(program), deed, host[1:], lab.address(host, "private")]
    return lab.run("n0", argv, timeout_s=LIMIT_S, check=False, env=_ENVIRON)


def test_one_side_decides_and_the_other_follows(timeouts) -> None:
    with Lab(nodes=3, clients=0) as lab:
        stack = Pacemaker(lab, lab.nodes)
        cluster = Cluster(lab, "ctdbpy", cluster_lock=False, environ=_ENVIRON, patient=True)
        cluster.configure()
        heard = "/var/log/heard"
        for host in lab.nodes:
            etc = lab.path(host, "/etc/ctdbpy")
            etc.mkdir(exist_ok=True)
            (etc / "cluster.yaml").write_text(configuration(lab, _WAIT, timeouts(HeartbeatLimit=15)))
            notice = lab.path(host, "/etc/ctdb/events/notification/10.stack.script")
            notice.write_text(f'#!/bin/sh\necho "$1 $CTDB_NODE $CTDB_NODE_NAME" >>{heard}\n')
            notice.chmod(0o755)
            cluster.start(host)
        cluster.wait_healthy()

        tested = lab.ctdbctl("n0", "fence", "test", "2", "--json", timeout_s=LIMIT_S)
        (device,) = json.loads(tested.stdout)["devices"]
        assert (device["state"], device["error"]) == ("on", None), tested
        checked = lab.ctdbctl("n0", "config", "check", "--local", timeout_s=LIMIT_S)
        assert "Pacemaker decides which nodes are fenced, and ctdbpyd waits for it" in checked.stderr, checked
        refused = command(lab, _FENCE, "off", "n2")
        assert refused.returncode == 1 and "it decides itself" in refused.stderr

        lab.freeze("n2")
        wait_until(
            "the others go on",
            lambda: any("is fenced: " in cluster.log(host).read_text() for host in ("n0", "n1")),
            timeout_s=LIMIT_S,
        )
        assert lab.power("n2") == "off"
        cluster.wait_healthy(["n0", "n1"])
        for host in ("n0", "n1"):
            file = lab.path(host, heard)
            wait_until(
                f"the scripts of '{host}' hear it",
                lambda file=file: "node-down 2 n2" in file.read_text(),  # type: ignore[misc]
                timeout_s=LIMIT_S,
            )
            assert "the cluster goes on without it" in lab.ctdbctl(host, "events", timeout_s=LIMIT_S).stdout

        # Now ctdbpyd decides, and Pacemaker's devices carry it out.
        stack.run("crm_attribute --type crm_config --name stonith-enabled --update false")
        checked = lab.ctdbctl("n0", "config", "check", "--local", timeout_s=LIMIT_S)
        assert checked.returncode == 1 and "which fences no nodes" in checked.stdout
        refused = command(lab, _WAIT, "off", "n1")
        assert refused.returncode == 1 and "it fences no nodes" in refused.stderr
        assert command(lab, _FENCE, "status", "n1").returncode == 0
        assert command(lab, _FENCE, "off", "n1").returncode == 0
        assert lab.power("n1") == "off"


def test_a_fence_since_the_last_heartbeat_ends_the_pause_tolerance_and_nothing_else_does() -> None:
    with Lab(nodes=3, clients=0) as lab:
        stack = Pacemaker(lab, lab.nodes)
        cluster = Cluster(lab, "ctdbpy", cluster_lock=False, environ=_ENVIRON)
        cluster.configure()
        wait_until(
            "Pacemaker has its device",
            lambda: all("power" in stack.run("stonith_admin --list n2", host=host) for host in lab.nodes),
            timeout_s=LIMIT_S,
        )
        for host in lab.nodes:
            etc = lab.path(host, "/etc/ctdbpy")
            etc.mkdir(exist_ok=True)
            (etc / "cluster.yaml").write_text(configuration(lab, _WAIT, {"PauseTolerance": 300}))
            cluster.start(host)
        cluster.wait_healthy()
        assert lab.ctdbctl("n0", "fence", "test", "2", timeout_s=LIMIT_S).returncode == 0
        scene = Scene(cluster)

        # Pacemaker sees the node as offline, but cannot fence it yet.
        hidden = os.path.dirname(power.SOCKET)
        for host in ("n0", "n1"):
            lab.run(host, ["mount", "-t", "tmpfs", "none", hidden], timeout_s=LIMIT_S)
        lab.freeze("n2")
        wait_until("it is offline", lambda: "n2" not in stack.online(), timeout_s=LIMIT_S, pause_s=0.5)
        assert command(lab, _WAIT, "status", "n2").returncode == 0
        assert "is silent" not in scene.log("n0") + scene.log("n1")

        for host in ("n0", "n1"):
            lab.run(host, ["umount", hidden], timeout_s=LIMIT_S)
        stack.run("stonith_admin --fence n2")
        scene.wait_said("is silent: .* its fence device has told node .* that it is off", "n0")
        scene.wait_said("(?s)is fenced: .*recovery done", "n0", "n1")
        scene.serves("n0", "n1")
        assert command(lab, _WAIT, "status", "n2").returncode == 2

        # That fence says nothing about the node's next boot.
        scene.put_right("n2")
        scene.serves(*lab.nodes)
        lab.freeze("n2")
        lab.shell("n0", "sleep 2")  # Its heartbeats are late by now; no log line says so.
        assert command(lab, _WAIT, "status", "n2").returncode == 0
        lab.thaw("n2")
        scene.serves(*lab.nodes)
