# SPDX-License-Identifier: GPL-3.0-or-later
"""One part of one node fails, with the shipped settings. Clients are served, and the status names it."""

from __future__ import annotations

import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress

import pytest

from ctdbpy.errors import LabError
from ctdbpy.lab import partial_faults, wait_until
from ctdbpy.lab.bed import GANESHA_PID_FILE, Bed
from ctdbpy.lab.clients import smb
from ctdbpy.lab.services import PASSWORD
from ctdbpy.lab.stack import StackSpec
from tests.cluster.smb_sessions import CLIENT_TIMEOUT_S, connect, serves, session_kept, status, wait, write

pytestmark = [pytest.mark.long, pytest.mark.timeout(900)]


@pytest.fixture(scope="class")
def bed():
    with Bed(3, ["smb"]) as bed:
        yield bed


def wait_served_without(bed, host):
    wait(bed, f"the others serve for {host}", lambda: not bed.holders()[host] and serves(bed))


class TestOnOneCluster:
    @pytest.fixture(autouse=True)
    def whole(self, bed):
        yield
        bed.wait_balanced()
        wait(bed, "all is well again", lambda: serves(bed) and status(bed).startswith("OK"), 120)

    def test_a_damaged_copy_is_replaced_and_kept(self, bed):
        dump = bed.ctl("dump")
        with session_kept(bed, "n0"):
            partial_faults.flip_bit(bed.lab, "n0", "ctdbpy_shares.tdb", b'"share/share"')
            partial_faults.damage_password(bed.lab, "n0", PASSWORD)
            wait(bed, "the copy is repaired", lambda: serves(bed) and "passdb.tdb" in status(bed))
        assert [bed.ctl("dump", host) for host in bed.lab.nodes] == [dump] * 3
        assert bed.ctl("db kept").count(".0.corrupted.") == 2
        bed.ctl("db dismiss")

    def test_an_unreadable_desired_state_stops_no_node_and_can_be_replaced(self, bed):
        dump = bed.lab.shell("n0", "ctdbctl dump | tee /tmp/nas.yaml")
        bed.lab.shell("n0", "ctdb pstore ctdbpy_shares.tdb nas broken")
        bed.restart_daemon("n2")
        bed.wait_balanced()
        assert serves(bed) and "apply --force" in status(bed)
        bed.ctl("apply /tmp/nas.yaml --force")
        assert bed.ctl("dump", "n2") == dump

    def test_a_stopped_smbd_is_named_and_does_not_hold_up_a_recovery(self, bed):
        lab = bed.lab
        with connect(bed, bed.holders()["n2"][0], 600) as client, session_kept(bed, "n2"):
            write(client, "hot")
            pid = lab.shell("n2", "smbstatus -L | awk -F'[: ]' '/ hot /{print $2}'").strip()

            def open_and_close():
                with suppress(OSError, LabError):
                    while True:
                        client.call(smb.close(client.call(smb.create("hot", 1, smb.OPEN)).handle))

            def holds_the_record():
                lab.shell("n2", f"kill -CONT {pid}; sleep 0.05; kill -STOP {pid}")
                is_locked = lab.shell("n2", "timeout 4 ctdb cattdb locking.tdb >/dev/null || echo yes")
                return is_locked and not serves(bed, "hot", bed.holders()["n0"])

            threading.Thread(target=open_and_close, daemon=True).start()
            try:
                wait_until("smbd is stopped inside a lock", holds_the_record, timeout_s=180)
                wait(bed, "the process is named", lambda: f"locked by process {pid} (smbd" in status(bed))
                wait(bed, "a recovery ends", lambda: lab.run("n0", ["ctdb", "recover"], timeout_s=45))
                assert serves(bed, "hot")
            finally:
                lab.shell("n2", f"kill -KILL {pid} || true")

    def test_a_dead_public_port_loses_its_address_and_gets_it_back(self, bed):
        with session_kept(bed, "n0"):
            bed.lab.cut("n2", "public", manner="silent")
            try:
                wait_served_without(bed, "n2")
                assert "'pub0' has a link" in status(bed)
            finally:
                bed.lab.mend("n2")

    def test_a_node_that_starts_with_a_dead_public_port_does_not_keep_an_address(self, bed):
        bed.lab.cut("n2", "public", manner="silent")
        try:
            bed.restart_daemon("n2")
            wait(bed, "the port is named", lambda: "'pub0' has a link" in status(bed))
            wait_served_without(bed, "n2")
        finally:
            bed.lab.mend("n2")

    def test_an_address_that_came_while_its_port_was_dead_is_announced_again(self, bed):
        lab, (address,) = bed.lab, bed.holders()["n0"]
        # Like a router, the client does not ask again for a long time.
        lab.shell("c0", "sysctl net.ipv4.neigh.pub0.delay_first_probe_time=3600")
        assert serves(bed)
        lab.cut("n2", "public", manner="silent")
        try:
            lab.shell("n0", f"ctdb moveip {address} 2; sleep 6")
        finally:
            lab.mend("n2")
        wait(bed, "the client finds the new node", lambda: serves(bed), 30)
        assert bed.host_of(address) == "n2"
        bed.ctl("ip distribute")

    def test_a_lossy_port_is_avoided_and_without_another_path_its_node_is_left_out(self, bed):
        with session_kept(bed, "n0"):
            try:
                with session_kept(bed, "n2"):
                    partial_faults.lose_packets(bed.lab, "n2", 20)
                    time.sleep(40)
                    assert "the second path is in use" in status(bed)
                for peer in ("n0", "n1"):
                    bed.lab.silence("n2", peer, "public")
                wait_served_without(bed, "n2")
                assert "its link fails" in status(bed)
            finally:
                partial_faults.lose_packets(bed.lab, "n2", 0)
                bed.lab.mend("n2")

    def test_nothing_moves_for_a_fault_that_all_nodes_have(self, bed):
        holders = bed.holders()
        with session_kept(bed, "n0"), session_kept(bed, "n1"), session_kept(bed, "n2"):
            for host in bed.lab.nodes:
                partial_faults.lose_packets(bed.lab, host, 3)  # A packet passes two ports.
                bed.lab.cut(host, "public", manner="silent")
            time.sleep(CLIENT_TIMEOUT_S)
            for host in bed.lab.nodes:
                partial_faults.lose_packets(bed.lab, host, 0)
                bed.lab.mend(host)
        assert bed.holders() == holders

    @pytest.mark.timeout(1500)
    @pytest.mark.parametrize(
        ("hosts", "seconds"), [(["n2"], 150), (["n0", "n1", "n2"], 900)], ids=["one", "all"]
    )
    def test_nothing_moves_while_nodes_are_at_a_load_of_30(self, bed, hosts, seconds):
        holders, lab = bed.holders(), bed.lab
        load = f"for _ in $(seq {30 // len(hosts)}); do timeout {seconds} sha256sum /dev/zero & done; wait"
        with ExitStack() as stack:
            clients = [stack.enter_context(connect(bed, each, CLIENT_TIMEOUT_S)) for each in bed.addresses]
            jobs = [lab.spawn(host, ["sh", "-c", load], lab.path(host, "/tmp/load")) for host in hosts]
            while any(each.poll() is None for each in jobs):
                for client in clients:
                    client.call(smb.close(write(client)))
                time.sleep(0.5)
        assert bed.holders() == holders

    def test_a_node_with_a_dead_disk_is_left_out(self, bed):
        with session_kept(bed, "n0"):
            partial_faults.fail_disk(bed.lab, "n2")
            try:
                wait_served_without(bed, "n2")
                assert "cannot write to '/var/lib/ctdb" in status(bed)
            finally:
                bed.lab.power_off("n2")
                bed.boot("n2")


@pytest.fixture(scope="module")
def ceph_bed():
    with Bed(StackSpec(3, "4.25", "cephfs"), ["smb"]) as bed:
        yield bed


def mount_with_default_threads(bed, host):
    """Leave ceph-fuse its ten threads, as a site does that has not followed the advice of `config check`."""
    script = """
        ctdbctl node drain --yes --clients-limit 0
        sed s/,max_threads=1000// /etc/fstab >/run/fstab
        umount -l /cluster
        mount --fstab /run/fstab /cluster
        ctdbctl node resume
    """
    bed.lab.shell(host, script)
    wait(bed, "the node is back", lambda: bed.balance() and serves(bed), 180)
    bed.wait_balanced()


def test_a_pause_of_all_osds_costs_the_busiest_node_nothing_but_its_own_fault_is_cured(ceph_bed):
    def append(client, name, *, flushes):
        handle, size = write(client, name), 1
        while not ended.wait(0.1):
            client.call(smb.write(handle, size, b"x" * 4096))
            size += 4096
            if flushes:
                client.call(smb.flush(handle))
        client.call(smb.close(handle))
        return size

    bed, ended = ceph_bed, threading.Event()
    mount_with_default_threads(bed, "n2")
    holders = bed.holders()
    with ExitStack() as stack:
        # These take all threads of n2. The first client copies a file, and does not flush it.
        hosts = ["n2"] * 14 + ["n0", "n1"]
        clients = [stack.enter_context(connect(bed, holders[each][0], 120)) for each in hosts]
        pool = stack.enter_context(ThreadPoolExecutor(len(clients)))
        stack.callback(ended.set)
        jobs = [pool.submit(append, each, f"busy{n}", flushes=n > 0) for n, each in enumerate(clients)]
        time.sleep(5)
        bed.lab.shell("ceph", "ceph osd pause")
        try:
            time.sleep(50)
            print(said := status(bed))
        finally:
            bed.lab.shell("ceph", "ceph osd unpause")
        assert bed.lab.address("n2", "private") not in bed.lab.shell("ceph", "ceph osd blocklist ls")
        time.sleep(25)
    for number, job in enumerate(jobs):
        assert job.result() == int(bed.lab.shell("n0", f"tr -dc x </cluster/share/busy{number} | wc -c"))
    assert bed.holders() == holders

    with session_kept(bed, "n0"), connect(bed, holders["n2"][0]) as client:
        write(client, sharing=0)
        # The others' proof must not need the capabilities that this gives the node.
        bed.lab.shell("n2", "touch /cluster/new; ls -la /cluster")
        bed.lab.silence("n2", "ceph")
        wait_served_without(bed, "n2")
    bed.lab.mend("n2")
    wait(bed, "the node is back", lambda: bed.balance() and serves(bed), 180)
    bed.wait_balanced()
    assert "'/cluster' does not answer" in said, "the load has not held up the probe during the pause"


def test_a_node_that_loses_its_storage_is_evicted_but_a_stall_of_all_moves_nothing(ceph_bed):
    bed = ceph_bed
    with session_kept(bed, "n0"), connect(bed, bed.holders()["n2"][0]) as client:
        write(client, sharing=0)
        bed.lab.silence("n2", "ceph")
        with pytest.raises(TimeoutError):
            write(client, "new")  # Its smbd now hangs in the kernel, where SIGKILL does not end it.
        wait_served_without(bed, "n2")
        assert "'/cluster' does not answer" in status(bed)
    bed.lab.mend("n2")
    wait(bed, "the node is back", lambda: bed.balance() and serves(bed), 180)
    bed.wait_balanced()
    with session_kept(bed, "n0"), session_kept(bed, "n1"), session_kept(bed, "n2"):
        bed.storage.stall()
        time.sleep(120)
        bed.storage.resume()
        wait(bed, "the stall is over", lambda: serves(bed) and status(bed).startswith("OK"), 120)


def test_a_node_that_boots_before_its_storage_is_ready_mounts_later(ceph_bed):
    bed = ceph_bed
    # A node learns in its first health check of the share which mount that needs.
    bed.lab.wait_for("n2", "grep /cluster /var/lib/ctdb/scripts/lasting/samba.mounts; sync -f /var/lib/ctdb")
    bed.lab.power_off("n2")
    bed.lab.silence("n2", "ceph")
    log = bed.cluster.log("n2")
    before = log.read_text().count("mounting again")
    bed.boot("n2")
    wait(bed, "the daemon retries", lambda: log.read_text().count("mounting again") > before, 240)
    bed.lab.mend("n2")
    wait(bed, "the node is back", lambda: bed.balance() and serves(bed), 240)


def test_an_nfs_server_that_ends_before_it_answers_keeps_no_capabilities():
    with Bed(StackSpec(2, "4.25", "cephfs"), ["nfs"]) as bed:
        lab, first = bed.lab, bed.lab.shell("n0", f"cat {GANESHA_PID_FILE}").strip()
        count = """$(ceph tell mds.a session ls | grep -c '"uuid": "ganesha-')"""
        chain = "chain in { type filter hook input priority 0; tcp dport 2049 reject with tcp reset; }"
        lab.shell("n0", f"nft 'table inet mute {{ {chain}; }}'")
        bed.kill_nfs_server("n0")
        lab.wait_for("n0", f"test $(cat {GANESHA_PID_FILE}) != {first}; sleep 1; test {count} = 2")
        lab.shell("n0", "mount --bind /bin/false /usr/bin/ganesha.nfsd")  # No successor ends its session.
        bed.kill_nfs_server("n0")
        lab.wait_for("ceph", f"test {count} = 1", timeout_s=CLIENT_TIMEOUT_S)
