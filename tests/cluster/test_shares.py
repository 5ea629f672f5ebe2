# SPDX-License-Identifier: GPL-3.0-or-later
"""`ctdbctl share`, from Debian's own smb.conf to a client that writes."""

from __future__ import annotations

import json
import re
import shlex
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from ctdbpy.lab import wait_until
from ctdbpy.lab.bed import Bed
from ctdbpy.lab.clients import smb
from ctdbpy.lab.services import PASSWORD
from ctdbpy.lab.stack import booted
from ctdbpy.nas.hosts.share_storage import read_permissions
from ctdbpy.servers.storage.shared_directory import MountedDirectory
from tests.cluster.people import wait_for_status
from tests.cluster.smb_sessions import listed_shares, put, run, smbclient

pytestmark = pytest.mark.timeout(600)

SMB_CONF = "/etc/samba/smb.conf"
STOCK = Path("/usr/share/samba/smb.conf")
LIMIT_S = 180


@pytest.fixture(scope="class")
def bed() -> Iterator[Bed]:
    """A new cluster. Only the tests of a class share one."""
    with Bed(2, []) as bed:
        yield bed


def check_share_test(bed: Bed) -> None:
    def probe(share, password=PASSWORD):
        argv = ["ctdbctl", "share", "test", share, "--user", "anna", "--password-file", "-"]
        done = bed.lab.run("n1", argv, input=f"{password}\r\n", timeout_s=LIMIT_S, check=False)
        print(done.stdout, done.stderr)
        assert done.returncode == ("OK: " not in done.stdout)
        return done.stdout

    bed.wait_balanced()
    assert "OK: " in probe("docs")
    assert not list(bed.lab.path("n0", "/cluster/new/docs").glob("ctdbctl-test-*"))
    assert probe("docs", "wrong").count("LOGON_FAILURE") == 1
    assert probe("none").count("BAD_NETWORK_NAME") == 2
    for option, wrong, right, error in (
        ("locking", "no", "yes", "lock: it grants a range"),
        ("'read only'", "yes", "no", "write: STATUS_ACCESS_DENIED"),
    ):
        bed.lab.shell("n0", f"net conf setparm docs {option} {wrong}")
        assert error in probe("docs")
        bed.lab.shell("n0", f"net conf setparm docs {option} {right}")


@pytest.mark.release
class TestOnOneCluster:
    def test_one_command_shares_a_directory_on_a_new_cluster(self, bed: Bed) -> None:
        assert "group 'users'" in bed.ctl("share add docs /cluster/new/docs")
        bed.add_users("anna", "bert")
        assert put(bed, "n0", "docs", "anna") == put(bed, "n1", "docs", "bert") == "written"
        acls = ["smbcacls", *smbclient(bed, "n0", "docs", "anna")[1:], "file"]
        assert run(bed, "c0", *acls, "--add", "ACL:bert:DENIED/0/CHANGE").returncode == 0
        listed = run(bed, "c0", *acls, "--numeric").stdout
        assert ":1/0x0/0x001301ff" in listed and ":0/0x10/0x001301bf" in listed, (
            "as set, and Modify is inherited"
        )
        assert "ACCESS_DENIED" in put(bed, "n1", "docs", "bert")
        stream = run(
            bed, "c0", *smbclient(bed, "n1", "docs", "anna"), "-c", "put /etc/passwd file:Zone.Identifier"
        )
        assert stream.returncode == 0
        check_share_test(bed)
        docs = listed_shares(bed)["docs"]
        assert docs["is_managed"] and 0 < docs["free_bytes"] <= docs["size_bytes"] and not docs["problem"]
        assert bed.lab.path("n1", f"{SMB_CONF}.before-ctdbpy").read_bytes() == STOCK.read_bytes()
        assert run(bed, "n1", "testparm", "-s", "--parameter-name=netbios name").stdout == "N0\n"

    def test_local_groups_get_a_share_and_another_joins_when_it_has_files(self, bed: Bed) -> None:
        """The commands of docs/how-to/permissions.md for a cluster without a domain."""
        members = {"clara": "sales", "dan": "audit", "erik": "design", "boss": "admins"}
        for number, (user, group) in enumerate(members.items(), 1):
            bed.ctl(f"node exec all groupadd --gid 300{number} {group}")
            bed.ctl(f"node exec all useradd --uid 200{number} --groups {group} --no-create-home {user}")
        bed.ctl("share add sales /cluster/sales --write @sales --read @audit")
        for user in members:
            bed.lab.run("n0", ["smbpasswd", "-sa", user], input=f"{PASSWORD}\n" * 2, timeout_s=LIMIT_S)

        def refusals(user: str, commands: str) -> list[str]:
            done = run(bed, "c0", *smbclient(bed, "n1", "sales", user), "-c", commands)
            return re.findall(r"NT_STATUS_(\w+)", done.stdout + done.stderr)

        bed.wait_balanced()
        probe = shlex.split("ctdbctl share test sales --user clara --password-file -")
        assert "OK: " in bed.lab.run("n0", probe, input=PASSWORD, timeout_s=LIMIT_S).stdout
        assert not refusals("clara", "mkdir old; put /etc/passwd old/offer")
        assert refusals("dan", "get old/offer /dev/null; put /etc/passwd mine") == ["ACCESS_DENIED"]
        assert refusals("erik", "ls") == ["ACCESS_DENIED"]

        bed.lab.shell("n0", "net conf setparm sales 'admin users' @admins")
        bed.ctl("share set sales --allow @admins")
        changed = json.loads(bed.ctl("--json share set sales --write @sales --write @design"))
        assert "grant '@design' access" in changed["warning"]
        assert refusals("erik", "put /etc/passwd old/offer") == ["ACCESS_DENIED"]
        grant = ["/", "--propagate-inheritance", "--add", "ACL:Unix Group\\design:ALLOWED/OI|CI/CHANGE"]
        done = run(bed, "c0", "smbcacls", *smbclient(bed, "n0", "sales", "boss")[1:], *grant)
        assert (done.returncode, done.stdout + done.stderr) == (0, "")
        assert not refusals("erik", "put /etc/passwd old/offer; put /etc/passwd old/plan")
        assert not refusals("clara", "put /etc/passwd old/offer; put /etc/passwd old/plan")
        assert refusals("dan", "get old/plan /dev/null; put /etc/passwd old/plan") == ["ACCESS_DENIED"]


@pytest.mark.long
def test_a_share_that_is_refused_or_fails_changes_nothing(bed: Bed) -> None:
    lab = bed.lab
    lab.shell("n0", "mkdir /cluster/own; ln -s own /cluster/link; useradd -u 3000 odd")
    lab.shell("n1", "mount -t tmpfs none /cluster/own; useradd -u 3001 odd")
    lab.path("n1", SMB_CONF).write_text("[global]\nclustering = maybe\n")
    assert "maybe" in bed.refusal("share add docs /cluster/docs")
    lab.path("n1", SMB_CONF).write_bytes(STOCK.read_bytes())
    assert "do not share it" in bed.refusal("share add docs /cluster/own/docs")
    assert "symbolic link" in bed.refusal("share add docs /cluster/link")
    assert "cannot find the group" in bed.refusal("share add docs /cluster/docs --group none")
    assert "different ids" in bed.refusal("share add docs /cluster/docs --owner odd")
    lab.path("n1", "/var/local/ctdbpy/events/legacy/50.samba.script").write_text(
        "#!/bin/sh\necho broken; exit 1\n"
    )
    lab.shell("n0", "mkdir -m 700 /cluster/docs")
    before = [
        read_permissions(MountedDirectory(str(lab.path("n0", each))))
        for each in ("/cluster", "/cluster/docs")
    ]
    assert "it has files" in bed.refusal("share add docs /cluster --owner 3000")
    assert "broken" in bed.refusal("share add docs /cluster/docs --group users")
    assert [
        read_permissions(MountedDirectory(str(lab.path("n0", each))))
        for each in ("/cluster", "/cluster/docs")
    ] == before
    for host in lab.nodes:
        assert lab.path(host, SMB_CONF).read_bytes() == STOCK.read_bytes()
        assert run(bed, host, "pgrep", "-x", "smbd").returncode == 1
    assert run(bed, "n0", "find", "/cluster", "-name", "*probe*").stdout == ""
    assert "docs" not in bed.ctl("dump")


@pytest.mark.long
def test_shares_are_changed_and_removed_beside_those_made_by_hand(bed: Bed) -> None:
    lab = bed.lab
    text = "\ufeff[Global]\r\n; ours\r\n[old]\r\n Path = /cluster/old\r\n writeable = yes".encode()
    for host in lab.nodes:
        lab.path(host, SMB_CONF).write_bytes(text)
        lab.shell(host, "mkdir -p /cluster/old/data /run/samba; smbd -D")
    bed.ctl("share add 'Büro 1' '/cluster/a #b;ü' --comment='-5 % ; # [x]'")
    bed.add_users("anna", "bert")
    lab.shell("n0", "net conf addshare other /cluster/old")
    assert "exists" in bed.refusal("share add OLD /cluster/x")
    assert "it has files" in bed.refusal("share add x /cluster/old --owner anna")
    assert "by hand" in bed.refusal("share remove old --yes")
    assert "by hand" in bed.refusal("share set other --read-only")

    assert "no such user or @group" in bed.refusal("share set 'büro 1' --allow @usres")
    bed.ctl("share set 'büro 1' --allow anna --allow @staff", "n1")
    assert put(bed, "n0", "Büro 1", "anna") == "written"
    assert "ACCESS_DENIED" in put(bed, "n0", "Büro 1", "bert")
    shown = listed_shares(bed)["Büro 1"]
    assert (shown["comment"], shown["allow"]) == ("-5 % ; # [x]", ["anna", "@staff"])
    bed.ctl("node stop 1 --yes")
    bed.ctl("share set 'Büro 1' --allow-all --read-only")
    assert "hand" in bed.ctl("share list", "n1")
    bed.ctl("node resume 1")
    bed.cluster.wait_healthy()
    assert "ACCESS_DENIED opening" in put(bed, "n1", "Büro 1", "bert")

    bed.ctl("share undo-setup --yes")
    assert [lab.path(host, SMB_CONF).read_bytes() for host in lab.nodes] == [text, text]
    bed.ctl("share setup")
    for name in ("old", "Büro 1"):
        bed.ctl(f"share continuous '{name}' --yes")
    bed.ctl("share set 'Büro 1' --no-read-only")
    assert run(bed, "n1", "testparm", "-s").stdout.count("posix locking = No") == 2

    def is_connected() -> bool:
        connections = run(bed, "n1", "smbstatus", "--shares").stdout
        print(connections)
        return "büro 1" in connections.lower()

    assert put(bed, "n1", "Büro 1", "bert") == "written"
    idle = f"tail -f /dev/null | {shlex.join(smbclient(bed, 'n1', 'Büro 1', 'anna'))}"
    wait_until("no client is connected", lambda: not is_connected(), timeout_s=30, pause_s=0.5)
    lab.spawn("c0", ["sh", "-c", idle], lab.path("c0", "/tmp/log"))
    wait_until("a client is connected", is_connected, timeout_s=30, pause_s=0.5)
    bed.ctl("share remove 'Büro 1' --yes")
    wait_until("the client is disconnected", lambda: not is_connected(), timeout_s=30, pause_s=0.5)
    assert "BAD_NETWORK_NAME" in put(bed, "n1", "Büro 1", "anna")
    assert lab.path("n0", "/cluster/a #b;ü/file").exists()


@pytest.mark.long
def test_a_read_only_node_loses_its_address_and_a_full_share_moves_none(bed: Bed) -> None:
    lab = bed.lab
    # This node never sees the share writable.
    lab.shell("n1", "mkdir /cluster/fs; mount --bind -o ro /cluster/fs /cluster/fs")
    bed.ctl("share add docs /cluster/fs/docs")
    bed.add_users("anna")
    wait_until(
        "node 0 has all addresses",
        lambda: bed.holders()["n0"] == bed.addresses,
        timeout_s=LIMIT_S,
        pause_s=1,
    )
    wait_for_status(bed, "read-only", "WARNING")
    for host in lab.nodes:
        lab.shell(
            host, "mount -t tmpfs -o size=20m none /cluster/fs/docs; cd /cluster/fs/docs; fallocate -l 19m a"
        )
    wait_for_status(bed, "nearly full", "WARNING")
    wait_until("an address is back", bed.balance, timeout_s=LIMIT_S, pause_s=1)
    before = bed.holders()
    for host in lab.nodes:
        lab.shell(host, "cd /cluster/fs/docs; fallocate -l 1m b")
    assert "DISK_FULL" in put(bed, "n1", "docs", "anna")
    wait_for_status(bed, "is full", "ERROR")
    assert listed_shares(bed)["docs"]["problem"] == "its file system is full"
    assert bed.holders() == before


@pytest.mark.long
@pytest.mark.timeout(3600)
def test_cluster_init_ends_with_a_share_and_the_api_adds_another_under_systemd() -> None:
    with booted.BootedLab(booted.image("4.22"), nodes=2) as lab:
        first, address = lab.nodes[0], booted.ADDRESSES[0]
        nodes = " ".join(f"--node {each.name}={each.private}" for each in lab.nodes)
        options = f"--address {address}/24 --lock /clusterfs/.ctdb/lock --pause-tolerance 10 --yes"
        output = first.shell(f"ctdbctl cluster init {nodes} {options} --share docs=/clusterfs/docs")
        assert output.startswith("OK") and "is shared as 'docs'" in output, output
        assert lab.on_nodes("systemctl is-enabled smbd || true") == ["disabled\n"] * 2
        lab.on_nodes("useradd --uid 2000 --groups users clerk")
        first.shell("smbpasswd -sa clerk", stdin=f"{PASSWORD}\n" * 2)
        first.shell(
            f"systemd-run -p CapabilityBoundingSet= -p ProtectSystem=full ctdbpy-api --listen {first.private}"
        )
        first.shell("ctdbctl api grant admin --role administer -o admin.pem")
        remote = f"ctdbctl --api {first.private} --credentials admin.pem"
        first.wait_for(f"{remote} export list")
        first.shell(f"{remote} share add more /clusterfs/more --owner clerk --read-only")
        first.shell(f"{remote} share set more --no-read-only")
        assert json.loads(first.shell(f"{remote} --json share list"))["shares"][-1]["is_browseable"]
        for share in ("docs", "more"):
            lab.client.shell(f"smbclient //{address}/{share} -U clerk%{PASSWORD} -c 'put /etc/passwd file'")
        assert first.shell("cd /clusterfs/docs; stat -c %A file")[4:6] == "rw"
        first.shell(f"{remote} share undo-setup --yes")
        lab.on_nodes(f"cmp {SMB_CONF} {SMB_CONF}.before-ctdbpy; systemctl is-enabled smbd")


@pytest.mark.long
def test_what_the_file_system_cannot_store_is_refused(bed: Bed) -> None:
    assert "needs CephFS or GlusterFS" in bed.refusal("share add docs /cluster/docs --quota 1G")
    assert "need CephFS" in bed.refusal("share add docs /cluster/docs --snapshots daily=7")
    bed.ctl("node stop 1 --yes")
    bed.lab.shell(
        "n0", "mkdir /tmp/ram /cluster/plain; mount -t ramfs ram /tmp/ram; bindfs /tmp/ram /cluster/plain"
    )
    assert "no extended attributes" in bed.refusal("share add docs /cluster/plain/docs")
    assert bed.lab.shell("n0", "ls -A /cluster/plain") == ""
    bed.ctl("share add docs /cluster/plain/docs --no-acls")
    assert "no extended attributes" in bed.refusal("share set docs --acls")
    assert "acls: no" in bed.ctl("dump")


@pytest.mark.long
def test_local_open_ids_save_the_calls_keep_share_modes_and_exclude_durable_handles(bed: Bed) -> None:
    def connect(host):
        with bed.lab.network("c0"):
            return closing(smb.SmbConnection(bed.lab.address(host), "docs", "anna", PASSWORD))

    def shared_ids():
        with connect("n0") as first, connect("n1") as second:
            first.call(smb.create("file", smb.READ_AND_WRITE, smb.OPEN_IF, sharing=0))
            with pytest.raises(smb.SmbError, match="SHARING_VIOLATION"):
                second.call(smb.create("file", smb.READ_AND_WRITE, smb.OPEN))
            dump = bed.cluster.tool("n1", "catdb", "smbXsrv_open_global.tdb").stdout
            return "Dumped 0 records" not in dump

    bed.ctl("share add docs /cluster/docs")
    bed.add_users("anna")
    assert shared_ids()
    proposals = run(bed, "n0", "ctdbctl", "config", "check").stderr
    assert "share local-open-ids" in proposals and "ask sharemode" not in proposals

    bed.lab.shell("n0", "net conf addshare mine /cluster/docs; net conf setparm mine 'posix locking' no")
    assert "'mine' grants durable handles" in bed.refusal("share local-open-ids --yes")
    bed.lab.shell("n0", "net conf delparm mine 'posix locking'")
    bed.ctl("share local-open-ids --yes")
    assert not shared_ids()
    assert "local-open-ids" not in run(bed, "n1", "ctdbctl", "config", "check").stderr
    assert "local-open-ids --off" in bed.refusal("share continuous docs --yes")
    assert "local-open-ids --off" in bed.refusal("share set docs --time-machine")
    assert "nothing to change" in bed.lab.shell(
        "n0", "cd /tmp; ctdbctl dump >nas.yaml; ctdbctl apply nas.yaml"
    )

    bed.lab.shell("n0", "net conf setparm mine 'posix locking' no")
    wait_for_status(bed, "open ids are local", "WARNING")
    bed.lab.shell(
        "n0", "cd /tmp; sed -i '/^local open ids: yes/d' nas.yaml; ctdbctl apply nas.yaml --prune --yes"
    )
    assert shared_ids()
