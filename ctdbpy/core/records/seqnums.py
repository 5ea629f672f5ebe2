# SPDX-License-Identifier: GPL-3.0-or-later
"""Sequence numbers: a node tells the others that a database has changed, at most once per SeqnumInterval.

Source: docs/reference 5.6 (26, 27), 3.6 (SeqnumInterval).
"""

from __future__ import annotations

from ctdbpy.core.messaging.routing import ControlRouter
from ctdbpy.core.state import Database, State
from ctdbpy.wire.codecs import U32
from ctdbpy.wire.constants import BROADCAST_ACTIVE
from ctdbpy.wire.controls import Control


class Seqnums:
    """The last known sequence number of each database that has them enabled."""

    def __init__(self, state: State, routing: ControlRouter) -> None:
        self._state = state
        self._routing = routing
        self._last_seqnums: dict[int, int] = {}
        self.deadline_s: float | None = None

    def enable(self, database: Database) -> None:
        """Count changes of this database from now on, and tell other nodes about them."""
        if not database.counts_seqnum:
            database.counts_seqnum = True
            self._state.records.enable_seqnum(database.db_id)
            self._last_seqnums[database.db_id] = self._state.records.tdb_seqnum(database.db_id)
        if self.deadline_s is None:
            self._arm_timer()

    def update(self, database: Database) -> None:
        """Another node's copy has changed: increase our number, too, without telling other nodes."""
        records = self._state.records
        before = records.tdb_seqnum(database.db_id)
        records.bump_seqnum(database.db_id)
        delta = records.tdb_seqnum(database.db_id) - before
        if database.db_id in self._last_seqnums:
            self._last_seqnums[database.db_id] += delta

    def wake(self, now_s: float) -> None:
        """Tell other nodes which databases have changed since the last time."""
        if self.deadline_s is None or now_s < self.deadline_s:
            return
        for db_id in list(self._last_seqnums):
            if db_id not in self._state.databases:
                del self._last_seqnums[db_id]
                continue
            current = self._state.records.tdb_seqnum(db_id)
            if current != self._last_seqnums[db_id]:
                self._last_seqnums[db_id] = current
                self._routing.send_noreply(
                    BROADCAST_ACTIVE, Control.UPDATE_SEQNUM, U32.pack(db_id), others_only=True
                )
        self._arm_timer()

    def _arm_timer(self) -> None:
        # Stop the timer if no database is left. Otherwise check each once per interval, changed or not.
        interval_s = max(self._state.tunables.seqnum_interval, 1) / 1000
        self.deadline_s = self._state.now_s + interval_s if self._last_seqnums else None
