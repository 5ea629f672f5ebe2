# SPDX-License-Identifier: GPL-3.0-or-later
"""Where a directory lies inside CephFS or GlusterFS, for programs that do not use this host's mount."""

from __future__ import annotations

import os
import re
from collections.abc import Callable, Iterable
from contextlib import suppress
from dataclasses import dataclass
from functools import cache
from pathlib import PurePosixPath
from typing import Final

from ctdbpy.config.schema import mounts
from ctdbpy.config.schema.fuse_clients import FUSE_CLIENTS, fuse_command, parse_options
from ctdbpy.config.schema.storage import CEPHFS, FILE_SYSTEMS, GLUSTERFS
from ctdbpy.errors import ServiceError

CEPH, CEPH_NEW = "ceph", "ceph_new"
#: The VFS modules with which smbd reaches a file system itself, each with the kind of that.
DIRECT_MODULES: Final = {CEPH: CEPHFS, CEPH_NEW: CEPHFS, "glusterfs": GLUSTERFS}

_read_mounts = cache(mounts.read_mounts)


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
        return is_same and PurePosixPath("/", self.path).is_relative_to(PurePosixPath("/", other.path))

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
    names = (os.path.basename(each.partition(":")[0]).removesuffix(".so") for each in modules)
    return next((each for each in names if each in DIRECT_MODULES), "")


def from_parameters(module: str, share: str, path: str, value_of: Callable[[str], str]) -> DirectLocation:
    """The location of a share with one of `DIRECT_MODULES`. value_of: gives a parameter of it, or "".

    Of a path with a variable, it is the directory above. Source: vfs_ceph(8) and vfs_glusterfs(8).
    """
    path = _join(os.path.dirname(path.partition("%")[0]) if "%" in path else path, "")
    if (kind := DIRECT_MODULES[module]) == GLUSTERFS:
        return DirectLocation(kind, value_of(f"{module}:volume") or share, path, module=module)
    name, user, config_file = (value_of(f"{module}:{e}") for e in ("filesystem", "user_id", "config_file"))
    return DirectLocation(kind, name, path, user or "admin", module=module, config_file=config_file)


def all_within(path: str) -> list[Location]:
    """What a directory of this host has of the two file systems: by its own mount, and by those below it."""
    table, found = _read_mounts(), []
    if (mount := mounts.containing_mount(path, table)) and mount.is_disk:
        path = os.path.realpath(path)
    path = os.path.normpath(path)
    for each in (path, *(at for at in table if at.startswith(f"{path.rstrip('/')}/"))):
        with suppress(ServiceError):
            found += [locate(each)] if kind_of(each) else []
    return found


def kind_of(path: str) -> str:
    """CEPHFS, GLUSTERFS, or "" for another file system. The path must not lead through symbolic links."""
    mount = mounts.containing_mount(path, _read_mounts())
    kinds = (CEPHFS, GLUSTERFS)
    return next((each for each in kinds if mount and mount.kind in FILE_SYSTEMS[each].mount_kinds), "")


def locate(path: str) -> Location:
    """Where a path on one of the two file systems lies. Raises ServiceError."""
    mount, kind = mounts.containing_mount(path, _read_mounts()), kind_of(path)
    assert mount is not None and kind
    below = f"{mount.root}/{PurePosixPath(path).relative_to(mount.mount_point)}"
    if mount.kind in FUSE_CLIENTS:
        return from_command_line(kind, _fuse_command(mount), below)
    return from_kernel_mount(mount.source, mount.options, below)


def from_command_line(kind: str, words: tuple[str, ...], below: str) -> Location:
    """The location of a path below the root of a FUSE mount, by its client's command line."""
    options = parse_options(words)

    def option(*names: str) -> str:
        return next((options[each] for each in names if each in options), "")

    if kind == CEPHFS:
        user = option("id", "user") or option("name", "n").removeprefix("client.") or "admin"
        path = _join(option("client_mountpoint", "r"), below)
        return Location(kind, option("client_fs", "client_mds_namespace"), path, user=user)
    volume, _, directory = option("volfile_id").strip("/").partition("/")
    path = _join(directory or option("subdir_mount"), below)
    return Location(kind, volume, path, server=option("volfile_server", "s"))


def from_kernel_mount(source: str, options: str, below: str) -> Location:
    """The same for the kernel's CephFS client. Source: mount.ceph(8)."""
    values = {name: value for name, _, value in (each.partition("=") for each in options.split(","))}
    if new := re.fullmatch(r"([^@]+)@[^.]*\.([^=]+)=(/.*)", source):
        return Location(CEPHFS, new[2], _join(new[3], below), user=new[1])
    path = _join(source.partition("/")[2], below)
    return Location(CEPHFS, values.get("mds_namespace", ""), path, user=values.get("name", "guest"))


def fuse_options(mount: mounts.Mount) -> dict[str, str]:
    """The options of the process that serves a FUSE mount, with "_" in their names. Raises ServiceError."""
    return parse_options(_fuse_command(mount))


@cache
def _fuse_command(mount: mounts.Mount) -> tuple[str, ...]:
    if words := fuse_command(mount, _read_mounts()):
        return words
    raise ServiceError(f"cannot find the process that serves '{mount.mount_point}'")


def _join(root: str, below: str) -> str:
    return os.path.normpath(f"/{root}/{below}").replace("//", "/")
