# SPDX-License-Identifier: GPL-3.0-or-later
"""The lab's stacks are what they claim to be, and `./dev bench clients` measures on them."""

from __future__ import annotations

import subprocess
import sys

import pytest

from benchmarks.outages import faults, trial
from ctdbpy.lab import Lab
from ctdbpy.lab.services import PASSWORD, USER
from ctdbpy.lab.stack import Stack, StackSpec

# The first run downloads a Debian, and builds the package for it.
pytestmark = [pytest.mark.long, pytest.mark.timeout(1800)]

_MOUNTED_AS = {"shared": "fuse", "cephfs": "fuse.ceph-fuse", "gluster": "fuse.glusterfs"}


@pytest.mark.parametrize(
    ("spec", "flavour"),
    [
        (StackSpec(2, "4.17", "cephfs", domain=True), "ctdbpy"),
        (StackSpec(3, "4.17", "gluster"), "debian"),
        (StackSpec(3, "4.22", "gluster-servers", domain=True), "ctdbpy"),
        (StackSpec(2, "4.25", "shared", domain=True), "debian"),
    ],
    ids=str,
)
def test_a_stack_serves_the_same_files_at_all_addresses_also_after_a_boot(spec, flavour):
    with Stack(spec, flavour) as stack:
        lab = stack.lab
        for host in lab.nodes:
            assert lab.shell(host, "smbd --version").startswith(f"Version {spec.samba}.")
            mounted = lab.shell(host, "findmnt --noheadings --output FSTYPE --target /cluster/.ctdb/lock")
            assert mounted.split()[-1] == _MOUNTED_AS[spec.fs.removesuffix("-servers")]
            owner = lab.shell(host, "dpkg --search /usr/bin/ctdb").partition(":")[0]
            assert owner == {"ctdbpy": "ctdbpy", "debian": "ctdb"}[flavour]

        def smbclient(address, commands):
            login = [f"{USER}@LAB.TEST%{PASSWORD}", "--use-kerberos=required"]
            login = login if spec.domain else [f"{USER}%{PASSWORD}"]
            argv = ["smbclient", "//nas.lab.test/share", "-I", address, "-U", *login, "-c", commands]
            return lab.run("c0", argv, timeout_s=120).stdout

        smbclient(stack.addresses[0], "put /etc/hostname greeting")
        assert lab.shell("n1", "stat -c %U /cluster/share/greeting").strip() == stack.user

        stack.cluster.stop("n1")
        lab.shell("n1", "umount --lazy /cluster; sync -f /var/lib/ctdb")
        lab.power_off("n1")
        stack.boot("n1")
        stack.storage.wait_healthy()
        stack.wait_serving()
        for address in stack.addresses:
            assert smbclient(address, "get greeting -").startswith("c0\n")


def test_lab_up_takes_the_options_of_a_stack(request):
    name = "stack-options"
    argv = [sys.executable, "-m", "ctdbpy.lab", "up", "1", "--samba", "4.25", "--name", name]
    request.addfinalizer(lambda: Lab.find(name).down())
    assert "is open to clara" in subprocess.run(argv, stdout=subprocess.PIPE, text=True, check=True).stdout
    lab = Lab.find(name)
    assert lab.shell("n0", "ctdbctl status").startswith("OK")
    # Not the versions of the tree's environment, which can hide a fault.
    assert lab.shell("n0", "python3 -c 'import impacket; print(impacket.__file__)'").startswith("/usr/lib/")


def _measure(row):
    (fault,) = faults.chosen(row)
    with Stack(StackSpec(3, "4.22"), "ctdbpy") as stack:
        return trial.measure(stack, fault)


def test_the_benchmark_sees_that_a_short_stall_only_makes_clients_wait():
    result = _measure("stall:3")
    assert result.bystanders is None
    assert result.hit.wait_s > 2.5
    assert (result.hit.sessions_lost, result.hit.errors, result.hit.writes_lost) == (0, [], 0)


def test_the_benchmark_tells_the_clients_of_a_lost_node_from_bystanders():
    result = _measure("power")
    assert (result.hit.sessions_lost, result.bystanders.sessions_lost) == (trial.CLIENTS_PER_ADDRESS, 0)
    assert (result.hit.writes_lost, result.bystanders.writes_lost) == (0, 0)
