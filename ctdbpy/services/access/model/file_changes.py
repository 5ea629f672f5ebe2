# SPDX-License-Identifier: GPL-3.0-or-later
"""What a grant or a revoke makes of the permissions of one file.

Only the subject's rights change, also on files that are made later. Where POSIX ACLs cannot keep the rights
of the others exactly, these get less, never more. The owner's bits stay. Each change is idempotent.
"""

from __future__ import annotations

import stat
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Final, NamedTuple

from ctdbpy.services.access.model import closed_files, default_acls, file_settings
from ctdbpy.services.access.model.permissions import Permissions
from ctdbpy.services.access.model.posix_acl import ALL, PosixAcl
from ctdbpy.services.access.model.windows_acl import PASSED_ON, WindowsAcl, unix_sid
from ctdbpy.services.storage.acls import EXECUTE, READ, WRITE, Access, Account, Trustee

#: The names from the top to a file.
Place = tuple[str, ...]
#: The reasons that `includes_closed` overrides.
CLOSED: Final = "it is closed to some users of its folder"
PROTECTED: Final = "its inheritance is disabled"


@dataclass(frozen=True, slots=True)
class TreeChange:
    """A grant or a revoke.

    Attributes:
        access: None revokes it.
        aliases: The account as Samba also stores it: a local user has a second SID, and with winbind an id is
            both a user and a group.
        spared: Directories to leave alone.
        smb: The share's parameters.
        includes_closed: A grant also opens what is narrower than its folder. A Deny still holds.
    """

    account: Account
    access: Access | None
    aliases: Sequence[Account] = ()
    spared: Collection[Place] = ()
    smb: Mapping[str, str] = field(default_factory=dict)
    includes_closed: bool = False

    @property
    def trustees(self) -> set[Trustee]:
        return {each.trustee for each in (self.account, *self.aliases)}

    @property
    def sids(self) -> set[str]:
        return {each.sid for each in (self.account, *self.aliases)} | set(map(unix_sid, self.trustees))

    @property
    def reaches_closed_files(self) -> bool:
        """Whether `apply` may change a file that stays closed."""
        return self.access in (None, Access.READ) or self.account.is_group


class FileChange(NamedTuple):
    """why_closed: why the grant does not open this file, nor any below it; or ""."""

    after: Permissions
    why_closed: str = ""


def apply(
    change: TreeChange, file: Permissions, parent: Permissions | None, why_closed: str = ""
) -> FileChange:
    """Change one file. parent: its folder after the change; None for the top.

    why_closed: the caller's reason not to open it. A writer who becomes a reader still becomes one there, and
    the file's group gets back what a revoke has taken.

    Raises ValueError if its Windows ACL cannot be changed.
    """
    if not file.windows:
        return _Editor(change, file, parent, has_valid_acl=False).run(why_closed)

    stored = WindowsAcl(file.windows)
    result = _Editor(change, file, parent, has_valid_acl=True).run(why_closed)
    needs_hash = stored.has_hash and not file_settings.parse(change.smb).ignores_system_acls
    # An interrupted change has left the hash of its result.
    if not needs_hash or file_settings.has_valid_hash(stored, file) or stored.digest == result.after.digest:
        return result

    result = _Editor(change, file, parent, has_valid_acl=False).run(why_closed)
    if result.after.digest != file.digest and (stored.denies() or not stored.digest):
        # Usually a chmod has ended such an ACL. But smbd may still accept it by its other hash.
        raise ValueError("it may get lost; change the permissions in Explorer")
    return result


class _Editor:
    """The ACLs of a file during its change. has_valid_acl: it has a Windows ACL that smbd accepts."""

    def __init__(
        self, change: TreeChange, file: Permissions, parent: Permissions | None, *, has_valid_acl: bool
    ) -> None:
        self._change = change
        self._file = file
        self._parent = parent
        self._settings = file_settings.parse(change.smb)
        self._access = PosixAcl.of(file.access)
        self._default = PosixAcl.of(file.default) if file.default else None
        self._windows = WindowsAcl(file.windows) if file.windows else None
        self._valid_windows = self._windows if has_valid_acl else None
        self._notes = file.notes
        self._is_owning_group = file.group in change.trustees

    def run(self, why_closed: str) -> FileChange:
        level = self._change.access
        if level is None:
            self._revoke()
            return FileChange(self._result())

        why_closed = why_closed or self._why_closed(level)
        held = self._held_bits()
        if not why_closed:
            self._grant(level)
        elif self._is_owning_group and self._file.revoked_group_bits:
            self._grant(level if self._file.revoked_group_bits & WRITE else Access.READ)
        if level is Access.READ:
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

    def _why_closed(self, level: Access) -> str:
        if self._has_deny():
            return "it has a Deny for this name"
        if self._parent is None or self._change.includes_closed:
            return ""
        if self._windows and self._windows.is_protected:
            return PROTECTED
        held = self._held_bits()
        if self._is_owning_group:
            held |= self._file.revoked_group_bits
        would_gain = self._needed_bits(level) & ~held
        return CLOSED if would_gain and self._is_closed() else ""

    def _is_closed(self) -> bool:
        if self._parent is None:
            return False
        return closed_files.is_closed(
            self._file, self._parent, self._change.trustees, self._settings, self._valid_windows
        )

    def _has_deny(self) -> bool:
        if self._windows and any(map(self._windows.denies, self._change.sids)):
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

    def _needed_bits(self, level: Access) -> int:
        bits = READ if level is Access.READ else READ | WRITE
        return bits | EXECUTE if self._file.is_directory else bits

    # --- giving -------------------------------------------------------------------------------------

    def _grant(self, level: Access) -> None:
        file, access, account = self._file, self._access, self._change.account
        if self._windows:
            # A first inheritable entry would be the only one of each new file. The default ACL serves then.
            passed_on = self._windows.passed_on if file.is_directory else 0
            self._windows.grant(account.sid, level, passed_on=passed_on, is_top=self._parent is None)
        if self._change.includes_closed and file.is_directory and self._is_closed():
            self._notes = self._notes._replace(included=self._notes.included | {account.trustee})
        bits = self._needed_bits(level)
        if self._windows or (access.owner | access.used_bits & access.limit | access.others) & EXECUTE:
            bits |= EXECUTE

        uncovered = bits & ~access.limit
        if access.mask == 0:
            # Linux has skipped these entries. With a mask, they would turn into Denies.
            access.named = {
                each: own for each, own in access.named.items() if not own or access.others & ~own
            }
        access.put(account.trustee, bits)
        if self._is_owning_group:
            access.group |= bits & access.others  # NFS-Ganesha stops at a group that has less than others.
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
        for each in self._change.trustees & access.named.keys():
            bits = access.named.pop(each)
            if not bits or (each != self._file.group and access.others & ~bits & (READ | WRITE)):
                access.named[each] = bits & access.others  # Without it, the subject would have more.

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
        self._notes = self._notes._replace(revoked_gid=self._file.gid, revoked_bits=held)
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
