# SPDX-License-Identifier: GPL-3.0-or-later
"""The permissions that a file or a folder gets when a user creates it.

Source: Linux's fs/posix_acl.c and fs/inode.c, and Samba's source3/smbd/open.c and dosmode.c.
"""

from __future__ import annotations

import stat
from collections.abc import Mapping
from dataclasses import replace
from functools import lru_cache

from ctdbpy.nas.access.model import file_settings, files, inheritance
from ctdbpy.nas.access.model.decisions import Verdict
from ctdbpy.nas.access.model.file_settings import FileSettings
from ctdbpy.nas.access.model.permissions import Credentials, Permissions
from ctdbpy.nas.access.model.posix_acl import ALL, PosixAcl
from ctdbpy.nas.access.model.windows_acl import (
    CREATOR_GROUP,
    CREATOR_OWNER,
    EVERYONE,
    INHERIT_ONLY,
    PASSED_ON,
    Ace,
    WindowsAcl,
    unix_sid,
)

#: What an NFS client with the usual umask asks for.
_NFS_FILE_MODE, _NFS_DIRECTORY_MODE = 0o644, 0o755


def create(
    folder: Permissions, who: Credentials, smb: Mapping[str, str] | None, *, is_directory: bool
) -> Permissions | None:
    """What a user's new file in this folder gets; None if that is unknown.

    smb: the share's parameters; None for NFS. Whether the user may create the file is not checked.
    """
    if folder.has_nfs4_acl:
        return None
    if smb is None:
        mode = _NFS_DIRECTORY_MODE if is_directory else _NFS_FILE_MODE
        return _create_in_kernel(folder, who, mode, is_directory=is_directory)
    settings = file_settings.parse(smb)
    if settings.doubt:
        return None
    try:
        return _create_in_smbd(folder, who, settings, is_directory=is_directory)
    except ValueError:
        return None


def _create_in_kernel(folder: Permissions, who: Credentials, mode: int, *, is_directory: bool) -> Permissions:
    acl = PosixAcl.of_mode(mode)
    if folder.default:
        acl = PosixAcl.of(folder.default)
        acl.chmod(acl.mode & mode)
    gid = folder.gid if folder.mode & stat.S_ISGID else who.gid
    if not is_directory:
        return Permissions(who.uid, gid, stat.S_IFREG | acl.mode, acl.entries)
    special = mode & stat.S_ISVTX | folder.mode & stat.S_ISGID
    return Permissions(who.uid, gid, stat.S_IFDIR | special | acl.mode, acl.entries, folder.default)


@lru_cache(maxsize=1024)
def _create_in_smbd(
    folder: Permissions, who: Credentials, settings: FileSettings, *, is_directory: bool
) -> Permissions:
    """Raises ValueError if the result is unknown."""
    parent_acl = file_settings.enforced_acl(folder, settings) or _derived_acl(folder, settings)
    inherits = settings.inherits_acls and bool(parent_acl.passed_on)
    if inherits:
        mode = 0o777 & (settings.directory_mask if is_directory else settings.create_mask)
    elif settings.inherits_permissions:
        mode = _inherited_mode(folder, settings, is_directory=is_directory)
    else:
        mode = _configured_mode(settings, is_directory=is_directory)
    file = _create_in_kernel(folder, who, mode, is_directory=is_directory)

    copied = PosixAcl.of(folder.access)
    if settings.inherits_permissions and not folder.default and copied.mask is not None:
        copied = replace(PosixAcl.of_mode(mode), named=copied.named, mask=ALL)
        file = file.with_access(copied.entries).as_changed_by(who)
    if is_directory and not inherits and mode & ~file.mode:
        file = _restore_mode(file, mode, who, settings)
    if settings.inherits_owner:
        file = replace(file, uid=folder.uid)
    if not (is_directory or inherits or _stores_dos_attributes(file, who, settings)):
        file = _chmod(file, mode & 0o777, who, settings)

    if settings.inherits_acls and settings.supports_nt_acls:
        return inheritance.inherit(file, parent_acl, who, settings)
    return file


def _restore_mode(folder: Permissions, mode: int, who: Credentials, settings: FileSettings) -> Permissions:
    """smbd gives a new folder back what the default ACL has taken from its mode. Raises ValueError."""
    if not settings.has_acl_xattr:
        if not mode & ~0o777:
            raise ValueError("Samba 4.17 does that for each mode, but 4.25 only for one with a special bit")
        if not _stores_dos_attributes(folder, who, settings):
            raise ValueError("smbd may set the mode once more if it cannot store the DOS attributes")
    return _chmod(folder, folder.mode | mode, who, settings)


def _configured_mode(settings: FileSettings, *, is_directory: bool) -> int:
    if is_directory:
        return 0o777 & settings.directory_mask | settings.force_directory_mode
    mode = 0o766 if settings.maps_archive else 0o666
    return mode & settings.create_mask | settings.force_create_mode


def _inherited_mode(folder: Permissions, settings: FileSettings, *, is_directory: bool) -> int:
    if is_directory:
        return stat.S_IMODE(folder.mode) & ~stat.S_ISUID | stat.S_IWUSR
    return folder.mode & 0o666 | (stat.S_IXUSR if settings.maps_archive else 0)


def _stores_dos_attributes(file: Permissions, who: Credentials, settings: FileSettings) -> bool:
    """If smbd stores none on a new file, it sets the mode once more. Raises ValueError."""
    if not settings.stores_dos_attributes:
        return False
    if who.uid == 0 or file.mode & stat.S_IWUSR:
        return True
    if settings.has_dos_filemode:
        raise ValueError("smbd may or may not store them as root")
    # smbd stores them as root if its own check lets the user write.
    decision = files.check_derived_write(file, who, str)
    if decision.verdict is Verdict.UNKNOWN:
        raise ValueError(decision.cause)
    return decision.verdict is Verdict.YES


def _chmod(file: Permissions, mode: int, who: Credentials, settings: FileSettings) -> Permissions:
    """smbd's own chmod, which acl_xattr suppresses."""
    if settings.has_acl_xattr or who.uid not in (0, file.uid):
        return file
    acl = PosixAcl.of(file.access)
    acl.chmod(mode)
    return replace(file, mode=stat.S_IFMT(file.mode) | mode, access=acl.entries).as_changed_by(who)


def _derived_acl(folder: Permissions, settings: FileSettings) -> WindowsAcl:
    """The inheritable part of the Windows ACL that smbd shows for a folder's POSIX permissions."""
    owner, group = unix_sid(folder.owner), unix_sid(folder.group)
    if folder.default:
        acl = PosixAcl.of(folder.default)
    elif settings.has_acl_xattr:
        mode = _configured_mode(settings, is_directory=True) | _configured_mode(settings, is_directory=False)
        acl = PosixAcl.of_mode(mode)
    else:
        return WindowsAcl.of_entries(owner, group, ())
    by_sid = {CREATOR_OWNER: acl.owner, CREATOR_GROUP: acl.group & acl.limit}
    for trustee, bits in acl.named.items():
        by_sid[unix_sid(trustee)] = bits & acl.limit
    by_sid[EVERYONE] = acl.others
    aces = [Ace.of_bits(sid, bits, PASSED_ON | INHERIT_ONLY) for sid, bits in by_sid.items()]
    return WindowsAcl.of_entries(owner, group, aces)
