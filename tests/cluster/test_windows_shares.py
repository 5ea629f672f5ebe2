# SPDX-License-Identifier: GPL-3.0-or-later
"""Permissions, purposes, snapshots, quotas and exports with Samba 4.25, CephFS and a domain.

The tests share one bed, because that takes minutes to set up.
"""

from __future__ import annotations

import json
import re
import shlex
import socket
import struct
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager

import pytest

from ctdbpy.client.connection import DEFAULT_SOCKET
from ctdbpy.lab import wait_until
from ctdbpy.lab.bed import CLIENT_NETWORK, Bed
from ctdbpy.lab.clients import smb
from ctdbpy.lab.clients.handles import HandleClient
from ctdbpy.lab.clients.smb_security import Kerberos
from ctdbpy.lab.services import PASSWORD, USER
from ctdbpy.lab.stack import StackSpec
from ctdbpy.lab.stack.domain import ADMIN_PASSWORD, CONTROLLER
from tests.cluster.sambas import NEWEST
from tests.releases import ROOT

pytestmark = [pytest.mark.long, pytest.mark.timeout(2400)]

ADDRESSES = ("10.78.0.200", "10.78.0.201", "10.78.0.202")
LIMIT_S = 180
ACCOUNTS = f"""
samba-tool user add dan {PASSWORD}; samba-tool user add "o'hara" {PASSWORD}
samba-tool group add sales; samba-tool group addmembers sales {USER}
samba-tool group add audit; samba-tool group addmembers audit dan
"""


@pytest.fixture(scope="module")
def bed():
    with Bed(StackSpec(3, NEWEST, "cephfs", domain=True), [], clients=2) as bed:
        bed.lab.shell(CONTROLLER, ACCOUNTS)
        bed.lab.path("c0", "/etc/samba/smb.conf").write_text("[global]\n")
        yield bed


def on_client(bed, line):
    done = bed.lab.run("c0", ["sh", "-c", f"cd /tmp; {line}"], timeout_s=LIMIT_S, check=False)
    print(output := done.stdout + done.stderr)
    return output


def login(user):
    return shlex.quote(f"LAB\\{user}%{ADMIN_PASSWORD if user == 'Administrator' else PASSWORD}")


def output_of(bed, share, user, commands, address=ADDRESSES[0]):
    return on_client(
        bed, f"smbclient //{address}/{shlex.quote(share)} -U {login(user)} -c {shlex.quote(commands)}"
    )


def smbclient(*arguments):
    """The first error, or else the output."""
    output = output_of(*arguments)
    return found[0] if (found := re.findall(r"NT_STATUS_(\w+)", output)) else output


def newest_version(*arguments):
    return max(re.findall(r"(?m)^@GMT\S+", output_of(*arguments)))


def works(*arguments):
    return not re.fullmatch(r"[A-Z_]+", smbclient(*arguments))


def smbcacls(bed, share, path, user, options="", address=ADDRESSES[0]):
    return on_client(bed, f"smbcacls //{address}/{share} {path} -U {login(user)} {options}")


@contextmanager
def power_loss(bed, address):
    """The node of an address is off during the block, and another one has taken the address."""
    lost = bed.host_of(address)
    bed.lab.power_off(lost)
    try:
        bed.lab.wait_for("c0", f"smbclient -t 2 -L {address} -U {login(USER)}")
        yield
    finally:
        bed.boot(lost)
        bed.wait_balanced(400)


@pytest.mark.release(large=True)
def test_permissions_are_kept_as_set_and_bind_all_nodes_also_after_a_failover(bed):
    bed.ctl(r"share add hr /cluster/hr --write '@LAB\sales' --read '@LAB\audit'")
    root = smbcacls(bed, "hr", "/", "Administrator", "--sddl")
    # Newer releases of smbcacls have a name for full access.
    masks = re.findall(r"\(A;OICI;(\w+);", root.replace(";FA;", ";0x1f01ff;"))
    assert sorted(int(each, 16) for each in masks) == [0x1200A9, 0x1301BF, 0x1F01FF]
    assert r"OWNER:LAB\Domain Admins" in smbcacls(bed, "hr", "/", "Administrator")
    assert works(
        bed, "hr", USER, "mkdir open; put /etc/passwd open/a; put /etc/hostname open/a:Zone.Identifier"
    )
    assert works(bed, "hr", "dan", "get open/a /dev/null; get open/a:Zone.Identifier /dev/null", ADDRESSES[1])
    assert (
        smbclient(bed, "hr", "dan", "put /etc/passwd b")
        == smbclient(bed, "hr", "o'hara", "ls")
        == "ACCESS_DENIED"
    )
    assert "DENIED" in smbcacls(bed, "hr", "/", USER, r"--add 'ACL:LAB\dan:ALLOWED/0/FULL'")
    grant = r"""--propagate-inheritance --add "ACL:LAB\\o'hara:ALLOWED/OI|CI/CHANGE" """
    assert not smbcacls(bed, "hr", "/", "Administrator", grant)
    assert "o'hara:ALLOWED/I/CHANGE" in smbcacls(bed, "hr", "open/a", "Administrator")
    assert "o'hara:ALLOWED/OI|CI/CHANGE" in smbcacls(bed, "hr", "/", "Administrator", address=ADDRESSES[2])
    assert works(bed, "hr", "Administrator", "mkdir closed; put /etc/passwd closed/a")
    assert not smbcacls(bed, "hr", "closed/a", "Administrator", r"--add 'ACL:LAB\dan:DENIED/0/READ'")

    def check(address):
        assert smbclient(bed, "hr", "dan", "get closed/a /dev/null", address) == "ACCESS_DENIED"
        assert works(bed, "hr", USER, "put /etc/passwd closed/a", address)

    for address in ADDRESSES:
        check(address)
    with power_loss(bed, ADDRESSES[0]):
        check(ADDRESSES[0])

    assert "share grant" in bed.ctl(r"""--json share set hr --write "LAB\\o'hara" --read '@LAB\sales'""")
    assert works(bed, "hr", "o'hara", "put /etc/passwd new") and works(bed, "hr", USER, "get new /dev/null")
    assert smbclient(bed, "hr", USER, "del open/a") == smbclient(bed, "hr", "dan", "ls") == "ACCESS_DENIED"
    refusal = bed.refusal(r"share set hr --write 'LAB\sales'")
    assert r"write '@LAB\sales'" in refusal

    bed.lab.shell("n0", r"""net conf setparm hr 'invalid users' '@"LAB\Domain Admins"' """)
    bed.ctl("share set hr --comment private")
    assert smbclient(bed, "hr", "Administrator", "ls") == "ACCESS_DENIED"
    assert works(bed, "hr", USER, "ls")


def test_domain_admins_can_set_the_permissions_of_a_directory_that_had_files(bed):
    bed.lab.shell("n0", "mkdir -m 750 /cluster/old; touch /cluster/old/file")
    assert "Domain Admins can change them" in bed.ctl("share add old /cluster/old --acls")
    assert smbclient(bed, "old", USER, "ls") == "ACCESS_DENIED"
    assert not smbcacls(bed, "old", "/", "Administrator", r"--add 'ACL:LAB\sales:ALLOWED/OI|CI/CHANGE'")
    assert works(bed, "old", USER, "put /etc/passwd new")


def test_each_user_gets_only_their_own_home_and_its_previous_versions(bed):
    bed.ctl("share add homes /cluster/homes --homes --snapshots daily=2")
    for user, address in zip((USER, "o'hara"), ADDRESSES, strict=False):
        assert works(bed, "homes", user, f"put /etc/passwd {user[0]}.txt", address)
    listing = smbclient(bed, USER, USER.upper(), "ls", ADDRESSES[2])
    assert "c.txt" in listing and "o.txt" not in listing
    assert smbclient(bed, USER, "dan", "ls") == "BAD_NETWORK_NAME"
    bed.lab.shell("n0", r"install -d -m 777 -o 'LAB\clara' '/cluster/homes/LAB\dan'")
    assert smbclient(bed, "homes", "dan", "ls") == "ACCESS_DENIED"
    bed.ctl("share snapshot homes")
    version = newest_version(bed, "homes", USER, "allinfo c.txt")
    assert works(bed, "homes", USER, f"del c.txt; get {version}/c.txt /dev/null")


@pytest.mark.release(large=True)
def test_a_deleted_file_comes_back_and_the_cluster_keeps_one_series_of_snapshots(bed):
    old = ["ctdbpy-2020.01.01-00.00.00", "ctdbpy-2020.02.01-00.00.00", "mine"]
    bed.lab.shell("n0", f"mkdir /cluster/past; cd /cluster/past/.snap; mkdir {' '.join(old)}")
    bed.ctl(r"share add past /cluster/past --write '@LAB\sales' --snapshots monthly=2")
    for node in bed.lab.nodes:
        bed.lab.shell(node, "rm -f /run/ctdb/agent/outcome.snapshots")
    for node in bed.lab.nodes:
        bed.lab.wait_for(node, "test -e /run/ctdb/agent/outcome.snapshots", timeout_s=120)
    # ceph-fuse may still find a snapshot by name that another node has deleted. Samba goes by the listing.
    bed.lab.wait_for("n0", f"! ls /cluster/past/.snap | grep {old[0]}")
    names = bed.lab.shell("n0", "ls /cluster/past/.snap").split()
    assert (len(names), names[0], names[2]) == (3, *old[1:])

    assert works(bed, "past", USER, "mkdir d; put /etc/passwd d/file")
    bed.ctl("share snapshot past")
    version = newest_version(bed, "past", USER, "del d/file; allinfo d", ADDRESSES[1])
    assert works(bed, "past", USER, f"get {version}/d/file back", ADDRESSES[2])
    bed.lab.shell("c0", "cmp /tmp/back /etc/passwd")
    assert not works(bed, "past", USER, f"put /etc/hostname {version}/d/file")
    assert "snapshots stay" in bed.ctl("share set past --snapshots off")


def test_a_full_quota_gives_disk_full_and_shows_in_the_status(bed):
    bed.ctl("share add small /cluster/small --quota 20M")
    bed.lab.shell("c0", "head -c 1M /dev/zero >/tmp/block")
    numbers = iter(range(1000))
    wait_until(
        "the share is full",
        lambda: smbclient(bed, "small", USER, f"put block {next(numbers)}", ADDRESSES[1]) == "DISK_FULL",
        timeout_s=180,
    )
    bed.lab.wait_for(
        "n0", "ctdbctl status | grep \"quota of the share directory '/cluster/small' is used up\""
    )
    (row,) = (each for each in json.loads(bed.ctl("--json share list"))["shares"] if each["share"] == "small")
    assert (row["size_bytes"], row["quota_bytes"], row["is_full"]) == (20 << 20, 20 << 20, True)
    bed.ctl("share set small --quota off")
    wait_until(
        "there is room", lambda: works(bed, "small", USER, "put block more", ADDRESSES[1]), timeout_s=60
    )
    bed.lab.wait_for("n0", "! ctdbctl status | grep quota")


def root_of(bed, host):
    """Where this process sees a node's root directory, with its mounts."""
    with socket.socket(socket.AF_UNIX) as daemon:
        daemon.connect(str(bed.lab.path(host, DEFAULT_SOCKET)))
        (pid,) = struct.unpack("i", daemon.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, 4))
    return f"/proc/{pid}/root"


def test_the_cases_for_macs_pass_as_on_one_plain_smbd(bed):
    bed.ctl("share add mac /cluster/mac --macos")
    section = bed.lab.shell("n0", "net conf showshare mac").replace(" fileid", "")
    # Half of the cases refuse a server that lacks these two extensions.
    extensions = "[global]\nfruit:nfs_aces = yes\nfruit:copyfile = yes\n"
    for node in bed.lab.nodes:
        bed.lab.shell(node, f"echo '{extensions}' >>/etc/samba/smb.conf; smbcontrol smbd reload-config")
    # Ceph's host has the nodes' Samba.
    bed.lab.path("ceph", "/etc/samba/smb.conf").write_text(
        extensions + section.replace("/cluster/", "/var/local/")
    )
    bed.lab.shell(
        "ceph",
        f"""
        useradd {USER}; install -d -o {USER} /var/local/mac; mkdir -p /run/samba
        printf '%s\\n' {PASSWORD} {PASSWORD} | smbpasswd -sa {USER}; smbd -D
        """,
    )
    bed.lab.wait_for("ceph", "ss -Hltn sport = 445 | grep .")

    def passed(directory, address, user):
        argv = ["smbtorture", "-s", "/dev/null", f"//{address}/mac", "-U", f"{user}%{PASSWORD}", "vfs.fruit"]
        argv.append(f"--option=torture:localdir={directory}")
        with bed.lab.network("c0"):
            done = subprocess.run(argv, capture_output=True, text=True, timeout=900, check=False)
        print(done.stdout)
        return set(re.findall(r"(?m)^success: (.+)", done.stdout))

    with ThreadPoolExecutor() as pool:
        alone, clustered = pool.map(
            passed,
            (
                bed.lab.path("ceph", "/var/local/mac"),
                f"{root_of(bed, bed.host_of(ADDRESSES[0]))}/cluster/mac",
            ),
            (bed.lab.address("ceph"), ADDRESSES[0]),
            (USER, bed.user),
        )
    print(f"{len(alone)} cases pass on one smbd, and {len(clustered)} on the cluster")
    assert len(alone) > 20 and alone <= clustered


def test_a_windows_machine_is_offered_only_channels_to_its_public_address(bed):
    kerberos = Kerberos.of(bed)
    for address in ADDRESSES:
        with bed.lab.network("c0"), closing(HandleClient(address, "IPC$", kerberos=kerberos)) as client:
            assert client.connection.channel_addresses() == [address]
            sessions = json.loads(bed.lab.shell(bed.host_of(address), "smbstatus --json"))["sessions"]
            session = sessions[str(client.connection.session)]
            assert (session["session_dialect"], session["signing"]["degree"]) == ("SMB3_11", "full")
    assert "multichannel" not in bed.ctl("config check", check=False)


@contextmanager
def nfs_client(bed, host, machine):
    """Yields a function that runs a verb of `nfs_client`."""
    argv = [sys.executable, "-m", "tests.cluster.nfs_client", machine]
    with bed.lab.network(host):
        process = subprocess.Popen(argv, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, cwd=ROOT)
    with process:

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


def test_an_export_by_one_command_keeps_a_lock_against_smb_and_through_a_power_loss(bed):
    bed.ctl("share add both /cluster/both")
    said = bed.ctl(f"export add /cluster/both {CLIENT_NETWORK} --no-root-squash --unsafe-acls")
    assert "byte-range locks hold" in said and "61.nlm-forward is enabled" in said
    assert works(bed, "both", USER, "put /etc/passwd file")
    # The loss of any other node moves no lock, so no client would be told.
    bed.lab.wait_for("n0", ask := "ctdb pfetch ctdb_nfs.tdb lock-node | grep -o '^[0-9]'")
    lock_node = bed.lab.nodes[int(bed.lab.shell("n0", ask))]
    here, there, *_ = sorted(ADDRESSES, key=lambda each: bed.host_of(each) != lock_node)
    with nfs_client(bed, "c0", "holder") as holder, nfs_client(bed, "c1", "thief") as thief:
        file = holder("create", here, holder("mount", here, "/cluster/both"), "held")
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
        bed.lab.shell("n0", "chmod 666 /cluster/both/held")
        with (
            bed.lab.network("c0"),
            closing(smb.SmbConnection(there, "both", f"LAB\\{USER}", PASSWORD)) as windows,
        ):
            handle = windows.call(smb.create("held", smb.READ_AND_WRITE, smb.OPEN)).handle
            with pytest.raises(smb.SmbError, match="LOCK"):
                windows.call(smb.lock(handle, 0, 10, smb.LOCK_NOW))
        holder("forget_notices")
        with power_loss(bed, here):

            def is_told():
                assert thief("lock", there, file, 0, 10, False) != "granted"
                return any(name == here for name, *_ in holder("notices"))

            wait_until("the holder is told", is_told, timeout_s=180)
            assert holder("lock", here, file, 0, 10, True) == "granted"
            answers = iter(lambda: thief("lock", there, file, 0, 10, False), None)
            assert wait_until(
                "the grace period ends", lambda: {next(answers)} - {"grace"}, timeout_s=180, pause_s=1
            ) == {"denied"}
    assert "nothing to change" in bed.lab.shell(
        "n0", "cd /tmp; ctdbctl dump >nas.yaml; ctdbctl apply nas.yaml"
    )
