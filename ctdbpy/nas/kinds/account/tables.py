# SPDX-License-Identifier: GPL-3.0-or-later
"""/etc/passwd, group, shadow and gshadow as tables.

The rows that we have made carry a mark. Of any other row, only the cluster's users among the members of the
cluster's groups change. useradd would rewrite all four files for each user, which takes quadratic time.

Source: passwd(5), group(5), shadow(5), gshadow(5).
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Final

from ctdbpy.nas.kinds.account.model import USERS, Account, Group, User

#: In this order, a crash between two files leaves no user without a group or a shadow entry.
FILES: Final = ("gshadow", "group", "shadow", "passwd")
#: The last part of a user's comment.
_USER_MARK: Final = ",,,,ctdbpy"
#: A group's password. No password has this hash.
_GROUP_MARK: Final = "!ctdbpy"


class _Table:
    """The lines of a file. Those that are not changed keep their bytes and their order."""

    def __init__(self, text: str) -> None:
        self._rows = []
        #: Without comments and the lines for NIS. Of two rows with one name, the first counts.
        self.by_name: dict[str, list[str]] = {}
        if not text:
            return
        for line in text.removesuffix("\n").split("\n"):
            row = line.split(":")
            self._rows.append(row)
            if len(row) > 3 and row[0][:1] not in "#+-":
                self.by_name.setdefault(row[0], row)

    def put(self, row: list[str]) -> None:
        """Replace the row with this name, or add one at the end."""
        if row[0] not in self.by_name:
            self._rows.append(self.by_name.setdefault(row[0], row))
        self.by_name[row[0]][:] = row

    def remove(self, name: str) -> None:
        self.by_name.pop(name, []).clear()

    def text(self) -> str:
        return "".join(f"{':'.join(row)}\n" for row in self._rows if row)


class AccountTables:
    """The accounts of one host. texts: by the names of FILES, for those that the host has."""

    def __init__(self, texts: Mapping[str, str]) -> None:
        self._tables = {name: _Table(texts.get(name, "")) for name in FILES}
        self._gshadow, self._group, self._shadow, self._passwd = self._tables.values()
        self._main = {User.KIND: self._passwd, Group.KIND: self._group}
        self._secret = {User.KIND: self._shadow, Group.KIND: self._gshadow}
        self._group_password = "x" if "gshadow" in texts else _GROUP_MARK
        #: By kind, and by name in lower case or by id: the name and id of each account of the host itself.
        self._foreign: dict[tuple[str, str], tuple[str, str]] = {}
        for kind, table in self._main.items():
            for name, row in table.by_name.items():
                if not self.is_ours(kind, name):
                    self._foreign[kind, name.lower()] = self._foreign[kind, row[2]] = (name, row[2])

    def texts(self) -> dict[str, str]:
        """The files as the tables are now, in the order of FILES."""
        return {name: table.text() for name, table in self._tables.items()}

    def changed_texts(self, before: AccountTables) -> dict[str, str]:
        """The files that have other rows than before."""
        return dict(self.texts().items() - before.texts().items())

    def has(self, account: Account) -> bool:
        """Whether there is a row with its name and id."""
        return self._main[account.KIND].by_name.get(account.name, [])[2:3] == [str(account.id)]

    def rows_of(self, user: User) -> tuple[list[str], list[str]]:
        """A user's fields in passwd and in shadow."""
        return self._passwd.by_name.get(user.name, []), self._shadow.by_name.get(user.name, [])

    def members(self, group: str) -> set[str]:
        """The users that a group's row names."""
        row = self._group.by_name.get(group)
        if row is None:
            return set()
        return set(filter(None, row[3].split(",")))

    def is_ours(self, kind: str, name: str) -> bool:
        """Whether we have made the row of this user or group."""
        row = self._main[kind].by_name.get(name)
        if row is None:
            return False
        if kind == User.KIND:
            return len(row) > 4 and row[4].endswith(_USER_MARK)
        return self._gshadow.by_name.get(name, row)[1] == _GROUP_MARK

    def obstacle(self, account: Account) -> str:
        """Why the host cannot have this account, or ""."""
        if account.adopted and self.has(account):
            return ""
        for key in (account.identity, str(account.id)):
            if (account.KIND, key) in self._foreign:
                name, number = self._foreign[account.KIND, key]
                return f"the host has its own {account.KIND} {name!r} with the id {number}"
        return ""

    def remove(self, gone: Collection[Account]) -> None:
        """Remove our rows of these. A user also leaves all groups, which a namesake must not inherit."""
        removed: dict[str, set[str]] = {User.KIND: set(), Group.KIND: set()}
        for each in gone:
            # After a crash between two files, a row may lack its mark, or only its shadow may be there.
            is_partial = self.has(each) or each.name not in self._main[each.KIND].by_name
            if self.is_ours(each.KIND, each.name) or (is_partial and not each.adopted):
                self._main[each.KIND].remove(each.name)
                self._secret[each.KIND].remove(each.name)
                self._foreign.pop((each.KIND, each.identity), None)
                removed[each.KIND].add(each.name)
        if removed[User.KIND]:
            for group in self._group.by_name:
                self._set_members(group, [], removed[User.KIND])

    def put(self, users: list[User], groups: list[Group], former: Collection[Account]) -> dict[str, str]:
        """Make these accounts. Returns by key why some cannot be made.

        former: those that are no longer the cluster's. Their memberships end.
        """
        refused = {}
        gids = {}
        if USERS in self._group.by_name:
            gids[USERS] = self._group.by_name[USERS][2]
        for group in groups:
            obstacle = self.obstacle(group)
            if obstacle:
                refused[group.key] = obstacle
            else:
                self._put_group(group)
                gids[group.name] = str(group.id)

        made = []
        for user in users:
            obstacle = self.obstacle(user)
            if obstacle or user.group not in gids:
                refused[user.key] = obstacle or f"the host lacks the group {user.group!r}"
            else:
                self._put_user(user, gids[user.group])
                made.append(user)
        system = {group.name for group in groups if group.is_system}
        self._put_memberships(made, gids, system, list(filter(self.has, former)))
        return refused

    def _put_group(self, group: Group) -> None:
        """Add a group without members. One that has its row keeps it, with the host's own members."""
        if not self.has(group):
            self._group.put([group.name, self._group_password, str(group.id), ""])
            self._gshadow.put([group.name, _GROUP_MARK, "", ""])

    def _put_user(self, user: User, gid: str) -> None:
        """Write the rows of a user who has no shell, no home and no Unix password."""
        if self.has(user) and not self.is_ours(User.KIND, user.name):
            return  # An adopted user keeps the shell, the home and the Unix password of this host.
        comment = user.description.replace(",", "") + _USER_MARK
        self._passwd.put([user.name, "x", str(user.id), gid, comment, "/nonexistent", "/usr/sbin/nologin"])
        self._shadow.put(f"{user.name}:!:::::::".split(":"))

    def _put_memberships(
        self, users: list[User], groups: Collection[str], system: Collection[str], former: list[Account]
    ) -> None:
        """Give the cluster's groups their members, and take its users out of its former groups.

        The host's own users do not lose a group of the system, such as sudo, because the cluster lets go of
        the user or of the group.
        """
        members: dict[str, list[str]] = {}
        for user in users:
            for name in set(user.groups):
                members.setdefault(name, []).append(user.name)
        present = {user.name for user in users}
        with_former = present | {each.name for each in former if each.KIND == User.KIND}
        ours = {name for name in with_former if self.is_ours(User.KIND, name)}

        for each in former:
            if each.KIND == Group.KIND:
                self._set_members(each.name, [], ours if each.is_system else with_former)
        for name in groups:
            self._set_members(name, members.get(name, []), present if name in system else with_former)

    def _set_members(self, group: str, wanted: list[str], managed: Collection[str]) -> None:
        """Of the managed users, have only the wanted ones in a group. Other members stay."""
        for table in (self._group, self._gshadow):
            row = table.by_name.get(group)
            if row is None:
                continue
            old = list(filter(None, row[3].split(",")))
            new = [name for name in old if name not in managed] + wanted
            if set(new) != set(old):
                row[3] = ",".join(new)
