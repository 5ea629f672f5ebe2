# SPDX-License-Identifier: GPL-3.0-or-later
"""Which databases this node serves during a recovery: each one as soon as it is rebuilt and thawed.

smbd holds the chain lock of a record while it needs records of other databases. The recovery cannot freeze
the first database until smbd has got those. So no database may wait for the end of the whole recovery.

That is safe because a database is thawed only after all members have the new map, and the leases of all other
nodes have ended. A member that has not thawed the database yet defers the packets for it.

Source: docs/decisions/023.
"""

from __future__ import annotations

from collections.abc import Callable

from ctdbpy.core.procedures import Promise, Runner
from ctdbpy.core.state import Database, FreezeState, State
from ctdbpy.wire.constants import INVALID_GENERATION


class EarlyServing:
    """Lets the engine execute calls during a recovery, and wakes procedures that wait for a database.

    why_not_serve: why this node has no lease or no leader, "" if it has both.
    """

    def __init__(self, state: State, runner: Runner, why_not_serve: Callable[[], str]) -> None:
        self._state = state
        self._runner = runner
        self._why_not_serve = why_not_serve
        #: The generation in which a leader last had a database thawed.
        self._thawed_generation = INVALID_GENERATION
        #: The engine executes calls although the recovery mode is active.
        self._is_engine_open = False
        self._waiting: list[tuple[Callable[[], bool], Promise[bool]]] = []

    def serves(self, database: Database) -> bool:
        """True if no recovery is in progress, or if the one in progress is done with this database."""
        state = self._state
        if not state.is_recovering:
            return True
        return (
            database.generation == state.generation
            and database.freeze is FreezeState.THAWED
            and self._is_open
        )

    def is_rebuilding(self, generation: int) -> bool:
        """True if a recovery rebuilds databases here for this generation, and can still succeed."""
        state = self._state
        return (
            state.is_recovering
            and state.membership.map_is_new
            and state.generation == generation != INVALID_GENERATION
            and not (state.recovery_reason or state.is_inactive or state.own.is_remote)
        )

    def on_thawed(self, generation: int) -> None:
        """The leader of this generation has had a database thawed."""
        self._thawed_generation = generation

    def wait_until(self, condition: Callable[[], bool], timeout_s: float) -> Promise[bool]:
        """Wait until a condition on the node's state is met. Resolves to True, or False after the timeout."""
        promise: Promise[bool] = Promise()
        if condition():
            promise.resolve(True)
            return promise
        self._waiting.append((condition, promise))
        return self._runner.with_timeout(promise, timeout_s, False)

    def reconcile(self) -> None:
        """Tell the engine whether it may execute calls, and end the waits whose condition is met."""
        if self._is_engine_open != self._is_open:
            self._is_engine_open = not self._is_engine_open
            self._update_engine()
        if self._waiting:
            for condition, promise in self._waiting:
                if not promise.done and condition():
                    promise.resolve(True)
            self._waiting = [each for each in self._waiting if not each[1].done]

    def _update_engine(self) -> None:
        """The engine itself defers the calls for databases that are frozen or have another generation."""
        if self._state.is_recovering:
            self._state.records.set_recovery(not self._is_engine_open)

    @property
    def _is_open(self) -> bool:
        return self.is_rebuilding(self._thawed_generation) and not self._why_not_serve()
