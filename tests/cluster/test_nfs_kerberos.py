# SPDX-License-Identifier: GPL-3.0-or-later
"""A Linux client of a cluster in a domain, on CephFS: Kerberos, a user's identity, quotas and snapshots."""

from __future__ import annotations

from contextlib import closing

import pytest

from ctdbpy.lab import wait_until
from ctdbpy.lab.bed import CLIENT_NETWORK, EXPORT, Bed
from ctdbpy.lab.clients.nfs import MOUNTS, Caller, NfsError, NfsHost
from ctdbpy.lab.services import PASSWORD, USER
from ctdbpy.lab.stack import StackSpec
from tests.cluster.linux_lockers import BOTH
from tests.cluster.people import by_smb, wait_for_status
from tests.cluster.sambas import NEWEST, OLDEST
from tests.cluster.workstation import LIMIT_S, SERVER, Workstation, check_tickets

pytestmark = [pytest.mark.long, pytest.mark.timeout(2400)]

#: Only this host needs no ticket. It asks for the locks of the Linux client.
RIVAL = "10.78.0.70"


@pytest.fixture(scope="module", params=[OLDEST, "4.22", NEWEST])
def bed(request):
    with Bed(StackSpec(3, request.param, "cephfs", domain=True), ["nfs"]) as bed:
        # The domain's user must not become this one.
        bed.on_all_nodes(lambda host: bed.lab.shell(host, f"useradd -M -u 2500 {USER}"))
        bed.lab.shell("n0", f"chown '{bed.user}' {EXPORT}; chmod 755 {EXPORT}")
        bed.ctl(f"export set {EXPORT} --sec krb5p {CLIENT_NETWORK} '{RIVAL}(rw,sec=sys)'")
        yield bed


@pytest.fixture(scope="module")
def client(bed):
    with closing(Workstation(bed.lab, int(bed.lab.shell("n0", f"id -u '{bed.user}'")))) as client:
        yield client


def test_only_a_ticket_admits_a_user_and_she_is_the_same_as_by_smb(bed, client):
    check_tickets(client, lambda script: bed.lab.shell("n0", script))
    bed.ctl(f"share add same {EXPORT}")
    assert by_smb(bed, bed.addresses[0], "same", bed.user, "team") == "rw"
    put = (
        f"smbclient //{SERVER}/same -s /dev/null -U '{bed.user}%{PASSWORD}' -c 'put /etc/hostname new-by-smb'"
    )
    bed.lab.shell("c0", put)
    assert len(set(bed.lab.shell("n0", f"stat -c %u:%g {EXPORT}/new*").split())) == 1
    assert "needs Kerberos" in bed.lab.shell(
        "n0", "echo x | ctdbctl domain leave -y --password-file - 2>&1 || :"
    )


def test_a_lock_survives_a_new_machine_password_and_a_power_loss(bed, client):
    def check_locks():
        def is_writing():
            assert not client.problems()
            return all(client.attempts(version) > count + 1 for version, count in before.items())

        before = {version: client.attempts(version) for version in BOTH}
        wait_until("the client writes", is_writing, timeout_s=LIMIT_S, pause_s=0.5)
        with NfsHost(bed.lab, address=RIVAL, patience_s=LIMIT_S) as host:
            rival = MOUNTS[4](
                host, next(e for e in bed.addresses if e != address), EXPORT, caller=Caller(client.uid)
            )
            assert not any(rival.lock(rival.open(f"held-{version}")) for version in BOTH)
            rival.unmount()

    client.log_in()
    assert not client.mount("krb5p")
    address = client.run(r"findmnt -no options /mnt/4.2 | grep -oP ',addr=\K[\d.]+'")
    client.start("held")
    check_locks()
    lost, ticket = bed.host_of(address), client.as_user(f"kvno nfs/{SERVER}")
    bed.lab.shell(lost, "wbinfo --change-secret")
    # The user's next ticket has the new key, and the workstation's has the old one.
    client.log_in()
    bed.lab.power_off(lost)
    check_locks()
    assert client.as_user(f"kvno nfs/{SERVER}") != ticket

    # The node misses another change, and comes back without a keytab, as a new one would.
    bed.lab.shell(bed.host_of(address), "wbinfo --change-secret")
    client.log_in()
    bed.lab.path(lost, "/etc/krb5.keytab").unlink()
    bed.boot(lost)
    bed.wait_balanced()
    bed.ctl(f"ip move {address} {lost}")
    check_locks()
    client.run("kill $(</run/locker); until umount -a -t nfs,nfs4; do sleep 0.2; done")


def test_an_export_has_a_quota_and_snapshots(bed):
    path = "/cluster/small"
    bed.ctl(f"export add {path} {CLIENT_NETWORK} --owner 2000 --quota 2M --snapshots daily=7")
    with NfsHost(bed.lab, patience_s=LIMIT_S) as host:
        mount = MOUNTS[3](host, bed.addresses[1], path)
        mount.write(file := mount.open("file"), 0, b"first")
        bed.ctl(f"export snapshot {path}")
        name = max(bed.lab.shell("n0", f"ls {path}/.snap").split())
        mount.write(file, 0, b"later")
        assert mount.read(mount.open(f".snap/{name}/file", create=False, write=False)) == b"first"
        mount.write(file, (2 << 20) - 1, b"x")
        with pytest.raises(NfsError, match="DQUOT"):
            mount.write(file, 3 << 20, b"x")
        wait_for_status(bed, f"quota of the export directory '{path}'")
        bed.ctl(f"export set {path} --quota off")
        mount.write(file, 3 << 20, b"x")
    bed.ctl(f"share add small {path} --quota 64M")
    read_quota = f"""python3 -c 'import os; print(int(os.getxattr("{path}", "ceph.quota.max_bytes")))'"""
    for line, mib in ((f"export set {path} --quota 8M", 8), (f"export remove {path} --yes", 64)):
        bed.ctl(line)
        assert int(bed.lab.shell("n0", read_quota)) == mib << 20


def test_the_keytab_follows_a_new_machine_password_without_a_health_check():
    with Bed(StackSpec(2, NEWEST, domain=True), ["nfs"]) as bed:
        bed.ctl(f"export set {EXPORT} --sec krb5p")
        wait_for_status(bed, "OK")
        bed.cluster.tool("n1", "setvar", "MonitorInterval", "600")
        bed.ctl("script run monitor", "n1", check=False)
        keytab = bed.lab.path("n1", "/etc/krb5.keytab")
        before = keytab.read_bytes()
        bed.lab.shell("n1", "pgrep -f 'job nfs-keyta[b]'; kill -STOP $(cat /run/ctdb/agent/pid)")
        bed.lab.shell("n0", "wbinfo --change-secret")
        wait_until("the keytab has new keys", lambda: keytab.read_bytes() != before, timeout_s=LIMIT_S)
        bed.stop_daemon("n1")
        bed.lab.wait_for("n1", "! pgrep -f 'job nfs-keyta[b]'")
