# SPDX-License-Identifier: GPL-3.0-or-later
"""Health checks with the real smbd and NFS-Ganesha, on a node that has no better one to give way to."""

from __future__ import annotations

import shutil
from collections.abc import Iterator
from contextlib import suppress

import pytest

from ctdbpy.lab import Lab, wait_until
from ctdbpy.lab.bed import Bed
from ctdbpy.lab.clients.nfs import MOUNTS, NfsHost
from ctdbpy.lab.clients.nfs.mount import NfsError
from ctdbpy.lab.services import Cluster, Samba
from tests.cluster.checked_node import (
    FREQUENT_CHECKS,
    LIMIT_S,
    add_script,
    fail_before_samba,
    run_script,
    shell,
    wait_logged,
    was_unhealthy,
)
from tests.cluster.ganesha_by_hand import configure_ganesha

pytestmark = pytest.mark.timeout(600)

VERSION_4_ONLY = """NFS_CORE_PARAM { Enable_NLM = false; Enable_RQUOTA = false; Protocols = 4; }
NFSv4 { Server_Scope = "lab"; }
EXPORT_DEFAULTS { Attr_Expiration_Time = 0; } MDCACHE { Dir_Chunk = 0; }
EXPORT { Export_Id = 1; Filesystem_Id = 77.1; Path = /cluster/share; Pseudo = /share; Protocols = 4;
    Access_Type = RW; SecType = sys; FSAL { Name = VFS; } }
"""


@pytest.fixture
def bed() -> Iterator[Bed]:
    with Bed(1, [], tunables=FREQUENT_CHECKS) as bed:
        yield bed


def lose_the_mount(bed: Bed) -> None:
    """Unmount /cluster. The local disk below has the share's directory, too."""
    line = "mkdir /tmp/kept; mount --bind /cluster /tmp/kept; umount -l /cluster; mkdir /cluster/share"
    bed.lab.shell("n0", line)


def mount_again(bed: Bed) -> None:
    bed.lab.shell("n0", "mount --bind /tmp/kept /cluster")


def wait_until_read(bed: Bed, text: str) -> None:
    """A check uses the configuration that was read after the check before it."""
    bed.lab.wait_for("n0", f"grep -rqs --include=smb.conf {text} /var/lib/ctdb /run/ctdb")
    run_script(bed, "50.samba")


@pytest.mark.release
def test_a_share_is_never_served_from_the_local_disk_and_comes_back_with_its_mount(bed: Bed) -> None:
    lab = bed.lab
    lab.shell("n0", "mkdir -m 1777 /cluster/share")
    with lab.path("n0", "/etc/samba/smb.conf").open("a") as file:
        file.write("[guests]\npath = /cluster/share\nguest ok = yes\n[copy]\ncopy = guests\npath = /tmp\n")
    bed.add_share()
    wait_until_read(bed, "/cluster/share")
    fail_before_samba(bed)
    lose_the_mount(bed)
    wait_logged(bed, "smbd has closed '/cluster/share'")
    listing = "smbclient -N //localhost/guests -c ls"
    assert "NT_STATUS_BAD_NETWORK_NAME" in shell(bed, f"{listing} 2>&1").stdout
    lab.shell("n0", "smbclient -N //localhost/copy -c ls")
    status, said = run_script(bed, "50.samba")
    assert (status, "smbd has closed 'guests', 'share': '/cluster' is not mounted" in said) == (0, True)
    mount_again(bed)
    lab.wait_for("n0", listing)
    assert run_script(bed, "50.samba") == (0, "")


@pytest.mark.long
@pytest.mark.parametrize("has_other_share", [False, pytest.param(True, marks=pytest.mark.long)])
def test_no_client_writes_to_a_bind_mount_in_place_of_a_mount_of_fstab(bed: Bed, has_other_share) -> None:
    lab = bed.lab
    # Debian's file has a share for printer drivers.
    lab.path("n0", "/etc/samba/smb.conf").write_text("[global]\n")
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
    bed.ctl("share setup")
    add_share("volume")
    wait_until_read(bed, "/run/srv/volume")
    put = "smbclient -N //localhost/volume -c 'put /etc/fstab file'"
    assert "NT_STATUS_BAD_NETWORK_NAME" in shell(bed, f"{put} 2>&1").stdout
    lab.shell("n0", "mount /run/srv/volume")
    lab.wait_for("n0", put, timeout_s=LIMIT_S)
    assert lab.shell("n0", "find /var/log/disk /cluster/volume -xdev -type f") == "/cluster/volume/file\n"


@pytest.mark.long
def test_the_verdict_follows_a_closed_share_without_waiting_for_the_next_check(bed: Bed) -> None:
    lab = bed.lab
    bed.add_share()
    bed.ctl("config set MonitorInterval 3600 --yes")
    bed.restart_daemon("n0")
    bed.cluster.wait_healthy()
    # Checks begin at short intervals. From this one on, only the watcher can cause one within the limit.
    add_script(bed, "01.count", '[ "$1" != monitor ] || echo >>/run/checks')
    lab.wait_for("n0", "test $(wc -l </run/checks) -ge 3", timeout_s=LIMIT_S)
    lose_the_mount(bed)
    lab.wait_for("n0", "ctdbctl status | grep '^ERROR.*smbd has closed'", timeout_s=15)
    mount_again(bed)
    bed.cluster.wait_healthy()


@pytest.mark.long
def test_a_renamed_share_is_a_warning_and_a_read_only_one_an_error(bed: Bed) -> None:
    lab = bed.lab
    bed.add_share()
    wait_until_read(bed, "/cluster/share")
    lab.shell("n0", "mv /cluster/share /cluster/renamed")
    trouble = "50.samba: cannot reach the share directory '/cluster/share'"
    wait_logged(bed, trouble.replace(": ", ": TROUBLE: "))
    assert bed.ctl("status", check=False).startswith(f"WARNING: node 0 (n0): {trouble}")
    assert bed.cluster.tool("n0", "nodestatus").returncode == 0
    lab.shell("n0", "mv /cluster/renamed /cluster/share; mount -o remount,bind,ro /cluster")
    wait_logged(bed, "cannot write to the share directory '/cluster/share': its file system is read-only")
    lab.wait_for("n0", "ctdbctl status | grep '^ERROR.*only to readers'")
    assert run_script(bed, "50.samba")[0] == 0


@pytest.mark.long
def test_smbd_is_healthy_with_any_dialect_encryption_and_access_rule(bed: Bed) -> None:
    bed.add_share()
    # A check of the daemon must not meet one of the restarts.
    bed.cluster.tool("n0", "setvar", "MonitorInterval", "600")
    file = bed.lab.path("n0", "/etc/samba/smb.conf")
    shipped = file.read_text()
    for options in (
        {"server smb encrypt": "desired", "map to guest": "bad user"},
        {"server smb encrypt": "required", "server signing": "mandatory", "restrict anonymous": "2"},
        {"server min protocol": "SMB3"},
        {"server max protocol": "SMB2_02"},
        {"server min protocol": "NT1", "server max protocol": "NT1"},
        {"hosts deny": "ALL 127.0.0.1"},
        {"smb ports": "139"},
    ):
        lines = "".join(f"{name} = {value}\n" for name, value in options.items())
        file.write_text(f"{shipped}[global]\n{lines}")
        assert run_script(bed, "50.samba", "startup")[0] == 0, options
        assert run_script(bed, "50.samba") == (0, ""), options


@pytest.mark.long
def test_a_stalled_file_system_fails_no_check() -> None:
    with Bed(1, ["smb"], can_stall=True, tunables=FREQUENT_CHECKS) as bed:
        lab = bed.lab
        bed.ctl("config set CTDB_SAMBA_CHECK_TIMEOUT 1 --script 50.samba --yes")
        bed.cluster.tool("n0", "setvar", "EventScriptTimeout", "5")
        lab.pause_cluster_directory()
        try:
            # PauseTolerance extends each timeout.
            third = r"waiting for the share directory '/cluster/share'' \(3 of 20 timeouts"
            bed.cluster.wait_logged("n0", third, timeout_s=2 * LIMIT_S)
        finally:
            lab.resume_cluster_directory()
        assert run_script(bed, "50.samba")[0] == 0
        assert not was_unhealthy(bed)


@pytest.mark.long
def test_ganesha_closes_one_export_by_hand_also_at_its_start_and_after_a_reload(bed: Bed) -> None:
    exports = "".join(
        f"EXPORT {{ Export_Id = {number}; Path = /run/{name}; Pseudo = /{name}; Access_Type = RW;"
        " Protocols = 4; SecType = sys; Squash = none; FSAL { Name = VFS; } }\n"
        for number, name in ((2, "usb"), (3, "other"))
    )
    lab = bed.lab
    with NfsHost(lab) as host:
        lab.shell(
            "n0",
            """
            mkdir -p /run/usb /run/other
            mount -t tmpfs other /run/other
            echo usb /run/usb tmpfs nofail >>/etc/fstab
            rm -f /etc/mtab; printf 'disk %s ext4 rw 0 0\\n' /run /run/other >/etc/mtab
            """,
        )
        head = VERSION_4_ONLY.partition("EXPORT {")[0].replace("NFSv4 {", "NFSv4 { Graceless = true;")
        configure_ganesha(bed, head + exports)
        bed.ctl("script enable 60.nfs")
        bed.wait_no_grace()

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
def test_ganesha_for_version_4_only_is_healthy_and_follows_its_mount(bed: Bed) -> None:
    checks = bed.lab.path("n0", "/etc/ctdb/nfs-checks.d")
    shutil.copytree("/etc/ctdb/nfs-checks.d", checks)
    bed.lab.shell("n0", "mkdir -m 1777 /cluster/share")
    configure_ganesha(bed, VERSION_4_ONLY)
    bed.ctl("script enable 60.nfs")
    bed.lab.wait_for("n0", "ss -Hltn sport = 2049 | grep .", timeout_s=LIMIT_S)
    assert run_script(bed, "60.nfs") == (0, ""), "with Debian's check files, which ask for version 3"
    shutil.rmtree(checks)
    assert run_script(bed, "60.nfs") == (0, "")
    lose_the_mount(bed)
    bed.lab.wait_for("n0", "! ss -Hltn sport = 2049 | grep .", timeout_s=LIMIT_S)
    wait_logged(bed, "the NFS server has closed '/cluster/share': '/cluster' is not mounted")
    mount_again(bed)
    bed.lab.wait_for("n0", "ss -Hltn sport = 2049 | grep .", timeout_s=LIMIT_S)
    bed.cluster.wait_healthy()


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
