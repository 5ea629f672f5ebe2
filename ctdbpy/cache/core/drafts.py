# SPDX-License-Identifier: GPL-3.0-or-later
"""Which changes --write-back confirms from the journal. A method returns False if the server has to do it."""

from __future__ import annotations

import errno
import stat
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from ctdbpy.cache.core import reads, rights
from ctdbpy.cache.core.backlog import Backlog
from ctdbpy.cache.core.delivery import without_group_rights
from ctdbpy.cache.core.locks import Locks
from ctdbpy.cache.core.model import EXTEND, MODIFY, NOW, Attr, NewAttr, NewFile, User, failure, ignoring
from ctdbpy.cache.core.nodes import Draft, Node
from ctdbpy.cache.core.state import State

_NAMES_MAX: Final = 50_000
#: A larger file is not copied for one changed byte. While the server answers, the limit is `reads.SMALL`.
_COPY_MAX: Final = 16 << 20


class Drafts:
    def __init__(self, state: State, backlog: Backlog, locks: Locks) -> None:
        self._state, self._backlog, self._locks, self._journal = state, backlog, locks, state.journal

    async def accepts(self, directory: Node, name: bytes, who: User) -> bool:
        """True if this user's change of the name may wait in the journal."""
        if self._is_open(directory, name):
            with ignoring(errno.EACCES):
                await rights.check(self._state, directory, who, MODIFY | EXTEND)
                return self._is_open(directory, name)
        return False

    def create(
        self, parent: Node, name: bytes, who: User, mode: int, reservation: NewFile | None
    ) -> Node | None:
        content, now_ns = self._state.token(), self._state.time_ns()
        with suppress(OSError):
            self._journal.resize(content, 0, 0)
            gid = parent.attr.gid if parent.attr.mode & stat.S_ISGID else who.gid
            fileid = int(content, 16) >> 2 | 1 << 62
            node = Node(b"", Attr(mode, 1, who.uid, gid, 0, 0, 0, fileid, now_ns, now_ns, now_ns))
            self._backlog.add(parent, name, node, Draft(content, who.no_wait))
            self._backlog.unsaved[node] = self._state.now_s()
            if reservation:
                self._backlog.set_reservation(parent.pending[name], reservation)
                parent.pending[name].was_tried = True
            return node
        return None

    def adopt(self, node: Node, who: User, size: int | None = None) -> bool:
        """During an outage, make a draft of a cached file, or of its first `size` bytes."""
        state, parent = self._state, node.parent
        if node.draft or not parent or not state.source.outage_s() or not self._is_open(parent, node.name):
            return bool(node.draft)
        size = node.attr.size if size is None else min(size, node.attr.size)
        is_named = (entry := parent.find(node.name)) and entry.node is node
        if not is_named or not _is_plain(node) or node.attr.uid != who.uid or size > _COPY_MAX:
            return False
        if (data := reads.cached(state, node, 0, size)) is not None:
            with suppress(OSError):
                self._backlog.add(parent, node.name, node, Draft(self._new_content(data), who.no_wait, True))
        return bool(node.draft)

    async def write(self, node: Node, who: User, offset: int | None, data: bytes) -> bool:
        def write(draft: Draft) -> None:
            start = node.attr.size if offset is None else offset
            size = max(node.attr.size, start + len(data))
            self._resize(node, draft, start, size)
            self._journal.write(draft.content, start, data)
            node.attr = node.attr._replace(size=size, used=size, mtime_ns=self._state.time_ns())

        return self.adopt(node, who) and await self._change(node, who, write)

    async def setattr(self, node: Node, who: User, new: NewAttr) -> bool:
        def setattr(draft: Draft) -> None:
            now_ns = self._state.time_ns()
            if new.size is not None:
                self._resize(node, draft, new.size, new.size)
                node.attr = node.attr._replace(used=new.size, mtime_ns=now_ns)
            draft.sets_owner |= new.uid is not None or new.gid is not None
            given = {key: now_ns if v == NOW else v for key, v in new._asdict().items() if v is not None}
            node.attr = node.attr._replace(**given)

        is_given_away = new.uid not in (None, node.attr.uid) or new.gid not in (None, node.attr.gid)
        if is_given_away and node.draft and self._may_be_squashed(who):
            await self._backlog.drain([node.draft.pending], who)
        is_draft = bool(node.draft) if new.size is None else self.adopt(node, who, new.size)
        return is_draft and await self._change(node, who, setattr)

    async def remove(self, parent: Node, name: bytes, node: Node, who: User) -> bool:
        if can := await self.accepts(parent, name, who) and self._can_lose_name(parent, node, who):
            self._backlog.remove(parent, name, who)
        return can

    async def rename(
        self, parent: Node, node: Node, to: Node, name: bytes, replaced: Node | None, who: User
    ) -> bool:
        if not await self.accepts(parent, node.name, who) or not await self.accepts(to, name, who):
            return False
        if node.handle:  # the journal would rename a copy
            state, mode = self._state, node.attr.mode
            may_hide_acl = not state.source.has_acls and mode != without_group_rights(mode)
            if may_hide_acl or state.store.fact(b"acl " + node.handle) or not self.adopt(node, who):
                return False
        if (
            not node.draft
            or node.draft.who.uid != who.uid
            or (replaced and not self._can_lose_name(to, replaced, who))
        ):
            return False
        self._backlog.unsaved.setdefault(node, self._state.now_s())
        await self._backlog.save(node, (to, name))
        return True

    def _is_open(self, directory: Node, name: bytes) -> bool:
        if (
            name in directory.pending
            and directory.pending[name].waiters
            and not self._state.source.outage_s()
        ):
            return False  # a call waits for the delivery, and further changes could keep it waiting forever
        has_room = self._state.writes_back and len(self._backlog.queue) < _NAMES_MAX
        return has_room and not self._locks.is_held_in(directory)

    def _may_be_squashed(self, who: User) -> bool:
        """The kernel allows root everything. So the server decides, if it answers."""
        return not who.uid and not self._state.source.outage_s()

    def _can_lose_name(self, parent: Node, node: Node, who: User) -> bool:
        """True if no program needs the server's file any more. The readers of a small one have all of it."""
        is_needed = node.opens and (node.is_live or node.attr.size > reads.SMALL)
        is_protected = parent.attr.mode & stat.S_ISVTX and self._may_be_squashed(who)
        return bool(node.draft) or (_is_plain(node) and not is_needed and not is_protected)

    async def _change(self, node: Node, who: User, change: Callable[[Draft], None]) -> bool:
        """Change a draft. If the journal cannot take the change, deliver the draft instead."""
        while draft := node.draft:
            async with draft.mutex:
                pending = draft.pending
                # A draft is delivered as its first writer, and must not change while a call waits for it.
                if not pending or (who.uid == draft.who.uid and not pending.waiters):
                    is_online = pending and not self._state.source.outage_s()
                    with ignoring(errno.EFBIG if pending else 0, errno.ENOSPC if is_online else 0):
                        change(draft)
                        node.unverified = None
                        node.attr = node.attr._replace(ctime_ns=self._state.time_ns())
                        self._backlog.unsaved.setdefault(node, self._state.now_s())
                        return True
            await self._backlog.drain([pending], who)
        return False

    def _resize(self, node: Node, draft: Draft, offset: int, size: int) -> None:
        """Prepare a change from `offset` on. Raises EFBIG if the server should make it, for its size."""
        kept = min(size, node.attr.size)
        limit = _COPY_MAX if self._state.source.outage_s() else reads.SMALL
        if draft.pending and (size - kept > _COPY_MAX or (offset < draft.saved and kept > limit)):
            raise failure(errno.EFBIG)
        if offset < draft.saved:
            draft.content, draft.saved = self._new_content(self._journal.read(draft.content, 0, kept)), 0
        self._journal.resize(draft.content, kept, size)

    def _new_content(self, data: bytes) -> bytes:
        content = self._state.token()
        self._journal.resize(content, 0, len(data))
        self._journal.write(content, 0, data)
        return content


def _is_plain(node: Node) -> bool:
    return node.is_file and node.attr.nlink == 1 and not node.is_dirty and not node.hidden
