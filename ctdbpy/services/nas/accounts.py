# SPDX-License-Identifier: GPL-3.0-or-later
"""Users and groups: how this node gets them, and the node actions of their commands."""

from __future__ import annotations

import os
import shutil
import signal
import time
from collections.abc import Collection
from contextlib import suppress

from ctdbpy.errors import NotFound, ServiceError
from ctdbpy.services.accounts import drift, host, passwords
from ctdbpy.services.accounts.model import Group, NextId, User
from ctdbpy.services.accounts.tables import AccountTables
from ctdbpy.services.audit import trail
from ctdbpy.services.audit.model import CHANGED, HIDDEN, Change, Difference
from ctdbpy.services.clients.smbstatus import SmbStatus
from ctdbpy.services.nas import account_notices, entries, shares, store
from ctdbpy.services.nas.account_notices import Notice
from ctdbpy.services.nas.commit import decode_changes
from ctdbpy.services.nas.document import Document
from ctdbpy.services.nas.entries import Fields
from ctdbpy.services.nas.run import Run
from ctdbpy.services.runtime.actions import action
from ctdbpy.services.runtime.event import ScriptEvent
from ctdbpy.services.smb import smbd
from ctdbpy.wire.controls import Control
from ctdbpy.wire.records import db_id_of


def follow(run: Run, *, has_daemon: bool = True) -> None:
    """Make the host's accounts as the document says, also after a change by hand.

    has_daemon: False while the daemon and smbd are stopped. The cluster's passwords then stay as they are.
    """
    users, groups = run.document.values(User), run.document.values(Group)
    wanted: list[User | Group] = [*groups, *users]
    gone: list[User | Group] = [*run.gone(User), *run.gone(Group)]
    for value in run.due(NextId):
        run.record(value)
    if not (wanted or gone):
        return
    # While this node was off, a name may have gone to another account.
    former = gone + [old for each in wanted if (old := run.last_applied(each)) and old.id != each.id]
    removed = [each for each in former if isinstance(each, User) and not is_rolled_back(run, each)]
    demoted = [each for each in users if (old := run.last_applied(each)) and old.all_groups - each.all_groups]

    def edit(tables: AccountTables) -> dict[str, str]:
        tables.remove(former)
        return tables.put(users, groups, [each for each in former if not is_rolled_back(run, each)])

    if has_daemon:
        being_removed = [each for each in removed if entries.key_of(each) in run.document.entries]
        _delete_passwords(run.event, being_removed)
    tables = host.read()
    before, refused = tables.texts(), edit(tables)
    notices = []
    if tables.texts() != before:
        with host.editing() as tables:
            found = AccountTables(tables.texts())
            refused = edit(tables)
        notices = _describe_undone(run, found, tables, [e for e in wanted if e.list_entry not in refused])
    _end_sessions(run.event, {each.id for each in (*removed, *demoted)})
    for each in (*gone, *wanted):
        if why := refused.get(each.list_entry):
            run.refused[entries.key_of(each)] = why
        else:
            run.record(each, "applied")
    run.save()
    account_notices.update(run.event, notices, run.document.revision_of)


def _describe_undone(
    run: Run, found: AccountTables, restored: AccountTables, accounts: list[User | Group]
) -> list[Notice]:
    unchanged = [each for each in accounts if run.last_applied(each) == each]
    if run.is_starting:
        # A new container, or a restored host, has the node's state but none of its accounts.
        unchanged = list(filter(found.has, unchanged))
    notices = []
    for each in drift.find(found, restored, unchanged):
        key = entries.key_of(each.account)
        notice = Notice(
            key=key,
            revision=run.document.revision_of(key),
            at_s=time.monotonic(),
            account=str(each.account),
            how=each.how,
            command=each.command,
        )
        notices.append(notice)
    return notices


def is_rolled_back(run: Run, account: User | Group) -> bool:
    """An adoption that another node has refused leaves the password and the memberships as they were."""
    return bool(run.to_revert(account))


def _delete_passwords(event: ScriptEvent, users: Collection[User]) -> None:
    """Only while the removal is under way. Later, the name and its password may be a new user's."""
    if not users or not smb_users(event).keys() & {each.identity for each in users}:
        return
    with shares.locked(event):
        document, known = store.read(event), smb_users(event)
        for user in users:
            entry = document.entries.get(entries.key_of(user))
            if entry and entry.wanted is None and user.identity in known:
                passwords.delete(user.name)


def _end_sessions(event: ScriptEvent, uids: Collection[int]) -> None:
    """A session keeps the groups of its login. Samba can end it only with its whole connection."""
    if not uids or not smbd.is_running(event):
        return
    with store.connect(event) as connection:
        own = str(connection.pnn)
    for process, sessions in SmbStatus().sessions.items():
        pnn, _, pid = process.partition(":")
        if pnn == own and any(each.uid in uids for each in sessions):
            with suppress(ProcessLookupError):
                os.kill(int(pid), signal.SIGTERM)


def smb_users(event: ScriptEvent) -> dict[str, bool]:
    """See `passwords.users`. This creates none of Samba's databases in a cluster that has none."""
    with store.connect(event) as connection:
        exists = connection.try_ask(Control.GETDBPATH, db_id_of("passdb.tdb"))
    return passwords.users() if exists and shutil.which("pdbedit") else {}


# -- node actions --------------------------------------------------------------------------------


@action("accounts.used_ids", script=entries.SAMBA, needs_trust=False)
def used_ids(_event: ScriptEvent) -> list[tuple[int, int]]:
    """See `host.used_ids`."""
    return host.used_ids()


@action("accounts.check", script=entries.SAMBA, needs_trust=False)
def check(_event: ScriptEvent, *, accounts: dict[str, Fields | None]) -> tuple[str, str] | None:
    """The key of the first of these that this host cannot get, and the reason."""
    values = [each for each in decode_changes(accounts).values() if isinstance(each, User | Group)]
    return next(((entries.key_of(each), why) for each, why in host.find_obstacles(values)), None)


@action("accounts.list", script=entries.SAMBA)
def list_(event: ScriptEvent) -> tuple[dict[str, object], dict[str, bool]]:
    """The document with only its users and groups, and what `passwords.users` returns."""
    document = store.read(event)
    keys = [*document.keys(User), *document.keys(Group)]
    return Document(entries={key: document.entries[key] for key in keys}).to_data(), smb_users(event)


@action("accounts.set_password", script=entries.SAMBA)
def set_password(event: ScriptEvent, *, name: str, password: str) -> None:
    """Only for a user of the cluster, so that the API cannot give root a password."""
    with shares.locked(event):
        if (user := store.read(event).find(User(name))) is None:
            raise NotFound(f"cannot find {User(name)}; see 'ctdbctl user list'")
        if not host.read().has(user):
            raise ServiceError(f"cannot set the password: this node lacks {user}; see 'ctdbctl status'")
        passwords.store(user.name, password)
    trail.record(event, Change(entries.key_of(user), CHANGED, (Difference("password", None, HIDDEN),)))
