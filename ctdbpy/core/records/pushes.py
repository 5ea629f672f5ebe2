# SPDX-License-Identifier: GPL-3.0-or-later
"""What the core decides for Samba's persistent handles. The record engine does the pushes (`engine.pushes`).

Source: docs/decisions/030.
"""

from __future__ import annotations

from ctdbpy.core.state import Database, State
from ctdbpy.wire.constants import HANDLE_BACKUP_SUFFIX
from ctdbpy.wire.profiles import PERSISTENT_HANDLES


class PushPolicy:
    """Which nodes get pushed copies, and whether the records of closed handles may be deleted."""

    def __init__(self, state: State) -> None:
        self._state = state
        self._targets: tuple[tuple[int, ...], tuple[int, ...]] = ((), ())
        self._last_inputs: object = None

    def reconcile(self) -> None:
        """Tell the engine which nodes a push waits for. Remote nodes are never among them."""
        state = self._state
        nodes = state.storing_nodes()
        inputs = (nodes, state.lmasters, state.profile_changes, *state.membership.members)
        if inputs == self._last_inputs:
            return
        self._last_inputs = inputs
        # A node that has connected too late for the map would refuse each copy.
        mapped = state.membership.members.union(state.lmasters)
        pnns = tuple(pnn for pnn in nodes if pnn in mapped and pnn != state.pnn)
        legacy = tuple(pnn for pnn in pnns if not state.has_feature(pnn, PERSISTENT_HANDLES))
        if self._targets != (pnns, legacy):
            self._targets = (pnns, legacy)
            state.records.set_push_targets(pnns, legacy)

    def may_prune(self, database: Database) -> bool:
        """True if commits delete this database's empty records, of which each closed handle leaves one.

        The rsn of a deleted record starts again. A node that has kept the empty record refuses that, which
        costs a recovery.
        """
        state = self._state
        return (
            database.is_persistent
            and database.name.endswith(HANDLE_BACKUP_SUFFIX)
            and all(state.has_feature(pnn, PERSISTENT_HANDLES) for pnn in state.linked | state.sites.members)
        )
