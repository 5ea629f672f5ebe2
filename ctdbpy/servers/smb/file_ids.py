# SPDX-License-Identifier: GPL-3.0-or-later
"""Observes the file ids that smbd computes on this host. `facts.file_ids` explains them."""

from __future__ import annotations

import os
from collections.abc import Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from itertools import permutations
from pathlib import Path
from typing import Final

from ctdbpy.conditions import codes
from ctdbpy.conditions.condition import Condition
from ctdbpy.config.schema import mounts
from ctdbpy.config.schema.storage import CEPHFS
from ctdbpy.errors import ServiceError
from ctdbpy.runtime.node import Node
from ctdbpy.servers.facts.file_ids import ALGORITHMS, DEVICE, PARAMETER, FileIds, FileSystems
from ctdbpy.servers.smb.smb_conf import FILEID, MODULES, SambaConfiguration, split_list
from ctdbpy.servers.storage import locations

#: Their source names servers or a device.
_VARYING_SOURCES: Final = ("ceph", "fuse.glusterfs", "gfs2", "ocfs2")


@dataclass(frozen=True, slots=True)
class ExposedShares:
    """The shares of one file system whose locks depend on its device number. directory: that of the first."""

    mount: mounts.Mount
    directory: str
    names: list[str]


def observe(configuration: SambaConfiguration) -> FileIds:
    """The ids of the shares that use `fileid`. It may hang, and raises OSError."""
    ids: FileIds = {}
    for mount, algorithm in in_use(configuration):
        ids.setdefault(mount.mount_point, {})[algorithm] = compute(mount, algorithm)
    return ids


def provide_mount_table(node: Node) -> Condition | None:
    """Make the link /etc/mtab if it is missing, as systemd does. Returns why that has failed.

    Without it, `fileid` silently uses device numbers, which differ between the nodes.
    Source: Samba's source3/modules/vfs_fileid.c, `fileid_load_mount_entries`.
    """
    link = Path(node.option("CTDB_SYS_ETCDIR", "/etc"), "mtab")
    if link.exists():
        return None
    try:
        link.symlink_to("/proc/self/mounts")
    except OSError as error:
        return codes.MOUNT_TABLE_MISSING(path=str(link), error=error.strerror)
    return None


def observe_devices(exposed: Iterable[ExposedShares]) -> FileIds:
    """The ids of the shares without `fileid`. It may hang."""
    ids: FileIds = {}
    for each in exposed:
        with suppress(OSError):  # The check of the directories reports a missing one.
            ids[each.mount.mount_point] = {DEVICE: str(os.stat(each.directory).st_dev)}
    return ids


def find_exposed(configuration: SambaConfiguration) -> list[ExposedShares]:
    """The shares without `fileid`, for each shared file system that has some."""
    found: dict[mounts.Mount, ExposedShares] = {}
    table = mounts.read_mounts()
    for name, directory in configuration.without_fileid().items():
        mount = _mount_of(directory, table)
        if mount is not None and not mount.is_disk:
            found.setdefault(mount, ExposedShares(mount, directory, [])).names.append(name)
    return list(found.values())


def in_use(configuration: SambaConfiguration) -> dict[tuple[mounts.Mount, str], list[str]]:
    """By shared file system and algorithm, the names of the shares that use `fileid`."""
    found: dict[tuple[mounts.Mount, str], list[str]] = {}
    table = mounts.read_mounts()
    for name in configuration.sections:
        share = configuration.directory_of(name)
        if share is None or FILEID not in split_list(configuration.text(name, MODULES)):
            continue
        mount = _mount_of(share.directory, table)
        # A branch cache has locks of its own.
        if mount is None or mount.is_local or mount.kind == "fuse.ctdbpy-cache":
            continue
        chosen = configuration.value(name, PARAMETER) or configuration.value(name, f"{FILEID}:mapping")
        algorithm = (chosen or "fsname").partition("_")[0]
        if algorithm in ALGORITHMS:
            found.setdefault((mount, algorithm), []).append(name)
    return found


def compute(mount: mounts.Mount, algorithm: str) -> str:
    """What `fileid` puts in place of the device number. `fsid` may hang, and raises OSError."""
    return mount.source if algorithm == "fsname" else f"{os.statvfs(mount.mount_point).f_fsid:x}"


def compare(configuration: SambaConfiguration, further: Iterable[mounts.Mount] = ()) -> FileSystems:
    """Find out how the file systems of this host's shares, and these, relate to each other. It may hang."""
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
    for exposed in find_exposed(configuration):
        if exposed.mount.device.startswith("0:"):
            yield codes.FILE_ID_MISSING(share=exposed.names[0], mount_point=exposed.mount.mount_point)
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


def _mount_of(directory: str, table: dict[str, mounts.Mount]) -> mounts.Mount | None:
    mount = mounts.containing_mount(directory, table)
    # On a local disk, it may lead through a link.
    return mounts.mount_of(directory) if mount is not None and mount.is_disk else mount
