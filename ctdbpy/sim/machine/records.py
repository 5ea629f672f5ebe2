# SPDX-License-Identifier: GPL-3.0-or-later
"""The storage of one simulated node: the real record engine on TDBs in memory."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field

from ctdbpy.core.ports import RecordLocked
from ctdbpy.engine.engine import Engine
from ctdbpy.store.tdb import Tdb
from ctdbpy.wire.constants import DbFlag

HASH_SIZE = 101


@dataclass(slots=True)
class LocalDisk:
    """What survives a crash of a node: its persistent databases by name, and the files beside them."""

    databases: dict[str, dict[bytes, bytes]] = field(default_factory=dict)
    history: str = ""
    #: Kept copies, by file name.
    kept: dict[str, dict[bytes, bytes]] = field(default_factory=dict)
    #: Of a disk that was rolled back: how many commits had been acknowledged at its snapshot.
    acknowledged: int | None = None
    pending_fences: str = ""

    def snapshot(self) -> LocalDisk:
        """A copy that later writes do not change."""
        return LocalDisk(dict(self.databases), self.history, dict(self.kept), self.acknowledged)


class MemoryRecords(Engine):
    """Implements `core.ports.RecordEngine` without files. `disk` keeps persistent databases over a crash."""

    def __init__(self, pnn: int, disk: dict[str, dict[bytes, bytes]]) -> None:
        super().__init__(pnn)
        self._disk = disk
        self._flags: dict[int, DbFlag] = {}
        self._names: dict[int, str] = {}
        self.lmasters: tuple[int, ...] = ()
        # `_expired`: the lease had expired at the last check. `_is_suspended`: no record is served since.
        self._expired = False
        self._is_suspended = False
        #: Called with each new map that this node takes: its generation and its lmasters.
        self.on_generation: Callable[[int, tuple[int, ...]], None] = lambda _generation, _lmasters: None
        #: Called with a database and the generation that it has just got.
        self.on_db_generation: Callable[[int, int], None] = lambda _db_id, _generation: None
        #: Called when this node begins to execute calls again.
        self.on_serving: Callable[[], None] = lambda: None
        #: Called with the remote nodes that this node has just shut out.
        self.on_shut_out: Callable[[set[int]], None] = lambda _pnns: None
        self._shut: set[int] = set()
        #: Called when the core has set the tunables.
        self.on_tunables: Callable[[], None] = lambda: None

    def set_tunables(self, values: tuple[tuple[str, int], ...]) -> None:
        super().set_tunables(values)
        self.on_tunables()

    def shut_out(self, pnns: tuple[int, ...]) -> None:
        before, self._shut = self._shut, set(pnns)
        super().shut_out(pnns)
        self.on_shut_out(self._shut - before)

    def set_recovery(self, active: bool) -> None:
        """The core has entered or left recovery mode.

        After a lease has expired, records are served again only when a recovery ends and there is a lease.
        """
        if not active:
            self._is_suspended = self._expired
        super().set_recovery(active or self._is_suspended)
        if not active:
            self.on_serving()

    def check_lease(self, expired: bool) -> bool:
        """Check the lease. When it has ended, serve no record until a recovery is over.

        Returns True if this call has stopped the service.
        """
        self._expired = expired
        if not expired or self._is_suspended:
            return False
        self._is_suspended = True
        super().set_recovery(True)
        return True

    def set_map(self, generation: int, lmasters: tuple[int, ...], has_ranges: bool = False) -> None:
        self.lmasters = lmasters
        super().set_map(generation, lmasters, has_ranges)
        self.on_generation(generation, lmasters)

    def set_db_generation(self, db_id: int, generation: int) -> None:
        super().set_db_generation(db_id, generation)
        self.on_db_generation(db_id, generation)

    def flags(self, db_id: int) -> DbFlag:
        return self._flags[db_id]

    def attach(self, db_id: int, name: str, flags: int) -> bool:
        """Open a database. A persistent one has the records that were synced before a crash."""
        tdb = Tdb.in_memory(HASH_SIZE)
        if flags & DbFlag.PERSISTENT:
            for key, value in self._disk.setdefault(name, {}).items():
                tdb.store(key, value)
        self.attach_tdb(db_id, flags, tdb)
        self._flags[db_id] = DbFlag(flags)
        self._names[db_id] = name
        return not (flags & DbFlag.PERSISTENT and self._disk[name])

    def sync(self, db_id: int) -> None:
        """Write the content of a persistent database to `disk`, so that it survives a crash."""
        if self._flags[db_id] & DbFlag.PERSISTENT:
            self._disk[self._names[db_id]] = dict(self.tdb(db_id).traverse())

    def path(self, db_id: int) -> str:
        """A path for messages. There is no such file."""
        return f"memory/{self._names[db_id]}"

    def set_db_flags(self, db_id: int, flags: int) -> None:
        new_flags = DbFlag(flags)
        tracking = None
        if new_flags & DbFlag.READONLY and not self._flags[db_id] & DbFlag.READONLY:
            tracking = Tdb.in_memory(HASH_SIZE)
        self.set_flags(db_id, new_flags, tracking)
        self._flags[db_id] = new_flags

    def fetch(self, db_id: int, key: bytes) -> bytes | None:
        """The stored record with its header, or None. Raises `RecordLocked` if it is locked."""
        is_read, record = self.try_fetch(db_id, key)
        if not is_read:
            raise RecordLocked
        return record

    def counters(self) -> dict[str, int]:
        return self.counters_by_name()
