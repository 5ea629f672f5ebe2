# SPDX-License-Identifier: GPL-3.0-or-later
"""The cluster lock is missing, slow or hangs: which nodes serve, and what the administrator is told."""

from __future__ import annotations

import re
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

import pytest

from ctdbpy.lab import Lab, wait_until
from ctdbpy.lab.clients.arp_watch import Watch, longest_double_s
from ctdbpy.lab.services import Cluster
from tests.cluster.committer import Committers

#: Far longer than any step here takes on a loaded machine.
LIMIT_S = 90.0
ADDRESSES = ["10.78.0.200", "10.78.0.201"]
ARP_INTERVAL_S = 0.1
ENVIRONMENT = {"PYTHONPATH": str(Path(__file__).resolve().parents[2])}
CHECK_THE_LOCK = "check the lock's file system or service"

#: A lock program that answers after 12 s, as on a parallel file system that recovers.
SLOW_LOCK = """
import fcntl, signal, time
time.sleep(12)
file = open("/cluster/.ctdb/lock", "w")
try:
    fcntl.lockf(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
except OSError:
    print(1, end="")
else:
    print(0, end="", flush=True)
    signal.pause()
"""


class Site:
    """Nodes with public addresses, and with the lock on a file system that can be paused."""

    def __init__(self, lab: Lab, scripts: Sequence[str]) -> None:
        self.lab = lab
        addresses = [f"{each}/24" for each in ADDRESSES]
        self.cluster = Cluster(lab, "ctdbpy", public_addresses=addresses, scripts=scripts, patient=True)
        self.cluster.configure()
        self.commits = Committers(self.cluster)

    def start(self) -> tuple[str, list[str]]:
        """Start all daemons, and a client on each node. Returns the leader and the other nodes."""
        self.cluster.up()
        self.commits.start(*self.lab.nodes)
        self.commits.wait_for_commits(*self.lab.nodes)
        leader = self.cluster.leader("n0")
        return leader, [host for host in self.lab.nodes if host != leader]

    def configure_lock(self, lines: str) -> None:
        for host in self.lab.nodes:
            file = self.lab.path(host, "/etc/ctdb/ctdb.conf")
            file.write_text(re.sub(r"(cluster lock.*\n)+", lines, file.read_text()))

    def use_slow_lock(self, more: str = "") -> None:
        for host in self.lab.nodes:
            self.lab.path(host, "/etc/ctdb/slow.py").write_text(SLOW_LOCK)
        self.configure_lock(f"cluster lock = !{sys.executable} -IS /etc/ctdb/slow.py\n{more}")

    def control(self, host: str, *words: str) -> str:
        """The output of `ctdbctl`."""
        said = self.lab.run(host, ["ctdbctl", *words], timeout_s=LIMIT_S, check=False).stdout
        print(f"{host}# ctdbctl {' '.join(words)}\n{said}")
        return said

    def wait_verdict(self, host: str, pattern: str) -> str:
        """Wait until `status --check` matches. Returns its output."""
        said = ""

        def matches() -> bool:
            nonlocal said
            said = self.control(host, "status", "--check")
            return bool(re.search(pattern, said))

        wait_until(f"the verdict of '{host}' has '{pattern}'", matches, timeout_s=LIMIT_S, pause_s=1.0)
        return said

    def wait_all_well(self) -> None:
        """Wait until all nodes serve, and none has a warning. Then no commit may be missing."""
        self.cluster.wait_healthy()
        self.commits.wait_for_commits(*self.lab.nodes)
        for host in self.lab.nodes:
            self.wait_verdict(host, r"^OK")
        self.commits.assert_none_lost(*self.lab.nodes)

    def wait_serves_alone(self, host: str) -> None:
        wait_until(
            f"'{host}' has all addresses",
            lambda: self.cluster.hosted(host) == {*ADDRESSES},
            timeout_s=LIMIT_S,
        )
        self.commits.wait_for_commits(host)

    def interruptions(self) -> list[str]:
        """The lines of all logs about an election, a recovery or a suspension."""
        logs = [self.cluster.log(host).read_text() for host in self.lab.nodes]
        return [line for log in logs for line in re.findall(r".*(?:election|recovery|suspended).*", log)]

    def watch_addresses(self) -> None:
        self._arp = Watch(self.lab, "c0", ADDRESSES, ARP_INTERVAL_S)
        wait_until("the client hears the addresses", self._arp.answers, timeout_s=LIMIT_S)

    def assert_one_host_for_each_address(self) -> None:
        """An address that moves may answer one question from both hosts."""
        for address in ADDRESSES:
            assert longest_double_s(self._arp.answers(), address, interval_s=ARP_INTERVAL_S) <= ARP_INTERVAL_S


@contextmanager
def site_of(nodes: int, *, scripts: Sequence[str] = ()) -> Iterator[Site]:
    with Lab(nodes=nodes, clients=1, cluster="fuse") as lab:
        yield Site(lab, scripts)


@contextmanager
def paused_file_system(site: Site) -> Iterator[None]:
    site.lab.pause_cluster_directory()
    try:
        yield
    finally:
        site.lab.resume_cluster_directory()


@pytest.mark.release
def test_a_node_that_boots_without_private_link_and_mount_waits_for_both() -> None:
    with site_of(2, scripts=["01.reclock"]) as site:
        lab = site.lab
        odd, (good,) = site.start()
        site.watch_addresses()
        lab.power_off(odd)
        site.wait_serves_alone(good)

        lab.power_on(odd)
        lab.cut(odd, "private", manner="silent")
        lab.shell(odd, "mount -t tmpfs none /cluster")
        before = site.commits.acknowledged(odd)
        site.cluster.start(odd)
        site.commits.start(odd)
        site.cluster.wait_logged(odd, "lies on a disk of this host", timeout_s=LIMIT_S)
        said = site.wait_verdict(odd, r"^ERROR: node . does not serve, .* lies on a disk of this host")
        assert "mount the cluster file system on that node" in said
        assert "mount the cluster file system" in site.control(odd, "why")
        site.commits.wait_for_commits(good)
        assert not site.cluster.hosted(odd)
        assert site.commits.acknowledged(odd) == before

        lab.mend(odd)
        said = site.wait_verdict(good, rf"^WARNING: node {odd[1:]} is banned: .* lies on a disk of this host")
        assert "mount the cluster file system on that node" in said
        site.commits.wait_for_commits(good)

        lab.shell(odd, "umount --lazy /cluster")
        site.wait_all_well()
        site.assert_one_host_for_each_address()


@pytest.mark.long
def test_a_leader_with_all_cables_cut_gives_the_lock_to_the_other_node() -> None:
    with site_of(2) as site:
        old, (other,) = site.start()
        site.watch_addresses()
        site.lab.cut(old, "all")
        site.wait_serves_alone(other)
        assert site.cluster.leader(other) == other
        site.wait_verdict(other, rf"^WARNING: node {old[1:]} cannot be reached")
        said = site.wait_verdict(old, r"^ERROR: node . does not serve, .* neither other nodes nor clients")
        assert "check the cable and the switch port of priv0" in said
        why = site.control(old, "why")
        assert "neither other nodes nor clients" in why and "(this node): SUSPENDED" in why
        assert re.search(r"\* .* SUSPENDED .* neither other nodes nor clients", site.control(old, "status"))
        site.lab.mend(old)
        site.wait_all_well()
        site.assert_one_host_for_each_address()


@pytest.mark.long
def test_a_lock_that_answers_after_12_s_is_taken() -> None:
    with site_of(2) as site:
        site.use_slow_lock()
        for host in site.lab.nodes:
            site.cluster.start(host)
        site.commits.start(*site.lab.nodes)
        site.wait_all_well()
        site.cluster.wait_logged(
            site.cluster.leader("n0"), r"is slow: taking it took \d\d", timeout_s=LIMIT_S
        )


@pytest.mark.long
def test_a_lock_that_is_slower_than_its_timeout_names_the_setting() -> None:
    with site_of(2) as site:
        site.use_slow_lock("cluster lock timeout = 3\n")
        for host in site.lab.nodes:
            site.cluster.start(host)
        for host in site.lab.nodes:
            said = site.wait_verdict(host, r"^ERROR: no node serves: .*no answer within 3 s")
            assert "raise 'cluster lock timeout'" in said
            assert "one file" not in said
            assert "raise 'cluster lock timeout'" in site.control(host, "why")
            assert not site.cluster.hosted(host)


@pytest.mark.long
def test_a_majority_only_warns_of_a_lock_that_hangs_and_survives_its_leader() -> None:
    with site_of(3) as site:
        leader, others = site.start()
        site.wait_all_well()
        before = site.interruptions()
        with paused_file_system(site):
            for host in (leader, others[0]):
                said = site.wait_verdict(host, r"^WARNING: .*cluster lock .* does not answer")
                assert CHECK_THE_LOCK in said
                assert "one file" not in said
            assert CHECK_THE_LOCK in site.control(others[0], "why")
            site.commits.wait_for_commits(*site.lab.nodes)
            assert site.interruptions() == before

            site.lab.shell(leader, f"kill -KILL {site.cluster.pid(leader)}")
            site.commits.wait_for_commits(*others)
            said = site.wait_verdict(others[0], r"^WARNING: (?s:.*)cluster lock .* does not answer")
            assert "one file" not in said
            site.commits.assert_none_lost(*others)
        site.cluster.start(leader)
        site.wait_all_well()


@pytest.mark.long
def test_a_majority_serves_while_a_lock_helper_hangs_and_cannot_be_killed() -> None:
    with site_of(3) as site:
        site.configure_lock("cluster lock = /cluster/.ctdb/lock\ncluster lock timeout = 3\n")
        leader, _others = site.start()
        site.wait_all_well()
        before = site.interruptions()
        argv = [sys.executable, "-m", "tests.cluster.hung_mount", "/cluster"]
        mount = site.lab.spawn(leader, argv, site.lab.path(leader, "/tmp/hung"), env=ENVIRONMENT)
        try:
            site.cluster.wait_logged(leader, "an earlier lock helper .* does not end", timeout_s=LIMIT_S)
            said = site.wait_verdict(leader, r"^WARNING: .*cannot take cluster lock")
            assert CHECK_THE_LOCK in said
            assert "one file" not in said
            site.commits.wait_for_commits(*site.lab.nodes)
            assert site.interruptions() == before
        finally:
            site.lab.shell(leader, "umount --lazy --no-canonicalize /cluster")
            mount.kill()
        site.wait_all_well()


@pytest.mark.long
def test_two_linked_nodes_serve_while_their_lock_hangs() -> None:
    with site_of(2) as site:
        _leader, (other,) = site.start()
        site.wait_all_well()
        before = site.interruptions()
        with paused_file_system(site):
            # The warning comes when the lock has not answered for more than 10 s.
            said = site.wait_verdict(other, r"^WARNING: .*cluster lock .* does not answer")
            assert CHECK_THE_LOCK in said
            assert "one file" not in said
            assert CHECK_THE_LOCK in site.control(other, "why")
            site.commits.wait_for_commits(*site.lab.nodes)
        site.wait_all_well()
        assert site.interruptions() == before


@pytest.mark.long
def test_two_nodes_that_lose_each_other_while_their_lock_hangs_wait_for_the_lock() -> None:
    with site_of(2) as site:
        leader, (other,) = site.start()
        site.watch_addresses()
        with paused_file_system(site):
            site.cluster.wait_logged(leader, "does not answer", timeout_s=LIMIT_S)
            site.lab.cut(other, "private", manner="silent")
            for host in site.lab.nodes:
                said = site.wait_verdict(
                    host, r"^ERROR: node . does not serve(?s:.*)cluster lock .* does not answer"
                )
                assert CHECK_THE_LOCK in said.splitlines()[1]
                assert "one file" not in said
        site.lab.mend(other)
        site.wait_all_well()
        site.assert_one_host_for_each_address()
