# SPDX-License-Identifier: GPL-3.0-or-later
"""Watches a tree directory by directory, where the kernel cannot watch the whole file system, as with FUSE.

This finds most changes, but not all. It misses files that an NFS server has opened by handle alone, and
directories that other nodes have made since the last walk. So its results are only hints.
"""

from __future__ import annotations

import os
import time
from collections.abc import Iterator
from contextlib import suppress
from typing import Final

from ctdbpy.host.files.inotify import Inotify

#: Each watch keeps an inode in the kernel's memory, and Samba shares the same inotify limit.
DIRECTORIES_MAX: Final = 20_000
#: The tree is walked again after this time, for `_SLICE_S` in each call.
_WALK_S: Final = 300.0
_SLICE_S: Final = 0.02


class InotifyTree:
    """A recursive inotify watch. Its descriptor is readable after a change."""

    def __init__(self, root: str) -> None:
        """Raises OSError."""
        self._root = root
        self._limit = min(DIRECTORIES_MAX, Inotify.max_user_watches() // 2)
        self._inotify = Inotify()
        self._paths: dict[int, str] = {}
        #: An ordered set of the directories that still need a watch.
        self._pending: dict[str, None] = {}
        self._walking: Iterator[None] = iter(())
        self._walk_at_s = 0.0

    def fileno(self) -> int:
        return self._inotify.fileno()

    def close(self) -> None:
        self._inotify.close()

    def read(self) -> set[int]:
        """Inodes that were changed since the last call."""
        changed = set()
        for event in self._inotify.events():
            if event.is_last:
                self._paths.pop(event.watch, None)
            elif (directory := self._paths.get(event.watch)) is not None:
                path = os.path.join(directory, event.name)
                changed.add(path)
                if event.changes_names:
                    changed.add(directory)
                if event.adds_directory:
                    self._add(path)
        self._continue_walk()
        inodes = set()
        for path in changed:
            with suppress(OSError):
                inodes.add(os.lstat(path).st_ino)
        return inodes

    def _add(self, path: str) -> None:
        if len(self._pending) < self._limit:
            self._pending[path] = None

    def _continue_walk(self) -> None:
        now_s = time.monotonic()
        if now_s >= self._walk_at_s and not self._pending:
            self._walk_at_s = now_s + _WALK_S
            self._add(self._root)
        while time.monotonic() < now_s + _SLICE_S:
            try:
                next(self._walking)
            except StopIteration:
                if not self._pending or len(self._paths) >= self._limit:
                    return
                self._walking = self._watch_directory(self._pending.popitem()[0])

    def _watch_directory(self, path: str) -> Iterator[None]:
        """Watch a directory and queue its subdirectories. Yields after each entry: there may be millions."""
        with suppress(OSError):
            # A renamed directory keeps the number of its watch, and gets its new path here.
            self._paths[self._inotify.watch_writes(path)] = path
            with os.scandir(path) as entries:
                for entry in entries:
                    if entry.is_dir(follow_symlinks=False):
                        self._add(entry.path)
                    yield
