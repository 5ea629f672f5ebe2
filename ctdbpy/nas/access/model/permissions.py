# SPDX-License-Identifier: GPL-3.0-or-later
"""The two sides of a check on a file: what the file stores, and whom a server acts as."""

from __future__ import annotations

import hashlib
import stat
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from enum import StrEnum
from typing import NamedTuple

from ctdbpy.servers.storage import acls
from ctdbpy.servers.storage.acls import Account, PosixEntry, Trustee

#: Gives the name of a user, of a @group or of a SID, for the cause of a decision.
Namer = Callable[[Trustee | str], str]


class GrantNotes(NamedTuple):
    """What grants and revokes remember on a file, because its ACLs no longer show it. No server reads this.

    Attributes:
        lacked_default: A grant has added the folder's default ACL.
        lacked_mask: A grant has added the mask of the folder's default ACL.
        was_for_group: The folder was open to its group, until a revoke.
        revoked_bits, revoked_gid: What the file's group had before a revoke, and which group that was.
        carried_over: The entries of an added default ACL that only keep what new files got without it.
        included: The accounts for which a grant was told to open this closed folder.
    """

    lacked_default: bool = False
    lacked_mask: bool = False
    was_for_group: bool = False
    revoked_bits: int = 0
    revoked_gid: int = 0
    carried_over: frozenset[Trustee] = frozenset()
    included: frozenset[Trustee] = frozenset()


class VerdictNote(NamedTuple):
    """Whether a file was closed before a grant or a revoke that makes it look otherwise. See `closed_files`.

    Attributes:
        closed_to: The account without which it looks open, if there is one.
        before, after: Its fingerprints around that change. Any other change of its permissions ends the note.
    """

    is_closed: bool
    closed_to: Trustee | None
    before: bytes
    after: bytes


class NfsChecks(StrEnum):
    """How an NFS server checks permissions."""

    #: The kernel's server leaves it to the file system.
    KERNEL = "kernel"
    #: NFS-Ganesha converts the POSIX ACL to an NFSv4 ACL.
    CONVERTED_ACL = "converted-acl"
    #: A build of NFS-Ganesha that ignores ACLs.
    MODE = "mode"


@dataclass(frozen=True, slots=True)
class Permissions:
    """All that a file or a folder stores about access. Equal values get equal decisions.

    Attributes:
        mode: With the file's type.
        access: Its POSIX ACL. For a file without one, the three entries of its mode.
        default: A folder's default ACL; empty if it has none.
        windows: The value of `acls.WINDOWS_XATTR`; empty if it has none.
        is_read_only: A plain file has the DOS attribute of that name.
        is_immutable: `chattr` has made it immutable, or a plain file append-only.
    """

    uid: int
    gid: int
    mode: int
    access: tuple[PosixEntry, ...]
    default: tuple[PosixEntry, ...] = ()
    windows: bytes = b""
    is_read_only: bool = False
    is_immutable: bool = False
    has_nfs4_acl: bool = False
    notes: GrantNotes = field(default=GrantNotes())
    verdict: VerdictNote | None = None

    @property
    def is_directory(self) -> bool:
        return stat.S_ISDIR(self.mode)

    @property
    def owner(self) -> Trustee:
        return Trustee(is_group=False, id=self.uid)

    @property
    def group(self) -> Trustee:
        return Trustee(is_group=True, id=self.gid)

    @property
    def size_bytes(self) -> int:
        """About the room that its ACLs take."""
        return 8 * (len(self.access) + len(self.default)) + len(self.windows)

    @property
    def digest(self) -> bytes:
        """The hash that a Windows ACL needs to be valid on this file."""
        return acls.hash_posix(self.access, self.default, self.uid, self.gid, self.mode)

    @property
    def fingerprint(self) -> bytes:
        """A short hash of its owner, its group, its mode and its access ACL."""
        text = f"{self.uid} {self.gid} {self.mode & 0o777}".encode() + acls.pack_posix(self.access)
        return hashlib.sha256(text).digest()[:8]

    @property
    def valid_verdict(self) -> VerdictNote | None:
        note = self.verdict
        return note if note and self.fingerprint in (note.before, note.after) else None

    @property
    def revoked_group_bits(self) -> int:
        """What its group had before a revoke; 0 if no revoke has taken anything."""
        return self.notes.revoked_bits if self.notes.revoked_gid == self.gid else 0

    def with_access(self, entries: tuple[PosixEntry, ...]) -> Permissions:
        """With another access ACL, which also sets the mode."""
        return replace(self, access=entries, mode=acls.mode_with(self.mode, entries))

    def as_changed_by(self, who: Credentials) -> Permissions:
        """The kernel clears the setgid bit when a user outside the file's group sets its permissions."""
        if who.uid == 0 or self.gid in who.gids:
            return self
        return replace(self, mode=self.mode & ~stat.S_ISGID)


@dataclass(frozen=True, slots=True)
class Credentials:
    """The identity with which a server works on files, after all forcing and squashing.

    Attributes:
        gid: The primary group.
        gids: All groups, with the primary one.
        sids: The token of an SMB session, with the well-known SIDs. NFS ignores it.
        group_sid: The token's primary group, if that is not the SID of `gid`.
        accounts: The ids of all SIDs that matter, other than S-1-22-*. smbd maps a new file's ACL with them.
        nfs_checks: The kind of the NFS server. SMB ignores it.
        may_lack_everyone: smbd may have overwritten that SID of the token.
        may_lack_own_sid: The uid is the guest account's. While smbd's cache maps that to the SID of Guest,
            which this token lacks, smbd overlooks the uid's POSIX entries.
        is_anonymous: The token's user is Anonymous, who has no uid.
    """

    uid: int
    gid: int
    gids: frozenset[int]
    sids: frozenset[str] = frozenset()
    group_sid: str = ""
    accounts: frozenset[Account] = field(default=frozenset(), repr=False)
    nfs_checks: NfsChecks = NfsChecks.KERNEL
    may_lack_everyone: bool = False
    may_lack_own_sid: bool = False
    is_anonymous: bool = False
