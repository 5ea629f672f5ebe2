# SPDX-License-Identifier: GPL-3.0-or-later
"""Tests extended attributes, ACLs, and that a file has the same device and inode on all nodes."""

from __future__ import annotations

import errno
import os
import struct
from collections.abc import Mapping
from typing import Any, Final

from ctdbpy.admin.qualify.context import Advice, CheckFailed, Measurement, RunContext, Test
from ctdbpy.admin.qualify.pool import StepFailed

_SMALL_VALUE: Final = "5a" * 2000
#: The most that Linux allows. Streams of files, such as macOS makes, may be this long with vfs_streams_xattr.
_LARGE_BYTES: Final = 65536
_ACL: Final = "system.posix_acl_access"
#: POSIX ACL in an attribute: version 2, then tag, permissions and id of each entry.
#: Source: linux/posix_acl_xattr.h.
_ACL_ENTRIES: Final = ((1, 6, -1), (2, 4, 20001), (4, 0, -1), (0x10, 4, -1), (0x20, 0, -1))


def check_user_xattrs(context: RunContext) -> Measurement:
    """DOS attributes, and streams."""
    _set_and_verify(context, "user.DOSATTRIB", _SMALL_VALUE)
    try:
        _set_and_verify(context, "user.DosStream.test:$DATA", "5a" * _LARGE_BYTES)
    except (StepFailed, CheckFailed):
        return Measurement("small ones only: long streams of vfs_streams_xattr do not fit")
    return Measurement("up to 64 KiB")


def check_ntacl(context: RunContext) -> Measurement:
    """Windows ACLs, where vfs_acl_xattr keeps them by default."""
    try:
        _set_and_verify(context, "security.NTACL", _SMALL_VALUE)
    except (StepFailed, CheckFailed) as error:
        raise CheckFailed(str(error), advice={"acl_xattr:security_acl_name": "user.NTACL"}) from None
    return Measurement("kept")


def check_posix_acls(context: RunContext) -> Measurement:
    value = struct.pack("<I", 2) + b"".join(
        struct.pack("<HHI", tag, rights, entry_id & 0xFFFFFFFF) for tag, rights, entry_id in _ACL_ENTRIES
    )
    try:
        _set_and_verify(context, _ACL, value.hex())
    except (StepFailed, CheckFailed) as error:
        raise CheckFailed(str(error), advice={"acl_xattr:ignore system acls": "yes"}) from None
    return Measurement("kept")


def _set_and_verify(context: RunContext, name: str, value: str) -> None:
    """Set an attribute on one node, and read it on the others."""
    first, *others = context.new_agents()
    path = context.create_file(first, "attributes")
    try:
        first.call("set_attribute", path=path, name=name, value=value)
    except StepFailed as error:
        if error.errno in (errno.EOPNOTSUPP, errno.EPERM, errno.EINVAL, errno.ENOSPC, errno.E2BIG):
            raise CheckFailed(
                f"the file system does not accept the attribute '{name}': {os.strerror(error.errno)}"
            ) from None
        raise
    for other in others:
        if other.call("attribute", path=path, name=name) != value:
            raise CheckFailed(f"{other.node} does not see the attribute '{name}' that {first.node} has set")


def check_file_ids(context: RunContext) -> Measurement:
    """Device and inode of a file, which are its key in Samba's databases."""
    agents = context.new_agents()
    path = context.create_file(agents[0], "numbers")
    found = {agent.node.pnn: agent.call("status", path=path) for agent in agents}
    inodes = {pnn: each["inode"] for pnn, each in found.items()}
    if len(set(inodes.values())) > 1:
        listed = ", ".join(f"{inode} on node {pnn}" for pnn, inode in inodes.items())
        raise CheckFailed(
            f"one file has different inode numbers: {listed}. Samba's nodes would take it for several files, "
            "and two clients could open it exclusively"
        )
    advice = device_advice(found, context.facts)
    if advice:
        return Measurement("inodes agree; device numbers come from the module fileid", advice=advice)
    return Measurement("device and inode agree")


def device_advice(found: Mapping[int, Mapping[str, int]], facts: Mapping[int, Mapping[str, Any]]) -> Advice:
    """Settings that give the file system one device number on all nodes. Empty if none are needed.

    Device numbers with the major number 0 depend on the order of mounts, so they agree by chance only.
    """
    devices = {each["device"] for each in found.values()}
    if len(devices) == 1 and os.major(next(iter(devices))):
        return {}
    # As `share add` chooses for a first file system: the fsid survives a change of the source.
    fsids = {each["fsid"] for each in found.values()}
    if len(fsids) == 1:
        return {"vfs objects": "fileid", "fileid:algorithm": "fsid"}
    sources = {facts.get(pnn, {}).get("mount", {}).get("source", "") for pnn in found}
    if len(sources) == 1 and sources != {""}:
        return {"vfs objects": "fileid", "fileid:algorithm": "fsname"}
    raise CheckFailed(
        "device numbers differ between the nodes, and so do the names and the ids of the file system: "
        "Samba's nodes cannot agree on what a file is",
        repair="mount it with the same source on all nodes, and use 'vfs objects = fileid'",
    )


TESTS: Final = (
    Test(
        "files.numbers",
        "device and inode numbers",
        "clients of two nodes open a file exclusively at the same time",
        check_file_ids,
    ),
    Test("files.attributes", "extended attributes", "DOS attributes and streams get lost", check_user_xattrs),
    Test(
        "files.ntacl",
        "Windows ACLs in attributes",
        "Windows permissions get lost",
        check_ntacl,
        is_required=False,
    ),
    Test("files.acl", "POSIX ACLs", "permissions are coarser than set", check_posix_acls, is_required=False),
)
