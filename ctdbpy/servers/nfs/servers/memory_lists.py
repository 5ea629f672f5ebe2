# SPDX-License-Identifier: GPL-3.0-or-later
"""Keeps lists of clients in memory, by a tmpfs on their directory, so that a full disk costs no locks.

These are the list of a rpc.statd that systemd has started, and that of the clients which NFS-Ganesha takes
over. Neither has to outlast a reboot, because the cluster's database has the clients. A mount leaves the
site's units and configuration as they are.
"""

from __future__ import annotations

import os
import stat
from contextlib import suppress
from pathlib import Path
from typing import Final

from ctdbpy.config.schema import mounts
from ctdbpy.runtime import commands

_SOURCE: Final = "ctdbpy-nfs"
_TIMEOUT_S: Final = 5.0


def mount(directory: Path) -> None:
    """Cover the directory, unless it is in memory already. Raises ServiceError and OSError."""
    current = mounts.mount_of(str(directory))
    if current and current.kind == "tmpfs" and current.mount_point in ("/run", str(directory)):
        return
    # rpc.statd runs as the owner of its directory.
    old = directory.stat()
    options = f"nosuid,nodev,noexec,uid={old.st_uid},gid={old.st_gid},mode={stat.S_IMODE(old.st_mode):o}"
    with suppress(OSError):  # The host has no SELinux.
        label = os.getxattr(directory, "security.selinux").rstrip(b"\0").decode()
        options += f',context="{label}"'
    commands.run(["mount", "-t", "tmpfs", "-o", options, _SOURCE, str(directory)], timeout_s=_TIMEOUT_S)


def unmount() -> None:
    """Undo `mount`, if possible."""
    for each in mounts.mounts_of_type("tmpfs"):
        if each.source == _SOURCE:
            commands.run(["umount", "--lazy", each.mount_point], timeout_s=_TIMEOUT_S, check=False)
