# SPDX-License-Identifier: GPL-3.0-or-later
"""No account keeps the others from their adoption."""

from __future__ import annotations

import grp
import pwd

from ctdbpy.admin.bootstrap import account_adoption
from ctdbpy.admin.nas.file import format_file, parse
from ctdbpy.nas.document import Document
from ctdbpy.nas.entries import User
from ctdbpy.nas.hosts import account_files

TAKEN = ["anna", "büro", "front desk", "o'hara", "svc$", "user@example.org"]
#: By name, the uid and the gid.
LEFT = {"4711": (2000, 100), "Anna": (2001, 100), "twin": (1000, 100), "lost": (2002, 9), "admin": (2003, 0)}


def test_odd_names_are_taken_and_all_others_are_named(monkeypatch):
    ids = {name: (uid, 100) for uid, name in enumerate(TAKEN, 1000)} | LEFT
    users = [(name, "x", *ids[name], "long " * 30, "/", "") for name in ids]
    groups = [("root", "x", 0, []), ("users", "x", 100, []), ("2024", "x", 1000, ["anna"])]
    groups.append(("Büro Nord", "x", 1001, ["anna"]))
    texts = {
        file: "".join(f"{row[0]}:x:{row[2]}:\n" for row in rows)
        for file, rows in (("passwd", users), ("group", groups))
    }
    monkeypatch.setattr(pwd, "getpwall", lambda: list(map(pwd.struct_passwd, users)))
    monkeypatch.setattr(grp, "getgrall", lambda: list(map(grp.struct_group, groups)))
    monkeypatch.setattr(account_files, "read_texts", lambda: texts)
    monkeypatch.setattr(account_adoption, "_groups_of_shares", list)

    document = Document()
    adoption = account_adoption.plan(document, list(ids))
    document.propose(adoption.changes)
    assert [each.name for each in document.values(User)] == TAKEN
    assert document.get(User, "anna").groups == ["Büro Nord"]
    assert all(repr(name) in adoption.warning for name in (*LEFT, "2024"))
    assert parse(format_file(document, None), "dump").values == adoption.changes
