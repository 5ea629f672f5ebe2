# SPDX-License-Identifier: GPL-3.0-or-later
"""Users, grants, adopted shares and traffic, as clients find them at every address.

The tests share one cluster, and each has entries of its own.
"""

from __future__ import annotations

import json
import re
import shlex
import sys
from contextlib import closing
from http.client import HTTPConnection

import pytest

from ctdbpy.lab import wait_until
from ctdbpy.lab.bed import Bed
from ctdbpy.lab.services import PASSWORD
from tests.cluster.people import rights
from tests.cluster.smb_sessions import open_file_in, writing

pytestmark = [pytest.mark.release, pytest.mark.timeout(900)]
LIMIT_S = 120
TEAM = """
groups: [{name: sales}, {name: audit}]
users: [{name: owner, groups: sales}, {name: colleague, groups: sales}, {name: reader, groups: audit},
  {name: outsider}]
shares: [{name: plans, path: /cluster/plans, write: '@sales'}]
"""


@pytest.fixture(scope="module")
def bed():
    with Bed(2, []) as bed:
        assert "changes are made" in apply(bed, TEAM)
        for name in ("owner", "colleague", "reader", "outsider"):
            with_password(bed, f"user password {name}")
        bed.wait_balanced()
        yield bed


def apply(bed, text, options=""):
    bed.lab.path("n0", "/tmp/nas.yaml").write_text(text)
    return bed.ctl(f"apply /tmp/nas.yaml {options}", check=False)


def with_password(bed, line, password=PASSWORD):
    bed.lab.path("n0", "/tmp/password").write_text(f"{password}\n")
    return bed.ctl(f"{line} --password-file /tmp/password")


def client(bed, program, share, *words, user="owner"):
    argv = [program, f"//{bed.addresses[0]}/{share}", "-s", "/dev/null", "-U", f"{user}%{PASSWORD}", *words]
    done = bed.lab.run("c0", argv, timeout_s=LIMIT_S, check=False)
    return done.stdout + done.stderr


def open_file(bed, share, user, at=0):
    return open_file_in(bed.lab.network("c0"), bed.addresses[at], share, user)


def wait_ended(*writers):
    wait_until("the sessions have ended", lambda: not any(each() for each in writers), timeout_s=10)


def test_one_file_makes_users_groups_and_their_share(bed):
    assert rights(bed, "plans") == "rw rw - -"
    (found,) = set(bed.on_all_nodes(lambda host: bed.lab.shell(host, "getent passwd owner; id -nG owner")))
    assert found.endswith(":/usr/sbin/nologin\nusers sales\n")
    assert PASSWORD not in (dump := bed.ctl("dump")) and "nothing to change" in apply(bed, dump)
    sid = bed.lab.shell("n0", show := "pdbedit -v owner | grep 'User SID'")
    with_password(bed, "user password owner", "änother one")
    assert "LOGON_FAILURE" in client(bed, "smbclient", "plans", "-c", "ls")
    with_password(bed, "user password owner")
    assert bed.lab.shell("n1", show) == sid


def test_a_repeated_user_add_says_that_the_password_is_missing(bed):
    bed.ctl("user add latecomer --no-password")
    bed.lab.path("n0", "/tmp/password").write_text(f"{PASSWORD}\n")
    refusal = bed.refusal("user add latecomer --password-file /tmp/password")
    assert "'ctdbctl user password latecomer'" in refusal
    assert "password" not in bed.refusal("user add owner --password-file /tmp/password")
    bed.ctl("user remove latecomer --yes")


def test_accounts_of_a_host_stay_its_own_until_root_adopts_them(bed):
    bed.lab.shell("n1", "useradd -M -u 2500 -G sudo -s /bin/bash anna")
    bed.lab.shell("n0", "net conf setparm global 'idmap config * : range' 3000-7999")
    for line, reason in (
        ("Anna", "own user 'anna'"),
        ("bob --uid 2500", "own user"),
        ("bob --uid 3000", "idmap"),
    ):
        assert reason in bed.ctl(f"user add {line} --no-password", check=False)
    bed.lab.shell("n0", "net conf delparm global 'idmap config * : range'")
    assert "adopted 1 user and 1 group" in bed.ctl("user adopt anna", "n1")
    assert bed.on_all_nodes(lambda host: bed.lab.shell(host, "id -nG anna")) == ["anna\n", "anna sudo\n"]
    bed.ctl("user remove anna --yes")
    assert bed.on_all_nodes(lambda host: bed.lab.shell(host, "id -u anna || :")) == ["", "2500\n"]


def test_a_lost_right_ends_the_sessions_that_had_it_and_no_others(bed):
    with_password(bed, "user add temp --group sales")
    with open_file(bed, "plans", "owner") as other:
        for line in (
            "user set temp --remove-group sales",
            "share revoke plans temp",
            "user remove temp --yes",
        ):
            if "group" not in line:
                bed.ctl("share grant plans temp")
            with open_file(bed, "plans", "temp", 0) as first, open_file(bed, "plans", "temp", 1) as second:
                assert first() and second()
                bed.ctl(line)
                wait_ended(first, second)
            assert other()
    assert "temp" not in bed.ctl("dump") + bed.lab.shell("n1", "pdbedit -L")


def test_a_disabled_user_is_out_on_all_nodes_and_keeps_all_rights(bed):
    with (
        open_file(bed, "plans", "owner") as other,
        open_file(bed, "plans", "colleague", 0) as first,
        open_file(bed, "plans", "colleague", 1) as second,
    ):
        bed.ctl("user disable colleague")
        wait_ended(first, second)
        assert other()
    assert "disabled: yes" in bed.ctl("dump") and "disabled" in bed.ctl("events --changes")
    bed.lab.shell("n1", "smbpasswd -e colleague")
    bed.lab.wait_for("n0", "pdbedit -v colleague | grep -F '[DU'", timeout_s=LIMIT_S)
    bed.ctl("user enable colleague")
    assert rights(bed, "plans") == "rw rw - -"

    bed.lab.shell("n1", "smbpasswd -d colleague")
    with_password(bed, "user password colleague")
    assert "ACCOUNT_DISABLED" in client(bed, "smbclient", "plans", "-c", "ls", user="colleague")
    bed.ctl("user enable colleague")
    assert rights(bed, "plans") == "rw rw - -"


def test_a_grant_reaches_old_and_new_files_and_leaves_other_entries(bed):
    def acls():
        return [client(bed, "smbcacls", "tree", each, "--numeric") for each in ("a", "a/file", "closed")]

    bed.ctl("share add tree /cluster/tree --write @sales")
    client(bed, "smbclient", "tree", "-c", "mkdir a; mkdir closed; put /etc/hostname a/file")
    client(bed, "smbcacls", "tree", "a/file", "--add", "ACL:colleague:DENIED/0/0x2")
    client(bed, "smbcacls", "tree", "closed", "--inherit=copy")
    before = acls()
    assert rights(bed, "tree", r"a\file") == "rw r - -"
    assert "inheritance is disabled" in bed.ctl("share grant tree outsider", check=False)
    bed.ctl("share grant tree @audit --read-only")
    assert rights(bed, "tree", r"a\file") == "rw r r rw"
    assert rights(bed, "tree", r"a\new") == "rw rw r rw"
    assert rights(bed, "tree", r"closed\new") == "rw rw - -"
    for name in ("outsider", "@audit"):
        bed.ctl(f"share revoke tree {name}")
    assert acls() == before and rights(bed, "tree", r"a\new") == "rw rw - -"
    assert "would admit all users" in bed.ctl("share revoke tree @sales", check=False)


def can_write(bed, share, user, names):
    return [
        name
        for name in names
        if "putting file" in client(bed, "smbclient", share, "-c", f"put /etc/hostname {name}", user=user)
    ]


def test_neither_a_grant_nor_guests_open_what_is_closed(bed):
    files = ["open/file", "early/file", "late/file", "team/file", "secret"]
    bed.lab.shell(
        "n0",
        "install -d -m 2775 -g sales /cluster/firm; cd /cluster/firm; mkdir open late; mkdir -m 700 early; "
        f"install -d -m 2770 -g audit team; touch {' '.join(files)}; chmod 600 secret",
    )
    bed.ctl("share add firm /cluster/firm")
    bed.ctl("share grant firm owner")
    bed.lab.shell("n0", "chmod 700 /cluster/firm/late")
    for line, user in (("share grant firm outsider", "outsider"), ("share set firm --guest", "stranger")):
        said = bed.ctl(line, check=False)
        assert can_write(bed, "firm", user, files) == ["open/file"]
        assert re.findall(r"'/cluster/firm/(\w+)'", said) == ["early", "late", "secret", "team"]
    bed.ctl("share revoke firm owner")
    bed.lab.shell("n0", "chmod 775 /cluster/firm/late")
    assert not can_write(bed, "firm", "owner", ["late/file"])


@pytest.mark.long
@pytest.mark.parametrize(
    ("share", "mode", "options"),
    [
        ("posix", "770", "--no-acls"),
        ("windows", "770", "--acls"),
        ("posix700", "700", "--no-acls"),
        ("windows700", "700", "--acls"),
        ("setgid", "2775", "--acls"),
        (
            "masks",
            "750",
            "--option 'inherit permissions=no' --option 'create mask=660' --option 'directory mask=770'",
        ),
    ],
)
def test_a_later_grant_reaches_what_earlier_grantees_have_made(bed, share, mode, options):
    bed.lab.shell("n0", f"mkdir -m {mode} /cluster/{share}; touch /cluster/{share}/old")
    bed.ctl(f"share add {share} /cluster/{share} {options}")
    files = ["old"]
    for user in ("owner", "reader", "outsider"):
        assert "left alone" not in bed.ctl(f"share grant {share} {user}", check=False)
        client(bed, "smbclient", share, "-c", f"mkdir {user}; mkdir owner/{user}", user=user)
        files += [f"{user}.txt", f"owner/{user}.txt", f"owner/{user}/file"]
        assert can_write(bed, share, user, files) == files
    bed.lab.shell("n0", f"chmod 700 /cluster/{share}/owner")
    bed.ctl(f"share grant {share} colleague")
    assert can_write(bed, share, "colleague", ["owner.txt", "owner/owner.txt"]) == ["owner.txt"]


@pytest.mark.long
def test_on_overlayfs_a_grant_reaches_the_files_of_all_layers_but_no_other_mount():
    script = """
        mkdir /cluster/lower /cluster/upper /cluster/both; cd /cluster
        mount -t tmpfs none lower; mount -t tmpfs none upper; mkdir upper/files upper/work lower/disk
        touch lower/old lower/bound upper/files/new upper/outside
        mount -t overlay none -o xino=off,lowerdir=lower,upperdir=upper/files,workdir=upper/work both
        mount -t tmpfs -o mode=755 none both/disk; mount --bind upper/outside both/bound
        """
    files = ["old", "new", "bound", "disk/file"]
    with Bed(1, []) as bed:
        bed.lab.shell("n0", script)
        with_password(bed, "user add owner")
        bed.ctl("share add both /cluster/both")
        bed.ctl("share grant both owner")
        assert can_write(bed, "both", "owner", files) == ["old", "new"]
        bed.ctl("share revoke both owner")
        assert not can_write(bed, "both", "owner", files)


def test_guests_and_hosts_are_one_option_each(bed):
    def put():
        return client(bed, "smbclient", "scans", "-c", "put /etc/hostname scan", user="stranger")

    bed.ctl("share add scans /cluster/scans --guest")
    assert "putting file" in put()
    for options in ("--hosts-allow 192.0.2.0/24", "--hosts-allow ALL --no-guest"):
        bed.ctl(f"share set scans {options}")
        assert "ACCESS_DENIED" in put()
    assert rights(bed, "scans") == "rw rw rw rw"


def test_adopted_shares_keep_their_settings_and_clients_and_can_be_changed(bed):
    def settings():
        script = (
            "for s in old kept; do testparm -s --section-name $s; sharesec $s --view; done | grep -v ctdbpy:"
        )
        return bed.on_all_nodes(lambda host: bed.lab.shell(host, script))

    section = (
        "[old]\npath = /cluster/old\nvalid users = @sales @audit\nwrite list = owner\nvfs objects = fileid"
    )
    bed.lab.shell(
        "n0",
        "mkdir -m 777 /cluster/old /cluster/kept; net conf addshare kept /cluster/kept writeable=y; "
        "net conf setparm kept 'vfs objects' fileid; sharesec kept --replace S-1-1-0:ALLOWED/0/READ",
    )
    bed.lab.shell("n0", append := f"echo {shlex.quote(section)} >>/etc/samba/smb.conf")
    assert "no such file share" in bed.ctl("share adopt old", check=False)
    bed.lab.shell("n1", append)
    before = settings()
    with open_file(bed, "old", "owner") as write:
        assert "adopted 2 shares" in bed.ctl("share adopt --all")
        assert settings() == before and write()
    assert rights(bed, "old") == "rw r r -"
    bed.ctl("share grant old outsider")
    assert rights(bed, "old") == "rw r r rw"
    assert "by hand" not in bed.ctl("dump", check=False)


def test_the_busiest_client_comes_first_and_the_metric_has_its_bytes(bed):
    def written():
        with bed.lab.network(host), closing(HTTPConnection("127.0.0.1", 9999, LIMIT_S)) as exporter:
            exporter.request("GET", "/metrics")
            return float(
                re.search(rb'direction="write",protocol="SMB"} (.+)', exporter.getresponse().read())[1]
            )

    host = bed.host_of(bed.addresses[0])
    argv = [sys.executable, "-P", "-m", "ctdbpy.api.exporter", "--port", "9999"]
    bed.lab.spawn(host, argv, bed.lab.path(host, "/tmp/exporter.log"))
    bed.lab.wait_for(host, "ss -ltn | grep :9999", timeout_s=LIMIT_S)
    with open_file(bed, "plans", "owner") as write:
        assert written() == 0 and write(50_000) and 50_000 < written() < 60_000
        with writing(open_file(bed, "plans", "colleague")):
            busy, idle = (found := json.loads(bed.ctl("--json clients --busiest")))["clients"]
            assert "colleague" in bed.ctl("top --count 2 --interval 5")
    assert busy["user"] == "colleague" and busy["write_bytes_per_s"] > 100 * busy["read_bytes_per_s"] > 0
    assert (
        idle["write_bytes_per_s"] == 0 and found["nodes"][0]["write_bytes_per_s"] == busy["write_bytes_per_s"]
    )


def test_a_node_that_was_off_catches_up_and_no_id_is_used_twice(bed):
    with_password(bed, "user add twice --group sales")
    old = bed.lab.shell("n1", "id -u twice")
    bed.stop_daemon("n1")
    bed.ctl("user remove twice --yes")
    with_password(bed, "user add twice --group audit")
    bed.start_daemon("n1")
    bed.wait_balanced()
    assert bed.lab.shell("n1", "id -u twice; id -nG twice") == f"{int(old) + 1}\nusers audit\n"
    assert "twice" in bed.lab.shell("n1", "pdbedit -L")
    bed.lab.shell("n1", "gpasswd -a twice sales")
    bed.lab.wait_for("n1", "! id -nG twice | grep sales", timeout_s=LIMIT_S)
