# SPDX-License-Identifier: GPL-3.0-or-later
"""Who can do what, at every address, with the shipped settings; and what the status says if one node differs.

The tests share one cluster, and each has entries of its own.
"""

from __future__ import annotations

import json
import random
import shlex
from contextlib import closing, suppress
from itertools import product

import pytest

from ctdbpy.admin.nas import smb_probe
from ctdbpy.lab import wait_until
from ctdbpy.lab.bed import CLIENT_NETWORK, Bed
from ctdbpy.lab.clients import smb
from ctdbpy.lab.clients.nfs import MOUNTS, Caller, NfsError, NfsHost
from ctdbpy.lab.services import PASSWORD
from ctdbpy.services.nas.share_storage import read_permissions
from tests.cluster.test_iscsi_service import INITIATOR, Initiator, target_of

pytestmark = [pytest.mark.long, pytest.mark.timeout(900)]

USERS, SALES, AUDIT = 100, 3001, 3002
#: All have one primary group, as in a domain.
PEOPLE = {
    "owner": Caller(2001, USERS, (SALES,)),
    "colleague": Caller(2002, USERS, (SALES,)),
    "reader": Caller(2003, USERS, (AUDIT,)),
    "outsider": Caller(2004, USERS),
}
READ_DATA = 1
#: `net conf` would refuse this value.
BREAK_CONFIGURATION = r"net registry setvalue 'HKLM\SOFTWARE\Samba\smbconf\plans' 'guest ok' sz maybe"


@pytest.fixture(scope="module")
def bed():
    with Bed(2, ["smb"]) as bed:
        script = f"groupadd -g {SALES} sales; groupadd -g {AUDIT} audit"
        for name, each in PEOPLE.items():
            script += f"; useradd -M -u {each.uid} -g {USERS} -G '{','.join(map(str, each.groups))}' {name}"
        bed.on_all_nodes(lambda host: bed.lab.shell(host, script))
        for name in PEOPLE:
            bed.lab.shell("n0", f"printf '%s\\n' {PASSWORD} {PASSWORD} | smbpasswd -sa {name}")
        yield bed


def by_smb(bed, address, share, user, name):
    allowed = ""
    with (
        suppress(smb.SmbError),
        bed.lab.network("c0"),
        closing(smb.SmbConnection(address, share, user, PASSWORD)) as client,
    ):
        disposition = smb.OPEN_IF if user == "owner" else smb.OPEN
        for letter, access in (("r", READ_DATA), ("w", smb.READ_AND_WRITE)):
            client.call(smb.close(client.call(smb.create(name, access, disposition)).handle))
            allowed += letter
    return allowed or "-"


def rights(bed, share, name="file"):
    """What each of PEOPLE may do with a file that the owner creates. All addresses have to agree."""
    (found,) = {" ".join(by_smb(bed, at, share, user, name) for user in PEOPLE) for at in bed.addresses}
    return found


def apply(bed, text, options=""):
    bed.lab.path("n0", "/tmp/nas.yaml").write_text(text)
    return bed.ctl(f"apply /tmp/nas.yaml {options}", check=False)


def wait_for_status(bed, text):
    def is_shown():
        bed.on_all_nodes(lambda host: bed.ctl("script run monitor", host, check=False))
        print(status := bed.ctl("status --check", check=False))
        return status.startswith("OK") if text == "OK" else text in status

    wait_until(f"the status has {text}", is_shown, timeout_s=90, pause_s=1)


def test_each_command_gives_the_rights_that_it_names_and_a_refusal_changes_none(bed):
    entry = "name: plans, path: /cluster/plans"
    lists = "write: [owner], read: [colleague, '@audit']"

    def applying(text, options=""):
        return f"echo {shlex.quote(text)} | ctdbctl apply - {options}"

    for line, answer, expected in [
        ("ctdbctl share add plans /cluster/plans --write @sales --read @audit", "is shared", "rw rw r -"),
        ("ctdbctl share set plans --write owner --read colleague --read @audit", "is changed", "rw r r -"),
        ("net conf delparm plans 'read list'; ctdbctl dump", "changed by hand", "rw rw r -"),
        ("ctdbctl share set plans --read colleague --read @audit", "is changed", "rw r r -"),
        ("net conf setparm plans 'invalid users' reader", "", "rw r - -"),
        (applying(f"shares: [{{{entry}, {lists}}}]") + "; ctdbctl dump", "invalid users: reader", "rw r - -"),
        (applying(f"shares: [{{{entry}}}]"), "would admit all", "rw r - -"),
        (applying(f"shares: [{{{entry}, {lists}, options: {{}}}}]"), "would lose its option", "rw r - -"),
        (applying("# nothing", "--prune"), "all would be removed", "rw r - -"),
        ("ctdbctl share set plans --option 'guest ok=maybe'", "refuses that value", "rw r - -"),
        ("ctdbctl share set plans --option workgroup=x", "belongs in [global]", "rw r - -"),
        ("ctdbctl share set plans --option writeable=yes", "testparm -v", "rw r - -"),
        ("ctdbctl share set plans --option 'Invalid Users = colleague'", "is changed", "rw - r -"),
        ("ctdbctl share set plans --remove-option 'invalid users'", "is changed", "rw r r -"),
        ("ctdbctl dump | ctdbctl apply -", "nothing to change", "rw r r -"),
        (
            f"{BREAK_CONFIGURATION}; testparm -s || ctdbctl share remove plans --yes",
            "is removed",
            "- - - -",
        ),
    ]:
        assert answer in bed.lab.shell("n0", f"({line}) 2>&1 || true", timeout_s=180), line
        assert rights(bed, "plans") == expected, line
    assert rights(bed, "share") == "rw rw rw rw"


@pytest.mark.parametrize("seed", [1])
def test_the_status_names_what_is_spoiled_on_one_node(bed, seed):
    chance = random.Random(seed)
    faults = [
        ("gpasswd -d colleague sales", "'colleague' has", "gpasswd -a colleague sales"),
        ("userdel outsider", "no account", f"useradd -M -u 2004 -g {USERS} outsider"),
        (
            r"printf '[own]\npath = /cluster\n' >>/etc/samba/smb.conf",
            "'own' of smb.conf is missing",
            r"sed -i '/^\[own/,$d' /etc/samba/smb.conf",
        ),
        (
            "net conf setparm share 'guest ok' yes",
            "changed in 'guest ok'",
            "net conf setparm share 'guest ok' no",
        ),
    ]
    for spoil, words, repair in chance.sample(faults, len(faults)):
        bed.lab.shell(host := chance.choice(bed.lab.nodes), spoil)
        wait_for_status(bed, words)
        bed.lab.shell(host, repair)
        wait_for_status(bed, "OK")


def test_a_node_that_mounts_another_source_gives_up_its_address(bed):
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

    bed.on_all_nodes(lambda host: mount(host, "one"))
    bed.ctl("share add fuse /run/fs/data --no-acls")
    wait_for_status(bed, "OK")
    mount("n0", "other")
    wait_for_status(bed, "would not see the locks of node 1")
    wait_until("it has no address", lambda: not bed.holders()["n0"], timeout_s=60)
    with bed.lab.network("c0"):
        _, second = smb_probe.run(list(map(bed.lab.address, bed.lab.nodes)), "fuse", "owner", PASSWORD, 30)
    assert "exclusive open" in second.error
    mount("n1", "other")
    wait_for_status(bed, "OK")
    bed.wait_balanced()
    assert "OK: " in bed.lab.shell(
        "n0", f"echo {PASSWORD} | ctdbctl share test fuse --user owner --password-file -"
    )


def test_one_bad_lun_neither_stops_its_neighbours_nor_comes_back_empty(bed):
    address = bed.addresses[0]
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


def test_a_change_that_is_refused_before_or_after_the_commit_leaves_all_permissions(bed):
    def permissions():
        return [
            read_permissions(str(bed.lab.path("n0", f"/cluster/{each}"))) for each in ("inbox", "private")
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
    bed.add_export()
    # NFS-Ganesha refuses this name of a client.
    assert "cannot export" in bed.ctl("export add /cluster/inbox yes --group users", check=False)
    assert permissions() == before
    assert rights(bed, "inbox") == "rw - - -"


def test_an_existing_tree_keeps_its_rights_also_for_new_files(bed):
    folders = {"2770": "rw rw - -", "2775": "rw rw r r"}
    bed.lab.shell("n0", "; ".join(f"install -d -g sales -m {each} /cluster/tree/{each}" for each in folders))
    bed.ctl("share add tree /cluster/tree")
    bed.ctl(f"export add /cluster/tree {CLIENT_NETWORK}")
    bed.wait_no_grace()
    with NfsHost(bed.lab, patience_s=120) as host:

        def writes(address, version, folder, user):
            with suppress(NfsError):
                mount = MOUNTS[version](host, address, f"/cluster/tree/{folder}", caller=PEOPLE[user])
                try:
                    mount.write(mount.open("file", create=False), 0, b"x")
                    return True
                finally:
                    mount.unmount()
            return False

        for folder, expected in folders.items():
            assert rights(bed, "tree", f"{folder}\\file") == expected
            for address, version in product(bed.addresses, bed.nfs_versions):
                assert [user for user in PEOPLE if writes(address, version, folder, user)] == [
                    "owner",
                    "colleague",
                ]
