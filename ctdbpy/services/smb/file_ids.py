# SPDX-License-Identifier: GPL-3.0-or-later
"""Finds shares whose nodes do not see each other's locks.

Samba finds a file's locks by its device and inode number. A node's kernel picks the device number of a
network or FUSE file system at each mount. The VFS module `fileid` replaces it by one that all nodes share.
"""

from __future__ import annotations

from collections.abc import Iterator

from ctdbpy.conditions import codes
from ctdbpy.conditions.condition import Condition
from ctdbpy.config.schema import mounts
from ctdbpy.services.runtime.event import ScriptEvent
from ctdbpy.services.smb.smb_conf import SambaConfiguration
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
