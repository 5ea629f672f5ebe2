# SPDX-License-Identifier: GPL-3.0-or-later
"""Finds what was changed by hand in managed accounts, and the command for each."""

from __future__ import annotations

from collections.abc import Collection, Iterator

from ctdbpy.nas.core.ports import Drift
from ctdbpy.nas.core.value import select
from ctdbpy.nas.kinds.account.model import USERS, Account, Group, User
from ctdbpy.nas.kinds.account.tables import AccountTables


def find(found: AccountTables, restored: AccountTables, accounts: Collection[Account]) -> Iterator[Drift]:
    """Compare a host's tables with what the node makes of them.

    accounts: those that the node has applied before, and that no command has changed since.
    """
    present = {}
    for each in accounts:
        if found.has(each):
            present[each.key] = each
        else:
            yield _drift(each, "removed, or given another id", f"remove {each.name}")
    users = {user.name: user for user in select(User, present).values()}
    groups = {group.name for group in select(Group, present).values()}

    for name, user in users.items():
        found_passwd, found_shadow = found.rows_of(user)
        passwd, shadow = restored.rows_of(user)
        if found_passwd != passwd:
            yield _drift(user, "changed in /etc/passwd", f"set {name} --help")
        elif found_shadow and found_shadow[1] != shadow[1]:
            yield _drift(user, "given a Unix password", f"password {name}")

    for group in sorted(groups | {USERS}):
        members = found.members(group)
        for name in sorted((members ^ restored.members(group)) & users.keys()):
            user = users[name]
            if group == user.group:
                continue  # A user is in the primary group, whatever its row says.
            if name in members:
                yield _drift(user, f"added to the group {group!r}", f"set {name} --add-group {group}")
            else:
                yield _drift(user, f"taken out of the group {group!r}", f"set {name} --remove-group {group}")


def _drift(account: Account, how: str, arguments: str) -> Drift:
    return Drift(account.key, str(account), how, f"ctdbctl {account.KIND} {arguments}")
