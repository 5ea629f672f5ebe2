# SPDX-License-Identifier: GPL-3.0-or-later
"""Knows on which mounts the shares of a server belong, and finds those that are not mounted.

A share is expected on a mount if /etc/fstab says so, or if the last check has found a share on that mount.
All other shares may lie on the local disk. Nothing here can hang in a cluster file system.
"""

from __future__ import annotations

import os
from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from ctdbpy.conditions import codes
from ctdbpy.conditions.condition import Condition
from ctdbpy.config.schema import mounts
from ctdbpy.errors import CheckError
from ctdbpy.services.facts.locations import Share, is_within
from ctdbpy.services.runtime.event import ScriptEvent
from ctdbpy.services.runtime.state import Lifetime, StateFile
from ctdbpy.services.storage.file_server import FileServer

#: By mount point, `Mount.is_local`.
MountPoints = dict[str, bool]

#: For each service, where its last check has found shares. The daemon's storage driver reads it, too.
REMEMBERED: Final = StateFile("{}.mounts", MountPoints, Lifetime.LASTING)


@dataclass(frozen=True, slots=True)
class Obstacle:
    """Why a node must not serve. must_stop: False if the server itself refuses the shares concerned."""

    reason: Condition
    must_stop: bool = True


def remembered(event: ScriptEvent, file_server: FileServer) -> MountPoints:
    """The mounts on which the last check has found shares."""
    return REMEMBERED.of(file_server.service).read(event) or {}


def add_share(found: MountPoints, known: MountPoints, mount: mounts.Mount, paths: Collection[str]) -> None:
    """Add the mounts on which a share belongs to `found`.

    known: those of the last check. mount: where the share is now. paths: its own, with and without links.
    """
    if not _is_shared(mount, known):
        # A mount that has gone since the guard last looked must not be forgotten.
        for mount_point, was_local in known.items():
            if any(is_within(path, mount_point) for path in paths):
                found[mount_point] = was_local
    if mount.mount_point != "/":
        found.setdefault(mount.mount_point, mount.is_local)


def find_unmounted(event: ScriptEvent, file_server: FileServer) -> Obstacle | None:
    """Why a share is not on its file system. Raises CheckError if the shares are unknown."""
    known = remembered(event, file_server)
    last_check = REMEMBERED.of(file_server.service).path(event)
    fstab = Path(event.option("CTDB_SYS_ETCDIR", "/etc"), "fstab")
    # By mount point, the file that expects it.
    in_fstab = dict.fromkeys(_lost_of_fstab(fstab), fstab)
    lost = dict.fromkeys(_lost_since(known), last_check) | in_fstab
    if not lost:
        return None
    try:
        shares = file_server.shares()
    except CheckError as error:
        if last_check not in lost.values():
            raise
        # The configuration itself may lie on the file system that is gone.
        return Obstacle(codes.CONFIGURATION_UNMOUNTED(mount_point=next(iter(lost)), error=error))

    obstacle = None
    for share in shares:
        mount = mounts.mount_of(share.directory)
        if mount is None or mount.kind == "autofs":
            continue
        # A mount inside a shared one may have been removed on purpose, unless fstab still has it.
        missed = in_fstab if _is_shared(mount, known) else lost
        for obstacle in _obstacles_of(file_server, share, mount, missed):
            if obstacle.must_stop:
                return obstacle
    return obstacle


def _obstacles_of(
    file_server: FileServer, share: Share, mount: mounts.Mount, lost: Mapping[str, Path]
) -> Iterator[Obstacle]:
    """One for each lost mount between a share and the mount on which it lies now."""
    # Only a local disk is certain to answer.
    path = os.path.realpath(share.directory) if mount.is_disk else os.path.normpath(share.directory)
    for mount_point, source in lost.items():
        if is_within(path, mount_point) and is_within(mount_point, mount.mount_point):
            reason = codes.DIRECTORY_UNMOUNTED(
                mount_point=mount_point, what=file_server.directory_label, path=path, source=source
            )
            may_refuse = file_server.refuses_missing and mount.is_local and not share.is_parent
            yield Obstacle(reason, must_stop=not may_refuse or os.path.isdir(path))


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
