# SPDX-License-Identifier: GPL-3.0-or-later
"""Resets each kept client that is idle and has no open file. It reconnects to the node that has the address.

No request is held back. One node action lists all smbd processes with open files. The host then resets a
client only if no data has passed since before that action began, so the list is still true for this client.

Source: docs/decisions/042.
"""

from __future__ import annotations

import json
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Final

from ctdbpy.core.effects import ClientGroup, LogLevel
from ctdbpy.core.failover import smbd_sessions
from ctdbpy.core.failover.addresses import LocalAddresses
from ctdbpy.core.failover.forwarding.backend import Backend
from ctdbpy.core.inputs import ActionFinished
from ctdbpy.core.procedures import Promise, Runner
from ctdbpy.core.state import State

#: Without a drain nothing is urgent. Linux sends an echo each minute, so no mount is idle for much longer.
IDLE_S: Final = 30.0
PAUSE_S: Final = 20.0
#: In a drain. A program that works through many files pauses for less.
DRAIN_IDLE_S: Final = 0.5
#: The pause between two checks of a drain grows with the time that the drain has taken.
DRAIN_PAUSE_MIN_S: Final = 0.25
DRAIN_PAUSE_MAX_S: Final = 2.0
_DRAIN_PAUSE_FRACTION: Final = 1 / 20
_TICK_S: Final = 0.25
#: Clients that have disconnected are taken off the list at this interval.
_PRUNE_INTERVAL_S: Final = 1.0
#: Earlier than any connection.
_EVER_S: Final = -1e9
_REQUEST: Final = b'{"action": "clients.busy_processes", "arguments": {}}'


@dataclass(eq=False, slots=True)
class _Group:
    """Pairs of a server's and a client's address that have to go together, and their smbd processes."""

    pairs: set[tuple[str, str]]
    pids: set[int] = field(default_factory=set)


class IdleClients:
    """run_action(request): runs a node action."""

    def __init__(
        self,
        state: State,
        runner: Runner,
        addresses: LocalAddresses,
        run_action: Callable[[bytes], Promise[ActionFinished]],
        backend: Backend,
    ) -> None:
        self._state = state
        self._runner = runner
        self._table = addresses.table
        self._operations = addresses.operations
        self._run_action = run_action
        self._backend = backend
        self._is_watching = False
        self._last_error = ""

    def reconcile(self) -> None:
        """Watch the clients while there are any."""
        if self._table.kept and not self._is_watching:
            self._is_watching = True
            self._runner.spawn("reset idle clients", self._watch())

    async def _watch(self) -> None:
        state = self._state
        checked_s = pruned_s = undrained_s = state.now_s
        check_took_s = 0.0
        while self._table.kept:
            await self._runner.sleep(_TICK_S)
            pause_s = PAUSE_S
            if self._backend.is_draining:
                pause_s = (state.now_s - undrained_s) * _DRAIN_PAUSE_FRACTION
                pause_s = min(max(pause_s, DRAIN_PAUSE_MIN_S), DRAIN_PAUSE_MAX_S)
            else:
                undrained_s = state.now_s
            if self._table.is_silent or state.is_recovering:
                continue
            if state.now_s >= checked_s + max(pause_s, check_took_s):
                began_s = state.now_s
                await self._reset_idle()
                checked_s, check_took_s = state.now_s, state.now_s - began_s
            if state.now_s >= pruned_s + _PRUNE_INTERVAL_S:
                pruned_s = state.now_s
                await self._reset([each for each in self._groups() if not each.pids], _EVER_S)
        self._is_watching = False

    async def _reset_idle(self) -> None:
        if not self._groups():
            return
        idle_since_s = self._state.now_s - (DRAIN_IDLE_S if self._backend.is_draining else IDLE_S)
        busy = await self._find_busy()
        if busy is not None:
            await self._reset([each for each in self._groups() if each.pids.isdisjoint(busy)], idle_since_s)

    async def _reset(self, groups: list[_Group], idle_since_s: float) -> None:
        """A client reconnects at once. A forwarder that cannot be told would still send it to this node."""
        addresses = {address for each in groups for address, _client in each.pairs}
        unreached = await self._backend.find_unreached(addresses)
        groups = [each for each in groups if unreached.isdisjoint(address for address, _client in each.pairs)]
        if groups and not self._table.is_silent:
            pairs: tuple[ClientGroup, ...] = tuple(tuple(sorted(each.pairs)) for each in groups)
            await self._operations.reset_clients(pairs, idle_since_s)

    async def _find_busy(self) -> frozenset[int] | None:
        """The pids of the smbds that have open files; None if they are unknown."""
        finished = await self._run_action(_REQUEST)
        try:
            return frozenset(map(int, json.loads(finished.result)))
        except (ValueError, TypeError):
            error = finished.error or "its answer is malformed"
            if error != self._last_error:
                self._last_error = error
                self._state.log(
                    LogLevel.WARNING, f"kept clients stay, because their files are unknown: {error}"
                )
            return None

    def _groups(self) -> list[_Group]:
        """The kept clients whose packets are forwarded already. One smbd joins all its connections."""
        kept = [
            (entry.address, client.host)
            for entry in self._table.kept.values()
            if entry.kept is not None and entry.kept.confirmed_by is not None
            for client in entry.kept.clients
        ]
        groups = {pair: _Group({pair}) for pair in kept}
        for pid, pairs in smbd_sessions.peers_by_pid(self._state).items():
            first, *others = dict.fromkeys(groups.setdefault(each, _Group({each})) for each in sorted(pairs))
            first.pids.add(pid)
            for other in others:
                first.pairs |= other.pairs
                first.pids |= other.pids
                groups |= dict.fromkeys(other.pairs, first)
        return list(dict.fromkeys(groups[pair] for pair in kept))
