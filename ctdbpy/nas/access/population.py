# SPDX-License-Identifier: GPL-3.0-or-later
"""Chooses the users about whom the model is asked.

A domain has too many users to ask for each, and cannot even list them. But a user whom no setting and no file
names gets only what their groups get. So each group that is named has a stand-in, and one more stands for all
other users.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from ctdbpy.errors import NotFound
from ctdbpy.nas.access.model.comparison import Pair
from ctdbpy.nas.access.model.people import GUESTS, OTHERS, Accounts, Person
from ctdbpy.nas.access.model.permissions import Permissions
from ctdbpy.nas.access.node_accounts import NodeAccounts
from ctdbpy.servers.smb.accounts import real_trustee
from ctdbpy.servers.storage import acls
from ctdbpy.servers.storage.acls import Account, Trustee

#: Up to so many local users appear by name in each answer.
LOCAL_USERS_MAX: Final = 30


class NodePopulation:
    """The `comparison.Population` of this node. named: the accounts that settings or a command name."""

    def __init__(self, before: NodeAccounts, after: NodeAccounts, named: Iterable[str]) -> None:
        self._before, self._after = before, after
        self.accounts: Pair[Accounts] = Pair(before, after)
        self._people: dict[str, Pair[Person] | None] = {}
        self._groups: dict[str, Account | None] = {}
        local = [user.name for user in before.samba.users.values()]
        if len(local) > LOCAL_USERS_MAX:
            local = []
        self._named = self._resolve([*local, *named])

    def names(self, files: Iterable[Permissions]) -> list[str]:
        trustees: set[Trustee] = set()
        for file in set(files):
            trustees |= {Trustee(is_group=False, id=file.uid), Trustee(is_group=True, id=file.gid)}
            for entries in filter(None, (file.access, file.default)):
                trustees.update(acls.effective_rights(entries).named)
        found = self._named | self._resolve(
            self._before.name_of(real_trustee(each)) for each in trustees if each.id
        )
        users = sorted(name for name in found if not name.startswith("@"))
        return [*users, GUESTS, *sorted(found.difference(users)), OTHERS]

    def find(self, name: str) -> Pair[Person]:
        """Raises NotFound."""
        found = self._find(name)
        if found is None:
            raise NotFound(f"cannot find '{name}': there is no such user or @group")
        return found

    def known_accounts(self) -> frozenset[Account]:
        return frozenset(self._before.seen | self._after.seen)

    def is_meant(self, name: str, subject: str) -> bool:
        person = self.find(name).before
        if subject.startswith(tuple("@+&")):
            group = self._groups.get(subject) or _find_group(self._before, subject)
            self._groups[subject] = group
            return group is not None and person.is_in(group)
        found = self._find(subject)
        return found is not None and found.before.credentials.uid == person.credentials.uid

    def _resolve(self, entries: Iterable[str]) -> set[str]:
        """The names of those accounts that exist. The guests' account and root count only with a login."""
        hidden = {self._before.guest().credentials.uid, 0}
        names = set()
        for person, _ in filter(None, map(self._find, entries)):
            if person.credentials.uid not in hidden or person.name.lower() in self._before.samba.users:
                names.add(person.name)
        return names

    def _find(self, name: str) -> Pair[Person] | None:
        if name not in self._people:
            before, after = _find_person(self._before, name), _find_person(self._after, name)
            # The members of a group that is being removed become like all others.
            self._people[name] = Pair(before, after or self._after.stand_in(before.name)) if before else None
        return self._people[name]


def knows_all_users(accounts: NodeAccounts) -> bool:
    """Whether each user who can log in appears by name."""
    return not accounts.is_in_domain and len(accounts.samba.users) <= LOCAL_USERS_MAX


def _find_person(accounts: NodeAccounts, entry: str) -> Person | None:
    """The person for a name, or for an id whose account is gone."""
    if entry == GUESTS:
        return accounts.guest()
    if entry == OTHERS:
        return accounts.stand_in(OTHERS)
    name = entry.lstrip("@+&")
    if name == entry:
        return accounts.user(name) or (accounts.by_uid(int(name)) if name.isdecimal() else None)
    group = _find_group(accounts, entry)
    if group is None:
        return None
    return accounts.stand_in(accounts.name_of(group.trustee), group)


def _find_group(accounts: NodeAccounts, entry: str) -> Account | None:
    name = entry.lstrip("@+&")
    return accounts.group(name) or (accounts.by_gid(int(name)) if name.isdecimal() else None)
