# SPDX-License-Identifier: GPL-3.0-or-later
"""A command about access does what it says, or says what stands in the way. Clients are the judge."""

from __future__ import annotations

import json
from contextlib import ExitStack

import pytest

from ctdbpy.lab import wait_until
from ctdbpy.lab.bed import CLIENT_NETWORK, Bed
from ctdbpy.lab.services import PASSWORD
from ctdbpy.lab.stack import StackSpec
from ctdbpy.lab.stack.domain import CONTROLLER
from tests.cluster.people import by_smb, rights
from tests.cluster.smb_sessions import open_file_in

pytestmark = [pytest.mark.release, pytest.mark.timeout(900)]
USERS = ("owner", "colleague", "reader", "outsider")
TEAM = """
groups: [{name: sales}, {name: audit}]
users: [{name: owner, groups: sales}, {name: colleague, groups: sales}, {name: reader, groups: audit},
  {name: outsider}]
"""


@pytest.fixture(scope="module")
def bed():
    with Bed(1, ["nfs"]) as bed:
        bed.lab.path("n0", "/tmp/nas.yaml").write_text(TEAM)
        bed.ctl("apply /tmp/nas.yaml")
        for name in USERS:
            bed.lab.shell("n0", f"echo {PASSWORD} | ctdbctl user password {name} --password-file -")
        yield bed


def say(bed, line):
    text = bed.ctl(line, check=False)
    print(f"$ ctdbctl {line}\n{text}")
    return text


def add_share(bed, name, options="", folder="-m 777", file="-m 666"):
    bed.lab.shell(
        "n0", f"install -d {folder} /cluster/{name}; install {file} /etc/passwd /cluster/{name}/file"
    )
    bed.ctl(f"share add {name} /cluster/{name} {options}")


def confirmed_rights(bed, share):
    """What clients get, which `share access` has to say, too."""
    rows = json.loads(bed.ctl(f"--json share access {share} '' file"))["rows"]
    letters = {("yes", "yes"): "rw", ("yes", "no"): "r", ("no", "no"): "-"}
    said = {row["user"]: letters[row["read"], row["write"]] for row in rows if row["protocol"] == "SMB"}
    found = rights(bed, share)
    assert " ".join(said[name] for name in USERS) == found
    return found


def changes_of(bed, line):
    changes = json.loads(bed.ctl(f"--json {line} --dry-run")).get("changes", [])
    return {f"{each['user']} {each['protocol']} {each['right']} {each['after']}" for each in changes}


def hold_files(stack, bed, share, users):
    """Returns a function that says which users can still write to a file that they have open."""
    writers = {
        user: stack.enter_context(open_file_in(bed.lab.network("c0"), bed.addresses[0], share, user))
        for user in users
    }
    return lambda: [user for user, write in writers.items() if write()]


def test_a_grant_overcomes_the_lists_that_name_its_subject_and_names_any_other_obstacle(bed):
    add_share(bed, "listed", "--allow owner --option 'invalid users=outsider @audit'")
    assert "@audit (refused)" in say(bed, "share list")
    before = bed.ctl("dump")
    assert "'invalid users' has '@audit'" in say(bed, "share grant listed reader")
    assert changes_of(bed, "share grant listed outsider") == {
        "outsider SMB read yes",
        "outsider SMB write yes",
        "outsider SMB delete yes",
    }
    assert "gains write" in say(bed, "share grant listed outsider --dry-run")
    assert bed.ctl("dump") == before
    assert "may write" in say(bed, "share grant listed outsider")
    assert confirmed_rights(bed, "listed") == "rw - - rw"
    assert "'valid users' has neither" in say(bed, "share access listed")


def test_nobody_goes_on_writing_to_a_share_that_is_made_read_only(bed):
    add_share(bed, "archive", "--read-only --option 'write list=owner'")
    assert "rw only for owner" in say(bed, "share list")
    with ExitStack() as stack:
        writers = hold_files(stack, bed, "archive", ["owner"])
        say(bed, "share set archive --read-only")
        wait_until("the writer is disconnected", lambda: not writers(), timeout_s=10)
    assert confirmed_rights(bed, "archive") == "r r r r"
    assert "is read-only" in say(bed, "share grant archive owner")


def test_with_a_forced_user_only_the_clients_that_lose_are_disconnected(bed):
    add_share(bed, "forced", "--allow @sales --option 'force user=outsider'", file="-m 644")
    with ExitStack() as stack:
        writers = hold_files(stack, bed, "forced", ["owner", "colleague"])
        bed.ctl("share set forced --allow @sales --allow reader")
        assert writers() == ["owner", "colleague"]
        bed.ctl("share set forced --allow owner")
        wait_until("one is disconnected", lambda: writers() == ["owner"], timeout_s=10)
    assert "'owner' would gain" in say(bed, "share grant forced outsider")
    assert confirmed_rights(bed, "forced") == "r - - -"
    say(bed, "share grant forced outsider --include-others")
    assert confirmed_rights(bed, "forced") == "rw - - rw"


def test_a_revoke_that_changes_only_files_ends_the_open_ones(bed):
    add_share(bed, "plain", folder="-m 2770 -g sales", file="-m 660 -g sales")
    say(bed, "share grant plain outsider")
    with ExitStack() as stack:
        writers = hold_files(stack, bed, "plain", ["owner", "outsider"])
        assert "'owner' can still write" in say(bed, "share revoke plain owner")
        say(bed, "share revoke plain outsider")
        wait_until("one is disconnected", lambda: writers() == ["owner"], timeout_s=10)


def test_the_grants_of_a_removed_user_are_revoked_by_its_id(bed):
    add_share(bed, "team", folder="-m 2770 -g sales", file="-m 660 -g sales")
    bed.ctl(f"export add /cluster/team {CLIENT_NETWORK} --unsafe-acls")
    bed.ctl("user add leaver --uid 2003 --no-password")
    assert "no SMB password" in say(bed, "share grant team leaver")
    assert "share revoke SHARE 2003" in say(bed, "user remove leaver --yes")
    assert "2003" in say(bed, "share access team")
    say(bed, "share revoke team 2003")
    assert "2003" not in bed.ctl("share access team --recursive")
    assert "owner NFS write no" in changes_of(bed, "share revoke team @sales")
    assert "owner NFS write no" in changes_of(bed, "export set /cluster/team --read-only")
    assert "by NFS" in say(bed, "share set team --read-only")


def test_a_dry_run_foresees_the_new_permissions_of_an_empty_folder(bed):
    bed.ctl("share add empty /cluster/empty --write owner")
    assert changes_of(bed, "share set empty --read outsider") == {"outsider SMB read yes"}
    assert changes_of(bed, "user disable owner") == {f"owner SMB {e} no" for e in ("read", "write", "delete")}
    bed.ctl("share set empty --read outsider")
    assert rights(bed, "empty") == "rw - - r"
    bed.lab.shell("n0", "sharesec empty --replace S-1-1-0:ALLOWED/0/READ")
    assert confirmed_rights(bed, "empty") == "r - - r"
    (row,) = (each for each in json.loads(bed.ctl("--json share list"))["shares"] if each["share"] == "empty")
    assert row["is_read_only"]


@pytest.mark.long
@pytest.mark.timeout(1800)
def test_in_a_domain_clients_get_what_the_model_says_and_only_losers_are_disconnected():
    people = [rf"LAB\{name}" for name in ("anna", "ben", "erik")]

    def confirmed(share):
        found = [by_smb(bed, bed.addresses[0], share, user, "file") for user in people]
        for user, letters in zip(people, found, strict=True):
            (row,) = json.loads(bed.ctl(f"--json share access {share} '{user}' file"))["rows"]
            assert [row["read"], row["write"]] == ["yes" if each in letters else "no" for each in "rw"], row
        return " ".join(found)

    with Bed(StackSpec(1, "4.25", domain=True), ["smb"]) as bed:
        bed.lab.shell(
            CONTROLLER,
            f"""for user in anna ben erik; do samba-tool user add $user {PASSWORD}; done
            samba-tool group add 'sales team'; samba-tool group addmembers 'sales team' anna,ben
            samba-tool group add design; samba-tool group addmembers design ben""",
        )
        bed.ctl(r"share add windows /cluster/windows --write '@LAB\design'")
        add_share(bed, "posix", folder="-m 700", file="-m 600")
        for share in ("windows", "posix"):
            for name in (r"@LAB\design", r"@LAB\sales team", r"LAB\erik"):
                said = say(bed, f"share grant {share} '{name}'")
                assert "may write" in said and "WARNING" not in said
            login = f"-s /dev/null -U '{people[2]}%{PASSWORD}'"
            put = "mkdir LAB; put /etc/passwd file"
            bed.lab.shell("c0", f"smbclient //{bed.addresses[0]}/{share} {login} -c '{put}'")
            say(bed, f"share access {share} '' file")
            assert confirmed(share) == "rw rw rw"
            with ExitStack() as stack:
                writers = hold_files(stack, bed, share, people)
                say(bed, rf"share revoke {share} '@LAB\sales team'")
                wait_until("one is disconnected", lambda left=writers: left() == people[1:], timeout_s=10)
            say(bed, rf"share grant {share} 'LAB\erik' --read-only")
            assert confirmed(share) == "- rw r"
