# SPDX-License-Identifier: GPL-3.0-or-later
"""A node whose mount is dead mounts again by itself. No test here repairs what the product should repair."""

from __future__ import annotations

import sys

import pytest

from ctdbpy.core.fencing.mounts import PROBE_INTERVAL_S
from ctdbpy.lab import Lab, wait_until
from ctdbpy.lab.bed import Bed
from ctdbpy.lab.services import PASSWORD, USER
from ctdbpy.lab.stack import Stack, StackSpec, booted
from ctdbpy.lab.stack.storage import CephFs

LIMIT_S = 180
_EVICT = "ceph tell mds.a client evict client_metadata.hostname={}"
_PAUSE_S = 15


def long(test):
    return pytest.mark.long(pytest.mark.timeout(3600)(test))


def test_inner_and_bound_mounts_come_back_and_none_is_bound_from_the_local_disk():
    with Lab(nodes=1, clients=0) as lab:

        def remount(*dead):
            argv = [sys.executable, "-m", "ctdbpy.daemon.helpers.storage_drivers.remount", "/run/journal"]
            done = lab.run("n0", [*argv, *dead], timeout_s=LIMIT_S, check=False)
            return done.returncode, done.stdout

        def mounted():
            return [each for each in lab.shell("n0", "findmnt -ln -o TARGET").split() if "/run/m/" in each]

        lab.path("n0", "/etc/fstab").write_text(
            "/run/source /run/m/link none bind,noauto 0 0\n"
            "none /run/m/nas/inner tmpfs defaults 0 0\n"
            "/run/m/nas/home /run/m/home none bind 0 0\n"
        )
        lab.shell(
            "n0",
            """
            mkdir -p /run/source/inner /run/source/home /run/m/nas/home /run/m/home
            ln -s nas /run/m/link
            touch /run/source/home/file
            mount /run/m/link; mount /run/m/nas/inner; mount /run/m/home
            mv /run/source /run/away
            """,
        )
        before = mounted()
        status, said = remount("/run/m/nas", "/run/m/home")
        assert (status, "/run/source" in said, mounted()) == (1, True, []), said
        lab.shell("n0", "mv /run/away /run/source")
        assert remount() == (0, "")
        assert mounted() == before
        lab.shell("n0", "test -e /run/m/home/file; test ! -e /run/journal")


def nas(spec):
    return Stack(spec, "ctdbpy", storage_driver=True)


def wait_whole(stack):
    for host in stack.lab.nodes:
        stack.lab.wait_for(host, "ctdb nodestatus all; touch /cluster/share/$(hostname)", timeout_s=LIMIT_S)
    stack.wait_serving()


def remounts(stack, host):
    return stack.cluster.log(host).read_text().count("mounting again")


def pause(stack, host):
    """Pause a host for longer than the tolerance."""
    other = next(each for each in stack.lab.nodes if each != host)
    stack.lab.freeze(host, silent=True)
    stack.lab.shell(other, f"sleep {_PAUSE_S}")
    stack.lab.thaw(host)


@long
@pytest.mark.parametrize("overlaps", [False, True], ids=["healed between", "overlapping"])
def test_three_hosts_that_pause_in_turn_leave_a_whole_cluster(overlaps):
    with nas(StackSpec(3, "4.25", "cephfs")) as stack:
        lab = stack.lab
        for host in lab.nodes:
            # Whatever reaches the directory below the mount is found at the end.
            lab.shell(host, "mkdir /run/root; mount --bind / /run/root; mkdir /run/root/cluster/share")
        for host in reversed(lab.nodes):
            pause(stack, host)
            if overlaps:
                # Without this host's vote, the next pause would only stop the cluster.
                lab.wait_for(host, "ctdb status | grep -x Size:3 && ctdb status | grep NORMAL")
            else:
                wait_whole(stack)
        wait_whole(stack)
        for host in lab.nodes:
            assert remounts(stack, host)
            assert lab.shell(host, "ls -A /run/root/cluster/share") == ""
            lab.wait_for(host, "test $(pgrep -cx ceph-fuse) = 1")


@long
def test_a_node_that_is_cut_off_from_the_cluster_gets_no_new_session_and_survives_its_daemon():
    with nas(StackSpec(3, "4.25", "cephfs")) as stack:
        lab, cluster = stack.lab, stack.cluster
        lab.shell("n2", "mkdir /run/bound; echo /cluster/share /run/bound none bind >>/etc/fstab")
        lab.shell("n2", "mount /run/bound")
        peers = ", ".join(lab.address(host, "private") for host in ("n0", "n1"))
        lab.shell(
            "n2",
            f"""nft 'add table ip cut; add chain ip cut in {{ type filter hook input priority 0; }}
            add chain ip cut out {{ type filter hook output priority 0; }}
            add rule ip cut in ip saddr {{ {peers} }} drop
            add rule ip cut out ip daddr {{ {peers} }} drop'""",
        )
        lab.wait_for("n2", "! pgrep -x smbd", timeout_s=LIMIT_S)
        assert "probably evicted" in lab.run("n2", ["ctdbctl", "status"], timeout_s=60, check=False).stdout
        assert not remounts(stack, "n2")

        # The mount fails, and the daemon dies while nothing is mounted.
        lab.shell("n2", "mv /etc/ceph/keyring /etc/ceph/away; nft delete table ip cut")
        lab.wait_for("n0", "ctdbctl status | grep 'cannot mount'", timeout_s=LIMIT_S)
        cluster.kill("n2")  # Its unit starts it again.
        lab.wait_for("n2", "ctdbctl status | grep 'cannot mount'", timeout_s=LIMIT_S)
        lab.shell("n2", "! pgrep -x smbd && ! mountpoint /run/bound && mv /etc/ceph/away /etc/ceph/keyring")
        wait_whole(stack)
        lab.shell("n2", "test -e /run/bound/n0")

        # The new FUSE process outlives the daemon, which then starts on an evicted mount.
        cluster.stop("n2")
        lab.shell("n2", "touch /cluster/share/after")
        lab.shell("ceph", _EVICT.format("n2"))
        cluster.start("n2")
        wait_whole(stack)

        lab.shell("n1", "mkdir /run/hand; ceph-fuse /run/hand")
        # Only a mount that a probe has seen working counts.
        lab.shell("n1", f"sleep {2 * PROBE_INTERVAL_S}")
        lab.shell("ceph", _EVICT.format("n1"))
        lab.wait_for("n0", "ctdbctl status | grep '/run/hand.*no line in /etc/fstab'", timeout_s=LIMIT_S)
        lab.shell("n1", "umount -l /run/hand; ceph-fuse /run/hand")
        wait_whole(stack)


@long
def test_two_nodes_whose_lock_lies_on_the_dead_mounts_come_back():
    with nas(StackSpec(2, "4.25", "cephfs")) as stack:
        stack.lab.shell("ceph", f"{_EVICT.format('n0')}; {_EVICT.format('n1')}")
        wait_until("both mount", lambda: remounts(stack, "n0") and remounts(stack, "n1"), timeout_s=LIMIT_S)
        wait_whole(stack)


@long
@pytest.mark.parametrize(("fs", "client"), [("cephfs", "ceph-fuse"), ("gluster", "glusterfs .* /cluster")])
def test_a_fuse_process_that_dies_is_replaced(fs, client):
    with nas(StackSpec(3, "4.25", fs)) as stack:
        stack.lab.run("n1", ["pkill", "-KILL", "-f", client], timeout_s=LIMIT_S)
        wait_whole(stack)
        assert [remounts(stack, host) for host in stack.lab.nodes] == [0, 1, 0]


@long
def test_a_glusterfs_client_that_has_deadlocked_is_replaced():
    lock = "f = open('/cluster/held', 'w'); {}; fcntl.lockf(f, fcntl.LOCK_EX | fcntl.LOCK_NB)"
    locker = f'python3 -c "import fcntl, signal; {lock}"'
    with Bed(StackSpec(3, "4.25", "gluster"), []) as bed:
        lab = bed.lab
        lab.shell("n0", "mkfifo /run/go; touch /cluster/held")
        interrupted = locker.format("open('/run/opened', 'w'); open('/run/go'); signal.alarm(2)")
        lab.spawn("n0", ["sh", "-c", interrupted], lab.path("n0", "/var/log/locker"))
        lab.wait_for("n0", "test -e /run/opened")
        lab.power_off("n2")
        lab.shell("n0", ": >/run/go")
        wait_until("n0 mounts again", lambda: remounts(bed, "n0"), timeout_s=LIMIT_S, pause_s=1)
        assert "had deadlocked" in bed.cluster.log("n0").read_text()
        lab.wait_for("n0", f"ctdb nodestatus; {locker.format('pass')}", timeout_s=LIMIT_S)
        assert not remounts(bed, "n1")


@long
def test_nfs_ganesha_gets_a_new_session_of_its_own():
    sessions = 'ceph tell mds.a session ls | grep -c \'"hostname": "n2"\''
    with Bed(StackSpec(3, "4.25", "cephfs"), ["nfs"]) as bed:
        lab = bed.lab
        before = lab.shell("ceph", sessions), lab.shell("n2", "pgrep -x ganesha.nfsd")
        lab.freeze("n2")
        lab.wait_for("ceph", f"! {sessions}", timeout_s=LIMIT_S)
        lab.thaw("n2")
        lab.wait_for("ceph", f"test $({sessions}) = {before[0].strip()}", timeout_s=LIMIT_S)
        lab.wait_for("n2", "ctdb nodestatus all", timeout_s=LIMIT_S)
        assert lab.shell("n2", "pgrep -x ganesha.nfsd") != before[1]
        bed.wait_balanced()


@long
def test_under_systemd_the_mount_unit_is_started_and_the_daemon_that_requires_it_stays():
    image = booted.image("4.25", packages=CephFs.packages)
    with booted.BootedLab(image, nodes=2, shared=False, ceph=True) as lab:
        for name in ("ceph.conf", "keyring"):
            for node in lab.nodes:
                node.shell(f"cat >/etc/ceph/{name}", stdin=lab.ceph.shell(f"cat /etc/ceph/{name}"))
        lab.on_nodes(
            """
            mkdir -p /clusterfs /etc/systemd/system/ctdbpyd.service.d
            echo 'none /clusterfs fuse.ceph ceph.id=admin,ceph.client_acl_type=posix_acl,_netdev' >>/etc/fstab
            cd /etc/systemd/system
            printf '[Unit]\\nRequiresMountsFor=/clusterfs\\n' >ctdbpyd.service.d/mount.conf
            printf '[Unit]\\nBindsTo=clusterfs.mount\\nAfter=clusterfs.mount\\n' >bound.service
            printf '[Service]\\nExecStart=sleep infinity\\n' >>bound.service
            systemctl daemon-reload
            systemctl start /clusterfs bound
            """
        )
        first, second = lab.nodes
        nodes = " ".join(f"--node {each.name}={each.private}" for each in lab.nodes)
        options = f"--address {booted.ADDRESSES[0]}/24 --lock /clusterfs/.ctdb/lock --storage-driver cephfs"
        first.shell(f"ctdbctl cluster init {nodes} {options} --yes --share docs=/clusterfs/docs")
        lab.on_nodes(f"useradd --uid 2000 --groups users {USER}")
        first.shell(f"smbpasswd -sa {USER}", stdin=f"{PASSWORD}\n" * 2)
        # A sandbox gives the daemon a mount namespace of its own.
        second.shell(
            """
            printf '[Service]\\nPrivateTmp=yes\\n' >/etc/systemd/system/ctdbpyd.service.d/sandbox.conf
            systemctl daemon-reload
            systemctl restart ctdbpyd
            """
        )
        for node in lab.nodes:
            node.wait_for("ctdb nodestatus all")
            daemon = node.shell("systemctl show -P MainPID ctdbpyd")
            lab.ceph.shell(_EVICT.format(node.name))
            node.wait_for("touch /clusterfs/file; ctdb nodestatus all; systemctl is-active smbd bound")
            assert node.shell("systemctl show -P MainPID ctdbpyd") == daemon
            node.wait_for("test $(pgrep -cx ceph-fuse) = 1")
            assert "clusterfs.mount" in node.shell("cat /proc/$(pgrep -x ceph-fuse)/cgroup")
            lab.client.wait_for(f"smbclient //{booted.ADDRESSES[0]}/docs -U {USER}%{PASSWORD} -c ls")
