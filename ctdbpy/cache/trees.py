# SPDX-License-Identifier: GPL-3.0-or-later
"""Work on whole trees of a mount: `warm`, `pin` and `drop`. Paths are relative to the mount point."""

from __future__ import annotations

import errno
import json
import logging
import os
import threading
import time
from collections import deque
from collections.abc import Callable, Iterable
from concurrent.futures import FIRST_COMPLETED, Future, ThreadPoolExecutor, wait
from contextlib import suppress
from dataclasses import asdict, dataclass, replace
from functools import partial
from pathlib import Path
from typing import Final

from ctdbpy.cache.control import Replies
from ctdbpy.cache.engine import CacheMount
from ctdbpy.errors import ServiceError

log = logging.getLogger("ctdbpy.cache")

_THREADS: Final = 24
_PART_BYTES: Final = 16 << 20
_REPORT_S: Final = 0.25
_REFRESH_S_MIN: Final = 5.0
#: The pause between two walks over the pinned paths is at least this many times as long as a walk.
_REFRESH_PAUSE_FACTOR: Final = 4
_REASONS: Final = {
    errno.ENOSPC: "the cache is full; see --size and --keep-free",
    errno.EAGAIN: "it changed while it was read",
    errno.EHOSTDOWN: "the WAN link to the main site is down",
}


@dataclass(slots=True)
class WalkProgress:
    """The progress of a walk. `failure` is the first one. `is_whole`: no readable file was missed."""

    files: int = 0
    bytes: int = 0
    found_files: int = 0
    found_bytes: int = 0
    failures: int = 0
    failure: str = ""
    is_whole: bool = True


@dataclass(frozen=True, slots=True)
class _Step:
    """A directory to list, or one part of a file of this size."""

    path: str
    size: int | None = None
    offset: int = 0

    @property
    def count(self) -> int:
        return min(_PART_BYTES, (self.size or 0) - self.offset)


class TreeWalker:
    """Walks trees for commands, and keeps the pinned ones up to date. Raises ServiceError."""

    def __init__(self, mount: CacheMount, directory: str) -> None:
        self._mount = mount
        self._file = Path(directory, "pins.json")
        self._round = time.time_ns()
        self._lock = threading.Lock()
        self._wakeup = threading.Event()
        self._is_closed = False
        self.pinned: list[str] = []
        try:
            if self._file.exists():
                self.pinned = json.loads(self._file.read_bytes())
        except (OSError, ValueError) as error:
            raise ServiceError(f"cannot read the pinned paths in '{self._file}': {error}") from None

    def start(self, max_age_s: float) -> None:
        """Begin to fetch what changes below the pinned paths."""
        threading.Thread(target=self._refresh, args=(max_age_s,), name="pins", daemon=True).start()

    def close(self) -> None:
        """Cancel all walks."""
        self._is_closed = True
        self._wakeup.set()

    def warm(self, path: str) -> Replies:
        """Fetch a tree. Yields its progress, as `pin` and `drop` do."""
        self._check(path)
        limit_bytes = self._mount.statistics()["limit_bytes"]
        for progress in self._walk([path], partial(self._fetch, pins=False)):
            if progress["found_bytes"] > limit_bytes:
                raise ServiceError(f"cannot keep all of '/{path}': it is larger than the cache; see --size")
            yield progress

    def pin(self, path: str) -> Replies:
        """Fetch a tree, and keep it."""
        self._check(path)
        with self._lock:
            self._save({*self.pinned, path})
        yield from self._walk([path], partial(self._fetch, pins=True))

    def unpin(self, path: str) -> None:
        """Allow the eviction of a tree again."""
        with self._lock:
            for each in self.pinned:
                if each != path and Path(path).is_relative_to(each):
                    raise ServiceError(f"cannot release '/{path}' alone: all of '/{each}' is pinned")
            self._save(each for each in self.pinned if not Path(each).is_relative_to(path))
        self._wakeup.set()

    def drop(self, path: str) -> Replies:
        """Unpin a tree, and remove it from the cache."""
        self._check(path)
        self.unpin(path)
        directories: list[str] = []
        mount = self._mount

        def drop_file(step: _Step) -> None:
            if not step.offset:
                mount.drop(step.path)

        yield from self._walk([path], drop_file, directories)
        for each in reversed(directories):
            with suppress(OSError):
                mount.drop(each)

    def _check(self, path: str) -> None:
        try:
            self._mount.items(path)
        except OSError as error:
            raise ServiceError(f"cannot read {_describe(error)}") from None

    def _fetch(self, step: _Step, *, pins: bool) -> None:
        self._mount.fetch(step.path, step.offset, step.count, self._round if pins else 0)

    def _save(self, paths: Iterable[str]) -> None:
        pinned = sorted(paths)
        if pinned == self.pinned:
            return
        try:
            with self._file.with_suffix(".new").open("w", encoding="ascii") as file:
                json.dump(pinned, file)
                file.flush()
                os.fsync(file.fileno())
            os.replace(file.name, self._file)
        except OSError as error:
            raise ServiceError(f"cannot write '{self._file}': {error.strerror}") from None
        self.pinned = pinned

    def _refresh(self, max_age_s: float) -> None:
        logged_failure = ""
        while not self._is_closed:
            began_s = time.monotonic()
            self._round += 1
            (last,) = deque(self._walk(self.pinned, partial(self._fetch, pins=True)), maxlen=1)
            # A file that the walk has missed must stay pinned.
            if last["is_whole"]:
                self._mount.unpin_others(self._round)
            if last["failure"] and not logged_failure:
                log.warning("cannot keep a pinned file up to date: %s", last["failure"])
            logged_failure = last["failure"]
            self._wakeup.wait(
                max(max_age_s, _REFRESH_S_MIN, _REFRESH_PAUSE_FACTOR * (time.monotonic() - began_s))
            )
            self._wakeup.clear()

    def _walk(
        self, paths: Iterable[str], visit: Callable[[_Step], None], directories: list[str] | None = None
    ) -> Replies:
        """Visit all parts of all files, many files at a time. `directories` gets the listed paths."""
        progress, report_s = WalkProgress(), 0.0
        steps = [_Step(path) for path in paths]
        running: dict[Future[list[_Step]], _Step] = {}
        with ThreadPoolExecutor(_THREADS) as pool:
            while (steps or running) and not self._is_closed:
                while steps and len(running) < _THREADS:
                    step = steps.pop()
                    running[pool.submit(self._run_step, step, visit)] = step
                for future in wait(running, _REPORT_S, FIRST_COMPLETED).done:
                    step = running.pop(future)
                    steps += _update_progress(progress, step, future)
                    if directories is not None and step.size is None:
                        directories.append(step.path)
                if time.monotonic() > report_s:
                    report_s = time.monotonic() + _REPORT_S
                    yield asdict(progress)
        if steps or running:
            progress = replace(
                progress, is_whole=False, failures=len(steps) + len(running), failure="unmounted"
            )
        yield asdict(progress)

    def _run_step(self, step: _Step, visit: Callable[[_Step], None]) -> list[_Step]:
        """Do one step. Returns the steps that follow from it."""
        if step.size is None:
            return [
                _Step(os.path.join(step.path, name).rstrip("/"), None if is_directory else size)
                for name, is_directory, size in self._mount.items(step.path)
            ]
        visit(step)
        end = step.offset + step.count
        return [replace(step, offset=end)] if end < step.size else []


def _update_progress(progress: WalkProgress, step: _Step, done: Future[list[_Step]]) -> list[_Step]:
    try:
        next_steps = done.result()
    except OSError as error:
        if error.errno not in (errno.ENOENT, errno.ESTALE):  # removed meanwhile
            progress.failures += 1
            progress.failure = progress.failure or _describe(error)
            progress.is_whole &= error.errno in (errno.ENOSPC, errno.EAGAIN, errno.EACCES)
        return []
    if step.size is None:
        sizes = [each.size for each in next_steps if each.size is not None]
        progress.found_files += len(sizes)
        progress.found_bytes += sum(sizes)
    else:
        progress.files += not next_steps
        progress.bytes += step.count
    return next_steps


def _describe(error: OSError) -> str:
    return f"'/{error.filename}': {_REASONS.get(error.errno or 0, error.strerror)}"
