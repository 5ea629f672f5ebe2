# SPDX-License-Identifier: GPL-3.0-or-later
"""Health checks with the real smbd and NFS-Ganesha, on a node that has no better one to give way to."""

from __future__ import annotations

import shutil
import sys
from collections.abc import Iterator
from contextlib import suppress

import pytest

from ctdbpy.lab import Lab, wait_until
from ctdbpy.lab.clients.nfs import MOUNTS, NfsHost
from ctdbpy.lab.clients.nfs.mount import NfsError
from ctdbpy.lab.services import Cluster, Samba
from tests.cluster.checked_node import LIMIT_S, Node
from tests.cluster.nfs_stage import ROOT, for_this_release

VERSION_4_ONLY = """NFS_CORE_PARAM { Enable_NLM = false; Enable_RQUOTA = false; Protocols = 4; }
NFSv4 { RecoveryRoot = /var/lib/ctdb/nfs/ganesha; Server_Scope = "lab"; }
EXPORT_DEFAULTS { Attr_Expiration_Time = 0; } MDCACHE { Dir_Chunk = 0; }
EXPORT { Export_Id = 1; Filesystem_Id = 77.1; Path = /cluster/share; Pseudo = /share; Protocols = 4;
    Access_Type = RW; SecType = sys; FSAL { Name = VFS; } }
"""


@pytest.fixture
def lab() -> Iterator[Lab]:
    with Lab(nodes=1, clients=0) as lab:
        yield lab


@pytest.mark.release
def test_a_share_is_never_served_from_the_local_disk_and_comes_back_with_its_mount(lab: Lab) -> None:
    node = Node(lab, "50.samba")
    with lab.path("n0", "/etc/samba/smb.conf").open("a") as file:
        file.write("[guests]\npath = /cluster/share\nguest ok = yes\n[copy]\ncopy = guests\npath = /tmp\n")
    node.start()
    # From now on an earlier script fails, so no `monitor` event reaches 50.samba.
    earlier = lab.path("n0", "/etc/ctdb/events/legacy/49.own.script")
    earlier.write_text('#!/bin/sh\n[ "$1" != monitor ]\n')
    earlier.chmod(0o755)
    node.wait_logged("49.own failed")
    node.lose_the_mount()
    node.wait_logged("smbd has closed '/cluster/share'")
    listing = "smbclient -N //localhost/guests -c ls"
    assert "NT_STATUS_BAD_NETWORK_NAME" in node.run(f"{listing} 2>&1").stdout
    lab.shell("n0", "smbclient -N //localhost/copy -c ls")
    status, said = node.monitor()
    assert (status, "smbd has closed 'guests', 'share': '/cluster' is not mounted" in said) == (0, True)
    node.mount_again()
    lab.wait_for("n0", listing)
    assert node.monitor() == (0, "")


@pytest.mark.release
@pytest.mark.parametrize("has_other_share", [False, True])
def test_no_client_writes_to_a_bind_mount_in_place_of_a_mount_of_fstab(lab: Lab, has_other_share) -> None:
    node = Node(lab, "50.samba")
    lab.shell(
        "n0",
        """
        mkdir -p -m 777 /var/log/disk/local /var/log/disk/volume /run/srv /cluster/volume
        mount --bind /var/log/disk /run/srv
        echo /cluster/volume /run/srv/volume none bind >>/etc/fstab
        """,
    )

    def add_share(name: str) -> None:
        with lab.path("n0", "/etc/samba/smb.conf").open("a") as file:
            file.write(f"[{name}]\npath = /run/srv/{name}\nguest ok = yes\nread only = no\n")

    if has_other_share:
        add_share("local")
    node.start()
    add_share("volume")
    # A check uses the configuration that was read after the check before it.
    lab.wait_for("n0", "grep -rqs --include=smb.conf /run/srv/volume /var/lib/ctdb /run/ctdb")
    node.monitor()
    put = "smbclient -N //localhost/volume -c 'put /etc/fstab file'"
    assert "NT_STATUS_BAD_NETWORK_NAME" in node.run(f"{put} 2>&1").stdout
    lab.shell("n0", "mount /run/srv/volume")
    lab.wait_for("n0", put, timeout_s=LIMIT_S)
    assert lab.shell("n0", "find /var/log/disk /cluster/volume -xdev -type f") == "/cluster/volume/file\n"


@pytest.mark.long
def test_the_verdict_follows_a_closed_share_without_waiting_for_the_next_check(lab: Lab) -> None:
    node = Node(lab, "50.samba", interval_s=3600)
    node.start()
    # Checks begin at short intervals. From this one on, only the watcher can cause one within the limit.
    count = lab.path("n0", "/etc/ctdb/events/legacy/01.count.script")
    count.write_text('#!/bin/sh\n[ "$1" != monitor ] || echo >>/run/checks\n')
    count.chmod(0o755)
    lab.wait_for("n0", "test $(wc -l </run/checks) -ge 3", timeout_s=LIMIT_S)
    node.lose_the_mount()
    lab.wait_for("n0", "ctdbctl status | grep '^ERROR.*smbd has closed'", timeout_s=15)
    node.mount_again()
    node.cluster.wait_healthy()


@pytest.mark.long
def test_a_renamed_share_is_a_warning_and_a_read_only_one_an_error(lab: Lab) -> None:
    node = Node(lab, "50.samba")
    node.start()
    lab.shell("n0", "mv /cluster/share /cluster/renamed")
    trouble = "50.samba: cannot reach the share directory '/cluster/share'"
    node.wait_logged(trouble.replace(": ", ": TROUBLE: "))
    status = (
        f"PYTHONPATH={ROOT} {sys.executable} -c 'from ctdbpy.cli.ctdbctl.program import main; main()' status"
    )
    assert node.run(status).stdout.startswith(f"WARNING: node 0: {trouble}")
    assert node.cluster.tool("n0", "nodestatus").returncode == 0
    lab.shell("n0", "mv /cluster/renamed /cluster/share; mount -o remount,bind,ro /cluster")
    node.wait_logged("cannot write to the share directory '/cluster/share': its file system is read-only")
    lab.wait_for("n0", f"{status} | grep '^ERROR.*only to readers'")
    assert node.monitor()[0] == 0


@pytest.mark.long
def test_smbd_is_healthy_with_any_dialect_encryption_and_access_rule(lab: Lab) -> None:
    node = Node(lab, "50.samba", interval_s=600)
    node.start()
    for options in (
        {"server smb encrypt": "desired", "map to guest": "bad user"},
        {"server smb encrypt": "required", "server signing": "mandatory", "restrict anonymous": "2"},
        {"server min protocol": "SMB3"},
        {"server max protocol": "SMB2_02"},
        {"server min protocol": "NT1", "server max protocol": "NT1"},
        {"hosts deny": "ALL 127.0.0.1"},
        {"smb ports": "139"},
    ):
        samba = Samba(lab, options=options)
        samba.configure()
        lab.shell("n0", "CTDB_BASE=/etc/ctdb /etc/ctdb/events/legacy/50.samba.script startup")
        assert node.monitor() == (0, ""), options


@pytest.mark.long
def test_a_stalled_file_system_fails_no_check() -> None:
    with Lab(nodes=1, clients=0, cluster="fuse") as lab:
        node = Node(lab, "50.samba", CTDB_SAMBA_CHECK_TIMEOUT="1")
        node.start()
        node.cluster.tool("n0", "setvar", "EventScriptTimeout", "5")
        lab.pause_cluster_directory()
        try:
            node.wait_logged("waiting for the share directory '/cluster/share'' (3 of 20 timeouts")
        finally:
            lab.resume_cluster_directory()
        assert node.monitor()[0] == 0
        assert "OK -> UNHEALTHY" not in node.cluster.log("n0").read_text()


@pytest.mark.release
def test_ganesha_closes_one_export_by_hand_also_at_its_start_and_after_a_reload() -> None:
    exports = "".join(
        f"EXPORT {{ Export_Id = {number}; Path = /run/{name}; Pseudo = /{name}; Access_Type = RW;"
        " Protocols = 4; SecType = sys; Squash = none; FSAL { Name = VFS; } }\n"
        for number, name in ((2, "usb"), (3, "other"))
    )
    with Lab(nodes=1, clients=1) as lab, NfsHost(lab) as host:
        node = Node(lab, "60.nfs", CTDB_NFS_SERVER="ganesha")
        lab.shell(
            "n0",
            """
            mkdir -p /etc/ganesha /run/dbus /run/rpcbind /var/lib/ctdb/nfs/ganesha /run/usb /run/other
            dbus-daemon --system --fork
            mount -t tmpfs other /run/other
            echo usb /run/usb tmpfs nofail >>/etc/fstab
            rm -f /etc/mtab; printf 'disk %s ext4 rw 0 0\\n' /run /run/other >/etc/mtab
            """,
        )
        head = VERSION_4_ONLY.partition("EXPORT {")[0].replace("NFSv4 {", "NFSv4 { Graceless = true;")
        lab.path("n0", "/etc/ganesha/ganesha.conf").write_text(for_this_release(head + exports))
        node.start()

        def mount(path):
            with suppress(NfsError):
                return MOUNTS[4](host, lab.address("n0"), path)

        other = mount("/other")
        file = other.open("file")
        assert other.lock(file) and not mount("/usb")
        for name in ("first", "second"):
            lab.shell(
                "n0", "grep usb /etc/mtab || echo disk /run/usb ext4 rw 0 0 >>/etc/mtab; mount /run/usb"
            )
            wait_until("it is open", lambda: mount("/usb"), timeout_s=20, pause_s=0.5)
            mount("/usb").open(name)
            lab.shell("n0", f"test -e /run/usb/{name}; umount -l /run/usb")
            wait_until("it is closed", lambda: not mount("/usb"), timeout_s=20, pause_s=0.5)
        lab.shell("n0", "kill -HUP $(cat /run/ganesha.pid); sleep 1")
        wait_until("it is closed again", lambda: not mount("/usb"), timeout_s=20, pause_s=0.5)
        other.write(file, 0, b"x")
        assert not other.reclaims_s and not lab.shell("n0", "ls -A /run/usb")


@pytest.mark.long
def test_ganesha_for_version_4_only_is_healthy_and_follows_its_mount(lab: Lab) -> None:
    node = Node(lab, "60.nfs", CTDB_NFS_SERVER="ganesha")
    etc = lab.path("n0", "/etc")
    (etc / "ganesha").mkdir(exist_ok=True)
    (etc / "ganesha" / "ganesha.conf").write_text(for_this_release(VERSION_4_ONLY))
    (etc / "mtab").unlink(missing_ok=True)
    (etc / "mtab").write_text("cluster /cluster ext4 rw 0 0\n")
    lab.shell("n0", "mkdir -p /run/dbus /run/rpcbind /var/lib/ctdb/nfs/ganesha; dbus-daemon --system --fork")
    node.start()
    node.wait_listening(2049, listens=True)
    assert node.monitor() == (0, ""), "with Debian's check files, which ask for version 3"
    shutil.rmtree(etc / "ctdb" / "nfs-checks.d", ignore_errors=True)
    assert node.monitor() == (0, "")
    node.lose_the_mount()
    node.wait_listening(2049, listens=False)
    node.wait_logged("the NFS server has closed '/cluster/share': '/cluster' is not mounted")
    node.mount_again()
    node.wait_listening(2049, listens=True)
    node.cluster.wait_healthy()


@pytest.mark.long
def test_under_ctdbd_a_node_is_unhealthy_only_while_it_alone_lacks_a_share() -> None:
    with Lab(nodes=2, clients=0) as lab:
        cluster = Cluster(
            lab, "debian", scripts=["50.samba"], tunables={"MonitorInterval": 3}, cluster_lock=False
        )
        cluster.configure()
        Samba(lab).configure()
        for host in lab.nodes:
            cluster.start(host)
        cluster.wait_healthy()
        lab.shell("n1", "umount -l /cluster")
        lab.wait_for("n1", "ctdb nodestatus | grep UNHEALTHY", timeout_s=LIMIT_S)
        lab.shell("n0", "umount -l /cluster")
        cluster.wait_healthy()
