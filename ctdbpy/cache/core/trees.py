# SPDX-License-Identifier: GPL-3.0-or-later
"""`warm`, `pin` and `drop` on whole trees. Each file is read as its owner, as few servers trust root."""

from __future__ import annotations

import errno
import stat
from typing import Final

from ctdbpy.cache.core import reads, rights
from ctdbpy.cache.core.filesystem import FileSystem
from ctdbpy.cache.core.model import CHUNK, User, failure
from ctdbpy.cache.core.nodes import Node
from ctdbpy.core.procedures import Semaphore, batches

_PARALLEL: Final = 64


class Walk:
    """One walk, and its progress. `failed` has paths and errnos."""

    def __init__(self, fs: FileSystem, command: str) -> None:
        self.fs, self.command, self._slots = fs, command, Semaphore(_PARALLEL)
        self.progress = {"files": 0, "bytes": 0, "found_files": 0, "found_bytes": 0}
        self.failed: list[tuple[bytes, int]] = []

    async def run(self, paths: list[bytes]) -> None:
        runner, todo = self.fs.state.runner, [(self.fs.root, path) for path in paths]
        while todo:
            batch, todo[-_PARALLEL:] = todo[-_PARALLEL:], []
            for more in await runner.gather("walk", (self._visit(*each) for each in batch)):
                todo += more
            await runner.sleep(0)

    async def _visit(self, parent: Node, path: bytes) -> list[tuple[Node, bytes]]:
        fs, node = self.fs, parent
        try:
            for name in filter(None, path.split(b"/")):
                if not node.listed_s:  # after a restart during an outage, only listings lead to a file
                    await fs.listings.open(node, _owner(node))
                directory, node = node, await fs.names.lookup(node, name, _owner(node))
                if self.command != "drop":
                    await rights.prepare_for_outage(fs.state, directory, node)
            if node.is_directory:
                await fs.listings.open(node, _owner(node))
                if self.command == "drop":
                    fs.state.unsaved.pop(node, None)
                    fs.state.store.forget(node.handle)
                return [(node, name) for name in node.entries]
            if stat.S_ISLNK(node.attr.mode):
                await fs.names.readlink(node, _owner(node))
            elif node.is_file and not node.draft:
                await self._visit_file(node)
        except OSError as error:
            if error.errno not in (errno.ENOENT, errno.ESTALE):  # removed meanwhile
                self.failed.append((parent.path(path), error.errno or errno.EIO))
        return []

    async def _visit_file(self, node: Node) -> None:
        async def fetch(start: int) -> None:
            async with self._slots:
                for each in reads.fetch(state, node, _owner(node), start, start + CHUNK):
                    if code := await each:
                        raise failure(code)
            self.progress["bytes"] += min(CHUNK, size - start)

        state, size = self.fs.state, node.attr.size
        self.progress["found_files"] += 1
        self.progress["found_bytes"] += size
        if self.command == "drop":
            state.outdate(node)
            self.progress["bytes"] += size
        else:
            if self.command == "pin":
                state.store.pin(node.handle)
            if state.source.has_acls:
                await rights.check(state, node, _owner(node), 0)
            for starts in batches(range(0, size, CHUNK), _PARALLEL):
                await state.runner.gather("fetch", map(fetch, starts))
        self.progress["files"] += 1


def _owner(node: Node) -> User:
    return User(node.attr.uid, node.attr.gid)
