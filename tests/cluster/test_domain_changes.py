# SPDX-License-Identifier: GPL-3.0-or-later
"""People change groups, accounts get new names, and the controller goes away. Clients say what counts."""

from __future__ import annotations

import json
from contextlib import contextmanager

import pytest

from ctdbpy.lab import wait_until
from ctdbpy.lab.bed import CLIENT_NETWORK, Bed
from ctdbpy.lab.services import PASSWORD
from ctdbpy.lab.stack import StackSpec
from ctdbpy.lab.stack.domain import CONTROLLER
from ctdbpy.servers.domain.subject import GROUPS_INTERVAL_S
from tests.cluster.people import by_smb

pytestmark = [pytest.mark.long, pytest.mark.timeout(1200)]

LIMIT_S = 200


@pytest.fixture(scope="module")
def bed():
    with Bed(StackSpec(2, "4.25", domain=True), ["nfs"]) as bed:
        # The soak has the default of five minutes.
        bed.lab.shell("n0", "net conf setparm global 'winbind cache time' 2")
        bed.on_all_nodes(lambda host: bed.lab.shell(host, "smbcontrol all reload-config"))
        yield bed


def in_domain(bed, *commands):
    bed.lab.shell(CONTROLLER, "\n".join(f"samba-tool {each}" for each in commands))


def add_user(bed, name, *groups):
    commands = [f"user add {name} {PASSWORD}"]
    for group in groups:
        commands += [f"group add {group}", f"group addmembers {group} {name}"]
    in_domain(bed, *commands)


def add_share(bed, name, options):
    bed.lab.shell("n0", f"mkdir -m 777 /cluster/{name}; install -m 666 /etc/passwd /cluster/{name}/file")
    bed.ctl(f"share add {name} /cluster/{name} {options}")


def rights(bed, share, user):
    (found,) = {by_smb(bed, address, share, f"LAB\\{user}", "file") for address in bed.addresses}
    return found


def wait_for(bed, script, host="n0"):
    bed.lab.wait_for(host, script, timeout_s=LIMIT_S)


@contextmanager
def controller_away(bed):
    bed.lab.cut(CONTROLLER, manner="silent")
    try:
        yield
    finally:
        bed.lab.uncut(CONTROLLER)


def test_renamed_accounts_keep_their_access_and_the_lists_get_their_new_names(bed):
    add_user(bed, "hans", "interns")
    add_user(bed, "lea", "design")
    in_domain(bed, f"user add rolf {PASSWORD}", "group addmembers design rolf")
    add_share(bed, "staff", r"--option 'invalid users=@LAB\interns'")
    add_share(bed, "design", r"--write '@LAB\design' --read 'LAB\rolf'")
    bed.lab.shell("n0", "ctdbctl dump >/tmp/old.yaml")
    assert "S-1-" not in bed.ctl("dump") + bed.ctl("share list")

    in_domain(
        bed,
        "group rename interns --samaccountname=trainees",
        "group rename design --samaccountname=art",
        "user rename rolf --samaccountname=ralf",
    )
    for _ in ("at once", "with the new names"):
        asked = (("staff", "hans"), ("staff", "lea"), ("design", "lea"), ("design", "ralf"))
        assert [rights(bed, *each) for each in asked] == ["-", "rw", "rw", "r"]
        wait_for(bed, "ctdbctl dump | grep -c 'trainees\\|art\\b\\|ralf' | grep -x 3")
    assert "'invalid users' has '@LAB\\trainees'" in bed.ctl(r"share access staff 'LAB\hans'")
    assert "no such user" in bed.refusal("apply /tmp/old.yaml --yes")
    assert "no such user" in bed.refusal(r"share set staff --option 'invalid users=@LAB\interns'")
    wait_for(bed, "ctdbctl status --check")


def test_a_namesake_of_a_deleted_account_gets_no_access_and_is_still_refused(bed):
    add_user(bed, "ines")
    add_user(bed, "jan")
    add_share(bed, "own", r"--write 'LAB\ines' --write 'LAB\jan' --write 'LAB\Administrator' --with-files")
    uid = bed.lab.shell("n0", r"id -u 'LAB\jan'").strip()
    assert uid in bed.lab.shell("n0", "getfacl -np /cluster/own/file")
    add_share(bed, "others", r"--option 'invalid users=LAB\ines'")
    in_domain(bed, "user delete jan", "user delete ines", f"user add ines {PASSWORD}")
    wait_for(bed, "ctdbctl status | grep -c account_gone | grep -x 3")
    bed.ctl(r"share revoke own 'LAB\jan'")
    assert uid not in bed.lab.shell("n0", "getfacl -np /cluster/own/file") and "jan" not in bed.ctl("dump")
    assert [rights(bed, share, "ines") for share in ("own", "others")] == ["-", "-"]
    for share in ("own", "others"):
        bed.ctl(rf"share grant {share} 'LAB\ines'")
    assert [rights(bed, share, "ines") for share in ("own", "others")] == ["rw", "rw"]
    wait_for(bed, "ctdbctl status --check")


def test_commands_take_any_spelling_and_know_disabled_accounts(bed):
    add_user(bed, "kai")
    add_share(bed, "old", r"--write 'LAB\kai' --write 'LAB\Administrator'")
    bed.ctl("share grant old kai@lab.test --read-only")
    assert rights(bed, "old", "kai") == "r" and bed.ctl("dump").lower().count("kai") == 1
    in_domain(bed, "user disable kai")
    assert "the account is disabled" in bed.ctl(r"share access old 'LAB\kai'")
    in_domain(bed, "user enable kai")
    bed.ctl("share revoke old kai@lab.test")
    assert rights(bed, "old", "kai") == "-" and "kai" not in bed.ctl("dump")

    bed.add_users("anna")
    bed.ctl("share grant old anna")
    bed.ctl("user remove anna --yes")
    assert "anna" not in bed.ctl("dump")


def test_a_change_of_groups_reaches_nfs_on_all_nodes(bed):
    add_user(bed, "erik", "project")
    bed.ctl(r"share add project /cluster/project --write '@LAB\project'")
    bed.ctl(f"export add /cluster/project {CLIENT_NETWORK}")
    uid, gid = bed.lab.shell("n0", r"id -u 'LAB\erik'; id -g 'LAB\erik'").split()
    bed.wait_no_grace()

    def log_in():
        login = f"smbclient -s/dev/null //{bed.addresses[0]}/project -U 'LAB\\erik%{PASSWORD}'"
        bed.lab.shell("c0", f"{login} -c 'put /etc/hostname file'")

    def writes():
        urls = (f"'nfs://{each}/cluster/project/'$$'?uid={uid}&gid={gid}'" for each in bed.addresses)
        argvs = (["sh", "-c", f"nfs-cp /etc/hostname {url}"] for url in urls)
        return {not bed.lab.run("c0", argv, timeout_s=60, check=False).returncode for argv in argvs}

    def said():
        answers = (bed.ctl(r"--json share access project 'LAB\erik'", host) for host in bed.nodes)
        return {row["write"] for each in answers for row in json.loads(each)["rows"]}

    log_in()
    assert writes() == {True}
    in_domain(bed, "group removemembers project erik")
    wait_until("he has lost the right", lambda: writes() == {False}, timeout_s=LIMIT_S, pause_s=3)
    assert said() == {"no"}
    in_domain(bed, "group addmembers project erik")
    wait_until("he has it again", lambda: writes() == {True}, timeout_s=LIMIT_S, pause_s=3)
    assert said() == {"yes"}


def test_a_record_of_a_login_stays_if_the_controller_hides_the_groups(bed):
    add_user(bed, "vera", "secret")
    sid = bed.lab.shell("n0", r"wbinfo --name-to-sid 'LAB\NAS$'").split()[0]
    token_groups = "b7c69e6d-2cc7-11d2-854e-00a0c983f608"
    deny = f"--objectdn=CN=vera,CN=Users,DC=lab,DC=test --sddl='(OD;;RP;{token_groups};;{sid})'"
    in_domain(bed, f"dsacl set {deny}")
    add_share(bed, "secret", r"--write '@LAB\secret'")
    assert rights(bed, "secret", "vera") == "rw"
    wait_for(bed, "ctdbctl status | grep domain_groups_stale")
    assert "vera" in bed.lab.shell("n0", "net cache samlogon list")
    in_domain(bed, "user delete vera")
    bed.ctl("share remove secret --yes")


def test_the_next_run_repeats_a_query_for_groups_that_has_timed_out(bed):
    add_user(bed, "tina", "late")
    add_share(bed, "late", r"--write '@LAB\late'")
    no_ldap = "ipproto tcp sport 389 blackhole"
    bed.lab.shell(CONTROLLER, f"ip rule add {no_ldap}")
    try:
        by_smb(bed, bed.holders()["n0"][0], "late", "LAB\\tina", "file")
        wait_for(bed, "ctdbctl status | grep domain_groups_stale")
    finally:
        bed.lab.shell(CONTROLLER, f"ip rule del {no_ldap}")
    is_renewed = "! net cache samlogon list | grep tina"
    bed.lab.wait_for("n0", is_renewed, timeout_s=1.5 * GROUPS_INTERVAL_S)
    bed.ctl("share remove late --yes")


def test_without_a_controller_commands_say_so_and_a_node_that_boots_gets_no_address_back(bed):
    add_user(bed, "otto")
    add_share(bed, "away", r"--write 'LAB\otto' --write 'LAB\Administrator'")
    bed.lab.power_off("n1")
    wait_until("n0 has both addresses", lambda: len(bed.holders()["n0"]) == 2, timeout_s=LIMIT_S)
    with controller_away(bed):
        for line in (r"revoke away 'LAB\otto' --dry-run", "access away", r"grant away 'LAB\lea'"):
            assert "no domain controller answers" in bed.refusal(f"share {line}")
        bed.boot("n1")
        wait_for(bed, "ctdb nodestatus all && ctdbctl status | grep domain_awaited")
        bed.ctl("ip distribute")
        assert bed.holders()["n1"] == []
        assert "has not reached a domain controller" in bed.ctl("node ok-to-stop n0", check=False)
        print(bed.ctl(r"share revoke away 'LAB\otto'", check=False))
        assert "otto" not in bed.ctl("dump")

        bed.ctl("node disable n0 --yes")
        assert bed.holders()["n1"] == bed.addresses
        bed.ctl("node enable n0")
    bed.wait_balanced(LIMIT_S)
    wait_for(bed, "! ctdbctl status | grep 'domain_awaited\\|domain_unreachable\\|domain_disconnected'")
    assert rights(bed, "away", "otto") == "-"
