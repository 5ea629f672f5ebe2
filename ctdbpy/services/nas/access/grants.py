# SPDX-License-Identifier: GPL-3.0-or-later
"""The node actions with which `share grant` and `revoke` change the permissions of a share's files.

A large tree takes longer than one node action may. So each call works for some seconds, and returns where it
has stopped. Each change of a file is idempotent, so a command that was interrupted can simply be repeated.
"""

from __future__ import annotations

import time
from dataclasses import replace
from functools import partial
from typing import Any, Final, TypedDict

from ctdbpy.errors import NotFound, ServiceError
from ctdbpy.services.access import connections, tree_permissions
from ctdbpy.services.access.model.decisions import Verdict
from ctdbpy.services.access.model.sessions import Location, Parts, format_path, is_within, split_path
from ctdbpy.services.access.model.smb import SmbShare
from ctdbpy.services.access.tree_permissions import TreeChange
from ctdbpy.services.audit import trail
from ctdbpy.services.audit.model import CHANGED, Change, Difference
from ctdbpy.services.clients.smbstatus import SmbSession
from ctdbpy.services.nas import store
from ctdbpy.services.nas.access import directories
from ctdbpy.services.nas.access.messages import Grant, Loser
from ctdbpy.services.nas.access.snapshot import Snapshot
from ctdbpy.services.nas.document import Document
from ctdbpy.services.nas.entries import SAMBA, Share
from ctdbpy.services.nas.kinds.share import effective, lists
from ctdbpy.services.nas.kinds.share.model import canonical
from ctdbpy.services.runtime import typed_json
from ctdbpy.services.runtime.actions import action
from ctdbpy.services.runtime.event import ScriptEvent
from ctdbpy.services.smb import accounts, setup, smbd
from ctdbpy.services.storage.acls import Access, Account

#: A batch works for so long. A node action has 50 s.
_BATCH_MIN_S, _BATCH_MAX_S = 5.0, 40.0
_ID_MAX: Final = 2**32 - 2


class BatchTimer:
    """Says when a batch has to return. Ask after each file.

    Each batch first lists the folders in which the last one has stopped. It then works at least ten times as
    long as that took, so that the time for a huge folder grows only with its size.
    """

    def __init__(self) -> None:
        self._began_s = time.monotonic()
        self._length_s: float | None = None

    def is_over(self) -> bool:
        elapsed_s = time.monotonic() - self._began_s
        if self._length_s is None:
            self._length_s = min(max(_BATCH_MIN_S, 10 * elapsed_s), _BATCH_MAX_S)
        return elapsed_s > self._length_s


class Batch(TypedDict):
    """The result of one `pass_down`.

    counts, examples: by `tree_permissions.Result`. after: where to go on; None at the end.
    """

    counts: dict[str, int]
    examples: dict[str, str]
    after: list[str] | None


@action("grants.check", script=SAMBA)
def check(_event: ScriptEvent, *, name: str, takes_id: bool = False) -> str:
    """Why files cannot have permissions for this user or @group, or "". takes_id: a number will do."""
    try:
        _find_account(name, takes_id=takes_id)
    except ServiceError as error:
        if takes_id:
            return f"{error}; for one that was removed, give the id that 'ctdbctl share access' shows"
        return str(error)
    return ""


@action("grants.guest", script=SAMBA)
def guest(_event: ScriptEvent) -> tuple[str, bool]:
    """The account of guests, and whether a login with an unknown name gets it."""
    parameters = setup.read_configuration().sections["global"]
    return parameters["guest account"], parameters["map to guest"].lower() != "never"


@action("grants.pass_down", script=SAMBA)
def pass_down(
    event: ScriptEvent,
    *,
    share: str,
    name: str,
    access: int | None,
    after: list[str] | None,
    includes_closed: bool = False,
) -> Batch:
    """Change the next files; see `Grant`."""
    timer = BatchTimer()
    document, configuration = store.read(event), setup.current_configuration(event)
    entry = document.get(Share, share)
    served = effective.served_shares(configuration).get(canonical(share))
    if entry is None or served is None:
        raise NotFound(f"cannot find the share {share!r}")
    change = tree_change(document, served, Grant(share, name, access, includes_closed))
    batch = Batch(counts={}, examples={}, after=None)
    with directories.opened(served.top, configuration.location_of(served.name)) as directory:
        if after is None:
            _record(event, entry, name, access)
        start = None if after is None else tuple(after)
        for visit in tree_permissions.walk(directory, change, writes=True, after=start):
            batch["counts"][visit.result] = batch["counts"].get(visit.result, 0) + 1
            if visit.reason:
                path = format_path(served.top + visit.place)
                batch["examples"].setdefault(visit.result, f"{path!r}: {visit.reason}")
            if timer.is_over():
                batch["after"] = list(visit.place)
                break
    return batch


@action("grants.disconnect", script=SAMBA)
def disconnect(event: ScriptEvent, *, losers: Any) -> None:
    """Disconnect this node's clients who are among these `Loser`s, after the files have changed."""
    if not smbd.is_running(event):
        return
    with store.connect(event) as connection:
        sessions = connections.local_sessions(connection)
    if sessions:
        snapshot, listed = Snapshot.read(event), typed_json.decoder(list[Loser])(losers)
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


def tree_change(document: Document, share: SmbShare, grant: Grant) -> TreeChange:
    """What a grant does to each file of a share. Raises ServiceError."""
    account = _find_account(grant.name, takes_id=not grant.access)
    level = Access(grant.access) if grant.access else None
    spared = _spared(document, share, grant)
    return TreeChange(
        account, level, _aliases(account, grant.name), spared, share.parameters, grant.includes_closed
    )


def _find_account(name: str, *, takes_id: bool) -> Account:
    try:
        return accounts.find(name)
    except ServiceError:
        number = name.removeprefix("@")
        if not (takes_id and number.isdecimal() and int(number) <= _ID_MAX):
            raise
        return accounts.by_id(int(number), is_group=number != name)


def _spared(document: Document, served: SmbShare, grant: Grant) -> list[Parts]:
    """The places below a share's directory whose permissions belong to another share."""
    share = document.get(Share, served.name)
    assert share is not None, "only a managed share gets grants"
    top = split_path(share.path)
    spared = []
    for other in document.values(Share):
        if other == share or bool(other.client) != bool(share.client):
            continue
        path = split_path(other.path)
        if path != top and is_within(path, top):
            spared.append(path[len(top) :])
        elif (
            not grant.access and is_within(top, path) and lists.of(other, served.defaults).grants(grant.name)
        ):
            spared.append(())  # The other share still grants all these files.
    return spared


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


def _record(event: ScriptEvent, share: Share, name: str, access: int | None) -> None:
    """Add a grant to the audit trail. The share's lists do not tell all: they may even stay the same."""
    level = Access(access).name.lower() if access else "none"
    trail.record(event, Change(share.key, CHANGED, (Difference(f"permissions.{name}", None, level),)))
