# SPDX-License-Identifier: GPL-3.0-or-later
"""Finds the LUNs whose file systems are not mounted, broken or read-only.

A tgtd that starts leaves these out. One that runs keeps their files open, so it never gets to the local disk.
"""

from __future__ import annotations

import os
from collections.abc import Collection
from pathlib import Path
from typing import Final

from ctdbpy.conditions import codes
from ctdbpy.config.schema import mounts
from ctdbpy.runtime import checks
from ctdbpy.runtime.node import Node
from ctdbpy.servers.storage import availability, directories, expected_mounts, mount_watcher
from ctdbpy.servers.storage.availability import Fault
from ctdbpy.servers.storage.expected_mounts import OF_LUNS, MountPoints

_SERVICE: Final = "iscsi"
_LABEL: Final = "the iSCSI directory"


def check(node: Node, files: Collection[str], state: Path) -> dict[str, Fault]:
    """The faults by file. Waits while a file system stalls. Raises ServiceError if a peer serves more."""
    parents = sorted({os.path.dirname(file) for file in files})
    with checks.report_long_wait(
        node, lambda: codes.DIRECTORY_HANGS(what=_LABEL, path=directories.last_probed(state))
    ):
        found = directories.probe_in_child(parents, _is_read_only, state=state)
    results = dict(zip(parents, found, strict=True))

    unmounted = expected_mounts.find_unmounted_luns(node, files)
    faults = {}
    for file in files:
        if file not in unmounted and (fault := _evaluate(file, results[os.path.dirname(file)])):
            faults[file] = fault
    _remember_mounts(node, files, unmounted)
    # tgtd needs no guard, so LUNs alone are not worth the watcher's memory.
    mount_watcher.follow(node, _SERVICE, needs_watcher=bool(unmounted or faults))
    availability.check(node, _SERVICE, files, unmounted, faults)
    return faults | {file: Fault(reason) for file, reason in unmounted.items()}


def on_mounts_changed(node: Node, files: Collection[str]) -> None:
    """Handle the watcher's event."""
    unmounted = expected_mounts.find_unmounted_luns(node, files)
    availability.on_mounts_changed(node, _SERVICE, unmounted, OF_LUNS.read(node) or {})


def _is_read_only(directory: str) -> bool:
    return bool(os.statvfs(f"{directory}/.").f_flag & os.ST_RDONLY)


def _evaluate(file: str, is_read_only: bool | OSError) -> Fault | None:
    parent = os.path.dirname(file)
    if isinstance(is_read_only, OSError):
        return Fault(
            codes.DIRECTORY_UNREACHABLE(what=_LABEL, path=parent, error=is_read_only.strerror, more="")
        )
    if is_read_only:
        return Fault(codes.DIRECTORY_READ_ONLY(what=_LABEL, path=parent, more=""), can_read=True)
    if not mounts.may_be_shared(file) and not os.path.exists(file):
        error = "there is no such file here; is its file system mounted?"
        return Fault(codes.DIRECTORY_UNREACHABLE(what="the LUN", path=file, error=error, more=""))
    return None


def _remember_mounts(node: Node, files: Collection[str], unmounted: expected_mounts.Unmounted) -> None:
    known = OF_LUNS.read(node) or {}
    found: MountPoints = {}
    for file in files:
        if file in unmounted:
            expected_mounts.keep_share(found, known, unmounted[file].subject)
        elif mount := mounts.mount_of(file):
            expected_mounts.add_share(found, known, mount, [file])
    if found != known:
        OF_LUNS.try_write(node, found)
