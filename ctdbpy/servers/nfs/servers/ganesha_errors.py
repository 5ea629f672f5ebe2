# SPDX-License-Identifier: GPL-3.0-or-later
"""Finds the cause in the error with which NFS-Ganesha refuses an export over D-Bus.

Its parser reports the cause first, and then one error for each block around it. If the FSAL cannot open the
directory, only the log has the cause, and the errors begin with the block FSAL.

Source: nfs-ganesha's gsh_export_addexport, and populate_posix_file_systems in src/FSAL/localfs.c.
"""

from __future__ import annotations

import re
from pathlib import Path
from typing import Final

from ctdbpy.config.schema import mounts

#: The FSAL VFS skips these kinds of file system, or usually gets no file handles from them.
_NOT_EXPORTABLE: Final = frozenset({"nfs", "nfs4", "overlay", "ramfs", "tmpfs", "vboxsf"})
_DETAIL: Final = re.compile(r"Config File \(.*?:\d+\): (.+)")
_MISSING_FSAL: Final = re.compile(r"Failed to load FSAL \((\w+)\)")


def explain(error: str, path: str, log: Path) -> str:
    """One cause, in plain words if it is a known one. error: the text of the server's answer."""
    if found := _MISSING_FSAL.search(error):
        return f"NFS-Ganesha cannot load its FSAL {found[1]}; install nfs-ganesha-{found[1].lower()}"
    detail = _DETAIL.search(error)
    cause = detail[1] if detail else error
    if "validation errors in block FSAL" in cause:
        mount = mounts.mount_of(path)
        if mount and mount.kind in _NOT_EXPORTABLE:
            return f"it is on {mount.kind}, which NFS-Ganesha cannot export; use another file system"
        return f"NFS-Ganesha cannot open the directory; see 'journalctl -u nfs-ganesha' or '{log}'"
    return f"see '{log}': {' '.join(cause.split())}"
