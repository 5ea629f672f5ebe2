# SPDX-License-Identifier: GPL-3.0-or-later
"""What the cluster changes in a host's account files, and what it leaves alone."""

from __future__ import annotations

from itertools import islice

import pytest

from ctdbpy.errors import InvalidArgument
from ctdbpy.nas.kinds.account.model import Group, User, free_ids
from ctdbpy.nas.kinds.account.tables import FILES, AccountTables

HOST = {
    "passwd": "root:x:0:0::/root:/bin/sh\n# M\udcfcller\n\nanna:x:1000:1000::/home/anna:/bin/bash\n+::::::\n",
    "shadow": "root:*:1:0:99999:7:::\nanna:$y$secret:1:0:99999:7:::\n",
    "group": "sudo:x:27:anna\nusers:x:100:\nanna:x:1000:\nteam:x:1001:root,anna\n",
    "gshadow": "sudo:*::anna\nusers:*::\nanna:!::\nteam:!::root,anna\n",
}
SALES, CLARA = Group("sales", 70000), User("clara", 70001, description="Berg, Clara", groups=["sales"])
OWN_GROUPS = [Group("anna", 1000, adopted=True), Group("team", 1001, adopted=True)]
ANNA = User("anna", 1000, adopted=True, group="anna", groups=["team"])


def edited(texts, users=(), groups=(), former=()):
    tables = AccountTables(texts)
    tables.remove(former)
    assert tables.put([*users], [*groups], [*former]) == {}
    return tables.texts()


def test_accounts_come_and_go_without_a_trace():
    texts = edited(HOST, [CLARA], [SALES])
    assert {name: text.removeprefix(HOST[name]) for name, text in texts.items()} == {
        "passwd": "clara:x:70001:100:Berg Clara,,,,ctdbpy:/nonexistent:/usr/sbin/nologin\n",
        "shadow": "clara:!:::::::\n",
        "group": "sales:x:70000:clara\n",
        "gshadow": "sales:!ctdbpy::clara\n",
    }
    texts["group"] = texts["group"].replace("27:anna", "27:anna,clara")
    assert edited(texts, former=[CLARA, SALES]) == HOST


@pytest.mark.parametrize("written", range(len(FILES) + 1))
def test_a_crash_between_two_files_is_repaired(written):
    whole = edited(HOST, [CLARA], [SALES])
    assert edited(HOST | {name: whole[name] for name in FILES[:written]}, [CLARA], [SALES]) == whole
    assert edited(whole | {name: HOST[name] for name in FILES[:written]}, former=[CLARA, SALES]) == HOST


def test_an_adopted_user_keeps_the_login_and_loses_only_the_groups_of_the_cluster():
    assert edited(HOST, [ANNA], OWN_GROUPS) == HOST
    left = {name: text.replace("root,anna", "root") for name, text in HOST.items()}
    assert edited(HOST, groups=OWN_GROUPS, former=[ANNA]) == left


@pytest.mark.parametrize(
    "user", [User("anna", 1000), User("Anna", 70000), User("bob", 1000), User("anna", 1005, adopted=True)]
)
def test_a_name_or_id_of_the_host_is_refused(user):
    tables = AccountTables(HOST)
    assert tables.put([user], [], []) == {user.key: "the host has its own user 'anna' with the id 1000"}
    assert tables.texts() == HOST


def test_no_user_joins_a_group_of_the_host_by_its_name():
    tables = AccountTables(HOST)
    assert list(tables.put([User("bob", 70001, groups=["sudo"])], [Group("sudo", 70000)], [])) == [
        "group/sudo"
    ]
    assert tables.texts()["group"] == HOST["group"]


@pytest.mark.parametrize(
    "user",
    [
        *map(User, ("", "a:b", "-x", "123", "a b", "x\n", "jürgen", "x" * 33)),
        *(User("x", 27), User("x", 65534), User("x", -1), User("root", 0, adopted=True)),
        *(User("x", description=each) for each in ("a:b", "a\nroot")),
    ],
)
def test_a_user_that_the_files_cannot_have_is_refused(user):
    with pytest.raises(InvalidArgument):
        user.check()


def test_ids_skip_what_the_hosts_use():
    used = [(70002, 999_999), (0, 0), (70000, 70000), (80000, 80000)]
    assert list(islice(free_ids(70000, used), 3)) == [70001, 1_000_000, 1_000_001]


def test_a_removal_takes_no_group_of_the_system_from_a_user_of_the_host():
    sudo = Group("sudo", 27, adopted=True)
    assert "sudo:x:27:anna\n" in edited(HOST, groups=[sudo], former=[ANNA])["group"]
    assert edited(HOST, [ANNA], OWN_GROUPS, former=[sudo]) == HOST
