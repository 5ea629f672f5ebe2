# SPDX-License-Identifier: GPL-3.0-or-later
"""The manual's commands work as they stand, and print what it shows: Debian 13, real CephFS and GlusterFS."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
import yaml

from ctdbpy.lab.namespaces.guest import SHARED_DISK
from ctdbpy.lab.services import PASSWORD
from ctdbpy.lab.stack import booted
from ctdbpy.lab.stack.storage import CephFs
from tests.cluster import controllers, manual
from tests.cluster.manual_hosts import (
    CEPH_FUSE,
    FENCING,
    NODES,
    ONE_SERVER,
    PAGES,
    SAN,
    TWO_NODES,
    new_hosts,
    steps_for,
)


@pytest.mark.long
@pytest.mark.timeout(3600)
@pytest.mark.parametrize(
    "file_system", [pytest.param("CephFS", marks=pytest.mark.release(large=True)), "GlusterFS"]
)
def test_a_reader_gets_a_cluster_with_smb_a_domain_and_nfs(file_system: str) -> None:
    # On GlusterFS, the page about NFS asks for the server of the backports.
    with new_hosts(file_system, "4.25" if file_system == "GlusterFS" else "4.22") as lab:
        for step in steps_for(file_system):
            manual.follow(lab, step)


@pytest.mark.long
@pytest.mark.timeout(3600)
def test_a_reader_gets_nfs_with_the_server_of_the_backports() -> None:
    with new_hosts("CephFS", "4.25") as lab:
        for step in steps_for("CephFS", (PAGES[0], "how-to/nfs.md")):
            manual.follow(lab, step)
        for node in lab.nodes:
            # Linux clients call the program NFSACL at port 2049, without asking rpcbind.
            call = "rpcinfo -T tcp -a 127.0.0.1.8.1"
            node.shell(f"{call} 100003 3")
            assert "Program unavailable" in node.run(f"{call} 100227 3 2>&1").stdout
            assert "NFSACL" not in node.run("ctdbctl config check").stdout


@pytest.mark.long
@pytest.mark.timeout(1800)
def test_a_reader_gets_two_nodes_and_an_arbiter_and_one_node_serves_alone() -> None:
    page = PAGES[0]
    before = [
        step for step in steps_for("CephFS", (page,)) if not re.search("ctdbctl|smbclient", step.script)
    ]
    own = [step for step in manual.read_steps(page) if step not in manual.read_steps(page, {TWO_NODES})]
    with new_hosts("CephFS") as lab:
        for step in (*before, *own):
            manual.follow(lab, step)
        n0, n1, _arbiter = lab.nodes
        lab.power_off(n0)
        for address in booted.ADDRESSES[:2]:
            n1.wait_for(f"ip address show | grep -w {address}")
        assert "voted for node 1" in n1.run("ctdbctl status").stdout


@pytest.mark.long
@pytest.mark.timeout(3600)
def test_a_reader_grows_one_server_with_a_share_an_export_and_a_lun_in_ten_commands() -> None:
    serve, add_user, _go_back, *growth = manual.read_steps(ONE_SERVER)
    assert len(re.findall(r"(?m)^[^#\n]", "".join(step.script for step in growth))) <= 10
    first_cluster = steps_for("CephFS", PAGES[:1])
    storage = [step for step in first_cluster if not re.search("ctdbctl|smbclient", step.script)]
    (init,) = (step.script for step in first_cluster if "cluster init" in step.script)
    target, initiator = "iqn.2026-11.com.example:mail", "iqn.1993-08.org.debian:01:mailhost"

    def read_all(address: str, portal: str) -> str:
        script = f"""
            smbclient //{address}/docs -U nina%{PASSWORD} -c 'get hello -' 2>/dev/null
            nfs-cat 'nfs://{address}/srv/builds/hello?uid=2000&version=3'
            nfs-cat 'nfs://{address}/srv/builds/hello?uid=2000&version=4'
            iscsi-inq -e 1 -c 128 -i {initiator} iscsi://{portal}/{target}/1
        """
        lab.client.wait_for(script)
        return lab.client.shell(script)

    with new_hosts("CephFS", "4.25", domain=False) as lab:
        n0 = lab.nodes[0]
        for step in storage:
            manual.follow(lab, step)
        planned = n0.shell(init.replace("ctdbctl", "ctdbctl --json").replace("--yes", "--yes --dry-run"))
        # NFS-Ganesha exports neither the host's overlay nor a tmpfs, but takes their kinds from /etc/mtab.
        n0.shell("mount -t tmpfs -o mode=755 disk /srv; rm -f /etc/mtab")
        n0.shell("sed 's| /srv tmpfs | /srv ext4 |' /proc/self/mounts >/etc/mtab")
        for step in (serve, add_user):
            manual.follow(lab, step)
        n0.shell(
            f"""
            ctdbctl export add /srv/builds 192.0.2.0/24 --owner 2000
            ctdbctl lun add {target} /srv/disks/mail --size 16MiB --initiator {initiator}
            echo by NFS >/srv/builds/hello; echo on the disk | dd of=/srv/disks/mail conv=notrunc
            """
        )
        lab.client.shell(
            f"echo by SMB >hello; smbclient //{n0.public}/docs -U nina%{PASSWORD} -c 'put hello'"
        )
        before = read_all(n0.public, n0.public)
        assert before.count("by NFS") == 2 and "by SMB" in before

        for step in growth:
            manual.follow(lab, step)
        grown = yaml.safe_load(n0.shell("cat /etc/ctdbpy/cluster.yaml"))
        assert grown.pop("quorum") == "majority"
        assert grown == yaml.safe_load(json.loads(planned)["cluster_file"]["text"])
        assert "restart" not in n0.shell("ctdbctl config apply --dry-run")
        for address in booted.ADDRESSES:
            assert read_all(address, booted.ADDRESSES[0]) == before
        lab.power_off(n0)
        for address in booted.ADDRESSES:
            assert read_all(address, booted.ADDRESSES[0]) == before
        lab.nodes[1].shell("head -c 11 /clusterfs/disks/mail | grep 'on the disk'")


@pytest.mark.long
@pytest.mark.timeout(3600)
def test_a_reader_fences_a_node_by_the_drill() -> None:
    page = (manual.DOCS / FENCING).read_text(encoding="utf-8")
    (device,) = re.findall(r"\{ipmi: .*\}", page)
    secret, file = "/etc/ctdbpy/secrets/ipmi", "/etc/ctdbpy/cluster.yaml"
    with new_hosts("CephFS", domain=False) as lab, controllers.running(lab):
        for step in steps_for("CephFS", PAGES[:1]):
            manual.follow(lab, step)
        n0, _n1, n2 = lab.nodes
        # The page leaves these two files to the reader's editor.
        lab.on_nodes(f"install -D -m 600 /dev/null {secret}; echo a-secret >{secret}")
        for number in range(len(lab.nodes)):
            own = device.replace("10.0.9.3", f"10.0.0.{201 + number}")
            n0.shell(f"sed -i '/^  - number: {number}$/a\\    fence: [{own}]' {file}")
        assert "second address" in n0.shell(f"cat {file}")
        first_boot = n2.pid
        for step in manual.read_steps(FENCING):
            manual.follow(lab, step)
        assert n2.pid != first_boot


@pytest.mark.long
@pytest.mark.timeout(3600)
def test_a_reader_replaces_a_dead_node_with_one_command_and_adds_another():
    set_up = [*steps_for("CephFS", PAGES[:1]), *steps_for("CephFS", ("how-to/nfs.md",))[:3]]
    add, replace_in_place, replace_elsewhere = manual.read_steps(NODES)
    with new_hosts("CephFS", "4.25", domain=False) as lab:
        for step in set_up:
            manual.follow(lab, step)
        n0, _n1, n2 = lab.nodes

        def prepare(host):
            host.shell("mkdir -p .ssh; cat >>.ssh/authorized_keys", stdin=n0.shell("cat .ssh/id_ed25519.pub"))
            host.shell("sed -i 's/ winbind//' /etc/nsswitch.conf")
            n0.wait_for(
                f"scp -pq -o StrictHostKeyChecking=accept-new /etc/ceph/ceph.* {host.private}:/etc/ceph"
            )
            (mount,) = (step for step in set_up if "/etc/fstab" in step.script)
            host.shell(mount.script)

        def check_serves(host):
            address = booted.ADDRESSES[0]
            host.wait_for(f"ctdbctl ip move {address} $(ctdb pnn) --now; ip address | grep -w {address}")
            lab.client.wait_for(f"smbclient //{address}/docs -U clerk%{PASSWORD} -c 'get hello /dev/null'")
            lab.client.wait_for(f"timeout 20 nfs-ls 'nfs://{address}/clusterfs/builds?uid=2000'")
            assert host.run("systemctl is-enabled nfs-ganesha-lock").stdout == "masked\n"

        lab.reinstall(n2)
        prepare(n2)
        n2.shell("mv /usr/lib/*/ganesha/libfsalceph.so /etc/ceph/ceph.client.ctdbpy.keyring /root")
        n0.wait_for("ctdb nodestatus 2 | grep DISCONNECTED")
        said = n0.run("ctdbctl node replace n2 --yes").stderr
        assert "install nfs-ganesha-ceph there" in said
        assert "cannot connect to Ceph as 'client.ctdbpy'" in said
        n2.shell("mv libfsalceph.so /usr/lib/*/ganesha; mv ceph.client.ctdbpy.keyring /etc/ceph")
        manual.follow(lab, replace_in_place)
        check_serves(n2)

        lab.power_off(n2)
        n3, n4 = lab.add_node(), lab.add_node()
        n0.wait_for("ctdb nodestatus 2 | grep DISCONNECTED")
        for host, step in ((n4, replace_elsewhere), (n3, add)):
            prepare(host)
            manual.follow(lab, step)
            check_serves(host)
        n0.wait_for("ctdb nodestatus all")


@contextmanager
def hosts_with_kernels(steps: list[manual.Step], nodes: int, *, ceph: bool) -> Iterator[booted.BootedLab]:
    image = booted.image("4.22", packages=["udev", "kmod", *CephFs.packages, *manual.packages(steps)])
    with booted.BootedLab(image, nodes, ssh=not ceph, shared=False, ceph=ceph, kernels=True) as lab:
        lab.on_nodes("rm -rf /var/lib/apt/lists/*")
        yield lab


@pytest.mark.long
@pytest.mark.timeout(3600)
def test_a_reader_gets_a_cluster_on_the_kernels_cephfs_client_which_qualifies() -> None:
    steps = steps_for("CephFS", PAGES[:1], fuse=False)
    with hosts_with_kernels(steps, 3, ceph=True) as lab:
        for step in steps:
            manual.follow(lab, step)
        print(lab.nodes[0].shell("ctdbctl qualify /clusterfs", timeout_s=1500))


@pytest.mark.long
@pytest.mark.timeout(3600)
def test_a_reader_changes_from_ceph_fuse_to_the_kernels_client_and_no_file_is_open_twice() -> None:
    steps = steps_for("CephFS", PAGES[:1])
    with hosts_with_kernels(steps, 3, ceph=True) as lab:
        for step in steps:
            manual.follow(lab, step)
        for step in manual.read_steps(CEPH_FUSE, {"Mount with ceph-fuse"}):
            manual.follow(lab, step)
            kinds = lab.on_nodes("! ctdb nodestatus >/dev/null 2>&1 || findmnt -no fstype /clusterfs")
            assert len(set(kinds) - {""}) <= 1, kinds
        assert lab.on_nodes("findmnt -no fstype /clusterfs") == ["ceph\n"] * 3
        lab.client.shell(
            f"smbclient //{booted.ADDRESSES[1]}/docs -U clerk%{PASSWORD} -c 'get hello /dev/null'"
        )


@pytest.mark.long
@pytest.mark.timeout(3600)
@pytest.mark.parametrize(("file_system", "other"), [("GFS2", "OCFS2"), ("OCFS2", "GFS2")])
def test_a_reader_gets_two_servers_on_a_san_and_one_serves_alone(file_system: str, other: str) -> None:
    share = [step for step in steps_for("CephFS", PAGES[:1]) if re.search("share add|clerk", step.script)]
    with hosts_with_kernels(manual.read_steps(SAN), 2, ceph=False) as lab, controllers.running(lab):
        rule = f'KERNEL=="{Path(SHARED_DISK).name}", SYMLINK+="disk/by-id/SAN-DISK"'
        lab.on_nodes(
            f"echo '{rule}' >/etc/udev/rules.d/san.rules; udevadm control -R; udevadm trigger --settle"
        )
        for step in (*manual.read_steps(SAN, {other}), *share):
            manual.follow(lab, step)
        n0, n1 = lab.nodes
        n0.wait_for("ctdbctl status --check")
        lab.on_nodes("sync")
        lab.power_off(n0)
        for address in booted.ADDRESSES[:2]:
            lab.client.wait_for(f"smbclient //{address}/docs -U clerk%{PASSWORD} -c 'get hello /dev/null'")
        # Pacemaker has powered the server on again.
        n1.wait_for("ctdb nodestatus all", timeout_s=600)


@pytest.mark.parametrize("page", [*PAGES, SAN, CEPH_FUSE, FENCING, NODES, ONE_SERVER])
def test_each_output_of_a_page_is_compared(page: str) -> None:
    shown = [step for step in manual.read_steps(page) if step.output]
    assert len(shown) == (manual.DOCS / page).read_text(encoding="utf-8").count("```text")
    for step in shown:
        assert step.matches(step.output.replace("...", "any\nthing"))
        assert not step.matches("ERROR: no node serves")
