# SPDX-License-Identifier: GPL-3.0-or-later
"""Requests that wait at Ceph's MDS for a lost node neither delay its eviction, nor stall other work."""

from __future__ import annotations

import json
import time

import pytest

from ctdbpy.lab import wait_until
from ctdbpy.lab.bed import Bed
from ctdbpy.lab.stack import StackSpec

pytestmark = [pytest.mark.release(large=True), pytest.mark.timeout(1800)]

LIMIT_S = 120
OPS = "ceph daemon mds.a ops"
FIRST_CRASH = "grep -m1 -B30 -A30 'Caught signal' /var/log/ceph/ceph-mds.a.log"
#: A file with two writers has no size that a client could know. So each stat goes to the MDS, which then
#: takes the right to write from both.
_WRITER = """
import os, sys, time
path = sys.argv[1]
descriptor = os.open(path, os.O_RDWR | os.O_CREAT)
os.write(descriptor, b"data")
os.stat(path)
os.write(descriptor, b"data")
print("open", flush=True)
while not os.path.exists("/run/" + os.path.basename(path)):
    time.sleep(0.05)
os.stat(descriptor if path.endswith("getattr") else path)
"""


@pytest.fixture
def bed():
    with Bed(StackSpec(3, "4.25", "cephfs"), []) as built:
        yield built


def start_writer(lab, host, path):
    log = lab.path(host, f"/var/log/writer{path.replace('/', '-')}")
    lab.spawn(host, ["python3", "-c", _WRITER, path], log)
    assert wait_until("it has written", log.read_text, timeout_s=LIMIT_S) == "open\n"


def lose_node_during_stat(bed, lost, request):
    """The node's stat reaches the MDS, but the node never gets the revocation that it causes."""
    lab, path = bed.lab, f"/cluster/deep/{request}"
    lab.shell("n1", "mkdir -p /cluster/deep")
    start_writer(lab, "n1", path)
    start_writer(lab, lost, path)
    lab.silence("ceph", lost)
    lab.shell(lost, f"touch /run/{request}")
    lab.wait_for("ceph", f"{OPS} | grep -E 'getattr|lookup'", timeout_s=LIMIT_S)
    print(lab.shell("ceph", f"{OPS} | grep -E 'description|flag_point'"))
    lab.power_off(lost)
    lab.unsilence("ceph")
    return path


@pytest.mark.parametrize("request_name", ["getattr", pytest.param("lookup", marks=pytest.mark.long)])
def test_a_node_whose_stat_waits_for_itself_is_evicted_without_a_crash_of_the_mds(
    bed, request_name, lost="n0"
):
    address = bed.holders()[lost][0]
    path = lose_node_during_stat(bed, lost, request_name)
    began_s = time.monotonic()
    wait_until("the address has moved", lambda: bed.host_of(address), timeout_s=LIMIT_S, pause_s=0.3)
    print(f"the address has moved after {time.monotonic() - began_s:.1f} s")
    bed.lab.shell("n1", f"echo new >{path}; sync {path}", timeout_s=LIMIT_S)
    print(f"n1 has written after {time.monotonic() - began_s:.1f} s")
    logs = "".join(bed.cluster.log(host).read_text() for host in bed.lab.nodes)
    assert not bed.storage.crashes(), f"{logs}\n{bed.lab.shell('ceph', FIRST_CRASH)}"
    assert "the MDS was restarted first" in logs and "waits for another client" not in logs


@pytest.mark.long
def test_a_driver_that_must_not_restart_the_mds_leaves_such_a_session_to_ceph():
    setting = "cephfs restart_mds=no"
    with Bed(StackSpec(3, "4.25", "cephfs"), [], init_options=["--storage-driver", setting]) as bed:
        lab, address = bed.lab, bed.holders()["n0"][0]
        words = "the storage driver must not restart it"
        lab.wait_for("n1", f"ctdbctl status | tr -s ' \\n' ' ' | grep '{words}'", timeout_s=LIMIT_S)

        def logs():
            return "".join(bed.cluster.log(host).read_text() for host in lab.nodes)

        def mds_gids():
            return list(
                json.loads(lab.shell("ceph", "ceph fs dump -f json"))["filesystems"][0]["mdsmap"]["info"]
            )

        before = mds_gids()
        lose_node_during_stat(bed, "n0", "getattr")
        wait_until("the driver has refused", lambda: "restart_mds=no forbids" in logs(), timeout_s=LIMIT_S)
        assert mds_gids() == before and not bed.storage.crashes()
        wait_until("the address has moved", lambda: bed.host_of(address), timeout_s=LIMIT_S, pause_s=0.3)
        print(f"crashes of the MDS at Ceph's own timeout: {bed.storage.crashes()}")
        assert "the MDS was restarted first" not in logs()


@pytest.mark.long
def test_the_status_names_the_release_of_an_mds_that_an_eviction_can_crash(bed):
    release = json.loads(bed.lab.shell("ceph", "ceph daemon mds.a version"))["version"]
    words = f"an eviction can crash that of Ceph {release}"
    bed.lab.wait_for("n1", f"ctdbctl status | tr -s ' \\n' ' ' | grep '{words}'", timeout_s=LIMIT_S)
    assert bed.ctl("status --check", "n1").startswith("OK")


@pytest.mark.long
def test_the_lab_reports_a_crash_of_the_mds(bed):
    lose_node_during_stat(bed, "n0", "crash-getattr")
    sessions = json.loads(bed.lab.shell("ceph", "ceph daemon mds.a session ls"))
    for each in sessions:
        if each["client_metadata"]["hostname"] == "n0":
            bed.lab.shell("ceph", f"ceph osd blocklist add {each['inst'].split()[-1]}")
    assert len(wait_until("the MDS has crashed", bed.storage.crashes, timeout_s=LIMIT_S)) == 1


def is_private_work_stalled(lab, mount, name):
    """16 calls of n1 wait for files of n2, whose ceph-fuse is stopped."""
    folders = [f"{name}/{number}" for number in range(16)]
    lab.shell("n1", f"cd {mount}; mkdir -p {name}/own {' '.join(folders)}")
    lab.shell("n2", f"cd /cluster; for each in {' '.join(folders)}; do echo data >$each/file; done")
    client = lab.shell("n2", "pgrep -x ceph-fuse").strip()
    lab.shell("n1", f"cd {mount}; stat {name}/own {' '.join(folders)}")
    lab.shell("n2", f"kill -STOP {client}")
    try:
        for each in folders:
            lab.spawn("n1", ["cat", f"{mount}/{each}/file"], lab.path("n1", "/var/log/cat"))
        lab.wait_for("ceph", f"test $({OPS} | grep -c description) -ge 8", timeout_s=LIMIT_S)
        log = lab.path("n1", f"/var/log/{name}")
        lab.spawn("n1", ["sh", "-c", f"sleep 1; touch {mount}/{name}/own/new; echo done"], log)
        time.sleep(5)
        return not log.read_text()
    finally:
        lab.shell("n2", f"kill -CONT {client}")


@pytest.mark.long
def test_calls_that_wait_for_a_silent_node_stall_no_others_and_a_mount_with_few_threads_is_named(bed):
    lab = bed.lab
    assert "threads" not in bed.ctl("config check --local", "n1", check=False)
    assert not is_private_work_stalled(lab, "/cluster", "many")
    lab.shell("n1", f"mkdir /run/few; {bed.storage.mount_command('/', '/run/few')}")
    assert "only 10 threads at '/run/few'" in " ".join(
        bed.ctl("config check --local", "n1", check=False).split()
    )
    assert is_private_work_stalled(lab, "/run/few", "few")
