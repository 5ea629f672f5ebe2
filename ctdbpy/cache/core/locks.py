# SPDX-License-Identifier: GPL-3.0-or-later
"""Byte-range locks, all given by the server's lock manager.

The server never has to call this host, which may be behind a firewall. A program that waits for a lock polls.
Held locks are renewed, which shows a restarted server's grace period in time to reclaim them. Owners are
saved on the disk, so that the next mount releases the locks of a killed one.
"""

from __future__ import annotations

import errno
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from typing import Final

from ctdbpy.cache.core.model import Range, User, failure, ignoring
from ctdbpy.cache.core.nodes import Node, OpenFile
from ctdbpy.cache.core.retries import retry
from ctdbpy.cache.core.state import State
from ctdbpy.core.procedures import Semaphore
from ctdbpy.wire.xdr import XdrReader, opaque, uint

_RENEW_S: Final = 3.0
_HOLDERS_MAX: Final = 2000


@dataclass(slots=True, eq=False)
class Holder:
    """The locks of one owner on one file. Without a `file`, they have to be released."""

    handle: bytes
    number: int  # the owner's name on the server
    who: User
    owner: int = 0  # the kernel's name for a process, or for an open file
    file: OpenFile | None = None
    due_s: float = 0
    ranges: list[Range] = field(default_factory=list)
    is_lost: bool = False
    mutex: Semaphore = field(default_factory=Semaphore)


class Locks:
    def __init__(self, state: State, export: bytes) -> None:
        self._state, self._fact = state, b"locks " + export
        self.holders: list[Holder] = []
        saved = XdrReader(state.store.fact(self._fact))
        while saved.left:
            self.holders.append(Holder(saved.opaque(), saved.uint(), User(saved.uint(), saved.uint())))

    def on(self, node: Node) -> list[Holder]:
        return [each for each in self.holders if each.handle == node.handle and each.file]

    def is_held_in(self, directory: Node) -> bool:
        return any(each.ranges and each.file and each.file.node.parent is directory for each in self.holders)

    async def request(
        self, verb: str, file: OpenFile, owner: int, span: Range, waits: Callable[[], bool] | None = None
    ) -> Range | None:
        """Do a "lock", "unlock" or "test". A program that `waits` gets EINTR when that returns False."""
        state, pause_s = self._state, 0.05
        holder = next((each for each in self.on(file.node) if each.owner == owner), None)
        if verb == "unlock" and not (holder and holder.ranges):
            return None
        if not holder:
            number = int(state.token()[:7], 16)
            holder = Holder(file.node.handle, number, file.who.no_wait, owner, file, state.now_s() + _RENEW_S)
            if verb == "lock" and len(self.holders) < _HOLDERS_MAX:
                self._save([*self.holders, holder])
                await state.store.sync()
        while True:
            with ignoring(
                errno.EBUSY, errno.EAGAIN if waits else 0, errno.EHOSTDOWN if file.who.waits else 0
            ):
                # In the background, so that the release after a killed program does not overtake the call.
                return await state.spawn(self._request(holder, verb, span))
            await state.runner.sleep(pause_s := min(2 * pause_s, 0.5))
            if waits and not waits():
                raise failure(errno.EINTR)

    def release(self, holder: Holder) -> Awaitable[None]:
        """If the server does not release the locks now, `tick` retries."""
        holder.file = None
        return self._state.spawn(self._renew_or_release(holder))

    def tick(self, now_s: float) -> None:
        for holder in self.holders:
            if holder.due_s <= now_s:
                holder.due_s = now_s + _RENEW_S
                self._state.spawn(self._renew_or_release(holder), holder)

    async def _request(self, holder: Holder, verb: str, span: Range) -> Range | None:
        async with holder.mutex:
            try:
                if verb == "lock" and holder not in self.holders:
                    raise failure(errno.ENOLCK)
                conflict = await self._call(holder, verb, span)
            except OSError as error:
                self._state.counters["refused_locks"] += error.errno == errno.ENOLCK
                raise
            if verb != "test":
                rest = [r._replace(end=min(r.end, span.begin)) for r in holder.ranges if r.begin < span.begin]
                rest += [r._replace(begin=max(r.begin, span.end)) for r in holder.ranges if r.end > span.end]
                holder.ranges = [*rest, span] if verb == "lock" else rest
                holder.is_lost &= bool(rest)
            return conflict

    async def _renew_or_release(self, holder: Holder) -> None:
        async def renew(span: Range) -> bool:
            with ignoring(errno.EAGAIN):
                with ignoring(errno.EBUSY):
                    return not await self._call(holder, "lock", span)
                return not await self._call(holder, "reclaim", span)
            return False

        async with holder.mutex:
            with ignoring(errno.EBUSY, errno.EHOSTDOWN, errno.ENOLCK if holder.ranges else 0):
                if not holder.file:
                    with ignoring(errno.ESTALE, 0 if holder.ranges else errno.ENOLCK):
                        await self._call(holder, "unlock", Range())
                    self._save([each for each in self.holders if each is not holder])
                elif not holder.is_lost:
                    renewed = await self._state.runner.gather("renew", map(renew, holder.ranges))
                    holder.is_lost = not all(renewed)
                    self._state.counters["lost_locks"] += holder.is_lost

    def _call(self, holder: Holder, verb: str, span: Range) -> Awaitable[Range | None]:
        return retry(self._state.source.lock, holder.who, verb, holder.handle, holder.number, span)

    def _save(self, holders: list[Holder]) -> None:
        self.holders = holders
        rows = (opaque(h.handle) + uint(h.number) + uint(h.who.uid) + uint(h.who.gid) for h in holders)
        self._state.store.set_fact(self._fact, b"".join(rows))
