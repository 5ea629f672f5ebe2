# SPDX-License-Identifier: GPL-3.0-or-later
"""Finds where a mounted directory lies inside CephFS or GlusterFS, for programs that use no mount."""

from __future__ import annotations

import os
import re
from contextlib import suppress
from functools import cache
from pathlib import PurePosixPath

from ctdbpy.config.schema import mounts
from ctdbpy.config.schema.fuse_clients import FUSE_CLIENTS, fuse_command, parse_options
from ctdbpy.config.schema.storage import CEPHFS, FILE_SYSTEMS, GLUSTERFS
from ctdbpy.errors import ServiceError
from ctdbpy.servers.facts.locations import Location, join_path

_read_mounts = cache(mounts.read_mounts)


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


def mounted_at(location: Location) -> list[str]:
    """The directories of this host that are a location, or a part of it. Raises ServiceError."""
    found = []
    for mount_point in filter(kind_of, _read_mounts()):
        top = locate(mount_point)
        if location.is_within(top):
            found.append(str(mount_point / PurePosixPath(location.path).relative_to(top.path)))
        elif top.is_within(location):
            found.append(mount_point)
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
        path = join_path(option("client_mountpoint", "r"), below)
        return Location(kind, option("client_fs", "client_mds_namespace"), path, user=user)
    volume, _, directory = option("volfile_id").strip("/").partition("/")
    path = join_path(directory or option("subdir_mount"), below)
    return Location(kind, volume, path, server=option("volfile_server", "s"))


def from_kernel_mount(source: str, options: str, below: str) -> Location:
    """The same for the kernel's CephFS client. Source: mount.ceph(8)."""
    values = {name: value for name, _, value in (each.partition("=") for each in options.split(","))}
    if new := re.fullmatch(r"([^@]+)@[^.]*\.([^=]+)=(/.*)", source):
        return Location(CEPHFS, new[2], join_path(new[3], below), user=new[1])
    path = join_path(source.partition("/")[2], below)
    return Location(CEPHFS, values.get("mds_namespace", ""), path, user=values.get("name", "guest"))


def fuse_options(mount: mounts.Mount) -> dict[str, str]:
    """The options of the process that serves a FUSE mount, with "_" in their names. Raises ServiceError."""
    return parse_options(_fuse_command(mount))


@cache
def _fuse_command(mount: mounts.Mount) -> tuple[str, ...]:
    if words := fuse_command(mount, _read_mounts()):
        return words
    raise ServiceError(f"cannot find the process that serves '{mount.mount_point}'")
