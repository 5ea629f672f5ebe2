# SPDX-License-Identifier: GPL-3.0-or-later
"""The stream of changes, from real watchers to a follower on another host.

The lab's nodes share a kernel, so on one file system each watcher would see all changes. Here each node
has its own file system at the same path. As in a real cluster, only a node's own watcher sees its changes.
"""

from __future__ import annotations

import json
import signal
import sys
import threading
import time
from pathlib import Path

import pytest

from ctdbpy.api.client import Follower, Notice
from ctdbpy.errors import LabError
from ctdbpy.lab import Lab, wait_until
from ctdbpy.lab.services import Cluster
from tests.cluster.api_server import spawn_api, unix
from tests.tidy.tree import ROOT

EXPORT = "/tmp/export"
MOUNT = f"mkdir -p {EXPORT} && mount -t tmpfs export {EXPORT}"
PYTHON = [sys.executable, "-P", "-m"]


class Site:
    def __init__(self, cluster):
        self.cluster, self.lab = cluster, cluster.lab
        self.watchers = {}
        self.out = self.lab.path("c0", "/tmp/notices")
        self.at = 0

    def sh(self, host, script):
        return self.lab.run(host, ["sh", "-ec", script], timeout_s=60).stdout

    def watch(self, host):
        """Start a watcher with no more capabilities than its unit gives it."""
        unit = (ROOT / "etc/ctdbpy-watch@.service").read_text()
        given = unit.partition("CapabilityBoundingSet=")[2].splitlines()[0].lower().split()
        limit = ["setpriv", "--bounding-set=-all," + ",".join(each.replace("cap_", "+") for each in given)]
        program = [*limit, *PYTHON, "ctdbpy.api.changes.watcher", EXPORT]
        self.watchers[host] = self.lab.spawn(host, program, self.lab.path(host, "/var/log/watch.log"))

    def notices(self):
        lines = self.out.read_text().split("\n")[:-1]
        return [Notice(**json.loads(line)) for line in lines if line.startswith("{")]

    def until(self, fits):
        """The next notices, up to the first that fits."""
        try:
            wait_until("a notice fits", lambda: any(map(fits, self.notices()[self.at :])), timeout_s=60)
        except LabError:
            raise AssertionError(self.out.read_text()[-1500:]) from None
        new = self.notices()[self.at :]
        count = next(index for index, each in enumerate(new, 1) if fits(each))
        self.at += count
        return new[:count]

    def catch_up(self):
        """The notices until the stream says that it has told everything up to now."""
        now_s = time.monotonic()
        return self.until(lambda each: each.is_complete and each.as_of_s > now_s)

    def doubts(self, words):
        notice = self.until(lambda each: words in each.reason)[-1]
        assert (notice.is_complete, notice.has_gap) == (False, True)

    def mends(self):
        assert self.until(lambda each: each.is_complete)[-1].has_gap


@pytest.fixture
def site():
    lab = Lab(nodes=3, clients=1)
    cluster = Cluster(lab, "ctdbpy", priority=True)
    lab.up()
    try:
        site = Site(cluster)
        cluster.configure()
        for host in lab.nodes:
            site.sh(host, MOUNT)
            site.watch(host)
            cluster.start(host)
        for host in ("n0", "n1"):
            spawn_api(lab, host)
        cluster.wait_healthy()
        lab.run("n0", [*PYTHON, "ctdbpy.cli", "api", "grant", "office", "-o", "/tmp/pem"], timeout_s=60)
        lab.path("c0", "/tmp/pem").write_text(lab.path("n0", "/tmp/pem").read_text())
        reader = [sys.executable, "-m", "tests.cluster.change_reader", "/tmp/pem", EXPORT]
        lab.spawn("c0", [*reader, lab.address("n0"), lab.address("n1")], site.out)
        site.mends()
        yield site
    finally:
        lab.down()


@pytest.mark.release
def test_each_kind_of_change_on_a_node_without_an_api_is_told(site):
    files = "written cut chmodded touched linked moved mapped"
    folders = "creates removes from to makes"
    names = f"{files} {folders} read"
    made = f"cd {EXPORT}; mkdir {folders}; echo a | tee {files} read removes/a from/a >/dev/null"
    numbers = site.sh("n2", f"{made}; stat -c %i {names}").split()
    inodes = dict(zip(names.split(), map(int, numbers), strict=True))
    site.catch_up()
    mapping = "import mmap, os; mmap.mmap(os.open('mapped', os.O_RDWR), 1)[0] = 1"
    site.sh(
        "n2",
        f"cd {EXPORT}; echo b >>written; truncate -s0 cut; chmod 600 chmodded; touch touched; ln linked l; "
        "mv moved m; ln -s a creates/a; rm removes/a; mv from/a to; mkdir makes/a; cat read; "
        f'{sys.executable} -c "{mapping}"',
    )
    told = {inode for each in site.catch_up() for inode in each.inodes}
    assert [name for name, inode in inodes.items() if inode not in told] == ["read"]
    site.until(lambda each: each.is_complete and not each.has_gap and not each.inodes)


@pytest.mark.long
def test_a_watcher_that_hangs_and_overflows_is_admitted(site):
    site.watchers["n2"].signal(signal.SIGSTOP)
    count = int(Path("/proc/sys/fs/fanotify/max_queued_events").read_text()) + 1
    site.sh("n2", f"cd {EXPORT}; seq {count} | xargs touch")
    site.doubts("its watcher is silent")
    site.watchers["n2"].signal(signal.SIGCONT)
    site.mends()
    assert "faster than the watcher" in site.lab.path("n2", "/var/log/watch.log").read_text()


@pytest.mark.long
def test_mounts_that_come_and_go_are_admitted(site):
    site.sh("n2", f"mkdir '{EXPORT}/in ner'; mount -t tmpfs inner '{EXPORT}/in ner'")
    site.doubts(f"mounted at '{EXPORT}/in ner'")
    site.sh("n2", f"umount --lazy {EXPORT}")
    site.until(
        lambda each: not each.is_complete and "in ner" not in each.reason and "begun" not in each.reason
    )
    site.sh("n2", MOUNT)
    site.mends()


@pytest.mark.long
def test_fuse_gives_hints_and_no_promise(site):
    site.sh("n2", f"mkdir -p /tmp/brick/old; bindfs /tmp/brick {EXPORT}")
    site.doubts("FUSE")
    for folder in ("old", "new"):
        # The watcher finds directories bit by bit, so the first changes may go unseen.
        def is_hinted(folder=folder):
            change = f"cd {EXPORT}; mkdir -p {folder}; cd {folder}; echo a >>a; rm $(mktemp -p .)"
            inodes = set(map(int, site.sh("n2", f"{change}; stat -c %i . a").split()))
            return inodes <= {inode for each in site.notices()[site.at :] for inode in each.inodes}

        wait_until(f"changes in '{folder}' are told", is_hinted, timeout_s=60, pause_s=0.1)
    assert not any(each.is_complete for each in site.notices()[site.at :])
    site.sh("n2", f"umount --lazy {EXPORT}")
    site.mends()


@pytest.mark.long
@pytest.mark.parametrize(("path", "words"), [("/srv", "does not watch '/srv'"), ("srv", "whole path")])
def test_a_follower_learns_what_is_wrong_with_its_path_and_ends_when_closed(site, path, words):
    follower = Follower([unix(site.lab, "n0")], path)
    for notice in follower:
        assert not notice.is_complete
        if words in notice.reason:
            threading.Thread(target=follower.close).start()


@pytest.mark.long
def test_a_node_that_is_cut_off_does_not_speak_for_the_cluster(site):
    follower = Follower([unix(site.lab, "n0")], EXPORT)
    notices = iter(follower)
    next(each for each in notices if each.is_complete)
    site.lab.cut("n0", "private")
    cut_s = time.monotonic()
    inode = int(site.sh("n2", f"cd {EXPORT}; touch unseen; stat -c %i unseen"))
    # The office's follower goes on at a node of the majority.
    assert any(each.has_gap for each in site.catch_up())
    site.sh("n2", f"echo a >{EXPORT}/unseen")
    site.until(lambda each: inode in each.inodes)
    end_s = time.monotonic() + 1
    while True:
        assert next(notices).as_of_s < cut_s + 1
        if time.monotonic() > end_s:
            break
    notices.close()
    site.lab.mend("n0")
    site.cluster.wait_healthy()


@pytest.mark.long
def test_the_stream_goes_on_with_a_gap_when_its_node_loses_power(site):
    site.catch_up()
    site.lab.power_off("n0")
    assert any(each.has_gap for each in site.catch_up())
