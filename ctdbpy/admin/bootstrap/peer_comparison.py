# SPDX-License-Identifier: GPL-3.0-or-later
"""Checks that a new host would serve the same files to the same people as this node."""

from __future__ import annotations

import secrets
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from itertools import islice
from typing import Final, TypedDict

from ctdbpy.errors import CtdbpyError
from ctdbpy.nas.document import Document
from ctdbpy.nas.entries import SAMBA
from ctdbpy.nas.kinds.account.model import User
from ctdbpy.runtime import event_scripts
from ctdbpy.servers.facts import compare
from ctdbpy.servers.facts.published import NO_ACCOUNT
from ctdbpy.servers.smb import accounts, file_ids, setup
from ctdbpy.servers.smb.smb_conf import SambaConfiguration
from ctdbpy.servers.storage import shared_directory

_LISTED_MAX: Final = 10


class Offer(TypedDict):
    """What this node serves.

    directories: one for each file system, which has the marker of `token`. file_ids: mount point, algorithm
    and value. users: see `accounts.describe_local`.
    """

    token: int
    directories: list[str]
    file_ids: list[tuple[str, str, str]]
    users: dict[str, str]
    has_samba: bool


@contextmanager
def offered(
    document: Document, configuration: SambaConfiguration, warnings: list[str], *, with_directories: bool
) -> Iterator[Offer]:
    """Describe this node. The markers exist during the block. Raises CtdbpyError."""
    by_hand = [each.directory for each in configuration.shares()]
    paths = [
        # A share by hand may be meant to be local, as that of printer drivers is.
        *(each for each in by_hand if not shared_directory.mount_of(each).is_disk),
        *document.needs().directories,
    ]
    offer = Offer(
        token=secrets.randbits(48),
        directories=[],
        file_ids=_list_file_ids(configuration) if with_directories else [],
        users=accounts.describe_local(
            [name for name in accounts.samba_users(configuration) if not document.get(User, name)]
        ),
        has_samba=event_scripts.is_enabled(SAMBA),
    )
    with ExitStack() as markers:
        marked: dict[str, str] = {}
        for path in paths if with_directories else ():
            if not marked.setdefault(top := shared_directory.mount_of(path).mount_point, ""):
                with suppress(CtdbpyError):
                    shared_directory.mark(path, offer["token"], markers)
                    marked[top] = path if _has_marker(path, offer) else ""
        offer["directories"] = list(filter(None, marked.values()))
        warnings += [
            f"'{top}' is not compared, because it is not writable" for top in marked if not marked[top]
        ]
        yield offer


def find_problems(offer: Offer) -> Iterator[str]:
    """Run this on the new host."""
    for path in offer["directories"]:
        if not _has_marker(path, offer):
            yield f"its {path!r} is not the directory that the cluster serves: mount the cluster file system"
            return
    yield from _compare_file_ids(offer)
    if offer["has_samba"] and (found := _own_samba_state()):
        yield f"its own Samba would lose its {found}; if that is intended, set 'clustering = yes' there"
    yield from islice(_compare_users(offer["users"]), _LISTED_MAX)


def _list_file_ids(configuration: SambaConfiguration) -> list[tuple[str, str, str]]:
    rows = []
    for mount_point, ids in file_ids.observe(configuration).items():
        rows += [(mount_point, algorithm, value) for algorithm, value in ids.items()]
    return rows


def _compare_file_ids(offer: Offer) -> Iterator[str]:
    """Name the mounts for which the cluster would refuse this host's claim."""
    for mount_point, algorithm, value in offer["file_ids"]:
        own = file_ids.compute(shared_directory.mount_of(mount_point), algorithm)
        if not compare.have_same_ids({algorithm: own}, {algorithm: value}):
            yield (
                f"its '{mount_point}' has the {algorithm} {own!r}, not {value!r}, so it would not see the "
                "other nodes' locks: mount it as they do"
            )


def _compare_users(needed: dict[str, str]) -> Iterator[str]:
    own = accounts.describe_local(needed)
    for name in compare.differing_users(own, needed):
        if needed[name] != NO_ACCOUNT:  # What the cluster's node lacks is not this host's fault.
            yield f"the SMB user {name!r} has {own[name]} there, and needs {needed[name]}"


def _own_samba_state() -> str:
    with suppress(CtdbpyError):  # Without a daemon, testparm fails for a Samba that is clustered already.
        return ", ".join(setup.own_state(setup.read_configuration()))
    return ""


def _has_marker(path: str, offer: Offer) -> bool:
    with suppress(CtdbpyError, OSError):
        return shared_directory.view(path, offer["token"], "", "", "", is_strict=False)["has_marker"]
    return False
