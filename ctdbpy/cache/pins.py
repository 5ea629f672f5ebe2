# SPDX-License-Identifier: GPL-3.0-or-later
"""Runs `warm`, `pin`, `unpin` and `drop`, and keeps the pinned trees up to date."""

from __future__ import annotations

import errno
import json
import logging
import os
import threading
from pathlib import Path
from typing import Final

from ctdbpy.cache.control import Replies
from ctdbpy.cache.core.filesystem import FileSystem
from ctdbpy.cache.core.trees import Walk
from ctdbpy.cache.shell.loop import Loop
from ctdbpy.cache.shell.store import DiskStore
from ctdbpy.errors import ServiceError
from ctdbpy.host.files.atomic import replace_file

log = logging.getLogger("ctdbpy.cache")

_REPORT_S: Final = 0.25
_REFRESH_S_MIN: Final = 5.0
_REASONS: Final = {
    errno.ENOSPC: "the cache is full; see --size and --keep-free",
    errno.EAGAIN: "it changed while it was read",
    errno.EHOSTDOWN: "the WAN link to the main site is down",
}


class Pins:
    def __init__(self, loop: Loop, fs: FileSystem, store: DiskStore) -> None:
        self._loop, self._fs, self._store, self._file = loop, fs, store, store.directory / "pins.json"
        self._lock, self._pause = threading.Lock(), loop.sleep(0)
        self.paths: list[str] = []
        try:
            self.paths = json.loads(self._file.read_bytes()) if self._file.exists() else []
        except (OSError, ValueError) as error:
            log.error("cannot read '%s', so nothing is pinned any more: %s", self._file, error)
        loop.spawn("pins", self._refresh())

    def run(self, command: str, path: str) -> Replies:
        """In a client's thread: yield the progress. Raises ServiceError or OSError."""
        with self._lock:
            above = [each for each in self.paths if each != path and Path(path).is_relative_to(each)]
            if above and command in ("unpin", "drop"):
                raise ServiceError(f"cannot release '/{path}' alone: all of '/{above[0]}' is pinned")
            others = [each for each in self.paths if not Path(each).is_relative_to(path)]
            paths = {"warm": self.paths, "pin": sorted({*self.paths, path})}.get(command, others)
            if paths != self.paths:
                replace_file(self._file, json.dumps(paths).encode(), 0o600)
                self.paths = paths
        if command == "unpin":
            return self._loop.call(lambda: self._pause.resolve(None))
        walk, done, is_done = Walk(self._fs, command), threading.Event(), False
        running = self._loop.call(lambda: self._fs.state.spawn(walk.run([os.fsencode(path)])))
        self._loop.call(lambda: running.when_done(done.set))
        try:
            while not is_done:
                is_done = done.wait(_REPORT_S)
                if command == "warm" and walk.progress["found_bytes"] > self._store.limit_bytes:
                    raise ServiceError(
                        f"cannot keep all of '/{path}': it is larger than the cache; see --size"
                    )
                yield {**walk.progress, "failures": len(walk.failed), "failure": _first_failure(walk)}
        finally:
            self._loop.call_soon(running.cancel)

    async def _refresh(self) -> None:
        has_failed = False
        while True:
            began_s, walk = self._loop.now_s, Walk(self._fs, "pin")
            self._store.pin_round += 1
            await walk.run(list(map(os.fsencode, self.paths)))
            # A file that the walk has missed must stay pinned.
            if all(code in (errno.ENOSPC, errno.EAGAIN, errno.EACCES) for _path, code in walk.failed):
                self._store.sql("DELETE FROM pins WHERE round != ?", self._store.pin_round)
            if walk.failed and not has_failed:
                log.warning("cannot keep a pinned file up to date: %s", _first_failure(walk))
            has_failed, pause_s = bool(walk.failed), 4 * (self._loop.now_s - began_s)
            self._pause = self._loop.sleep(max(self._fs.state.max_age_s, _REFRESH_S_MIN, pause_s))
            await self._pause


def _first_failure(walk: Walk) -> str:
    for path, code in walk.failed:
        return f"'/{os.fsdecode(path)}': {_REASONS.get(code, os.strerror(code))}"
    return ""
