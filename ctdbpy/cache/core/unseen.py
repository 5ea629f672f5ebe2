# SPDX-License-Identifier: GPL-3.0-or-later
"""Keeps programs from destroying changes that they have not seen.

`mv` and `sed -i` read a file, and then remove or replace it. If they have read an old copy, another host's
change would be lost. So for `max_age_s` after a read, such a call first compares the server's file with what
was read. A read counts for the file, which may have other names. It also counts for the name, which another
host may give to another file.
"""

from __future__ import annotations

import errno
from enum import Enum, auto
from typing import Final

from ctdbpy.cache.core import reads
from ctdbpy.cache.core.model import Name, User, failure, ignoring
from ctdbpy.cache.core.names import Names
from ctdbpy.cache.core.nodes import LastRead, Node
from ctdbpy.cache.core.state import State

#: The kernel retries a call once after ESTALE, and must be refused again.
_RETRY_S: Final = 3.0
_NAMES_MAX: Final = 500_000


class Target(Enum):
    """How a program names the file that it truncates."""

    PATH = auto()
    DESCRIPTOR = auto()
    #: By O_TRUNC. The open has just asked the server.
    OPENED_PATH = auto()


class UnseenChanges:
    def __init__(self, state: State, names: Names) -> None:
        self._state, self._names = state, names

    def note_open(self, node: Node) -> None:
        """The next read counts for the file's present name, even if another file has that name by then."""
        if name := _name_of(node.current):
            node.current.opened_as = name

    def note_read(self, node: Node) -> None:
        """A program reads this version, from the cache or from the kernel's pages."""
        state, current = self._state, node.current
        opened_as, current.opened_as = current.opened_as, None
        if not node.is_file or current.draft or current.is_dirty or not state.max_age_s:
            return
        last = current.last_read
        is_outdone = last and node.successor and last.attr.ctime_ns > node.attr.ctime_ns
        if not last or (last.attr.version != node.attr.version and not is_outdone):
            last = current.last_read = LastRead(node.attr)
        if not last.checksums and node.content and not node.successor and node.attr.size <= reads.SMALL:
            last.checksums = node.content.checksums()
        last.until_s, last.was_refused = state.now_s() + state.max_age_s, False
        if opened_as:
            self._remember(opened_as, current, last.until_s)
        if parent := node.parent:
            name = parent.handle, node.name
            earlier = state.read_names.get(name)
            if (earlier and earlier[0].current is current) or _has_name(current, parent, node.name):
                self._remember(name, current, last.until_s)

    async def check_name(self, parent: Node, name: bytes, who: User) -> None:
        """Before a removal, or a rename onto the name. Raises ESTALE if its content is not what was read."""
        known = entry.node if (entry := parent.find(name)) else None
        if read := self._last_read((parent.handle, name), known):
            node = await self._names.ask(parent, name, who)
            if node and node.is_file:
                await self._compare((parent.handle, name), *read, node, who)

    async def check_truncation(self, node: Node, who: User, size: int, target: Target) -> None:
        """The same before a truncation. Also raises ESTALE if a path stands for another file by now."""
        name = _name_of(node)
        if read := self._last_read(name, node):
            if target is Target.PATH:
                await self._names.revalidate(node, who)
            elif target is Target.DESCRIPTOR:
                await self._names.refresh(node, who)
            if size <= node.current.attr.size:
                await self._compare(name, *read, node.current, who)

    def tick(self, now_s: float) -> None:
        names = self._state.read_names
        while names and (next(iter(names.values()))[1] < now_s or len(names) > _NAMES_MAX):
            names.popitem(last=False)

    def _last_read(self, name: Name | None, known: Node | None) -> tuple[Node, float] | None:
        """The file that was last read as this name or as its known file, and until when that counts."""
        read = self._state.read_names.get(name) if name else None
        if known and known.last_read and (not read or known.last_read.until_s > read[1]):
            read = known, known.last_read.until_s
        return read if read and read[1] > self._state.now_s() else None

    async def _compare(self, name: Name | None, read: Node, until_s: float, node: Node, who: User) -> None:
        if node.last_read and node.last_read.until_s >= until_s:  # it was read later, by another name
            read = node
        # A file that a program here is writing has no version to compare.
        if not (last := read.current.last_read) or node.is_dirty:
            return
        if await self._is_same(read.handle, last, node, who):
            node.current.last_read = LastRead(node.current.attr, last.checksums, until_s)
            if name:
                self._remember(name, node, until_s)
            return
        if not last.was_refused:
            last.was_refused, last.until_s = True, self._state.now_s() + max(self._state.max_age_s, _RETRY_S)
        if name:
            self._remember(name, read, last.until_s)
        raise failure(errno.ESTALE)

    async def _is_same(self, handle: bytes, last: LastRead, node: Node, who: User) -> bool:
        """A small file is compared by its bytes, because programs can set its mtime to any value."""
        if node.attr.size != last.attr.size:
            return False
        if not node.attr.size or (node.handle, node.attr.version) == (handle, last.attr.version):
            return True
        if last.checksums:
            content = self._state.content(node)
            with ignoring(errno.EACCES, errno.ESTALE):
                for each in reads.fetch(self._state, node, who, 0, node.attr.size):
                    await each
            if (checksums := content.checksums()) and node.current.attr.size == last.attr.size:
                return checksums == last.checksums
        return node.handle == handle and node.current.attr.has_content_of(last.attr)

    def _remember(self, name: Name, node: Node, until_s: float) -> None:
        self._state.read_names[name] = node, until_s
        self._state.read_names.move_to_end(name)


def _name_of(node: Node) -> Name | None:
    if node.parent and _has_name(node, node.parent, node.name):
        return node.parent.handle, node.name
    return None


def _has_name(node: Node, parent: Node, name: bytes) -> bool:
    entry = parent.find(name)
    return entry is not None and entry.node is node
