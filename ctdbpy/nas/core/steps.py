# SPDX-License-Identifier: GPL-3.0-or-later
"""What a change needs done in the file system. `convergence.prepare` does it, after the commit.

Steps are stored with their entry, and not done by the command. So a refused plan has changed nothing, and
another node can finish them if the planning one dies.
"""

from __future__ import annotations

from enum import StrEnum
from typing import NotRequired, TypedDict


class Operation(StrEnum):
    """What a step does. Each is idempotent, and the first four create their directory if needed."""

    #: For an entry whose new directory gets its permissions from another entry, which may fail or go.
    CREATE = "create"
    #: Give an empty directory an owner and a group.
    SET_OWNER = "set owner"
    #: The same, with the ACLs for the readers and writers of the entry's share.
    GRANT = "grant"
    PREPARE_HOMES = "prepare homes"
    ADMIT_ADMINS = "admit admins"
    #: See `ganesha_acls.complete`.
    COMPLETE_ACL = "complete acl"
    CREATE_LUN = "create lun"
    GROW_LUN = "grow lun"
    #: Put the permissions of `before` back.
    RESTORE = "restore"


class Permissions(TypedDict):
    """Those of a directory. acls: the extended attributes that have them, in hexadecimal digits."""

    uid: int
    gid: int
    mode: int
    acls: dict[str, str]


class Step(TypedDict):
    """One operation at one path. It is stored with its entry until it is done.

    Attributes:
        operation: An `Operation`.
        node: The one that has planned the step.
        mount: Where the path's file system was mounted then.
        ids: uid and gid, or -1.
        before: The permissions of a directory that existed.
        location: The fields of its `DirectLocation`, if the path is not one of the host.
    """

    operation: str
    path: str
    node: int
    mount: str
    ids: NotRequired[list[int]]
    before: NotRequired[Permissions]
    location: NotRequired[dict[str, str]]


def undo_of(steps: list[Step]) -> list[Step]:
    """The steps that take these back. New directories and files stay, because a client may have used them."""
    changed = {each["path"]: each for each in steps if "before" in each}
    return [{**each, "operation": Operation.RESTORE} for each in changed.values()]
