# SPDX-License-Identifier: GPL-3.0-or-later
"""Finds served storage to which a node could still write after CephFS has evicted it.

All nodes serve the same storage, so this host's mounts and servers stand for those of a lost one.
"""

from __future__ import annotations

import json
import os
from collections.abc import Collection, Iterator, Mapping

from ctdbpy.config.schema.fuse_clients import FUSE_CLIENTS, fuse_command, parse_options
from ctdbpy.config.schema.mounts import Mount, cluster_mounts, containing_mount, mount_of
from ctdbpy.config.schema.storage import CEPHFS, FILE_SYSTEMS, saved_files
from ctdbpy.daemon.helpers.storage_drivers.mount_probes import share_mounts


def find_gap(table: Mapping[str, Mount], covered: Collection[str], mount_sessions: int) -> str:
    """What an eviction does not cover, or "".

    covered: the file systems in which the driver evicts; "" stands for Ceph's default one.
    mount_sessions: how many sessions of this host's mounts the driver finds in them.
    """
    paths: set[str] = set()
    try:
        for file in saved_files("*.served"):
            served = json.loads(file.read_bytes())
            paths.update(served["directories"])
            for kind, name in served["direct"]:
                if kind != CEPHFS or name not in covered:
                    return f"{file.stem} uses {kind}{f' {name!r}' if name else ''} without a mount"
        for file in saved_files("iscsi/declared.json"):
            paths.update(lun["file"] for target in json.loads(file.read_bytes()) for lun in target["luns"])
    except (OSError, ValueError, LookupError, TypeError) as error:
        return f"the list of served storage is unreadable: {error}"
    ours = {at: each for at, each in table.items() if each.kind in FILE_SYSTEMS[CEPHFS].mount_kinds}
    used = {each.mount_point for path in paths for each in _mounts_for(path, table) if not each.is_local}
    if others := {*cluster_mounts(), *share_mounts(), *used} - ours.keys():
        return f"'{min(others)}' is not on CephFS"
    for at, each in ours.items():
        if "recover_session=clean" in each.options.split(","):
            return f"'{at}' would reconnect by itself (recover_session=clean)"
        options = parse_options(fuse_command(each, table)) if each.kind in FUSE_CLIENTS else {}
        if options.get("client_reconnect_stale", "false").lower() not in ("false", "0", "no", "off"):
            return f"'{at}' would reconnect by itself (client_reconnect_stale)"
    if len({each.device for each in ours.values()}) > mount_sessions:
        return f"the storage driver does not find a session for each of the mounts {', '.join(sorted(ours))}"
    return ""


def _mounts_for(path: str, table: Mapping[str, Mount]) -> Iterator[Mount]:
    """The mount that has this path, and those below it. It touches no file system that could hang."""
    mount = containing_mount(path := os.path.normpath(path), table)
    if mount and mount.is_disk:
        mount = mount_of(path)  # A symbolic link may lead elsewhere.
    if mount:
        yield mount
    yield from (each for at, each in table.items() if at.startswith(f"{path}/"))
