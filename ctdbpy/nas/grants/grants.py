# SPDX-License-Identifier: GPL-3.0-or-later
"""Turns a grant or a revoke into a change of files, and has the node actions around that."""

from __future__ import annotations

import pwd
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import lru_cache, partial
from typing import Any, Final, NotRequired, TypedDict

from ctdbpy.errors import ServiceError
from ctdbpy.nas import store
from ctdbpy.nas.access import connections, share_permissions
from ctdbpy.nas.access.model.decisions import Verdict
from ctdbpy.nas.access.model.file_changes import TreeChange
from ctdbpy.nas.access.model.sessions import Location
from ctdbpy.nas.access.model.smb import SmbShare
from ctdbpy.nas.access.model.user_lists import is_group
from ctdbpy.nas.access.tree_permissions import Borders
from ctdbpy.nas.domain import domain_names
from ctdbpy.nas.entries import Share
from ctdbpy.nas.grants import borders
from ctdbpy.nas.grants.borders import Surroundings
from ctdbpy.nas.grants.messages import Grant, Loser
from ctdbpy.nas.grants.snapshot import Snapshot
from ctdbpy.runtime import typed_json
from ctdbpy.runtime.node import Node
from ctdbpy.servers.domain import directory
from ctdbpy.servers.smb import accounts, setup, smbd
from ctdbpy.servers.smb.clients.smbstatus import SmbSession
from ctdbpy.servers.storage.acls import Access, Account, Trustee

_ID_MAX: Final = 2**32 - 2


@dataclass(frozen=True, slots=True)
class PreparedGrant:
    """A grant with all that its walk needs to know of this node."""

    grant: Grant
    share: SmbShare
    change: TreeChange
    borders: Borders
    surroundings: Surroundings

    @property
    def twins(self) -> list[SmbShare]:
        return self.surroundings.twins

    def has_neighbour_with_grant(self) -> bool:
        """Whether a hard link may lead to another share or export that is granted to the same account."""
        return self.surroundings.has_neighbour_granted_to(self.change.trustees)


def prepare(node: Node, snapshot: Snapshot, grant: Grant) -> PreparedGrant:
    """Raises CtdbpyError and OSError."""
    share = snapshot.share(grant.share)
    user = None if grant.account.is_group else snapshot.accounts.by_uid(grant.account.id)
    change = TreeChange(
        grant.account,
        Access(grant.access) if grant.access else None,
        grant.aliases,
        share.parameters,
        includes_closed=grant.includes_closed,
        is_lowering=grant.is_lowering,
        is_exported=bool(snapshot.exports_near(share.top)),
        user=user.credentials if user else None,
        admins=admins_of(snapshot.document.get(Share, share.name)) - {grant.account.trustee},
        is_primary_group=is_primary_group,
    )
    surroundings = borders.survey(node, snapshot, share)
    found = surroundings.borders
    for twin in surroundings.twins:
        if not (grant.access or grant.includes_others) and twin.lists.grants(grant.name):
            reason = f"the share {twin.name!r} still grants it to this name"
            found = replace(found, places={**found.places, (): reason})
    return PreparedGrant(grant, share, change, found, surroundings)


def admins_of(share: Share | None) -> frozenset[Trustee]:
    """Domain Admins, if they own a share's permissions. Only the top of an older tree names them."""
    if share is None or not share.admins:
        return frozenset()
    gid = accounts.domain_admins().id
    return frozenset({Trustee(is_group=True, id=gid)})


@lru_cache(maxsize=4096)
def is_primary_group(uid: int, gid: int) -> bool:
    """For a user who is gone, that is the group which all users have."""
    with suppress(KeyError):
        return pwd.getpwuid(uid).pw_gid == gid
    with suppress(ServiceError):
        return (accounts.domain_users() or accounts.find("@users")).id == gid
    return False


class Resolved(TypedDict):
    """What a name stands for.

    Attributes:
        accounts: An `Account` and its aliases.
        is_certain: False if the domain may yet know the name.
        listed: The `KnownAccounts` of the share's lists. Only an account of a domain has them.
    """

    accounts: Any
    why_unknown: str
    is_certain: bool
    listed: NotRequired[Any]


def resolve(node: Node, *, name: str, takes_id: bool = False, share: str = "") -> Resolved:
    """Look a user or @group up. takes_id: a number will do, and so will the share's SID for the name."""
    wanted = store.read(node).get(Share, share)
    sid = wanted.sid_of(name) if wanted and takes_id else ""
    found = Resolved(accounts=[], why_unknown="", is_certain=True)
    try:
        configuration = setup.current_configuration(node)
        is_local = name.removeprefix("@").isdecimal() or directory.are_local([name])
        if sid:
            found["listed"] = {}
        elif directory.is_member(configuration) and not is_local:
            directory.require_controller(configuration)
            if wanted and directory.look_up([name], (), configuration).sids:
                found["listed"] = typed_json.encode(domain_names.look_up([wanted], configuration))
        account = _find_by_sid(name, sid) if sid else _find_account(name, takes_id=takes_id)
        found["accounts"] = typed_json.encode([account, *_aliases(account, name)])
    except directory.NoController as error:
        found["why_unknown"], found["is_certain"] = f"cannot look up '{name}': {error}", False
    except ServiceError as error:
        found["why_unknown"], found["is_certain"] = str(error), not accounts.is_domain_away()
        if takes_id:
            found["why_unknown"] += (
                "; for one that was removed, give the id that 'ctdbctl share access' shows"
            )
    return found


def guest(_node: Node) -> tuple[str, bool]:
    """The account of guests, and whether a login with an unknown name gets it."""
    parameters = setup.read_configuration().sections["global"]
    return parameters["guest account"], parameters["map to guest"].lower() != "never"


def copy_share_permissions(node: Node, *, source: str, target: str) -> None:
    """For a share that is about to get another name."""
    with store.locked(node), store.connect(node) as connection:
        share_permissions.copy(connection, source, target)


def disconnect(node: Node, *, losers: Any) -> None:
    """Disconnect this node's clients who are among these `Loser`s, after the files have changed."""
    if not smbd.is_running(node):
        return
    with store.connect(node) as connection:
        sessions = connections.local_sessions(connection)
    if sessions:
        snapshot, listed = Snapshot.read(node), typed_json.decoder(list[Loser])(losers)
        for name in {each.share for each in listed}:
            own = [each for each in listed if each.share == name]
            # Only the members of a group are judged by the directory. [homes] has none.
            top = Location(snapshot.share(name).top, ())
            if any(each.name.startswith("@") for each in own):
                top = snapshot.read_top(name)
            has_lost = partial(_has_lost, snapshot, top, own)
            connections.disconnect(sessions, name, has_lost)


def _has_lost(snapshot: Snapshot, top: Location, losers: list[Loser], session: SmbSession) -> bool:
    """A member of a group has lost its right unless another group still gives that at the share's top."""
    person = connections.person_of(session, snapshot.accounts)
    if person is None:
        return False
    for loser in losers:
        if loser.name == person.name:
            return True
        group = snapshot.accounts.group(loser.name[1:]) if loser.name.startswith("@") else None
        if group is not None and person.is_in(group):
            now = snapshot.share(loser.share).connect(person, None, snapshot.accounts)
            if now.decide(top, loser.right, snapshot.accounts.name_of).verdict is not Verdict.YES:
                return True
    return False


def _find_by_sid(name: str, sid: str) -> Account:
    """This works for an account that was renamed or deleted, and mostly without a controller."""
    number = directory.ids_of([sid]).get(sid)
    if number is None:
        raise ServiceError(f"cannot use '{name}': its SID has no id")
    return Account(is_group(name), number, sid)


def _find_account(name: str, *, takes_id: bool) -> Account:
    try:
        return accounts.find(name)
    except ServiceError:
        number = name.removeprefix("@")
        if not (takes_id and number.isdecimal() and int(number) <= _ID_MAX):
            raise
        return accounts.by_id(int(number), is_group=number != name)


def _aliases(account: Account, name: str) -> list[Account]:
    """The other forms in which an ACL may name this account."""
    aliases = []
    # A user and a group with one number are the same account only if they have one SID.
    twin = accounts.by_id(account.id, is_group=not account.is_group)
    if twin.sid == account.sid:
        aliases.append(twin)
    if not account.is_group:
        sid = accounts.local_sid(name)
        if sid:
            aliases.append(replace(account, sid=sid))
    return aliases
