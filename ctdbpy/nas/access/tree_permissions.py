# SPDX-License-Identifier: GPL-3.0-or-later
"""Reads the permissions of a directory tree, and passes a grant or a revoke down in it.

Users go on renaming files meanwhile, so each file is opened relative to its directory, and never through a
link. The change of a file is idempotent, also after a crash between its attributes.
"""

from __future__ import annotations

import errno
import stat
from collections.abc import Collection, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from enum import Enum, StrEnum, auto
from functools import lru_cache
from typing import Final, NamedTuple

from ctdbpy.nas.access import file_attributes
from ctdbpy.nas.access.model import file_changes, files
from ctdbpy.nas.access.model.closed_files import CLOSED
from ctdbpy.nas.access.model.decisions import Verdict
from ctdbpy.nas.access.model.file_changes import Context, FileChange, TreeChange
from ctdbpy.nas.access.model.permissions import Permissions, VerdictNote
from ctdbpy.nas.access.model.sessions import REMEMBERED_MAX
from ctdbpy.servers.nfs import sentinel_locks
from ctdbpy.servers.storage.shared_directory import MARKER_PREFIX, OpenDirectory, Status

#: The names from the top to a file.
Place = tuple[str, ...]

NO_ROOM: Final = "the file system has no room for a longer ACL; grant to a group instead of single users"
OTHER_MOUNT: Final = "it is another mount"
HARD_LINK: Final = "it has a hard link, which may lie outside the share"
#: Each level keeps a descriptor open.
_DEPTH_MAX: Final = 256
#: A folder is listed again while names vanish from it, but only so often.
_LISTINGS_MAX: Final = 10
#: A file was removed or replaced since its folder was listed.
_GONE: Final = (errno.ENOENT, errno.ELOOP, errno.ESTALE)
#: Why the file system refuses an ACL, by the error's number.
_REFUSALS: Final = {
    errno.ENOSPC: NO_ROOM,
    errno.E2BIG: NO_ROOM,
    errno.ERANGE: NO_ROOM,
    errno.EOPNOTSUPP: "the file system stores no POSIX ACLs",
}


class Mode(Enum):
    """What a walk does with the change that it computes."""

    #: Nothing. It also visits all files below those that it would leave alone.
    PREVIEW = auto()
    #: It stores only each `file_changes.verdict_note`.
    NOTE = auto()
    WRITE = auto()
    #: The same, after a pass that may have changed some files.
    REWRITE = auto()


class Result(StrEnum):
    """KEPT and FAILED come with a reason. Nothing below such a directory is opened to the subject."""

    CHANGED = "changed"
    UNCHANGED = "unchanged"
    KEPT = "kept"
    FAILED = "failed"


@dataclass(frozen=True, slots=True)
class Borders:
    """Where a change ends. Each comes with its reason.

    Attributes:
        places, inodes: These files do not change, nor any below them.
        mounts: The mount points below the top. They are not even opened, because they may hang.
        own_inodes: The cluster's own files. A change only takes rights there.
    """

    places: Mapping[Place, str] = field(default_factory=dict)
    inodes: Mapping[int, str] = field(default_factory=dict)
    mounts: Collection[Place] = ()
    own_inodes: Mapping[int, str] = field(default_factory=dict)

    def reason_for(self, place: Place, inode: int) -> str:
        """Why nothing changes from this file on, or ""."""
        return self.places.get(place) or self.inodes.get(inode, "")


@dataclass(frozen=True, slots=True)
class Visit:
    """One file of a walk.

    Attributes:
        before, after: From the top to the file itself. They end with its folder if it cannot be read.
        is_left_alone: A grant does not mean to open it, or a folder above it.
        links: The number of its names, if it is a plain file.
        lacks_note: It needs a verdict note that could not be stored.
    """

    place: Place
    before: tuple[Permissions, ...]
    after: tuple[Permissions, ...]
    result: Result
    reason: str
    is_left_alone: bool = True
    inode: int = 0
    links: int = 1
    lacks_note: bool = False

    @property
    def is_readable(self) -> bool:
        return len(self.before) > len(self.place)


def read_permissions(file: OpenDirectory) -> Permissions:
    """Raises OSError."""
    return file_attributes.read(file, file.status())


def walk(
    top: OpenDirectory,
    change: TreeChange | None = None,
    mode: Mode = Mode.PREVIEW,
    borders: Borders | None = None,
    *,
    after: Place | None = None,
) -> Iterator[Visit]:
    """Visit each folder before its files, in the order of their names. Raises OSError for the top.

    change: None only reads. after: where a preview goes on, which costs one listing of each folder on the
        way.
    """
    for visit in _Walk(top, change, mode, borders or Borders(), after or ()).visit(top, (), _Above()):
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
    """The folders above a file. is_spared: nothing below them changes. For the rest, see `Context`."""

    before: tuple[Permissions, ...] = ()
    after: tuple[Permissions, ...] = ()
    why_closed: str = ""
    is_spared: bool = False
    is_reachable: bool = True
    may_be_done: bool = False


class _Outcome(NamedTuple):
    after: Permissions
    result: Result
    reason: str = ""
    why_closed: str = ""
    is_spared: bool = True


class _Walk:
    def __init__(
        self, top: OpenDirectory, change: TreeChange | None, mode: Mode, borders: Borders, start: Place
    ) -> None:
        self._change = change
        self._mode = mode
        self._borders = borders
        self._start = start
        self._device = top.status().st_dev
        self._mount_id = top.mount_id()
        # Most files of a tree have one of a few sets of permissions.
        self._apply = lru_cache(REMEMBERED_MAX)(self._compute_change)
        self._note_for = lru_cache(REMEMBERED_MAX)(self._compute_note)

    def visit(self, file: OpenDirectory, place: Place, above: _Above) -> Iterator[Visit]:
        status = file.status()
        before = file_attributes.read(file, status)
        outcome = self._obstacle(file, status, before, place, above) or self._edit(
            file, status, before, above
        )
        links = 1 if before.is_directory else status.st_nlink
        has_note = True
        if place and links == 1 and self._needs_note(before, outcome, above):
            has_note = self._store_note(file, before, outcome.after, above)

        chains = (*above.before, before), (*above.after, outcome.after)
        is_left_alone = self._change is not None and (outcome.is_spared or bool(outcome.why_closed))
        yield Visit(
            place, *chains, outcome.result, outcome.reason, is_left_alone, status.st_ino, links, not has_note
        )
        if before.is_directory and len(place) <= _DEPTH_MAX and self._descends(outcome):
            is_reachable = above.is_reachable and self._lets_subject_pass(outcome.after)
            may_be_done = self._mode is Mode.REWRITE and outcome.result is not Result.CHANGED
            here = _Above(*chains, outcome.why_closed, outcome.is_spared, is_reachable, may_be_done)
            yield from self._visit_files(file, place, here)

    def _visit_files(self, folder: OpenDirectory, place: Place, here: _Above) -> Iterator[Visit]:
        """A name that vanishes may have been renamed. The new names of the folder are then visited, too."""
        seen: set[str] = set()
        for _ in range(_LISTINGS_MAX):
            has_lost_name = False
            for name in self._names_left(folder, place, seen):
                below = (*place, name)
                if below in self._borders.mounts:
                    yield Visit(below, here.before, here.after, Result.KEPT, OTHER_MOUNT)
                    continue
                try:
                    with folder.child(name) as child:
                        yield from self.visit(child, below, here)
                except OSError as error:
                    if error.errno in _GONE:
                        has_lost_name = True
                        seen.discard(name)
                    else:
                        yield Visit(below, here.before, here.after, Result.FAILED, str(error.strerror))
            if not has_lost_name or self._mode is Mode.PREVIEW:
                return
        yield Visit(place, here.before, here.after, Result.FAILED, "its files keep being renamed or removed")

    def _descends(self, outcome: _Outcome) -> bool:
        if self._change is None or self._mode is Mode.PREVIEW:
            return outcome.reason != OTHER_MOUNT
        if outcome.why_closed:
            return self._change.reaches_closed_files
        return not outcome.is_spared

    def _lets_subject_pass(self, folder: Permissions) -> bool:
        if self._change is None or self._change.user is None:
            return True
        return files.check_traverse(folder, self._change.user, None, str).verdict is not Verdict.NO

    def _names_left(self, folder: OpenDirectory, place: Place, seen: set[str]) -> list[str]:
        """The names to visit, which are added to `seen`."""
        first = ""
        if len(self._start) > len(place) and self._start[: len(place)] == place:
            first = self._start[len(place)]
        names = sorted(name for name in folder.names() if name >= first and name not in seen)
        seen.update(names)
        if self._mode is not Mode.PREVIEW and self._change and self._change.access is None:
            return names  # The nodes' own files may have inherited a grant.
        return [name for name in names if not (name.startswith(MARKER_PREFIX) or name == sentinel_locks.NAME)]

    def _obstacle(
        self, file: OpenDirectory, status: Status, before: Permissions, place: Place, above: _Above
    ) -> _Outcome | None:
        """The outcome for a file that no change may touch."""
        if self._change is None or above.is_spared:
            return _Outcome(before, Result.UNCHANGED)
        # A bind mount keeps its device. On overlayfs, a plain file has the device of its layer.
        has_other_device = status.st_dev != self._device
        if (before.is_directory or has_other_device) and file.mount_id() != self._mount_id:
            return _Outcome(before, Result.KEPT, OTHER_MOUNT)
        if before.is_directory and has_other_device:
            return _Outcome(before, Result.KEPT, "it is another file system")
        if reason := self._borders.reason_for(place, status.st_ino):
            return _Outcome(before, Result.KEPT, reason)
        if len(place) > _DEPTH_MAX:
            return _Outcome(before, Result.FAILED, f"it is more than {_DEPTH_MAX} levels deep")
        return None

    def _edit(self, file: OpenDirectory, status: Status, before: Permissions, above: _Above) -> _Outcome:
        why_closed = above.why_closed or self._borders.own_inodes.get(status.st_ino, "")
        if not stat.S_ISDIR(status.st_mode) and status.st_nlink > 1:
            why_closed = why_closed or HARD_LINK
        parent = above.before[-1] if above.before else None
        context = Context(parent, why_closed, above.is_reachable, above.may_be_done)
        try:
            after, why_closed = self._apply(before, context)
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
        if self._mode in (Mode.WRITE, Mode.REWRITE):
            try:
                file_attributes.write(file, before, after)
            except OSError as error:
                if error.errno in _GONE:
                    raise
                return _Outcome(before, Result.FAILED, _REFUSALS.get(error.errno or 0, str(error.strerror)))
        return _Outcome(after, Result.CHANGED, "", why_closed, is_spared=False)

    def _needs_note(self, file: Permissions, outcome: _Outcome, above: _Above) -> bool:
        if self._mode is Mode.PREVIEW or outcome.is_spared or file.is_immutable:
            return False
        # A user may have closed it since the notes were stored.
        is_newly_closed = outcome.reason == CLOSED and not above.may_be_done and file.valid_verdict is None
        return self._mode is Mode.NOTE or is_newly_closed

    def _store_note(
        self, file: OpenDirectory, before: Permissions, after: Permissions, above: _Above
    ) -> bool:
        """Returns False if the file lacks a note that it needs."""
        note = self._note_for((before, above.before[-1]), (after, above.after[-1]))
        if note != before.verdict:
            try:
                file_attributes.write_verdict(file, note)
            except OSError as error:
                return error.errno in _GONE
        return True

    def _compute_change(self, file: Permissions, context: Context) -> FileChange:
        assert self._change is not None
        return file_changes.apply(self._change, file, context)

    def _compute_note(
        self, before: tuple[Permissions, Permissions], after: tuple[Permissions, Permissions]
    ) -> VerdictNote | None:
        assert self._change is not None
        return file_changes.verdict_note(self._change, before, after)
