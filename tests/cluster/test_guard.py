# SPDX-License-Identifier: GPL-3.0-or-later
"""Heartbeats between three hosts: which node is declared silent, why, and which nodes stop serving."""

from __future__ import annotations

import re
import signal
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import datetime

import pytest

from ctdbpy.lab import Lab, wait_until
from ctdbpy.lab.services import Cluster

LIMIT_S = 30.0

_NO_HEARTBEATS = """
table inet quiet {
    chain in {
        type filter hook input priority 0;
        udp dport 4379 drop;
    }
    chain out {
        type filter hook output priority 0;
        udp dport 4379 drop;
    }
}
"""


#: These tests break a node's link again and again. It must be taken back soon all the same.
TUNABLES = {"StallLimit": 1000, "RecoveryBanPeriod": 1}


@pytest.fixture
def cluster() -> Iterator[Cluster]:
    """Three nodes that need a majority to serve. All must be healthy again after the test."""
    with Lab(nodes=3, clients=0) as lab:
        cluster = Cluster(lab, "ctdbpy", tunables=TUNABLES, log_level="INFO", priority=True)
        cluster.configure()
        # These tests pause and kill n2, so it must not lead: a leader may hold the cluster lock, and on the
        # one kernel of a lab a paused process never loses it.
        with lab.path("n2", "/etc/ctdb/ctdb.conf").open("a", encoding="ascii") as conf:
            conf.write("\n[cluster]\nleader capability = false\n")
        cluster.up()
        yield cluster
        cluster.wait_healthy()


class Log:
    """The lines that a node logs from now on."""

    def __init__(self, cluster: Cluster, host: str) -> None:
        self.host = host
        self._path = cluster.log(host)
        self._from = len(self._path.read_text())

    @property
    def text(self) -> str:
        return self._path.read_text()[self._from :]

    def wait(self, pattern: str) -> datetime:
        """Wait for a matching line. Returns when it was written."""
        found: list[str] = []

        def look() -> bool:
            found.extend(line for line in self.text.splitlines() if re.search(pattern, line))
            return bool(found)

        try:
            wait_until(f"'{self.host}' logs '{pattern}'", look, timeout_s=LIMIT_S)
        except Exception:
            print(self.text)
            raise
        return datetime.fromisoformat(found[0].split()[0])

    def has(self, pattern: str) -> bool:
        """Whether a line matches already."""
        return re.search(pattern, self.text) is not None


def guard_of(cluster: Cluster, host: str) -> int:
    """Process id of a node's guard, as the host sees it."""
    found = cluster.lab.run(host, ["pgrep", "-f", "ctdbpy[.]daemon.helpers.guard"], timeout_s=10, check=False)
    return int(found.stdout.split()[0]) if found.returncode == 0 else 0


def send(cluster: Cluster, host: str, pid: int, number: signal.Signals) -> None:
    """Send a signal to one process of a host."""
    cluster.lab.run(host, ["kill", f"-{number.name.removeprefix('SIG')}", str(pid)], timeout_s=10)


@pytest.mark.long
def test_a_paused_host_is_declared_silent_and_is_suspended_before_it_serves_again(cluster: Cluster) -> None:
    others = [Log(cluster, host) for host in ("n0", "n1")]
    sleeper = Log(cluster, "n2")
    cluster.lab.freeze("n2")
    try:
        missed = [
            log.wait(r"node 2 is silent: no heartbeat for 0\.\d+ s \(limit 5 x 100 ms\)") for log in others
        ]
        for log, moment in zip(others, missed, strict=True):
            assert moment <= log.wait(r"node 2 flags .*-> .*DISCONNECTED.*: it is silent")
            log.wait("recovery mode NORMAL")
    finally:
        cluster.lab.thaw("n2")
    stopped = sleeper.wait("suspended until the next recovery, databases are frozen: ")
    resumed = sleeper.wait("resumed service after a suspension: ")
    assert max(missed) < stopped < resumed


@pytest.mark.long
def test_a_killed_guard_is_started_again_and_no_node_is_declared_silent(cluster: Cluster) -> None:
    own, *others = (Log(cluster, host) for host in ("n1", "n0", "n2"))
    guard = guard_of(cluster, "n1")
    assert guard
    send(cluster, "n1", guard, signal.SIGKILL)
    own.wait(r"the guard has ended \(its process is gone\): other nodes get no heartbeats; restarting it")
    wait_until("there is a guard again", lambda: guard_of(cluster, "n1") not in (0, guard), timeout_s=LIMIT_S)
    cluster.wait_healthy()
    assert not any(log.has("node 1 is gone") for log in others)


@pytest.mark.ci
def test_a_hanging_daemon_is_declared_silent_although_its_guard_lives(cluster: Cluster) -> None:
    others = [Log(cluster, host) for host in ("n0", "n1")]
    sleeper = Log(cluster, "n2")
    daemon = cluster.pid("n2")
    send(cluster, "n2", daemon, signal.SIGSTOP)
    try:
        for log in others:
            stalled = log.wait("node 2 is stalled: its guard is alive, but its daemon has stalled")
            assert stalled <= log.wait("node 2 flags .*-> .*DISCONNECTED.*: it is stalled")
            assert not log.has("node 2 is silent")
    finally:
        send(cluster, "n2", daemon, signal.SIGCONT)
    sleeper.wait("suspended until the next recovery, databases are frozen: ")
    sleeper.wait("resumed service after a suspension: ")


@pytest.mark.long
def test_a_killed_daemon_is_reported_by_its_guard(cluster: Cluster) -> None:
    log = Log(cluster, "n0")
    cluster.kill("n2")
    log.wait("node 2 is gone: its guard reports that its daemon has exited")
    wait_until("its guard has ended", lambda: guard_of(cluster, "n2") == 0, timeout_s=LIMIT_S)
    cluster.start("n2")


@contextmanager
def quiet(cluster: Cluster, *hosts: str) -> Iterator[None]:
    """A packet filter that drops heartbeats on this host, and nothing else."""
    for host in hosts:
        cluster.lab.run(host, ["nft", "-f", "-"], input=_NO_HEARTBEATS, timeout_s=10)
    try:
        yield
    finally:
        for host in hosts:
            cluster.lab.run(host, ["nft", "delete", "table", "inet", "quiet"], timeout_s=10)


@pytest.mark.long
def test_a_port_that_is_closed_while_nodes_serve_stops_none_of_them(cluster: Cluster) -> None:
    """As when a firewall is reloaded on every host."""
    logs = {host: Log(cluster, host) for host in cluster.lab.nodes}
    with quiet(cluster, *cluster.lab.nodes):
        for pnn, host in enumerate(cluster.lab.nodes):
            for other in {0, 1, 2} - {pnn}:
                logs[host].wait(f"WARNING: UDP port 4379 is blocked between node {other} and node {pnn}: ")
        why = cluster.lab.run("n1", ["ctdbctl", "why"], timeout_s=LIMIT_S).stdout
        assert "WARNING: node 1: UDP port 4379 is blocked between nodes 0, 2 and node 1" in why
    logs["n0"].wait("UDP port 4379 is open again between node 1 and node 0")
    assert not any(log.has("suspended until|is silent") for log in logs.values())


@pytest.mark.long
def test_a_port_that_is_closed_before_a_node_starts_does_not_keep_it_out(cluster: Cluster) -> None:
    cluster.stop("n2")
    logs = {host: Log(cluster, host) for host in cluster.lab.nodes}
    with quiet(cluster, "n2"):
        cluster.start("n2")
        cluster.wait_healthy()
        logs["n0"].wait("WARNING: UDP port 4379 is blocked between node 2 and node 0: ")
        assert not any(log.has("node [012] is silent") for log in logs.values())
        # Its death is noticed as soon as otherwise, although no heartbeat of its guard arrives.
        cluster.lab.freeze("n2")
        logs["n0"].wait(r"node 2 is silent: no heartbeat for 0\.\d+ s")
        cluster.lab.thaw("n2")
    cluster.wait_healthy()


def test_a_node_cut_off_from_the_majority_executes_no_call(cluster: Cluster) -> None:
    log = Log(cluster, "n2")
    others = [Log(cluster, host) for host in ("n0", "n1")]
    cluster.lab.cut("n2", "private", manner="silent")
    try:
        stopped = log.wait("suspended until the next recovery, databases are frozen: lost contact")
        missed = [other.wait("node 2 is silent") for other in others]
        # All hosts here share one clock. A node must have stopped before it is declared silent.
        assert all(stopped < moment for moment in missed)
        for other in others:
            other.wait("recovery mode NORMAL")
    finally:
        cluster.lab.mend("n2")
    log.wait("resumed service after a suspension: lost contact")
