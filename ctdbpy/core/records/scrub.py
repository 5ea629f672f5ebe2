# SPDX-License-Identifier: GPL-3.0-or-later
"""Reads this node's persistent databases regularly, and has a recovery replace a copy that is damaged.

Source: docs/decisions/024.
"""

from __future__ import annotations

from typing import Final

from ctdbpy.conditions import codes
from ctdbpy.core.effects import DropClient, LogLevel
from ctdbpy.core.inputs import FileRewritten
from ctdbpy.core.procedures import Runner
from ctdbpy.core.records.histories import Histories
from ctdbpy.core.state import Database, State
from ctdbpy.errors import StoreError
from ctdbpy.wire.profiles import HISTORIES

INTERVAL_S: Final = 25.0
#: Commits wait while their database is read. So a large one is read only after this multiple of that time.
_PAUSE_FACTOR: Final = 50
#: Each repair costs a recovery and a kept copy, and a bad disk would go on causing them.
REPAIR_INTERVAL_S: Final = 600.0


class Scrub:
    def __init__(self, state: State, runner: Runner, histories: Histories) -> None:
        self._state = state
        self._runner = runner
        self._histories = histories
        #: By name: when a database may be read again, and when it may be repaired again.
        self._read_s: dict[str, float] = {}
        self._repair_s: dict[str, float] = {}

    async def run(self) -> None:
        state = self._state
        while True:
            await self._runner.sleep(INTERVAL_S)
            for database in list(state.databases.values()):
                is_due = database.is_persistent and state.now_s >= self._read_s.get(database.name, 0.0)
                if is_due and not (state.is_recovering or database.is_frozen):
                    await self._check(database)

    def on_rewritten(self, event: FileRewritten) -> None:
        """A client with the former file would never see another commit."""
        state, database = self._state, self._state.databases[event.db_id]
        reason = f"the file of {database.name!r} was deleted or replaced, and has been written again"
        state.log(LogLevel.ERROR, reason)
        for client in state.clients.values():
            if client.pid in event.pids:
                state.emit(DropClient(client.client_id, reason))
        self._histories.list_kept()
        self._runner.spawn("scrub a new file", self._check(database))

    async def _check(self, database: Database) -> None:
        state, name = self._state, database.name
        began_s, thaws = state.now_s, database.thaws
        try:
            is_damaged = await self._histories.scrub(database)
        except StoreError:
            return  # A worker has failed, which says nothing about the file.
        if database.thaws != thaws or state.is_recovering:
            return
        self._read_s[name] = state.now_s + min(_PAUSE_FACTOR * (state.now_s - began_s), REPAIR_INTERVAL_S)
        is_new = is_damaged and not self._histories.history(database).is_undecided
        damage = codes.DATABASE_COPY_DAMAGED(database=name) if is_new else None
        state.set_warning(f"damage of {name}", damage)
        has_peer = state.own.is_remote or len(state.main_active()) > 1
        # Any other leader could spread the damage.
        can_repair = has_peer and (state.is_leader or state.has_feature(state.leader, HISTORIES))
        if damage and can_repair and state.now_s >= self._repair_s.get(name, 0.0):
            self._repair_s[name] = state.now_s + REPAIR_INTERVAL_S
            state.log(LogLevel.ERROR, f"{damage}; a recovery replaces it")
            state.request_recovery(damage.text)
