# SPDX-License-Identifier: GPL-3.0-or-later
"""Permissions, purposes, snapshots, quotas and exports on booted hosts: Samba 4.25, CephFS and a domain.

The cluster is built by the manual's pages. The tests share it, because that takes minutes.
"""

from __future__ import annotations

import json
import re
import shlex
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager

import pytest

from ctdbpy.lab import wait_until
from ctdbpy.lab.clients import smb
from ctdbpy.lab.clients.handles import HandleClient
from ctdbpy.lab.clients.smb_security import Kerberos
from ctdbpy.lab.services import PASSWORD, USER
from ctdbpy.lab.stack.booted import ADDRESSES
from ctdbpy.lab.stack.domain import ADMIN_PASSWORD, REALM
from tests.cluster import manual
from tests.cluster.manual_hosts import new_hosts, steps_for
from tests.cluster.nfs_stage import ROOT

pytestmark = [pytest.mark.long, pytest.mark.timeout(2400)]

PAGES = ("start/first-cluster.md", "how-to/domain.md")


@pytest.fixture(scope="module")
def lab():
    with new_hosts("CephFS", samba="4.25") as lab:
        for step in steps_for("CephFS", PAGES):
            manual.follow(lab, step)
        lab.controller.shell(f'samba-tool user add "o\'hara" {PASSWORD}')
        yield lab


def ctl(lab, line):
    print(output := lab.nodes[0].shell(f"ctdbctl {line}", timeout_s=300))
    return output


def login(user):
    return shlex.quote(f"LAB\\{user}%{ADMIN_PASSWORD if user == 'Administrator' else PASSWORD}")


def output_of(lab, share, user, commands, address=ADDRESSES[0]):
    done = lab.client.run(
        f"smbclient //{address}/{shlex.quote(share)} -U {login(user)} -c {shlex.quote(commands)}"
    )
    print(output := done.stdout + done.stderr)
    return output


def smbclient(*arguments):
    """The first error, or else the output."""
    output = output_of(*arguments)
    return found[0] if (found := re.findall(r"NT_STATUS_(\w+)", output)) else output


def newest_version(*arguments):
    return max(re.findall(r"(?m)^@GMT\S+", output_of(*arguments)))


def works(*arguments):
    return not re.fullmatch(r"[A-Z_]+", smbclient(*arguments))


def smbcacls(lab, share, path, user, options="", address=ADDRESSES[0]):
    done = lab.client.run(f"smbcacls //{address}/{share} {path} -U {login(user)} {options}")
    print(done.stdout + done.stderr)
    return done.stdout + done.stderr


def node_of(lab, address):
    return next(node for node in lab.nodes if f" {address}/" in node.shell("ip address"))


@contextmanager
def power_loss(lab, address):
    """The node of an address is off during the block, and another one has taken the address."""
    lost = node_of(lab, address)
    survivor = next(node for node in lab.nodes if node is not lost)
    lab.power_off(lost)
    try:
        lab.client.wait_for(f"smbclient -t 2 -L {address} -U {login(USER)}")
        yield
    finally:
        lab.boot(lost)
        survivor.wait_for(
            "ctdb nodestatus all; test $(ctdb ip all | awk 'NR > 1 {print $2}' | sort -u | wc -l) = 3",
            timeout_s=400,
        )


@pytest.mark.release(large=True)
def test_permissions_are_kept_as_set_and_bind_all_nodes_also_after_a_failover(lab):
    ctl(lab, r"share add hr /clusterfs/hr --write '@LAB\sales' --read '@LAB\audit'")
    root = smbcacls(lab, "hr", "/", "Administrator", "--sddl")
    assert sorted(re.findall(r"\(A;OICI;(\w+);", root)) == ["0x1200a9", "0x1301bf", "FA"]
    assert r"OWNER:LAB\Domain Admins" in smbcacls(lab, "hr", "/", "Administrator")
    assert works(
        lab, "hr", USER, "mkdir open; put /etc/passwd open/a; put /etc/hostname open/a:Zone.Identifier"
    )
    assert works(lab, "hr", "dan", "get open/a /dev/null; get open/a:Zone.Identifier /dev/null", ADDRESSES[1])
    assert (
        smbclient(lab, "hr", "dan", "put /etc/passwd b")
        == smbclient(lab, "hr", "o'hara", "ls")
        == "ACCESS_DENIED"
    )
    assert "DENIED" in smbcacls(lab, "hr", "/", USER, r"--add 'ACL:LAB\dan:ALLOWED/0/FULL'")
    grant = r"""--propagate-inheritance --add "ACL:LAB\\o'hara:ALLOWED/OI|CI/CHANGE" """
    assert not smbcacls(lab, "hr", "/", "Administrator", grant)
    assert "o'hara:ALLOWED/I/CHANGE" in smbcacls(lab, "hr", "open/a", "Administrator")
    assert "o'hara:ALLOWED/OI|CI/CHANGE" in smbcacls(lab, "hr", "/", "Administrator", address=ADDRESSES[2])
    assert works(lab, "hr", "Administrator", "mkdir closed; put /etc/passwd closed/a")
    assert not smbcacls(lab, "hr", "closed/a", "Administrator", r"--add 'ACL:LAB\dan:DENIED/0/READ'")

    def check(address):
        assert smbclient(lab, "hr", "dan", "get closed/a /dev/null", address) == "ACCESS_DENIED"
        assert works(lab, "hr", USER, "put /etc/passwd closed/a", address)

    for address in ADDRESSES:
        check(address)
    with power_loss(lab, ADDRESSES[0]):
        check(ADDRESSES[0])

    assert "share grant" in ctl(lab, r"""--json share set hr --write "LAB\\o'hara" --read '@LAB\sales'""")
    assert works(lab, "hr", "o'hara", "put /etc/passwd new") and works(lab, "hr", USER, "get new /dev/null")
    assert smbclient(lab, "hr", USER, "del open/a") == smbclient(lab, "hr", "dan", "ls") == "ACCESS_DENIED"
    refusal = lab.nodes[0].run(r"ctdbctl share set hr --write 'LAB\sales'").stderr
    assert r"write '@LAB\sales'" in refusal

    lab.nodes[0].shell(r"""net conf setparm hr 'invalid users' '@"LAB\Domain Admins"' """)
    ctl(lab, "share set hr --comment private")
    assert smbclient(lab, "hr", "Administrator", "ls") == "ACCESS_DENIED"
    assert works(lab, "hr", USER, "ls")


def test_domain_admins_can_set_the_permissions_of_a_directory_that_had_files(lab):
    lab.nodes[0].shell("mkdir -m 750 /clusterfs/old; touch /clusterfs/old/file")
    assert "Domain Admins can change them" in ctl(lab, "share add old /clusterfs/old --acls")
    assert smbclient(lab, "old", USER, "ls") == "ACCESS_DENIED"
    assert not smbcacls(lab, "old", "/", "Administrator", r"--add 'ACL:LAB\sales:ALLOWED/OI|CI/CHANGE'")
    assert works(lab, "old", USER, "put /etc/passwd new")


def test_each_user_gets_only_their_own_home_and_its_previous_versions(lab):
    ctl(lab, "share add homes /clusterfs/homes --homes --snapshots daily=2")
    for user, address in zip((USER, "o'hara"), ADDRESSES, strict=False):
        assert works(lab, "homes", user, f"put /etc/passwd {user[0]}.txt", address)
    listing = smbclient(lab, USER, USER.upper(), "ls", ADDRESSES[2])
    assert "c.txt" in listing and "o.txt" not in listing
    assert smbclient(lab, USER, "dan", "ls") == "BAD_NETWORK_NAME"
    lab.nodes[0].shell(r"install -d -m 777 -o 'LAB\clara' '/clusterfs/homes/LAB\dan'")
    assert smbclient(lab, "homes", "dan", "ls") == "ACCESS_DENIED"
    ctl(lab, "share snapshot homes")
    version = newest_version(lab, "homes", USER, "allinfo c.txt")
    assert works(lab, "homes", USER, f"del c.txt; get {version}/c.txt /dev/null")


@pytest.mark.release(large=True)
def test_a_deleted_file_comes_back_and_the_cluster_keeps_one_series_of_snapshots(lab):
    first = lab.nodes[0]
    old = ["ctdbpy-2020.01.01-00.00.00", "ctdbpy-2020.02.01-00.00.00", "mine"]
    first.shell(f"mkdir /clusterfs/past; cd /clusterfs/past/.snap; mkdir {' '.join(old)}")
    ctl(lab, r"share add past /clusterfs/past --write '@LAB\sales' --snapshots monthly=2")
    for node in lab.nodes:
        node.shell("rm -f /run/ctdb/agent/outcome.snapshots")
    for node in lab.nodes:
        node.wait_for("test -e /run/ctdb/agent/outcome.snapshots", timeout_s=120)
    # ceph-fuse may still find a snapshot by name that another node has deleted. Samba goes by the listing.
    first.wait_for(f"! ls /clusterfs/past/.snap | grep {old[0]}")
    names = first.shell("ls /clusterfs/past/.snap").split()
    assert (len(names), names[0], names[2]) == (3, *old[1:])

    assert works(lab, "past", USER, "mkdir d; put /etc/passwd d/file")
    ctl(lab, "share snapshot past")
    version = newest_version(lab, "past", USER, "del d/file; allinfo d", ADDRESSES[1])
    assert works(lab, "past", USER, f"get {version}/d/file back", ADDRESSES[2])
    lab.client.shell("cmp back /etc/passwd")
    assert not works(lab, "past", USER, f"put /etc/hostname {version}/d/file")
    assert "snapshots stay" in ctl(lab, "share set past --snapshots off")


@pytest.mark.release(large=True)
def test_a_full_quota_gives_disk_full_and_shows_in_the_status(lab):
    ctl(lab, "share add small /clusterfs/small --quota 20M")
    lab.client.shell("head -c 1M /dev/zero >block")
    numbers = iter(range(1000))
    wait_until(
        "the share is full",
        lambda: smbclient(lab, "small", USER, f"put block {next(numbers)}", ADDRESSES[1]) == "DISK_FULL",
        timeout_s=180,
    )
    lab.nodes[0].wait_for(
        "ctdbctl status | grep \"quota of the share directory '/clusterfs/small' is used up\""
    )
    (row,) = (
        each for each in json.loads(ctl(lab, "--json share list"))["shares"] if each["share"] == "small"
    )
    assert (row["size_bytes"], row["quota_bytes"], row["is_full"]) == (20 << 20, 20 << 20, True)
    ctl(lab, "share set small --quota off")
    wait_until(
        "there is room", lambda: works(lab, "small", USER, "put block more", ADDRESSES[1]), timeout_s=60
    )
    lab.nodes[0].wait_for("! ctdbctl status | grep quota")


def test_the_cases_for_macs_pass_as_on_one_plain_smbd(lab):
    ctl(lab, "share add mac /clusterfs/mac --macos")
    section = lab.nodes[0].shell("net conf showshare mac").replace(" fileid", "")
    plain = lab.ceph
    # Half of the cases refuse a server that lacks these two extensions.
    extensions = "[global]\nfruit:nfs_aces = yes\nfruit:copyfile = yes\n"
    for node in lab.nodes:
        node.shell("cat >>/etc/samba/smb.conf; smbcontrol smbd reload-config", stdin=extensions)
    plain.shell("cat >/etc/samba/smb.conf", stdin=extensions + section)
    plain.shell(
        f"useradd {USER}; install -d -o {USER} /clusterfs/mac; smbpasswd -sa {USER}; systemctl start smbd",
        stdin=f"{PASSWORD}\n" * 2,
    )

    def passed(host, address, user):
        argv = ["smbtorture", "-s", "/dev/null", f"//{address}/mac", "-U", f"{user}%{PASSWORD}", "vfs.fruit"]
        argv.append(f"--option=torture:localdir={host.path('/clusterfs/mac')}")
        done = subprocess.run(
            lab.client.network_argv(*argv), capture_output=True, text=True, timeout=900, check=False
        )
        print(done.stdout)
        return set(re.findall(r"(?m)^success: (.+)", done.stdout))

    with ThreadPoolExecutor() as pool:
        alone, clustered = pool.map(
            passed, (plain, node_of(lab, ADDRESSES[0])), (plain.public, ADDRESSES[0]), (USER, f"LAB\\{USER}")
        )
    print(f"{len(alone)} cases pass on one smbd, and {len(clustered)} on the cluster")
    assert len(alone) > 20 and alone <= clustered


def test_a_windows_machine_is_offered_only_channels_to_its_public_address(lab):
    kerberos = Kerberos(USER, PASSWORD, REALM, lab.controller.public, "nas")
    for address in ADDRESSES:
        with lab.client.network(), closing(HandleClient(address, "IPC$", kerberos=kerberos)) as client:
            assert client.connection.channel_addresses() == [address]
            sessions = json.loads(node_of(lab, address).shell("smbstatus --json"))["sessions"]
            session = sessions[str(client.connection.session)]
            assert (session["session_dialect"], session["signing"]["degree"]) == ("SMB3_11", "full")
    assert "multichannel" not in lab.nodes[0].run("ctdbctl config check").stdout


@contextmanager
def nfs_client(host, machine):
    """Yields a function that runs a verb of `nfs_client`."""
    argv = host.network_argv(sys.executable, "-m", "tests.cluster.nfs_client", machine)
    with subprocess.Popen(
        argv, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, cwd=ROOT
    ) as process:

        def ask(*words):
            print(json.dumps(words), file=process.stdin, flush=True)
            return json.loads(process.stdout.readline())

        try:
            assert json.loads(process.stdout.readline()) == "ready"
            ask("over", "tcp")
            ask("use_privileged_ports")
            yield ask
        finally:
            process.kill()


def test_an_export_by_one_command_keeps_a_lock_against_smb_and_through_a_power_loss(lab):
    ctl(lab, "share add both /clusterfs/both")
    said = ctl(lab, "export add /clusterfs/both 192.0.2.0/24 --no-root-squash")
    assert "byte-range locks hold" in said and "61.nlm-forward is enabled" in said
    assert works(lab, "both", USER, "put /etc/passwd file")
    # The loss of any other node moves no lock, so no client would be told.
    lab.nodes[0].wait_for(ask := "ctdb pfetch ctdb_nfs.tdb lock-node | grep -o '^[0-9]'")
    lock_node = lab.nodes[int(lab.nodes[0].shell(ask))]
    here, there, *_ = sorted(ADDRESSES, key=lambda each: node_of(lab, each) is not lock_node)
    with nfs_client(lab.client, "holder") as holder, nfs_client(lab.ceph, "thief") as thief:
        file = holder("create", here, holder("mount", here, "/clusterfs/both"), "held")
        wait_until(
            "the lock is granted",
            lambda: holder("lock", here, file, 0, 10, False) == "granted",
            timeout_s=120,
            pause_s=1,
        )
        wait_until(
            "it is denied",
            lambda: thief("lock", there, file, 0, 10, False) == "denied",
            timeout_s=120,
            pause_s=1,
        )
        lab.nodes[0].shell("chmod 666 /clusterfs/both/held")
        with (
            lab.client.network(),
            closing(smb.SmbConnection(there, "both", f"LAB\\{USER}", PASSWORD)) as windows,
        ):
            handle = windows.call(smb.create("held", smb.READ_AND_WRITE, smb.OPEN)).handle
            with pytest.raises(smb.SmbError, match="LOCK"):
                windows.call(smb.lock(handle, 0, 10, smb.LOCK_NOW))
        holder("forget_notices")
        with power_loss(lab, here):

            def is_told():
                assert thief("lock", there, file, 0, 10, False) != "granted"
                return any(name == here for name, *_ in holder("notices"))

            wait_until("the holder is told", is_told, timeout_s=180)
            assert holder("lock", here, file, 0, 10, True) == "granted"
            answers = iter(lambda: thief("lock", there, file, 0, 10, False), None)
            assert wait_until(
                "the grace period ends", lambda: {next(answers)} - {"grace"}, timeout_s=180, pause_s=1
            ) == {"denied"}
    assert "nothing to change" in lab.nodes[0].shell("ctdbctl dump >nas.yaml; ctdbctl apply nas.yaml")
