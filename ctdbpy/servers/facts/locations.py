# SPDX-License-Identifier: GPL-3.0-or-later
"""Where a share or an export lies: in a directory of this host, or inside CephFS or GlusterFS."""

from __future__ import annotations

import posixpath
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from typing import Final

from ctdbpy.config.schema.storage import CEPHFS, FILE_SYSTEMS, GLUSTERFS

CEPH, CEPH_NEW = "ceph", "ceph_new"
#: The VFS modules with which smbd reaches a file system itself, each with the kind of that.
DIRECT_MODULES: Final = {CEPH: CEPHFS, CEPH_NEW: CEPHFS, "glusterfs": GLUSTERFS}


@dataclass(frozen=True, slots=True)
class Share:
    """A directory that a server serves. is_parent: the shares are per-user subdirectories of it."""

    directory: str
    is_writable: bool = False
    is_parent: bool = False


@dataclass(frozen=True, slots=True)
class Location:
    """kind: CEPHFS or GLUSTERFS. name: that of the file system or volume; "" for Ceph's default one.

    user: the Ceph user of the mount. server: the host from which GlusterFS has got the volume's description.
    """

    kind: str
    name: str
    path: str
    user: str = ""
    server: str = ""

    def is_within(self, other: Location) -> bool:
        """Whether it lies at or below the other. Ceph's default file system may be any of the named ones."""
        is_same = self.kind == other.kind and (self.name == other.name or "" in (self.name, other.name))
        return is_same and is_within(self.path, other.path)

    def overlaps(self, other: Location) -> bool:
        """Whether the two may have files in common."""
        return self.is_within(other) or other.is_within(self)


@dataclass(frozen=True, slots=True)
class DirectLocation(Location):
    """A location that smbd reaches without a mount. module: one of `DIRECT_MODULES`.

    config_file: Ceph's configuration; "" for its default files.
    """

    module: str = CEPH
    config_file: str = ""

    @property
    def file_system(self) -> str:
        """Its file system or volume, for messages."""
        return FILE_SYSTEMS[self.kind].title + (f" {self.name!r}" if self.name else "")

    def __str__(self) -> str:
        return f"{self.name or self.kind}:{self.path}"


def direct_module(modules: Iterable[str]) -> str:
    """The one of a share's `vfs objects` that is in `DIRECT_MODULES`, or ""."""
    names = (posixpath.basename(each.partition(":")[0]).removesuffix(".so") for each in modules)
    return next((each for each in names if each in DIRECT_MODULES), "")


def from_parameters(module: str, share: str, path: str, value_of: Callable[[str], str]) -> DirectLocation:
    """The location of a share with one of `DIRECT_MODULES`. value_of: gives a parameter of it, or "".

    Of a path with a variable, it is the directory above. Source: vfs_ceph(8) and vfs_glusterfs(8).
    """
    path = join_path(posixpath.dirname(path.partition("%")[0]) if "%" in path else path, "")
    if (kind := DIRECT_MODULES[module]) == GLUSTERFS:
        return DirectLocation(kind, value_of(f"{module}:volume") or share, path, module=module)
    name, user, config_file = (value_of(f"{module}:{e}") for e in ("filesystem", "user_id", "config_file"))
    return DirectLocation(kind, name, path, user or "admin", module=module, config_file=config_file)


def join_path(root: str, below: str) -> str:
    """An absolute path in its shortest form. Both parts may begin with a slash."""
    return posixpath.normpath(f"/{root}/{below}").replace("//", "/")


def is_within(path: str, directory: str) -> bool:
    """Whether a path is this directory, or lies below it. Only the names count, not links."""
    above = split_path(directory)
    return split_path(path)[: len(above)] == above


def split_path(path: str) -> list[str]:
    """The names in a path."""
    return [name for name in path.split("/") if name not in ("", ".")]
