# SPDX-License-Identifier: GPL-3.0-or-later
"""A storage driver is never worse than none: it hits only the lost boot, and its faults stop no failover."""

from __future__ import annotations

import json
from contextlib import contextmanager

import pytest
import yaml

from ctdbpy.lab import Lab, wait_until
from ctdbpy.lab.services import Cluster
from ctdbpy.lab.stack import Stack, StackSpec
from ctdbpy.lab.stack.storage import CephFs
from tests.cluster.storage_writers import (
    LIMIT_S,
    keep_writing,
    releases,
    stack_with_driver,
    take_over,
    without_timeouts,
)

pytestmark = [pytest.mark.long, pytest.mark.timeout(3600)]

_BLOCK = """nft -f - <<END
table inet blocked {{
  chain input {{ type filter hook input priority 0; ip saddr {address} jump daemon; }}
  chain output {{ type filter hook output priority 0; ip daddr {address} jump daemon; }}
  chain daemon {{
    meta l4proto {{tcp, udp}} th dport 4379 drop
    meta l4proto {{tcp, udp}} th sport 4379 drop
  }}
}}
END"""
_PROBE = """
import json
from ctdbpy.admin.configuration.storage_driver import probe_driver
print(json.dumps(probe_driver()))
"""
_COVERAGE = """
import os
from ctdbpy.daemon.helpers.storage_drivers.cephfs import CephFsDriver
CephFsDriver().check_coverage()
os._exit(0)
"""
_HOLD = """
import fcntl, signal
fcntl.lockf(file := open("/cluster/file", "w"), fcntl.LOCK_EX)
print("held", flush=True)
signal.pause()
"""
_SECOND_FILE_SYSTEM = """
ceph osd pool create metadata2 1; ceph osd pool create data2 1
ceph fs new other metadata2 data2
"""
_START_MDS = """
ceph auth get-or-create mds.b mon 'allow *' osd 'allow *' mds 'allow *' >>/etc/ceph/keyring
ceph-mds --id b --pid-file /run/ceph/b.pid
"""


def roles(stack):
    """The leader, and a node that is not."""
    leader = stack.cluster.leader("n0")
    return leader, next(host for host in reversed(stack.lab.nodes) if host != leader)


@contextmanager
def daemons_cut_off(lab, host):
    """The other daemons exchange no packet with this host. The file system is not affected."""
    others = [each for each in lab.nodes if each != host]
    for each in others:
        lab.shell(each, _BLOCK.format(address=lab.address(host, "private")))
    yield
    for each in others:
        lab.shell(each, "nft delete table inet blocked")


def probe(lab, host):
    """What `cluster init` and `migrate` find on a host."""
    return json.loads(lab.run(host, ["python3", "-c", _PROBE], timeout_s=LIMIT_S).stdout)


def clients_of(lab, host, fs="nas"):
    sessions = json.loads(lab.shell("ceph", f"ceph tell mds.{fs}:0 session ls"))
    return {each["id"] for each in sessions if each["client_metadata"]["hostname"] == host}


@pytest.mark.parametrize("is_linked", [False, True], ids=["mounted", "linked"])
def test_on_cephfs_a_host_that_reboots_within_the_tolerance_loses_only_its_old_sessions(is_linked):
    with stack_with_driver("cephfs", tolerance_s=60) as stack:
        lab = stack.lab
        leader, victim = roles(stack)
        lab.shell(leader, "mkdir /cluster/deep; touch /cluster/deep/file")
        lab.shell(victim, "mkdir /run/late; ceph-fuse /run/late")
        keep_writing(lab, victim, "/run/late/deep/file")
        lab.power_off(victim)
        with daemons_cut_off(lab, victim):
            old = clients_of(lab, victim)
            lab.power_on(victim)
            stack.storage.mount(victim)
            new = clients_of(lab, victim) - old
            assert (len(old), len(new)) == (2, 1)
            if is_linked:
                stack.cluster.start(victim)
        take_over(lab, leader, "/cluster/deep/file")
        if not is_linked:
            stack.cluster.start(victim)
        stack.wait_serving()
        assert clients_of(lab, victim) == new
        assert lab.shell(victim, "cat /cluster/deep/file") == "new"
        until = json.loads(lab.shell("ceph", "ceph osd dump --format json"))["blocklist"].values()
        tomorrow = lab.shell("ceph", "date --iso-8601 --date tomorrow").strip()
        assert sum(each > tomorrow for each in until) == 2


def test_on_cephfs_after_a_blackout_each_node_evicts_its_earlier_boot_and_keeps_its_new_mount():
    with stack_with_driver("cephfs") as stack:
        lab = stack.lab
        keep_writing(lab, "n2", "/cluster/file")
        old = {host: clients_of(lab, host) for host in lab.nodes}
        for host in lab.nodes:
            lab.power_off(host)
        for host in lab.nodes:
            stack.boot(host)
        take_over(lab, "n0", "/cluster/file")
        stack.wait_serving()
        for host in lab.nodes:
            stack.cluster.wait_logged(
                host, f"has released the earlier boot of node {host[1:]}", timeout_s=LIMIT_S
            )
            assert len(new := clients_of(lab, host)) == 1 and not new & old[host]
            assert lab.shell(host, "cat /cluster/file") == "new"


def test_on_cephfs_a_session_whose_stat_waits_for_another_lost_node_is_evicted_after_that_one():
    with stack_with_driver("cephfs", tolerance_s=60) as stack:
        lab = stack.lab
        mds = lab.shell("ceph", "pgrep -x ceph-mds")
        # Not in the root directory: a new mount would wait for the lost node, too.
        lab.shell("n1", "mkdir /cluster/deep; touch /cluster/deep/file")
        keep_writing(lab, "n0", "/cluster/deep/file")
        lab.power_off("n0")
        lab.spawn("n2", ["stat", "/cluster/deep/file"], lab.path("n2", "/var/log/stat"))
        lab.wait_for("ceph", "ceph tell mds.nas:0 ops | grep -E 'getattr|lookup'")
        lab.power_off("n2")
        stack.boot("n2")
        lab.wait_for("ceph", "grep 'asok_command: dump_ops_in_flight' /var/log/ceph/ceph-mds.a.log")
        stack.boot("n0")
        take_over(lab, "n1", "/cluster/deep/file")
        lab.wait_for("ceph", "test $(ceph tell mds.nas:0 session ls | grep -c '\"hostname\"') = 3")
        assert lab.shell("ceph", "pgrep -x ceph-mds") == mds
        assert "respawn!" not in lab.path("ceph", "/var/log/ceph/ceph-mds.a.log").read_text()


def test_on_cephfs_a_session_that_a_node_opens_while_it_is_cut_off_is_fenced():
    with stack_with_driver("cephfs", tolerance_s=15) as stack:
        lab = stack.lab
        leader, victim = roles(stack)
        with daemons_cut_off(lab, victim):
            lab.shell(victim, "mkdir /run/late; ceph-fuse /run/late")
            writer = keep_writing(lab, victim, "/run/late/file")
            take_over(lab, leader, "/cluster/file")
            assert writer.wait(timeout_s=LIMIT_S) != 0
        assert lab.shell(leader, "cat /cluster/file") == "new"


def test_on_cephfs_other_file_systems_are_neither_evicted_nor_needed_and_a_killed_daemon_costs_no_mount():
    with stack_with_driver("cephfs") as stack:
        lab, cluster = stack.lab, stack.cluster
        leader, victim = roles(stack)
        lab.shell("ceph", _SECOND_FILE_SYSTEM + _START_MDS)
        lab.wait_for("ceph", "ceph fs get other | grep up:active")
        lab.shell(victim, "mkdir /run/other; ceph-fuse --client_fs other /run/other")
        found = probe(lab, victim)
        assert (found["setting"], found["used"]) == ("cephfs user=ctdbpy", ["nas", "other"])

        # As when a container is killed, no guard is left to say that the daemon has ended.
        before, pid = clients_of(lab, victim), cluster.pid(victim)
        lab.shell(victim, f"pids=$(pgrep --parent {pid}); kill -STOP {pid}; kill -KILL $pids {pid}")
        stack.cluster.wait_logged(leader, f"node {victim[1:]} is fenced", timeout_s=LIMIT_S)
        cluster.start(victim)
        stack.wait_serving()
        assert clients_of(lab, victim) == before

        lab.power_off(victim)
        stack.cluster.wait_logged(leader, "has released lost node", timeout_s=LIMIT_S)
        assert clients_of(lab, victim, "other") and not clients_of(lab, victim)
        stack.boot(victim)
        stack.wait_serving()

        lab.shell("ceph", "kill -KILL $(cat /run/ceph/b.pid)")
        leader, victim = roles(stack)
        keep_writing(lab, victim, "/cluster/file")
        lab.power_off(victim)
        take_over(lab, leader, "/cluster/file")
        lab.wait_for("ceph", "ceph fs get other | grep laggy")
        assert probe(lab, leader)["used"] == ["nas"]


def test_on_cephfs_the_eviction_follows_an_mds_that_dies_with_the_node_to_its_standby():
    with stack_with_driver("cephfs") as stack:
        lab = stack.lab
        leader, victim = roles(stack)
        active = lab.shell("ceph", "pgrep -x ceph-mds").strip()
        # Without an eviction the standby would wait that long for the lost node's session.
        lab.shell("ceph", f"ceph config set mds mds_reconnect_timeout 3000; {_START_MDS}")
        lab.wait_for("ceph", "ceph mds stat | grep up:standby")
        keep_writing(lab, victim, "/cluster/file")
        lab.shell("ceph", f"kill -STOP {active}")
        lab.power_off(victim)
        take_over(lab, leader, "/cluster/file")
        assert "has no active MDS" in stack.cluster.log(leader).read_text()


def test_on_cephfs_the_cluster_goes_on_after_the_session_timeout_if_the_eviction_fails():
    with stack_with_driver("cephfs") as stack:
        lab, cluster = stack.lab, stack.cluster
        lab.shell("ceph", "ceph fs set nas session_timeout 30")
        lab.shell("ceph", "ceph auth caps client.ctdbpy mds 'allow *' mon 'allow r'")
        lab.shell("n0", "sed -i '/client.admin/,+4d' /etc/ceph/keyring")
        assert "refuses 'osd blocklist'" in probe(lab, "n0")["problem"]
        # Ceph checks the rights when a client connects.
        for host in lab.nodes:
            cluster.stop(host)
            cluster.start(host)
            cluster.wait_healthy()
        stack.wait_serving()
        leader, victim = roles(stack)
        (address,) = stack.holders()[victim]
        lab.power_off(victim)
        stack.cluster.wait_logged(leader, "the cluster goes on without fencing it", timeout_s=LIMIT_S)
        lab.wait_for(leader, f"smbclient -N -L //{address}")
        assert not releases(stack)


def test_on_cephfs_only_a_confirmed_eviction_that_covers_all_shares_replaces_a_silent_fence_device():
    stack = Stack(StackSpec(3, "4.25", "cephfs"), "ctdbpy", clients=2, storage_driver=True, cluster_file=True)
    lab, cluster, configure = stack.lab, stack.cluster, stack.cluster.configure

    def configure_with_devices():
        configure()
        # This host stands for controllers without power.
        lab.cut("c1", manner="silent")
        device = {"ipmi": lab.address("c1"), "username": "fencer", "password file": "/etc/ctdbpy/secret"}
        for host in lab.nodes:
            lab.shell(host, "umask 077; echo word >/etc/ctdbpy/secret")
            file = lab.path(host, "/etc/ctdbpy/cluster.yaml")
            document = yaml.safe_load(file.read_text())
            document["settings"]["cluster"]["fence by eviction"] = "yes"
            for node in document["nodes"]:
                node["fence"] = [device | {"port": 623 + node["number"]}]
            file.write_text(yaml.safe_dump(document))

    cluster.configure = configure_with_devices
    with without_timeouts(stack):
        leader, victim = roles(stack)
        (address,) = stack.holders()[victim]
        writer = keep_writing(lab, victim, "/cluster/file")
        lab.freeze(victim, silent=True)
        take_over(lab, leader, "/cluster/file")
        stack.cluster.wait_logged(
            leader, "is fenced: CephFS says that it has evicted the node", timeout_s=LIMIT_S
        )
        lab.wait_for(leader, f"smbclient -N -L //{address}")
        print(cluster.log_end(leader, 30))
        assert "the next device is tried" in cluster.log(leader).read_text()
        lab.thaw(victim)
        assert writer.wait(timeout_s=LIMIT_S) != 0
        assert lab.shell(leader, "cat /cluster/file") == "new"

        lab.shell(leader, "printf '[far]\\npath=/\\nvfs objects=glusterfs\\n' >>/etc/samba/smb.conf")
        lab.wait_for(leader, f"python3 -c '{_COVERAGE}' 2>&1 | grep 'samba uses glusterfs'")


def test_on_cephfs_rights_that_are_revoked_later_are_reported_until_they_are_back():
    with Lab(nodes=2, clients=0, servers=["ceph"]) as lab:
        for host in (*lab.nodes, "ceph"):
            lab.shell(host, "mkdir -p /etc/ceph")
        CephFs(lab).create()
        blocklist = 'allow r, allow command "osd blocklist"'

        def grant(mds, mon):
            lab.shell("ceph", f"ceph auth caps client.ctdbpy mds '{mds}' mon '{mon}'")

        def wait_until_tested(refusal):
            def agrees():
                tested = cluster.lab.ctdbctl("n0", "fence", "test", "1", timeout_s=60.0)
                print(tested.stdout, tested.stderr)
                return refusal in tested.stdout + tested.stderr if refusal else tested.returncode == 0

            wait_until(f"the rehearsal says '{refusal}'", agrees, timeout_s=45, pause_s=3)

        grant("allow *", "allow r")
        cluster = Cluster(lab, "ctdbpy", storage_driver=CephFs.driver, patient=True)
        cluster.configure()
        cluster.up()
        wait_until(
            "status names the key",
            lambda: (
                "ceph_key_refused" in cluster.lab.ctdbctl("n0", "status", "--json", timeout_s=60.0).stdout
            ),
            timeout_s=45,
        )
        assert "refuses 'osd blocklist'" in cluster.lab.ctdbctl("n0", "status", timeout_s=60.0).stdout
        grant("allow *", f"{blocklist} with blocklistop=add")
        wait_until_tested("")
        grant("allow rw", blocklist)
        wait_until_tested("refuses 'session ls'")
        grant("allow *", blocklist)
        lab.shell("n0", "mv /etc/ceph/keyring /etc/ceph/away")
        wait_until_tested("cannot connect to Ceph")
        lab.shell("n0", "mv /etc/ceph/away /etc/ceph/keyring")
        wait_until_tested("")
        assert not json.loads(lab.shell("ceph", "ceph osd dump --format json"))["blocklist"]


def test_on_glusterfs_a_live_host_and_other_volumes_keep_their_connections():
    with stack_with_driver("gluster") as stack:
        lab = stack.lab
        leader, victim = roles(stack)
        bricks = " ".join(f"{host}:/var/local/vms" for host in lab.nodes)
        lab.shell(leader, f"gluster --mode=script volume create vms replica 3 {bricks} force")
        lab.shell(leader, "gluster volume start vms")
        lab.wait_for(
            victim, f"mkdir -p /run/vms; mount -t glusterfs {victim}:/vms /run/vms; mountpoint /run/vms"
        )
        assert probe(lab, victim)["used"] == ["nas", "vms"]
        bystander = keep_writing(lab, victim, "/run/vms/disk")
        with daemons_cut_off(lab, victim):
            lab.wait_for(leader, "ctdb status | grep -x Size:2")
        lab.wait_for(victim, "ctdb unban; ctdb nodestatus all")
        assert not releases(stack)

        keep_writing(lab, victim, "/cluster/file")
        lab.freeze(victim)
        take_over(lab, leader, "/cluster/file")
        lab.thaw(victim)
        lab.wait_for(victim, "ctdb unban; ctdb nodestatus all")
        taken = "import fcntl; fcntl.lockf(open('/run/vms/disk', 'r+'), fcntl.LOCK_EX | fcntl.LOCK_NB)"
        lab.shell(leader, f"mkdir /run/vms; mount -t glusterfs {leader}:/vms /run/vms")
        assert (
            "BlockingIOError"
            in lab.run(leader, ["python3", "-c", taken], timeout_s=LIMIT_S, check=False).stderr
        )
        lab.path(victim, "/run/stop").touch()
        assert bystander.wait(timeout_s=LIMIT_S) == 0


def test_on_glusterfs_a_brick_that_was_cut_off_drops_the_locks_of_the_ended_connections():
    with stack_with_driver("gluster") as stack:
        lab = stack.lab
        leader, victim = roles(stack)
        # It is idle: with answers in flight, the brick would learn of the end by its retransmissions.
        holder = lab.spawn(leader, ["python3", "-c", _HOLD], lab.path(leader, "/var/log/holder"))
        lab.wait_for(leader, "grep held /var/log/holder")
        lab.cut(victim, "private", manner="silent")
        stack.cluster.wait_logged(leader, "has released lost node", timeout_s=LIMIT_S)
        holder.kill()
        lab.mend(victim)
        stack.wait_serving()
        take_over(lab, victim, "/cluster/file")


def test_on_glusterfs_the_locks_of_a_host_that_reboots_within_the_tolerance_are_freed():
    with stack_with_driver("gluster", tolerance_s=60) as stack:
        lab = stack.lab
        leader, victim = roles(stack)
        keep_writing(lab, victim, "/cluster/file")
        lab.power_off(victim)
        with daemons_cut_off(lab, victim):
            stack.boot(victim)
            writer = keep_writing(lab, victim, "/cluster/other")
        take_over(lab, leader, "/cluster/file")
        stack.wait_serving()
        lab.path(victim, "/run/stop").touch()
        assert writer.wait(timeout_s=LIMIT_S) == 0


def test_on_glusterfs_a_host_is_not_ok_to_stop_until_the_other_bricks_are_online_and_healed():
    with stack_with_driver("gluster") as stack:
        check_ok_to_stop(stack.lab)


def check_ok_to_stop(lab):
    def refusal(node):
        return lab.shell("n0", f"! ctdbctl node ok-to-stop {node} 2>&1")

    lab.wait_for("n0", "ctdbctl node ok-to-stop 1")
    lab.shell("n2", "gluster volume heal nas disable; kill -KILL $(cat /run/gluster/vols/nas/*-brick.pid)")
    lab.shell("n0", "echo new >/cluster/file; sync /cluster/file")
    assert "1 of 3 bricks left, 2 needed, n2:/var/local/brick is offline" in refusal(1)
    lab.shell("n0", "ctdbctl node ok-to-stop 2; ctdbctl node ok-to-stop 1 --action stop")
    lab.shell("n0", "gluster volume start nas force")
    wait_until("the brick is back", lambda: "has files to heal" in refusal(1), timeout_s=LIMIT_S)
    lab.shell("n0", "gluster volume heal nas enable")
    lab.wait_for("n0", "gluster volume heal nas; ctdbctl node ok-to-stop 1")
