# SPDX-License-Identifier: GPL-3.0-or-later
"""A command about who may use a share, a LUN or an account gives nobody more than it says."""

from __future__ import annotations

import json
from contextlib import closing

import pytest

from ctdbpy.lab import wait_until
from ctdbpy.lab.bed import Bed
from tests.cluster.grant_seeds.clients import SmbClient
from tests.cluster.initiators import Initiator, target_of
from tests.cluster.people import by_smb
from tests.cluster.smb_sessions import open_file_in

pytestmark = [pytest.mark.release, pytest.mark.timeout(900)]

MAIL, WEB = "iqn.2027-01.test.lab:mail", "iqn.2027-01.test.lab:web"
SLAPD = """
include /etc/ldap/schema/core.schema
include /etc/ldap/schema/cosine.schema
include /etc/ldap/schema/nis.schema
include /etc/ldap/schema/inetorgperson.schema
include /usr/share/doc/samba/examples/LDAP/samba.schema
moduleload /usr/lib/ldap/back_mdb.so
database mdb
directory /tmp/ldap
suffix o=lab
rootdn cn=admin,o=lab
rootpw lab
"""
LDAPSAM = """
[global]
clustering = yes
netbios name = NAS
passdb backend = ldapsam:ldap://{}
ldap suffix = o=lab
ldap admin dn = cn=admin,o=lab
ldap ssl = off
"""


@pytest.fixture(scope="module")
def bed():
    with Bed(2, []) as bed:
        bed.add_users("anna", "bob", "carl")
        for group in ("sales", "audit"):
            bed.ctl(f"group add {group}")
        for user in ("anna", "bob"):
            bed.ctl(f"user set {user} --add-group sales")
        yield bed


def say(bed, line):
    text = bed.ctl(line, check=False)
    print(f"$ ctdbctl {line}\n{text}")
    return text


def rights(bed, share, user):
    (found,) = {by_smb(bed, address, share, user, "file") for address in bed.addresses}
    return found


def deletes(bed, share, user):
    """Whether a user can delete a file of anna, which `share access` has to say, too."""
    with closing(SmbClient(bed, "anna", share)) as anna, closing(SmbClient(bed, user, share)) as client:
        assert anna.create("offer")
        answers = [bed.ctl(f"--json share access {share} {user} {path}") for path in (".", "offer")]
        said = {json.loads(each)["rows"][0]["delete"] for each in answers}
        client.delete("offer")
        is_deleted = not bed.lab.path("n0", f"/cluster/{share}/offer").exists()
        assert is_deleted or anna.delete("offer")
    assert said == {"yes" if is_deleted else "no"}
    return is_deleted


def row_of(bed, kind, key, name):
    (row,) = (each for each in json.loads(bed.ctl(f"--json {kind} list"))[f"{kind}s"] if each[key] == name)
    return row


def test_a_reader_in_a_group_of_writers_changes_nothing_until_he_is_made_a_writer(bed):
    bed.ctl("share add dept /cluster/dept --write @sales --read @audit")
    assert deletes(bed, "dept", "bob")
    with open_file_in(bed.lab.network("c0"), bed.addresses[1], "dept", "bob") as write:
        say(bed, "share grant dept bob --read-only")
        wait_until("he is disconnected", lambda: not write(), timeout_s=10)
    assert not deletes(bed, "dept", "bob")
    assert "user set bob --remove-group sales" in bed.refusal("share revoke dept bob")
    assert "'bob' would then write" in bed.refusal("share set dept --read @audit")

    bed.lab.shell("n1", "sharesec dept --delete")
    bed.lab.wait_for("n0", "sharesec dept --view | grep DENIED", timeout_s=60)
    assert not deletes(bed, "dept", "bob")
    bed.ctl("share grant dept bob")
    assert deletes(bed, "dept", "bob")
    assert "to end that, run: ctdbctl user set bob --remove-group sales" in say(bed, "share revoke dept bob")


def test_a_reader_of_a_new_share_stays_one_in_a_group_that_he_joins_later(bed):
    bed.ctl("share add later /cluster/later --write @sales --read carl")
    bed.ctl("user set carl --add-group sales --add-group Users")
    assert row_of(bed, "user", "user", "carl")["groups"] == ["users", "sales"]
    assert not deletes(bed, "later", "carl")
    assert "own grants stay, on 'later'" in say(bed, "user set carl --remove-group sales")
    bed.ctl("share revoke later carl")
    assert "carl" not in bed.ctl("share list") and "DENIED" not in bed.lab.shell(
        "n0", "sharesec later --view"
    )


def test_a_renamed_share_keeps_all_else_and_a_second_one_says_whom_it_admits(bed):
    bed.lab.shell("n0", "install -d -m 777 /cluster/hr; install -m 666 /etc/passwd /cluster/hr/file")
    bed.ctl("share add hr /cluster/hr --write anna --write bob --comment Staff --option 'hide files=/x/'")
    bed.ctl("share continuous hr --durable --yes")
    bed.lab.shell("n0", "sharesec hr --add S-1-22-1-$(id -u bob):DENIED/0/FULL")
    before = bed.ctl("dump")
    assert "exists" in bed.refusal("share rename hr DEPT --yes")
    bed.ctl("share rename hr people --yes", "n1")
    assert sorted(bed.ctl("dump").split()) == sorted(before.replace(": hr\n", ": people\n").split())
    assert row_of(bed, "share", "share", "people")["is_durable"]
    assert [rights(bed, "people", user) for user in ("anna", "bob", "carl")] == ["rw", "-", "-"]
    assert rights(bed, "hr", "anna") == "-"

    said = say(bed, "share add finance /cluster/hr")
    assert (
        "open to all users" in said and "'people' has the same directory, and refuses 'bob', 'carl'" in said
    )
    assert "of 'finance' by SMB" in bed.refusal("share grant people anna --read-only")


def test_the_files_follow_the_lists_on_request_and_a_stale_request_is_refused(bed):
    bed.lab.shell("n0", "install -d -m 750 /cluster/old; install -m 640 /etc/passwd /cluster/old/file")
    assert "WARNING" not in say(bed, "share add old /cluster/old --write anna --write bob --with-files")
    seen = row_of(bed, "share", "share", "old")["revision"]
    say(bed, f"share set old --write anna --read carl --with-files --if-revision {seen}")
    assert [rights(bed, "old", user) for user in ("anna", "bob", "carl")] == ["rw", "-", "r"]
    assert "bob" not in bed.lab.shell("n0", "getfacl -Rp /cluster/old")
    for line in ("set old --write bob", "grant old bob", "remove old --yes"):
        assert "it was changed since you have read it" in bed.refusal(f"share {line} --if-revision {seen}")
    for hosts in ("10.78.0.300/24", "10.78.0.1-10.78.0.99"):
        assert "cannot allow the hosts" in bed.refusal(f"share set old --hosts-allow {hosts}")
    assert "[homes] hides the share 'old'" in say(bed, "user add old --no-password")


def test_an_initiator_gets_the_other_disks_of_a_target_only_on_request_and_can_be_taken_out(bed):
    target = target_of(bed.addresses[0])

    def logs_in(name):
        with closing(Initiator(bed.lab, bed.addresses[0], name)) as initiator:
            return initiator.ask("login").startswith("in ")

    bed.lab.shell("n0", "install -d -m 700 /cluster/disks; truncate -s 4M /cluster/disks/old")
    bed.ctl(f"lun add {target} /cluster/disks/old --size 1G --address {bed.addresses[0]} --initiator {MAIL}")
    assert row_of(bed, "lun", "number", 1)["size_bytes"] == 4 << 20
    second = f"lun add {target} /cluster/disks/web --size 1M --initiator {WEB} --reservations-lost"
    assert "each initiator gets all LUNs" in bed.refusal(second)
    bed.ctl(f"{second} --all-luns")
    wait_until("the second host logs in", lambda: logs_in(WEB), timeout_s=60)
    assert "lun revoke" in say(bed, f"lun remove {target} 2 --yes")
    bed.ctl(f"lun revoke {target} {WEB} --yes")
    wait_until("only the first host logs in", lambda: logs_in(MAIL) and not logs_in(WEB), timeout_s=60)
    assert "last initiator" in bed.refusal(f"lun revoke {target} {MAIL} --yes")


@pytest.mark.long
def test_the_commands_for_users_work_with_ldapsam_or_fail():
    with Bed(2, []) as bed:
        lab = bed.lab
        lab.path("c0", "/tmp/slapd.conf").write_text(SLAPD)
        root = r"dn: o=lab\nobjectClass: organization\no: lab\n"
        lab.shell("c0", f"mkdir /tmp/ldap; printf '{root}' | slapadd -f /tmp/slapd.conf")
        server = lab.spawn("c0", ["slapd", "-d0", "-f/tmp/slapd.conf"], lab.path("c0", "/tmp/slapd.log"))
        for host in bed.nodes:
            lab.path(host, "/etc/samba/smb.conf").write_text(LDAPSAM.format(lab.address("c0")))
        lab.shell(
            "n0",
            "smbpasswd -w lab; install -d -m 777 /cluster/all; install -m 666 /etc/passwd /cluster/all/file",
        )
        bed.ctl("share add all /cluster/all")
        bed.wait_balanced()
        bed.add_users("nina")
        assert rights(bed, "all", "nina") == "rw" and "yes" in bed.ctl("share access all nina")
        bed.ctl("user disable nina")
        assert rights(bed, "all", "nina") == "-" and "disabled" in bed.ctl("share access all nina")
        bed.ctl("user remove nina --yes")
        assert "nina" not in lab.shell("n0", "pdbedit -L")

        bed.add_users("olga")
        server.kill()
        before = bed.ctl("dump")
        for line in ("user disable olga", "user remove olga --yes", "share access all olga"):
            print(bed.refusal(line))
        assert bed.ctl("dump") == before
