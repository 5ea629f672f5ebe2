# SPDX-License-Identifier: GPL-3.0-or-later
"""The parameters of a share that bear on single files, and the Windows ACL that smbd goes by with them.

Source: smb.conf(5), and Samba's source3/modules/vfs_acl_xattr.c and vfs_acl_common.c.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, replace
from functools import lru_cache
from typing import Final

from ctdbpy.nas.access.model.permissions import Permissions
from ctdbpy.nas.access.model.posix_acl import ALL, PosixAcl
from ctdbpy.nas.access.model.windows_acl import DELETE, EVERYONE, Ace, WindowsAcl, unix_sid
from ctdbpy.servers.storage import acls

_DEFAULTS: Final = {
    "vfs objects": "",
    "create mask": "0744",
    "directory mask": "0755",
    "force create mode": "0",
    "force directory mode": "0",
    "inherit permissions": "no",
    "inherit acls": "no",
    "inherit owner": "no",
    "map archive": "yes",
    "store dos attributes": "yes",
    "dos filemode": "no",
    "delete readonly": "no",
    "acl check permissions": "yes",
    "nt acl support": "yes",
    "force unknown acl user": "no",
    "acl_xattr:ignore system acls": "no",
    "acl_xattr:default acl style": "posix",
    "acl_xattr:security_acl_name": acls.WINDOWS_XATTR,
}
#: These keep ACLs in a form or in a place that the model does not read.
_FOREIGN_MODULES: Final = (
    "acl_tdb",
    "fake_acls",
    "gpfs",
    "nfs4acl_xattr",
    "posix_eadb",
    "xattr_tdb",
    "zfsacl",
)


@dataclass(frozen=True, slots=True)
class FileSettings:
    """The values that smbd works with, after acl_xattr has overridden some.

    Attributes:
        inherits_owner, inherits_windows_owner: A new file gets its folder's uid, and its folder's SIDs.
        doubt: Why the model cannot read this share's ACLs, or "".
    """

    create_mask: int
    directory_mask: int
    force_create_mode: int
    force_directory_mode: int
    inherits_permissions: bool
    inherits_acls: bool
    inherits_owner: bool
    inherits_windows_owner: bool
    maps_archive: bool
    stores_dos_attributes: bool
    has_dos_filemode: bool
    deletes_read_only: bool
    checks_deleting: bool
    supports_nt_acls: bool
    skips_unknown_sids: bool
    has_acl_xattr: bool
    ignores_system_acls: bool
    default_acl_style: str
    doubt: str


def parse(smb: Mapping[str, str]) -> FileSettings:
    """smb: as `testparm -sv` prints it."""
    return _parse(tuple(smb.get(name, default) for name, default in _DEFAULTS.items()))


@lru_cache(maxsize=256)
def _parse(values: tuple[str, ...]) -> FileSettings:
    smb = dict(zip(_DEFAULTS, values, strict=True))

    def is_on(name: str) -> bool:
        return smb[name].lower() in ("yes", "true", "on", "1")

    modules = smb["vfs objects"].replace(",", " ").split()
    has_acl_xattr = "acl_xattr" in modules
    doubts = [f"the module '{each}' keeps its ACL" for each in modules if each in _FOREIGN_MODULES]
    if has_acl_xattr and smb["acl_xattr:security_acl_name"] != acls.WINDOWS_XATTR:
        doubts.append("'acl_xattr:security_acl_name' moves its Windows ACL")
    inherit_owner = smb["inherit owner"].lower()
    settings = FileSettings(
        create_mask=int(smb["create mask"], 8),
        directory_mask=int(smb["directory mask"], 8),
        force_create_mode=int(smb["force create mode"], 8),
        force_directory_mode=int(smb["force directory mode"], 8),
        inherits_permissions=is_on("inherit permissions"),
        inherits_acls=has_acl_xattr or is_on("inherit acls"),
        inherits_owner=inherit_owner != "no",
        inherits_windows_owner=inherit_owner not in ("no", "unix only"),
        maps_archive=is_on("map archive"),
        stores_dos_attributes=is_on("store dos attributes"),
        has_dos_filemode=has_acl_xattr or is_on("dos filemode"),
        deletes_read_only=is_on("delete readonly"),
        checks_deleting=is_on("acl check permissions"),
        supports_nt_acls=is_on("nt acl support"),
        skips_unknown_sids=has_acl_xattr or is_on("force unknown acl user"),
        has_acl_xattr=has_acl_xattr,
        ignores_system_acls=has_acl_xattr and is_on("acl_xattr:ignore system acls"),
        default_acl_style=smb["acl_xattr:default acl style"].lower(),
        doubt=doubts[0] if doubts else "",
    )
    if not settings.ignores_system_acls:
        return settings
    return replace(
        settings,
        create_mask=settings.create_mask | 0o666,
        directory_mask=0o777,
        maps_archive=False,
        stores_dos_attributes=True,
    )


@lru_cache(maxsize=1024)
def enforced_acl(file: Permissions, settings: FileSettings) -> WindowsAcl | None:
    """The Windows ACL that smbd goes by; None if it derives one from the POSIX ACL. Do not change the result.

    Raises ValueError if that cannot be told.
    """
    if not settings.has_acl_xattr:
        return None
    if not file.windows:
        return _default_acl(file, settings.default_acl_style) if settings.ignores_system_acls else None
    acl = WindowsAcl(file.windows)
    if any(not each.sid for each in acl.aces):
        raise ValueError("it has an entry of an unusual type")
    if settings.ignores_system_acls or acl.version < 3 or has_valid_hash(acl, file):
        return acl
    if acl.has_hash and not acl.digest:
        raise ValueError("only smbd can verify its hash")
    return None


def has_valid_hash(acl: WindowsAcl, file: Permissions) -> bool:
    """Whether the file still has the POSIX permissions for which this ACL was stored."""
    if acl.digest == file.digest:
        return True
    if not (acl.digest and acl.has_mapped_hash):
        return False
    # The other hash survives a chmod that changes no effective right. smbd's own masks hide nothing.
    access = PosixAcl.of(file.access)
    if access.mask is not None and not access.used_bits & ~access.mask:
        access.mask = ALL
    file = file.with_access(access.entries)
    modes = (file.mode & ~0o7000 | special << 9 for special in range(8))
    return any(acl.digest == replace(file, mode=mode).digest for mode in modes)


def _default_acl(file: Permissions, style: str) -> WindowsAcl:
    """Source: `make_default_filesystem_acl` in Samba's source3/smbd/posix_acls.c."""
    owner, group = unix_sid(file.owner), unix_sid(file.group)
    mode = PosixAcl.of_mode(file.mode)
    own = Ace.of_bits(owner, mode.owner)
    if mode.owner & acls.WRITE:
        own = own._replace(mask=acls.Access.FULL if mode.owner & acls.READ else own.mask | DELETE)
    aces = [own]
    if style == "everyone":
        aces = [own._replace(sid=EVERYONE, mask=acls.Access.FULL)]
    elif style != "windows":
        aces += [Ace.of_bits(group, mode.group), Ace.of_bits(EVERYONE, mode.others)]
    return WindowsAcl.of_entries(owner, group, aces)
