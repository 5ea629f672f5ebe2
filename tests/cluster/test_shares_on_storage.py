# SPDX-License-Identifier: GPL-3.0-or-later
"""`ctdbctl share` with Debian's packages on real cluster file systems, and a node that is added later."""

from __future__ import annotations

import re
from contextlib import ExitStack, closing

import pytest

from ctdbpy.lab import wait_until
from ctdbpy.lab.bed import Bed
from ctdbpy.lab.clients import smb
from ctdbpy.lab.services import PASSWORD, USER
from ctdbpy.lab.stack import StackSpec
from tests.cluster.people import risks, wait_for_status

pytestmark = [pytest.mark.long, pytest.mark.timeout(2400)]


@pytest.mark.parametrize(("samba", "fs"), [("4.25", "cephfs"), ("4.22", "gluster-servers")])
def test_a_node_that_is_added_later_serves_the_share_and_sees_its_locks(samba: str, fs: str) -> None:
    with Bed(StackSpec(3, samba, fs), [], booted=True, spares=1) as bed, ExitStack() as cleanup:
        lab = bed.lab

        def open_plan(host: str) -> None:
            with lab.network("c0"):
                client = smb.SmbConnection(lab.address(host), "docs", USER, PASSWORD)
            cleanup.enter_context(closing(client))
            client.call(smb.create("plan", smb.READ_AND_WRITE, smb.OPEN_IF, sharing=smb.SHARE_READ))

        bed.add_users(USER)
        bed.ctl(f"share add docs /cluster/docs --write {USER}")
        assert "docs:" not in bed.ctl("share list")

        add = f"node add {lab.address('n3', 'private')} --yes"
        lab.shell("n3", "mount --bind /dev/null /usr/sbin/smbd")
        assert "install samba" in bed.ctl(add, check=False)
        lab.shell("n3", "umount /usr/sbin/smbd")
        bed.ctl(add)
        bed.cluster.wait_healthy(lab.nodes)

        open_plan("n1")
        with pytest.raises(smb.SmbError, match="SHARING_VIOLATION"):
            open_plan("n3")
        assert f"denied by {USER}" in bed.ctl("why file plan", "n3")
        bed.ctl("close plan --yes")
        open_plan("n3")
        bed.ctl("share set docs --read-only", "n3")
        with pytest.raises(smb.SmbError, match="ACCESS_DENIED"):
            open_plan("n0")

        for host in ("n1", "n2", "n3"):
            bed.stop_daemon(host)
        lab.wait_for("n0", "ctdbctl share list 2>&1 | grep 'last known list'")
        assert "/cluster/docs" in bed.ctl("share list") and "no exports" in bed.ctl("export list")

        bed.ctl("script disable 50.samba", "n1")
        for host in ("n1", "n2"):
            bed.start_daemon(host)
        bed.cluster.wait_healthy()
        lab.shell("n1", "test ! -e /etc/ctdb/events/legacy/50.samba.script")
        bed.ctl("share remove docs --yes")
        lab.shell("n0", "cd /cluster/docs; test -e plan")


def test_permissions_and_snapshots_of_a_domain_member_on_cephfs() -> None:
    with Bed(StackSpec(2, "4.25", "cephfs", domain=True), []) as bed:
        lab = bed.lab
        lab.shell(
            "n0", "cd /cluster; mkdir -p tree/a old/a plans; mkdir plans/.snap/ctdbpy-2099.01.01-00.00.00"
        )
        bed.ctl("share add tree /cluster/tree")
        bed.ctl("share add old /cluster/old --acls")
        bed.ctl(f"share add plans /cluster/plans --write '{bed.user}' --snapshots daily=1")
        admitted = [
            "admins" in lab.shell("n1", f"getfacl /cluster/{each}") for each in ("tree", "old", "plans")
        ]
        assert admitted == [False, True, True]
        for address in bed.addresses:
            login = f"-s /dev/null //{address}/plans -U '{bed.user}%{PASSWORD}'"
            lab.shell("c0", f"smbclient {login} -c 'put /etc/passwd file'")
        lab.wait_for("n0", "ctdbctl status | grep 'date in the future'")
        assert len(lab.shell("n0", "ls /cluster/plans/.snap").split()) == 2

        def smbclient(commands):
            return lab.shell("c0", f"smbclient {login} -c '{commands}' 2>&1 || true")

        bed.ctl("share snapshot plans")
        before = lab.shell("n0", "ls /cluster/plans/.snap").split()
        smbclient(f"mkdir .snap/mine; rename .snap/{before[0]} .snap/other; rmdir .snap/{before[0]}")
        assert lab.shell("n0", "ls /cluster/plans/.snap").split() == before
        version = max(each for each in smbclient("allinfo file").split() if re.match("@GMT-(?!2099)", each))
        assert "root:" in smbclient(f"get {version}/file -")
        assert risks(bed) == {"snapshots_unprotected"}
        lab.shell("ceph", "ceph config set mds mds_snap_max_uid 0")
        wait_until("the risk is gone", lambda: not risks(bed), timeout_s=60)
        lab.shell("n1", "sed -i 's/ winbind//' /etc/nsswitch.conf")
        wait_for_status(bed, "Domain Users has no account here")


def open_exclusively(bed, stack, address, share):
    with bed.lab.network("c0"):
        client = stack.enter_context(closing(smb.SmbConnection(address, share, USER, PASSWORD)))
    client.call(smb.create("file", smb.READ_AND_WRITE, smb.OPEN_IF, sharing=0))


def test_two_file_systems_of_ceph_fuse_get_different_file_ids():
    with Bed(StackSpec(1, "4.25", "cephfs"), []) as bed, ExitStack() as stack:
        lab = bed.lab
        lab.shell(
            "ceph",
            """
            ceph osd pool create metadata2 1; ceph osd pool create data2 1; ceph fs new second metadata2 data2
            ceph auth get-or-create mds.b mon 'allow *' osd 'allow *' mds 'allow *' >/tmp/b
            ceph-mds --id b --keyring /tmp/b
            """,
        )
        lab.wait_for("ceph", "ceph mds stat | grep 'b=up:active'")
        lab.shell(
            "n0",
            "mkdir /run/second /run/first; ceph-fuse --client_fs second /run/second; ceph-fuse /run/first",
        )
        bed.add_share()
        bed.ctl("share add second /run/second/share --no-acls")
        bed.ctl("share add twin /run/first/share --no-acls")
        assert lab.shell("n0", "net conf getparm second fileid:algorithm").strip() == "fsname"
        for share in ("share", "second"):
            open_exclusively(bed, stack, bed.addresses[0], share)
        with pytest.raises(smb.SmbError, match="SHARING_VIOLATION"):
            open_exclusively(bed, stack, bed.addresses[0], "twin")
        assert "has the same" in bed.ctl("share file-ids --yes", check=False)
        assert risks(bed) == {"ceph_fuse_page_cache"}
        lab.shell("n0", "net conf setparm second fileid:algorithm fsid")
        assert "file_ids_collide" in risks(bed)


def test_on_glusterfs_locks_survive_another_source_and_missing_options_are_named():
    with Bed(StackSpec(2, "4.25", "gluster", arbiter=True), ["smb"]) as bed, ExitStack() as stack:
        assert not risks(bed)
        bed.lab.shell("n1", "umount -l /cluster; mount -t glusterfs -o acl localhost:/nas /cluster")
        wait_for_status(bed, "is mounted without direct-io-mode=enable")
        bed.wait_balanced()
        open_exclusively(bed, stack, bed.addresses[0], "share")
        with pytest.raises(smb.SmbError, match="SHARING_VIOLATION"):
            open_exclusively(bed, stack, bed.addresses[1], "share")
        bed.lab.shell("n0", "gluster --mode=script volume reset nas")
        wait_until("the volume is named", lambda: "volume_option_unsafe" in risks(bed), timeout_s=60)
        assert "gluster volume set nas" in bed.refusal("share add new /cluster/new")
        bed.lab.shell("n0", re.search("run '(gluster .*)'", bed.ctl("status"))[1])
        wait_until("its repair works", lambda: "volume_option_unsafe" not in risks(bed), timeout_s=60)
