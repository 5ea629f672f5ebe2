# SPDX-License-Identifier: GPL-3.0-or-later
"""The job that measures the file systems of all shares, exports and LUNs, for the next sample.

It measures each file system once, at its mount point, so the quota of a share does not count.
"""

from __future__ import annotations

import os
import time
from collections.abc import Collection
from contextlib import suppress
from dataclasses import dataclass
from typing import Final, NamedTuple

from ctdbpy.config.schema import mounts
from ctdbpy.errors import CtdbpyError
from ctdbpy.nas import overview
from ctdbpy.runtime.node import Node
from ctdbpy.runtime.state import StateFile
from ctdbpy.servers.smb import configuration_cache, direct_shares
from ctdbpy.servers.storage import directories, expected_mounts, locations
from ctdbpy.usage.samples import Sample

_TIMEOUT_S: Final = 5.0
#: The job runs with the health checks, and so not on a node that is stopped.
_AGE_MAX_S: Final = 150


class Space(NamedTuple):
    """used_bytes: all that users cannot fill, so it includes what is reserved for root."""

    size_bytes: int
    used_bytes: int


@dataclass(frozen=True, slots=True)
class Totals:
    """The sums of the shared file systems, and of the node's own. None if one of them is unknown."""

    at_s: float
    shared: Space | None
    local: Space | None


TOTALS: Final = StateFile("usage/totals", Totals)


def measure(node: Node) -> None:
    """The job. It reports no problem, because the health checks of the servers do."""
    shared = local = None
    with suppress(CtdbpyError, OSError):
        paths = overview.served_directories(node)
        found = _mounts_of(paths)
        local = _add_up(_measure(node, "local", [each for each in found if each.is_local]))
        # The disk below a lost mount is not the file system of its shares.
        if expected_mounts.missing_mount_points(node, paths):
            local = None
        else:
            spaces = _measure(node, "shared", [each for each in found if not each.is_local])
            shared = _add_up(spaces | _without_mount(node, spaces))
    TOTALS.try_write(node, Totals(time.monotonic(), shared, local))


def add_to(node: Node, sample: Sample) -> Sample:
    """The sample with the job's last result, unless that is old."""
    totals = TOTALS.read(node)
    if totals is None or not 0 <= time.monotonic() - totals.at_s < _AGE_MAX_S:
        return sample
    if shared := totals.shared:
        sample = sample._replace(shared_size_bytes=shared.size_bytes, shared_used_bytes=shared.used_bytes)
    if local := totals.local:
        sample = sample._replace(local_size_bytes=local.size_bytes, local_used_bytes=local.used_bytes)
    return sample


#: By the kind and the name of a file system. None is unknown.
_Spaces = dict[tuple[str, str], Space | None]


def _mounts_of(paths: Collection[str]) -> list[mounts.Mount]:
    table = mounts.read_mounts()
    found = (mounts.find_mount(path, table) for path in paths)
    return list(dict.fromkeys(each for each in found if each and each.kind != "autofs"))


def _measure(node: Node, group: str, found: list[mounts.Mount]) -> _Spaces:
    points = [each.mount_point for each in found]
    state_dir = node.state_dir(f"usage/{group}")
    try:
        results = directories.probe_in_child(points, _read_space, state=state_dir, timeout_s=_TIMEOUT_S)
    except TimeoutError as error:
        results = [error] * len(found)
    spaces: _Spaces = {}
    for mount, result in zip(found, results, strict=True):
        _keep_larger(spaces, _identify(mount), None if isinstance(result, OSError) else Space(*result))
    return spaces


def _read_space(path: str) -> Space:
    status = os.statvfs(path)
    return Space(
        status.f_blocks * status.f_frsize, max(status.f_blocks - status.f_bavail, 0) * status.f_frsize
    )


def _identify(mount: mounts.Mount) -> tuple[str, str]:
    """What the mounts of one file system have in common."""
    if locations.kind_of(mount.mount_point):
        with suppress(CtdbpyError):
            location = locations.locate(mount.mount_point)
            return location.kind, location.name
    # Each subvolume of btrfs has a device number of its own.
    return mount.kind, mount.source if mount.source.startswith("/dev/") else mount.device


def _without_mount(node: Node, mounted: _Spaces) -> _Spaces:
    """What the health check has found for the shares that smbd reaches itself."""
    findings = direct_shares.last_findings(node)
    configuration = configuration_cache.load(node) if findings else None
    spaces: _Spaces = {}
    for name, location in configuration.direct_shares().items() if configuration else ():
        names = {each for kind, each in mounted if kind == location.kind}
        # The default file system has no name here, so any mount may be the same one.
        is_mounted = bool(names) and (not location.name or not names.isdisjoint((location.name, "")))
        if name in findings and not is_mounted:
            finding, space = findings[name], None
            if "size_bytes" in finding:
                space = Space(finding["size_bytes"], finding["size_bytes"] - finding.get("free_bytes", 0))
            _keep_larger(spaces, (location.kind, location.name), space)
    return spaces


def _keep_larger(spaces: _Spaces, key: tuple[str, str], space: Space | None) -> None:
    """A mount of a directory with a quota reports that as its size."""
    spaces[key] = max(filter(None, (spaces.get(key), space)), default=None)


def _add_up(spaces: _Spaces) -> Space | None:
    known = [each for each in spaces.values() if each]
    if len(known) < len(spaces):
        return None
    return Space(sum(each.size_bytes for each in known), sum(each.used_bytes for each in known))
