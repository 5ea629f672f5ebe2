# SPDX-License-Identifier: GPL-3.0-or-later
"""The size and the free space of the file systems below shares and exports."""

from __future__ import annotations

import os
import time
from collections.abc import Collection
from dataclasses import dataclass
from typing import Final, NotRequired, TypedDict

from ctdbpy.config.schema import mounts
from ctdbpy.errors import ClientError, ServiceError
from ctdbpy.runtime.node import Node
from ctdbpy.runtime.state import StateFile
from ctdbpy.servers.storage import directories, expected_mounts, quotas
from ctdbpy.servers.storage.subject import MEASURE_SPACE

_TIMEOUT_S: Final = 5.0
#: Asking starts a process on each node.
_ASK_PEERS_INTERVAL_S: Final = 60
#: File systems refuse writes a little before their last block is used.
_FULL_BELOW_BYTES: Final = 1 << 20
#: Samba's `smb2 max write`.
_WRITE_BYTES_MAX: Final = 8 << 20


class Space(TypedDict):
    """`free_bytes` leaves out what is reserved for root. With an `error`, the sizes are 0.

    used_percent: of the blocks or of the inodes, whichever is more. It is 100 only if writes fail.
    is_on_root: it is on the root file system, as a mount point is while nothing is mounted.
    has_quota: the figures are those of the directory's quota, which is a tighter limit than the file system.
    unmounted: the mount point that the directory lacks. The figures are then those of the disk below it.
    """

    size_bytes: int
    free_bytes: int
    used_percent: int
    is_on_root: bool
    is_read_only: bool
    error: str
    device: NotRequired[int]
    has_quota: NotRequired[bool]
    unmounted: NotRequired[str]


@dataclass(frozen=True, slots=True)
class _Answers:
    """What the other nodes have measured: for each node, one item for each path."""

    paths: list[str]
    at_s: float
    answers: list[list[Space]]


_ANSWERS: Final = StateFile("{}", _Answers)


def measure(node: Node, *, paths: list[str]) -> list[Space]:
    """Measure each directory. Raises ServiceError if a file system hangs."""
    state_dir = node.state_dir("space")
    try:
        results = directories.probe_in_child(paths, read_space, state=state_dir, timeout_s=_TIMEOUT_S)
    except TimeoutError as error:
        raise ServiceError(f"cannot reach '{directories.last_probed(state_dir)}': {error}") from None
    spaces = [
        Space(
            size_bytes=0,
            free_bytes=0,
            used_percent=0,
            is_on_root=False,
            is_read_only=False,
            error=str(result.strerror),
        )
        if isinstance(result, OSError)
        else result
        for result in results
    ]
    unmounted = expected_mounts.missing_mount_points(node, paths)
    for path, space in zip(paths, spaces, strict=True):
        if path in unmounted:
            space["unmounted"] = unmounted[path]
    return spaces


def describe_unmounted(mount_point: str) -> str:
    """Why a directory that lacks this mount has no figures."""
    return f"'{mount_point}' is not mounted"


def write_error(space: Space) -> str:
    """Why clients cannot write to a directory, or ""."""
    if space["is_read_only"]:
        return "its file system is read-only"
    if space["used_percent"] < 100:
        return ""
    return "its quota is used up" if space.get("has_quota") else "its file system is full"


def ask_peers(
    node: Node, asker: str, paths: list[str], *, only: Collection[int] | None = None
) -> dict[str, list[Space]]:
    """By directory, how the other active nodes see it that have it mounted and answer.

    asker: the name of the state file that keeps the answers for a minute. only: no other nodes are asked.
    """
    found: dict[str, list[Space]] = {path: [] for path in paths}
    if not paths or (only is not None and not only):
        return found
    last, now_s = _ANSWERS.of(asker).read(node), time.monotonic()
    if last is None or last.paths != paths or not 0 <= now_s - last.at_s < _ASK_PEERS_INTERVAL_S:
        last = _Answers(paths, now_s, _measure_on_peers(node, paths, only))
        _ANSWERS.of(asker).try_write(node, last)

    for answer in last.answers:
        for path, space in zip(paths, answer, strict=True):
            if not space["error"] and not space["is_on_root"]:
                found[path].append(space)
    return found


def _measure_on_peers(node: Node, paths: list[str], only: Collection[int] | None) -> list[list[Space]]:
    # Imported here, because few health checks need them.
    from ctdbpy.client.nodes import Cluster, active
    from ctdbpy.runtime.node_actions import ask_nodes

    try:
        with node.connect(timeout_s=_TIMEOUT_S) as connection:
            peers = active(Cluster(connection).nodes(), without=connection.pnn)
            if only is not None:
                peers = [pnn for pnn in peers if pnn in only]
            answers = ask_nodes(connection, peers, MEASURE_SPACE.name, {"paths": paths}, _TIMEOUT_S)[0]
    except ClientError:
        return []
    return list(answers.values())


def read_space(path: str) -> Space:
    """Measure a directory in this process. May hang. Raises OSError."""
    status, device = os.statvfs(f"{path}/."), os.stat(path).st_dev
    space = Space(
        size_bytes=status.f_blocks * status.f_frsize,
        free_bytes=status.f_bavail * status.f_frsize,
        used_percent=_used_percent(path, status),
        device=device,
        is_on_root=device == os.stat("/").st_dev,
        is_read_only=bool(status.f_flag & os.ST_RDONLY),
        error="",
    )
    if quota := quotas.read(path):
        limit_bytes, used_bytes = quota
        free_bytes = max(limit_bytes - used_bytes, 0)
        # CephFS refuses a whole write that does not fit, so the last bytes stay free.
        is_full = free_bytes < min(_WRITE_BYTES_MAX, limit_bytes // 20)
        percent = 100 if is_full else 100 * used_bytes // limit_bytes
        if percent >= space["used_percent"] or free_bytes <= space["free_bytes"]:
            space |= {
                "size_bytes": limit_bytes,
                "free_bytes": free_bytes,
                "used_percent": percent,
                "has_quota": True,
            }
    return space


def _used_percent(path: str, status: os.statvfs_result) -> int:
    used = status.f_blocks - status.f_bfree
    percent = 100 * used // (used + status.f_bavail) if used > 0 else 0
    if percent == 99 and status.f_bavail * status.f_frsize < _FULL_BELOW_BYTES:
        return 100
    if 0 <= status.f_favail < status.f_files:
        mount = mounts.mount_of(path) if not status.f_favail else None
        # CephFS has no limit on inodes, and its clients may report none as free.
        if mount is None or "ceph" not in mount.kind:
            return max(percent, 100 * (status.f_files - status.f_favail) // status.f_files)
    return percent
