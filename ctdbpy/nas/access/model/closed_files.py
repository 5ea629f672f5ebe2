# SPDX-License-Identifier: GPL-3.0-or-later
"""Decides whether a file or a folder is closed, so that a grant has to leave it alone.

With a Windows ACL, it is closed if its inheritance is disabled. Otherwise it is closed if some user, with any
combination of groups, can enter its parent but cannot read or enter it. The right to write does not count,
because the usual umask takes that from most files.

Below a parent that few users enter, that test finds nothing. So what looks reserved is closed, too: a private
file, and a folder that names an account which its parent does not.

A grant or a revoke changes these very permissions. Where that would change the verdict, the file gets a
`VerdictNote` first.
"""

from __future__ import annotations

import stat
from collections.abc import Callable, Collection, Iterator
from dataclasses import dataclass, replace
from enum import Enum, auto
from itertools import product
from typing import Final

from ctdbpy.nas.access.model.file_settings import FileSettings, enforced_acl
from ctdbpy.nas.access.model.permissions import Permissions, VerdictNote
from ctdbpy.nas.access.model.posix_acl import PosixAcl
from ctdbpy.nas.access.model.windows_acl import WindowsAcl
from ctdbpy.servers.storage import acls
from ctdbpy.servers.storage.acls import EXECUTE, READ, Trustee

CLOSED: Final = "it is closed to some users of its folder"
PROTECTED: Final = "its inheritance is disabled"
ROOT: Final = frozenset({Trustee(is_group=False, id=0), Trustee(is_group=True, id=0)})
#: Stands for the users whom no entry names.
_ANY_USER: Final = -1


class _Finding(Enum):
    OPEN = auto()
    #: A user of the parent is refused. No note overrides that.
    REFUSES = auto()
    LOOKS_RESERVED = auto()


@dataclass(frozen=True, slots=True)
class Rule:
    """The rule for one share.

    Attributes:
        ignored: The accounts that do not count: root, and the administrators of the share.
        is_primary_group: Whether a user, by uid, gives new files this gid.
    """

    settings: FileSettings
    ignored: frozenset[Trustee] = ROOT
    is_primary_group: Callable[[int, int], bool] = lambda _uid, _gid: False

    def ignoring(self, trustees: Collection[Trustee]) -> Rule:
        return replace(self, ignored=self.ignored.union(trustees))

    def why_closed(self, file: Permissions, parent: Permissions, *, trusts_hash: bool = False) -> str:
        """CLOSED, PROTECTED, or "" if it is open. Raises ValueError for a damaged Windows ACL.

        trusts_hash: its Windows ACL counts although the hash does not fit, as after a change that was cut
        off.
        """
        if file.windows and WindowsAcl(file.windows).is_protected:
            return PROTECTED
        if self._follows_windows(file):
            return ""
        note = file.valid_verdict
        if note is not None and note.is_closed:
            return CLOSED
        if trusts_hash and self.settings.has_acl_xattr and WindowsAcl(file.windows).has_inherited_entries:
            return ""
        finding = self._examine(file, parent)
        is_open = finding is _Finding.OPEN or (finding is _Finding.LOOKS_RESERVED and note is not None)
        return "" if is_open else CLOSED

    def note_before_change(
        self,
        before: tuple[Permissions, Permissions],
        after: tuple[Permissions, Permissions],
        subject: Trustee,
        aliases: Collection[Trustee],
        *,
        includes_closed: bool,
    ) -> VerdictNote | None:
        """The note that keeps a file's verdict through a change of the subject's rights, if it needs one.

        With it, the rule that ignores the subject gives the present verdict at any point of the change, and
        this rule gives it afterwards. before, after: the file and its parent.
        """
        file = before[0]
        if self._follows_windows(file):
            return None
        meanwhile = self.ignoring(aliases)._examine(*before)
        later = {meanwhile, self._examine(*after)}
        known = file.valid_verdict
        closed_to = known.closed_to if known and known.is_closed else None
        if closed_to is None and meanwhile is _Finding.OPEN:
            closed_to = subject

        is_closed = self.why_closed(*before) == CLOSED
        if includes_closed and closed_to in aliases:
            is_closed = False  # The administrator lets in the only account that it has refused.
        if (_Finding.OPEN if is_closed else _Finding.LOOKS_RESERVED) not in later:
            return None
        return VerdictNote(
            is_closed, closed_to if is_closed else None, file.fingerprint, after[0].fingerprint
        )

    def _follows_windows(self, file: Permissions) -> bool:
        """Whether it has a Windows ACL that takes part in inheritance, or that stands in place of POSIX."""
        acl = self._valid_windows_acl(file)
        return acl is not None and (acl.has_inherited_entries or not acl.has_hash)

    def _valid_windows_acl(self, file: Permissions) -> WindowsAcl | None:
        try:
            return enforced_acl(file, self.settings) if file.windows else None
        except ValueError:
            return None

    def _examine(self, file: Permissions, parent: Permissions) -> _Finding:
        own = _Rights.of(file, self.ignored | _copies_in(file, {file.group}))
        above = _Rights.of(parent, self.ignored | _entries_of_owner(parent))
        if not PosixAcl.of(parent.access).limit:
            # Linux skips an ACL whose mask is empty.
            above = replace(above, users={}, groups={gid: 0 for gid in above.groups if gid == parent.gid})
        users = {_ANY_USER, file.uid, *own.users, *above.users} - {parent.uid}
        users -= {each.id for each in self.ignored if not each.is_group}

        for bit in (READ, EXECUTE) if file.is_directory else (READ,):
            for uid, gids in product(users, _combinations(own, above, bit)):
                if above.bits_of(uid, gids) & EXECUTE and not own.bits_of(uid, gids) & bit:
                    return _Finding.REFUSES

        if self._is_private(file) and not (self._is_private(parent) and file.uid == parent.uid):
            return _Finding.LOOKS_RESERVED
        known = _accounts_of(parent) | self.ignored
        if file.is_directory and self._teams_of(file, parent) - known - _copies_in(
            file, known | {file.group}
        ):
            return _Finding.LOOKS_RESERVED
        return _Finding.OPEN

    def _is_private(self, file: Permissions) -> bool:
        """Whether only its owner has rights. After a revoke of its group by release 0.5, it only looks so."""
        rights = _Rights.of(file, self.ignored - {Trustee(is_group=True, id=0)})
        has_more = rights.others or any(rights.users.values()) or any(rights.groups.values())
        was_revoked = file.revoked_group_bits and not PosixAcl.of(file.access).named
        return not (has_more or was_revoked)

    def _teams_of(self, folder: Permissions, parent: Permissions) -> set[Trustee]:
        """The accounts that a folder names, other than because of who has created it."""
        # smbd repeats the owner and the group as named entries.
        named = _named_in(folder) - _entries_of_owner(folder) - {folder.group}
        rights = acls.effective_rights(folder.access)
        has_own_rights = (
            (rights.group | rights.named.get(folder.group, 0)) & ~rights.others & (READ | EXECUTE)
        )
        is_creators = self.is_primary_group(folder.uid, folder.gid)
        is_setgid = folder.mode & stat.S_ISGID
        if is_creators and parent.mode & stat.S_ISGID and self._valid_windows_acl(folder):
            is_setgid = False  # smbd passes that bit on, but gives the folder the creator's group.
        if is_setgid or (has_own_rights and not is_creators):
            named.add(folder.group)
        return named


def grantees(folder: Permissions) -> set[Trustee]:
    """The accounts whose entries on a folder look like those of a grant."""
    if not folder.default:
        return set()
    own, passed_on = (acls.effective_rights(each).named for each in (folder.access, folder.default))
    needed = READ | EXECUTE
    return {each for each, bits in own.items() if bits & passed_on.get(each, 0) & needed == needed}


def unexpected_grantees(folder: Permissions, parent: Permissions, rule: Rule) -> set[Trustee]:
    """The grantees of its parent who can enter a closed folder, although no grant was told to include it."""
    found = (grantees(folder) & grantees(parent)) - {folder.owner, folder.group, *folder.notes.included}
    try:
        # No release has opened a folder whose inheritance is disabled.
        return found if found and rule.why_closed(folder, parent) == CLOSED else set()
    except ValueError:
        return set()


@dataclass(frozen=True, slots=True)
class _Rights:
    """The effective bits of each entry of an access ACL. Source: acl(5), "Access check algorithm"."""

    uid: int
    owner: int
    users: dict[int, int]
    groups: dict[int, int]
    others: int

    @classmethod
    def of(cls, file: Permissions, ignored: Collection[Trustee]) -> _Rights:
        effective = acls.effective_rights(file.access)
        entries = {**effective.named, file.group: effective.group | effective.named.get(file.group, 0)}
        rights = cls(file.uid, file.mode >> 6 & 7, {}, {}, effective.others)
        for trustee, bits in entries.items():
            if trustee not in ignored:
                (rights.groups if trustee.is_group else rights.users)[trustee.id] = bits
        return rights

    def bits_of(self, uid: int, gids: Collection[int]) -> int:
        if uid == self.uid:
            return self.owner
        if uid in self.users:
            return self.users[uid]
        matching = [self.groups[each] for each in gids if each in self.groups]
        if not matching:
            return self.others
        bits = 0
        for each in matching:
            bits |= each
        return bits


def _combinations(file: _Rights, parent: _Rights, bit: int) -> Iterator[tuple[int, ...]]:
    """The sets of groups that have to be tried. One group lets a user in, and one keeps the user out."""
    refused = [gid for gid, bits in file.groups.items() if not bits & bit]
    yield ()
    for gid in refused:
        yield (gid,)
    for gid, bits in parent.groups.items():
        if bits & EXECUTE:
            yield (gid,)
            yield (gid, *refused[:1])


def _entries_of_owner(file: Permissions) -> set[Trustee]:
    """With winbind, an id can be both a user and a group, and smbd then writes an entry for each."""
    if file.windows:
        return {file.owner, Trustee(is_group=True, id=file.uid)}
    return {file.owner}


def _copies_in(file: Permissions, accounts: set[Trustee]) -> set[Trustee]:
    """The second entries that smbd has written for these accounts, whose ids are both users and groups."""
    named = _named_in(file) if file.windows else set()
    return {Trustee(not each.is_group, each.id) for each in accounts & named} & named


def _named_in(folder: Permissions) -> set[Trustee]:
    named: set[Trustee] = set()
    for entries in filter(None, (folder.access, folder.default)):
        named.update(PosixAcl.of(entries).named)
    return named


def _accounts_of(parent: Permissions) -> set[Trustee]:
    accounts = _named_in(parent) | _entries_of_owner(parent)
    if parent.mode & stat.S_ISGID or acls.effective_rights(parent.access).group or parent.revoked_group_bits:
        accounts.add(parent.group)
    return accounts
