# SPDX-License-Identifier: GPL-3.0-or-later
"""`ctdbctl share` with Debian's packages on real cluster file systems, and a node that is added later."""

from __future__ import annotations

from contextlib import ExitStack, closing

import pytest

from ctdbpy.lab import wait_until
from ctdbpy.lab.bed import Bed
from ctdbpy.lab.clients import smb
from ctdbpy.lab.services import PASSWORD, USER, Samba
from ctdbpy.lab.stack import Stack, StackSpec

pytestmark = [pytest.mark.long, pytest.mark.timeout(2400)]


@pytest.mark.parametrize(("samba", "fs"), [("4.25", "cephfs"), ("4.22", "gluster")])
def test_a_node_that_is_added_later_serves_the_share_and_sees_its_locks(samba: str, fs: str) -> None:
    stack = Stack(StackSpec(3, samba, fs), "ctdbpy", tunables={"PauseTolerance": 10})
    cluster, old = stack.cluster, ["n0", "n1"]
    with stack.lab as lab, ExitStack() as cleanup:

        def ctl(line: str, host: str = "n0") -> str:
            print(output := lab.shell(host, f"ctdbctl {line}", timeout_s=180))
            return output

        def open_plan(host: str) -> None:
            with lab.network("c0"):
                client = smb.SmbConnection(lab.address(host), "docs", USER, PASSWORD)
            cleanup.enter_context(closing(client))
            client.call(smb.create("plan", smb.READ_AND_WRITE, smb.OPEN_IF, sharing=smb.SHARE_READ))

        stack.storage.create()
        for host in lab.nodes:
            stack.storage.mount(host)
            lab.shell(host, "cp /usr/share/samba/smb.conf /etc/samba")
        cluster.configure()
        for host in old:
            lab.shell(host, "sed -i.all '$d' /etc/ctdb/nodes")
            cluster.start(host)
        cluster.wait_healthy(old)
        ctl("share add docs /cluster/docs --allow @users")
        Samba(lab).add_user(USER, PASSWORD)
        for host in lab.nodes:
            lab.shell(host, f"usermod -aG users {USER}")
        assert "docs:" not in ctl("share list")

        for host in old:
            lab.shell(host, "mv /etc/ctdb/nodes.all /etc/ctdb/nodes")
        cluster.tool("n0", "reloadnodes")
        lab.shell("n2", "mount --bind /dev/null /usr/sbin/smbd")
        cluster.start("n2")
        wait_until("the package is named", lambda: "install samba" in ctl("why"), timeout_s=120, pause_s=3)
        assert not stack.holders()["n2"]
        lab.shell("n2", "umount /usr/sbin/smbd")
        cluster.wait_healthy()

        open_plan("n1")
        with pytest.raises(smb.SmbError, match="SHARING_VIOLATION"):
            open_plan("n2")
        assert f"denied by {USER}" in ctl("why file plan", "n2")
        ctl("close plan --yes")
        open_plan("n2")
        ctl("share set docs --read-only", "n2")
        with pytest.raises(smb.SmbError, match="ACCESS_DENIED"):
            open_plan("n0")

        for host in ("n1", "n2"):
            cluster.stop(host)
        lab.wait_for("n0", "ctdbctl share list 2>&1 | grep 'last known list'")
        assert "/cluster/docs" in ctl("share list") and "no exports" in ctl("export list")

        ctl("script disable 50.samba", "n1")
        cluster.start("n1")
        cluster.wait_healthy(old)
        lab.shell("n1", "test ! -e /etc/ctdb/events/legacy/50.samba.script")
        ctl("share remove docs --yes")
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
