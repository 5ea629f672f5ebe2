# SPDX-License-Identifier: GPL-3.0-or-later
"""Finds the files and folders that are closed to some users of their parent.

Only the rights to read and to enter count, because the usual umask takes the right to write from most files.
The verdict is the same before and after the parent has got a grant, so a grant can be resumed and repeated.
"""

from __future__ import annotations

import stat
from collections.abc import Collection
from dataclasses import dataclass, replace

from ctdbpy.services.access.model.file_settings import FileSettings, enforced_acl
from ctdbpy.services.access.model.permissions import Permissions
from ctdbpy.services.access.model.windows_acl import WindowsAcl
from ctdbpy.services.storage import acls
from ctdbpy.services.storage.acls import EXECUTE, READ, EffectiveRights, Trustee


@dataclass(frozen=True, slots=True)
class FileRights:
    """default: those of its default ACL. has_windows_acl: it has one that smbd goes by."""

    uid: int
    gid: int
    mode: int
    access: EffectiveRights
    default: EffectiveRights | None
    has_windows_acl: bool = False

    @classmethod
    def of(cls, file: Permissions, group_bits: int = 0) -> FileRights:
        """group_bits: further rights of its group."""
        access = acls.effective_rights(file.access)
        access = access._replace(group=access.group | group_bits)
        default = None
        if file.default:
            default = acls.effective_rights(file.default)
            default = default._replace(group=default.group | group_bits)
        return cls(file.uid, file.gid, file.mode, access, default)

    @property
    def is_directory(self) -> bool:
        return stat.S_ISDIR(self.mode)

    @property
    def is_setgid(self) -> bool:
        return self.is_directory and bool(self.mode & stat.S_ISGID)

    @property
    def passed_on(self) -> EffectiveRights:
        """The rights on a directory that are meant for its files, too."""
        access, default = self.access, self.default
        if default is None:
            return EffectiveRights(access.group, access.others, {})
        named = {each: bits & default.named.get(each, 0) for each, bits in access.named.items()}
        return EffectiveRights(access.group & default.group, access.others & default.others, named)

    def bits_of(self, trustee: Trustee) -> int:
        """What a user or a group may do, other than as the owner."""
        if trustee == Trustee(is_group=True, id=self.gid):
            return self.access.group | self.access.named.get(trustee, 0)
        return self.access.named.get(trustee, self.access.others)

    def falls_short(self, bits: int, parent_bits: int) -> bool:
        """Whether `bits` on this file keep out somebody who has `parent_bits` on its parent."""
        needed = parent_bits & (READ | EXECUTE)
        if needed and not self.is_directory:
            needed = READ
        return bool(needed & ~bits)


def is_closed(
    file: Permissions,
    parent: Permissions,
    grantee: Collection[Trustee],
    settings: FileSettings,
    windows: WindowsAcl | None,
) -> bool:
    """Whether a file or a folder admits fewer users than its parent.

    grantee: the account that the parent may just have got. windows: the file's ACL, if smbd goes by that.
    """
    if windows and (windows.has_inherited_entries or not windows.has_hash):
        return False  # Windows closes a file by disabling its inheritance.
    # The revoke of a tree's own group must not blur which files were private.
    own = replace(FileRights.of(file, file.revoked_group_bits), has_windows_acl=windows is not None)
    above = FileRights.of(parent)
    if parent.notes.was_for_group and not (file.gid == parent.gid and _has_grants(own, above)):
        above = FileRights.of(parent, READ | EXECUTE)
    return _is_narrower(own, above, grantee, settings.creation_mask(is_directory=file.is_directory))


def grantees(folder: Permissions) -> set[Trustee]:
    """The accounts whose entries on a folder look like those of a grant."""
    named = FileRights.of(folder).passed_on.named
    return {each for each, bits in named.items() if bits & READ and bits & EXECUTE}


def unexpected_grantees(folder: Permissions, parent: Permissions, settings: FileSettings) -> set[Trustee]:
    """The grantees of its parent who can enter a closed folder, although no grant was told to include it."""
    found = (grantees(folder) & grantees(parent)) - {folder.owner, folder.group, *folder.notes.included}
    if not found:
        return found
    try:
        windows = enforced_acl(folder, settings)
    except ValueError:
        return set()
    if windows and windows.is_protected:
        return set()  # No release has opened such a folder unasked.
    return found if is_closed(folder, parent, (), settings, windows) else set()


def _has_grants(file: FileRights, parent: FileRights) -> bool:
    return any(bits and file.access.named.get(each) for each, bits in parent.passed_on.named.items())


def _is_narrower(
    file: FileRights, parent: FileRights, grantee: Collection[Trustee], creation_mask: int
) -> bool:
    expected = parent.passed_on
    for trustee, bits in expected.named.items():
        is_new = trustee in grantee and trustee not in file.access.named
        if not is_new and file.falls_short(file.bits_of(trustee), bits):
            return True

    has_grants = _has_grants(file, parent)
    others = expected.others
    if has_grants:
        others &= creation_mask
    if file.falls_short(file.access.others, others):
        return True

    if not (has_grants or file.access.group or file.access.others):
        # In a tree that one user has to themselves, these are the usual permissions.
        return bool(parent.access.group or parent.access.others) or file.uid != parent.uid
    return _is_closed_to_group(file, parent, has_grants=has_grants)


def _is_closed_to_group(file: FileRights, parent: FileRights, *, has_grants: bool) -> bool:
    bits = file.bits_of(Trustee(is_group=True, id=parent.gid))
    if file.gid != parent.gid:
        if has_grants and file.has_windows_acl:
            return False  # smbd has passed the grants on, and may have given its creator's group nothing.
        if _has_creators_group(file, parent, has_grants=has_grants):
            bits |= file.access.group
        elif file.is_setgid and not bits & READ:
            return True  # It is a team's folder, even if the parent gives its own group nothing.
    return file.falls_short(bits, parent.passed_on.group)


def _has_creators_group(file: FileRights, parent: FileRights, *, has_grants: bool) -> bool:
    """Whether a file's group differs from its parent's only because a user of the share has made it."""
    if file.is_setgid or parent.is_setgid:
        return False
    if has_grants:
        return True
    # All grants may have been revoked since. They leave a default ACL, and root's group is no team.
    return parent.gid == 0 and (file.default is not None or not file.is_directory)
