# SPDX-License-Identifier: GPL-3.0-or-later
"""Which changes by hand the status names, and for how long."""

from __future__ import annotations

import time

import pytest

from ctdbpy.nas.hosts import account_notices
from ctdbpy.nas.kinds.account import drift
from ctdbpy.nas.kinds.account.model import Group
from ctdbpy.nas.kinds.account.tables import AccountTables
from ctdbpy.runtime.node import Node
from tests.unit.nas.account.test_tables import CLARA, HOST, SALES, edited

GROUPS = [SALES, Group("audit", 70002)]


@pytest.mark.parametrize(
    ("file", "old", "new", "commands"),
    [
        ("group", "70002:", "70002:clara", ["ctdbctl user set clara --add-group audit"]),
        ("group", "70000:clara", "70000:", ["ctdbctl user set clara --remove-group sales"]),
        ("group", "sales:x:70000:clara\n", "", ["ctdbctl group remove sales"]),
        ("passwd", "/usr/sbin/nologin", "/bin/sh", ["ctdbctl user set clara --help"]),
        ("shadow", "clara:!", "clara:$y$x", ["ctdbctl user password clara"]),
        ("group", "27:anna", "27:anna,clara", []),
        ("group", "70002:", "70002:anna", []),
        ("group", "100:", "100:clara", []),
    ],
)
def test_each_change_that_is_undone_has_its_command(file, old, new, commands):
    texts = edited(HOST, [CLARA], GROUPS)
    texts[file] = texts[file].replace(old, new)
    found, restored = AccountTables(texts), AccountTables(edited(texts, [CLARA], GROUPS))
    assert [each.command for each in drift.find(found, restored, [CLARA, *GROUPS])] == commands
    assert not list(drift.find(found, restored, []))


@pytest.mark.parametrize(("age_s", "revision", "count"), [(0, 1, 1), (3601, 1, 0), (0, 2, 0), (0, None, 0)])
def test_a_notice_ends_after_an_hour_or_with_a_command_for_its_account(tmp_path, age_s, revision, count):
    environ = {"CTDB_BASE": str(tmp_path), "CTDB_SCRIPT_VARDIR": str(tmp_path)}
    node = Node.from_environment(environ)
    notice = account_notices.Notice(
        key="user/clara", revision=1, at_s=time.monotonic() - age_s, account="a", how="b", command="c"
    )
    account_notices.update(node, [notice, notice], lambda _key: 1)
    account_notices.update(node, [], lambda _key: revision)
    assert len(account_notices.conditions(node)) == count
