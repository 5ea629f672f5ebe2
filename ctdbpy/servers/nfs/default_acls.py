# SPDX-License-Identifier: GPL-3.0-or-later
"""Finds the default ACL that `export add` of releases up to 0.5 has given a group's directory."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from ctdbpy.conditions import codes
from ctdbpy.conditions.condition import Condition
from ctdbpy.runtime.node import Node
from ctdbpy.servers.storage import acls
from ctdbpy.servers.storage.directories import probe_in_child
from ctdbpy.servers.storage.shared_directory import attribute

_TIMEOUT_S: Final = 30.0
#: `ganesha_acls.complete` may have added a mask.
_FOR_GROUP: Final = tuple(map(acls.pack_posix, (acls.posix_entries(0o770, ()), acls.masked_entries(0o770))))


def find_risks(node: Node, paths: Sequence[str]) -> list[Condition]:
    """The exports at these paths whose clients' umask has no effect. Raises CheckError."""

    def has_it(path: str) -> bool:
        # A share with Windows ACLs needs its default ACL.
        return attribute(path, acls.DEFAULT_XATTR) in _FOR_GROUP and not attribute(path, acls.WINDOWS_XATTR)

    try:
        results = probe_in_child(paths, has_it, state=node.state_dir("default-acls"), timeout_s=_TIMEOUT_S)
    except TimeoutError as error:
        return [codes.CHECK_FAILED(error=f"cannot read the ACLs of the exports: {error}")]
    found = zip(paths, results, strict=True)
    return [codes.NFS_UMASK_IGNORED(path=path) for path, result in found if result is True]
