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

from ctdbpy.lab import Lab, wait_until
from ctdbpy.lab.clients import smb
from ctdbpy.lab.logins import allow_logins
from ctdbpy.lab.services import PASSWORD
from ctdbpy.lab.stack import booted
from ctdbpy.services.nas.hosts.share_storage import read_permissions
from ctdbpy.services.storage.shared_directory import MountedDirectory
from tests.cluster.empty_nas import LIMIT_S, SMB_CONF, STOCK, Nas


@pytest.fixture
def nas() -> Iterator[Nas]:
    with Lab(nodes=2, clients=1) as lab:
        yield Nas(lab, "50.samba")


def check_share_test(nas: Nas) -> None:
    def probe(share, password=PASSWORD):
        argv = ["ctdbctl", "share", "test", share, "--user", "anna", "--password-file", "-"]
        done = nas.lab.run("n1", argv, input=f"{password}\r\n", timeout_s=LIMIT_S, check=False)
        print(done.stdout, done.stderr)
        assert done.returncode == ("OK: " not in done.stdout)
        return done.stdout

    wait_until(
        "each node has an address", lambda: set(nas.hosts_of_addresses()) == {"0", "1"}, timeout_s=LIMIT_S
    )
    assert "OK: " in probe("docs")
    assert not list(nas.lab.path("n0", "/cluster/new/docs").glob("ctdbctl-test-*"))
    assert probe("docs", "wrong").count("LOGON_FAILURE") == 1
    assert probe("none").count("BAD_NETWORK_NAME") == 2
    for option, wrong, right, error in (
        ("locking", "no", "yes", "lock: it grants a range"),
        ("'read only'", "yes", "no", "write: STATUS_ACCESS_DENIED"),
    ):
        nas.lab.shell("n0", f"net conf setparm docs {option} {wrong}")
        assert error in probe("docs")
        nas.lab.shell("n0", f"net conf setparm docs {option} {right}")


@pytest.mark.release
def test_one_command_shares_a_directory_on_a_new_cluster(nas: Nas) -> None:
    assert "group 'users'" in nas.ctl("share add docs /cluster/new/docs")
    nas.add_users("anna", "bert")
    assert nas.put("n0", "docs", "anna") == nas.put("n1", "docs", "bert") == "written"
    acls = ["smbcacls", *nas.smbclient("n0", "docs", "anna")[1:], "file"]
    assert nas.run("c0", *acls, "--add", "ACL:bert:DENIED/0/CHANGE").returncode == 0
    listed = nas.run("c0", *acls, "--numeric").stdout
    assert ":1/0x0/0x001301ff" in listed and ":0/0x10/0x001301bf" in listed, "as set, and Modify is inherited"
    assert "ACCESS_DENIED" in nas.put("n1", "docs", "bert")
    stream = nas.run("c0", *nas.smbclient("n1", "docs", "anna"), "-c", "put /etc/passwd file:Zone.Identifier")
    assert stream.returncode == 0
    check_share_test(nas)
    docs = nas.shares()["docs"]
    assert docs["is_managed"] and 0 < docs["free_bytes"] <= docs["size_bytes"] and not docs["problem"]
    assert nas.lab.path("n1", f"{SMB_CONF}.before-ctdbpy").read_bytes() == STOCK.read_bytes()
    assert nas.run("n1", "testparm", "-s", "--parameter-name=netbios name").stdout == "N0\n"


@pytest.mark.release
def test_local_groups_get_a_share_and_another_joins_when_it_has_files(nas: Nas, tmp_path: Path) -> None:
    """The commands of docs/how-to/permissions.md for a cluster without a domain."""
    allow_logins(nas.lab, tmp_path)
    members = {"clara": "sales", "dan": "audit", "erik": "design", "boss": "admins"}
    for number, (user, group) in enumerate(members.items(), 1):
        nas.ctl(f"node exec all groupadd --gid 300{number} {group}")
        nas.ctl(f"node exec all useradd --uid 200{number} --groups {group} --no-create-home {user}")
    nas.ctl("share add sales /cluster/sales --write @sales --read @audit")
    for user in members:
        nas.lab.run("n0", ["smbpasswd", "-sa", user], input=f"{PASSWORD}\n" * 2, timeout_s=LIMIT_S)

    def refusals(user: str, commands: str) -> list[str]:
        done = nas.run("c0", *nas.smbclient("n1", "sales", user), "-c", commands)
        return re.findall(r"NT_STATUS_(\w+)", done.stdout + done.stderr)

    wait_until(
        "each node has an address", lambda: set(nas.hosts_of_addresses()) == {"0", "1"}, timeout_s=LIMIT_S
    )
    probe = shlex.split("ctdbctl share test sales --user clara --password-file -")
    assert "OK: " in nas.lab.run("n0", probe, input=PASSWORD, timeout_s=LIMIT_S).stdout
    assert not refusals("clara", "mkdir old; put /etc/passwd old/offer")
    assert refusals("dan", "get old/offer /dev/null; put /etc/passwd mine") == ["ACCESS_DENIED"]
    assert refusals("erik", "ls") == ["ACCESS_DENIED"]

    nas.lab.shell("n0", "net conf setparm sales 'admin users' @admins")
    nas.ctl("share set sales --allow @admins")
    changed = json.loads(nas.ctl("--json share set sales --write @sales --write @design"))
    assert "grant '@design' access" in changed["warning"]
    assert refusals("erik", "put /etc/passwd old/offer") == ["ACCESS_DENIED"]
    grant = ["/", "--propagate-inheritance", "--add", "ACL:Unix Group\\design:ALLOWED/OI|CI/CHANGE"]
    done = nas.run("c0", "smbcacls", *nas.smbclient("n0", "sales", "boss")[1:], *grant)
    assert (done.returncode, done.stdout + done.stderr) == (0, "")
    assert not refusals("erik", "put /etc/passwd old/offer; put /etc/passwd old/plan")
    assert not refusals("clara", "put /etc/passwd old/offer; put /etc/passwd old/plan")
    assert refusals("dan", "get old/plan /dev/null; put /etc/passwd old/plan") == ["ACCESS_DENIED"]


@pytest.mark.long
@pytest.mark.timeout(600)
def test_a_share_that_is_refused_or_fails_changes_nothing(nas: Nas) -> None:
    lab = nas.lab
    lab.shell("n0", "mkdir /cluster/own; ln -s own /cluster/link; useradd -u 3000 odd")
    lab.shell("n1", "mount -t tmpfs none /cluster/own; useradd -u 3001 odd")
    lab.path("n1", SMB_CONF).write_text("[global]\nclustering = maybe\n")
    assert "maybe" in nas.refusal("share add docs /cluster/docs")
    lab.path("n1", SMB_CONF).write_bytes(STOCK.read_bytes())
    assert "do not share it" in nas.refusal("share add docs /cluster/own/docs")
    assert "symbolic link" in nas.refusal("share add docs /cluster/link")
    assert "cannot find the group" in nas.refusal("share add docs /cluster/docs --group none")
    assert "different ids" in nas.refusal("share add docs /cluster/docs --owner odd")
    lab.path("n1", "/etc/ctdb/events/legacy/50.samba.script").write_text("#!/bin/sh\necho broken; exit 1\n")
    lab.shell("n0", "mkdir -m 700 /cluster/docs")
    before = [
        read_permissions(MountedDirectory(str(lab.path("n0", each))))
        for each in ("/cluster", "/cluster/docs")
    ]
    assert "it has files" in nas.refusal("share add docs /cluster --owner 3000")
    assert "broken" in nas.refusal("share add docs /cluster/docs --group users")
    assert [
        read_permissions(MountedDirectory(str(lab.path("n0", each))))
        for each in ("/cluster", "/cluster/docs")
    ] == before
    for host in lab.nodes:
        assert lab.path(host, SMB_CONF).read_bytes() == STOCK.read_bytes()
        assert nas.run(host, "pgrep", "-x", "smbd").returncode == 1
    assert nas.run("n0", "find", "/cluster", "-name", "*probe*").stdout == ""
    assert "docs" not in nas.ctl("dump")


@pytest.mark.long
@pytest.mark.timeout(600)
def test_shares_are_changed_and_removed_beside_those_made_by_hand(nas: Nas, tmp_path: Path) -> None:
    lab = nas.lab
    text = "\ufeff[Global]\r\n; ours\r\n[old]\r\n Path = /cluster/old\r\n writeable = yes".encode()
    for host in lab.nodes:
        lab.path(host, SMB_CONF).write_bytes(text)
        lab.shell(host, "mkdir -p /cluster/old/data /run/samba; smbd -D")
    nas.ctl("share add 'Büro 1' '/cluster/a #b;ü' --comment='-5 % ; # [x]'")
    nas.add_users("anna", "bert")
    lab.shell("n0", "net conf addshare other /cluster/old")
    assert "exists" in nas.refusal("share add OLD /cluster/x")
    assert "it has files" in nas.refusal("share add x /cluster/old --owner anna")
    assert "by hand" in nas.refusal("share remove old --yes")
    assert "by hand" in nas.refusal("share set other --read-only")

    assert "no such user or @group" in nas.refusal("share set 'büro 1' --allow @usres")
    nas.ctl("share set 'büro 1' --allow anna --allow @staff", "n1")
    assert nas.put("n0", "Büro 1", "anna") == "written"
    assert "ACCESS_DENIED" in nas.put("n0", "Büro 1", "bert")
    shown = nas.shares()["Büro 1"]
    assert (shown["comment"], shown["allow"]) == ("-5 % ; # [x]", ["anna", "@staff"])
    nas.ctl("node stop 1 --yes")
    nas.ctl("share set 'Büro 1' --allow-all --read-only")
    assert "hand" in nas.ctl("share list", "n1")
    nas.ctl("node resume 1")
    nas.cluster.wait_healthy()
    assert "ACCESS_DENIED opening" in nas.put("n1", "Büro 1", "bert")

    nas.ctl("share undo-setup --yes")
    assert [lab.path(host, SMB_CONF).read_bytes() for host in lab.nodes] == [text, text]
    nas.ctl("share setup")
    allow_logins(lab, tmp_path)
    for name in ("old", "Büro 1"):
        nas.ctl(f"share continuous '{name}' --yes")
    nas.ctl("share set 'Büro 1' --no-read-only")
    assert nas.run("n1", "testparm", "-s").stdout.count("posix locking = No") == 2

    def is_connected() -> bool:
        connections = nas.run("n1", "smbstatus", "--shares").stdout
        print(connections)
        return "büro 1" in connections.lower()

    assert nas.put("n1", "Büro 1", "bert") == "written"
    idle = f"tail -f /dev/null | {shlex.join(nas.smbclient('n1', 'Büro 1', 'anna'))}"
    wait_until("no client is connected", lambda: not is_connected(), timeout_s=30, pause_s=0.5)
    lab.spawn("c0", ["sh", "-c", idle], lab.path("c0", "/tmp/log"))
    wait_until("a client is connected", is_connected, timeout_s=30, pause_s=0.5)
    nas.ctl("share remove 'Büro 1' --yes")
    wait_until("the client is disconnected", lambda: not is_connected(), timeout_s=30, pause_s=0.5)
    assert "BAD_NETWORK_NAME" in nas.put("n1", "Büro 1", "anna")
    assert lab.path("n0", "/cluster/a #b;ü/file").exists()


@pytest.mark.long
@pytest.mark.timeout(600)
def test_a_read_only_node_loses_its_address_and_a_full_share_moves_none(nas: Nas) -> None:
    lab = nas.lab
    # This node never sees the share writable.
    lab.shell("n1", "mkdir /cluster/fs; mount --bind -o ro /cluster/fs /cluster/fs")
    nas.ctl("share add docs /cluster/fs/docs")
    nas.add_users("anna")
    wait_until(
        "node 0 has all addresses",
        lambda: nas.hosts_of_addresses() == ["0", "0"],
        timeout_s=LIMIT_S,
        pause_s=1,
    )
    nas.wait_for_status("WARNING", "read-only")
    for host in lab.nodes:
        lab.shell(
            host, "mount -t tmpfs -o size=20m none /cluster/fs/docs; cd /cluster/fs/docs; fallocate -l 19m a"
        )
    nas.wait_for_status("WARNING", "nearly full")
    wait_until("an address is back", lambda: "1" in nas.hosts_of_addresses(), timeout_s=LIMIT_S, pause_s=1)
    before = nas.hosts_of_addresses()
    for host in lab.nodes:
        lab.shell(host, "cd /cluster/fs/docs; fallocate -l 1m b")
    assert "DISK_FULL" in nas.put("n1", "docs", "anna")
    nas.wait_for_status("ERROR", "is full")
    assert nas.shares()["docs"]["problem"] == "its file system is full"
    assert nas.hosts_of_addresses() == before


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
@pytest.mark.timeout(600)
def test_what_the_file_system_cannot_store_is_refused(nas: Nas) -> None:
    assert "needs CephFS or GlusterFS" in nas.refusal("share add docs /cluster/docs --quota 1G")
    assert "need CephFS" in nas.refusal("share add docs /cluster/docs --snapshots daily=7")
    nas.ctl("node stop 1 --yes")
    nas.lab.shell(
        "n0", "mkdir /tmp/ram /cluster/plain; mount -t ramfs ram /tmp/ram; bindfs /tmp/ram /cluster/plain"
    )
    assert "no extended attributes" in nas.refusal("share add docs /cluster/plain/docs")
    assert nas.lab.shell("n0", "ls -A /cluster/plain") == ""
    nas.ctl("share add docs /cluster/plain/docs --no-acls")
    assert "no extended attributes" in nas.refusal("share set docs --acls")
    assert "acls: no" in nas.ctl("dump")


@pytest.mark.long
@pytest.mark.timeout(600)
def test_local_open_ids_save_the_calls_keep_share_modes_and_exclude_durable_handles(nas: Nas) -> None:
    def connect(host):
        with nas.lab.network("c0"):
            return closing(smb.SmbConnection(nas.lab.address(host), "docs", "anna", PASSWORD))

    def shared_ids():
        with connect("n0") as first, connect("n1") as second:
            first.call(smb.create("file", smb.READ_AND_WRITE, smb.OPEN_IF, sharing=0))
            with pytest.raises(smb.SmbError, match="SHARING_VIOLATION"):
                second.call(smb.create("file", smb.READ_AND_WRITE, smb.OPEN))
            dump = nas.cluster.tool("n1", "catdb", "smbXsrv_open_global.tdb").stdout
            return "Dumped 0 records" not in dump

    nas.ctl("share add docs /cluster/docs")
    nas.add_users("anna")
    assert shared_ids()
    proposals = nas.run("n0", "ctdbctl", "config", "check").stderr
    assert "share local-open-ids" in proposals and "ask sharemode" not in proposals

    nas.lab.shell("n0", "net conf addshare mine /cluster/docs; net conf setparm mine 'posix locking' no")
    assert "'mine' grants durable handles" in nas.refusal("share local-open-ids --yes")
    nas.lab.shell("n0", "net conf delparm mine 'posix locking'")
    nas.ctl("share local-open-ids --yes")
    assert not shared_ids()
    assert "local-open-ids" not in nas.run("n1", "ctdbctl", "config", "check").stderr
    assert "local-open-ids --off" in nas.refusal("share continuous docs --yes")
    assert "local-open-ids --off" in nas.refusal("share set docs --time-machine")
    assert "nothing to change" in nas.lab.shell(
        "n0", "cd /tmp; ctdbctl dump >nas.yaml; ctdbctl apply nas.yaml"
    )

    nas.lab.shell("n0", "net conf setparm mine 'posix locking' no")
    nas.wait_for_status("WARNING", "open ids are local")
    nas.lab.shell(
        "n0", "cd /tmp; sed -i '/^local open ids: yes/d' nas.yaml; ctdbctl apply nas.yaml --prune --yes"
    )
    assert shared_ids()
