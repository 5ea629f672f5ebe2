# SPDX-License-Identifier: GPL-3.0-or-later
"""Attaches and detaches databases. Clients have to wait while that is not possible.

Source: docs/reference 7.6.
"""

from __future__ import annotations

from ctdbpy.conditions import codes
from ctdbpy.core.effects import LogLevel, SetHealth
from ctdbpy.core.records.serving import EarlyServing
from ctdbpy.core.state import Database, State
from ctdbpy.errors import StoreError
from ctdbpy.wire.constants import INVALID_GENERATION, DbFlag, RunState
from ctdbpy.wire.records import db_id_of


class Attaches:
    """The attached databases, and the clients that wait to attach one."""

    def __init__(self, state: State, serving: EarlyServing) -> None:
        self._state = state
        self._serving = serving

    async def admit(self, name: str, flags: DbFlag) -> bool:
        """Wait until a local client may attach this database. Returns False after DeferredAttachTO.

        During a recovery the client waits until the database is rebuilt, and for a new database until the
        end. But the recovery may be waiting for a record that this client holds. So if a freeze is blocked,
        a new database is attached at once, and the recovery is restarted in order to include it.

        Raises:
            StoreError: as `attach`.
        """
        state, db_id = self._state, db_id_of(name)
        deadline_s = state.now_s + state.tunables.deferred_attach_timeout
        while await self._serving.wait_until(
            lambda: self._may_attach(db_id) or self._is_urgent(db_id), deadline_s - state.now_s
        ):
            if self._may_attach(db_id):
                return True
            if self._is_urgent(db_id):
                self.attach(name, flags)
                state.request_recovery(f"a client needs the new database {name!r} while a freeze waits")
        return False

    def _may_attach(self, db_id: int) -> bool:
        state = self._state
        database = state.databases.get(db_id)
        is_served = not state.is_recovering if database is None else self._serving.serves(database)
        return is_served and state.runstate >= RunState.STARTUP

    def _is_urgent(self, db_id: int) -> bool:
        state = self._state
        return (
            db_id not in state.databases
            and self._serving.is_rebuilding(state.generation)
            and any(each.holders is not None for each in state.databases.values())
        )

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
        was_empty = self._state.records.attach(db_id, name, flags)
        database = Database(db_id, name, flags, was_empty=was_empty)
        self._state.databases[db_id] = database
        # If its file was corrupt, this one is new and empty.
        database.unhealthy = self._state.unopened_databases.pop(db_id, "")
        self._state.set_warning(f"unopened {name}", None)
        self._state.attaches += 1
        # During a recovery the generation is the new one already. This empty copy must not have it before the
        # recovery has filled it: if the recovery fails, it would look current.
        is_valid = not self._state.is_recovering
        self._state.set_db_generation(database, self._state.generation if is_valid else INVALID_GENERATION)
        kinds = [flag.name.lower() for flag in DbFlag if flags & flag and flag.name] or ["volatile"]
        self._state.log(LogLevel.NOTICE, f"attached {name!r} ({', '.join(kinds)}), id {db_id:#010x}")
        return database

    def attach_existing(self) -> None:
        """At startup: attach the persistent databases found on disk.

        A corrupt one is replaced by an empty one that is marked unhealthy. Clients may not use it until a
        recovery brings the records of another node, or an administrator declares it healthy. A database that
        cannot be opened at all is skipped, and a warning and DB_GET_HEALTH tell why.
        """
        state = self._state
        for stored in state.config.databases:
            unhealthy = stored.unhealthy
            try:
                database = self.attach(stored.name, DbFlag.PERSISTENT)
            except StoreError as reason:
                unhealthy = str(reason)
                state.log(LogLevel.ERROR, f"{reason}; the other databases are attached without it")
                state.emit(SetHealth(stored.name, unhealthy))
                try:
                    # If the file was corrupt, it has been moved away by now, and this creates a new one.
                    database = self.attach(stored.name, DbFlag.PERSISTENT)
                except StoreError:
                    state.unopened_databases[db_id_of(stored.name)] = unhealthy
                    damage = codes.DATABASE_DAMAGED(database=stored.name, node=state.pnn, why=unhealthy)
                    state.set_warning(f"unopened {stored.name}", damage, is_urgent=True)
                    continue
            if unhealthy:
                database.unhealthy = unhealthy
                state.log(LogLevel.ERROR, f"{stored.name!r} is unhealthy: {unhealthy}")

    def detach(self, database: Database) -> None:
        """Close a volatile database and forget it."""
        del self._state.databases[database.db_id]
        self._state.attaches += 1
        self._state.records.detach(database.db_id)
        self._state.log(LogLevel.NOTICE, f"detached {database.name!r}")
