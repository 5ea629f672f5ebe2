# SPDX-License-Identifier: GPL-3.0-or-later
"""Whole directories: read ahead, kept on the disk for outages, and invalidated by the stream of changes."""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress
from typing import Final

from ctdbpy.cache.core import rights
from ctdbpy.cache.core.model import READ, File, User
from ctdbpy.cache.core.nodes import Node
from ctdbpy.cache.core.retries import retry
from ctdbpy.cache.core.state import LONG_AGO_S, REPORTED_BITS, STREAM_LAG_S_MAX, State
from ctdbpy.core.procedures import Semaphore

#: Reading so many names costs hardly more than looking one up.
_FEW: Final = 200
_MANY: Final = 2000
#: Larger directories, of some thousand names, are not read ahead.
_AHEAD_BYTES_MAX: Final = 256 << 10
_AHEAD: Final = 256
_ECHO_S: Final = 1.0
_REPORTS_MAX: Final = 200_000
_NODES_MAX: Final = 500_000


class Listings:
    def __init__(self, state: State) -> None:
        self._state = state
        self._ahead = Semaphore(_AHEAD)
        self._nodes_max = _NODES_MAX

    async def open(self, node: Node, who: User) -> None:
        """Make sure that the whole directory is known, and read ahead those that a program may open next."""
        state = self._state
        # A listing that is in flight will do if it can be trusted, and a later one in any case.
        began_s = state.now_s()
        with state.or_stale():
            if len(node.children) > _MANY and not self._is_fresh(node):
                attr = await retry(state.source.getattr, who.no_wait, node.handle)
                if attr.version == node.listed_version and node.changed_here_s < node.listed_s:
                    node.listed_s = max(node.listed_s, began_s)
            while not self._is_fresh(node) and node.listed_s < began_s:
                await self._read(node, who.no_wait)
        if not self.recall(node):
            await self._read(node, who)
        if node.ahead_s < node.listed_s or who.no_wait not in node.rights:
            node.ahead_s = state.now_s()
            self.read_ahead([*node.children[:_AHEAD], *node.siblings(_AHEAD // 8)], who, 1)
        await rights.check(state, node, who, READ)

    def recall(self, node: Node) -> bool:
        """Take an unknown directory from the disk. Returns whether it is known now."""
        if not node.listed_s and (files := self._state.store.listing(node.handle)) is not None:
            self._merge(node, files, LONG_AGO_S)
        return bool(node.listed_s)

    def read_ahead(self, nodes: Iterable[Node], who: User, depth: int = 0) -> None:
        """List the directories among these nodes in the background, and `depth` levels below them."""

        async def read(node: Node) -> None:
            async with self._ahead:
                rights.prefetch(self._state, node, who)
                if not self._is_fresh(node):
                    await self._read(node, who.no_wait)
            if depth:
                node.descended_s = self._state.now_s()
                self.read_ahead(node.children[:_AHEAD], who, depth - 1)

        for node in nodes:
            is_wanted = node.is_directory and node.attr.size <= _AHEAD_BYTES_MAX
            is_wanted &= self._ahead.waiting < _MANY
            is_done = who.no_wait in node.rights and (not depth or node.descended_s > node.listed_s)
            if is_wanted and not (is_done and self._is_fresh(node)):
                self._state.spawn(read(node), ("ahead", node, depth))

    def count_miss(self, node: Node, who: User) -> None:
        """A lookup needs the server. The directory is listed as soon as lookups have cost as much."""
        node.misses += 1
        if node.misses > 2 + (len(node.children) or node.attr.size // 24) // _FEW:
            node.misses = 0
            self._state.spawn(self._read(node, who.no_wait))
        elif not node.listed_s and not node.ahead_s:
            node.ahead_s = self._state.now_s()
            # A program that uses one folder of a mailbox or a spool soon uses the next.
            self.read_ahead([node, *node.siblings(8)], who)

    def on_changed(self, fileids: Iterable[int]) -> None:
        """The stream reports these files and directories."""
        state = self._state
        for key in (each & REPORTED_BITS for each in fileids):
            node = state.recent[key][0].current if key in state.recent else None
            if node and node.listed_s and len(node.entries) <= _FEW and node.rights:
                state.spawn(self._verify_echo(node, key, next(iter(node.rights))))
                continue
            state.reported_s[key] = state.now_s()
            if node and node.is_file and not node.draft:
                # A file gets its new times before its new bytes, so what was just fetched may be old.
                del state.recent[key]
                state.outdate(node)

    def on_confirmed(self, age_s: float, *, has_gap: bool) -> None:
        """All changes up to `age_s` ago were reported. `has_gap`: but only those since now."""
        state = self._state
        if has_gap or len(state.reported_s) > _REPORTS_MAX:
            state.stream_from_s, state.reported_s = state.now_s(), {}
        state.stream_until_s = state.now_s() - age_s

    def tick(self, now_s: float) -> None:
        """Save the listings that have changed, large ones less often. Forget all if they fill the memory."""
        state = self._state
        state.recent = {key: each for key, each in state.recent.items() if now_s - each[1] < STREAM_LAG_S_MAX}
        for node in [node for node, s in state.unsaved.items() if now_s - s > len(node.entries) / _MANY]:
            del state.unsaved[node]
            if node.listed_s:
                nodes = {name: each.node.current for name, each in node.entries.items() if each and each.node}
                files = {name: each.file for name, each in nodes.items() if not each.draft}
                files |= {name: each.row.base for name, each in node.pending.items() if each.row.base.handle}
                state.store.set_listing(node.handle, files)
        if len(state.nodes) > self._nodes_max:
            for node in [each for each in state.nodes.values() if each.entries and each not in state.unsaved]:
                node.entries, node.children, node.listed_s, node.invalid_s = {}, (), 0, state.now_s()
            self._nodes_max = len(state.nodes) + _NODES_MAX

    async def _verify_echo(self, node: Node, key: int, who: User) -> None:
        """This host's own changes are reported too. Programs that waited after each would be half as fast.

        So a report on a small directory that was just changed here takes effect when it has been read again.
        """
        state, reported_s = self._state, self._state.now_s()
        verified = state.runner.sleep(_ECHO_S)
        reports = state.reported_s
        verified.when_done(lambda: reports.update({key: max(reported_s, reports.get(key, 0))}))
        with suppress(OSError):
            while node.listed_s < reported_s:
                await self._read(node, who)
        verified.resolve(None)

    def _is_fresh(self, node: Node) -> bool:
        return node.listed_s > node.barrier_s and self._state.trusts(node, node.listed_s)

    async def _read(self, node: Node, who: User) -> None:
        state = self._state

        async def read() -> None:
            rights.prefetch(state, node, who)
            with state.asking(node) as asked_s:
                files, attr = await retry(state.source.readdir, who, node.handle)
            state.update(node, attr, asked_s)
            if asked_s > node.listed_s:
                self._merge(node, files, asked_s)
                node.listed_version = attr.version

        await state.spawn(read(), ("list", node, who))

    def _merge(self, node: Node, files: dict[bytes, File], asked_s: float) -> None:
        """Take a listing. Names that were learned after it was asked for stay as they are."""
        state, children = self._state, list[Node]()
        for name, file in files.items():
            if name in node.pending or name.startswith(state.journal.prefix):
                continue
            if file.handle:
                children.append(state.node_of(file, asked_s))
                children[-1].place = len(children)
                state.learn(node, name, children[-1], asked_s, is_own=False)
            elif not (entry := node.entries.get(name)) or entry.learned_s < asked_s:
                node.entries[name] = None
        kept = {name: e for name, e in node.entries.items() if name in files or (e and e.learned_s > asked_s)}
        if len(kept) < len(node.entries) or not node.listed_s:
            state.unsaved.setdefault(node, asked_s)
        node.entries, node.children, node.listed_s, node.misses = kept, children, asked_s, 0
