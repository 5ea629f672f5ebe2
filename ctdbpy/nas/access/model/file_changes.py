# SPDX-License-Identifier: GPL-3.0-or-later
"""What a grant or a revoke makes of the permissions of one file.

Only the subject's rights change, also on files that are made later. Where POSIX ACLs cannot keep the rights
of the others exactly, these get less, never more. The owner's bits stay. Each change is idempotent.
"""

from __future__ import annotations

import stat
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import reduce
from operator import and_, or_
from typing import NamedTuple

from ctdbpy.nas.access.model import closed_files, default_acls, file_settings
from ctdbpy.nas.access.model.permissions import Credentials, Permissions, VerdictNote
from ctdbpy.nas.access.model.posix_acl import ALL, PosixAcl
from ctdbpy.nas.access.model.windows_acl import (
    ALLOW,
    EVERYONE,
    PASSED_ON,
    READ_DATA,
    WindowsAcl,
    unix_sid,
)
from ctdbpy.servers.storage.acls import EXECUTE, READ, WRITE, Access, Account, Trustee


@dataclass(frozen=True, slots=True)
class TreeChange:
    """A grant or a revoke.

    Attributes:
        access: None revokes it.
        aliases: The account as Samba also stores it: a local user has a second SID, and with winbind an id is
            both a user and a group.
        smb: The share's parameters.
        includes_closed: A grant also opens what is closed. A Deny still holds.
        is_lowering: It makes a reader of a writer, and so gives no right on any file.
        is_exported: NFS serves some of these files, so the share's lists alone do not stop a reader's writes.
        user: The groups and SIDs of an account that is a user.
        admins, is_primary_group: See `closed_files.Rule`.
        has_verdict_notes: All files have their `verdict_note`, so some may be changed already.
    """

    account: Account
    access: Access | None
    aliases: Sequence[Account] = ()
    smb: Mapping[str, str] = field(default_factory=dict)
    includes_closed: bool = False
    is_lowering: bool = False
    is_exported: bool = False
    user: Credentials | None = None
    admins: frozenset[Trustee] = frozenset()
    is_primary_group: Callable[[int, int], bool] = lambda _uid, _gid: False
    has_verdict_notes: bool = False

    @property
    def trustees(self) -> set[Trustee]:
        return {each.trustee for each in (self.account, *self.aliases)}

    @property
    def sids(self) -> set[str]:
        return {each.sid for each in (self.account, *self.aliases)} | set(map(unix_sid, self.trustees))

    @property
    def gives(self) -> bool:
        return self.access is not None and not self.is_lowering

    @property
    def rule(self) -> closed_files.Rule:
        ignored = closed_files.ROOT | self.admins
        return closed_files.Rule(file_settings.parse(self.smb), ignored, self.is_primary_group)

    @property
    def reaches_closed_files(self) -> bool:
        """Whether `apply` may change a file that stays closed."""
        return self.access in (None, Access.READ) or self.account.is_group


class FileChange(NamedTuple):
    """why_closed: why the grant does not open this file, nor any below it; or ""."""

    after: Permissions
    why_closed: str = ""


class Context(NamedTuple):
    """What a walk knows about the folders above a file.

    Attributes:
        parent: Its folder as the walk has found it; None for the top.
        why_closed: The walk's reason not to open it.
        is_reachable: After the change, a user can still pass these folders.
        may_be_done: An earlier pass may have changed its folder, which then no longer shows who could enter.
    """

    parent: Permissions | None = None
    why_closed: str = ""
    is_reachable: bool = True
    may_be_done: bool = False


def apply(change: TreeChange, file: Permissions, context: Context) -> FileChange:
    """Change one file. Raises ValueError if its Windows ACL cannot be changed.

    In what is closed, a writer who becomes a reader still becomes one, and the file's group gets back what a
    revoke has taken.
    """

    def edit(*, has_valid_acl: bool) -> FileChange:
        return _Editor(change, file, context, has_valid_acl=has_valid_acl).run()

    if not file.windows:
        return edit(has_valid_acl=False)

    stored = WindowsAcl(file.windows)
    result = edit(has_valid_acl=True)
    needs_hash = stored.has_hash and not file_settings.parse(change.smb).ignores_system_acls
    # An interrupted change has left the hash of its result.
    if not needs_hash or file_settings.has_valid_hash(stored, file) or stored.digest == result.after.digest:
        if stored.passed_on and result.after.default and not file.default:
            _require_inheritance(change.smb)
        return result

    result = edit(has_valid_acl=False)
    if result.after.digest != file.digest and (stored.denies() or not stored.digest):
        # Usually a chmod has ended such an ACL. But smbd may still accept it by its other hash.
        raise ValueError("it may get lost; change the permissions in Explorer")
    return result


def _require_inheritance(smb: Mapping[str, str]) -> None:
    """Raise ValueError if a first default ACL could keep smbd from passing a folder's Windows ACL on.

    Once it has given a new file away, smbd sets the ACL only if POSIX lets the creator write to that file.
    """
    settings = file_settings.parse(smb)
    gives_away = settings.inherits_owner and not settings.inherits_windows_owner
    if gives_away and settings.has_acl_xattr and not settings.ignores_system_acls:
        raise ValueError(
            "with 'inherit owner = unix only', new files would not get it; change the permissions in Explorer"
        )


def verdict_note(
    change: TreeChange, before: tuple[Permissions, Permissions], after: tuple[Permissions, Permissions]
) -> VerdictNote | None:
    """What to note on a file before any file changes. before, after: the file and its folder."""
    return change.rule.note_before_change(
        before, after, change.account.trustee, change.trustees, includes_closed=change.includes_closed
    )


class _Editor:
    """The ACLs of a file during its change. has_valid_acl: it has a Windows ACL that smbd accepts."""

    def __init__(
        self, change: TreeChange, file: Permissions, context: Context, *, has_valid_acl: bool
    ) -> None:
        self._change = change
        self._file = file
        self._context = context
        self._parent = context.parent
        self._settings = file_settings.parse(change.smb)
        self._access = PosixAcl.of(file.access)
        self._default = PosixAcl.of(file.default) if file.default else None
        self._windows = WindowsAcl(file.windows) if file.windows else None
        self._valid_windows = self._windows if has_valid_acl else None
        self._notes = file.notes
        self._is_owning_group = file.group in change.trustees

    def run(self) -> FileChange:
        level = self._change.access
        if level is None:
            self._revoke()
            return FileChange(self._result())

        own_reason = self._why_closed()
        why_closed = self._context.why_closed or own_reason
        held = self._held_bits()
        if self._change.is_lowering:
            self._limit(is_closed=bool(why_closed))
        elif not why_closed:
            self._grant(level)
        elif (
            self._is_owning_group
            and self._file.revoked_group_bits
            and own_reason in ("", closed_files.CLOSED)
        ):
            had = self._file.revoked_group_bits
            self._grant(level if had & WRITE else Access.READ, at_most=had)
        if level is Access.READ:
            if why_closed and self._is_owning_group and held & WRITE:
                self._note_group(held)
            self._take_write(held)
        return FileChange(self._result(), why_closed)

    def _result(self) -> Permissions:
        default = self._default.entries if self._default else ()
        after = replace(self._file.with_access(self._access.entries), default=default, notes=self._notes)
        if self._windows is None:
            return after
        if self._valid_windows and self._windows.digest and after.digest != self._file.digest:
            self._windows.digest = after.digest
        return replace(after, windows=self._windows.pack())

    # --- what stays closed --------------------------------------------------------------------------

    def _why_closed(self) -> str:
        if self._has_deny():
            return "it has a Deny for this name"
        return "" if self._change.includes_closed else self._verdict()

    def _verdict(self) -> str:
        if self._parent is None:
            return ""
        rule, is_resumed = self._change.rule, self._change.has_verdict_notes and self._context.may_be_done
        # It may have inherited the grant from its folder a moment ago.
        has_entry = self._change.has_verdict_notes and self._held_bits() & READ and not self._is_owning_group
        if is_resumed or has_entry:
            rule = rule.ignoring(self._change.trustees)
        return rule.why_closed(self._file, self._parent, trusts_hash=is_resumed and bool(self._valid_windows))

    def _has_deny(self) -> bool:
        sids = self._change.sids
        if self._change.user and self._parent:
            # A POSIX entry for the user would override the Deny of a group for NFS.
            denied_above = WindowsAcl(self._parent.windows).denies if self._parent.windows else None
            sids |= {each for each in self._change.user.sids if not (denied_above and denied_above(each))}
        if self._windows and any(map(self._windows.denies, sids)):
            return True
        if self._valid_windows:
            return False
        # smbd repeats the bits of the file's group in a named entry, even if there are none.
        return any(self._access.named.get(each) == 0 for each in self._change.trustees - {self._file.group})

    def _held_bits(self) -> int:
        """The effective bits of the subject's own entries."""
        bits = self._access.group if self._is_owning_group else 0
        for each in self._change.trustees:
            bits |= self._access.named.get(each, 0)
        return bits & self._access.limit

    def _bits_in(self, acl: PosixAcl) -> int:
        """What an ACL gives the user, other than as the owner; or what it gives each member of the group."""
        entries = [(self._file.group, acl.group), *acl.named.items()]
        user = self._change.user
        matching = [bits for each, bits in entries if each in self._change.trustees]
        if user and not matching:
            matching = [bits for each, bits in entries if each.is_group and each.id in user.gids]
        if matching:
            return reduce(or_, matching) & acl.limit
        if user:
            return acl.others
        return reduce(and_, [bits & acl.limit | WRITE for each, bits in entries if each.is_group], acl.others)

    def _needed_bits(self, level: Access) -> int:
        bits = READ if level is Access.READ else READ | WRITE
        return bits | EXECUTE if self._file.is_directory else bits

    # --- giving -------------------------------------------------------------------------------------

    def _grant(self, level: Access, *, at_most: int = ALL) -> None:
        file, access, account = self._file, self._access, self._change.account
        if self._windows:
            # A first inheritable entry would be the only one of each new file. The default ACL serves then.
            passed_on = self._windows.passed_on if file.is_directory else 0
            self._windows.grant(account.sid, level, passed_on=passed_on, is_top=self._parent is None)
        if self._change.includes_closed and file.is_directory and self._verdict():
            self._notes = self._notes._replace(included=self._notes.included | {account.trustee})
        bits = self._needed_bits(level)
        if self._windows or (access.owner | access.used_bits & access.limit | access.others) & EXECUTE:
            bits |= EXECUTE & at_most

        uncovered = bits & ~access.limit
        if access.mask == 0:
            # Linux has skipped all entries. Only the Denies stay, which NFS-Ganesha has applied all along.
            access.named = {
                each: own for each, own in access.named.items() if not own or access.others & ~own
            }
        access.put(account.trustee, bits)
        if self._is_owning_group:
            access.group |= bits & access.others  # NFS-Ganesha stops at a group that has less than others.
            if not file.revoked_group_bits & WRITE & ~bits:
                self._notes = self._notes._replace(revoked_gid=0, revoked_bits=0)
        if file.is_directory:
            self._pass_on(bits, uncovered)

    def _pass_on(self, bits: int, uncovered: int) -> None:
        """Give the subject its entry in the default ACL. uncovered: what the folder's mask has gained."""
        if self._default is None:
            self._default = self._first_default()
            self._notes = self._notes._replace(
                lacked_default=True, carried_over=frozenset(self._default.named)
            )
        elif self._default.mask is None:
            self._notes = self._notes._replace(lacked_default=False, lacked_mask=True)
        if self._mask_is_inherited:
            self._default.take_from_group_class(uncovered)
        self._default.put(self._change.account.trustee, bits)
        self._notes = self._notes._replace(carried_over=self._notes.carried_over - self._change.trustees)

    def _first_default(self) -> PosixAcl:
        smb: Mapping[str, str] | None = self._change.smb
        if self._passes_windows_on:
            smb = None
        elif self._valid_windows and self._settings.has_acl_xattr and not self._settings.ignores_system_acls:
            # Its Windows ACL passes nothing on, so smbd creates files as it does without the module.
            smb = {**self._change.smb, "vfs objects": "", "inherit acls": "no"}
        folder = self._file if self._settings.ignores_system_acls else replace(self._file, windows=b"")
        return default_acls.first_default(folder, folder.with_access(self._access.entries), smb)

    @property
    def _passes_windows_on(self) -> bool:
        """Whether smbd derives a new file's POSIX ACL from the Windows ACL, and not from the default ACL."""
        if not self._settings.has_acl_xattr or self._settings.ignores_system_acls:
            return False
        return self._valid_windows is not None and self._valid_windows.passed_on == PASSED_ON

    @property
    def _mask_is_inherited(self) -> bool:
        """Whether a folder's mask limits that of the files that smbd creates below its default ACL."""
        settings = self._settings
        if self._passes_windows_on or not settings.inherits_permissions:
            return False
        hides_default = settings.ignores_system_acls or (
            settings.has_acl_xattr and self._valid_windows is not None
        )
        return hides_default or not settings.inherits_acls

    # --- taking -------------------------------------------------------------------------------------

    def _limit(self, *, is_closed: bool) -> None:
        """Give the subject an entry with the rights that it has, other than to write.

        Such an entry outranks those of a user's groups, and of all others. It also outlasts the user's
        membership, so what is closed gets one only if nothing else stops the writes.
        """
        account, file = self._change.account, self._file
        bits, needed = self._bits_in(self._access), self._needed_bits(Access.READ)
        if bits & needed != needed or self._access.mask == 0:
            return
        writes_by_nfs = self._change.is_exported and bits & WRITE
        if is_closed and (not writes_by_nfs or account.is_group or file.owner == account.trustee):
            return
        self._access.put(account.trustee, bits & ~WRITE)
        if self._windows and not is_closed:
            self._limit_in_windows(self._windows)
        if file.is_directory and not is_closed:
            default = self._default or self._first_default()
            if (passed_on := self._bits_in(default) & ~WRITE) & READ:
                self._pass_on(passed_on, 0)

    def _limit_in_windows(self, windows: WindowsAcl) -> None:
        """smbd derives the POSIX ACL of a new file from these entries."""
        user = self._change.user
        sids = self._change.sids | (user.sids if user else {EVERYONE})
        entry = windows.deciding_entry(sids, READ_DATA)
        if entry is not None and entry.kind == ALLOW:
            inheritable = [each.flags for each in windows.aces if each.sid in sids and each.mask & READ_DATA]
            passed_on = reduce(or_, inheritable, 0) & PASSED_ON if self._file.is_directory else 0
            windows.grant(
                self._change.account.sid, Access.READ, passed_on=passed_on, is_top=self._parent is None
            )

    def _take_write(self, held: int) -> None:
        if self._windows:
            for sid in self._change.sids:
                self._windows.limit_to_reading(sid, is_owner=self._file.owner in self._change.trustees)
        for acl in filter(None, (self._access, self._default)):
            for each in self._change.trustees & acl.named.keys():
                acl.named[each] &= ~WRITE
        if self._is_owning_group:
            self._access.group &= ~WRITE
        if self._default and self._owns_new_files:
            self._default.group &= ~WRITE
        self._narrow_mask(held & WRITE)

    def _revoke(self) -> None:
        access, default = self._access, self._default
        held = self._held_bits()
        if self._windows:
            for sid in self._change.sids:
                self._windows.revoke(sid)
        self._notes = self._notes._replace(included=self._notes.included - self._change.trustees)
        if self._is_owning_group:
            self._note_group(held)
            access.group &= access.others
        removed = {each: access.named.pop(each) for each in self._change.trustees & access.named.keys()}
        left = self._bits_in(access) if self._change.user and self._context.is_reachable else access.others
        for each, bits in removed.items():
            if not bits or (each != self._file.group and left & ~bits & (READ | WRITE)):
                access.named[each] = bits & left  # Without it, the subject would have more.

        if default:
            for each in self._change.trustees:
                if default.named.get(each):
                    bits = default.named.pop(each)
                    # Without READ, a new file could get an empty mask.
                    default.narrow_mask(bits & ~READ if default.named else bits)
            if self._owns_new_files:
                default.group &= default.others
        if access.entries != self._file.access or (default and default.entries != self._file.default):
            self._narrow_mask(ALL if self._is_owning_group else held)
            self._remove_leftovers()

    @property
    def _owns_new_files(self) -> bool:
        """Whether the default ACL's entry for the owning group stands for the subject alone."""
        keeps_group = self._passes_windows_on or not self._settings.inherits_acls
        return self._is_owning_group and bool(self._file.mode & stat.S_ISGID) and keeps_group

    def _note_group(self, held: int) -> None:
        """Without its group's rights the file looks private, and no later grant would open it."""
        access, needed = self._access, self._needed_bits(Access.READ)
        if held & needed != needed or not held & ~access.others:
            return
        bits = held | self._file.revoked_group_bits
        self._notes = self._notes._replace(revoked_gid=self._file.gid, revoked_bits=bits)
        if self._file.is_directory and access.group & needed == needed:
            self._notes = self._notes._replace(was_for_group=True)

    def _narrow_mask(self, bits: int) -> None:
        """The mode shows the mask as the group's bits, and some programs go by the mode."""
        if self._default and self._mask_is_inherited:
            bits &= ~self._default.used_bits
        self._access.narrow_mask(bits)

    def _remove_leftovers(self) -> None:
        """With the last grant, remove what the first one has had to add."""
        default = self._default
        if default and self._notes.lacked_default:
            if default.named.keys() <= self._notes.carried_over:
                self._default = None
                self._notes = self._notes._replace(lacked_default=False, carried_over=frozenset())
        elif default and self._notes.lacked_mask and not default.named:
            default.drop_needless_mask()
            self._notes = self._notes._replace(lacked_mask=False)
        # NFS-Ganesha 6 on CephFS needs a mask beside a default ACL, so one that was there stays.
        if self._default is None or self._default.mask is None:
            self._access.drop_needless_mask()
