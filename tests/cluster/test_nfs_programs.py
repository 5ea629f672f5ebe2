# SPDX-License-Identifier: GPL-3.0-or-later
"""Programs on the kernel's NFS client get no error when their address moves as planned."""

from __future__ import annotations

import shlex
import time

import pytest

from ctdbpy.lab import wait_until
from ctdbpy.lab.bed import Bed
from ctdbpy.lab.clients.programs import LinuxClient
from ctdbpy.lab.stack import StackSpec
from tests.cluster.handover import lock_node, other_than

pytestmark = [pytest.mark.long, pytest.mark.timeout(1800)]

MOVES = 5
#: Each of these calls fails if its request is executed twice.
NAMES = """
import itertools, os, sys
os.mkdir(sys.argv[1])
os.chdir(sys.argv[1])
for name in map(str, itertools.count()):
    os.mkdir(name)
    os.rmdir(name)
    open(name, "x").close()
    os.rename(name, "renamed")
    os.unlink("renamed")
    print("round", flush=True)
"""


@pytest.fixture(scope="module")
def bed():
    with Bed(StackSpec(3, "4.25", "cephfs"), ["nfs"]) as bed:
        yield bed


def wait_for_rounds(log):
    known = len(log.read_text())

    def has_gone_on():
        text = log.read_text()
        assert "Error" not in text, text.replace("round\n", "")
        return text[known:].count("round") > 2

    wait_until(f"the program of {log.name} goes on", has_gone_on, timeout_s=180, pause_s=0.5)


def test_no_request_is_executed_twice(bed):
    address = bed.addresses[0]
    with LinuxClient(bed, address, ["nfs3", "nfs4"]) as client:
        names = [
            (mount.on_client, f"{protocol}-{n}") for protocol, mount in client.mounts.items() for n in "ab"
        ]
        program = f"/usr/bin/python3 -IS -c {shlex.quote(NAMES)}"
        logs = [client.start(f"{program} {folder}/{name}", name) for folder, name in names]
        for number in range(MOVES + 1):
            if number:
                bed.ctl(f"ip move {address} {other_than(bed, bed.host_of(address))[1:]}")
            for log in logs:
                wait_for_rounds(log)


def test_a_linux_client_is_not_awaited_after_its_unmount(bed):
    address = bed.addresses[1]

    def is_recorded():
        return client.guest.name in bed.cluster.tool("n0", "pfetch", "ctdb_nfs.tdb", f"role@{address}").stdout

    with LinuxClient(bed, address, ["nfs3", "nfs4"]) as client:
        # After a visit of another node, the end of the server's entry alone proves nothing.
        home = bed.host_of(address)
        for number, host in enumerate((other_than(bed, home), home)):
            wait_until("the client is recorded", is_recorded, timeout_s=60)
            bed.ctl(f"ip move {address} {host[1:]}")
            client.run(f"touch /mnt/nfs4/visit-{number} /mnt/nfs3/visit-{number}")
        wait_until("the client is recorded", is_recorded, timeout_s=60)
        client.unmount("nfs4")
        # Without the unmount, the record would end 90 s after the host's last call.
        wait_until("its record is gone", lambda: not is_recorded(), timeout_s=45)


def test_an_nfsv3_client_locks_at_once_when_its_address_returns_to_a_node(bed):
    """Linux connects again from the same port, for which the nodes may still know an earlier connection."""
    address, home = bed.addresses[2], lock_node(bed)
    first, second = (host for host in bed.lab.nodes if host != home)
    with LinuxClient(bed, address, ["nfs3"]) as client:
        for host in (first, home, first, home, second, first, second):
            bed.ctl(f"ip move {address} {host[1:]}")
            bed.wait_no_grace()
            began_s = time.monotonic()
            client.run("flock /mnt/nfs3/returned true")
            assert time.monotonic() - began_s < 10, f"at {host}, with the lock node {home}"
