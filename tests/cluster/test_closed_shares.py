# SPDX-License-Identifier: GPL-3.0-or-later
"""A share, export or LUN without its storage is closed alone, in a NAS with the shipped settings."""

from __future__ import annotations

import json
import time
from contextlib import closing, contextmanager

import pytest

from ctdbpy.errors import LabError
from ctdbpy.lab import wait_until
from ctdbpy.lab.bed import CLIENT_NETWORK, EXPORT, TARGET, Bed
from ctdbpy.lab.clients import smb
from ctdbpy.lab.clients.nfs import MOUNTS, NfsHost
from ctdbpy.lab.services import PASSWORD
from ctdbpy.servers.storage.availability import DELAY_S
from tests.cluster.smb_sessions import serves, session_kept, wait, write

pytestmark = [pytest.mark.release, pytest.mark.timeout(900)]

ARCHIVE, SCRATCH = "/var/local/archive", "/var/local/scratch"


@pytest.fixture(scope="module")
def nas():
    """`archive` has a managed share, and an export. `scratch` has a LUN, and a share that is made by hand."""
    with Bed(2) as bed:
        everywhere(
            bed,
            f"""
            for name in archive scratch; do
                mkdir -p -m 777 /cluster/$name /var/local/$name
                echo /cluster/$name /var/local/$name none bind,nofail >>/etc/fstab
                mount /var/local/$name
            done
            printf '%s\\n' [scratch] path={SCRATCH} writable=yes available=yes 'admin users={bed.user}' \\
                >>/etc/samba/smb.conf
            """,
        )
        bed.ctl(f"share add archive {ARCHIVE}")
        bed.ctl(f"export add {ARCHIVE} '{CLIENT_NETWORK}(rw,no_root_squash)' --unsafe-acls")
        everywhere(bed, "cp /etc/samba/smb.conf /var/local/smb.conf")
        bed.ctl(f"lun add {TARGET} {SCRATCH}/disks/lun2 --size 1048576")
        yield bed


@pytest.fixture
def bed(nas):
    nas.wait_balanced()
    yield nas
    everywhere(nas, f"for at in {ARCHIVE} {SCRATCH}; do mountpoint -q $at || mount $at; done")
    for host in nas.lab.nodes:
        nas.lab.wait_for(host, "cmp /etc/samba/smb.conf /var/local/smb.conf")
        bare = "unshare -m sh -c 'umount -l $0 $1; find $0 $1 -mindepth 1'"
        assert nas.lab.shell(host, f"{bare} {ARCHIVE} {SCRATCH}") == ""


def everywhere(bed, line):
    for host in bed.lab.nodes:
        bed.lab.shell(host, line)


def connect(bed, address, share):
    with bed.lab.network("c0"):
        return closing(smb.SmbConnection(address, share, bed.user, PASSWORD))


def admissions(bed):
    """Whether new clients get the further shares and the export: {True}, {False} or both."""

    def admits(attempt):
        try:
            attempt()
        except (LabError, OSError):
            return False
        return True

    found = set()
    with NfsHost(bed.lab) as host:
        for at in bed.addresses:
            for share in ("archive", "scratch"):
                found.add(admits(lambda at=at, share=share: connect(bed, at, share).thing.close()))
            found.add(admits(lambda at=at: MOUNTS[3](host, at, ARCHIVE).unmount()))
    return found


def wait_for_status(bed, text):
    wait_until(text, lambda: text in bed.ctl("status", check=False), timeout_s=30, pause_s=1)


@contextmanager
def undisturbed(bed):
    """No node becomes unhealthy, no server restarts, and the sessions of the main share stay."""

    def describe(host):
        servers = bed.lab.shell(host, "cat /run/samba/smbd.pid /run/ganesha.pid; pgrep -x tgtd || true")
        return servers, bed.cluster.log(host).read_text().count("OK -> UNHEALTHY")

    before = bed.on_all_nodes(describe)
    with session_kept(bed, "n0"), session_kept(bed, "n1"):
        yield
    assert bed.on_all_nodes(describe) == before


def test_unmounting_and_mounting_on_one_node_after_the_other_closes_only_those_shares(bed):
    assert admissions(bed) == {True}
    with undisturbed(bed), connect(bed, bed.addresses[0], "scratch") as administrator:
        handle = write(administrator)
        for host in bed.lab.nodes:
            bed.lab.shell(host, f"umount -l {ARCHIVE} {SCRATCH}")
            time.sleep(DELAY_S / 2)
        wait_for_status(bed, "smbd has closed 'archive', 'scratch'")
        wait(bed, "all are refused", lambda: admissions(bed) == {False})
        with pytest.raises(smb.SmbError, match="NETWORK_NAME_DELETED"):
            administrator.call(smb.write(handle, 0, b"x"))
        for host in reversed(bed.lab.nodes):
            bed.lab.shell(host, "mount -a")
            time.sleep(DELAY_S / 2)
        wait(bed, "all are served", lambda: admissions(bed) == {True})


def test_the_lists_show_no_size_for_what_is_closed(bed):
    def sizes():
        shares = json.loads(bed.ctl("--json share list", check=False))["shares"]
        exports = json.loads(bed.ctl("--json export list", check=False))["exports"]
        return {(each.get("share", "NFS"), each["path"]): each["size_bytes"] for each in shares + exports}

    before = sizes()
    closed = [("archive", ARCHIVE), ("scratch", SCRATCH), ("NFS", ARCHIVE)]
    assert all(before[each] for each in closed)
    everywhere(bed, f"umount -l {ARCHIVE} {SCRATCH}")
    wait_for_status(bed, "smbd has closed 'archive', 'scratch'")
    assert {each for each, size in sizes().items() if before[each] and not size} == set(closed)
    assert f"archive: cannot reach its directory: '{ARCHIVE}' is not mounted" in bed.ctl("share list")


@pytest.mark.long
def test_a_cluster_starts_without_a_share_and_still_moves_addresses_to_a_node_that_serves_more(bed):
    bed.on_all_nodes(bed.stop_daemon)
    everywhere(bed, f"umount -l {SCRATCH}; mount -o remount,bind,ro {ARCHIVE}")
    bed.on_all_nodes(bed.start_daemon)
    bed.wait_balanced(90)
    wait(bed, "the main share is served", lambda: serves(bed))
    wait_for_status(bed, "smbd serves 'archive' only to readers")
    with connect(bed, bed.addresses[0], "archive"):
        pass
    portal = bed.addresses[0]
    luns = f"TGT_IPC_SOCKET=/var/lib/ctdb/scripts/lasting/iscsi/{portal} tgtadm --mode target --op show"
    bed.lab.wait_for(bed.host_of(portal), f"{luns} | grep lun1")

    with session_kept(bed, "n1"):
        bed.lab.shell("n0", f"umount -l {ARCHIVE}")
        wait(bed, "the addresses have moved", lambda: bed.holders()["n1"] == bed.addresses)
    wait_for_status(bed, f"'{ARCHIVE}' is not mounted")
    everywhere(bed, f"mount -a; mount -o remount,bind,rw {ARCHIVE}")
    bed.wait_balanced(90)
    wait(bed, "all are served", lambda: admissions(bed) == {True})
    bed.lab.wait_for(bed.host_of(portal), f"{luns} | grep lun2")


@pytest.mark.long
def test_an_nfs_client_moves_with_its_lock_from_the_only_node_that_lacks_its_export(bed):
    bed.wait_no_grace()
    (address,) = bed.holders()["n0"]
    with NfsHost(bed.lab) as host:
        mount = MOUNTS[4](host, address, ARCHIVE)
        file = mount.open("locked")
        assert mount.lock(file)
        bed.lab.shell("n0", f"umount -l {ARCHIVE}")

        def has_reclaimed():
            mount.write(file, 0, b"x")
            return mount.reclaims_s

        wait(bed, "the client has moved", has_reclaimed)
        mount.unmount()


@pytest.mark.long
def test_nodes_without_any_export_start_and_fail_over_their_other_shares(bed):
    bed.ctl(f"export remove {EXPORT} --yes")
    bed.on_all_nodes(bed.stop_daemon)
    everywhere(bed, f"umount -l {ARCHIVE}")
    bed.on_all_nodes(bed.start_daemon)
    bed.wait_balanced(90)
    everywhere(bed, "! pgrep -x ganesha.nfsd")
    bed.stop_daemon("n0")
    wait(bed, "the other node serves", lambda: serves(bed))
    bed.start_daemon("n0")
    bed.wait_balanced(90)
    bed.add_export()
    with NfsHost(bed.lab) as host:
        MOUNTS[3](host, bed.addresses[0], EXPORT).unmount()
    everywhere(bed, "mount -a")
    wait(bed, "all are served", lambda: admissions(bed) == {True})


@pytest.mark.long
def test_a_node_that_serves_nothing_takes_no_address_from_an_unhealthy_one():
    with Bed(2, ["smb"]) as bed:
        script = "/etc/ctdb/events/legacy/99.site.script"
        bed.lab.wait_for("n0", "grep /cluster /var/lib/ctdb/scripts/lasting/samba.mounts")
        bed.ctl("node disable 0 --yes")
        bed.lab.shell("n1", f"printf '#!/bin/sh\\ntest $1 != monitor\\n' >{script}; chmod +x {script}")
        wait_for_status(bed, "99.site")
        bed.lab.shell("n0", "umount -l /cluster")
        bed.lab.wait_for("n0", "ctdb nodestatus | grep UNHEALTHY", timeout_s=60)
        bed.ctl("node enable 0")
        bed.ctl("ip distribute")
        assert not bed.holders()["n0"] and serves(bed)
