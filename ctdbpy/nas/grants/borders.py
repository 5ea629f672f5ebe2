# SPDX-License-Identifier: GPL-3.0-or-later
"""Finds what lies in the directory of a share, but does not belong to that share.

Paths are not enough: a share may reach its directory through a link or a bind mount, and a folder may be
renamed during a walk. So the directories on the same file system are identified by their inodes. No other
file system is touched, because it may hang.
"""

from __future__ import annotations

import os
import posixpath
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Final

from ctdbpy.config.schema import mounts
from ctdbpy.nas.access.model import closed_files
from ctdbpy.nas.access.model.sessions import Parts, format_path, is_within, split_path
from ctdbpy.nas.access.model.smb import SmbShare
from ctdbpy.nas.access.tree_permissions import Borders, Place, read_permissions
from ctdbpy.nas.entries import Target
from ctdbpy.nas.grants.snapshot import Snapshot
from ctdbpy.runtime import configured
from ctdbpy.runtime.node import Node
from ctdbpy.servers.storage.acls import Trustee
from ctdbpy.servers.storage.shared_directory import MountedDirectory

OWN_FILE: Final = "it belongs to the cluster"


@dataclass(slots=True)
class Surroundings:
    """What else is served in and beside the directory of a share.

    Attributes:
        twins: The other shares of the same directory.
        neighbours: The directories of all other shares and exports on its file system.
    """

    borders: Borders
    twins: list[SmbShare] = field(default_factory=list)
    neighbours: list[str] = field(default_factory=list)

    def has_neighbour_granted_to(self, trustees: set[Trustee]) -> bool:
        for path in self.neighbours:
            with suppress(OSError):
                if trustees & closed_files.grantees(read_permissions(MountedDirectory(path))):
                    return True
        return False


def survey(node: Node, snapshot: Snapshot, share: SmbShare) -> Surroundings:
    """Raises CtdbpyError."""
    is_mounted = snapshot.configuration.location_of(share.name) is None
    inodes = _Inodes(format_path(share.top) if is_mounted else None)
    places: dict[Place, str] = {}
    by_inode: dict[int, str] = {}
    found = Surroundings(Borders())
    for top, other in _served(snapshot, share):
        inode = inodes.of(format_path(top))
        if top == share.top or (inode is not None and inode == inodes.top):
            if other is not None:
                found.twins.append(other)
            continue
        reason = f"it belongs to the share {other.name!r}" if other else "it is an NFS export of its own"
        if is_within(top, share.top):
            places.setdefault(top[len(share.top) :], reason)
        if inode is not None:
            by_inode.setdefault(inode, reason)
            found.neighbours.append(format_path(top))

    own = {inodes.of(path) for path in own_files(node, snapshot)} - {inodes.top}
    own_inodes = dict.fromkeys(filter(None, own), OWN_FILE)
    found.borders = Borders(places, by_inode, inodes.mounts_below(), own_inodes)
    return found


def own_files(node: Node, snapshot: Snapshot) -> Iterator[str]:
    """The cluster's own files and folders that may lie in a share."""
    settings = configured.settings(node)
    if settings.lock and settings.lock.startswith("/"):
        yield settings.lock
        yield posixpath.dirname(settings.lock)
    if settings.disk_heartbeat:
        yield settings.disk_heartbeat
    for option in ("CTDB_BACKUP_DIR", "CTDB_PERSISTENT_DB_BACKUP_DIR"):
        if node.option(option):
            yield node.option(option)
    for target in snapshot.document.values(Target):
        yield from target.paths


def _served(snapshot: Snapshot, share: SmbShare) -> Iterator[tuple[Parts, SmbShare | None]]:
    """The directories of the other shares, and then of the exports. A path ends before its first variable."""
    for other in snapshot.shares.values():
        if other.name != share.name and other.is_for_files and other.top:
            depth = next((index for index, name in enumerate(other.top) if "%" in name), len(other.top))
            yield other.top[:depth], other
    for top in snapshot.exports:
        yield top, None


class _Inodes:
    """Looks up paths on the file system of one directory. top: None if smbd reaches that without a mount."""

    def __init__(self, top: str | None) -> None:
        self._path = top
        self._mount = mounts.mount_of(top) if top else None
        self._status = os.stat(top) if top else None
        self.top = self._status.st_ino if self._status else None

    def of(self, path: str) -> int | None:
        """The inode number; None for a path that is missing, or on another file system."""
        if self._mount is None or self._status is None:
            return None
        mount = mounts.mount_of(path)
        if mount is None or mount.device != self._mount.device:
            return None
        if self._has_other_mount_above(path):
            return None
        with suppress(OSError):
            status = os.stat(path)
            return status.st_ino if status.st_dev == self._status.st_dev else None
        return None

    def mounts_below(self) -> set[Place]:
        if self._path is None:
            return set()
        top = split_path(os.path.realpath(self._path))
        points = map(split_path, mounts.read_mounts())
        return {each[len(top) :] for each in points if each != top and is_within(each, top)}

    def _has_other_mount_above(self, path: str) -> bool:
        """`mounts.mount_of` does not see a mount inside a cluster file system."""
        assert self._mount is not None
        mount = mounts.containing_mount(path, mounts.read_mounts())
        return mount is not None and not mount.is_disk and mount.device != self._mount.device
