# SPDX-License-Identifier: GPL-3.0-or-later
"""Local users and groups: list, add, change and remove them on all nodes."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Collection
from dataclasses import dataclass, replace
from typing import Final, TypeVar

from ctdbpy.admin.commands.access import dry_run_of
from ctdbpy.admin.commands.answers import Answer, Done
from ctdbpy.admin.commands.definition import Labels, Role, command
from ctdbpy.admin.commands.serving import find_serving_node
from ctdbpy.admin.nas.change import (
    Changes,
    Current,
    Outcome,
    change,
    drop,
    put,
    read,
    require_ready,
    run_here,
)
from ctdbpy.admin.nas.preview import Preview, disconnect_losers, preview
from ctdbpy.client.nodes import Cluster
from ctdbpy.errors import ClientError, InvalidArgument, NotFound
from ctdbpy.nas.document import Document
from ctdbpy.nas.entries import SAMBA, Account, Export, SambaSetup, Share, select
from ctdbpy.nas.kinds.account.model import USERS, Group, User
from ctdbpy.nas.kinds.share import lists
from ctdbpy.nas.kinds.share.model import HOMES, canonical
from ctdbpy.nas.subject import LIST_ACCOUNTS, SET_PASSWORD
from ctdbpy.runtime.node_actions import run_on_node
from ctdbpy.servers.smb import passwords

_A = TypeVar("_A", bound=User | Group)

_LABELS: Final[Labels] = {
    "user": "Name",
    "description": "Full name",
    "password": "SMB password",
    "group": "Groups",
    "add_group": "Groups",
    "More settings": {"uid": "User id"},
}


@dataclass(frozen=True, slots=True)
class LocalUser(Answer):
    """A user who is not one of a domain.

    Attributes:
        groups: The primary group comes first.
        can_log_in: The user has an SMB password, and is not disabled.
        is_managed: False for an SMB user whose accounts were made by hand. Only the name is known then.
        is_disabled: By 'user disable', or with Samba's own tools.
        revision: It changes with each change of a managed user; see `--if-revision`.
    """

    user: str
    id: int | None
    description: str
    groups: tuple[str, ...]
    can_log_in: bool
    is_managed: bool
    is_disabled: bool = False
    revision: int | None = None


@dataclass(frozen=True, slots=True)
class LocalUsers(Answer):
    """The users, sorted by name."""

    users: tuple[LocalUser, ...]


@dataclass(frozen=True, slots=True)
class LocalGroup(Answer):
    """A group of the cluster, and those of the cluster's users who are in it."""

    group: str
    id: int
    members: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class LocalGroups(Answer):
    """The groups, sorted by name."""

    groups: tuple[LocalGroup, ...]


@command("Users", Role.VIEW)
def list_(cluster: Cluster) -> LocalUsers:
    """Show the local users."""
    document, logins = _read_accounts(cluster)
    rows = []
    for user in document.values(User):
        is_enabled = logins.pop(user.identity, None)
        is_disabled = bool(user.disabled) if is_enabled is None else not is_enabled
        groups = (user.group, *user.groups)
        revision = document.revision_of(user.key)
        rows.append(
            LocalUser(
                user.name, user.id, user.description, groups, bool(is_enabled), True, is_disabled, revision
            )
        )
    for name, is_enabled in logins.items():
        rows.append(LocalUser(name, None, "", (), is_enabled, False, not is_enabled))
    return LocalUsers(tuple(sorted(rows, key=lambda each: each.user.lower())))


@command("Users", Role.ADMINISTER, secrets=("password",), labels=_LABELS)
def add(
    cluster: Cluster,
    *,
    user: str,
    password: str | None = None,
    group: tuple[str, ...] = (),
    description: str = "",
    uid: int = 0,
) -> Done:
    """Add a user on all nodes. The account has no shell, and the primary group 'users'.

    Args:
        password: The SMB password. Without one, the user cannot log in.
        group: A further group of the user.
        description: The full name, for example.
        uid: If files or NFS clients have one already. Default: one that was never used.
    """
    new = User(user, uid, description=description.strip())
    new.check()
    if password is not None:
        passwords.require_valid(password)
        # An interrupted run may have added the user, and not yet the password.
        document, logins = _require_passwords(cluster)
        if document.find(new) and new.identity not in logins:
            raise InvalidArgument(
                f"cannot add {new}: it exists, but has no password; run 'ctdbctl user password {user}'"
            )

    def edit(current: Current) -> Changes:
        _require_new(current.document, new)
        return put(replace(new, groups=sorted(_group_names(current.document, group) - {USERS})))

    outcome = change(cluster, edit, scripts=[] if password is None else [SAMBA])
    outcome.require_success(f"cannot add {new}")
    if password is not None:
        try:
            run_here(cluster, SET_PASSWORD, name=user, password=password)
        except ClientError as error:
            raise ClientError(
                f"{new} is added, but has no password; see 'ctdbctl user password': {error}"
            ) from None
    share = outcome.before.get(Share, user)
    if share and HOMES in map(canonical, read(cluster, with_shares=True).sections):
        outcome.warnings.append(
            f"[homes] hides {share} from a user with its name; see 'ctdbctl share rename'"
        )
    return Done(outcome.describe(_added(outcome.changes, new.key)), warning=outcome.warning)


@command("Users", Role.ADMINISTER, labels=_LABELS)
def set_(
    cluster: Cluster,
    *,
    user: str,
    add_group: tuple[str, ...] = (),
    remove_group: tuple[str, ...] = (),
    description: str | None = None,
    dry_run: bool = False,
    if_revision: int | None = None,
) -> Done:
    """Change a user on all nodes.

    Args:
        add_group: A group to join. It counts from the user's next login.
        remove_group: A group to leave. That ends the user's SMB connections.
        description: The full name, for example.
        dry_run: Change nothing, and show who would gain and who would lose.
        if_revision: Refuse if the user no longer has this revision, which its list shows with --json.
    """
    if not (add_group or remove_group) and description is None:
        raise InvalidArgument(f"cannot change {User(user)}: no setting is given")

    def edit(current: Current) -> Changes:
        old = _find(current.document, User(user))
        current.require_revision(old, if_revision)
        joined, left = (_group_names(current.document, each) for each in (add_group, remove_group))
        if both := joined & left:
            raise InvalidArgument(f"cannot change {old}: the group {min(both)!r} is to be joined and left")
        if old.group in left:
            raise InvalidArgument(f"cannot take {old} out of {old.group!r}: it is the primary group")
        text = old.description if description is None else description.strip()
        return put(replace(old, groups=sorted({*old.groups, *joined} - left - {old.group}), description=text))

    outcome = _change_accounts(cluster, edit, is_dry_run=dry_run)
    if dry_run:
        return dry_run_of(cluster, outcome)
    outcome.require_success(f"cannot change {User(user)}")
    note = "; new groups count from the next login" * bool(add_group)
    if remove_group and (shares := _naming(outcome.before, User(user))):
        names = ", ".join(repr(each.name) for each in shares)
        outcome.warnings.append(f"the user's own grants stay, on {names}; 'ctdbctl share revoke' ends them")
    return Done(f"{User(user)} is changed{note}", warning=outcome.warning)


@command("Users", Role.ADMINISTER, secrets=("password",), labels=_LABELS)
def set_password(cluster: Cluster, *, user: str, password: str, if_revision: int | None = None) -> Done:
    """Set a user's SMB password for all nodes. Sessions that exist go on.

    Args:
        if_revision: Refuse if the user no longer has this revision, which its list shows with --json.
    """
    passwords.require_valid(password)
    require_ready(cluster)
    found = _find(document := read(cluster).document, User(user))
    Current(document).require_revision(found, if_revision)
    if not document.is_on(SambaSetup()):
        change(cluster, lambda _current: {}, scripts=[SAMBA]).require_success("cannot set up Samba")
    run_here(cluster, SET_PASSWORD, name=user, password=password)
    if found.disabled:
        return Done(f"{found} has the new password, and stays disabled")
    return Done(f"{found} has the new password")


@command("Users", Role.ADMINISTER)
def disable(cluster: Cluster, *, user: str, dry_run: bool = False) -> Done:
    """Refuse a user's SMB logins, and end the user's SMB connections. The password and all rights stay.

    Args:
        dry_run: Change nothing, and show who would gain and who would lose.
    """
    if dry_run:
        return dry_run_of(cluster, _set_disabled(cluster, user, is_disabled=True, is_dry_run=True))
    outcome = _set_disabled(cluster, user, is_disabled=True)
    document, logins = _read_accounts(cluster)
    found = _find(document, User(user))
    if logins.get(found.identity):
        raise ClientError(f"{found} can still log in: {outcome.warning or 'see ctdbctl status'}")
    if found.identity not in logins:
        outcome.warnings.append("the cluster has no SMB password of this user, so no login has changed")
    setup = outcome.before.find(SambaSetup())
    if setup is not None and not setup.is_on:
        outcome.warnings.append(
            "a Samba that is not clustered has its own passwords; use 'smbpasswd -d' there"
        )
    if outcome.before.values(Export):
        outcome.warnings.append(f"NFS clients do not log in, and can still use the id {found.id}")
    return Done(f"{found} is disabled; the password and all rights stay", warning=outcome.warning)


@command("Users", Role.ADMINISTER)
def enable(cluster: Cluster, *, user: str, dry_run: bool = False, if_revision: int | None = None) -> Done:
    """Let a disabled user log in again, with the same password and rights.

    Args:
        dry_run: Change nothing, and show who would gain and who would lose.
        if_revision: Refuse if the user no longer has this revision, which its list shows with --json.
    """
    if dry_run:
        return dry_run_of(cluster, _set_disabled(cluster, user, is_disabled=False, is_dry_run=True))
    document, logins = _read_accounts(cluster)
    found = _find(document, User(user))
    Current(document).require_revision(found, if_revision)
    if found.disabled is False and logins.get(found.identity) is False:
        # The user was disabled by hand since. The nodes enable a user only when the entry changes.
        _set_disabled(cluster, user, is_disabled=True)
    outcome = _set_disabled(cluster, user, is_disabled=False)
    if found.identity not in logins:
        outcome.warnings.append("the user has no SMB password yet; see 'ctdbctl user password'")
    return Done(f"{found} is enabled", warning=outcome.warning)


@command(
    "Users", Role.ADMINISTER, confirm="'{user}' will be disconnected, and can no longer log in; files stay"
)
def remove(cluster: Cluster, *, user: str, dry_run: bool = False, if_revision: int | None = None) -> Done:
    """Remove a user from all nodes and from the lists of shares, and end the user's SMB connections.

    Args:
        dry_run: Change nothing, and show who would gain and who would lose.
        if_revision: Refuse if the user no longer has this revision, which its list shows with --json.
    """
    return _remove(cluster, User(user), is_dry_run=dry_run, if_revision=if_revision)


@command("Groups", Role.VIEW, method="List")
def list_groups(cluster: Cluster) -> LocalGroups:
    """Show the local groups and their members."""
    document, members = _read_accounts(cluster)[0], defaultdict(list)
    for user in document.values(User):
        for name in user.all_groups:
            members[name].append(user.name)
    return LocalGroups(
        tuple(LocalGroup(e.name, e.id, tuple(members[e.name])) for e in document.values(Group))
    )


@command(
    "Groups", Role.ADMINISTER, method="Add", labels={"group": "Name", "More settings": {"gid": "Group id"}}
)
def add_group(cluster: Cluster, *, group: str, gid: int = 0) -> Done:
    """Add a group on all nodes. 'ctdbctl user set' gives it members.

    Args:
        gid: If files or NFS clients have one already. Default: one that was never used.
    """
    new = Group(group.removeprefix("@"), gid)

    def edit(current: Current) -> Changes:
        _require_new(current.document, new)
        return put(new)

    outcome = change(cluster, edit)
    outcome.require_success(f"cannot add {new}")
    return Done(_added(outcome.changes, new.key), warning=outcome.warning)


@command(
    "Groups",
    Role.ADMINISTER,
    method="Remove",
    confirm="the members of '{group}' will be disconnected, and lose its access by SMB; files stay",
)
def remove_group(cluster: Cluster, *, group: str, dry_run: bool = False) -> Done:
    """Remove a group from all nodes and from the lists of shares, and end its members' SMB connections.

    Args:
        dry_run: Change nothing, and show who would gain and who would lose.
    """
    return _remove(cluster, Group(group.removeprefix("@")), is_dry_run=dry_run)


def _set_disabled(cluster: Cluster, name: str, *, is_disabled: bool, is_dry_run: bool = False) -> Outcome:
    def edit(current: Current) -> Changes:
        return put(replace(_find(current.document, User(name)), disabled=is_disabled))

    _require_passwords(cluster)
    outcome = change(cluster, edit, is_dry_run=is_dry_run)
    outcome.require_success(f"cannot change {User(name)} on all nodes, see 'ctdbctl user list'")
    return outcome


def _remove(
    cluster: Cluster, asked: User | Group, *, is_dry_run: bool, if_revision: int | None = None
) -> Done:
    def edit(current: Current) -> Changes:
        document = current.document
        old = _find(document, asked)
        current.require_revision(old, if_revision)
        members = [e for e in document.values(User) if old.key in map(Group.key_for, e.groups)]
        return (
            drop(old)
            | put(*(replace(each, groups=sorted({*each.groups} - {old.name})) for each in members))
            | put(
                *(
                    lists.without(each, old.list_entry, current.defaults, is_shut_out=True)
                    for each in _naming(document, asked)
                )
            )
        )

    _require_passwords(cluster)
    keys = [share.key for share in _naming(read(cluster).document, asked)]
    outcome = _change_accounts(cluster, edit, shares=keys, is_dry_run=is_dry_run)
    if is_dry_run:
        return dry_run_of(cluster, outcome)
    old = _find(outcome.before, asked)
    outcome.require_success(f"{old} is removed, but not from all lists")
    if outcome.before.values(Export):
        outcome.warnings.append(
            f"NFS clients can still use the id {old.id}; "
            f"'ctdbctl share revoke SHARE {old.SIGN}{old.id}' takes it out of a share's permissions"
        )
    note = "; hosts that had the account before its adoption keep it" * old.adopted
    return Done(f"{old} is removed; its files keep the id {old.id}{note}", warning=outcome.warning)


def _naming(document: Document, account: User | Group) -> list[Share]:
    return [each for each in document.values(Share) if lists.of(each, {}).grants(account.list_entry)]


def _change_accounts(
    cluster: Cluster, edit: Callable[[Current], Changes], *, is_dry_run: bool, shares: Collection[str] = ()
) -> Outcome:
    """Make a change, and disconnect those who lose by it. shares: the keys of those that it changes, too.

    The nodes end the sessions of a user who leaves a group. But a share may also refuse a group that the user
    joins, or force the account on other users.
    """
    found = Preview()

    def review(planned: Outcome) -> None:
        nonlocal found
        if is_dry_run or not planned.before.is_on(SambaSetup()):
            return
        try:
            found = preview(cluster, planned, is_deep=False)
        except ClientError as error:
            planned.warnings.append(f"its effect on SMB connections was not checked: {error}")

    outcome = change(
        cluster, edit, with_shares=bool(shares), keep=shares, is_dry_run=is_dry_run, review=review
    )
    if not outcome.failures:
        disconnect_losers(cluster, found, outcome)
    return outcome


def _require_passwords(cluster: Cluster) -> tuple[Document, dict[str, bool]]:
    """Refuse a change that Samba could not follow, as while the server of its `passdb backend` is away.

    Returns what `_read_accounts` does.
    """
    require_ready(cluster)
    data, logins = run_here(cluster, LIST_ACCOUNTS)
    return Document.from_data(data), logins


def _read_accounts(cluster: Cluster) -> tuple[Document, dict[str, bool]]:
    pnn, outage = find_serving_node(cluster.connection)
    if outage:
        raise ClientError(f"cannot list users and groups: {outage}")
    data, logins = run_on_node(cluster.connection, pnn, LIST_ACCOUNTS)
    return Document.from_data(data), logins


def _find(document: Document, asked: _A) -> _A:
    if found := document.find(asked):
        return found
    raise NotFound(f"cannot find {asked} among those of ctdbctl; see 'ctdbctl {asked.KIND} list'")


def _group_names(document: Document, names: tuple[str, ...]) -> set[str]:
    asked = (each.removeprefix("@") for each in names)
    return {USERS if name.lower() == USERS else _find(document, Group(name)).name for name in asked}


def _require_new(document: Document, account: User | Group) -> None:
    if document.find(account):
        raise InvalidArgument(f"cannot add {account}: it exists")


def _added(changes: Changes, key: str) -> str:
    account = select(Account, changes)[key]
    return f"{account} is added, with the id {account.id}"
