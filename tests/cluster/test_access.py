# SPDX-License-Identifier: GPL-3.0-or-later
"""Who can do what, at every address, with the shipped settings; and what the status says if one node differs.

The tests share one cluster, and each has entries of its own.
"""

from __future__ import annotations

import fcntl
import json
import random
import shlex
import time
from contextlib import ExitStack, closing, suppress
from functools import partial

import pytest

from ctdbpy.lab import wait_until
from ctdbpy.lab.bed import CLIENT_NETWORK, LUN_FILE, Bed
from ctdbpy.lab.clients import smb
from ctdbpy.lab.services import PASSWORD
from ctdbpy.lab.stack import StackSpec
from ctdbpy.services.nas.hosts.share_storage import read_permissions
from ctdbpy.services.smb.smb_conf import SambaConfiguration
from ctdbpy.services.storage.shared_directory import MountedDirectory
from tests.cluster.initiators import INITIATOR, Initiator, target_of
from tests.cluster.people import USERS, add_people, nfs_rights, rights, risks, wait_for_status

pytestmark = [pytest.mark.long, pytest.mark.timeout(900)]

#: `net conf` would refuse this value.
BREAK_CONFIGURATION = r"net registry setvalue 'HKLM\SOFTWARE\Samba\smbconf\plans' 'guest ok' sz maybe"


@pytest.fixture(scope="module")
def bed():
    with Bed(StackSpec(2, "4.25"), packages=["bindfs"]) as bed:
        add_people(bed)
        bed.wait_no_grace()
        yield bed


def apply(bed, text, options=""):
    bed.lab.path("n0", "/tmp/nas.yaml").write_text(text)
    return bed.ctl(f"apply /tmp/nas.yaml {options}", check=False)


def applying(text, options=""):
    return f"echo {shlex.quote(text)} | ctdbctl apply - {options}"


def existing_tree(mode, all_rights):
    name, read_only = f"tree{mode}", all_rights.replace("rw", "r")
    path = f"/cluster/{name}"
    return [
        (f"install -d -g sales -m {mode} {path} {path}/old", "", NOBODY, NOBODY),
        (f"ctdbctl share add {name} {path} --group audit", "it has files", NOBODY, NOBODY),
        (f"ctdbctl share add {name} {path}", "keeps its permissions", all_rights, NOBODY),
        (f"ctdbctl export add {path} {CLIENT_NETWORK}", "keeps its permissions", all_rights, all_rights),
        (f"ctdbctl export set {path} --read-only", "is changed", all_rights, read_only),
        (f"ctdbctl export set {path} yes --no-read-only", "keeps its", all_rights, read_only),
        (applying(f"exports: [{{path: {path}, clients: []}}]"), "cannot", all_rights, read_only),
        (f"ctdbctl share set {name} --read-only", "is changed", read_only, read_only),
        (f"ctdbctl export remove {path} --yes", "no longer", read_only, NOBODY),
    ]


PLANS = "name: plans, path: /cluster/plans"
LISTS = "write: [owner], read: [colleague, '@audit']"
NOBODY, TEAM = "- - - -", "rw rw r -"
#: By share: a command, its answer, and then the rights by SMB and by NFS. A share's lists do not bind NFS.
COMMANDS = {
    "plans": [
        ("ctdbctl share add plans /cluster/plans --write nobody2", "no such user", NOBODY, NOBODY),
        ("ctdbctl share add plans /cluster/plans --write @sales --read @audit", "is shared", TEAM, NOBODY),
        (f"ctdbctl export add /cluster/plans {CLIENT_NETWORK}", "is exported", TEAM, TEAM),
        ("ctdbctl share set plans --write owner --read colleague --read @audit", "changed", "rw r r -", TEAM),
        ("net conf delparm plans 'read list'; ctdbctl dump", "changed by hand", TEAM, TEAM),
        ("ctdbctl share set plans --read colleague --read @audit", "is changed", "rw r r -", TEAM),
        ("net conf setparm plans 'invalid users' reader", "", "rw r - -", TEAM),
        (applying(f"shares: [{{{PLANS}, {LISTS}, options: {{}}}}]", "--dry-run"), "lose", "rw r - -", TEAM),
        (applying(f"shares: [{{{PLANS}, {LISTS}}}]") + "; ctdbctl dump", "users: reader", "rw r - -", TEAM),
        (applying(f"shares: [{{{PLANS}}}]"), "would admit all", "rw r - -", TEAM),
        (applying(f"shares: [{{{PLANS}, {LISTS}, options: {{}}}}]"), "lose its option", "rw r - -", TEAM),
        (applying("# nothing", "--prune"), "all would be removed", "rw r - -", TEAM),
        ("ctdbctl share set plans --option 'guest ok=maybe'", "refuses that value", "rw r - -", TEAM),
        ("ctdbctl share set plans --option workgroup=x", "belongs in [global]", "rw r - -", TEAM),
        ("ctdbctl share set plans --option writeable=yes", "testparm -v", "rw r - -", TEAM),
        ("ctdbctl share set plans --option 'Invalid Users = colleague'", "is changed", "rw - r -", TEAM),
        ("ctdbctl share set plans --remove-option 'invalid users'", "is changed", "rw r r -", TEAM),
        ("ctdbctl dump | ctdbctl apply -", "nothing to change", "rw r r -", TEAM),
        (f"{BREAK_CONFIGURATION}; testparm -s || ctdbctl share remove plans --yes", "removed", NOBODY, TEAM),
        ("ctdbctl export set /cluster/plans 192.0.2.1", "is changed", NOBODY, NOBODY),
    ],
    "tree2770": existing_tree(2770, "rw rw - -"),
    "tree2775": existing_tree(2775, "rw rw r r"),
}


@pytest.mark.parametrize("share", COMMANDS)
def test_each_command_gives_the_rights_that_it_names_and_a_refusal_changes_none(bed, share):
    for line, answer, *expected in COMMANDS[share]:
        assert answer in bed.lab.shell("n0", f"({line}) 2>&1 || true", timeout_s=180), line
        assert [rights(bed, share), nfs_rights(bed, f"/cluster/{share}")] == expected, line
    assert rights(bed, "share") == "rw rw rw rw"


def call_ganesha(words):
    name = "org.ganesha.nfsd"
    return (
        f"dbus-send --system --print-reply --dest={name} /org/ganesha/nfsd/ExportMgr {name}.exportmgr.{words}"
    )


def holds_within_two_checks(lab, host, condition):
    """This counts the health checks that begin from now on, because a busy machine stretches them."""
    since_s, begun = time.time(), set()

    def is_decided():
        first_script = lab.shell(host, "ctdb event status legacy monitor | head -1")
        begun.add(time.mktime(time.strptime(" ".join(first_script.split()[-5:]))))
        return sum(each > since_s for each in begun) >= 2 or condition()

    wait_until("two health checks have run", is_decided, timeout_s=180, pause_s=3)
    return condition()


@pytest.mark.timeout(1800)
@pytest.mark.parametrize("seed", [1])
def test_what_is_spoiled_on_one_node_is_repaired_or_named_within_two_health_checks(bed, seed):
    chance, lab, name = random.Random(seed), bed.lab, f"spoiled{seed}"
    bed.ctl(f"share add {name} /cluster/{name} --write @sales --read @audit --macos")
    bed.ctl(f"export add /cluster/{name} {CLIENT_NETWORK} --read-only")
    number = max(each["export_id"] for each in json.loads(bed.ctl("--json export list"))["exports"])
    rendered = SambaConfiguration.parse(lab.shell("n0", "net conf list")).sections[name]
    conf, exports = "/etc/samba/smb.conf", "/etc/ganesha/ctdbpy-exports.conf"

    def update(file):
        return call_ganesha(f"UpdateExport string:{file} 'string:EXPORT(Export_Id={number})'")

    def is_served():
        with suppress(ValueError, AssertionError):  # The addresses disagree.
            return (rights(bed, name), nfs_rights(bed, f"/cluster/{name}")) == (TEAM, "r r r -")

    # What spoils it, the words in the status, and the repair. Without words, the node repairs it.
    faults = [
        ("gpasswd -d colleague sales", "'colleague' has", "gpasswd -a colleague sales"),
        ("userdel outsider", "no account", f"useradd -M -u 2004 -g {USERS} outsider"),
        (
            rf"printf '[own]\npath = /cluster\n' >>{conf}",
            "'own' of smb.conf",
            rf"sed -i '/^\[own/,$d' {conf}",
        ),
        (f"echo 'invalid users = reader' >>{conf}", "'invalid users'", f"sed -i '$d' {conf}"),
        (f"mv {LUN_FILE} {LUN_FILE}.aside", "a LUN is left out", f"mv {LUN_FILE}.aside {LUN_FILE}"),
        (f"mount -t tmpfs none /cluster/{name}", f"/cluster/{name}", f"umount -l /cluster/{name}"),
        (call_ganesha(f"RemoveExport uint16:{number}"), "", ""),
        (f"sed 's/= RO/= RW/' {exports} >/tmp/other; {update('/tmp/other')}", "", ""),
        (f"sed -i 's/= None/= RW/; /= RO/d' {exports}; {update(exports)}", "", ""),
    ]
    for each in chance.sample(sorted(each for each in rendered if not each.startswith("ctdbpy:")), 4):
        wrong = {"yes": "no", "no": "yes"}.get(rendered[each], "/cluster")
        spoil, repair = (
            shlex.join(["net", "conf", "setparm", name, each, e]) for e in (wrong, rendered[each])
        )
        faults.append((spoil, repr(each), repair))
    assert is_served()
    for spoil, words, repair in chance.sample(faults, len(faults)):
        lab.shell(host := chance.choice(lab.nodes), spoil)
        is_named = partial(lambda words: words in bed.ctl("status --check", check=False), words)
        try:
            assert holds_within_two_checks(lab, host, is_named if words else is_served), (host, spoil)
        finally:
            lab.shell(host, repair)
        wait_for_status(bed, "OK")
    assert is_served()


def test_a_node_that_lacks_an_account_gets_no_address_while_another_has_it(bed):
    bed.lab.shell("n1", "userdel outsider")
    bed.restart_daemon("n1")
    bed.lab.wait_for("n0", "ctdbctl status | grep 'unhealthy.*outsider'")
    assert not bed.holders()["n1"] and rights(bed, "share") == "rw rw rw rw"
    bed.lab.shell("n1", f"useradd -M -u 2004 -g {USERS} outsider")
    bed.wait_balanced()


def test_a_risk_stays_in_the_status_until_it_is_repaired_or_muted(bed):
    def status():
        (found,) = {bed.lab.shell(host, "ctdbctl status --check || echo exit $?") for host in bed.lab.nodes}
        return found

    def hide_locks(name):
        bed.ctl(f"share add {name} /cluster/export/{name} --option 'posix locking=no'")
        for host in bed.lab.nodes:
            bed.lab.wait_for(host, f"ctdbctl status | grep \"WARNING: nodes.*'{name}'.*share_locks_hidden\"")

    wait_for_status(bed, "OK")
    bed.ctl("share add run /cluster/run --option 'root preexec=/usr/local/bin/none %u'")
    assert risks(bed) == {"share_program_missing"}
    assert "RISK: nodes" in status() and "exit" not in status()
    hide_locks("one")
    assert "exit 1" in status()
    bed.ctl("node ok-to-stop 1")
    assert "--reason" in bed.ctl("risk mute share_locks_hidden", check=False)
    bed.ctl("risk mute share_locks_hidden --reason 'nobody locks there'")
    assert "MUTED: share_locks_hidden one: nobody locks there" in status() and "exit" not in status()
    hide_locks("two")
    bed.ctl("share remove two --yes")
    bed.ctl("risk unmute share_locks_hidden one", "n1")
    assert "share_locks_hidden" in risks(bed) and "exit 1" in status()
    for name in ("one", "run"):
        bed.ctl(f"share remove {name} --yes")
    bed.lab.wait_for("n1", "ctdbctl risk list | grep 'no risks'")


def test_a_share_with_the_name_of_a_user_gets_a_warning(bed):
    assert "gets their home" in json.loads(bed.ctl("--json share add reader /cluster/reader"))["warning"]


def test_a_node_that_mounts_another_source_never_serves_beside_the_others(bed):
    def mount(host, source):
        script = f"""
            umount -l /run/fs || true
            mkdir -p /run/fs /cluster/fs /run/{source}
            mount --bind /cluster/fs /run/{source}
            bindfs -o attr_timeout=0 /run/{source} /run/fs
            sed -i '/run.fs/d' /etc/mtab
            grep /run/fs /proc/mounts >>/etc/mtab
        """
        bed.lab.shell(host, script)

    def wait_for_only(host):
        def serves_alone():
            servers = [each for each in bed.lab.nodes if bed.lab.shell(each, "ss -Hlt sport 445")]
            return servers == [host] and bed.holders()[host] == bed.addresses

        wait_until(f"only {host} has addresses and an smbd", serves_alone, timeout_s=60, pause_s=1)

    def open_exclusively(address):
        with bed.lab.network("c0"), ExitStack() as stack:
            client = stack.enter_context(closing(smb.SmbConnection(address, "fuse", "owner", PASSWORD)))
            client.call(smb.create("file", smb.READ_AND_WRITE, smb.OPEN_IF, sharing=0))
            stack.pop_all()
        return client

    bed.on_all_nodes(lambda host: mount(host, "one"))
    bed.ctl("share add fuse /run/fs/data --no-acls")
    bed.ctl("share file-ids /run/fs --algorithm fsname --yes")
    wait_for_status(bed, "OK")
    mount("n0", "other")
    wait_for_only("n1")
    wait_for_status(bed, "would not see the locks of node 1")
    bed.ctl("node disable 1 --yes")
    wait_for_only("n0")
    bed.lab.wait_for("n0", "ctdb nodestatus 0 && ctdb nodestatus 1 | grep UNHEALTHY")
    bed.ctl("node enable 1")
    with closing(open_exclusively(bed.addresses[0])) as client:
        bed.ctl("share file-ids --yes")
        with pytest.raises((OSError, smb.SmbError)):
            client.call(smb.create("other", smb.READ_AND_WRITE, smb.OPEN_IF))
    mount("n1", "third")
    wait_for_status(bed, "OK")
    bed.wait_balanced()
    with closing(open_exclusively(bed.addresses[0])), pytest.raises(smb.SmbError, match="SHARING_VIOLATION"):
        open_exclusively(bed.addresses[1])


def test_one_bad_lun_neither_stops_its_neighbours_nor_comes_back_empty(bed):
    address = bed.addresses[1]
    add = f"--size 1M --address {address} --initiator {INITIATOR}"

    def ask(*requests):
        with closing(Initiator(bed.lab, address)) as initiator:
            return initiator.ask("login").startswith("in") and all(
                initiator.ask(e) == "done" for e in requests
            )

    def tgtd():
        return bed.lab.shell(bed.host_of(address), "pgrep -x tgtd")

    for name in ("one", "two"):
        bed.ctl(f"lun add {target_of(address)} /cluster/disks/{name} {add}")
    assert ask("write 0 8 one", "lun 2", "write 0 8 two")
    before = tgtd()
    assert "refuses the name" in bed.ctl(
        f"lun add iqn.2026-01.test.lab:a_b /cluster/disks/x {add}", check=False
    )
    assert tgtd() == before
    bed.lab.shell("n0", "mv /cluster/disks/two /cluster/disks/aside")
    wait_for_status(bed, "'/cluster/disks/two': there is no such file")
    bed.ctl(f"lun add {target_of(address)} /cluster/disks/three {add}")
    assert bed.is_balanced() and ask("read 0 8 one", "lun 3") and not ask("lun 2")
    bed.lab.shell("n0", "test ! -e /cluster/disks/two; mv /cluster/disks/aside /cluster/disks/two")
    wait_for_status(bed, "OK")
    assert ask("lun 2", "read 0 8 two")


def test_a_lun_grows_with_its_data_and_its_lock_and_never_shrinks(bed):
    address, target = bed.addresses[0], target_of(bed.addresses[0])
    other = next(each for each in bed.lab.nodes if each != bed.host_of(address))
    add = f"lun add {target} /cluster/disks/grows --size 1M --address {address} --initiator any"
    assert "give --reservations-lost" in bed.ctl(add, check=False)
    assert "loses their persistent reservations" in bed.ctl(f"{add} --reservations-lost", check=False)
    with closing(Initiator(bed.lab, address)) as initiator:
        assert initiator.ask("login").startswith("in") and initiator.ask("write 0 8 old") == "done"
        identity = initiator.ask("identity")
        for megabytes in (2, 3, 4, 5):  # More restarts than a crash loop may have.
            bed.ctl(f"lun grow {target} 1 {megabytes}MiB --yes", other)
            assert (
                initiator.ask("login").startswith("in") and initiator.ask("size") == f"size {megabytes << 20}"
            )
            assert (
                initiator.ask("read 0 8 old") == initiator.ask(f"write {(megabytes << 11) - 1} 1 x") == "done"
            )
        assert initiator.ask("identity") == identity
    assert "never shrinks" in bed.ctl(f"lun grow {target} 1 4MiB --yes", check=False)
    assert "MiB left" in bed.ctl(f"lun grow {target} 1 900TiB --yes", check=False)
    with bed.lab.path(other, "/cluster/disks/grows").open("r+b") as file, pytest.raises(BlockingIOError):
        fcntl.lockf(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
    wait_for_status(bed, "OK")


def test_a_change_that_is_refused_before_or_after_the_commit_leaves_all_permissions(bed):
    def permissions():
        return [
            read_permissions(MountedDirectory(str(bed.lab.path("n0", f"/cluster/{each}"))))
            for each in ("inbox", "private")
        ]

    bed.ctl("share add inbox /cluster/inbox --write owner")
    bed.lab.shell("n0", "mkdir -m 700 /cluster/private")
    before = permissions()
    lun = {"number": 1, "file": "/cluster/huge/disk", "size": "900000GiB"}
    file = {
        "shares": [
            {"name": "inbox", "path": "/cluster/inbox", "write": "outsider"},
            {"name": "home", "path": "/cluster/private", "homes": True},
        ],
        "targets": {
            "name": "iqn.2026-01.test.lab:x",
            "address": bed.addresses[0],
            "initiators": INITIATOR,
            "luns": lun,
        },
    }
    for options in ("--dry-run", ""):
        assert "nothing was changed: cannot create" in apply(bed, json.dumps(file), options)
    assert permissions() == before and not bed.lab.path("n0", "/cluster/huge").exists()
    # NFS-Ganesha refuses this name of a client.
    assert "cannot export" in bed.ctl("export add /cluster/inbox yes --group users", check=False)
    assert permissions() == before
    assert rights(bed, "inbox") == "rw - - -"
