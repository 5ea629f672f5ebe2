# SPDX-License-Identifier: GPL-3.0-or-later
"""Chooses the first default ACL of a folder, which a grant needs to reach the files that are made later.

One default ACL has to serve files and folders, by SMB and by NFS. It gets each bit that one of these four had
without it, unless another of them would gain that bit.
"""

from __future__ import annotations

import stat
from collections.abc import Iterator, Mapping
from dataclasses import replace
from itertools import product
from typing import Final

from ctdbpy.nas.access.model import file_settings, new_files
from ctdbpy.nas.access.model.permissions import Credentials, Permissions
from ctdbpy.nas.access.model.posix_acl import ALL, PosixAcl
from ctdbpy.servers.storage.acls import EXECUTE, READ, Trustee

#: No account has this id.
_UNUSED_ID: Final = 0xFFFFFFFF
_CREATOR: Final = Credentials(_UNUSED_ID, _UNUSED_ID, frozenset({_UNUSED_ID}))
_OPEN: Final = PosixAcl(ALL, ALL, ALL, mask=ALL).entries


def first_default(folder: Permissions, granted: Permissions, smb: Mapping[str, str] | None) -> PosixAcl:
    """The default ACL that changes the least, and widens nothing.

    granted: the folder with its new access ACL. smb: None if smbd passes a Windows ACL on instead.
    """
    had = gained = 0
    changes_group = False
    for before, after in _new_files(folder, replace(granted, default=_OPEN), smb):
        old, new = _effective_mode(before), _effective_mode(after)
        had |= old
        if not before.is_directory:
            old |= (old & 0o444) >> 2  # To execute a file gives its readers nothing more.
        gained |= new & ~old
        changes_group |= before.gid != after.gid

    acl = PosixAcl.of_mode(had & ~gained)
    acl.named = _copied_entries(folder, smb)
    if changes_group:
        # With a default ACL, `inherit acls` overrides the setgid bit, or the reverse with `inherit owner`.
        if folder.mode & stat.S_ISGID:
            acl.named[folder.group] = acl.named.get(folder.group, 0) | acl.group
        acl.group &= acl.others
    if not folder.mode & stat.S_IXOTH:
        # NFS-Ganesha refuses the members of a file's group if that has less than others, whatever else names
        # them.
        acl.others &= acl.group
    if acl.named:
        acl.mask = acl.used_bits
    return acl


def _new_files(
    folder: Permissions, opened: Permissions, smb: Mapping[str, str] | None
) -> Iterator[tuple[Permissions, Permissions]]:
    """Each kind of new file, as it is created in these two folders."""
    creators = [_CREATOR]
    if smb and file_settings.parse(smb).inherits_owner:
        # smbd lets only these two go on to set the ACL of a file that it has given to the folder's owner.
        creators += [replace(_CREATOR, uid=folder.uid), replace(_CREATOR, gid=folder.gid)]
    for creator, protocol, is_directory in product(creators, (None, smb), (False, True)):
        before = new_files.create(folder, creator, protocol, is_directory=is_directory)
        after = new_files.create(opened, creator, protocol, is_directory=is_directory)
        if before and after:
            yield before, after
        else:
            # Without better knowledge, nobody gets more than on the folder itself.
            yield folder, folder.with_access(_OPEN)


def _effective_mode(file: Permissions) -> int:
    acl = PosixAcl.of(file.access)
    return acl.owner << 6 | (acl.group & acl.limit) << 3 | acl.others


def _copied_entries(folder: Permissions, smb: Mapping[str, str] | None) -> dict[Trustee, int]:
    """The entries that `inherit permissions` copies from a folder, as long as that has no default ACL."""
    if smb is None or not file_settings.parse(smb).inherits_permissions:
        return {}
    file = new_files.create(folder, _CREATOR, smb, is_directory=False)
    if file is None:
        return {}
    acl = PosixAcl.of(file.access)
    own = PosixAcl.of(folder.access).named
    limit = acl.limit | EXECUTE if acl.limit & READ else acl.limit
    copied = {trustee: bits & limit for trustee, bits in acl.named.items() if trustee in own}
    if file_settings.parse(smb).inherits_acls:
        # No mask hides the execute bit on new files then, and NFS servers let a user read a program.
        return {trustee: bits if bits & READ else bits & ~EXECUTE for trustee, bits in copied.items()}
    return copied
