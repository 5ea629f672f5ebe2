# SPDX-License-Identifier: GPL-3.0-or-later
"""Opens the directory of a share or an export, as it is or as a change would leave it."""

from __future__ import annotations

import os
import stat
from collections.abc import Iterable, Iterator
from contextlib import AbstractContextManager, contextmanager
from pathlib import Path
from typing import Final

from ctdbpy.errors import ServiceError
from ctdbpy.nas.access.model.permissions import Permissions
from ctdbpy.nas.access.model.sessions import Parts, format_path
from ctdbpy.nas.access.tree_permissions import read_permissions
from ctdbpy.nas.core.steps import Operation, Step
from ctdbpy.nas.entries import Share
from ctdbpy.nas.hosts import share_storage
from ctdbpy.runtime.node import Node
from ctdbpy.servers.facts.locations import DirectLocation
from ctdbpy.servers.storage import acls, direct_directory, expected_mounts, shared_directory
from ctdbpy.servers.storage.cephfs_sessions import Sessions
from ctdbpy.servers.storage.shared_directory import MountedDirectory, OpenDirectory, Status

_OPEN_FOLDER: Final = Permissions(0, 0, stat.S_IFDIR | 0o755, tuple(acls.posix_entries(0o755, ())))


@contextmanager
def opened(node: Node, top: Parts, location: DirectLocation | None) -> Iterator[OpenDirectory]:
    """Open a directory as smbd reaches it: through the mount, or through libcephfs. Raises CtdbpyError."""
    path = format_path(top)
    if not top or "%" in path:
        raise ServiceError("cannot read its directory: the path depends on the client")
    if location is not None:
        with Sessions() as sessions, direct_directory.opened(sessions, location, creates=False) as found:
            yield found
    else:
        for mount_point in expected_mounts.missing_mount_points(node, [path]).values():
            raise ServiceError(f"cannot read its directory: '{mount_point}' is not mounted")
        with shared_directory.opened(_without_roots_links(path), creates=False) as file:
            yield MountedDirectory(file)


def read_parents(top: Parts, location: DirectLocation | None) -> tuple[Permissions, ...]:
    """The permissions of the folders above a directory. Without a mount, they count as open."""
    if location is not None:
        return (_OPEN_FOLDER,) * len(top)
    return tuple(read_permissions(MountedDirectory(format_path(top[:depth]))) for depth in range(len(top)))


def rehearse(directory: OpenDirectory, share: Share, steps: Iterable[Step]) -> OpenDirectory:
    """A view of a share's directory with the permissions that these steps would give it."""
    view = _Rehearsal(directory)
    for step in steps:
        if step["operation"] == Operation.GRANT:
            share_storage.grant(view, share, *step["ids"])
        elif step["operation"] == Operation.ADMIT_ADMINS:
            share_storage.admit_admins(view)
    return view


def _without_roots_links(path: str) -> str:
    """Resolve the links in the path of an adopted share, but only those that no client can have made."""
    resolved = Path("/")
    for part in Path(path).parts[1:]:
        parent, resolved = resolved, resolved / part
        if resolved.is_symlink() and parent.stat().st_uid == 0 and not parent.stat().st_mode & 0o022:
            resolved = Path(os.path.normpath(parent / resolved.readlink()))
    return str(resolved)


class _Rehearsal:
    """An `OpenDirectory` that keeps the changes of its own permissions in memory."""

    def __init__(self, real: OpenDirectory) -> None:
        self._real = real
        self._status = real.status()
        self._attributes: dict[str, bytes] = {}

    def status(self) -> Status:
        return self._status

    def chown(self, uid: int, gid: int) -> None:
        if uid != -1:
            self._status = self._status._replace(st_uid=uid)
        if gid != -1:
            self._status = self._status._replace(st_gid=gid)

    def chmod(self, mode: int) -> None:
        self._status = self._status._replace(st_mode=stat.S_IFDIR | mode)

    def attribute(self, name: str) -> bytes:
        return self._attributes[name] if name in self._attributes else self._real.attribute(name)

    def set_attribute(self, name: str, value: bytes) -> None:
        self._attributes[name] = value
        if name == acls.ACCESS_XATTR:
            self.chmod(acls.mode_with(self._status.st_mode, acls.unpack_posix(value)))

    def remove_attribute(self, name: str) -> None:
        self._attributes[name] = b""

    def attribute_names(self) -> list[str]:
        return list({*self._real.attribute_names(), *self._attributes})

    def is_immutable(self) -> bool:
        return self._real.is_immutable()

    def mount_id(self) -> int:
        return self._real.mount_id()

    def has_files(self) -> bool:
        return self._real.has_files()

    def names(self) -> list[str]:
        return self._real.names()

    def folder_names(self) -> list[str]:
        return self._real.folder_names()

    def sync(self) -> None:
        self._real.sync()

    def scratch(self) -> AbstractContextManager[OpenDirectory]:
        return self._real.scratch()

    def child(self, name: str) -> AbstractContextManager[OpenDirectory]:
        return self._real.child(name)
