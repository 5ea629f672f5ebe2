# SPDX-License-Identifier: GPL-3.0-or-later
"""Finds what was changed by hand in managed accounts, and the command for each. This module does no I/O."""

from __future__ import annotations

from collections.abc import Collection, Iterator
from dataclasses import dataclass

from ctdbpy.services.accounts.model import USERS, Group, User
from ctdbpy.services.accounts.tables import AccountTables


@dataclass(frozen=True, slots=True)
class Drift:
    """One change. `how` completes the sentence "the account was …"."""

    account: User | Group
    how: str
    command: str


def find(
    found: AccountTables, restored: AccountTables, accounts: Collection[User | Group]
) -> Iterator[Drift]:
    """Compare a host's tables with what the node makes of them.

    accounts: those that the node has applied before, and that no command has changed since.
    """
    users: dict[str, User] = {}
    groups = {USERS}
    for each in accounts:
        if not found.has(each):
            yield Drift(each, "removed, or given another id", f"ctdbctl {each.KIND} remove {each.name}")
        elif isinstance(each, User):
            users[each.name] = each
        else:
            groups.add(each.name)

    for name, user in users.items():
        found_passwd, found_shadow = found.rows_of(user)
        passwd, shadow = restored.rows_of(user)
        if found_passwd != passwd:
            yield Drift(user, "changed in /etc/passwd", f"ctdbctl user set {name} --help")
        elif found_shadow and found_shadow[1] != shadow[1]:
            yield Drift(user, "given a Unix password", f"ctdbctl user password {name}")

    for group in sorted(groups):
        members = found.members(group)
        for name in sorted((members ^ restored.members(group)) & users.keys()):
            if group == users[name].group:
                continue  # A user is in the primary group, whatever its row says.
            how, option = (
                ("added to", "--add-group") if name in members else ("taken out of", "--remove-group")
            )
            yield Drift(users[name], f"{how} {Group(group)}", f"ctdbctl user set {name} {option} {group}")
