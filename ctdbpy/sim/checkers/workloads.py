# SPDX-License-Identifier: GPL-3.0-or-later
"""Invariants of the optional workloads: pushed records, nested record locks, files and their locks."""

from __future__ import annotations

import itertools
from collections.abc import Iterator
from typing import Final

from ctdbpy.core.state import Quorum
from ctdbpy.sim.checkers.history import Generation, RecordChange, RunHistory
from ctdbpy.sim.checkers.invariants import Checker
from ctdbpy.sim.machine.node import SimNode
from ctdbpy.sim.workloads.clients import SimClient, number_in
from ctdbpy.sim.workloads.files import FILES
from ctdbpy.sim.workloads.pushes import HANDLES
from ctdbpy.sim.world import World
from ctdbpy.wire.constants import INVALID_GENERATION
from ctdbpy.wire.records import db_id_of

_DB_ID: Final = db_id_of(HANDLES)
_FILES_ID: Final = db_id_of(FILES)
#: How long a recovery without any fault may take. RecoverTimeout is longer.
RECOVERY_S: Final = 2.0


class NoLostPushes(Checker):
    """An acknowledged push is on all members, and survives while one of them serves without a break."""

    def __init__(self, history: RunHistory) -> None:
        super().__init__(history)
        #: Each push has the next of these as its value.
        self.numbers: Iterator[int] = itertools.count(1)
        self.pushes = 0
        #: By key: the number of the last acknowledged push.
        self._last_acknowledged: dict[bytes, int] = {}
        #: By pnn, for the members of the newest generation: `_service_epoch` when that began.
        self._members: dict[int, tuple[int, float]] = {}

    def on_acknowledged(self, node: SimNode, key: bytes, number: int, generation: int) -> None:
        """A push that began in this generation has succeeded."""
        self.pushes += 1
        if not self._is_current(node) or (node.is_remote and node.node.state.generation != generation):
            return
        self._last_acknowledged[key] = number
        for member in filter(self._is_current, (self.history.nodes[pnn] for pnn in self._members)):
            if (found := number_in(member.workers.committed(_DB_ID, key))) < number:
                raise self.fail(f"push {number} of {key!r} is acknowledged, but n{member.pnn} has {found}")

    def on_refused(self, node: SimNode, key: bytes, stored_s: float) -> None:
        """A push has failed for good, so smbd would panic."""
        if node.out_of_service_s < stored_s and not node.is_remote:
            raise self.fail(f"a push of {key!r} has failed on n{node.pnn}, which served all the time")

    def on_delete(self, key: bytes) -> None:
        self._last_acknowledged.pop(key, None)

    def on_read(self, node: SimNode, key: bytes, number: int) -> None:
        """A client has read a record on its dmaster."""
        if self._is_current(node) and number < self._last_acknowledged.get(key, 0):
            raise self.fail(
                f"n{node.pnn} reads {number} in {key!r}, after push {self._last_acknowledged[key]}"
            )

    def on_new_generation(self, generation: Generation) -> None:
        members = {pnn: _service_epoch(self.history.nodes[pnn]) for pnn in generation.members}
        if not members.items() & self._members.items():
            self._last_acknowledged.clear()
        self._members = members

    def _is_current(self, node: SimNode) -> bool:
        """True if the node's copy of the database is of the newest generation."""
        database = node.node.state.databases.get(_DB_ID) if node.is_up else None
        newest = self.history.newest
        if database is None or newest is None or node.pnn in self.history.shut_out:
            return False
        return database.generation == node.node.state.generation == newest.number


class OneLmaster(Checker):
    """In a generation, all nodes that know the lmaster of a file agree on it, and it is in the map."""

    def __init__(self, history: RunHistory) -> None:
        super().__init__(history)
        #: By generation and key.
        self._lmasters: dict[tuple[int, bytes], int] = {}

    def on_change(self, change: RecordChange) -> None:
        if change.db_id != _FILES_ID:
            return
        for node in self.history.nodes:
            if not node.is_up or _FILES_ID not in (state := node.node.state).databases:
                continue
            lmaster = node.records.lmaster_of(_FILES_ID, change.key)
            if lmaster < 0 or state.generation == INVALID_GENERATION:
                continue
            known = self._lmasters.setdefault((state.generation, change.key), lmaster)
            if lmaster != known or lmaster not in state.lmasters:
                raise self.fail(
                    f"n{node.pnn} takes n{lmaster} for the lmaster of {change.key!r} in generation "
                    f"{state.generation}, which has n{known} and the map {state.lmasters}"
                )


class NoDeadlock(Checker):
    """Without faults, a recovery ends quickly although clients hold records and need others."""

    def __init__(self, history: RunHistory, world: World) -> None:
        super().__init__(history)
        self._world = world

    def await_recovery(self) -> None:
        """Run until the recovery that has just been requested has ended on the main site."""
        nodes = self.history.main
        before = [node.node.state.generation for node in nodes]

        def is_over() -> bool:
            states = [node.node.state for node in nodes]
            return not any(each.is_recovering or each.generation in before for each in states)

        if not self._world.run_until(is_over, RECOVERY_S):
            raise self.fail(f"a recovery without any fault has not ended after {RECOVERY_S:g} s")


def _service_epoch(node: SimNode) -> tuple[int, float]:
    """Changes when the node restarts, or is suspended, banned or stopped."""
    return node.incarnation, node.out_of_service_s


class OneLockHolder(Checker):
    """If a client is told that a lock's holder is dead, the sessions on the holder's node do not go on.

    Sessions last as long as the host keeps their public address.
    """

    def __init__(self, history: RunHistory) -> None:
        super().__init__(history)
        #: By pnn: addresses with sessions that have lost their locks.
        self._robbed: dict[int, set[str]] = {}

    def on_found_dead(self, asker: SimClient, holder: SimClient) -> None:
        """The asker takes the holder's lock. That is void if the others have gone on without its node."""
        node = holder.node
        if holder.is_alive and not self.history.is_excluded(asker.node) and node.quorum is not Quorum.NONE:
            self._robbed.setdefault(node.pnn, set()).update(node.host.assigned)

    def on_addresses_changed(self, node: SimNode) -> None:
        self._robbed.get(node.pnn, set()).intersection_update(node.host.assigned)

    def on_recovered(self, generation: Generation) -> None:
        for pnn in generation.members:
            if robbed := self._robbed.pop(pnn, set()) & self.history.nodes[pnn].host.assigned.keys():
                raise self.fail(
                    f"the sessions of n{pnn} at {sorted(robbed)} go on, but others have their locks"
                )
