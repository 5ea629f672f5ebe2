# SPDX-License-Identifier: GPL-3.0-or-later
"""A grant reaches its files on a bad day, too: without its command, its node, or its disk."""

from __future__ import annotations

import json
import signal

import pytest

from ctdbpy.lab import wait_until
from ctdbpy.lab.bed import Bed
from ctdbpy.lab.stack import StackSpec
from tests.cluster.people import by_smb

pytestmark = pytest.mark.timeout(900)

#: 10,000 files. `hr` is closed by its group, `zoo` only to the reader erik, and both come late in a walk.
TREE = """
install -d -m 750 $TOP; cd $TOP; setfacl -m u:erik:rx,d:u:erik:rx,u:nina:rx,d:u:nina:rx .
for folder in $(seq 10 59); do mkdir $folder; (cd $folder; seq 200 | xargs touch); done
mkdir hr zoo; touch file hr/file zoo/file; setfacl -b hr; chgrp hr hr; chmod 770 hr; setfacl -x u:erik zoo
"""
DISK = "/var/local/disk"


@pytest.fixture(
    scope="module",
    params=[
        pytest.param(3, id="directory", marks=pytest.mark.release),
        pytest.param(StackSpec(3, "4.25", "cephfs"), id="cephfs", marks=pytest.mark.long),
    ],
)
def bed(request):
    # Through FUSE, a walk is slow enough to be interrupted.
    with Bed(request.param, [], can_stall=True) as bed:
        bed.ctl("group add hr")
        bed.add_users("erik", "nina", "olga")
        yield bed


def add_tree(bed, name):
    bed.lab.shell("n0", f"TOP=/cluster/{name}\n{TREE}", timeout_s=300)
    bed.ctl(f"share add {name} /cluster/{name} --allow erik --allow nina")


def permissions(bed, name):
    listed = bed.lab.shell("n1", f"cd /cluster/{name}; getfacl -Rn . | paste -s -d' '", timeout_s=300)
    return sorted(listed.split("# file: "))


def begin_grant(bed, name, host):
    """Returns the command when its walk has changed some folders, but not all."""
    command = bed.lab.spawn(host, ["ctdbctl", "share", "grant", name, "erik"], bed.lab.path(host, "/tmp/out"))
    bed.lab.wait_for("n1", f"getfacl /cluster/{name}/12 | grep user:erik:rwx", timeout_s=300)
    return command


def is_unfinished(bed, name):
    return "user:erik:rwx" not in bed.lab.shell("n1", f"getfacl -p /cluster/{name}/59")


def findings(bed):
    verdict = json.loads(bed.lab.run("n1", ["ctdbctl", "--json", "status"], timeout_s=60).stdout)["verdict"]
    return {each["code"]: each for each in verdict["findings"]}


def wait_for_end(bed, name):
    bed.lab.wait_for("n1", f"getfacl /cluster/{name}/file | grep user:erik:rw", timeout_s=400)
    wait_until("the status has no walk", lambda: "grant" not in " ".join(findings(bed)), timeout_s=120)


@pytest.fixture(scope="module")
def undisturbed(bed):
    add_tree(bed, "calm")
    said = bed.ctl("share grant calm erik", check=False)
    assert "'/cluster/calm/hr', '/cluster/calm/zoo'" in said and "changed 10,052 of" in said, said
    return permissions(bed, "calm")


@pytest.mark.long
def test_a_walk_outlives_its_command_and_holds_up_no_other(bed, undisturbed):
    add_tree(bed, "killed")
    command = begin_grant(bed, "killed", "n0")
    command.signal(signal.SIGKILL)
    walker = bed.lab.shell("n0", "pgrep -f '^ctdbpy job grant '").strip()
    bed.lab.shell("n0", f"kill -STOP {walker}")
    try:
        assert is_unfinished(bed, "killed")
        bed.lab.shell("n1", "mkdir -m 777 /cluster/other; install -m 666 /etc/passwd /cluster/other/file")
        bed.ctl("share add other /cluster/other --write nina")
        assert by_smb(bed, bed.addresses[1], "other", "nina", "file") == "rw"
        bed.ctl("user disable nina", "n1")
        assert by_smb(bed, bed.addresses[1], "other", "nina", "file") == "-"
        bed.ctl("user enable nina", "n1")
        bed.ctl("share grant other olga")
        assert "has not reached all its files" in bed.refusal("share rename killed moved --yes")
        wait_until("the status has its progress", lambda: "grant_running" in findings(bed), timeout_s=40)
        assert findings(bed)["grant_running"]["level"] == "OK"
    finally:
        bed.lab.shell("n0", f"kill -CONT {walker}")
    wait_for_end(bed, "killed")
    assert permissions(bed, "killed") == undisturbed


@pytest.mark.long
def test_another_node_ends_the_walk_of_one_that_loses_power(bed, undisturbed):
    add_tree(bed, "cut")
    command = begin_grant(bed, "cut", "n2")
    bed.lab.power_off("n2")
    command.close()
    try:
        assert is_unfinished(bed, "cut")
        wait_for_end(bed, "cut")
        assert permissions(bed, "cut") == undisturbed
    finally:
        bed.boot("n2")
        bed.wait_balanced()


def test_a_folder_that_is_moved_behind_a_revoke_is_found(bed, undisturbed):
    command = bed.lab.spawn(
        "n0", ["ctdbctl", "share", "revoke", "calm", "erik"], bed.lab.path("n0", "/tmp/out")
    )
    bed.lab.wait_for("n1", "! getfacl /cluster/calm/12 | grep erik", timeout_s=300)
    bed.lab.shell("n1", "cd /cluster/calm; getfacl 58/1 | grep erik; mv 58/1 10/moved; mv 59 11/moved")
    assert command.wait(timeout_s=600) == 0
    assert bed.lab.shell("n1", "getfacl -Rp /cluster/calm | grep -c erik || true", timeout_s=300) == "0\n"


@pytest.mark.long
def test_no_command_takes_the_bare_mount_point_for_the_share():
    with Bed(1, []) as bed:
        bed.add_users("erik", "nina", "olga")
        script = f"""
            mkdir -m 755 {DISK} /cluster/disk; echo /cluster/disk {DISK} none bind,nofail >>/etc/fstab
            mount {DISK}; install -d -m 750 {DISK}/listed {DISK}/open
            for name in listed open; do install -m 640 /etc/passwd {DISK}/$name/file; done
            ctdbctl share add listed {DISK}/listed --allow nina; ctdbctl share add open {DISK}/open
            for name in listed open; do ctdbctl share grant $name erik; done"""
        bed.lab.shell("n0", script)
        bed.lab.wait_for("n0", f"umount {DISK}")
        bed.lab.shell("n0", f"mkdir {DISK}/listed {DISK}/open")

        for line in ("share revoke open erik", "share grant listed olga", f"share add new {DISK}/new"):
            assert f"'{DISK}' is not mounted" in bed.refusal(line)
        assert "unknown" in bed.ctl("share access open erik")
        assert "its files follow when they are back" in bed.ctl("share revoke listed erik")
        bed.ctl("share set listed --write nina")
        bed.lab.wait_for("n0", "ctdbctl status | grep grant_waits", timeout_s=60)
        assert bed.lab.shell("n0", f"getfacl -Rsp {DISK}; ls {DISK}") == "listed\nopen\n"

        bed.lab.shell("n0", f"mount {DISK}")
        bed.lab.wait_for(
            "n0", f"! getfacl -R {DISK}/listed | grep erik && ctdbctl status --check", timeout_s=90
        )
        assert [by_smb(bed, bed.addresses[0], each, "erik", "file") for each in ("listed", "open")] == [
            "-",
            "rw",
        ]


@pytest.mark.long
def test_no_grant_reaches_the_folder_of_the_cluster_lock_and_a_deleted_one_comes_back():
    with Bed(2, []) as bed:
        bed.add_users("erik")
        bed.lab.shell("n0", "chmod 755 /cluster; install -m 644 /etc/passwd /cluster/file")
        assert "contains the cluster lock" in bed.ctl("share add all /cluster", check=False)
        said = bed.ctl("share grant all erik --include-closed", check=False)
        assert "belongs to the cluster: '/cluster/.ctdb'" in said
        assert "erik" not in bed.lab.shell("n0", "getfacl -Rp /cluster/.ctdb")

        bed.lab.shell("n0", "rm -r /cluster/.ctdb")
        bed.lab.wait_for("n0", "test -e /cluster/.ctdb/lock")
        bed.wait_balanced()
        assert bed.lab.shell("n0", "stat -c %a /cluster/.ctdb") == "700\n"
        assert [by_smb(bed, each, "all", "erik", "file") for each in bed.addresses] == ["rw", "rw"]
