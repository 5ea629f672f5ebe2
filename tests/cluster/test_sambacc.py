# SPDX-License-Identifier: GPL-3.0-or-later
"""sambacc starts, probes and scales a cluster as under cephadm and Kubernetes, with ctdbd and with ctdbpyd.

The orchestrators do not run. The tests give the commands that their containers have.
"""

from __future__ import annotations

import json
import shlex
import signal

import pytest

from ctdbpy.lab import Lab
from tests.cluster.deployments import ROOT, SAMBA_CONTAINER, install

pytestmark = [pytest.mark.long, pytest.mark.timeout(600)]

LIMIT_S = 100.0
META = "/cluster/meta.json"
ENVIRONMENT = {
    "PYTHONPATH": str(ROOT),
    "SAMBACC_CONFIG": "/etc/sambacc.json",
    "SAMBA_CONTAINER_ID": "nas",
    "SAMBACC_CTDB": "ctdb-is-experimental",
    "SAMBA_SPECIFICS": "daemon_cli_debug_output,ctdb_leader_admin_command",
}
VARIABLES = shlex.join(f"{name}={value}" for name, value in ENVIRONMENT.items())
SAMBACC = f"env {VARIABLES} {shlex.join(SAMBA_CONTAINER)}"


class Containers:
    """The containers of three hosts. lock: the setting `recovery lock`. nodes_path: sambacc's nodes file."""

    def __init__(self, lab, flavour, lock, nodes_path):
        self.lab = lab
        self.is_ours = flavour == "ctdbpy"
        self._processes = {host: [] for host in lab.nodes}
        self._configuration = {
            "samba-container-config": "v0",
            "configs": {"nas": {"instance_name": "NAS", "instance_features": ["ctdb"]}},
            "ctdb": {"recovery_lock": lock, "cluster_meta_uri": META, "nodes_path": nodes_path},
        }
        for host in lab.nodes:
            self.boot(host)

    def boot(self, host):
        if self.is_ours:
            install(self.lab, host)
        self.lab.path(host, "/etc/sambacc.json").write_text(json.dumps(self._configuration))
        self.lab.shell(host, "rm -f /etc/ctdb/events/legacy/*; mkdir -p /run/ctdb /var/lib/ctdb/persistent")
        self.lab.shell(host, "mkdir -p /var/lib/ctdb/volatile /var/lib/ctdb/state")

    def start(self, host, first, beside):
        """Run the commands `first`, then the daemon and the command `beside`."""
        for words in first:
            self.lab.shell(host, f"{SAMBACC} {words}", timeout_s=LIMIT_S)
        for words in ("run ctdbd --setup=ctdb_config --setup=ctdb_nodes", beside):
            out = self.lab.path(host, f"/var/log/pod-{words.split()[0]}")
            self._processes[host].append(self.lab.spawn(host, ["sh", "-c", f"exec {SAMBACC} {words}"], out))

    def stop(self, host):
        """As a container engine does it: SIGTERM to each container's process."""
        self.lab.shell(host, "kill -TERM $(cat /run/ctdb/ctdbd.pid)")
        daemon, beside = self._processes[host]
        daemon.wait(timeout_s=LIMIT_S)
        beside.signal(signal.SIGTERM)
        beside.wait(timeout_s=LIMIT_S)
        self._processes[host] = []
        self.lab.wait_for(host, "! pgrep -x ctdb-eventd")

    def cut_power(self, *hosts):
        for host in hosts:
            self.lab.power_off(host)
            self._processes[host] = []

    def serves(self, host, value):
        """Wait until sambacc's probe passes, and the node has this value of a record and commits."""
        lines = (
            f"{SAMBACC} check ctdb-nodestatus",
            "ctdb -T 5 attach kept.tdb persistent",
            "ctdb -T 5 pstore kept.tdb probe $$",
            f'test "$(ctdb -T 5 pfetch kept.tdb who)" = "{value}"',
        )
        try:
            self.lab.wait_for(host, " && ".join(lines), timeout_s=LIMIT_S)
        except BaseException:
            print(self.lab.shell(host, "tail -n 30 /var/log/pod-*"))
            raise

    def store(self, host, value):
        self.lab.shell(host, f"ctdb pstore kept.tdb who {value}")

    def repair(self, host, cause):
        """ctdbd serves by itself. With ctdbpyd the probe fails, and names the cause and the command."""
        if self.is_ours:
            probe = f"{SAMBACC} check ctdb-nodestatus"
            self.lab.wait_for(host, f"{probe} 2>&1 | grep '{cause}.*cluster force-quorum'", timeout_s=LIMIT_S)
            self.lab.shell(host, f"! {probe}; ctdbctl cluster force-quorum --yes", timeout_s=LIMIT_S)


@pytest.mark.parametrize("flavour", ["debian", "ctdbpy"])
def test_the_steps_of_cephadm(flavour):
    """Ceph's manager writes the list of nodes. The lock is a program, which keeps no generation."""
    with Lab(nodes=3, clients=0) as lab:
        lock = "!/usr/libexec/ctdb/ctdb_mutex_fcntl_helper /cluster/lock"
        pods = Containers(lab, flavour, lock, "/var/lib/ctdb/nodes")

        def place(*states):
            nodes = [
                {
                    "pnn": pnn,
                    "identity": f"smb.{pnn}",
                    "node": lab.address(f"n{pnn}", "private"),
                    "state": each,
                }
                for pnn, each in enumerate(states)
            ]
            lab.shell("n0", f"echo {shlex.quote(json.dumps({'nodes': nodes}))} >{META}")

        def start(host):
            # ctdbd 4.17 has no `nodes list`, so sambacc writes a file.
            options = f"--node-number={host[1]} --write-nodes"
            pods.start(host, [f"ctdb-must-have-node {options}"], f"ctdb-monitor-nodes --reload=all {options}")

        def scale_up(value):
            place("ready", "ready", "ready")
            for host in ("n1", "n2"):
                lab.shell(host, "rm -f /var/lib/ctdb/persistent/.h* /var/lib/ctdb/*/*.[12]")
                start(host)
            for host in lab.nodes:
                pods.serves(host, value)

        place("ready")
        start("n0")
        pods.serves("n0", "")
        pods.store("n0", "one")
        scale_up("one")

        pods.stop("n2")
        pods.stop("n1")
        pods.serves("n0", "one")
        place("ready", "gone", "gone")
        lab.wait_for("n0", "ctdb status | grep 'including 2 deleted'", timeout_s=LIMIT_S)
        pods.stop("n0")
        start("n0")
        pods.serves("n0", "one")
        pods.store("n0", "two")
        scale_up("two")

        pods.cut_power("n1", "n2")
        lab.wait_for("n0", "ctdb nodestatus all | grep -c DISCONNECTED | grep 2", timeout_s=LIMIT_S)
        place("ready", "gone", "gone")
        lab.wait_for("n0", "ctdb status | grep 'including 2 deleted'", timeout_s=LIMIT_S)
        pods.repair("n0", "still counts the deleted")
        pods.serves("n0", "two")


@pytest.mark.parametrize("flavour", ["debian", "ctdbpy"])
def test_the_steps_of_a_stateful_set(flavour):
    """The pods list themselves, and none is ever deleted. Each starts when the one before it is ready."""
    with Lab(nodes=3, clients=0) as lab:
        pods = Containers(lab, flavour, "/cluster/lock", "/cluster/nodes")

        def start(host):
            name = f"--hostname=nas-{host[1]} --take-node-number-from-hostname=after-last-dash"
            first = [
                f"ctdb-set-node {name} --ip={lab.address(host, 'private')}",
                f"ctdb-must-have-node {name}",
            ]
            pods.start(host, first, f"ctdb-manage-nodes {name}")

        def scale_up(value):
            for host in ("n1", "n2"):
                start(host)
                pods.serves(host, value)

        start("n0")
        pods.serves("n0", "")
        pods.store("n0", "one")
        scale_up("one")

        pods.stop("n2")
        pods.stop("n1")
        pods.serves("n0", "one")
        pods.store("n0", "two")
        pods.stop("n0")
        start("n0")
        pods.serves("n0", "two")
        scale_up("two")

        pods.cut_power(*lab.nodes)
        for host in lab.nodes:
            lab.power_on(host)
            pods.boot(host)
        start("n0")
        pods.repair("n0", "1 of 3 nodes")
        pods.serves("n0", "two")
        scale_up("two")
