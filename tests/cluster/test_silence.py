# SPDX-License-Identifier: GPL-3.0-or-later
"""SMB sessions on nodes that lose their lease: they go on, unless the other nodes have gone on."""

from __future__ import annotations

import json
import sys
from contextlib import contextmanager
from pathlib import Path

import pytest

from ctdbpy.lab import Lab, wait_until
from ctdbpy.lab.services import Cluster, Samba

pytestmark = pytest.mark.timeout(600)

LIMIT_S = 90
ROOT = str(Path(__file__).resolve().parents[2])


class Sessions:
    """A cluster with one address on each node, and at each address a client that writes to an open file."""

    def __init__(self, lab):
        self.lab = lab
        addresses = [f"10.78.0.{200 + number}" for number in range(len(lab.nodes))]
        self.cluster = Cluster(
            lab,
            "ctdbpy",
            public_addresses=[f"{address}/24" for address in addresses],
            tunables={"HeartbeatLimit": 15},
            priority=True,
        )
        samba = Samba(lab)
        samba.configure()
        self.cluster.configure()
        self.cluster.up()
        samba.add_user("anna", "secret")
        for host in lab.nodes:
            samba.start(host)
        wait_until(
            "addresses are spread",
            lambda: all(len(self.cluster.hosted(host)) == 1 for host in lab.nodes),
            timeout_s=LIMIT_S,
        )
        self.leader = self.cluster.leader("n0")
        self._log = lab.path("c0", "/tmp/writer")
        files = [f"{host}@{min(self.cluster.hosted(host))}" for host in lab.nodes]
        writer = f"{sys.executable} -m benchmarks.outages.writer share anna secret {' '.join(files)}"
        # The writer ends with its standard input.
        lab.spawn("c0", ["sh", "-c", f"sleep infinity | {writer}"], self._log, env={"PYTHONPATH": ROOT})
        assert self.lost() == dict.fromkeys(lab.nodes, 0)

    def lost(self):
        """Wait until every client has written some more. Returns their lost sessions, by their first node."""
        before = {host: len(self._records(host)) for host in self.lab.nodes}
        wait_until(
            "all clients write",
            lambda: all(len(self._records(host)) > count + 3 for host, count in before.items()),
            timeout_s=LIMIT_S,
        )
        assert not [each for host in before for each in self._records(host) if each["errors"]]
        return {host: sum(each["sessions_lost"] for each in self._records(host)) for host in before}

    def paused_smbds(self, host):
        return self.lab.run(host, ["pgrep", "-r", "T", "^smbd"], timeout_s=10, check=False).stdout.split()

    def _records(self, host):
        lines = self._log.read_text().split("\n")[:-1]
        return [each for each in map(json.loads, lines) if each["file"] == host]


@contextmanager
def sessions_on(nodes):
    with Lab(nodes=nodes, clients=1) as lab:
        yield Sessions(lab)


def test_a_silent_switch_costs_no_session_and_a_cut_node_only_its_own():
    with sessions_on(3) as sessions:
        lab = sessions.lab
        for host in lab.nodes:
            lab.cut(host, "private", manner="silent")
        for host in lab.nodes:
            sessions.cluster.wait_logged(host, "public addresses are silent", timeout_s=30)
            wait_until("its smbd is paused", lambda host=host: sessions.paused_smbds(host), timeout_s=30)
            (address,) = sessions.cluster.hosted(host)
            assert lab.run("c0", ["ping", "-c1", "-W0.3", address], timeout_s=10, check=False).returncode
        for host in lab.nodes:
            lab.mend(host)
        assert sessions.lost() == {"n0": 0, "n1": 0, "n2": 0}

        cut = next(host for host in lab.nodes if host != sessions.cluster.leader("n0"))
        lab.cut(cut, "private", manner="silent")
        sessions.cluster.wait_logged(cut, "another host has taken over", timeout_s=30)
        assert sessions.lost() == {host: int(host == cut) for host in lab.nodes}
        assert not sessions.cluster.hosted(cut) and not sessions.paused_smbds(cut)


@pytest.mark.ci
def test_the_survivor_of_two_nodes_keeps_its_sessions():
    with sessions_on(2) as sessions:
        sessions.lab.power_off(sessions.leader)
        assert sessions.lost() == {host: int(host == sessions.leader) for host in sessions.lab.nodes}


@pytest.mark.long
@pytest.mark.parametrize("nodes", [2, 3])
def test_a_pause_of_all_hosts_costs_no_session(nodes):
    with sessions_on(nodes) as sessions:
        lab = sessions.lab
        # The leader of two has the cluster lock in place of a lease, so its address is not silenced.
        (address,) = sessions.cluster.hosted(next(host for host in lab.nodes if host != sessions.leader))
        for host in lab.nodes:
            lab.freeze(host)
        ping = ["ping", "-c1", "-W0.3", address]
        wait_until(
            "the kernel silences the address",
            lambda: lab.run("c0", ping, timeout_s=10, check=False).returncode,
            timeout_s=30,
        )
        for host in lab.nodes:
            lab.thaw(host)
        assert sessions.lost() == dict.fromkeys(lab.nodes, 0)
