# SPDX-License-Identifier: GPL-3.0-or-later
"""Stores which nodes have to be fenced, so that a restart of this daemon does not skip a fence.

Maps say which nodes may serve, but they are kept only in memory. A node that was stored here counts like one
of the last map until a recovery ends. Nothing waits for the file.

Source: docs/decisions/010.
"""

from __future__ import annotations

import json
from dataclasses import asdict, dataclass
from typing import Final

from ctdbpy.conditions import codes
from ctdbpy.core.effects import LogLevel, StorePendingFences
from ctdbpy.core.fencing.fencing import Fencing
from ctdbpy.core.fencing.watchdogs import Watchdogs
from ctdbpy.core.inputs import PeerState, PendingFencesStored
from ctdbpy.core.procedures import Promise, Runner
from ctdbpy.core.state import State

#: After a failed write, the file is written again after this time.
RETRY_S: Final = 10.0
#: A daemon that shuts down waits this long for a write in progress.
FLUSH_TIMEOUT_S: Final = 5.0


@dataclass(frozen=True, slots=True)
class _LostNode:
    """What the watchdog and the storage driver need to know of a node that cannot be asked."""

    pnn: int
    address: str
    watchdog_ms: int
    storage_addresses: list[str]
    storage_mounts: list[str]


class PendingFences:
    """Keeps `state.pending_fences`, and the file that has them."""

    def __init__(self, state: State, runner: Runner, fencing: Fencing, watchdogs: Watchdogs) -> None:
        self._state = state
        self._runner = runner
        self._fencing = fencing
        self._watchdogs = watchdogs
        #: The nodes that were in the file at the start, and are not fenced yet.
        self._inherited: set[int] = set()
        #: The nodes in the file, or in the write in progress. None: a write has failed.
        self._stored: tuple[int, ...] | None = ()
        self._writing: Promise[None] | None = None
        #: When a failed write is repeated.
        self.deadline_s: float | None = None

    def begin(self) -> None:
        """Read what the last daemon has stored."""
        state = self._state
        try:
            nodes = [_LostNode(**each) for each in json.loads(state.config.pending_fences or "[]")]
        except (ValueError, TypeError) as error:
            state.log(LogLevel.WARNING, f"the file of pending fences is damaged, and is replaced: {error}")
            self._stored = None
            return
        self._stored = tuple(each.pnn for each in nodes)
        peers = {(node.pnn, node.address) for node in state.main_others()}
        for node in (each for each in nodes if (each.pnn, each.address) in peers):
            state.log(LogLevel.NOTICE, f"node {node.pnn} was lost before this start, and is not fenced yet")
            self._inherited.add(node.pnn)
            self._watchdogs.timeouts_ms[node.pnn] = node.watchdog_ms
            state.storage.peers[node.pnn] = tuple(node.storage_addresses)
            state.storage.peer_mounts[node.pnn] = tuple(node.storage_mounts)

    def reconcile(self) -> None:
        """Write the file when a node is lost, is fenced or returns."""
        state = self._state
        if self._inherited:
            is_over = not state.is_recovering
            self._inherited = {
                pnn for pnn in self._inherited if not (is_over or self._fencing.is_fenced(pnn))
            }
        may_serve = state.membership.may_serve | self._inherited
        absent = (node.pnn for node in state.main_others() if not node.is_connected and node.pnn in may_serve)
        state.pending_fences = tuple(
            pnn for pnn in absent if self._fencing.is_needed(pnn) and not self._is_shutting_down(pnn)
        )
        if state.pending_fences != self._stored and self._writing is None and self.deadline_s is None:
            self._stored, self._writing = state.pending_fences, Promise()
            nodes = [asdict(self._describe(pnn)) for pnn in state.pending_fences]
            state.emit(StorePendingFences(f"{json.dumps(nodes)}\n"))

    def on_stored(self, stored: PendingFencesStored) -> None:
        """The write has ended."""
        state, writing, self._writing = self._state, self._writing, None
        problem = codes.PENDING_FENCES_UNWRITABLE(error=stored.error) if stored.error else None
        state.set_warning("pending fences", problem)
        if problem:
            state.log(LogLevel.WARNING, problem.text)
            self._stored, self.deadline_s = None, state.now_s + RETRY_S
        self.reconcile()
        if writing is not None:
            writing.resolve(None)

    def wake(self, _now_s: float) -> None:
        """Let `reconcile` repeat a failed write."""
        self.deadline_s = None

    async def flush(self) -> None:
        """Before the daemon exits: wait until the file is up to date."""
        until_s = self._state.now_s + FLUSH_TIMEOUT_S
        while self._writing is not None and self._state.now_s < until_s:
            await self._runner.with_timeout(self._writing, until_s - self._state.now_s, None)

    def _is_shutting_down(self, pnn: int) -> bool:
        """Its link closes just before its guard reports the end. This daemon may have exited by then."""
        return pnn in self._state.leaving and self._state.liveness.peers.get(pnn) is PeerState.LIVE

    def _describe(self, pnn: int) -> _LostNode:
        storage = self._state.storage
        return _LostNode(
            pnn,
            self._state.nodes[pnn].address,
            self._watchdogs.timeout_ms(pnn),
            list(storage.peers.get(pnn, ())),
            list(storage.peer_mounts.get(pnn, ())),
        )
