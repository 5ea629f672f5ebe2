# SPDX-License-Identifier: GPL-3.0-or-later
"""Detects whether a recovery excluded a node, and so may have given away the locks of its clients.

Before a recovery sends its map, the leader announces the previous generation, if it knows it for certain. A
node that has had that generation has missed nothing. Every other node counts as left out.

Source: docs/decisions/026.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping

from ctdbpy.core.effects import LogLevel
from ctdbpy.core.membership.election.cluster_lock import ClusterLock
from ctdbpy.core.membership.profiles import LOCK_VALUE
from ctdbpy.core.recovery.generations import is_later, latest
from ctdbpy.core.state import State
from ctdbpy.errors import ProtocolError
from ctdbpy.wire.constants import INVALID_GENERATION
from ctdbpy.wire.srvids import SRVID_PREVIOUS_GENERATION
from ctdbpy.wire.structures import VnnMap


class Continuity:
    """Sends and receives these announcements, and sets `state.lease.left_out`."""

    def __init__(self, state: State, lock: ClusterLock) -> None:
        self._state = state
        self._lock = lock
        #: By the generation that a leader has last announced: the one before it.
        self._previous: dict[int, int] = {}
        #: Each node of the last map writes the lock's value when it continues without another one.
        self._trusts_lock_value = False

    def begin(self) -> None:
        """Listen to the announcements of leaders."""
        self._state.listen(SRVID_PREVIOUS_GENERATION, self._heard)

    async def announce(self, generation: int, nodes: Collection[int], seen: Mapping[int, int]) -> None:
        """As leader, before SETVNNMAP. generations: by pnn, that of each active node's current map."""
        state = self._state
        if state.policy.lock_decides and any(node.pnn not in nodes for node in state.main_others()):
            # If this leader is lost, only the lock can tell the absent nodes that they were left out.
            await self._lock.write_value(generation)
        if (previous := self._last_generation(seen)) is None:
            return
        self._previous = {generation: previous}
        for pnn in nodes:
            if pnn != state.pnn:
                state.send_message(pnn, SRVID_PREVIOUS_GENERATION, VnnMap(generation, (previous,)).pack())

    def take_map(self, generation: int) -> None:
        """This node is about to install the map of this generation."""
        state = self._state
        previous = self._previous.get(generation)
        if previous is None:
            reason = "the leader cannot tell whether a recovery went on without this node"
        else:
            reason = "a recovery went on without this node" if is_later(previous, state.generation) else ""
        state.lease.left_out = state.lease.left_out or reason
        self._trusts_lock_value = all(
            pnn in state.profiles and LOCK_VALUE in state.profiles[pnn].features
            for pnn in state.connected()
            if pnn not in state.sites.remote
        )

    def _last_generation(self, seen: Mapping[int, int]) -> int | None:
        """The latest generation in which any node may have served; None if that is not known."""
        state = self._state
        # A node that was restarted, stopped or banned has no map, and does not remember what it took part in.
        witnesses = {pnn for pnn, generation in seen.items() if generation != INVALID_GENERATION}
        last = latest((state.generation, *seen.values()))
        everybody = {state.pnn, *(node.pnn for node in state.main_others())}
        if state.membership.trusted_generations or witnesses >= everybody:
            return last
        if state.policy.leases_from_majority and state.agreement.is_met_by(witnesses):
            return last
        if state.policy.lock_decides and self._trusts_lock_value and self._lock.value is not None:
            return latest((last, self._lock.value))
        return None

    def _heard(self, source: int, data: bytes) -> None:
        try:
            told = VnnMap.unpack(data)
        except ProtocolError as reason:
            self._state.log(LogLevel.WARNING, f"previous generation from node {source} dropped: {reason}")
            return
        if told.map:
            self._previous = {told.generation: told.map[0]}
