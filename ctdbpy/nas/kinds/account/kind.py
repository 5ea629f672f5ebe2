# SPDX-License-Identifier: GPL-3.0-or-later
"""The stages of users and groups. Each node edits its own files; only Samba's database has the passwords.

Unlike a share, an account that was changed by hand is put back in each run: other ids or groups on one node
would give a user other rights there. The status says so, and names the command for the same change.

A host's own account is never overwritten. If it has the name or the id of a new one, the node refuses that.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Sequence
from dataclasses import replace
from itertools import islice
from typing import Final

from ctdbpy.nas.core.facts import Questions
from ctdbpy.nas.core.kind import Conflict, Kind
from ctdbpy.nas.core.ports import Drift
from ctdbpy.nas.core.run import Run
from ctdbpy.nas.core.state import DesiredState
from ctdbpy.nas.core.value import NODE, Changes, select
from ctdbpy.nas.kinds.account import drift, logins, model
from ctdbpy.nas.kinds.account.model import Account, Group, NextId, User
from ctdbpy.nas.kinds.account.tables import AccountTables

#: A node stores this word for a rollback.
_APPLIED: Final = "applied"


class AccountKind(Kind):
    """Users, groups, and the counter of their ids."""

    CLASSES = (User, Group, NextId)
    SCOPE = NODE

    def ask(self, questions: Questions, document: DesiredState, changes: Changes) -> None:
        """Tell the other kinds which accounts come with this change, so that the nodes do not miss them."""
        for account in select(Account, changes).values():
            questions.coming[account.list_entry] = account.id

    def conflicts(self, document: DesiredState, removed: Changes) -> Iterator[Conflict]:
        return model.conflicts(document.values(User), document.values(Group))

    def render(self, run: Run) -> None:
        """Write the host's files. No server has to load an account."""
        # This comes first, because Samba needs an account to delete its password.
        _delete_passwords(run)
        write_accounts(run)

    def apply(self, run: Run) -> None:
        """Disable and enable users. All nodes share those flags, so a node's start need not wait for this."""
        if not run.is_starting:
            logins.apply(run)


def new_accounts(document: DesiredState, changes: Changes) -> dict[str, Account]:
    """The users and groups that a change adds, by key."""
    return {key: each for key, each in select(Account, changes).items() if not document.value(key)}


def with_ids(document: DesiredState, changes: Changes, used: Iterable[Sequence[int]]) -> Changes:
    """The new accounts of a change, each with an id, and the counter after them. Raises InvalidArgument.

    used: the first and last id of each range that some host uses.
    """
    new = new_accounts(document, changes)
    counter_key = NextId().key
    counter = select(NextId, changes).get(counter_key) or document.at(NextId, counter_key) or NextId()
    given = [(account.id, account.id) for account in new.values()]
    free = islice(model.free_ids(counter.id - counter.margin, [*used, *given]), counter.margin, None)
    next_id, margin = counter.id, counter.margin
    for key, account in new.items():
        if not account.id:
            new[key], margin = replace(account, id=next(free)), 0
        next_id = max(next_id, new[key].id + 1)
    return {**new, counter_key: NextId(next_id, margin)}


def removed_users(run: Run) -> list[User]:
    """The users who lose their passwords. An adoption that is rolled back leaves those as they were."""
    return [user for user in run.gone(User) if not run.to_revert(user)]


def write_accounts(run: Run) -> None:
    """Make the host's accounts as the document says, also after a change by hand. This needs no daemon."""
    for counter in run.due(NextId):
        run.record(counter)
    wanted = run.document.values(Account)
    gone = run.gone(Account)
    if not (wanted or gone):
        return

    accounts = run.host.accounts
    tables = AccountTables(accounts.read())
    before = tables.texts()
    refused = _edit(run, tables)
    undone = []
    if tables.texts() != before:
        run.begin(
            [each for each in wanted if each.key not in refused and not run.last_applied(each)], _APPLIED
        )
        # useradd may have run since the first look.
        with accounts.editing() as texts:
            found = AccountTables(texts)
            tables = AccountTables(texts)
            refused = _edit(run, tables)
            texts.update(tables.changed_texts(found))
        undone = _find_drift(run, found, tables, refused)
    run.refused |= refused

    uids = _losing_rights(run)
    if uids:
        accounts.end_sessions(uids)
    for account in (*gone, *run.accepted(run.due(Account))):
        run.record(account, _APPLIED)
    run.save()
    accounts.note_drift(undone, run.document)


def _edit(run: Run, tables: AccountTables) -> dict[str, str]:
    """Put the document's accounts into the tables. Returns by key why some cannot be made."""
    former = run.gone(Account)
    for account in run.due(Account):
        # While this node was off, a name may have gone to another account.
        old = run.last_applied(account)
        if old is not None and old.id != account.id:
            former.append(old)
    tables.remove(former)
    # An adoption that another node has refused leaves the memberships as they were.
    ended = [each for each in former if not run.to_revert(each)]
    return tables.put(run.document.values(User), run.document.values(Group), ended)


def _losing_rights(run: Run) -> set[int]:
    """The uids whose sessions have to end, because a session keeps the groups of its login."""
    uids = {user.id for user in removed_users(run)}
    for user in run.due(User):
        old = run.last_applied(user)
        if old is None:
            continue
        if user.disabled or old.id != user.id or old.all_groups - user.all_groups:
            uids.add(old.id)
    return uids


def _find_drift(
    run: Run, found: AccountTables, restored: AccountTables, refused: Collection[str]
) -> list[Drift]:
    """What was changed by hand in accounts that no command has changed."""
    unchanged = []
    for account in run.document.values(Account):
        # A new container, or a restored host, has the node's state but none of its accounts.
        is_new_host = run.is_starting and not found.has(account)
        if account.key not in refused and run.last_applied(account) == account and not is_new_host:
            unchanged.append(account)
    return list(drift.find(found, restored, unchanged))


def _delete_passwords(run: Run) -> None:
    """Delete passwords while their users' removal is under way. Later, a name may be a new user's."""
    host = run.host
    users = {user.identity: user for user in removed_users(run) if user.key in run.document.entries}
    if not users or users.keys().isdisjoint(host.accounts.with_password()):
        return
    with host.cluster.locked():
        latest = host.cluster.read()
        for name in sorted(users.keys() & host.accounts.with_password()):
            entry = latest.entries.get(users[name].key)
            if entry is not None and entry.wanted is None:
                host.accounts.delete_password(users[name].name)
