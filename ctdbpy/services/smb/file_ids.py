# SPDX-License-Identifier: GPL-3.0-or-later
"""Finds shares whose nodes do not see each other's locks.

Samba finds a file's locks by its device and inode number. A node's kernel picks the device number of a
network or FUSE file system at each mount. The VFS module `fileid` replaces it by one that all nodes share.
"""

from __future__ import annotations

import os
from collections.abc import Iterator

from ctdbpy.conditions import codes
from ctdbpy.conditions.condition import Condition
from ctdbpy.config.schema import mounts
from ctdbpy.services.runtime.event import ScriptEvent
from ctdbpy.services.smb.smb_conf import FILEID, MODULES, SambaConfiguration, split_list
from ctdbpy.services.storage import space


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


def computed(configuration: SambaConfiguration) -> dict[str, str]:
    """By algorithm and mount point, what `fileid` puts in place of the device number. It may hang.

    Source: Samba's source3/modules/vfs_fileid.c.
    """
    # A branch cache has locks of its own.
    table = {at: each for at, each in mounts.read_mounts().items() if each.kind != "fuse.ctdbpy-cache"}
    used = set()
    for name in configuration.sections:
        if FILEID in split_list(configuration.text(name, MODULES)) and (
            share := configuration.directory_of(name)
        ):
            mount = mounts.containing_mount(share.directory, table)
            if mount is not None and not mount.is_local:
                chosen = (configuration.value(name, f"{FILEID}:{each}") for each in ("algorithm", "mapping"))
                used.add((next(filter(None, chosen), "fsname").partition("_")[0], mount))
    found = {}
    for algorithm, mount in used:
        if algorithm == "fsname":
            found[f"fsname {mount.mount_point}"] = mount.source
        elif algorithm == "fsid":
            found[f"fsid {mount.mount_point}"] = f"{os.statvfs(mount.mount_point).f_fsid:x}"
    return found


def warnings(configuration: SambaConfiguration) -> Iterator[str]:
    """The shares whose device number can differ after the next mount, even if it does not now."""
    for mount, shares in _exposed(configuration).items():
        if mount.device.startswith("0:"):
            yield (
                f"the share {shares[0][0]!r} lacks 'fileid' in 'vfs objects': "
                "the nodes see each other's locks "
                f"only while '{mount.mount_point}' happens to have the same device number on all"
            )


def _exposed(configuration: SambaConfiguration) -> dict[mounts.Mount, list[tuple[str, str]]]:
    """By shared file system, the names and directories of its shares without `fileid`."""
    found: dict[mounts.Mount, list[tuple[str, str]]] = {}
    table = mounts.read_mounts()
    for name, directory in configuration.without_fileid().items():
        mount = mounts.containing_mount(directory, table)
        if mount is not None and mount.is_local:
            mount = mounts.mount_of(directory)  # It may lead through a link.
        if mount is not None and not mount.is_disk:
            found.setdefault(mount, []).append((name, directory))
    return found
