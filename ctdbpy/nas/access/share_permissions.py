# SPDX-License-Identifier: GPL-3.0-or-later
"""Changes the permissions of shares themselves, in the cluster's share_info.tdb. Functions raise CtdbpyError.

`write list` overrides `read list`, so Samba's lists cannot make a reader of one member of a group that
writes. A Deny in the share's permissions can. It also covers the reader's own files, and what smbd deletes as
root.

Source: sharesec(1), and Samba's source3/smbd/uid.c.
"""

from __future__ import annotations

import pwd
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Final, NamedTuple

from ctdbpy.client.connection import Connection
from ctdbpy.errors import ServiceError
from ctdbpy.nas.access.model import share_acl
from ctdbpy.nas.access.node_accounts import find_uid
from ctdbpy.nas.access.samba_databases import read_share_permissions
from ctdbpy.runtime import commands
from ctdbpy.servers.domain import directory
from ctdbpy.servers.facts.domain_accounts import DOMAIN_SID

_TIMEOUT_S: Final = 20


class DenyChange(NamedTuple):
    """By uid, the Denies that a share has to get and to lose."""

    share: str
    added: set[int]
    removed: set[int]


def plan_denies(connection: Connection, readers: Mapping[str, Sequence[str]]) -> list[DenyChange]:
    """What has to change so that these shares, by lower-case name, deny changes to just these readers."""
    descriptors = read_share_permissions(connection)
    by_sid = {}
    with suppress(ServiceError):  # winbindd may not run.
        by_sid = directory.ids_of({e for names in readers.values() for e in names if DOMAIN_SID.fullmatch(e)})
    changes = []
    for share, names in readers.items():
        present = share_acl.strict_readers(descriptors.get(share, b""))
        uids = {by_sid.get(each) if DOMAIN_SID.fullmatch(each) else find_uid(each) for each in names}
        wanted = {uid for uid in uids if uid is not None}
        removed = present - wanted
        if None in uids:
            # The domain may be away. An id that has no name now may be that reader's.
            removed = set(filter(_has_name, removed))
        if removed or wanted - present:
            changes.append(DenyChange(share, wanted - present, removed))
    return changes


def store_denies(changes: Sequence[DenyChange]) -> None:
    for change in changes:
        for option, uids in (("--add", change.added), ("--remove", change.removed)):
            if uids:
                entries = ",".join(
                    f"S-1-22-1-{uid}:DENIED/0/{share_acl.ALL_CHANGES:#x}" for uid in sorted(uids)
                )
                _sharesec(change.share, f"{option}={entries}")


def copy(connection: Connection, source: str, target: str) -> None:
    """Give a share that may not exist yet the permissions of another one."""
    descriptors = read_share_permissions(connection)
    if source.lower() in descriptors:
        _sharesec(target, f"--setsddl={_sharesec(source, '--viewsddl').strip()}")
    elif target.lower() in descriptors:
        _sharesec(target, "--delete")


def _has_name(uid: int) -> bool:
    with suppress(KeyError):
        return bool(pwd.getpwuid(uid))
    return False


def _sharesec(share: str, option: str) -> str:
    return commands.run(["sharesec", "--force", option, "--", share], timeout_s=_TIMEOUT_S).output
