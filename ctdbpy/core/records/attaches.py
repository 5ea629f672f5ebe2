# SPDX-License-Identifier: GPL-3.0-or-later
"""Attaches and detaches databases. Clients have to wait while that is not possible.

Source: docs/reference 7.6.
"""

from __future__ import annotations

from ctdbpy.core.effects import LogLevel, SetHealth
from ctdbpy.core.procedures import Promise, Runner
from ctdbpy.core.state import Database, State
from ctdbpy.errors import StoreError
from ctdbpy.wire.constants import INVALID_GENERATION, DbFlag, RunState
from ctdbpy.wire.records import db_id_of


class Attaches:
    """The attached databases, and the clients that wait to attach one."""

    def __init__(self, state: State, runner: Runner) -> None:
        self._state = state
        self._runner = runner
        self._parked: list[Promise[bool]] = []

    @property
    def are_open(self) -> bool:
        """True while local clients may attach databases."""
        return not self._state.is_recovering and self._state.runstate >= RunState.STARTUP

    def wait_until_open(self) -> Promise[bool]:
        """Wait until clients may attach. Gives True, or False after DeferredAttachTO."""
        promise: Promise[bool] = Promise()
        if self.are_open:
            promise.resolve(True)
            return promise
        self._parked.append(promise)
        return self._runner.limit(promise, self._state.tunables.deferred_attach_timeout, False)

    def attach(self, name: str, flags: DbFlag) -> Database:
        """Return the database with this name, and open it if it is not attached yet.

        Raises:
            StoreError: its file cannot be used, or it is attached with other flags.
        """
        db_id = db_id_of(name)
        known = self._state.databases.get(db_id)
        if known is not None:
            if known.name != name:
                raise StoreError(f"cannot attach {name!r}: {known.name!r} has the same id {db_id:#010x}")
            if flags & ~known.flags:
                raise StoreError(f"cannot attach {name!r}: it is attached with flags {int(known.flags):#x}")
            return known
        self._state.records.attach(db_id, name, flags)
        database = Database(db_id, name, flags)
        self._state.databases[db_id] = database
        self._state.attaches += 1
        # During a recovery the generation is the new one already. This empty copy must not have it before the
        # recovery has filled it: if the recovery fails, it would look current.
        is_valid = not self._state.is_recovering
        self._state.set_db_generation(database, self._state.generation if is_valid else INVALID_GENERATION)
        kinds = [flag.name.lower() for flag in DbFlag if flags & flag and flag.name] or ["volatile"]
        self._state.log(LogLevel.NOTICE, f"attached {name!r} ({', '.join(kinds)}), id {db_id:#010x}")
        return database

    def attach_found(self) -> None:
        """At the start: attach the persistent databases found on disk.

        A corrupt one is replaced by an empty one that is marked unhealthy. Clients may not use it until a
        recovery brings the records of another node, or an administrator declares it healthy. A database that
        cannot be opened at all is left out.
        """
        state = self._state
        for found in state.config.databases:
            unhealthy = found.unhealthy
            try:
                database = self.attach(found.name, DbFlag.PERSISTENT)
            except StoreError as reason:
                unhealthy = str(reason)
                state.log(LogLevel.ERROR, f"{reason}; the other databases are attached without it")
                state.emit(SetHealth(found.name, unhealthy))
                try:
                    # If the file was corrupt, it has been moved away by now, and this creates a new one.
                    database = self.attach(found.name, DbFlag.PERSISTENT)
                except StoreError:
                    continue
            if unhealthy:
                database.unhealthy = unhealthy
                state.log(LogLevel.ERROR, f"{found.name!r} is unhealthy: {unhealthy}")

    def detach(self, database: Database) -> None:
        """Close a volatile database and forget it."""
        del self._state.databases[database.db_id]
        self._state.attaches += 1
        self._state.records.detach(database.db_id)
        self._state.log(LogLevel.NOTICE, f"detached {database.name!r}")

    def settle(self) -> None:
        """Let waiting clients attach after a recovery."""
        if self._parked and self.are_open:
            parked, self._parked = self._parked, []
            for promise in parked:
                promise.resolve(True)

    @property
    def parked(self) -> int:
        """The number of clients that wait to attach."""
        return sum(not promise.done for promise in self._parked)
