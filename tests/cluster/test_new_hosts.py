# SPDX-License-Identifier: GPL-3.0-or-later
"""Hosts become nodes only if they fit, also while other nodes are off or gone for good."""

from __future__ import annotations

import json
import shlex
from contextlib import closing
from pathlib import Path

import pytest

from ctdbpy.lab import clock, power
from ctdbpy.lab.bed import EXPORT, INITIATOR, LUN_FILE, TARGET, UID, Bed
from ctdbpy.lab.services import FENCE_DEVICE, PASSWORD

pytestmark = [pytest.mark.release, pytest.mark.timeout(900)]

FSAL, MODULE = "/usr/lib/*/ganesha", "/usr/lib/*/samba/vfs/acl_xattr.so"
SECRET = "/etc/mail.chap"


def add_share(bed):
    bed.add_users("clerk")
    bed.ctl("share add docs /cluster/docs --write clerk")


def lose(bed, host):
    bed.lab.power_off(host)
    bed.lab.wait_for("n0", f"ctdbctl node list | grep {host} | grep DISCONNECTED")
    wait_served(bed)


def wait_served(bed):
    for address in bed.addresses:
        put = f"smbclient -s /dev/null //{address}/docs -U clerk%{PASSWORD} -c 'put /etc/passwd file'"
        bed.lab.wait_for("c0", put)


def names(bed):
    return {each["node"]: each["name"] for each in json.loads(bed.ctl("--json node list"))["nodes"]}


def test_a_lost_node_is_replaced_at_another_address():
    with Bed(3, [], spares=1) as bed:
        lab, successor = bed.lab, bed.lab.address("n3", "private")
        add_share(bed)
        replace = f"node replace n2 --address {successor} --yes"
        assert "power its old host off" in bed.refusal(replace)
        lose(bed, "n2")
        assert "that is node 1" in bed.refusal(f"node replace n2 --address {lab.address('n1', 'private')}")
        assert "is in service" in bed.ctl(replace)
        assert names(bed) == {0: "n0", 1: "n1", 3: "n2"}
        lab.wait_for("n0", "ctdbctl status --check")

        # The successor has a vote.
        lose(bed, "n1")
        bed.add_users("later")


@pytest.mark.long
def test_one_of_two_nodes_is_replaced_at_another_address():
    with Bed(2, [], spares=1) as bed:
        add_share(bed)
        lose(bed, "n1")
        bed.ctl(f"node replace n1 --address {bed.lab.address('n2', 'private')} --yes")
        bed.lab.power_off("n0")
        wait_served(bed)


def lose_with_fence_device(bed):
    """n2 loses its power, and the others cannot reach its switch."""
    add_share(bed)
    # The commands then have a maintenance record to look for, while the databases are frozen.
    bed.ctl("node drain n2 --yes")
    bed.ctl("node resume n2 --wait")
    for host in ("n0", "n1"):
        bed.lab.shell(host, f"mount -t tmpfs none {Path(power.SOCKET).parent}")
    bed.lab.power_off("n2")
    bed.lab.wait_for("n0", "ctdbctl why recovery | grep 'cannot fence node 2'")


def fence_option(**more):
    return f"--fence {shlex.quote(json.dumps(FENCE_DEVICE | more))}"


@pytest.mark.long
def test_a_node_whose_fence_fails_is_removed_and_a_host_is_added_with_its_device():
    with Bed(3, [], spares=1, fencing=True) as bed:
        lose_with_fence_device(bed)
        bed.ctl("node remove n2 --yes")
        wait_served(bed)
        add = f"node add {bed.lab.address('n3', 'private')} --yes"
        assert "name its device with --fence" in bed.refusal(add)
        bed.ctl(f"{add} {fence_option()}")
        assert list(names(bed)) == [0, 1, 3]


@pytest.mark.long
def test_a_node_whose_fence_fails_is_replaced_with_another_device():
    with Bed(3, [], spares=1, fencing=True) as bed:
        lab = bed.lab
        lose_with_fence_device(bed)
        replace = f"node replace n2 --address {lab.address('n3', 'private')} --yes"
        assert "name its device with --fence" in bed.refusal(replace)
        replace += f" {fence_option()}"
        assert "see 'ctdbctl why recovery'" in bed.refusal(replace)
        assert "run 'ctdbctl node confirm-off 2'" in " ".join(bed.ctl("why recovery").split())
        bed.ctl("node confirm-off 2 --yes")
        bed.ctl(replace)
        wait_served(bed)
        bed.add_users("later")

        bed.ctl("node shutdown --yes", "n3")
        lab.wait_for("n0", "ctdbctl node list | grep n2 | grep DISCONNECTED")
        bed.ctl(f"node replace n2 --yes {fence_option(timeout=33)}")
        for host in ("n0", "n1", "n3"):
            lab.shell(host, "grep 'timeout: 33' /etc/ctdbpy/cluster.yaml")
        wait_served(bed)


@pytest.mark.long
def test_a_node_is_added_while_another_is_off():
    with Bed(3, [], spares=1) as bed:
        lab = bed.lab
        add_share(bed)
        lose(bed, "n2")
        add = f"node add {lab.address('n3', 'private')} --yes"
        assert "--skip-unreachable" in bed.refusal(add)
        assert "run 'ctdbctl config apply' when it is back" in bed.ctl(
            f"{add} --skip-unreachable", check=False
        )
        lab.shell("n3", "ctdb nodestatus")
        wait_served(bed)

        bed.boot("n2")
        lab.wait_for("n0", "ctdbctl status --check | grep cluster_files_differ")
        lab.wait_for("n0", "ctdbctl config apply --yes")
        lab.wait_for("n0", "ctdbctl status --check")
        wait_served(bed)


def hide(bed, host, pattern):
    """Take a file, or all files of a directory, from one host. NFS-Ganesha ends at an empty library."""
    mount = "mount -t tmpfs none" if pattern == FSAL else "mount --bind /dev/null"
    bed.lab.shell(host, f"{mount} {pattern}")


def wait_nfs(bed):
    for address in bed.addresses:
        bed.lab.wait_for("c0", f"timeout 20 nfs-ls 'nfs://{address}{EXPORT}?uid={UID}'")


@pytest.mark.long
def test_a_host_is_refused_for_all_that_it_lacks():
    with Bed(2, ["nfs", "iscsi"], spares=1) as bed:
        lab = bed.lab
        add_share(bed)
        for pattern in (FSAL, MODULE, "/usr/sbin/tgtd"):
            hide(bed, "n2", pattern)
        lose(bed, "n1")
        address = lab.address("n2", "private")
        for line in (f"node replace n1 --address {address}", f"node add {address} --skip-unreachable"):
            said = bed.ctl(f"{line} --yes", check=False)
            assert "install nfs-ganesha-vfs, tgt there" in said
            assert "VFS modules there: acl_xattr" in said
        lab.shell("n2", f"test ! -e /etc/ctdbpy/cluster.yaml; umount {FSAL} {MODULE} /usr/sbin/tgtd")
        bed.ctl(f"node replace n1 --address {address} --yes")
        bed.ctl(f"ip move {bed.addresses[0]} 2 --now")
        wait_served(bed)
        wait_nfs(bed)


@pytest.mark.long
def test_a_node_that_serves_less_takes_no_address(tmp_path):
    with Bed(2, ["nfs"]) as bed:
        lab = bed.lab
        add_share(bed)
        bed.on_all_nodes(lambda host: lab.shell(host, f"umask 077; echo Chap-word-mail >{SECRET}"))
        portal = f"--address {bed.addresses[1]} --initiator {INITIATOR} --user mail --password-file {SECRET}"
        bed.ctl(f"lun add {TARGET} {LUN_FILE} --size 1M {portal}")

        for pattern, cause in ((FSAL, "nfs-ganesha-vfs"), (MODULE, "acl_xattr"), (SECRET, SECRET)):
            bed.stop_daemon("n1")
            # As on a new host, which has not applied any entry yet.
            lab.shell("n1", "cd /var/lib/ctdb/scripts/lasting; rm nas.json iscsi-targets.yaml")
            hide(bed, "n1", pattern)
            changes = tmp_path / Path(pattern).name
            with closing(lab.spawn("n1", ["ip", "monitor", "address"], changes)):
                bed.start_daemon("n1")
                lab.wait_for("n0", f"ctdbctl status --check | grep 'is unhealthy.*{cause}'")
                wait_served(bed)
                wait_nfs(bed)
            assert not any(address in changes.read_text() for address in bed.addresses)
            lab.shell("n1", f"umount {pattern}")
            bed.wait_balanced()

        # What all nodes lack is reported, and moves nothing.
        bed.on_all_nodes(lambda host: hide(bed, host, MODULE))
        lab.wait_for("n0", "ctdbctl status --check | grep '^WARNING: nodes 0.*1.*share_module_missing'")
        lab.shell("n0", "ctdb nodestatus all")


@pytest.mark.long
def test_a_restored_host_is_checked_and_sets_its_units_up():
    masks = "systemctl is-enabled rpc-statd-notify nfs-ganesha-lock | grep -c masked | grep 2"
    with Bed(1, ["nfs"], spares=1, booted=True) as bed:
        lab = bed.lab
        bed.ctl("backup create /cluster/all.tar.gz")
        lab.power_off("n0")
        restore = f"backup restore /cluster/all.tar.gz --nodes {lab.address('n1', 'private')} --yes"
        hide(bed, "n1", FSAL)
        assert "install nfs-ganesha-vfs there" in bed.refusal(restore, "n1")
        lab.shell("n1", "test ! -e /etc/ctdbpy/cluster.yaml")
        assert "node 0: install nfs-ganesha-vfs there" in bed.ctl(f"{restore} --force", "n1")
        lab.shell("n1", f"umount {FSAL}")
        bed.start_daemon("n1")
        wait_nfs(bed)
        lab.shell("n1", masks)

        lab.shell("n1", "systemctl unmask rpc-statd-notify; systemctl enable nfs-ganesha")
        lab.wait_for("n1", f"{masks} && ! systemctl is-enabled nfs-ganesha")


@pytest.mark.long
def test_the_status_names_a_wrong_clock_and_a_setting_that_waits_for_a_restart():
    with Bed(3, [], environ=clock.ENVIRON) as bed:
        lab = bed.lab
        clock.install(lab)
        bed.restart_daemon("n0")
        lab.wait_for("n1", "ctdbctl status --check")
        clock.jump(lab, "n0", 86400)
        for host in ("n0", "n2"):
            lab.wait_for(host, "ctdbctl status --check | grep '^WARNING: node 0.*clock is 86400 s ahead of'")
        clock.jump(lab, "n0", 0)
        lab.wait_for("n1", "ctdbctl status --check")

        bed.ctl("config set storage-driver /bin/true --yes")
        lab.wait_for("n0", "ctdbctl status | grep 'storage driver waits for a restart'")
        bed.on_all_nodes(bed.restart_daemon)
        lab.wait_for("n0", "ctdbctl status --check >/tmp/status && ! grep restart_pending /tmp/status")
