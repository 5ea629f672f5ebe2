# SPDX-License-Identifier: GPL-3.0-or-later
"""Makes accounts of this host the cluster's. Only root on a node can, so these are no commands of the API."""

from __future__ import annotations

import grp
import os
import pwd
import shutil
from collections import Counter
from collections.abc import Collection, Iterator
from contextlib import suppress
from dataclasses import dataclass, field, replace

from ctdbpy.admin.commands.answers import Done
from ctdbpy.admin.nas.change import Changes, Current, change, describe_left_out
from ctdbpy.client.nodes import Cluster
from ctdbpy.errors import InvalidArgument, NotFound
from ctdbpy.nas.document import Document
from ctdbpy.nas.entries import Value, select
from ctdbpy.nas.hosts import account_files
from ctdbpy.nas.kinds.account.model import DESCRIPTION_MAX, USERS, Account, Group, User
from ctdbpy.servers.smb import accounts, setup
from ctdbpy.servers.smb.smb_conf import SambaConfiguration, split_list

_LISTS = ("valid users", "invalid users", "admin users", "read list", "write list")


@dataclass(slots=True)
class Adoption:
    """The change that adopts accounts.

    Attributes:
        left_out: Why the others stay this host's own, by their description.
        has_missing: The host's files lack one of those.
    """

    changes: dict[str, Value | None] = field(default_factory=dict)
    left_out: dict[str, str] = field(default_factory=dict)
    has_missing: bool = False

    @property
    def warning(self) -> str:
        if not self.left_out:
            return ""
        return f"{describe_left_out(self.left_out)}; such accounts go on working, on hosts that have them"


def adopt(
    cluster: Cluster, users: Collection[str] = (), groups: Collection[str] = (), *, needs_all: bool = True
) -> Done:
    """Adopt these accounts; without `needs_all`, those that can be managed. Raises CtdbpyError."""
    adoption = Adoption()
    asked = {*map(str, map(User, users)), *map(str, map(Group, groups))}

    def edit(current: Current) -> Changes:
        nonlocal adoption
        adoption = plan(current.document, users, groups)
        if needs_all and not asked.isdisjoint(adoption.left_out):
            error = NotFound if adoption.has_missing else InvalidArgument
            raise error(describe_left_out(adoption.left_out))
        return adoption.changes

    outcome = change(cluster, edit)
    outcome.require_success("cannot adopt all accounts")
    if adoption.warning:
        outcome.warnings.insert(0, adoption.warning)
    new = {key: each for key, each in outcome.changes.items() if not outcome.before.value(key)}
    counts = {kind.KIND: len(select(kind, new)) for kind in (User, Group)}
    text = " and ".join(f"{count} {name}{'s' * (count != 1)}" for name, count in counts.items())
    return Done(f"adopted {text}", warning=outcome.warning)


def plan(document: Document, users: Collection[str], groups: Collection[str] = ()) -> Adoption:
    """The change that adopts these, and the users' groups. Nobody loses a membership on this host."""
    planner = _Planner(document, counted={*groups, *_groups_of_shares()})
    for name in groups:
        planner.add_group(name)
    for name in users:
        planner.add_user(name)
    planner.add_memberships()
    return planner.adoption


def samba_accounts() -> tuple[list[str], list[str]]:
    """This host's local users and groups that its Samba needs: for logins and guests, or as forced ones."""
    configuration, tables = setup.read_configuration(), account_files.read()
    forced_users, forced_groups = (
        {configuration.text(name, parameter).strip('"').lstrip("@+") for name in configuration.sections}
        for parameter in ("force user", "force group")
    )
    needed = {*accounts.samba_users(configuration, with_disabled=True), *forced_users}
    needed.add(configuration.text("global", "guest account"))
    # Each host has nobody, and root.
    names = set(map(str.lower, needed)) - {"nobody"}
    users = [User(each.pw_name, each.pw_uid) for each in pwd.getpwall() if each.pw_name.lower() in names]
    groups = [Group(e.gr_name, e.gr_gid) for e in grp.getgrall() if e.gr_name in forced_groups]
    return (
        [each.name for each in users if each.name != "root" and tables.has(each)],
        [each.name for each in groups if each.id and tables.has(each)],
    )


class _Planner:
    """Collects accounts of /etc/passwd and /etc/group.

    counted: groups that come with their members although they are the system's. Any other of those, such as
    sudo, stays with this host.
    """

    def __init__(self, document: Document, counted: set[str]) -> None:
        self.adoption = Adoption()
        self._counted = counted
        tables = account_files.read()
        self._users = {e.pw_name: e for e in pwd.getpwall() if tables.has(User(e.pw_name, e.pw_uid))}
        self._groups = {e.gr_name: e for e in grp.getgrall() if tables.has(Group(e.gr_name, e.gr_gid))}
        #: The accounts that the cluster has or gets.
        self._by_key = {each.key: each for each in document.values(Account)}
        self._by_id = {(each.KIND, each.id): each for each in self._by_key.values()}
        self._counts = Counter(each.KIND for each in self._by_key.values())

    def add_group(self, name: str) -> bool:
        """Returns whether the cluster will have it."""
        if name not in self._groups:
            self._note_missing(Group(name), "this host's /etc/group does not have it")
            return False
        group = Group(name, self._groups[name].gr_gid, adopted=True)
        if not self._admits(group):
            return False
        self._add(group)
        return True

    def add_user(self, name: str) -> None:
        row = self._users.get(name)
        if row is None:
            self._note_missing(User(name), "this host's /etc/passwd does not have it")
            return
        description = "".join(filter(str.isprintable, row.pw_gecos.partition(",")[0]))
        user = User(name, row.pw_uid, adopted=True, description=description[:DESCRIPTION_MAX])
        if not self._admits(user):
            return
        primary = next((each.gr_name for each in self._groups.values() if each.gr_gid == row.pw_gid), None)
        if primary is None:
            self._note_missing(user, f"/etc/group does not have its group {row.pw_gid}")
        elif primary != USERS and not self.add_group(primary):
            self.adoption.left_out[str(user)] = f"its primary group is {primary!r}"
        else:
            self._add(replace(user, group=primary, groups=self._add_groups_of(name)))

    def add_memberships(self) -> None:
        """Put all of the cluster's users into the new groups in which this host has them."""
        changes = self.adoption.changes
        new = [self._groups[each.name] for each in select(Group, changes).values()]
        for user in select(User, self._by_key).values():
            joined = {each.gr_name for each in new if user.name in each.gr_mem}.difference(user.groups)
            if joined:
                changes[user.key] = replace(user, groups=sorted({*user.groups, *joined}))

    def _add_groups_of(self, user: str) -> list[str]:
        """Returns the further groups of a user that the cluster will have."""
        names = []
        for name, row in self._groups.items():
            if user not in row.gr_mem:
                continue
            is_known = name in self._counted or Group.key_for(name) in self._by_key
            is_wanted = is_known or accounts.is_for_people(name, row.gr_gid)
            if name == USERS or (is_wanted and self.add_group(name)):
                names.append(name)
        return sorted(names)

    def _note_missing(self, account: Account, reason: str) -> None:
        self.adoption.left_out[str(account)] = reason
        self.adoption.has_missing = True

    def _admits(self, account: Account) -> bool:
        reason = self._obstacle(account)
        if reason:
            self.adoption.left_out[str(account)] = reason
        return not reason

    def _obstacle(self, account: Account) -> str:
        namesake = self._by_key.get(account.key)
        if namesake is not None:
            return (
                "" if namesake.name == account.name else f"Samba cannot tell its name from that of {namesake}"
            )
        if not account.id:
            return "it has the id of root"
        if (account.KIND, account.id) in self._by_id:
            return f"it has the id of {self._by_id[account.KIND, account.id]}"
        if self._counts[account.KIND] >= account.LIMIT:
            return f"a cluster has at most {account.LIMIT}"
        try:
            account.check()
        except InvalidArgument as error:
            return str(error).removeprefix(f"cannot use {account}: ")
        return ""

    def _add(self, account: Account) -> None:
        if account.key not in self._by_key:
            self.adoption.changes[account.key] = account
            self._by_key[account.key] = self._by_id[account.KIND, account.id] = account
            self._counts[account.KIND] += 1


def _groups_of_shares() -> Iterator[str]:
    """The groups that a share names, or that own its directory."""
    configuration = setup.read_configuration() if shutil.which("smbd") else SambaConfiguration.parse("")
    for name in configuration.sections:
        listed = (each for parameter in _LISTS for each in split_list(configuration.text(name, parameter)))
        yield from (each.lstrip("@+&") for each in listed if each[:1] in "@+&" and each[1:] != "root")
    for share in configuration.shares():
        with suppress(OSError, KeyError):
            if gid := os.stat(share.directory).st_gid:
                yield grp.getgrgid(gid).gr_name
