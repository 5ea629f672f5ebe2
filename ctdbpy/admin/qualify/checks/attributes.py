# SPDX-License-Identifier: GPL-3.0-or-later
"""Tests extended attributes, ACLs, and that a file has the same device and inode on all nodes."""

from __future__ import annotations

import errno
import os
import struct
from collections.abc import Mapping
from typing import Any, Final

from ctdbpy.admin.qualify.context import Advice, Failed, Found, Stage, Test
from ctdbpy.admin.qualify.pool import Refused

_SOME_BYTES: Final = "5a" * 2000
#: The most that Linux allows. Streams of files, such as macOS makes, may be this long with vfs_streams_xattr.
_LARGE_BYTES: Final = 65536
_ACL: Final = "system.posix_acl_access"
#: POSIX ACL in an attribute: version 2, then tag, permissions and id of each entry.
#: Source: linux/posix_acl_xattr.h.
_ENTRIES: Final = ((1, 6, -1), (2, 4, 20001), (4, 0, -1), (0x10, 4, -1), (0x20, 0, -1))


def user(stage: Stage) -> Found:
    """DOS attributes, and streams."""
    _carry(stage, "user.DOSATTRIB", _SOME_BYTES)
    try:
        _carry(stage, "user.DosStream.test:$DATA", "5a" * _LARGE_BYTES)
    except (Refused, Failed):
        return Found("small ones only: long streams of vfs_streams_xattr do not fit")
    return Found("up to 64 KiB")


def security(stage: Stage) -> Found:
    """Windows ACLs, where vfs_acl_xattr keeps them by default."""
    try:
        _carry(stage, "security.NTACL", _SOME_BYTES)
    except (Refused, Failed) as error:
        raise Failed(str(error), advice={"acl_xattr:security_acl_name": "user.NTACL"}) from None
    return Found("kept")


def acls(stage: Stage) -> Found:
    """POSIX ACLs."""
    value = struct.pack("<I", 2) + b"".join(
        struct.pack("<HHI", tag, rights, who & 0xFFFFFFFF) for tag, rights, who in _ENTRIES
    )
    try:
        _carry(stage, _ACL, value.hex())
    except (Refused, Failed) as error:
        raise Failed(str(error), advice={"acl_xattr:ignore system acls": "yes"}) from None
    return Found("kept")


def _carry(stage: Stage, name: str, value: str) -> None:
    """Set an attribute on one node, and read it on the others."""
    first, *others = stage.hands()
    path = stage.make(first, "attributes")
    try:
        first.ask("set_attribute", path=path, name=name, value=value)
    except Refused as error:
        if error.errno in (errno.EOPNOTSUPP, errno.EPERM, errno.EINVAL, errno.ENOSPC, errno.E2BIG):
            raise Failed(
                f"the file system does not accept the attribute '{name}': {os.strerror(error.errno)}"
            ) from None
        raise
    for other in others:
        if other.ask("attribute", path=path, name=name) != value:
            raise Failed(f"{other.node} does not see the attribute '{name}' that {first.node} has set")


def numbers(stage: Stage) -> Found:
    """Device and inode of a file, which are its key in Samba's databases."""
    hands = stage.hands()
    path = stage.make(hands[0], "numbers")
    found = {hand.node.pnn: hand.ask("status", path=path) for hand in hands}
    inodes = {pnn: each["inode"] for pnn, each in found.items()}
    if len(set(inodes.values())) > 1:
        told = ", ".join(f"{inode} on node {pnn}" for pnn, inode in inodes.items())
        raise Failed(
            f"one file has different inode numbers: {told}. Samba's nodes would take it for several files, "
            "and two clients could open it exclusively"
        )
    advice = device_advice(found, stage.facts)
    if advice:
        return Found("inodes agree; device numbers come from the module fileid", advice=advice)
    return Found("device and inode agree")


def device_advice(found: Mapping[int, Mapping[str, int]], facts: Mapping[int, Mapping[str, Any]]) -> Advice:
    """Settings that give the file system one device number on all nodes. Empty if none are needed.

    Device numbers with the major number 0 depend on the order of mounts, so they agree by chance only.
    """
    devices = {each["device"] for each in found.values()}
    if len(devices) == 1 and os.major(next(iter(devices))):
        return {}
    sources = {facts.get(pnn, {}).get("mount", {}).get("source", "") for pnn in found}
    if len(sources) == 1 and sources != {""}:
        return {"vfs objects": "fileid", "fileid:algorithm": "fsname"}
    systems = {each["fsid"] for each in found.values()}
    if len(systems) == 1 and systems != {0}:
        return {"vfs objects": "fileid", "fileid:algorithm": "fsid"}
    raise Failed(
        "device numbers differ between the nodes, and so do the names and the ids of the file system: "
        "Samba's nodes cannot agree on what a file is",
        repair="mount it with the same source on all nodes, and use 'vfs objects = fileid'",
    )


TESTS: Final = (
    Test(
        "files.numbers",
        "device and inode numbers",
        "clients of two nodes open a file exclusively at the same time",
        numbers,
    ),
    Test("files.attributes", "extended attributes", "DOS attributes and streams get lost", user),
    Test(
        "files.ntacl", "Windows ACLs in attributes", "Windows permissions get lost", security, is_needed=False
    ),
    Test("files.acl", "POSIX ACLs", "permissions are coarser than set", acls, is_needed=False),
)
