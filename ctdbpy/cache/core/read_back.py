# SPDX-License-Identifier: GPL-3.0-or-later
"""Fetches the files that were written here from their start, so that they can be read during an outage.

Most servers give no proof that this host's copy of such a file is right, and `Writes` drops it then.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from typing import Final

from ctdbpy.cache.core import reads
from ctdbpy.cache.core.model import CHUNK, User
from ctdbpy.cache.core.names import Names
from ctdbpy.cache.core.nodes import Node
from ctdbpy.cache.core.state import State

#: Larger files, such as backups, are seldom read again, and would keep the link busy.
_SIZE_MAX: Final = 16 << 20
_FILES_MAX: Final = 50_000
_PARALLEL: Final = 8
#: Programs get the link first, but not for ever.
_IDLE_S: Final = 1.0
_DELAY_S_MAX: Final = 30.0


class ReadBack:
    def __init__(self, state: State, names: Names) -> None:
        self._state, self._names = state, names
        self._writers: dict[Node, User] = {}
        self._traffic_bytes = 0
        self._busy_s = self._started_s = state.now_s()
        self._is_running = False

    def add(self, node: Node, who: User) -> None:
        """This user begins to fill an empty file."""
        if not self._writers:
            self._started_s = self._state.now_s()
        if len(self._writers) < _FILES_MAX:
            self._writers[node] = who.no_wait

    def tick(self, now_s: float) -> None:
        state = self._state
        traffic_bytes = state.counters["fetched_bytes"] + state.counters["written_bytes"]
        if traffic_bytes != self._traffic_bytes:
            self._traffic_bytes, self._busy_s = traffic_bytes, now_s
        is_due = now_s - self._busy_s >= _IDLE_S or now_s - self._started_s >= _DELAY_S_MAX
        if not is_due or self._is_running or state.source.outage_s():
            return
        if closed := [node for node in self._writers if not node.current.is_live]:
            self._is_running, self._started_s = True, now_s
            state.spawn(self._run(iter([(node, self._writers.pop(node)) for node in closed])))

    async def _run(self, files: Iterator[tuple[Node, User]]) -> None:
        async def work() -> None:
            for node, who in files:
                with suppress(OSError):
                    await self._fetch(node.current, who)

        await self._state.runner.gather("read back", (work() for _ in range(_PARALLEL)))
        self._is_running = False

    async def _fetch(self, node: Node, who: User) -> None:
        if not node.attr.nlink or node.attr.size > _SIZE_MAX:
            return
        if not self._state.is_fresh(node):
            await self._names.refresh(node, who)
        for start in range(0, min(node.current.attr.size, _SIZE_MAX), CHUNK):
            for each in reads.fetch(self._state, node.current, who, start, start + CHUNK):
                if await each:  # it has changed again, or the disk is full
                    return
