# SPDX-License-Identifier: GPL-3.0-or-later
"""The kernel's NFS server on one node without systemd. `test_nfs_failover` has a cluster with systemd."""

from __future__ import annotations

import shlex
from contextlib import closing

import pytest

from ctdbpy.lab import wait_until
from ctdbpy.lab.bed import EXPORT, Bed
from ctdbpy.lab.clients.nfs import MOUNTS, Caller, NfsError, NfsHost
from ctdbpy.lab.services import USER
from ctdbpy.lab.stack import StackSpec, images
from tests.cluster import export_rules as rules
from tests.cluster.workstation import Workstation, check_tickets

pytestmark = [pytest.mark.release(large=True), pytest.mark.timeout(1800)]

ADDRESS, TIMEOUT_S = "10.78.0.200", 240


@pytest.fixture(scope="module")
def bed():
    spec = StackSpec(1, images.default_samba(), "cephfs-kernel", domain=True)
    with Bed(spec, ["nfs"], kernel_nfs=True) as bed:
        yield bed


@pytest.fixture
def lab(bed):
    return bed.lab


@pytest.fixture
def shell(lab):
    """Runs a script on the node, and returns its output and its errors."""
    return lambda script: lab.shell("n0", f"exec 2>&1; {script}", timeout_s=TIMEOUT_S).rstrip("\n")


def test_the_first_export_has_only_nfsv3_and_demands_a_privileged_port(lab, shell):
    assert "+4" not in shell("cat /proc/fs/nfsd/versions").split()
    with NfsHost(lab) as host:
        MOUNTS[3](host, ADDRESS, EXPORT).open("own")
        with pytest.raises(NfsError):
            MOUNTS[3](host, ADDRESS, EXPORT, caller=Caller(is_privileged=False)).open("own")


@pytest.mark.long
@pytest.mark.parametrize(
    "fault",
    [
        pytest.param("rpc.nfsd 0; rpc.nfsd 8", id="a restart by another program"),
        pytest.param("kill -KILL $(ctdb getpid)", id="a killed daemon"),
    ],
)
def test_a_lock_is_reclaimed_after(lab, shell, fault):
    with NfsHost(lab, patience_s=TIMEOUT_S) as one, NfsHost(lab, patience_s=TIMEOUT_S) as two:
        holder, rival = (MOUNTS[3](host, ADDRESS, EXPORT) for host in (one, two))
        held, wanted = holder.open("locked"), rival.open("locked")
        assert holder.lock(held)
        shell(fault)
        wait_until("the holder has reclaimed", lambda: holder.reclaims_s, timeout_s=TIMEOUT_S)
        assert not rival.lock(wanted) and not held.lost
        holder.unlock(held)
        assert rival.lock(wanted)
        rival.unlock(wanted)


#: The last rule has a host's address in front of its mask.
BY_HAND = r"""# comment \
/cluster/tree -fsid=0,crossmnt 10.78.0.9
	"/cluster/tree/a b"/	-rw,fsid=8,async  10.78.0.8(ro,sync) \
		*.example.test @team(no_subtree_check,rw,ro,no_auth_nlm)  # (rw)
/cluster/tree/c\043d (fsid=9,all_squash,anongid=5)

/cluster/tree/c#d localhost(sec=sys,rw,fsid=9) 192.0.2.7/255.255.255.0(rw,fsid=9)
"""


def test_a_whole_etc_exports_is_adopted_and_means_the_same(lab, shell):
    def table():
        return shell("sed s,2.7/255.255.255.0,2.0/24, /var/lib/nfs/etab | sort")

    def write(text):
        shell(f"printf %s {shlex.quote(text)} >/etc/exports; exportfs -ra || :")

    rules.make_directory(shell, "/cluster/rules")
    shell("mkdir -p '/cluster/tree/a b' /cluster/tree/c#d")
    text = f"{BY_HAND}/cluster/rules -fsid=7 {' '.join(rules.RULES)}\n"
    for wrong, name, cause in (
        (text.replace("10.78.0.9", "10.78.0.9 (rw)"), "tree", "the blank before"),
        (text.replace("async", "replicas=/a@b"), "tree/a b", "'replicas="),
        (text.replace("\n", "\r\n"), "rules", "CRLF"),
        ("\ufeff" + text, "tree", "byte-order mark"),
    ):
        write(wrong)
        assert cause in shell(f"ctdbctl export adopt '/cluster/{name}' || :")
    write(text)
    before = table()
    assert "4 exports are adopted" in shell("ctdbctl export adopt --all")
    assert table() == before and not shell(r"grep -vE '^\s*(#|$)' /etc/exports || :")
    assert "nothing to change" in shell("ctdbctl dump | ctdbctl apply -")
    assert rules.who_can_do_what(lab, shell, ADDRESS, "/cluster/rules", 3) == rules.RULES
    assert "cannot offer it by NFSv4" in shell("ctdbctl export set /cluster/rules --versions 4 || :")


def test_a_user_has_all_her_groups(lab, shell):
    shell(f"chmod 755 {EXPORT}")
    rules.check_many_groups(lab, shell, ADDRESS, EXPORT, 3)


def test_the_locks_of_a_dead_client_are_freed(lab, shell):
    assert "are free" in rules.check_dead_client(lab, shell, [ADDRESS], EXPORT, 3)


def test_only_a_ticket_admits_a_user(bed, lab, shell):
    uid = int(shell(f"useradd -M {USER}; id -u '{bed.user}'"))
    shell(f"chown {uid} {EXPORT}; chmod 755 {EXPORT}; ctdbctl export set {EXPORT} --sec krb5p")
    with closing(Workstation(lab, uid, ["3"])) as client:
        check_tickets(client, shell)
