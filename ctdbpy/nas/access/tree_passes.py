# SPDX-License-Identifier: GPL-3.0-or-later
"""Takes a grant or a revoke through a whole tree while clients use it.

    check    reads all files, and stores the verdict notes; no right changes
    change   changes the files, and repeats that while it finds some that it had missed

Each stage begins at the top, also after a crash, and then has the same result as if it had not been
interrupted. No position in the tree is kept, because a node that loses power may also lose the changes before
it.

A folder that is moved can escape a pass. So each pass adds up the inode numbers that it has seen. If two
passes have the same sum, they have seen the same files.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field, replace
from typing import Final

from ctdbpy.nas.access import tree_permissions
from ctdbpy.nas.access.model.effects import Paths
from ctdbpy.nas.access.model.file_changes import TreeChange
from ctdbpy.nas.access.model.posix_acl import PosixAcl
from ctdbpy.nas.access.tree_permissions import HARD_LINK, Borders, Mode, Place, Result, Visit
from ctdbpy.servers.storage.shared_directory import OpenDirectory

_PASSES_MAX: Final = 4
#: The names of so many files with hard links are counted, and so many of those can be left alone.
_COUNTED_LINKS_MAX, _SPARED_LINKS_MAX = 100_000, 1000


@dataclass(slots=True)
class Census:
    """What the check has found.

    Attributes:
        checksum: Of the inode numbers.
        has_notes: All verdict notes are stored.
        outside_links: The inodes that the change concerns, and that have a name outside the tree.
        too_large: A file whose new ACL the file system cannot store.
    """

    files: int = 0
    checksum: int = 0
    has_notes: bool = True
    outside_links: list[int] = field(default_factory=list)
    too_large: Place | None = None


@dataclass(slots=True)
class Tally:
    """What the change has done.

    Attributes:
        files: Those of the last pass.
        kept, failed: By reason.
        linked: The changed files that have further names.
        is_complete: False if files were still moved into its way in the last pass.
    """

    files: int = 0
    changed: int = 0
    kept: dict[str, Paths] = field(default_factory=dict)
    failed: dict[str, Paths] = field(default_factory=dict)
    linked: Paths = field(default_factory=Paths)
    is_complete: bool = False

    def add(self, visit: Visit, path: str) -> None:
        self.files += 1
        if visit.result is Result.CHANGED:
            self.changed += 1
            if visit.links > 1:
                self.linked.extend(1, [path])
        elif visit.result is not Result.UNCHANGED:
            by_reason = self.kept if visit.result is Result.KEPT else self.failed
            by_reason.setdefault(visit.reason, Paths()).extend(1, [path])


def check(
    top: OpenDirectory, change: TreeChange, borders: Borders, on_visit: Callable[[Visit], None]
) -> Census:
    """The first stage. on_visit: gets each file with what it will become. Raises OSError."""
    census = Census()
    unseen_links: dict[int, int] = {}
    largest: Visit | None = None
    for visit in tree_permissions.walk(top, change, Mode.NOTE, borders):
        census.files += 1
        census.checksum += _scrambled(visit.inode)
        census.has_notes = census.has_notes and not visit.lacks_note
        if visit.result is Result.CHANGED:
            largest = max(largest or visit, visit, key=lambda each: each.after[-1].size_bytes)
            _count_link(unseen_links, visit)
        on_visit(visit)
    top.sync()
    census.outside_links = list(unseen_links)[:_SPARED_LINKS_MAX]
    if change.gives and largest and not tree_permissions.fits(top, largest.after[-1]):
        census.too_large = largest.place
    return census


def change_files(
    top: OpenDirectory,
    change: TreeChange,
    borders: Borders,
    census: Census,
    on_visit: Callable[[Visit], None] = lambda _visit: None,
    *,
    is_resumed: bool = False,
    spares_outside_links: bool = False,
    prefix: str = "",
) -> Tally:
    """The second stage. prefix: for the paths in the result. Raises OSError."""
    change = replace(change, has_verdict_notes=census.has_notes)
    if spares_outside_links:
        borders = replace(
            borders, inodes={**borders.inodes, **dict.fromkeys(census.outside_links, HARD_LINK)}
        )
    tally, last_checksum = Tally(), census.checksum
    for number in range(_PASSES_MAX):
        tally = Tally(changed=tally.changed, linked=tally.linked)
        checksum, has_found_missed = 0, False
        mode = Mode.REWRITE if number or is_resumed else Mode.WRITE
        for visit in tree_permissions.walk(top, change, mode, borders):
            checksum += _scrambled(visit.inode)
            has_found_missed = has_found_missed or _was_missed(visit, change)
            tally.add(visit, "/".join((prefix, *visit.place)))
            on_visit(visit)
        if checksum == last_checksum or (number and not has_found_missed):
            tally.is_complete = True
            break
        last_checksum = checksum
    top.sync()
    return tally


def _count_link(unseen: dict[int, int], visit: Visit) -> None:
    if visit.inode in unseen:
        unseen[visit.inode] -= 1
        if not unseen[visit.inode]:
            del unseen[visit.inode]
    elif visit.links > 1 and len(unseen) < _COUNTED_LINKS_MAX:
        unseen[visit.inode] = visit.links - 1


def _was_missed(visit: Visit, change: TreeChange) -> bool:
    """A file that has just inherited a grant may need a change, too: its mode can hide some of the rights."""
    if visit.result is not Result.CHANGED:
        return False
    had_entry = not change.trustees.isdisjoint(PosixAcl.of(visit.before[-1].access).named)
    return not had_entry if change.gives else had_entry


def _scrambled(inode: int) -> int:
    """Inode numbers are close to each other, so different sets of them would often have the same sum."""
    return pow(inode, 5, 2**61 - 1)
