# SPDX-License-Identifier: GPL-3.0-or-later
"""After `export adopt --file`, each client gets from NFS-Ganesha what the table of exportfs says."""

from __future__ import annotations

import json
import re

import pytest

from ctdbpy.lab import wait_until
from ctdbpy.lab.bed import GANESHA_PID_FILE, Bed
from ctdbpy.lab.clients.nfs import MOUNTS, NfsError, NfsHost
from ctdbpy.lab.stack import StackSpec
from tests.cluster.exportfs_table import attempt, compare, make_directories, read_table
from tests.cluster.sambas import NEWEST

pytestmark = [pytest.mark.release, pytest.mark.timeout(1800)]

CLIENTS = {
    "10.78.0.71": "3dprinter",
    "10.78.0.72": "ws7.lab.test",
    "10.78.0.73": "wsx.lab.test",
    "10.78.0.170": "stranger",
}
NESTED = r"""
/cluster/tree/in/deep 10.78.0.72(rw,all_squash,anonuid=7,anongid=8)
/cluster/tree         10.78.0.64/255.255.255.224(ro,crossmnt) 10.78.0.72/30(rw)
/cluster/tree/in      3dprinter(rw,nohide,no_acl)\
                      10.78.0.73(rw,no_root_squash,insecure_locks)
/cluster/names        ws[0-9].LAB.test(rw) -insecure ws[^0-9].lab.test
/cluster/all          *(rw) 0.0.0.0/0(ro) ::/0(ro) 10.78.0.71(rw) 10.78.0.71(ro)
"""
WITH_ROOT = """
/cluster/root      10.78.0.64/27(ro,fsid=0,crossmnt) 10.78.0.73(rw,fsid=0)
/cluster/root/home 10.78.0.71(rw,nohide) 10.78.0.170(rw)
/cluster/root/a/b  *(rw,no_root_squash,fsid=3)
/cluster/outside   10.78.0.72(rw)
"""


@pytest.fixture(
    scope="module",
    params=[2, pytest.param(StackSpec(1, NEWEST), marks=pytest.mark.long)],
    ids=["installed", "newest"],
)
def shared_bed(request):
    with Bed(request.param, []) as bed:
        hosts = "\n".join(map(" ".join, CLIENTS.items()))
        for node in bed.holders():
            bed.lab.shell(
                node, f"echo '{hosts}' >>/etc/hosts; sed -i 's/^hosts:.*/hosts: files/' /etc/nsswitch.conf"
            )
        yield bed


@pytest.fixture
def bed(shared_bed):
    yield shared_bed
    for path in reversed(exported(shared_bed)):
        shared_bed.ctl(f"export remove {path} --yes")


def exported(bed):
    return [each["path"] for each in json.loads(bed.ctl("--json export list"))["exports"]]


def adopt(bed, text):
    paths = re.findall(r"(?m)^/\S+", text)
    make_directories(bed, paths)
    table = read_table(bed, text)
    assert table.keys() == set(paths)
    said = bed.ctl("export adopt --file /etc/exports", check=False)
    assert f"adopted {len(paths)} exports" in said, said
    assert "nothing to change" in bed.lab.shell("n0", "ctdbctl dump | ctdbctl apply -")
    check(bed, table)
    return table


def check(bed, table):
    bed.wait_no_grace()
    expected, found = compare(bed, table, CLIENTS, bed.addresses[-1])
    assert found == expected


def server_pid(bed):
    return bed.lab.shell("n0", f"cat {GANESHA_PID_FILE}")


@pytest.mark.long
def test_nested_exports_and_all_spellings_of_clients_keep_their_meaning(bed):
    table = adopt(bed, NESTED)
    with NfsHost(bed.lab, address="10.78.0.71") as host:
        # Only NFSv4 changes to the rule of an inner export.
        v3, v4 = (MOUNTS[each](host, bed.addresses[0], "/cluster/tree") for each in (3, 4))
        v4.open("in/through")
        v4.unmount()
        with pytest.raises(NfsError):
            v3.open("in/not-through")
        # This restarts the servers.
        holder = MOUNTS[3](host, bed.addresses[0], "/cluster/all")
        assert holder.lock(file := holder.open("locked"))
        assert "does not name 10.78.0.72" in bed.ctl("export remove /cluster/tree --yes", check=False)
        wait_until("the client has reclaimed its lock", lambda: holder.reclaims_s, timeout_s=60)
        assert not file.lost
        holder.unmount()
    bed.ctl("export remove /cluster/tree/in --yes")
    check(bed, table | {"/cluster/tree": {}, "/cluster/tree/in": {}})


@pytest.mark.long
def test_the_clients_of_an_nfsv4_root_keep_their_paths(bed):
    table = adopt(bed, WITH_ROOT)
    assert "/cluster/root/home: NFSv4 clients mount it as /home" in bed.ctl("export list")
    pid = server_pid(bed)
    make_directories(bed, ["/cluster/root/new"])
    assert "as '/new'" in bed.ctl("export add /cluster/root/new '10.78.0.72(rw)' --nested")
    bed.ctl("export remove /cluster/root/a/b --yes")
    bed.ctl("export set /cluster/root '10.78.0.72/30(ro)'")
    table |= read_table(bed, "/cluster/root 10.78.0.72/30(fsid=0)\n/cluster/root/new 10.78.0.72(rw)\n")
    table["/cluster/root/a/b"] = {}
    check(bed, table)
    assert server_pid(bed) == pid
    bed.ctl("export remove /cluster/root --yes")
    check(bed, table | {"/cluster/root": {}})
    assert "crash" not in bed.ctl("status", check=False)


def test_all_obstacles_come_in_one_answer_and_nothing_changes(bed):
    make_directories(bed, ["/cluster/first"])
    bed.ctl("export add /cluster/first '*'")
    lines = ["good *", "a *(fsid=0)", "b one (rw)", "c *(sec=krb5)", "d 10.78.0.*", "first/e *"]
    bed.lab.path("n0", "/etc/exports").write_text("".join(f"/cluster/{each}\n" for each in lines))
    said = bed.ctl("export adopt --file /etc/exports", check=False)
    assert re.findall(r"(?m)^ +line (\d)", said) == list("233456"), said
    assert exported(bed) == ["/cluster/first"]
    assert not bed.lab.path("n0", "/cluster/good").exists()
    with NfsHost(bed.lab) as host:
        assert attempt(bed, "/cluster/first", MOUNTS[4], host, bed.addresses[0], "/cluster/first") != "-"
