# SPDX-License-Identifier: GPL-3.0-or-later
"""The operations of a mount, as the kernel asks for them. All raise OSError.

Readers get what `State.trusts`. Writers get close-to-open consistency, as on a kernel's NFS mount.
"""

from __future__ import annotations

import errno
import math
import stat
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Final

from ctdbpy.cache.core import reads, rights
from ctdbpy.cache.core.backlog import Backlog
from ctdbpy.cache.core.drafts import Drafts
from ctdbpy.cache.core.listings import Listings
from ctdbpy.cache.core.locks import Locks
from ctdbpy.cache.core.model import MODIFY, NOW, Attr, File, NewAttr, NewFile, Range, User, failure, ignoring
from ctdbpy.cache.core.names import Names
from ctdbpy.cache.core.nodes import Node, OpenFile
from ctdbpy.cache.core.read_back import ReadBack
from ctdbpy.cache.core.state import LONG_AGO_S, State
from ctdbpy.cache.core.unseen import Target, UnseenChanges
from ctdbpy.cache.core.writes import Writes

#: An append asks for the file's size if that is older.
_SIZE_AGE_S_MAX: Final = 1.0
_TICK_S: Final = 0.5


class FileSystem:
    def __init__(self, state: State, export: bytes, root: File) -> None:
        self.state, self.root = state, state.node_of(root, LONG_AGO_S)
        self.listings = Listings(state)
        self.names = Names(state, self.listings)
        self._unseen = UnseenChanges(state, self.names)
        self._writes = Writes(state)
        self._read_back = ReadBack(state, self.names)
        self._locks = Locks(state, export)
        self._backlog = Backlog(state, self.root)
        self._drafts = Drafts(state, self._backlog, self._locks)
        state.spawn(self._tick())

    async def getattr(self, node: Node, who: User) -> Attr:
        await self._writes.flush(node.current)  # size and times are the server's
        if not self.state.is_fresh(node.current):
            # The readers of a removed file go on with what is cached.
            with ignoring(errno.ESTALE if node.opens else 0):
                await self.state.ask_or_stale(
                    node.parent, node, who, partial(self.names.refresh, node.current)
                )
        if node.successor and node.opens and not node.is_live:
            await reads.follow(self.state, node, who)
            if not node.attr.has_content_of(node.current.attr):
                return node.attr
        return node.current.attr

    async def setattr(self, node: Node, who: User, new: NewAttr, target: Target = Target.DESCRIPTOR) -> None:
        node = node.current
        # Before a write the kernel clears the set-ID bits, which only the owner may. The server does it too.
        if new.mode and who.uid not in (0, node.attr.uid) and not (new.mode ^ node.attr.mode) & 0o1777:
            new = new._replace(mode=None)
            if new == NewAttr():
                return
        if new.size is not None:
            node.make_live()
        if await self._drafts.setattr(node, who, new):
            return None if node.is_live else await self._backlog.save(node)
        # A directory may lose the permission that deliveries need, and they would change its times again.
        await self._backlog.drain(node.pending.values(), who)
        await self._writes.flush(node)
        if new.size is not None:
            await self._unseen.check_truncation(node.current, who, new.size, target)
        await self.names.setattr(node.current, who, new)

    async def make(
        self, parent: Node, name: bytes, who: User, new: NewFile, *, for_draft: bool = False
    ) -> Node:
        """Create a name exclusively. Programs use names of all types as locks."""
        await self._backlog.drain([parent.pending.get(name)], who)
        if stat.S_ISREG(new.mode):
            new = new._replace(verifier=new.verifier or self.state.token()[:8])
        node = await self.names.create(parent, name, who, new)
        self.state.barrier(parent)
        if new.verifier:  # the server has kept it in the file's times
            with ignoring(errno.EHOSTDOWN if for_draft else 0):
                await self.names.setattr(node, who, NewAttr(new.mode, atime_ns=NOW, mtime_ns=NOW))
        return node

    async def link(self, node: Node, parent: Node, name: bytes, who: User) -> None:
        await self._backlog.drain([parent.pending.get(name), node.draft.pending if node.draft else None], who)
        await self._writes.flush(node)
        await self.names.link(node.current, parent, name, who)
        self.state.barrier(parent)

    async def remove(self, parent: Node, name: bytes, who: User) -> None:
        if not (node := await self.names.known(parent, name, who)):
            raise failure(errno.ENOENT)
        if any(each.node for each in node.pending.values()):
            raise failure(errno.ENOTEMPTY)
        await self.names.wait_for_hidden(node)
        if not await self._drafts.remove(parent, name, node, who):
            await self._backlog.drain([parent.pending.get(name), *node.pending.values()], who)
            self._check_delivered(node, parent, name)
            await self._check_seen(parent, name, who)
            await self.names.remove(parent, name, node.current, who)

    async def rename(self, parent: Node, name: bytes, to: Node, new_name: bytes, who: User) -> None:
        if not (node := await self.names.known(parent, name, who)):
            raise failure(errno.ENOENT)
        if replaced := await self.names.known(to, new_name, who):
            await self.names.wait_for_hidden(replaced)
        if not await self._drafts.rename(parent, node, to, new_name, replaced, who):
            inside = [*node.pending.values(), *(replaced.pending.values() if replaced else ())]
            await self._backlog.drain([parent.pending.get(name), to.pending.get(new_name), *inside], who)
            await self._writes.flush(node)
            self._check_delivered(node, parent, name)
            await self._check_seen(to, new_name, who)
            await self.names.rename(parent, name, node, to, new_name, who)

    async def create(
        self, parent: Node, name: bytes, who: User, mode: int, *, is_exclusive: bool
    ) -> OpenFile:
        """Create a file and open it. After EEXIST, the next lookup asks the server."""
        node, new = None, NewFile(mode, verifier=self.state.token()[:8])
        if await self._drafts.accepts(parent, name, who):
            unanswered = None
            if is_exclusive and not self.state.source.outage_s():  # the server reserves the name
                with ignoring(errno.EHOSTDOWN):
                    node = await self.make(parent, name, who.no_wait, new, for_draft=True)
                unanswered = None if node or name in parent.pending else new
            if not node and (entry := parent.find(name)) and entry.node:
                raise failure(errno.EEXIST)
            node = self._drafts.create(parent, name, who, mode, unanswered) or node
        if not node and is_exclusive:
            node = await self.make(parent, name, who, new)
        elif not node:
            await self._backlog.drain([parent.pending.get(name)], who)
            node = await self.names.create(parent, name, who, NewFile(mode))
        file = self._begin(node.current, who, may_write=True)
        if is_exclusive and not self.state.source.outage_s():
            self.state.lockers[file] = self.state.now_s()
        return file

    async def open(self, node: Node, who: User, wanted: int, *, truncates: bool = False) -> OpenFile:
        """Open with these rights. After ESTALE, the kernel looks the name up again and retries."""
        state, may_write = self.state, bool(wanted & MODIFY)
        if wanted != MODIFY:
            self._unseen.note_open(node)
        if may_write and not node.draft and not node.successor:
            node.is_live = bool(node.opens)
            await self._writes.flush(node)
            rights.ask(state, node, who.no_wait)
            try:
                await self.names.revalidate(node, who.no_wait)
            except OSError as error:
                if error.errno != errno.EHOSTDOWN:
                    raise
                await rights.check(state, node, who, wanted)
                if self._drafts.adopt(node, who, 0 if truncates else None):
                    node.unverified = node.attr
                else:
                    await self.names.revalidate(node, who)
            await rights.check(state, node, who, wanted)
        elif not node.draft and not node.successor:
            rights.prefetch(state, node, who)
            entry = node.parent.find(node.name) if node.parent else None
            is_named = entry and entry.node is node
            if not (node.parent and is_named and state.is_current(node.parent, node.name)):
                await state.ask_or_stale(node.parent, node, who, partial(self.names.revalidate, node))
            await reads.prepare(state, node, who, wanted)
        else:
            await rights.check(state, node, who, wanted)
        if node.successor or (node.draft and not node.draft.pending and not node.opens):
            raise failure(errno.ESTALE)
        file = self._begin(node, who, may_write=may_write)
        try:
            if truncates:
                await self.setattr(node, who, NewAttr(size=0, mtime_ns=NOW), Target.OPENED_PATH)
        except BaseException:
            state.spawn(self.release(file))
            raise
        file.may_read = wanted != MODIFY
        self.note_access(file)
        return file

    def note_access(self, file: OpenFile) -> None:
        """The kernel may answer a read without a request: from its pages, or because the file is empty."""
        node = file.node.current if file.node.is_live else file.node
        last = node.current.last_read
        if file.may_read and (not node.attr.size or (last and last.attr.has_content_of(node.attr))):
            self._unseen.note_read(node)

    async def read(self, file: OpenFile, offset: int, size: int) -> bytes:
        node = file.node.current if file.node.is_live else file.node
        await self._writes.flush(node)
        if node.draft:
            count = max(0, min(size, node.attr.size - offset))
            data = self.state.journal.read(node.draft.content, offset, count)
        else:
            data = await reads.read(self.state, node, file, offset, size)
        self.state.count(node, "read_bytes", len(data))
        self._unseen.note_read(node)
        return data

    async def write(self, file: OpenFile, offset: int | None, data: bytes) -> None:
        """Without an offset, append."""
        state, node = self.state, file.node
        if file.failures != node.failures or any(each.is_lost for each in self._locks.on(node)):
            raise failure(node.error or errno.EIO)
        if not data or await self._drafts.write(node, file.who, offset, data):
            return
        is_recent = node.asked_s > node.invalid_s and state.now_s() - node.answered_s < _SIZE_AGE_S_MAX
        if node.unverified or (offset is None and not node.is_dirty and not is_recent):
            await self.names.refresh(node, file.who)
        if node.unverified and offset is not None and not node.attr.has_content_of(node.unverified):
            raise failure(errno.ESTALE)
        node.unverified = None
        if not node.draft or not await self._drafts.write(node, file.who, offset, data):
            if not node.attr.size:
                self._read_back.add(node, file.who)
            await self._writes.write(node, file.who, offset, data)

    async def fsync(self, file: OpenFile) -> None:
        await self._sync(file.node)
        reported, file.failures = file.failures, file.node.failures
        if reported != file.failures:
            raise failure(file.node.error)

    async def close(self, file: OpenFile, owner: int) -> None:
        """A process closes a descriptor, and loses its locks on the file.

        Each close reports a refused write, because child processes close without looking at the result.
        """
        if file.may_write:
            await self._sync(file.node)
        for holder in [each for each in self._locks.on(file.node) if each.owner == owner]:
            await self._before_unlock(file)
            await self._locks.release(holder)
        if file.may_write and file.failures != file.node.failures:
            raise failure(file.node.error)

    async def release(self, file: OpenFile) -> None:
        """No descriptor or mapping is left of an open file."""
        node = file.node
        with suppress(OSError):
            await self.close(file, -1)
        for holder in [each for each in self._locks.on(node) if each.file is file]:
            with suppress(OSError):
                await self._before_unlock(file)
            self._locks.release(holder)
        self.state.lockers.pop(file, None)
        node.opens -= 1
        if not node.opens:
            node.epoch += bool(node.spare[1])
            node.is_live = False
            node.content, node.spare, node.samples, node.unverified = None, (0, b""), (), None
            node.current.snapshots = tuple(each for each in node.current.snapshots if each.opens)
            await self.names.remove_hidden(node)

    async def lock(
        self, verb: str, file: OpenFile, owner: int, span: Range, waits: Callable[[], bool] | None = None
    ) -> Range | None:
        """See `Locks.request`."""
        node = file.node
        if verb != "unlock":
            await self._backlog.drain(node.parent.pending.values() if node.parent else (), file.who)
        if self._locks.on(node):  # a shared lock can replace an exclusive one
            await self._before_unlock(file)
        conflict = await self._locks.request(verb, file, owner, span, waits)
        if verb == "lock":  # the last holder may have changed the file, even without changing its times
            node.make_live()
            node.unverified, self.state.lockers[file] = None, self.state.now_s()
            if node.draft:  # another program has opened the file in an outage, while this one waited
                await self._backlog.drain([node.draft.pending], file.who)
            await self._writes.flush(node.current)
            self.state.outdate(node.current).invalid_s = self.state.now_s()
            node.current.last_read = None  # SQLite truncates a file unread, to roll another host's work back
            self.state.barrier(node.parent or node)
        elif verb == "unlock" and not any(each.ranges for each in self._locks.on(node)):
            self.state.lockers.pop(file, None)
        return conflict

    def statistics(self) -> dict[str, float]:
        state, now_s = self.state, self.state.now_s()
        self._backlog.tick(now_s)
        names = [each for each in self._backlog.queue.values() if each.row.serial]
        return {
            **state.counters,
            "max_age_s": state.max_age_s,
            "writes_back": state.writes_back,
            "is_cut": bool(state.source.outage_s()),
            "cut_s": state.source.outage_s(),
            "is_told": state.has_stream,
            "known_names": len(state.nodes),
            "journal_names": len(names),
            "journal_failing": sum(bool(each.error) for each in names),
            "journal_errno": max((each.error for each in names), default=0),
            "journal_age_s": max((now_s - each.since_s for each in names), default=0),
        }

    async def finish(self) -> None:
        """Send what is unsent. Deliver the journal and release the locks, as far as the server answers."""
        self.listings.tick(math.inf)
        for node in [*self._backlog.unsaved, *self._writes.batches]:
            with suppress(OSError):
                await self._sync(node)
        for pending in list(self._backlog.queue.values()):
            with suppress(OSError):
                await self._backlog.drain([pending], User())
        self.listings.tick(math.inf)
        await self.names.wait_for_hidden()
        for released in [self._locks.release(each) for each in self._locks.holders]:
            await released

    def _begin(self, node: Node, who: User, *, may_write: bool) -> OpenFile:
        node.opens += 1
        if may_write or any(each.is_live for each in node.snapshots):
            node.make_live()
        if not node.draft and not node.is_dirty:
            self.state.content(node)
        return OpenFile(node, who, may_write, node.failures)

    def _check_delivered(self, node: Node, parent: Node, name: bytes) -> None:
        """Raises EIO if the node's delivery ended in a conflict: the name is another host's file then."""
        if not node.parent and (entry := parent.find(name)) and entry.node is not node.current:
            raise failure(errno.EIO)

    async def _check_seen(self, parent: Node, name: bytes, who: User) -> None:
        """Raises ESTALE if the name's file has changed since it was read here."""
        if (entry := parent.find(name)) and entry.node and entry.node.last_read:
            await self._writes.flush(entry.node)
        await self._unseen.check_name(parent, name, who)

    async def _sync(self, node: Node) -> None:
        await self._backlog.save(node)
        await self._writes.flush(node.current)

    async def _before_unlock(self, file: OpenFile) -> None:
        """The next holder must find what was written."""
        await self._sync(file.node)
        saved = (each for each in self._backlog.queue.values() if each.row.serial and not each.error)
        await self._backlog.drain(saved, file.who)

    async def _tick(self) -> None:
        while True:
            await self.state.runner.sleep(_TICK_S)
            for part in (self._backlog, self._locks, self.listings, self._read_back, self._unseen):
                part.tick(self.state.now_s())
            self._backlog.start_deliveries()
            for node in self._writes.batches:
                self._writes.send(node)
