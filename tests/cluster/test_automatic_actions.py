# SPDX-License-Identifier: GPL-3.0-or-later
"""Faults that hit all nodes at once, or outlast a leader. The tests repair only the cause."""

from __future__ import annotations

import re
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager

import pytest

from ctdbpy.lab import Lab, wait_until
from ctdbpy.lab.services import Cluster

#: Far less than RecoveryBanPeriod, which these tests leave at 300 s.
LIMIT_S = 60
FILLER = "/var/lib/ctdb/filler"
#: Starves the workers of a host, without using the CPU: they run for a moment, five times a second.
STARVE = """
import os, signal, subprocess, sys, time
def send(number):
    for pid in subprocess.run(["pgrep", "-x", "ctdbpy-worker"], capture_output=True).stdout.split():
        for each in number:
            try:
                os.kill(int(pid), each)
            except ProcessLookupError:
                pass
os.sched_setaffinity(0, sorted(os.sched_getaffinity(0))[:1])
send([signal.SIGSTOP])
open("/run/starving", "w").close()
while os.path.exists("/run/starving"):
    time.sleep(0.2)
    send([signal.SIGCONT, signal.SIGSTOP])
send([signal.SIGCONT])
"""
#: Holds all locks of a database file, and is busy until /run/holding is removed.
HOLD = """
import fcntl, glob, os, time
file = open(glob.glob("/var/lib/ctdb/persistent/users.tdb.[0-9]")[0], "r+")
fcntl.lockf(file, fcntl.LOCK_EX, 0, 8)
open("/run/holding", "w").close()
while os.path.exists("/run/holding"):
    time.sleep(0.05)
"""


@contextmanager
def running(*, disk: str = "ext4", fencing: bool = False, **tunables: int) -> Iterator[Cluster]:
    """Three nodes with a volatile and a persistent database. If the test fails, the logs are shown."""
    with Lab(nodes=3, clients=0, disk=disk) as lab:
        cluster = Cluster(
            lab,
            "ctdbpy",
            cluster_lock=False,
            fencing=fencing,
            tunables=tunables,
            priority=True,
            tolerates_pauses=fencing,
        )
        cluster.configure()
        for host in lab.nodes:
            cluster.start(host)
        try:
            cluster.wait_healthy()
            cluster.tool("n0", "attach", "open.tdb")
            cluster.tool("n0", "writekey", "open.tdb", "key", "volatile")
            cluster.tool("n0", "attach", "users.tdb", "persistent")
            cluster.tool("n0", "pstore", "users.tdb", "key", "persistent")
            yield cluster
        finally:
            for host in lab.nodes:
                print(f"--- {host} said:\n{cluster.log_end(host, 80)}")


def logged(cluster: Cluster, pattern: str, hosts: Sequence[str] = ()) -> list[str]:
    return re.findall(pattern, "".join(cluster.log(host).read_text() for host in hosts or cluster.hosts))


def wait_logged(cluster: Cluster, pattern: str, times: int = 1, hosts: Sequence[str] = ()) -> None:
    wait_until(
        f"{pattern!r} is logged", lambda: len(logged(cluster, pattern, hosts)) >= times, timeout_s=LIMIT_S
    )


def wait_whole(cluster: Cluster) -> None:
    def is_whole(host: str) -> bool:
        status = cluster.tool(host, "status", check=False).stdout
        return status.count(" OK") == 3 and "Size:3" in status and "NORMAL" in status

    wait_until("all nodes serve", lambda: all(map(is_whole, cluster.hosts)), timeout_s=LIMIT_S, pause_s=0.2)
    assert cluster.tool("n2", "pfetch", "users.tdb", "key").stdout.strip() == "persistent"


def fill_disks(cluster: Cluster) -> None:
    # Large pieces first, because writing takes long. The loop also takes the blocks that only root may use.
    script = f"""
        for size in 1073741824 67108864 4194304 262144 4096; do
            while fallocate -o $(stat -c %s {FILLER} 2>/dev/null || echo 0) -l $size {FILLER}; do :; done
        done
    """
    for host in cluster.hosts:
        cluster.lab.shell(host, script)


@pytest.mark.long
def test_busy_hosts_ride_out_an_outage_without_an_exit_or_a_ban() -> None:
    with running(RecoverTimeout=3) as cluster:
        lab = cluster.lab
        for number in range(10):
            cluster.tool("n0", "attach", f"more{number}.tdb")
        pids = [cluster.pid(host) for host in lab.nodes]
        for host in lab.nodes:
            lab.spawn(host, [sys.executable, "-c", STARVE], lab.path(host, "/var/log/starve"))
            lab.wait_for(host, "test -e /run/starving")
        for host in lab.nodes:
            lab.cut(host, "private", manner="silent")
        wait_logged(cluster, "suspended until the next recovery", 3)
        recoveries = len(logged(cluster, "recovery done"))
        for host in lab.nodes:
            lab.mend(host)
        wait_until(
            "a recovery ends", lambda: len(logged(cluster, "recovery done")) > recoveries, timeout_s=200
        )
        slowest_s = max(map(float, logged(cluster, r"recovery done in ([\d.]+) s")))
        assert slowest_s > 3, "the hosts were not starved enough to reach RecoverTimeout"
        for host in lab.nodes:
            lab.shell(host, "rm /run/starving")
        wait_whole(cluster)
        assert [cluster.pid(host) for host in lab.nodes] == pids
        assert logged(cluster, "cannot suspend|ban credits|is banned|did not answer control") == []


@pytest.mark.long
def test_a_suspended_daemon_waits_for_a_slow_program_that_holds_a_lock() -> None:
    with running() as cluster:
        lab, pid = cluster.lab, cluster.pid("n1")
        lab.spawn("n1", [sys.executable, "-c", HOLD], lab.path("n1", "/var/log/hold"))
        lab.wait_for("n1", "test -e /run/holding")
        lab.cut("n1", "private", manner="silent")
        wait_logged(cluster, "suspended until the next recovery", hosts=["n1"])
        wait_logged(cluster, r"users\.tdb.* process \d+", hosts=["n1"])
        lab.shell("n1", "rm /run/holding")
        lab.mend("n1")
        wait_whole(cluster)
        assert cluster.pid("n1") == pid


@pytest.mark.long
def test_a_ban_for_a_cut_link_ends_with_the_cut_although_the_leader_has_restarted() -> None:
    with running() as cluster:
        leader = cluster.leader("n0")
        one, other = (host for host in cluster.hosts if host != leader)
        cluster.lab.silence(one, other, "private")
        wait_logged(cluster, "own flags OK -> BANNED: banned for 300 s")
        recoveries = len(logged(cluster, "recovery done"))
        cluster.kill(leader)
        cluster.start(leader)
        wait_logged(cluster, "recovery done", recoveries + 1)
        cluster.lab.mend(one)
        wait_whole(cluster)


@pytest.mark.release
@pytest.mark.parametrize("disk", ["ext4", pytest.param("xfs", marks=pytest.mark.long)])
def test_nodes_with_full_disks_recover_and_serve(disk: str) -> None:
    with running(disk=disk) as cluster:
        fill_disks(cluster)
        for _ in range(3):
            recoveries = len(logged(cluster, "recovery done"))
            cluster.tool("n0", "recover")
            wait_logged(cluster, "recovery done", recoveries + 1)
        wait_whole(cluster)
        assert "volatile" in cluster.tool("n1", "readkey", "open.tdb", "key").stdout
        assert logged(cluster, "ban credits|is banned") == []


@pytest.mark.long
def test_free_space_ends_the_bans_of_nodes_that_could_not_recover_on_full_disks() -> None:
    with running() as cluster:
        fill_disks(cluster)
        for host in cluster.hosts:
            # Truncating a file to its own size frees its reserve, as if the database had outgrown it.
            cluster.lab.shell(host, "for file in /var/lib/ctdb/*/*.tdb.?; do truncate -s +0 $file; done")
        fill_disks(cluster)
        cluster.lab.spawn("n0", ["ctdb", "recover"], cluster.lab.path("n0", "/var/log/recover"))
        wait_logged(cluster, "is banned for [2-9]\\d s: .*no space left")
        for host in cluster.hosts:
            cluster.lab.shell(host, f"rm {FILLER}")
        wait_whole(cluster)
        assert logged(cluster, "not banned any more: its disk has more free space")


@pytest.mark.release
def test_copies_of_damaged_volatile_databases_give_way_to_a_recovery() -> None:
    volatile = "/var/lib/ctdb/volatile/open.tdb.1.20260101.120000.corrupt"
    persistent = "/var/lib/ctdb/persistent/users.tdb.1.corrupted.20260101120000.0Z"
    with running() as cluster:
        lab = cluster.lab
        lab.shell("n1", f"fallocate -l 70M {volatile}; fallocate -l 1M {persistent}")
        # Under its name, the copy would give way to the filler. Truncating frees the reserves.
        lab.shell("n1", f"mv {volatile} {volatile}.hidden; truncate -s +0 /var/lib/ctdb/*/*.tdb.?")
        fill_disks(cluster)
        lab.shell("n1", f"mv {volatile}.hidden {volatile}")
        cluster.tool("n0", "recover", check=False)
        wait_logged(cluster, "a damaged volatile database, because space is short")
        wait_whole(cluster)
        lab.shell("n1", f"test ! -e {volatile}; test -s {persistent}")


@pytest.mark.long
def test_a_paused_host_that_was_fenced_gets_its_power_back_and_one_that_was_off_does_not(timeouts) -> None:
    with running(fencing=True, PowerOnDelay=2, **timeouts()) as cluster:
        lab, leader = cluster.lab, cluster.leader("n0")
        off, paused = (host for host in cluster.hosts if host != leader)
        lab.freeze(paused)
        wait_logged(cluster, f"node {paused[1:]} is powered on again", hosts=[leader])
        cluster.start(paused)
        wait_whole(cluster)
        lab.power_off(off)
        wait_logged(cluster, f"node {off[1:]} is fenced", hosts=[leader])
        # No event shows that something does not happen: wait for twice PowerOnDelay.
        lab.shell(leader, "sleep 4")
        assert lab.power(off) == "off"
        lab.power_on(off)
