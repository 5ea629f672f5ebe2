# SPDX-License-Identifier: GPL-3.0-or-later
"""Takes and deletes the snapshots of a directory on CephFS. Functions raise ServiceError, and may hang.

Snapshots with names other than ours are never touched.

Source: Ceph's doc/cephfs/snapshots.rst.
"""

from __future__ import annotations

import errno
import os
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from datetime import UTC, datetime
from typing import Final, NamedTuple

from ctdbpy.config.schema.storage import CEPHFS, GLUSTERFS
from ctdbpy.errors import ServiceError
from ctdbpy.servers.storage import locations, quotas, shared_directory, snapshot_schedule
from ctdbpy.servers.storage.snapshot_schedule import DIRECTORY, EXTRA_MAX, NAME_FORMAT

#: The first id of a person.
_USER_ID: Final = 1000
_REASONS: Final = {
    errno.EACCES: quotas.CEPH_RIGHTS,
    errno.EPERM: "Ceph allows none below the top of a subvolume, or with allow_new_snaps off",
    errno.EMLINK: "the directory has as many as Ceph's mds_max_snaps_per_dir allows",
}


class Listed(NamedTuple):
    """A snapshot. time_s: when it was taken, in Unix time."""

    name: str
    time_s: float | None
    kind: str


def require(path: str, scratch: str) -> None:
    """Fail unless a directory can have snapshots. scratch: an empty one on its file system."""
    if reason := why_unsupported(path):
        raise ServiceError(reason)
    with _opened(scratch) as directory:
        os.mkdir("probe", dir_fd=directory)
        os.rmdir("probe", dir_fd=directory)


def why_unsupported(path: str) -> str:
    """Why the file system of a path has no snapshots; "" if it has."""
    kind = locations.kind_of(path)
    if kind == CEPHFS:
        return ""
    more = "; those of GlusterFS cover a whole volume, and need LVM" if kind == GLUSTERFS else ""
    return f"snapshots need CephFS{more}"


def describe(path: str, schedule: str) -> list[Listed]:
    """All snapshots that show a directory, the newest first. Those without a known time come last."""
    with _opened(path, "list the snapshots") as directory:
        taken = _taken(directory)
        scheduled = snapshot_schedule.scheduled(schedule, taken)
        found = [
            Listed(at.strftime(NAME_FORMAT), at.timestamp(), "scheduled" if at in scheduled else "manual")
            for at in taken
        ]
        for name in set(os.listdir(directory)) - {each.name for each in found}:
            # CephFS shows the snapshot NAME of a directory above as _NAME_INODE.
            kind = "inherited" if name.startswith("_") else "other"
            found.append(Listed(name, _birth_time(f"{path}/{DIRECTORY}/{name}"), kind))
    return sorted(found, key=lambda each: (-(each.time_s or 0), each.name))


def _birth_time(snapshot: str) -> float | None:
    """The snapshot's own times are those of its directory, and say nothing about when it was taken."""
    try:
        return float(os.getxattr(snapshot, "ceph.snap.btime", follow_symlinks=False))
    except (OSError, ValueError):
        return None


def are_open_to_users(path: str) -> bool:
    """Whether users other than root can take snapshots on a path's file system, and so delete them."""
    top = shared_directory.mount_of(path).mount_point
    # A directory that comes and goes in a share would change its time. But Ceph may allow none above.
    for parent in (top, shared_directory.nearest_existing(path)):
        with (
            suppress(OSError),
            tempfile.TemporaryDirectory(prefix=shared_directory.MARKER_PREFIX, dir=parent) as scratch,
        ):
            os.chown(scratch, _USER_ID, _USER_ID)
            return _can_take_as_user(scratch)
    return False


def follow_schedule(path: str, schedule: str, now: datetime) -> list[str]:
    """Take a snapshot if one is due, and delete those that have expired. Returns the names in the future.

    All nodes do this, so it does not depend on any one. Two that both find it due pick the same name.
    """
    with _opened(path) as directory:
        if snapshot_schedule.is_due(schedule, _counted(directory, now), now):
            _prune(directory, schedule, now)  # A schedule that was changed may leave no room.
            with suppress(FileExistsError):
                os.mkdir(now.replace(second=0).strftime(NAME_FORMAT), dir_fd=directory)
        _prune(directory, schedule, now)
        return sorted(at.strftime(NAME_FORMAT) for at in snapshot_schedule.in_future(_taken(directory), now))


def take(path: str, schedule: str, now: datetime) -> None:
    """Take a snapshot beside those of the schedule."""
    with _opened(path) as directory:
        taken = _counted(directory, now)
        if len(taken - snapshot_schedule.scheduled(schedule, taken)) >= EXTRA_MAX:
            raise ServiceError(
                f"cannot take a snapshot: there are {EXTRA_MAX} beside those of the schedule; "
                f"delete one in '{path}/{DIRECTORY}' with rmdir"
            )
        os.mkdir(now.strftime(NAME_FORMAT), dir_fd=directory)


@contextmanager
def _opened(path: str, what: str = "take a snapshot") -> Iterator[int]:
    if locations.kind_of(path) != CEPHFS or os.path.realpath(path) != path:
        raise ServiceError(f"cannot {what}: '{path}' is not a directory on CephFS")
    try:
        directory = os.open(f"{path}/{DIRECTORY}", os.O_DIRECTORY | os.O_NOFOLLOW)
        try:
            yield directory
        finally:
            os.close(directory)
    except OSError as error:
        raise ServiceError(f"cannot {what}: {_REASONS.get(error.errno or 0, error.strerror)}") from None


def _can_take_as_user(scratch: str) -> bool:
    with suppress(ServiceError), _opened(scratch) as directory:
        os.seteuid(_USER_ID)
        try:
            os.mkdir("probe", dir_fd=directory)
        finally:
            os.seteuid(0)
        os.rmdir("probe", dir_fd=directory)
        return True
    return False


def _taken(directory: int) -> set[datetime]:
    found = set()
    for name in os.listdir(directory):
        with suppress(ValueError):
            at = datetime.strptime(name, NAME_FORMAT).replace(tzinfo=UTC)
            found |= {at} if at.strftime(NAME_FORMAT) == name else set()
    return found


def _counted(directory: int, now: datetime) -> set[datetime]:
    taken = _taken(directory)
    return taken - snapshot_schedule.in_future(taken, now)


def _prune(directory: int, schedule: str, now: datetime) -> None:
    for at in snapshot_schedule.expired(schedule, _counted(directory, now)):
        with suppress(FileNotFoundError):
            os.rmdir(at.strftime(NAME_FORMAT), dir_fd=directory)
