# SPDX-License-Identifier: GPL-3.0-or-later
"""What builds of NFS-Ganesha get wrong about POSIX ACLs, and where that affects an export.

The server checks permissions itself. Whether it knows ACLs depends on its build options and on backported
fixes, so this looks at the FSAL's library, not at the release's number.

Source: nfs-ganesha 4.3, 6.5 and 15.13, src/FSAL/FSAL_CEPH/ and src/FSAL/FSAL_VFS/vfs/attrs.c.
"""

from __future__ import annotations

import os
import re
import stat
from contextlib import suppress
from itertools import islice
from pathlib import Path
from typing import Final

from ctdbpy.conditions.condition import Condition
from ctdbpy.runtime.state import StateFile
from ctdbpy.servers.facts.nfs_servers import LEAKING, AclFault, describe
from ctdbpy.servers.nfs.export_table import Export
from ctdbpy.servers.nfs.servers.base import read_optional
from ctdbpy.servers.nfs.servers.ganesha import Ganesha
from ctdbpy.servers.storage import acls
from ctdbpy.servers.storage.directories import probe_in_child
from ctdbpy.servers.storage.shared_directory import attribute, nearest_existing, walk

#: A health check looks at each export's directory, and at this many names below all of them together.
_NAMES_MAX: Final = 100
_TIMEOUT_S: Final = 3.0
_REPORTED_MAX: Final = 5
#: By export: the last result of `find_misread`.
_MISREAD: Final = StateFile("export-acls/misread", dict[str, str])


def faults(server: Ganesha) -> dict[str, str]:
    """By the name of each installed FSAL that has one, its AclFault. Raises OSError."""
    libraries = server.fsal_libraries
    found: dict[str, str] = {}
    if "VFS" in libraries and b"posix_acl_2_fsal_acl" not in libraries["VFS"].read_bytes():
        found["VFS"] = AclFault.IGNORES_ACLS
    if "CEPH" in libraries:
        code = libraries["CEPH"].read_bytes()
        ceph_conf = read_optional(Path(server.configuration().value("Ceph_Conf", "/etc/ceph/ceph.conf")))
        is_configured = re.search(r"(?m)^\s*client[ _-]acl[ _-]type\s*=\s*\"?posix_acl", ceph_conf)
        if b"client_acl_type" not in code and not is_configured:
            found["CEPH"] = AclFault.IGNORES_ACLS
        elif b"acl_from_mode" not in code:
            found["CEPH"] = AclFault.NEEDS_ACCESS_ACL
        elif b"find_entry" in code:
            found["CEPH"] = AclFault.IGNORES_MODE
    return found


def check(server: Ganesha, exports: list[Export]) -> list[Condition]:
    """Complete the ACLs that ctdbctl has set, and report others that the server misreads.

    While the file system does not answer, the last result holds. Raises CheckError and OSError.
    """
    known = faults(server) if exports else {}
    fsals = {each["path"]: each.get("fsal", {}).get("Name", "VFS") for each in exports}
    affected = {path: known[name] for path, name in fsals.items() if name in known}
    if not affected:
        return []

    def probe(path: str) -> str:
        if affected[path] == AclFault.NEEDS_ACCESS_ACL:
            complete(path)
        return find_misread(path, affected[path], _NAMES_MAX // len(affected))

    directory = server.node.state_dir("export-acls")
    with suppress(TimeoutError):
        results = probe_in_child(list(affected), probe, state=directory, timeout_s=_TIMEOUT_S)
        pairs = zip(affected, results, strict=True)
        _MISREAD.write(server.node, {path: each for path, each in pairs if isinstance(each, str)})
    return [
        describe(affected[path], fsals[path], path, example)
        for path, example in (_MISREAD.read(server.node) or {}).items()
        if example and path in affected
    ][:_REPORTED_MAX]


def preview(path: str) -> dict[str, str]:
    """By fault, what `find_misread` would find in a directory once it is exported. Raises OSError."""
    nearest = str(nearest_existing(path))
    if nearest != path:
        inherited = attribute(nearest, acls.DEFAULT_XATTR)
        is_affected = {
            AclFault.IGNORES_ACLS: acls.names_accounts(inherited),
            AclFault.IGNORES_MODE: inherited,
        }
        return {fault: nearest for fault in LEAKING if is_affected[fault]}
    found: dict[str, str] = {fault: find_misread(path, fault) for fault in LEAKING}
    fault = AclFault.NEEDS_ACCESS_ACL
    found[fault] = find_misread(path, fault, skips_top=_lacks_only_masks(path))
    return found


def find_misread(path: str, fault: str, names_max: int = _NAMES_MAX, *, skips_top: bool = False) -> str:
    """A directory or file near the top of an export that a fault affects, or "". May hang."""
    for each in islice(walk(path), int(skips_top), 1 + names_max):
        with suppress(OSError):
            access = attribute(each, acls.ACCESS_XATTR)
            if fault == AclFault.IGNORES_ACLS:
                # Where Samba keeps Windows ACLs, any user can close a folder further down.
                is_affected = bool(attribute(each, acls.WINDOWS_XATTR)) or any(
                    map(acls.names_accounts, (access, attribute(each, acls.DEFAULT_XATTR)))
                )
            elif fault == AclFault.NEEDS_ACCESS_ACL:
                is_affected = not access and bool(attribute(each, acls.DEFAULT_XATTR))
            else:
                is_affected = bool(attribute(each, acls.DEFAULT_XATTR))
            if is_affected:
                return os.fsencode(each).decode(errors="replace")
    return ""


def complete(path: str) -> None:
    """If a directory's default ACL only repeats its mode, add masks. Nobody's permissions change.

    Then it has an access ACL, and so has each directory that is created in it.
    """
    # If this fails, `find_misread` finds the directory.
    with suppress(OSError):
        directory = os.open(path, os.O_DIRECTORY | os.O_NOFOLLOW)
        try:
            # A user of a share could have replaced a parent by a link.
            if os.readlink(opened := f"/proc/self/fd/{directory}") == path:
                _add_masks(f"{opened}/.")
        finally:
            os.close(directory)


def _lacks_only_masks(path: str) -> bool:
    mode = os.stat(path).st_mode
    plain = map(acls.pack_posix, (acls.posix_entries(mode, ()), acls.masked_entries(mode)))
    return not attribute(path, acls.ACCESS_XATTR) and attribute(path, acls.DEFAULT_XATTR) in plain


def _add_masks(path: str) -> None:
    if not _lacks_only_masks(path):
        return
    status = os.stat(path)
    mode = stat.S_IMODE(status.st_mode)
    old, new = acls.posix_entries(mode, ()), acls.masked_entries(mode)
    if windows := attribute(path, acls.WINDOWS_XATTR):
        # smbd ignores a Windows ACL that has the hash of another POSIX ACL.
        before, after = (
            acls.hash_posix(each, each, status.st_uid, status.st_gid, status.st_mode) for each in (old, new)
        )
        if before not in windows and after not in windows:
            return
        os.setxattr(path, acls.WINDOWS_XATTR, windows.replace(before, after))
    for name in (acls.DEFAULT_XATTR, acls.ACCESS_XATTR):
        os.setxattr(path, name, acls.pack_posix(new))
