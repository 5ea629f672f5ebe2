# SPDX-License-Identifier: GPL-3.0-or-later
"""Shares on CephFS through vfs_ceph, on nodes without a mount. Clients are the judges."""

from __future__ import annotations

import json
import time
from contextlib import closing, suppress

import pytest

from ctdbpy.admin.nas import smb_probe
from ctdbpy.errors import LabError
from ctdbpy.lab import wait_until
from ctdbpy.lab.bed import CLIENT_NETWORK, Bed
from ctdbpy.lab.clients import smb
from ctdbpy.lab.services import PASSWORD, USER
from ctdbpy.lab.stack import StackSpec

pytestmark = [pytest.mark.long, pytest.mark.timeout(3600)]

CEPH = "--module ceph --ceph-user samba"
KEYRING = "/etc/ceph/keyring"
LIMIT_S = 240


@pytest.fixture
def bed():
    with Bed(StackSpec(3, "4.22", "vfs-ceph")) as bed:
        yield bed


def connect(bed, address, share="share", timeout_s=20):
    with bed.lab.network("c0"):
        return smb.SmbConnection(address, share, USER, PASSWORD, connect_timeout_s=1, timeout_s=timeout_s)


def write(client, name, sharing=smb.SHARE_ALL):
    handle = client.call(smb.create(name, smb.READ_AND_WRITE, smb.OPEN_IF, sharing=sharing)).handle
    client.call(smb.write(handle, 0, b"data", through=True))
    return handle


def can_write(bed, address, name="file", share="share"):
    with suppress(OSError, LabError), closing(connect(bed, address, share, timeout_s=3)) as client:
        return bool(write(client, name, sharing=0))
    return False


def wait_for_status(bed, text, *, is_shown=True):
    def fits():
        return (text in " ".join(bed.ctl("status", check=False).split())) is is_shown

    wait_until(f"status {'has' if is_shown else 'lacks'} {text!r}", fits, timeout_s=LIMIT_S, pause_s=2)


def refusal(bed, line):
    done = bed.lab.run("n0", ["sh", "-c", f"ctdbctl {line}"], timeout_s=LIMIT_S, check=False)
    assert done.returncode, done.stdout
    return " ".join(done.stderr.split())


def test_commands_make_shares_that_clients_can_use(bed):
    lab, inside = bed.lab, bed.storage.host_with_mount("n0")
    assert "cephfs user=ctdbpy fs=nas" in lab.path("n0", "/etc/ctdbpy/cluster.yaml").read_text()

    bed.ctl(f"share add docs /deep/docs {CEPH} --module catia --write {USER} --quota 1G")
    assert "catia acl_xattr streams_xattr ceph" in lab.shell("n1", "net conf getparm docs 'vfs objects'")
    assert "user:2000:rwx" in lab.shell(inside, "getfacl -n /cluster/deep/docs")
    with lab.network("c0"):
        assert [each.error for each in smb_probe.run(bed.addresses, "docs", USER, PASSWORD, 30)] == [""] * 3

    bed.ctl(f"share add own /own {CEPH} --owner {USER} --no-acls")
    assert lab.shell(inside, "stat -c '%u %a' /cluster/own; ls -A /cluster").split() == [
        *("2000", "700"),
        *("deep", "own", "share"),
    ]
    bed.ctl("share add new /share --module ceph_new --ceph-user samba")
    with closing(connect(bed, bed.addresses[0])) as holder:
        write(holder, "held", sharing=0)
        assert can_write(bed, bed.addresses[1], "free", "new")
        assert not can_write(bed, bed.addresses[1], "held", "new")

    bed.ctl(f"share add closed /own/closed {CEPH} --group staff")
    lab.shell(inside, "chmod o+x /cluster/own")
    assert not can_write(bed, bed.addresses[0], share="closed")
    bed.on_all_nodes(lambda host: lab.shell(host, f"usermod -aG staff {USER}"))
    wait_until("a member writes", lambda: can_write(bed, bed.addresses[1], share="closed"), timeout_s=LIMIT_S)

    assert "nothing" in lab.shell("n0", "ctdbctl dump >/tmp/nas.yaml; ctdbctl apply /tmp/nas.yaml").lower()
    lab.shell(inside, "ln -s own /cluster/link")
    for line, reason in {
        "share add x /x --module ceph --ceph-user nobody": "as 'client.nobody'",
        f"share add x /x {CEPH} --ceph-fs other": "no such file system",
        f"share add x /link/x {CEPH}": "symbolic link",
        "share set docs --option ceph:user_id=nobody": "as 'client.nobody'",
        "share set docs --no-modules": "needs the module 'ceph'",
        "share set docs --snapshots daily=7": "needs a mount",
    }.items():
        assert reason in refusal(bed, line)

    def sizes():
        return {e["share"]: e["size_bytes"] for e in json.loads(bed.ctl("--json share list"))["shares"]}

    wait_until("the quota is listed", lambda: sizes()["docs"] == 1 << 30, timeout_s=LIMIT_S, pause_s=2)
    lab.shell(inside, "rm -r /cluster/own")
    wait_for_status(bed, "cannot reach the share directory 'cephfs:/own")


def test_no_file_is_served_both_through_a_mount_and_without_one(bed):
    def mount(options):
        line = f"umount /cluster; ceph-fuse --client_acl_type=posix_acl {options} /cluster >/dev/null 2>&1"
        bed.on_all_nodes(lambda host: bed.lab.shell(host, f"set +e; {line}"))

    mount("")
    assert "fuse_disable_pagecache" in refusal(bed, "share add mounted /cluster/mounted")
    mount("--fuse_disable_pagecache=true")
    bed.ctl("share add mounted /cluster/mounted")
    for line, reason in {
        "share add x /cluster/share/in": "through vfs_ceph",
        f"share add x / {CEPH}": "through a mount",
        f"share add x /cluster/x {CEPH}": "give the one inside CephFS, '/x'",
        f"export add /cluster/share {CLIENT_NETWORK}": "could lock the same range",
    }.items():
        assert reason in refusal(bed, line)
    bed.lab.shell("n0", "net conf addshare twin /cluster/share; net conf setparm twin 'vfs objects' fileid")
    assert "share_ids_split" in bed.ctl("--json config check", check=False)
    wait_for_status(bed, "do not see each other's locks")


def test_a_node_that_alone_cannot_reach_ceph_loses_its_clients_and_returns(bed):
    (address,) = bed.holders()["n1"]
    with closing(connect(bed, address)) as holder:
        write(holder, "file", sharing=0)
        bed.lab.silence("n1", "ceph")
        began_s = time.monotonic()
        wait_until("the client writes again", lambda: can_write(bed, address), timeout_s=LIMIT_S)
        print(f"the client has waited for {time.monotonic() - began_s:.1f} s")
        assert time.monotonic() - began_s < 45
    wait_for_status(bed, ":/' does not answer")
    bed.lab.mend("n1")
    bed.wait_balanced()
    assert all(can_write(bed, each, each) for each in bed.addresses)


def test_a_stall_of_ceph_moves_nothing(bed):
    before = bed.holders()
    with closing(connect(bed, bed.addresses[0])) as client:
        handle = write(client, "file")
        bed.storage.stall()
        wait_for_status(bed, "does not answer")
        until_s = time.monotonic() + 60
        while time.monotonic() < until_s:
            assert bed.holders() == before
            time.sleep(2)
        bed.storage.resume()
        bed.storage.wait_healthy()
        bed.wait_balanced()
        client.call(smb.write(handle, 0, b"more", through=True))


def test_a_node_without_the_key_of_a_share_gives_up_its_addresses(bed):
    keyring = bed.lab.path("n1", KEYRING)
    keys = keyring.read_text()
    keyring.write_text(keys.partition("[client.samba]")[0])
    wait_until("n1 has no address", lambda: not bed.holders()["n1"], timeout_s=LIMIT_S, pause_s=2)
    wait_for_status(bed, "as 'client.samba'")
    keyring.write_text(keys)
    bed.wait_balanced()


def test_a_client_whose_session_ceph_has_evicted_is_disconnected(bed):
    (address,) = bed.holders()["n2"]
    noted = bed.lab.path("n2", "/var/lib/ctdb/state/storage-sessions")
    with closing(connect(bed, address)) as holder:
        write(holder, "held", sharing=0)
        sessions = json.loads(bed.lab.shell("ceph", "ceph tell mds.a session ls 2>/dev/null"))
        number = min(each["id"] for each in sessions if each["client_metadata"]["hostname"] == "n2")
        wait_until(
            "the driver has seen it",
            lambda: noted.exists() and str(number) in noted.read_text(),
            timeout_s=LIMIT_S,
        )
        bed.lab.shell("ceph", f"ceph tell mds.a session evict id={number}")
        wait_until("its file is free", lambda: can_write(bed, address, "held"), timeout_s=LIMIT_S, pause_s=2)
