# SPDX-License-Identifier: GPL-3.0-or-later
"""Makes accounts of this host the cluster's. Only root on a node can, so these are no commands of the API."""

from __future__ import annotations

import grp
import os
import pwd
import shutil
from collections.abc import Collection, Iterator
from contextlib import suppress
from dataclasses import replace

from ctdbpy.admin.commands.answers import Done
from ctdbpy.admin.nas.change import change, put
from ctdbpy.client.nodes import Cluster
from ctdbpy.services.nas.document import Document
from ctdbpy.services.nas.entries import Value, select
from ctdbpy.services.nas.hosts import account_files
from ctdbpy.services.nas.kinds.account.model import Group, User
from ctdbpy.services.smb import accounts, setup
from ctdbpy.services.smb.smb_conf import SambaConfiguration, split_list

_LISTS = ("valid users", "invalid users", "admin users", "read list", "write list")


def adopt(cluster: Cluster, users: Collection[str] = (), groups: Collection[str] = ()) -> Done:
    """Raises CtdbpyError."""
    outcome = change(cluster, lambda current: plan(current.document, users, groups))
    outcome.require_success("cannot adopt all accounts")
    new = {key: each for key, each in outcome.changes.items() if not outcome.before.value(key)}
    counts = {kind.KIND: len(select(kind, new)) for kind in (User, Group)}
    text = " and ".join(f"{count} {name}{'s' * (count != 1)}" for name, count in counts.items())
    return Done(f"adopted {text}", warning=outcome.warning)


def plan(document: Document, users: Collection[str], groups: Collection[str] = ()) -> dict[str, Value | None]:
    """The change that adopts these, and the users' groups. Nobody loses a membership on this host."""
    known = {*groups, *_groups_of_shares(), *(each.name for each in document.values(Group))}
    found = [*map(account_files.describe_group, groups), *account_files.describe_users(users, known)]
    changes = put(*(each for each in found if not document.find(each)))
    members = {e.name: grp.getgrnam(e.name).gr_mem for e in select(Group, changes).values()}
    everyone = [*document.values(User), *select(User, changes).values()]
    for user in everyone:
        if joined := {name for name in members if user.name in members[name]}.difference(user.groups):
            changes |= put(replace(user, groups=sorted({*user.groups, *joined})))
    return changes


def samba_accounts() -> tuple[list[str], list[str]]:
    """This host's local users and groups that its Samba needs: for logins, or because a share forces them."""
    configuration, tables = setup.read_configuration(), account_files.read()
    forced_users, forced_groups = (
        {configuration.text(name, parameter).lstrip("@+") for name in configuration.sections}
        for parameter in ("force user", "force group")
    )
    names = set(map(str.lower, {*accounts.samba_users(configuration), *forced_users} - {"nobody"}))
    users = [User(each.pw_name, each.pw_uid) for each in pwd.getpwall() if each.pw_name.lower() in names]
    groups = [Group(e.gr_name, e.gr_gid) for e in grp.getgrall() if e.gr_name in forced_groups]
    return (
        [each.name for each in users if each.id and tables.has(each)],
        [each.name for each in groups if each.id and tables.has(each)],
    )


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
