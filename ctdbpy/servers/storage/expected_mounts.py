# SPDX-License-Identifier: GPL-3.0-or-later
"""Knows on which mounts the shares of a server belong, and finds those that are not mounted.

A share is expected on a mount if /etc/fstab says so, or if the last check has found a share on that mount.
All other shares may lie on the local disk. Nothing here can hang in a cluster file system.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Collection, Iterator
from pathlib import Path
from typing import Final

from ctdbpy.conditions import codes
from ctdbpy.conditions.condition import Condition
from ctdbpy.config.schema import mounts
from ctdbpy.errors import CheckError, ServiceError
from ctdbpy.runtime.node import Node
from ctdbpy.runtime.state import Lifetime, Marker, StateFile
from ctdbpy.servers.facts.locations import is_within
from ctdbpy.servers.storage.file_server import FileServer

#: By mount point, `Mount.is_local`.
MountPoints = dict[str, bool]
#: By the path of a share, why it is not on its file system.
Unmounted = dict[str, Condition]

#: For each service, where its last check has found shares. The daemon's storage driver reads it, too.
REMEMBERED: Final = StateFile("{}.mounts", MountPoints, Lifetime.LASTING)
OF_LUNS: Final = StateFile("lun-mounts", MountPoints, Lifetime.LASTING)
#: For each service: its last event had the option that turns the checks off.
SKIPPED: Final = Marker("shares/{}/skipped")


def remembered(node: Node, file_server: FileServer) -> MountPoints:
    """The mounts on which the last check has found shares."""
    return REMEMBERED.of(file_server.service).read(node) or {}


def add_share(found: MountPoints, known: MountPoints, mount: mounts.Mount, paths: Collection[str]) -> None:
    """Add the mounts on which a share belongs to `found`.

    known: those of the last check. mount: where the share is now. paths: its own, with and without links.
    """
    if not _is_shared(mount, known):
        # A mount that has gone since the guard last looked must not be forgotten.
        for path in paths:
            keep_share(found, known, path)
    if mount.mount_point != "/":
        found.setdefault(mount.mount_point, mount.is_local)


def keep_share(found: MountPoints, known: MountPoints, path: str) -> None:
    """Like `add_share`, for a share that cannot be reached: it belongs where it was."""
    for mount_point, was_local in known.items():
        if is_within(path, mount_point):
            found[mount_point] = was_local


def find_unmounted(node: Node, file_server: FileServer) -> Unmounted:
    """The shares of a server that are not on their file systems. Raises as `find_unmounted_paths`."""
    return find_unmounted_paths(
        node,
        REMEMBERED.of(file_server.service),
        file_server.directory_label,
        lambda: [share.directory for share in file_server.shares()],
    )


def find_unmounted_luns(node: Node, files: Collection[str]) -> Unmounted:
    """Those of these backing files that are not on their file systems."""
    return find_unmounted_paths(node, OF_LUNS, "the LUN", lambda: files)


def missing_mount_points(node: Node, paths: Collection[str]) -> dict[str, str]:
    """For those of these paths that a server of this node keeps closed, the mount point that they lack.

    It is for commands, which know neither a path's server nor that server's options.
    """
    found = {}
    for script, service, memory in (
        ("50.samba", "samba", REMEMBERED.of("samba")),
        ("60.nfs", "nfs", REMEMBERED.of("nfs")),
        ("70.iscsi", "iscsi", OF_LUNS),
    ):
        if node.is_enabled(script) and not SKIPPED.of(service).exists(node):
            for path, reason in find_unmounted_paths(node, memory, "", lambda: paths).items():
                found[path] = reason.fact("mount_point")
    return found


def find_unmounted_paths(
    node: Node, memory: StateFile[MountPoints], what: str, read_paths: Callable[[], Collection[str]]
) -> Unmounted:
    """The paths that are not on their file systems. what: their name in messages.

    If the paths are unknown, this raises CheckError, or ServiceError if a mount that had some is gone.
    """
    known = memory.read(node) or {}
    last_check = memory.path(node)
    fstab = Path(node.option("CTDB_SYS_ETCDIR", "/etc"), "fstab")
    # By mount point, the file that expects it.
    in_fstab = dict.fromkeys(_lost_of_fstab(fstab), fstab)
    lost = dict.fromkeys(_lost_since(known), last_check) | in_fstab
    if not lost:
        return {}
    try:
        paths = read_paths()
    except CheckError as error:
        if last_check not in lost.values():
            raise
        # The configuration itself may lie on the file system that is gone.
        raise ServiceError(codes.CONFIGURATION_UNMOUNTED(mount_point=next(iter(lost)), error=error)) from None

    found = {}
    for path in paths:
        mount = mounts.mount_of(path)
        if mount is None or mount.kind == "autofs":
            continue
        # Only a local disk is certain to answer.
        real = os.path.realpath(path) if mount.is_disk else os.path.normpath(path)
        # A mount inside a shared one may have been removed on purpose, unless fstab still has it.
        missed = in_fstab if _is_shared(mount, known) else lost
        for at, source in missed.items():
            if is_within(real, at) and is_within(at, mount.mount_point):
                found[path] = codes.DIRECTORY_UNMOUNTED(mount_point=at, what=what, path=real, source=source)
    return found


def _lost_since(known: MountPoints) -> Iterator[str]:
    """Those of these mounts that are gone, or that a local disk has replaced."""
    table = mounts.read_mounts()
    if not table:
        return  # The mounts are unknown.
    for mount_point, was_local in known.items():
        if mount_point not in table or (table[mount_point].is_local and not was_local):
            yield mount_point


def _lost_of_fstab(fstab: Path) -> Iterator[str]:
    """The mount points of this file that are plain directories of a local disk."""
    for mount_point in mounts.fstab_mount_points(fstab):
        mount = mounts.mount_of(mount_point)
        if mount is not None and mount.is_disk and os.path.realpath(mount_point) != mount.mount_point:
            yield os.path.realpath(mount_point)


def _is_shared(mount: mounts.Mount, known: Collection[str]) -> bool:
    """Whether other nodes see this mount. A directory bound from a disk counts only if it has had shares."""
    return not mount.is_local and (not mount.is_disk or mount.mount_point in known)
