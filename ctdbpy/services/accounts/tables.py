# SPDX-License-Identifier: GPL-3.0-or-later
"""/etc/passwd, group, shadow and gshadow as tables. This module does no I/O.

The rows that we have made carry a mark. Of any other row, only the cluster's users among the members of the
cluster's groups change. useradd would rewrite all four files for each user, which takes quadratic time.

Source: passwd(5), group(5), shadow(5), gshadow(5).
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Final

from ctdbpy.services.accounts.model import USERS, Group, User

#: In this order, a crash between two files leaves no user without a group or a shadow entry.
FILES: Final = ("gshadow", "group", "shadow", "passwd")
#: The last part of a user's comment, and a group's password. No password has this hash.
_USER_MARK, _GROUP_MARK = ",,,,ctdbpy", "!ctdbpy"


class _Table:
    """The lines of a file. Those that are not changed keep their bytes and their order."""

    def __init__(self, text: str) -> None:
        self._rows = [line.split(":") for line in text.removesuffix("\n").split("\n")] if text else []
        self.by_name = {
            row[0]: row for row in reversed(self._rows) if len(row) > 3 and row[0][:1] not in "#+-"
        }

    def put(self, row: list[str]) -> None:
        if row[0] not in self.by_name:
            self._rows.append(self.by_name.setdefault(row[0], row))
        self.by_name[row[0]][:] = row

    def remove(self, name: str) -> None:
        self.by_name.pop(name, []).clear()

    def text(self) -> str:
        return "".join(f"{':'.join(row)}\n" for row in self._rows if row)


class AccountTables:
    """texts: by the names of FILES, for those that the host has."""

    def __init__(self, texts: Mapping[str, str]) -> None:
        self._tables = [_Table(texts.get(name, "")) for name in FILES]
        self._gshadow, self._group, self._shadow, self._passwd = self._tables
        self._group_password = "x" if "gshadow" in texts else _GROUP_MARK
        #: By kind, and by name in lower case or by id: the name and id of each account of the host itself.
        self._foreign = {
            (kind.KIND, key): (name, row[2])
            for kind, table in ((User, self._passwd), (Group, self._group))
            for name, row in reversed(table.by_name.items())
            if not self.is_ours(kind(name))
            for key in (name.lower(), row[2])
        }

    def texts(self) -> dict[str, str]:
        return {name: table.text() for name, table in zip(FILES, self._tables, strict=True)}

    def has(self, account: User | Group) -> bool:
        """Whether there is a row with its name and id."""
        return self._main(account).by_name.get(account.name, [])[2:3] == [str(account.id)]

    def rows_of(self, user: User) -> tuple[list[str], list[str]]:
        """A user's fields in passwd and in shadow."""
        return self._passwd.by_name.get(user.name, []), self._shadow.by_name.get(user.name, [])

    def members(self, group: str) -> set[str]:
        """The users that a group's row names."""
        row = self._group.by_name.get(group)
        return set(filter(None, row[3].split(","))) if row else set()

    def is_ours(self, account: User | Group) -> bool:
        """Whether we have made the row with its name."""
        row = self._main(account).by_name.get(account.name, [])
        if isinstance(account, User):
            return len(row) > 4 and row[4].endswith(_USER_MARK)
        return bool(row) and self._gshadow.by_name.get(account.name, row)[1] == _GROUP_MARK

    def obstacle(self, account: User | Group) -> str:
        """Why the host cannot have this account, or ""."""
        if account.adopted and self.has(account):
            return ""
        for key in (account.identity, str(account.id)):
            if found := self._foreign.get((account.KIND, key)):
                return f"the host has its own {account.KIND} {found[0]!r} with the id {found[1]}"
        return ""

    def remove(self, gone: Collection[User | Group]) -> None:
        """Remove our rows of these. A user also leaves all groups, which a namesake must not inherit."""
        # After a crash, a group's mark may be gone before its row.
        ours = [each for each in gone if self.is_ours(each) or (self.has(each) and not each.adopted)]
        for each in ours:
            self._main(each).remove(each.name)
            (self._shadow if isinstance(each, User) else self._gshadow).remove(each.name)
        if names := {each.name for each in ours if isinstance(each, User)}:
            for group in self._group.by_name:
                self._set_members(group, [], names)

    def put(self, users: list[User], groups: list[Group], former: list[User | Group]) -> dict[str, str]:
        """Make these accounts. Returns by `list_entry` why some cannot be made.

        former: those that are no longer the cluster's. Their memberships end.
        """
        refused = {each.list_entry: why for each in groups if (why := self.obstacle(each))}
        groups = [each for each in groups if each.list_entry not in refused]
        for group in (each for each in groups if not self.has(each)):
            self._group.put([group.name, self._group_password, str(group.id), ""])
            self._gshadow.put([group.name, _GROUP_MARK, "", ""])
        gids = {USERS: row[2]} if (row := self._group.by_name.get(USERS)) else {}
        gids |= {each.name: str(each.id) for each in groups}
        members: dict[str, list[str]] = {name: [] for name in gids}
        members |= {each.name: [] for each in former if isinstance(each, Group) and self.has(each)}
        names = {each.name for each in former if isinstance(each, User) and self.has(each)}
        for user in users:
            lack = "" if user.group in gids else f"the host lacks {Group(user.group)}"
            if why := self.obstacle(user) or lack:
                refused[user.list_entry] = why
                continue
            if self.is_ours(user) or not self.has(user):
                self._put_user(user, gids[user.group])
            names.add(user.name)
            for name in gids.keys() & user.groups:
                members[name].append(user.name)
        # The host's own users do not lose a group such as sudo because the cluster lets go of one of the two.
        ours = {name for name in names if self.is_ours(User(name))}
        managed = {e.name: ours for e in former if isinstance(e, Group) and e.is_system}
        managed |= {e.name: names.intersection(user.name for user in users) for e in groups if e.is_system}
        for name, wanted in members.items():
            self._set_members(name, wanted, managed.get(name, names))
        return refused

    def _put_user(self, user: User, gid: str) -> None:
        comment = user.description.replace(",", "") + _USER_MARK
        self._passwd.put([user.name, "x", str(user.id), gid, comment, "/nonexistent", "/usr/sbin/nologin"])
        self._shadow.put([user.name, "!", *[""] * 7])

    def _set_members(self, group: str, wanted: list[str], managed: Collection[str]) -> None:
        for row in filter(None, (table.by_name.get(group) for table in (self._group, self._gshadow))):
            old = list(filter(None, row[3].split(",")))
            if set(new := [name for name in old if name not in managed] + wanted) != set(old):
                row[3] = ",".join(new)

    def _main(self, account: User | Group) -> _Table:
        return self._passwd if isinstance(account, User) else self._group
