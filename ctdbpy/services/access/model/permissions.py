# SPDX-License-Identifier: GPL-3.0-or-later
"""The two sides of a check on a file: what the file stores, and whom a server acts as."""

from __future__ import annotations

import stat
from collections.abc import Callable
from dataclasses import dataclass

from ctdbpy.services.storage.acls import PosixEntry, Trustee

#: Gives the name of a user, of a @group or of a SID, for the cause of a decision.
Namer = Callable[[Trustee | str], str]


@dataclass(frozen=True, slots=True)
class Permissions:
    """All that a file or a folder stores about access. Equal values get equal decisions.

    Attributes:
        mode: With the file's type.
        access: Its POSIX ACL. For a file without one, the three entries of its mode.
        default: A folder's default ACL; empty if it has none.
        windows: The value of `acls.WINDOWS_XATTR`; empty if it has none.
    """

    uid: int
    gid: int
    mode: int
    access: tuple[PosixEntry, ...]
    default: tuple[PosixEntry, ...] = ()
    windows: bytes = b""

    @property
    def is_directory(self) -> bool:
        return stat.S_ISDIR(self.mode)


@dataclass(frozen=True, slots=True)
class Credentials:
    """The identity with which a server works on files, after all forcing and squashing.

    Attributes:
        gid: The primary group.
        gids: All groups, with the primary one.
        sids: The token of an SMB session, with the well-known SIDs. NFS ignores it.
    """

    uid: int
    gid: int
    gids: frozenset[int]
    sids: frozenset[str] = frozenset()
