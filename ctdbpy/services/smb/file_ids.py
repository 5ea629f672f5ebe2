# SPDX-License-Identifier: GPL-3.0-or-later
"""The file ids that smbd computes, and what can be wrong with them.

Samba finds a file's locks by its device and inode number. A node's kernel picks the device number of a
network or FUSE file system at each mount. The VFS module `fileid` replaces it by one that all nodes share:
a hash of the mount's source (the algorithm `fsname`), or the `f_fsid` of statfs(2) (`fsid`).

Source: Samba's source3/modules/vfs_fileid.c.
"""

from __future__ import annotations

import os
from collections.abc import Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from itertools import permutations
from typing import Final

from ctdbpy.conditions import codes
from ctdbpy.conditions.condition import Condition
from ctdbpy.config.schema import mounts
from ctdbpy.config.schema.storage import CEPHFS
from ctdbpy.errors import ServiceError
from ctdbpy.services.runtime.event import ScriptEvent
from ctdbpy.services.smb.smb_conf import FILEID, MODULES, SambaConfiguration, split_list
from ctdbpy.services.storage import locations, space

#: The first one survives a change of the mount's source.
ALGORITHMS: Final = ("fsid", "fsname")
PARAMETER: Final = f"{FILEID}:algorithm"
#: Their source names servers or a device.
_VARYING_SOURCES: Final = ("ceph", "fuse.glusterfs", "gfs2", "ocfs2")


@dataclass(frozen=True, slots=True)
class FileSystems:
    """How some mounts relate, by their mount points.

    shares: by mount point and algorithm, the names of the shares that use it.
    twins: pairs that may show the same files. colliding: an algorithm, and a pair that it would confuse.
    """

    shares: dict[tuple[str, str], list[str]] = field(default_factory=dict)
    twins: set[tuple[str, str]] = field(default_factory=set)
    colliding: set[tuple[str, str, str]] = field(default_factory=set)


def find_unshared_locks(event: ScriptEvent, configuration: SambaConfiguration) -> Iterator[Condition]:
    """One condition for each file system that has another device number on another node. It may hang."""
    exposed = _exposed(configuration)
    paths = [shares[0][1] for shares in exposed.values()]
    elsewhere = space.ask_peers(event, event.state_dir("samba") / "devices", paths)
    for shares, path in zip(exposed.values(), paths, strict=True):
        devices = {each["device"] for each in elsewhere[path] if "device" in each}
        if devices and devices != {space.read_space(path)["device"]}:
            more = f"(and {len(shares) - 1} more)" if len(shares) > 1 else ""
            yield codes.SHARE_LOCKS_UNSHARED(share=shares[0][0], more=more)


def in_use(configuration: SambaConfiguration) -> dict[tuple[mounts.Mount, str], list[str]]:
    """By shared file system and algorithm, the names of the shares that use `fileid`."""
    found: dict[tuple[mounts.Mount, str], list[str]] = {}
    table = mounts.read_mounts()
    for name in configuration.sections:
        if FILEID in split_list(configuration.text(name, MODULES)) and (
            share := configuration.directory_of(name)
        ):
            mount = _mount_of(share.directory, table)
            chosen = configuration.value(name, PARAMETER) or configuration.value(name, f"{FILEID}:mapping")
            algorithm = (chosen or "fsname").partition("_")[0]
            # A branch cache has locks of its own.
            if mount and not mount.is_local and mount.kind != "fuse.ctdbpy-cache" and algorithm in ALGORITHMS:
                found.setdefault((mount, algorithm), []).append(name)
    return found


def compute(mount: mounts.Mount, algorithm: str) -> str:
    """What `fileid` puts in place of the device number. `fsid` may hang, and raises OSError."""
    return mount.source if algorithm == "fsname" else f"{os.statvfs(mount.mount_point).f_fsid:x}"


def compare(configuration: SambaConfiguration, further: Iterable[mounts.Mount] = ()) -> FileSystems:
    """Compare the file systems of the shares, and these. It may hang."""
    used = in_use(configuration)
    found = FileSystems({(mount.mount_point, algorithm): names for (mount, algorithm), names in used.items()})
    for one, other in permutations({*further, *(mount for mount, _ in used)}, 2):
        pair = one.mount_point, other.mount_point
        if not _are_distinct(one, other):
            found.twins.add(pair)
        elif "fuse.glusterfs" not in (one.kind, other.kind):  # Its inode numbers are random.
            with suppress(OSError):
                found.colliding.update((e, *pair) for e in ALGORITHMS if compute(one, e) == compute(other, e))
    return found


def risks(configuration: SambaConfiguration) -> Iterator[Condition]:
    """File ids that can differ after the next mount, or that two file systems have. It may hang."""
    for mount, shares in _exposed(configuration).items():
        if mount.device.startswith("0:"):
            yield codes.FILE_ID_MISSING(share=shares[0][0], mount_point=mount.mount_point)
    for mount, algorithm in in_use(configuration):
        if algorithm == "fsname" and mount.kind in _VARYING_SOURCES:
            yield codes.FILE_ID_UNSTABLE(mount_point=mount.mount_point)
    found = compare(configuration)
    for algorithm, one, other in sorted(found.colliding):
        if one > other and {(one, algorithm), (other, algorithm)} <= found.shares.keys():
            yield codes.FILE_IDS_COLLIDE(
                mount_point=one, other=other, algorithm=min({*ALGORITHMS} - {algorithm})
            )


def _are_distinct(one: mounts.Mount, other: mounts.Mount) -> bool:
    """Whether two mounts are known to be of different file systems."""
    if {locations.kind_of(each.mount_point) for each in (one, other)} != {CEPHFS}:
        return one.source != other.source
    with suppress(ServiceError, OSError):
        first, second = (locations.locate(each.mount_point) for each in (one, other))
        if first.name and second.name:
            return first.name != second.name
        # The default file system may be any of the named ones. But a pool belongs to only one.
        pools = {os.getxattr(each.mount_point, "ceph.dir.layout.pool") for each in (one, other)}
        return first.path == second.path and len(pools) > 1
    return False


def _exposed(configuration: SambaConfiguration) -> dict[mounts.Mount, list[tuple[str, str]]]:
    """By shared file system, the names and directories of its shares without `fileid`."""
    found: dict[mounts.Mount, list[tuple[str, str]]] = {}
    table = mounts.read_mounts()
    for name, directory in configuration.without_fileid().items():
        if (mount := _mount_of(directory, table)) is not None and not mount.is_disk:
            found.setdefault(mount, []).append((name, directory))
    return found


def _mount_of(directory: str, table: dict[str, mounts.Mount]) -> mounts.Mount | None:
    mount = mounts.containing_mount(directory, table)
    # On a local disk, it may lead through a link.
    return mounts.mount_of(directory) if mount is not None and mount.is_disk else mount
