# SPDX-License-Identifier: GPL-3.0-or-later
"""A power cut in the lab destroys what a node had not synced, and no acknowledged commit is among that."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

from ctdbpy.lab import Lab, wait_until
from ctdbpy.lab.services import Cluster
from tests.cluster.committer import Committers

pytestmark = pytest.mark.skipif(
    not os.access("/dev/loop-control", os.W_OK), reason="this machine has no loop devices"
)
DISKS = ["ext4", pytest.param("xfs", marks=pytest.mark.long)]
POWER_CYCLE = """
from ctdbpy.lab import Lab
with Lab(nodes=1, clients=0) as lab:
    lab.shell("n0", "cd /var/lib/ctdb; printf kept >file; sync file .")
    lab.power_off("n0")
    lab.power_on("n0")
    print(lab.status()[0]["disk"], lab.path("n0", "/var/lib/ctdb/file").read_text())
"""


@pytest.mark.release
@pytest.mark.parametrize("disk", DISKS)
def test_a_power_cut_destroys_only_the_data_that_was_not_synced(disk):
    with Lab(nodes=1, clients=0, disk=disk) as lab:
        assert lab.shell("n0", "findmnt -no FSTYPE /var/lib/ctdb").strip() == disk
        lab.shell("n0", "cd /var/lib/ctdb; echo old >file; sync file .; echo new >>file")
        file = lab.path("n0", "/var/lib/ctdb/file")
        assert file.read_text() == "old\nnew\n"
        lab.power_off("n0")
        assert file.read_text() == "old\n"

        file.write_text("changed while it was off\n")
        lab.power_on("n0")
        lab.power_off("n0")
        assert file.read_text() == "changed while it was off\n"


@pytest.mark.release
@pytest.mark.parametrize(
    ("devices", "disk"), [("mknod /dev/loop-control c 10 237", "ext4"), (":", "directory")]
)
def test_in_a_container_a_lab_uses_loop_devices_if_it_may(devices, disk):
    container = f"""
        mount -t tmpfs -o mode=755 none /dev
        mknod -m 666 /dev/null c 1 3
        mkdir /dev/shm
        {devices}
        exec "$@"
        """
    argv = ["unshare", "--mount", "sh", "-ec", container, "sh", sys.executable, "-c", POWER_CYCLE]
    assert subprocess.run(argv, stdout=subprocess.PIPE, text=True, check=True).stdout == f"{disk} kept\n"


def _loop_devices(lab_name):
    found = []
    for path in Path("/sys/block").glob("loop*/loop/backing_file"):
        try:
            found += [path] if f"/{lab_name}/" in path.read_text() else []
        except OSError:
            continue  # Its lab has just gone down.
    return found


@pytest.mark.release
def test_a_lab_gets_more_loop_devices_than_the_machine_had_and_returns_them():
    with Lab(nodes=9, clients=0) as lab:
        assert len(_loop_devices(lab.name)) == 9
    wait_until("the devices are free", lambda: not _loop_devices(lab.name), timeout_s=60)


@pytest.mark.release
@pytest.mark.parametrize("disk", DISKS)
def test_acknowledged_commits_survive_power_cuts_of_all_nodes(disk):
    with Lab(nodes=3, clients=0, disk=disk) as lab:
        cluster = Cluster(lab, "ctdbpy", patient=True, cluster_lock=False)
        committers = Committers(cluster)
        cluster.configure()
        for cuts in range(3):
            cluster.up()
            if cuts:
                committers.assert_none_lost(*lab.nodes)
            if cuts == 2:
                break
            committers.start("n0", "n2")
            committers.wait_for_commits("n0", "n2")
            # The nodes fail together: none of them has the time to recover without the others.
            for action in (lab.freeze, lab.power_off, lab.power_on):
                for host in lab.nodes:
                    action(host)
