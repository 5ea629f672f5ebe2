# SPDX-License-Identifier: GPL-3.0-or-later
"""Detects whether a recovery excluded a node, and so may have given away the locks of its clients.

Before a recovery sends its map, the leader announces the previous generation, if it knows it for certain. A
node that has had that generation has missed nothing. Every other node counts as left out.

If the cluster lock is the quorum, its file keeps the generation for the next holder, which may have no link
to any node of that recovery.

Source: docs/decisions/024 and 026.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Final

from ctdbpy.core.effects import LogLevel
from ctdbpy.core.membership.election.cluster_lock import ClusterLock
from ctdbpy.core.membership.profiles import LOCK_VALUE
from ctdbpy.core.recovery.generations import is_later, latest
from ctdbpy.core.state import State
from ctdbpy.errors import ProtocolError
from ctdbpy.wire.constants import INVALID_GENERATION
from ctdbpy.wire.srvids import SRVID_PREVIOUS_GENERATION
from ctdbpy.wire.structures import VnnMap

#: So many unfinished recoveries in a row are remembered. The lock has the last one that got far enough.
_BEGUN_MAX: Final = 16


class Continuity:
    """Sends and receives these announcements, and sets `state.lease.exclusion_reason`."""

    def __init__(self, state: State, lock: ClusterLock) -> None:
        self._state = state
        self._lock = lock
        #: By the generation that a leader has last announced: the one before it.
        self._previous: dict[int, int] = {}
        #: Each node of the last map writes the lock's value when it continues without another one.
        self._trusts_lock_value = False

    def begin(self) -> None:
        """Listen to the announcements of leaders."""
        self._state.listen(SRVID_PREVIOUS_GENERATION, self._on_announcement)

    @property
    def lock_generation(self) -> int:
        """The lock's value, which every new generation has to exceed."""
        value = self._lock.value if self._state.policy.lock_is_quorum else None
        return value or INVALID_GENERATION

    def announce(self, generation: int, nodes: Collection[int], generations: Mapping[int, int]) -> None:
        """As leader, before SETVNNMAP. generations: by pnn, that of each active node's current map."""
        state = self._state
        if (previous := self._last_generation(generations)) is None:
            return
        self._previous = {generation: previous}
        for pnn in nodes:
            if pnn != state.pnn:
                state.send_message(pnn, SRVID_PREVIOUS_GENERATION, VnnMap(generation, (previous,)).pack())

    async def record_absence(self, generation: int, nodes: Collection[int]) -> None:
        """As leader, once these nodes have the map: have the lock tell all others that they were left out."""
        state = self._state
        if state.policy.lock_is_quorum and any(node.pnn not in nodes for node in state.main_others()):
            await self._lock.write_value(generation)

    def on_recovered(self, generation: int, nodes: Collection[int]) -> None:
        """As leader: update the lock after a recovery of all nodes, too. No client waits for this write.

        Otherwise its value would grow too old to be compared, and an empty file would prove nothing.
        """
        state = self._state
        if self._lock.value is not None:
            self._lock.value = generation
        if state.policy.lock_is_quorum and len(nodes) > len(state.main_others()) > 0:
            self._lock.write_value(generation)

    def on_new_map(self, generation: int) -> None:
        """This node is about to install the map of this generation."""
        state = self._state
        previous = self._previous.get(generation)
        if previous is None:
            reason = "the leader cannot tell whether a recovery went on without this node"
        else:
            reason = "a recovery went on without this node" if is_later(previous, state.generation) else ""
        is_known = state.data_generation != INVALID_GENERATION
        if is_known and previous in (state.data_generation, *state.begun_generations):
            # If the leader is lost before this recovery ends, the lock may have this generation already.
            state.begun_generations = (*state.begun_generations, generation)[-_BEGUN_MAX:]
        state.lease.exclusion_reason = state.lease.exclusion_reason or reason
        self._trusts_lock_value = all(
            state.has_feature(pnn, LOCK_VALUE) for pnn in state.connected() if pnn not in state.sites.remote
        )

    def _last_generation(self, generations: Mapping[int, int]) -> int | None:
        """The latest generation in which any node may have served; None if that is not known."""
        state = self._state
        # A node that was restarted, stopped or banned has no map, and does not remember what it took part in.
        with_map = {pnn for pnn, generation in generations.items() if generation != INVALID_GENERATION}
        last = latest((state.generation, *generations.values()))
        all_nodes = {state.pnn, *(node.pnn for node in state.main_others())}
        if state.membership.trusted_generations or with_map >= all_nodes:
            return last
        # The arbiter vouches for this node's map, and not for that of the other one.
        witnesses = state.arbiter.with_witness(with_map) if state.pnn in with_map else tuple(with_map)
        if state.policy.leases_from_majority and state.quorum_config.is_met_by(witnesses):
            return last
        if state.policy.lock_is_quorum and self._trusts_lock_value and self._lock.value is not None:
            return latest((last, self._lock.value))
        return None

    def _on_announcement(self, source: int, data: bytes) -> None:
        try:
            announcement = VnnMap.unpack(data)
        except ProtocolError as reason:
            self._state.log(LogLevel.WARNING, f"previous generation from node {source} dropped: {reason}")
            return
        if announcement.map:
            self._previous = {announcement.generation: announcement.map[0]}
