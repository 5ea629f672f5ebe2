# SPDX-License-Identifier: GPL-3.0-or-later
"""The queue of --write-back. A name in the journal shows at once, and is delivered in the background."""

from __future__ import annotations

import errno
from collections.abc import Iterable
from contextlib import suppress
from typing import Final

from ctdbpy.cache.core.delivery import Delivery
from ctdbpy.cache.core.model import CHUNK, Attr, File, Name, NewFile, Row, User, failure, ignoring
from ctdbpy.cache.core.nodes import Draft, Node, Pending
from ctdbpy.cache.core.state import LONG_AGO_S, State

#: A new file is often renamed or removed at once.
_DELAY_S: Final = 0.5
_RETRY_S: Final = 5.0
_UNSAVED_S_MAX: Final = 30.0
_DELIVERIES_MAX: Final = 16
#: A retry cannot help against these.
_REFUSALS = {errno.EACCES, errno.EPERM, errno.EINVAL, errno.EFBIG, errno.ENAMETOOLONG}
_REFUSALS |= {errno.ESTALE, errno.ENOENT, errno.ENOTDIR, errno.EISDIR}


class Backlog:
    def __init__(self, state: State, root: Node) -> None:
        self._state, self._root, self._serial = state, root, 0
        #: In the order of their last changes.
        self.queue: dict[Name, Pending] = {}
        self.drafts: dict[Node, Draft] = {}
        #: Drafts that differ from their rows, and since when.
        self.unsaved: dict[Node, float] = {}
        self._in_flight: dict[Pending, Row] = {}
        self._progress = state.runner.sleep(0)
        for row in sorted(state.journal.load(), key=lambda row: row.serial):
            parent = state.nodes.setdefault(row.name[0], Node(row.name[0], Attr()))
            pending = self._pending(parent, row.name[1])
            pending.row, pending.was_tried, self._serial = row, True, row.serial
            pending.unfinished = row if row.is_in_place else None
            if saved := state.store.fact(_reservation_fact(row.name)):
                mode, _, verifier = saved.partition(b" ")
                pending.reservation = NewFile(int(mode), verifier=verifier)
            if row.content:
                draft = Draft(row.content, row.who, row.sets_owner, row.attr.size)
                self.add(parent, row.name[1], Node(row.base.handle if row.is_edit else b"", row.attr), draft)

    def add(self, parent: Node, name: bytes, node: Node, draft: Draft) -> None:
        """Make the node a draft under this name. Nothing is delivered before it is saved."""
        pending = self._pending(parent, name)
        self._state.nodes.pop(node.handle, None)
        node.draft = self.drafts[node] = draft
        node.ino, node.last_read = node.ino or node.attr.fileid, None
        self._show(pending, node)

    def set_reservation(self, pending: Pending, new: NewFile | None) -> None:
        """It outlasts a crash. The next mount would otherwise take the empty file for another host's."""
        pending.reservation = new
        saved = b"%d %s" % (new.mode, new.verifier) if new else b""
        self._state.store.set_fact(_reservation_fact(pending.row.name), saved)

    async def save(self, node: Node, to: tuple[Node, bytes] | None = None) -> None:
        """Make a draft survive a power loss as it is now. `to`: and rename it."""
        if not (draft := node.draft):
            return
        async with draft.mutex:
            if node in self.unsaved and draft.pending:
                await self._state.journal.sync(draft.content)
            if (old := draft.pending) and (to or node in self.unsaved):
                new = self._pending(*to) if to else old
                row = new.row._replace(content=draft.content, attr=node.attr, sets_owner=draft.sets_owner)
                self._commit(draft.who, row, *([old.row._replace(content=b"")] if to else []))
                draft.saved = node.attr.size
                self._show(old, None)
                self._show(new, node)
            self.unsaved.pop(node, None)

    def remove(self, parent: Node, name: bytes, who: User) -> None:
        pending = self._pending(parent, name)
        self._commit(who.no_wait, pending.row._replace(content=b""))
        self._show(pending, None)

    async def drain(self, names: Iterable[Pending | None], who: User) -> None:
        """Wait until the server has these names, for a call that must not overtake the journal."""
        waiting = [each for each in names if each]
        for each in waiting:
            each.waiters += 1
        try:
            for each in waiting:
                while self.queue.get(each.row.name) is each:
                    if each.error or (self._state.source.outage_s() and not who.waits):
                        raise failure(each.error or errno.EHOSTDOWN)
                    self.start_deliveries()
                    if self._progress.done:
                        self._progress = self._state.runner.sleep(_DELAY_S)
                    await self._progress
        finally:
            for each in waiting:
                each.waiters -= 1

    def start_deliveries(self) -> None:
        state, is_behind_content = self._state, False
        for each in () if state.source.outage_s() else self.queue.values():
            if len(self._in_flight) >= _DELIVERIES_MAX:
                break
            # A renamed file loses its old name after it has the new one, and a lock file goes after the data.
            must_wait = each.row.serial and not each.row.content and is_behind_content
            is_behind_content |= bool(each.row.content) and not each.error
            is_due = each.due_s <= state.runner.now_s or (each.waiters and not each.error)
            is_idle = not each.row.serial and not each.waiters and each.node in self.unsaved
            if is_due and not must_wait and not is_idle and each not in self._in_flight:
                self._in_flight[each] = each.row
                state.spawn(self._deliver(each))

    def tick(self, now_s: float) -> None:
        """Save drafts that have stayed open for long or whose save has failed. Remove unused files."""
        for node, since_s in self.unsaved.items():
            if now_s - since_s > (_UNSAVED_S_MAX if node.opens else _RETRY_S):
                self._state.spawn(self.save(node), ("save", node))
        self.drafts = {node: d for node, d in self.drafts.items() if node.draft and (d.pending or node.opens)}
        rows = [*(each.row for each in self.queue.values()), *self._in_flight.values()]
        rows += [each.unfinished for each in self.queue.values() if each.unfinished]
        used = {row.content for row in rows} | {draft.content for draft in self.drafts.values()}
        self._state.counters["journal_bytes"] = self._state.journal.keep_only(used)

    def _pending(self, parent: Node, name: bytes) -> Pending:
        if name not in parent.pending:
            node, now_s = entry.node if (entry := parent.find(name)) else None, self._state.now_s()
            base = node.file if node else File()
            row = Row((parent.handle, name), parent.path(name), self._state.token(), base)
            parent.pending[name] = Pending(row, parent, now_s, now_s + _DELAY_S, base, node)
            self.queue[row.name] = parent.pending[name]
        return parent.pending[name]

    def _show(self, pending: Pending, node: Node | None) -> None:
        if pending.node and pending.node.draft:
            pending.node.draft.pending = None
        pending.node, parent = node, pending.parent
        if node and node.draft:
            node.draft.pending, node.parent, node.name = pending, parent, pending.row.name[1]
        parent.attr = parent.attr._replace(mtime_ns=self._state.time_ns())

    def _commit(self, who: User, *rows: Row) -> None:
        numbered = []
        for row in rows:
            self._serial += 1
            is_needed = row.content or row.base.handle or self.queue[row.name].was_tried
            numbered.append(row._replace(who=who, serial=self._serial if is_needed else 0))
        self._state.journal.save(*numbered)
        for row in numbered:
            pending = self.queue[row.name] = self.queue.pop(row.name)
            pending.row = row

    async def _deliver(self, pending: Pending) -> None:
        state = self._state
        try:
            if pending.node and (pending.waiters or pending.node not in self.unsaved):
                await self.save(pending.node)
            if pending.reservation:
                await self._reserve(pending, pending.reservation)
            if pending.row.sent_serial or (pending.error and not pending.row.content):
                pending.unfinished = None
            if pending.row.serial:
                row = self._in_flight[pending] = pending.unfinished or pending.row
                pending.unfinished = row if row.is_in_place else None
                await self._attempt(pending, row)
            pending.error, pending.unfinished = 0, None
        except OSError as error:
            is_transient = error.errno in (errno.EHOSTDOWN, errno.ECONNRESET, errno.EAGAIN)
            pending.error = 0 if is_transient else error.errno or errno.EIO
        del self._in_flight[pending]
        pending.due_s = state.now_s() + (_RETRY_S if pending.error else _DELAY_S)
        draft = pending.node.draft if pending.node else None
        if not (pending.row.serial or pending.node in self.unsaved or (draft and draft.mutex.is_taken)):
            self._retire(pending)
        self._progress.resolve(None)
        self.start_deliveries()

    async def _reserve(self, pending: Pending, new: NewFile) -> None:
        """The server recognises the verifier if the empty file under the name is this host's."""
        with ignoring(errno.EEXIST, *_REFUSALS):
            file, _ = await self._state.source.create(pending.row.who, pending.row.name, new)
            if not file.attr.size:
                self._store(pending, pending.row._replace(base=file))
                pending.unfinished = None  # no row is attempted before its reservation
        self.set_reservation(pending, None)

    async def _attempt(self, pending: Pending, row: Row) -> None:
        """Deliver a row. Programs may change `pending.row` meanwhile."""
        state, delivery = self._state, Delivery(self._state, row)
        was_tried, pending.was_tried = pending.was_tried, True
        sent, serial = row.sent, row.sent_serial or row.serial
        state.mark_recent(pending.parent)
        try:
            if not row.sent_serial:
                if was_tried:
                    await delivery.clean_up()
                if not row.content:
                    await delivery.remove()
                elif row.is_edit and (edited := await delivery.edit(was_tried=was_tried)):
                    sent = edited
                else:
                    sent = await delivery.upload()
                    self._store(pending, pending.row._replace(sent=sent, sent_serial=serial))
            if pending.row.sent_serial:
                if not await delivery.publish(sent, was_tried=bool(row.sent_serial)):
                    return self._store(pending, pending.row._replace(sent=File(), sent_serial=0))
                if serial == row.serial:
                    sent = await self._cache(row, sent)
        except OSError as error:
            if error.errno not in _REFUSALS:
                raise
            # A server whose export is not ready refuses everything, but only for a while.
            await state.source.getattr(User(), self._root.handle)
            with suppress(OSError):
                await delivery.clean_up()
            state.journal.keep_refused(row, error.errno)
            sent, serial, delivery.is_conflict = File(), row.serial, True
        # After a conflict the base stays, so that later changes do not replace the server's version either.
        base = row.base if delivery.is_conflict else sent
        rest = pending.row._replace(base=base, sent=File(), sent_serial=0, token=state.token())
        self._store(pending, rest._replace(serial=0, content=b"") if rest.serial == serial else rest)
        state.store.forget(row.base.handle)
        pending.delivered, pending.was_tried, pending.since_s = sent, False, state.now_s()
        if delivery.is_conflict:
            pending.parent.invalid_s = state.now_s()

    def _store(self, pending: Pending, row: Row) -> None:
        self._state.journal.save(row)
        pending.row = row

    async def _cache(self, row: Row, sent: File) -> File:
        """Keep what was written here readable during an outage. Naming the file has changed its ctime."""
        state = self._state
        with suppress(OSError):
            now = File(sent.handle, await state.source.getattr(row.who, sent.handle))
            sent = now if now.is_same(sent) else sent
        with suppress(OSError):
            content = state.store.open(sent.handle, sent.attr.version)
            for at in range(0, row.attr.size, CHUNK):
                content.put(at // CHUNK, state.journal.read(row.content, at, min(CHUNK, row.attr.size - at)))
                await state.runner.sleep(0)
        return sent

    def _retire(self, pending: Pending) -> None:
        """Let the server answer for the name again. Open files go on with the delivered file."""
        state, parent, name, base = self._state, pending.parent, pending.row.name[1], pending.row.base
        del self.queue[pending.row.name], parent.pending[name]
        if (node := pending.node) and node.draft:
            node.draft, node.content, node.spare, node.epoch = None, None, (0, b""), node.epoch + 1
            node.handle, node.invalid_s = pending.delivered.handle, state.now_s()
            if node.handle:
                node.attr, state.nodes[node.handle] = pending.delivered.attr, node
                state.content(node)
            if node.handle != base.handle:
                node.ino, node.parent = 0, None
        state.learn(parent, name, state.node_of(base, LONG_AGO_S) if base.handle else None, LONG_AGO_S)


def _reservation_fact(name: Name) -> bytes:
    return b"reservation %s/%s" % name
