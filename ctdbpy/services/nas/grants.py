# SPDX-License-Identifier: GPL-3.0-or-later
"""The node actions with which `share grant` and `revoke` change the permissions of a share's files.

A large tree takes longer than one node action may. So each call works for some seconds, and returns where it
has stopped. Each change of a file is idempotent, so a command that was interrupted can simply be repeated.
"""

from __future__ import annotations

import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from pathlib import PurePosixPath
from typing import Final, TypedDict

from ctdbpy.errors import NotFound, ServiceError
from ctdbpy.services.access.tree_permissions import NAMED_MAX, Result, TreeChange, walk
from ctdbpy.services.audit import trail
from ctdbpy.services.audit.model import CHANGED, Change, Difference
from ctdbpy.services.nas import store
from ctdbpy.services.nas.document import Document
from ctdbpy.services.nas.entries import SAMBA, Share
from ctdbpy.services.nas.kinds.share import lists
from ctdbpy.services.runtime.actions import action
from ctdbpy.services.runtime.event import ScriptEvent
from ctdbpy.services.smb import accounts, setup
from ctdbpy.services.storage import direct_directory, shared_directory
from ctdbpy.services.storage.acls import Access, Account
from ctdbpy.services.storage.cephfs_sessions import Sessions
from ctdbpy.services.storage.shared_directory import MountedDirectory, OpenDirectory

#: After this time `pass_down` returns, and the command calls it again.
_BATCH_S: Final = 5.0


class Batch(TypedDict):
    """The result of one `pass_down`.

    counts, examples: by `tree_permissions.Result`. after: where to go on; None at the end.
    kept: by reason, the first paths that were left alone.
    """

    counts: dict[str, int]
    examples: dict[str, str]
    kept: dict[str, list[str]]
    after: list[str] | None


@action("grants.check", script=SAMBA)
def check(_event: ScriptEvent, *, name: str) -> str:
    """Why files cannot have permissions for this user or @group, or ""."""
    try:
        accounts.find(name)
    except ServiceError as error:
        return str(error)
    return ""


@action("grants.guest", script=SAMBA)
def guest(_event: ScriptEvent) -> tuple[str, bool]:
    """The account of guests, and whether a login with an unknown name gets it."""
    parameters = setup.read_configuration().sections["global"]
    return parameters["guest account"], parameters["map to guest"].lower() != "never"


@action("grants.pass_down", script=SAMBA)
def pass_down(
    event: ScriptEvent, *, share: str, name: str, access: int | None, after: list[str] | None
) -> Batch:
    """Change the next files. access: an `Access`, or None to revoke it."""
    document = store.read(event)
    account = accounts.find(name)
    own = document.get(Share, share)
    if own is None:
        raise NotFound(f"cannot find the share {share!r}")
    top = PurePosixPath(own.path)
    level = Access(access) if access else None
    spared = _spared(document, own, name, is_revoked=level is None)
    change = TreeChange(account, level, _aliases(account, name), spared, _parameters(event, own))
    batch = Batch(counts={}, examples={}, kept={}, after=None)
    with _opened(own) as directory:
        if after is None:
            _record(event, own, name, access)
        deadline_s = time.monotonic() + _BATCH_S
        for visit in walk(directory, change, writes=True, after=None if after is None else tuple(after)):
            place, result, reason = visit.place, visit.result, visit.reason
            batch["counts"][result] = batch["counts"].get(result, 0) + 1
            if reason:
                batch["examples"].setdefault(result, f"{str(top.joinpath(*place))!r}: {reason}")
            if result is Result.KEPT and len(named := batch["kept"].setdefault(reason, [])) < NAMED_MAX:
                named.append(repr(str(top.joinpath(*place))))
            if time.monotonic() > deadline_s:
                batch["after"] = list(place)
                break
    return batch


def _spared(document: Document, share: Share, name: str, *, is_revoked: bool) -> list[tuple[str, ...]]:
    """The places below a share's directory whose permissions belong to another share."""
    top = PurePosixPath(share.path)
    spared = []
    for other in document.values(Share):
        if other == share or bool(other.client) != bool(share.client):
            continue
        path = PurePosixPath(other.path)
        if top in path.parents:
            spared.append(path.relative_to(top).parts)
        elif is_revoked and top.is_relative_to(path) and lists.names(other, name):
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


def _parameters(event: ScriptEvent, share: Share) -> dict[str, str]:
    sections = setup.current_configuration(event).sections
    return {**sections["global"], **sections.get(share.name, {})}


@contextmanager
def _opened(share: Share) -> Iterator[OpenDirectory]:
    """Open a share's directory as smbd reaches it: through the mount, or through libcephfs."""
    if share.client and (location := share.location(setup.read_configuration().sections["global"])):
        with Sessions() as sessions, direct_directory.opened(sessions, location, creates=False) as found:
            yield found
    else:
        with shared_directory.opened(share.path, creates=False) as file:
            yield MountedDirectory(file)
