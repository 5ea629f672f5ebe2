# SPDX-License-Identifier: GPL-3.0-or-later
"""The users and groups of this node, for the model of access. Lookups raise ServiceError."""

from __future__ import annotations

import grp
import os
import pwd
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import cache, cached_property
from itertools import islice
from pathlib import Path
from typing import Final, TypeVar

from ctdbpy.nas.access.model.people import GUESTS, Login, Person, credentials_of, stand_in
from ctdbpy.nas.access.model.username_map import UsernameMap
from ctdbpy.nas.access.samba_databases import SambaAccounts
from ctdbpy.servers.smb import accounts
from ctdbpy.servers.storage.acls import Account, Trustee

#: So many local users are asked for the group that all have.
_SAMPLE_MAX: Final = 100
_T = TypeVar("_T")


@dataclass(frozen=True, slots=True)
class PendingChanges:
    """What a command is about to change, by uid: logins, and the gids that a user joins and leaves."""

    logins: dict[int, Login] = field(default_factory=dict)
    joined: dict[int, set[int]] = field(default_factory=dict)
    left: dict[int, set[int]] = field(default_factory=dict)
    #: The users and groups that the node will no longer know.
    removed: set[Trustee] = field(default_factory=set)


class NodeAccounts:
    """The `people.Accounts` of this node. defaults: the parameters of [global]."""

    def __init__(
        self, samba: SambaAccounts, defaults: Mapping[str, str], pending: PendingChanges | None = None
    ) -> None:
        self.samba = samba
        self.is_in_domain = defaults.get("security", "").lower() in ("ads", "domain")
        self._defaults = defaults
        self._pending = pending or PendingChanges()
        self._people: dict[str, Person | None] = {}
        #: The accounts that have been looked up, with each of their SIDs.
        self.seen: set[Account] = set()
        text = ""
        with suppress(OSError):
            text = Path(defaults.get("username map", "")).read_text("utf-8", "replace")
        self.username_map = UsernameMap.parse(text, _is_member)

    def with_changes(self, pending: PendingChanges) -> NodeAccounts:
        return NodeAccounts(self.samba, self._defaults, pending)

    def user(self, name: str) -> Person | None:
        if name not in self._people:
            known = self.samba.users.get(self._local_name(name).lower())
            entry = _look_up(pwd.getpwnam, known.name if known else self._local_name(name))
            self._people[name] = entry and self._to_person(entry)
        return self._people[name]

    def by_uid(self, uid: int) -> Person:
        """The user with a uid. One without an account has its number as a name, and no groups."""
        name = self.name_of(Trustee(is_group=False, id=uid))
        credentials = credentials_of(uid, stand_in(name).credentials.gid, (), ())
        return self.user(name) or Person(name, credentials, Login.NO_PASSWORD)

    def group(self, name: str) -> Account | None:
        entry = _look_up(grp.getgrnam, self._local_name(name))
        if entry is None or Trustee(is_group=True, id=entry.gr_gid) in self._pending.removed:
            return None
        return self.by_gid(entry.gr_gid)

    def by_gid(self, gid: int) -> Account:
        sid = self.samba.group_sids.get(gid) or accounts.by_id(gid, is_group=True).sid
        group = Account(is_group=True, id=gid, sid=sid)
        self.seen.add(group)
        return group

    def stand_in(self, name: str, *groups: Account) -> Person:
        """A user who is in these groups, and in those that all users are in."""
        person = stand_in(name, [*groups, *self._common_groups])
        token = frozenset(self.samba.with_aliases(person.credentials.sids))
        return replace(person, credentials=replace(person.credentials, sids=token))

    def guest(self) -> Person:
        own = (self.user(self._defaults.get("guest account", "nobody")) or stand_in(GUESTS)).credentials
        return Person(GUESTS, credentials_of(own.uid, own.gid, own.gids, (), is_guest=True), Login.GUEST)

    def is_opaque(self, entry: str) -> bool:
        if entry.startswith("&") and not entry.startswith("&+"):
            return accounts.is_netgroup(entry[1:])
        name = self._local_name(entry.lstrip("@+&"))
        if _look_up(grp.getgrnam, name) or _look_up(pwd.getpwnam, name):
            # The Unix account is being removed, or the entry has the wrong sign for it.
            return entry.startswith(("@", "&+", "+&")) and accounts.is_netgroup(name)
        return accounts.is_known(entry)

    def name_of(self, trustee: Trustee | str) -> str:
        if isinstance(trustee, Trustee):
            return name_of_id(trustee)
        kind, _, number = trustee.rpartition("-")
        if kind in ("S-1-22-1", "S-1-22-2"):
            return name_of_id(Trustee(kind == "S-1-22-2", int(number)))
        for user in self.samba.users.values():
            if user.sids[:1] == (trustee,):
                return user.name
        return accounts.name_of_sid(trustee) or trustee

    @cached_property
    def _common_groups(self) -> list[Account]:
        if self.is_in_domain:
            group = accounts.domain_users()
            return [self.by_gid(group.id)] if group else []
        group = self.group("users")
        entries = [
            _look_up(pwd.getpwnam, each.name) for each in islice(self.samba.users.values(), _SAMPLE_MAX)
        ]
        if group and entries and all(each and each.pw_gid == group.id for each in entries):
            return [group]
        return []

    def _local_name(self, name: str) -> str:
        """A name without a domain that stands for this server."""
        domain, separator, rest = name.partition(self._defaults.get("winbind separator", "\\"))
        own = ("unix user", "unix group", self._defaults.get("netbios name", "").lower())
        return rest if separator and domain.lower() in own else name

    def _to_person(self, entry: pwd.struct_passwd) -> Person:
        uid = entry.pw_uid
        gids = set(os.getgrouplist(entry.pw_name, entry.pw_gid))
        gids = (gids - self._pending.left.get(uid, set())) | self._pending.joined.get(uid, set())
        own_sid = accounts.by_id(uid, is_group=False).sid
        self.seen.add(Account(is_group=False, id=uid, sid=own_sid))
        sids = {own_sid, *(self.by_gid(gid).sid for gid in gids)}

        local = self.samba.users.get(entry.pw_name.lower())
        if local is not None:
            sids.update(local.sids)
            self.seen.add(Account(is_group=False, id=uid, sid=local.sids[0]))
            login = Login.ENABLED if local.is_enabled else Login.DISABLED
            login = self._pending.logins.get(uid, login)
        else:
            # Only a user of a domain has a SID without a password in this Samba.
            login = Login.NO_PASSWORD if own_sid.startswith("S-1-22-") else Login.ENABLED
        if login is not Login.NO_PASSWORD and not self.username_map.reaches(entry.pw_name):
            login = Login.RENAMED

        group_sid = local.sids[1] if local and len(local.sids) > 1 else self.by_gid(entry.pw_gid).sid
        credentials = credentials_of(uid, entry.pw_gid, gids, sids)
        token = frozenset(self.samba.with_aliases(credentials.sids))
        is_removed = Trustee(is_group=False, id=uid) in self._pending.removed
        return Person(entry.pw_name, replace(credentials, sids=token, group_sid=group_sid), login, is_removed)


def find_uid(name: str) -> int | None:
    entry = _look_up(pwd.getpwnam, name)
    return entry.pw_uid if entry else None


def _look_up(find: Callable[[str], _T], name: str) -> _T | None:
    """Look an account up in the spellings that smbd tries."""
    for spelling in dict.fromkeys([name, name.lower(), name.upper()]):
        with suppress(KeyError, ValueError):
            return find(spelling)
    return None


def _is_member(user: str, group: str) -> bool:
    entry, wanted = _look_up(pwd.getpwnam, user), _look_up(grp.getgrnam, group)
    return bool(entry and wanted and wanted.gr_gid in os.getgrouplist(entry.pw_name, entry.pw_gid))


@cache
def name_of_id(trustee: Trustee) -> str:
    name = str(trustee.id)
    with suppress(KeyError, OverflowError):
        name = grp.getgrgid(trustee.id).gr_name if trustee.is_group else pwd.getpwuid(trustee.id).pw_name
    return f"@{name}" if trustee.is_group else name
