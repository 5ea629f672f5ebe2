# SPDX-License-Identifier: GPL-3.0-or-later
"""Names and attributes: looked up in what is known, and changed on the server."""

from __future__ import annotations

import errno
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from functools import partial
from typing import Final

from ctdbpy.cache.core import retries, rights
from ctdbpy.cache.core.listings import Listings
from ctdbpy.cache.core.model import NAME_MAX, SEARCH, NewAttr, NewFile, User, failure, ignoring
from ctdbpy.cache.core.nodes import Hidden, Node
from ctdbpy.cache.core.retries import retry
from ctdbpy.cache.core.state import State
from ctdbpy.core.procedures import Cancelled, Promise

#: Nearly all calls are answered within this time.
_IN_FLIGHT_S: Final = 2.0
_POLL_S: Final = 1.0


class Names:
    def __init__(self, state: State, listings: Listings) -> None:
        self._state, self._listings, self._source = state, listings, state.source
        #: The removals of hidden names that are under way, and their directories.
        self._removals: dict[Promise[None], Node] = {}

    async def lookup(self, parent: Node, name: bytes, who: User) -> Node:
        """Raises ENOENT if the name does not exist."""
        state = self._state
        if len(name) > NAME_MAX:
            raise failure(errno.ENAMETOOLONG)
        if not state.is_current(parent, name):
            rights.prefetch(state, parent, who)
            self._listings.count_miss(parent, who)
            old = entry.node if (entry := parent.find(name)) else None
            await state.ask_or_stale(parent, old, who, partial(self.ask, parent, name))
        await rights.check(state, parent, who, SEARCH)
        if not (node := await self.known(parent, name, who)):
            raise failure(errno.ENOENT)
        node.parent, node.name = parent, name
        # The kernel refuses an exclusive create after this answer, so a polled name is asked again.
        is_polled, parent.last_lookup = parent.last_lookup == name and not node.entries, name
        if is_polled and not node.draft and not state.has_stream and state.now_s() - node.asked_s > _POLL_S:
            state.spawn(self.ask(parent, name, who.no_wait), ("poll", node))
        return node

    async def known(self, parent: Node, name: bytes, who: User) -> Node | None:
        """What the name stood for when it was last looked up."""
        if self._source.outage_s():
            self._listings.recall(parent)
        entry = parent.find(name)
        return entry.node if entry else await self.ask(parent, name, who)

    async def ask(self, parent: Node, name: bytes, who: User) -> Node | None:
        """Look a name up on the server."""
        with self._state.asking(parent) as asked_s:
            file = await retry(self._source.lookup, who, (parent.handle, name))
        node = self._state.node_of(file, asked_s) if file.handle else None
        self._state.learn(parent, name, node, asked_s, is_own=False)
        return node

    async def refresh(self, node: Node, who: User) -> None:
        """Get the attributes from the server."""
        with self._state.asking(node) as asked_s:
            self._state.update(node, await retry(self._source.getattr, who, node.handle), asked_s)

    async def revalidate(self, node: Node, who: User) -> None:
        """The same, but raise ESTALE if the node's name now stands for another file."""
        if node.parent:
            with ignoring(errno.EACCES):  # the program may have used another name of the file
                if await self.ask(node.parent, node.name, who) is node.current:
                    return
                node.parent = None
                raise failure(errno.ESTALE)
        await self.refresh(node, who)

    async def readlink(self, node: Node, who: User) -> bytes:
        store, fact = self._state.store, b"link " + node.handle
        if not node.spare[1]:  # a link never changes, but a server may give its handle to a later one
            saved = store.fact(fact)
            with self._state.asking(node), ignoring(errno.EHOSTDOWN if saved else 0):
                saved = await retry(self._source.readlink, who.no_wait if saved else who, node.handle)
                store.set_fact(fact, saved)
            node.spare = 0, saved
        return node.spare[1]

    async def setattr(self, node: Node, who: User, new: NewAttr) -> None:
        state = self._state
        node.is_live |= bool(node.opens)
        known = node.attr
        try:
            with state.changing(node) as asked_s:
                before, after = await retries.setattr(self._source, who, node.file, new)
        except BaseException:
            if new.size is not None:  # it may have been carried out, and would pass for another host's
                node.current.last_read = None
            raise
        node = node.current
        if new.size is not None:
            node.note_own_change(known.version, after, keeps_bytes=after.size == known.size)
        elif new.mtime_ns is not None:
            node.note_own_change(before or known.version, after, keeps_bytes=after.size == known.size)
        is_unchanged = before == node.attr.version or after.version == node.attr.version
        if before and node.expects_ctime:
            is_unchanged = before[:2] == node.attr.version[:2]
        if node.is_file and (after.size != node.attr.size or not is_unchanged):
            state.outdate(node)
        state.update(node, after, asked_s, is_own=True)
        node.rights.clear()
        node.unverified = None

    async def create(self, parent: Node, name: bytes, who: User, new: NewFile) -> Node:
        state = self._state
        try:
            with state.changing(parent) as asked_s:
                file, after = await retries.create(self._source, who, (parent.handle, name), new)
        except FileExistsError:
            parent.entries[name] = None  # not even during an outage may the name count as absent
            raise
        state.update(parent, after, asked_s, is_own=True)
        node = state.node_of(file, asked_s)
        state.learn(parent, name, node, asked_s)
        if node.is_directory and after:
            node.listed_s = state.unsaved[node] = asked_s
        return node

    async def link(self, node: Node, parent: Node, name: bytes, who: User) -> None:
        async with self._keeping_content([node], who):
            with self._state.changing(parent) as asked_s:
                after = await retries.link(self._source, who, (parent.handle, name), node.handle)
            self._state.update(parent, after, asked_s, is_own=True)
            self._state.learn(parent, name, node.current, asked_s)
            self._count_link(node, 1)

    async def remove(self, parent: Node, name: bytes, node: Node, who: User) -> None:
        if node.is_open and not node.current.hidden:
            return await self._hide(parent, name, node, who, keeps_name=False)
        async with self._keeping_content([node] if node.attr.nlink > 1 else [], who):
            with self._state.changing(parent) as asked_s:
                after = await retries.remove(self._source, who, (parent.handle, name), node.file)
            self._state.update(parent, after, asked_s, is_own=True)
            self._state.learn(parent, name, None, asked_s)
            self._count_link(node, -1)

    async def rename(
        self, parent: Node, name: bytes, node: Node, to: Node, new_name: bytes, who: User
    ) -> None:
        state, names = self._state, ((parent.handle, name), (to.handle, new_name))
        replaced = entry.node if (entry := to.find(new_name)) else None
        is_same_file = replaced is node.current
        remaining = [node]
        if replaced and not is_same_file and (replaced.is_open or replaced.attr.nlink > 1):
            remaining.append(replaced)
        async with self._keeping_content(remaining, who):
            if replaced and not is_same_file and replaced.is_open and not replaced.current.hidden:
                with ignoring(errno.ESTALE, errno.ENOENT):
                    await self._hide(to, new_name, replaced, who, keeps_name=True)
            with state.changing(parent) as asked_s, state.changing(to):
                attrs = await retries.rename(self._source, who, *names, node.handle)
            for directory, after in zip((parent, to), attrs, strict=True):
                state.update(directory, after, asked_s, is_own=True)
            if is_same_file:  # the server leaves both names, unless another host has changed one
                parent.invalid_s = to.invalid_s = state.now_s()
                return
            was_read = state.read_names.get(names[0])
            state.learn(parent, name, None, asked_s)
            state.learn(to, new_name, node.current, asked_s)
            if was_read:
                state.read_names[names[1]] = was_read
            self._count_link(node, 0)
            if replaced:
                self._count_link(replaced, -1)

    @asynccontextmanager
    async def _keeping_content(self, nodes: list[Node], who: User) -> AsyncIterator[None]:
        """Surrounds a change of these files' names, which gives them a new ctime.

        The ctime is the only trace of a write whose program has set the mtime back. So a cached file is
        asked for just before and just after the change, and only a new ctime in between is put down to it.
        """
        state = self._state

        async def refresh(node: Node, who: User) -> None:
            with ignoring(errno.ESTALE):
                await self.refresh(node.current, who)

        async def finish(node: Node) -> None:
            with suppress(OSError):
                await refresh(node, who.no_wait)
            node.expects_ctime = False

        files = [each.current for each in nodes if each.is_file and not each.current.expects_ctime]
        cached = [each for each in files if each.opens or state.content(each).has(0)]
        if cached:
            await state.runner.gather("refresh", (refresh(each, who) for each in cached))
        cached = [each.current for each in cached]
        for each in cached:
            each.expects_ctime = True
        try:
            yield
        finally:
            for each in cached:
                state.spawn(finish(each))

    def _count_link(self, node: Node, more: int) -> None:
        """The file has got or lost a name, and with it a new ctime."""
        node = node.current
        node.attr = node.attr._replace(nlink=max(0, node.attr.nlink + more))
        node.invalid_s = self._state.now_s()
        if more < 0 and (node.is_directory or not node.attr.nlink):
            self._state.store.forget(node.handle)

    async def _hide(self, parent: Node, name: bytes, node: Node, who: User, *, keeps_name: bool) -> None:
        """NFS's silly rename: an open file gets another name, which is removed at its last close.

        keeps_name: For the target of a rename, which may still fail, and which other hosts must always find.
        """
        hidden = Hidden(parent, b".nfs" + self._state.token(), who._replace(waits=True))
        node.current.is_live = bool(node.current.opens)
        is_linked = False
        try:
            if keeps_name:
                with ignoring(errno.EPERM, errno.EACCES, errno.EOPNOTSUPP, errno.EMLINK):
                    await self.link(node, parent, hidden.name, who)
                    is_linked = True
            if not is_linked:
                await self.rename(parent, name, node, parent, hidden.name, who)
        except (OSError, Cancelled):
            self._state.spawn(self._find_hidden(node, hidden))
            raise
        await self._keep_hidden(node, hidden)

    async def _keep_hidden(self, node: Node, hidden: Hidden) -> None:
        """One hidden name is enough. Programs that remove two links at the same time make two."""
        if node.current.hidden not in (None, hidden):
            return await self._remove_for_good(node, hidden)
        node.current.hidden = hidden
        await self.remove_hidden(node)

    async def _find_hidden(self, node: Node, hidden: Hidden) -> None:
        """A call that has failed or was cancelled may have made the name, or may still be in flight."""
        await self._state.runner.sleep(_IN_FLIGHT_S)
        if await self.ask(*hidden):
            await self._keep_hidden(node, hidden)

    async def remove_hidden(self, node: Node) -> None:
        """Remove the file's hidden name, if it has one and is not open any more."""
        if (hidden := node.current.hidden) and not node.is_open:
            node.current.hidden = None
            await self._remove_for_good(node, hidden)

    async def wait_for_hidden(self, directory: Node | None = None) -> None:
        """Wait a moment for the removals of hidden names, in this directory or in all. `close` does not."""
        for each in [each for each, parent in self._removals.items() if directory in (None, parent)]:
            await each

    async def _remove_for_good(self, node: Node, hidden: Hidden) -> None:
        """The removal outlasts an outage and a killed program. The caller waits only for a moment."""
        state = self._state
        state.learn(hidden.parent, hidden.name, None, state.now_s())
        removal = state.spawn(self.remove(hidden.parent, hidden.name, node.current, hidden.remover))
        waited = state.runner.sleep(_IN_FLIGHT_S)
        self._removals[waited] = hidden.parent

        def finish() -> None:
            del self._removals[waited]
            waited.resolve(None)

        removal.when_done(finish)
        await waited
