# SPDX-License-Identifier: GPL-3.0-or-later
"""Reads the permissions of a directory tree, and passes a grant or a revoke down in it.

Users go on renaming files meanwhile, so each file is opened relative to its directory, and never through a
link. The change of a file is idempotent, also after a crash between its attributes.
"""

from __future__ import annotations

import errno
import stat
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass
from enum import StrEnum
from functools import lru_cache
from typing import Final, NamedTuple

from ctdbpy.services.access import file_attributes
from ctdbpy.services.access.model import file_changes
from ctdbpy.services.access.model.file_changes import FileChange, Place, TreeChange
from ctdbpy.services.access.model.permissions import Permissions
from ctdbpy.services.nfs import sentinel_locks
from ctdbpy.services.storage.shared_directory import MARKER_PREFIX, OpenDirectory, Status

__all__ = [
    "NO_ROOM",
    "Place",
    "Result",
    "TreeChange",
    "Visit",
    "fits",
    "read_permissions",
    "walk",
]

NO_ROOM: Final = "the file system has no room for a longer ACL; grant to a group instead of single users"
#: Each level keeps a descriptor open.
_DEPTH_MAX: Final = 256
_OTHER_FILE_SYSTEM: Final = "it is another file system"
_REMEMBERED_MAX: Final = 4096
#: Why the file system refuses an ACL, by the error's number.
_REFUSALS: Final = {
    errno.ENOSPC: NO_ROOM,
    errno.E2BIG: NO_ROOM,
    errno.ERANGE: NO_ROOM,
    errno.EOPNOTSUPP: "the file system stores no POSIX ACLs",
}


class Result(StrEnum):
    """KEPT and FAILED come with a reason. Nothing below such a directory is opened to the subject."""

    CHANGED = "changed"
    UNCHANGED = "unchanged"
    KEPT = "kept"
    FAILED = "failed"


@dataclass(frozen=True, slots=True)
class Visit:
    """before, after: from the top to the file itself. They end with its folder if it cannot be read."""

    place: Place
    before: tuple[Permissions, ...]
    after: tuple[Permissions, ...]
    result: Result
    reason: str
    #: A grant does not mean to open it, or a folder above it.
    is_left_alone: bool = True

    @property
    def is_readable(self) -> bool:
        return len(self.before) > len(self.place)


def read_permissions(file: OpenDirectory) -> Permissions:
    """Raises OSError."""
    return file_attributes.read(file, file.status())


def walk(
    top: OpenDirectory, change: TreeChange | None, *, writes: bool, after: Place | None = None
) -> Iterator[Visit]:
    """Visit the files in the order of their places. Raises OSError if the top cannot be read.

    change: None only reads. writes: False only computes the change, and then visits all files below a kept
    folder, too. after: where to go on, which costs one listing of each folder on the way there.
    """
    for visit in _Walk(top, change, after or (), writes=writes).visit(top, (), _Above()):
        if after is None or visit.place > after:
            yield visit


def fits(top: OpenDirectory, largest: Permissions) -> bool:
    """Whether the file system can store such ACLs. It tries them on a scratch directory in `top`.

    True if it cannot try: the walk then reports what is wrong.
    """
    with suppress(OSError), top.scratch() as scratch:
        try:
            file_attributes.try_out(scratch, largest)
        except OSError as error:
            return error.errno not in _REFUSALS
    return True


class _Above(NamedTuple):
    """The folders above a file. is_spared: nothing below them changes."""

    before: tuple[Permissions, ...] = ()
    after: tuple[Permissions, ...] = ()
    why_closed: str = ""
    is_spared: bool = False


class _Outcome(NamedTuple):
    after: Permissions
    result: Result
    reason: str = ""
    why_closed: str = ""
    is_spared: bool = True


class _Walk:
    def __init__(self, top: OpenDirectory, change: TreeChange | None, start: Place, *, writes: bool) -> None:
        self._change = change
        self._start = start
        self._writes = writes
        self._device = top.status().st_dev
        self._mount_id = top.mount_id()
        # Most files of a tree have one of a few sets of permissions.
        self._apply = lru_cache(_REMEMBERED_MAX)(self._compute)

    def visit(self, file: OpenDirectory, place: Place, above: _Above) -> Iterator[Visit]:
        status = file.status()
        before = file_attributes.read(file, status)
        outcome = self._obstacle(file, status, before, place, above) or self._edit(
            file, status, before, above
        )
        here = _Above(
            (*above.before, before), (*above.after, outcome.after), outcome.why_closed, outcome.is_spared
        )
        is_left_alone = self._change is not None and (outcome.is_spared or bool(outcome.why_closed))
        yield Visit(place, here.before, here.after, outcome.result, outcome.reason, is_left_alone)
        if not before.is_directory or len(place) > _DEPTH_MAX or not self._descends(outcome):
            return

        for name in self._names_left(file, place):
            below = (*place, name)
            try:
                with file.child(name) as child:
                    yield from self.visit(child, below, here)
            except OSError as error:
                if error.errno not in (errno.ENOENT, errno.ELOOP):  # It was replaced meanwhile.
                    yield Visit(below, here.before, here.after, Result.FAILED, str(error.strerror))

    def _descends(self, outcome: _Outcome) -> bool:
        if self._change is None or not self._writes:
            return outcome.reason != _OTHER_FILE_SYSTEM
        if outcome.why_closed:
            return self._change.reaches_closed_files
        return not outcome.is_spared

    def _names_left(self, folder: OpenDirectory, place: Place) -> list[str]:
        first = ""
        if len(self._start) > len(place) and self._start[: len(place)] == place:
            first = self._start[len(place)]
        names = sorted(name for name in folder.names() if name >= first)
        if self._writes and self._change and self._change.access is None:
            return names  # The nodes' own files may have inherited a grant.
        return [name for name in names if not (name.startswith(MARKER_PREFIX) or name == sentinel_locks.NAME)]

    def _obstacle(
        self, file: OpenDirectory, status: Status, before: Permissions, place: Place, above: _Above
    ) -> _Outcome | None:
        """The outcome for a file that no change may touch."""
        if self._change is None or above.is_spared:
            return _Outcome(before, Result.UNCHANGED)
        # On overlayfs, a plain file has the device of its layer, and only directories have that of the mount.
        if status.st_dev != self._device and (before.is_directory or file.mount_id() != self._mount_id):
            return _Outcome(before, Result.KEPT, _OTHER_FILE_SYSTEM)
        if place in self._change.spared:
            return _Outcome(before, Result.KEPT, "it belongs to another share")
        if len(place) > _DEPTH_MAX:
            return _Outcome(before, Result.FAILED, f"it is more than {_DEPTH_MAX} levels deep")
        return None

    def _edit(self, file: OpenDirectory, status: Status, before: Permissions, above: _Above) -> _Outcome:
        why_closed = above.why_closed
        if not stat.S_ISDIR(status.st_mode) and status.st_nlink > 1:
            why_closed = "it has a hard link, which may lie outside the share"
        try:
            after, why_closed = self._apply(before, above.after[-1] if above.after else None, why_closed)
        except ValueError as error:
            return _Outcome(before, Result.FAILED, f"cannot change its Windows ACL: {error}")

        if after == before:
            reason = "" if above.why_closed else why_closed
            return _Outcome(
                before, Result.KEPT if reason else Result.UNCHANGED, reason, why_closed, is_spared=False
            )
        if before.has_nfs4_acl:
            return _Outcome(before, Result.FAILED, "it has an NFSv4 ACL")
        if before.is_immutable:
            reason = "it is immutable or append-only (chattr)"
            return _Outcome(before, Result.KEPT, reason, reason, is_spared=False)
        if self._writes:
            try:
                file_attributes.write(file, before, after)
            except OSError as error:
                return _Outcome(before, Result.FAILED, _REFUSALS.get(error.errno or 0, str(error.strerror)))
        return _Outcome(after, Result.CHANGED, "", why_closed, is_spared=False)

    def _compute(self, file: Permissions, parent: Permissions | None, why_closed: str) -> FileChange:
        assert self._change is not None
        return file_changes.apply(self._change, file, parent, why_closed)
