# SPDX-License-Identifier: GPL-3.0-or-later
"""The record engine with database files on disk: the `Records` that this daemon's core uses."""

from __future__ import annotations

import os
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path

from ctdbpy.core.ports import RecordLocked
from ctdbpy.engine.engine import Engine
from ctdbpy.errors import StoreError
from ctdbpy.store import journal
from ctdbpy.store.chains import HEADER_BYTES, are_empty, chain_starts
from ctdbpy.store.databases import DatabaseKind, file_name, open_database
from ctdbpy.store.reserves import reserve_space
from ctdbpy.store.tdb import CLEAR_IF_FIRST, NOLOCK, NOSYNC, Tdb
from ctdbpy.wire.constants import BROADCASTS, INVALID_GENERATION, DbFlag


@dataclass(frozen=True, slots=True)
class FileLayout:
    """Where database files are and how to open them."""

    volatile: Path
    persistent: Path
    hash_size: int
    mutexes: bool


@dataclass(frozen=True, slots=True)
class BulkReceiver:
    """The receiver of records that are sent in bulk: a local client, or another node."""

    client_id: int = 0
    pnn: int = -1


def kind_of(flags: DbFlag) -> DatabaseKind:
    """Return the kind of file for a database with these flags."""
    if flags & DbFlag.PERSISTENT:
        return DatabaseKind.PERSISTENT
    return DatabaseKind.REPLICATED if flags & DbFlag.REPLICATED else DatabaseKind.VOLATILE


class LocalRecords(Engine):
    """Implements `core.ports.RecordEngine`: the engine answers, and this class opens the files."""

    def __init__(self, pnn: int, layout: FileLayout) -> None:
        super().__init__(pnn)
        self._pnn = pnn
        self._layout = layout
        self._flags: dict[int, DbFlag] = {}
        self._names: dict[int, str] = {}
        #: By persistent database: the header that its file had when it was opened.
        self.headers: dict[int, bytes] = {}
        #: What `reopen` has to tell the engine again.
        self._map_generation = INVALID_GENERATION
        self._generations: dict[int, int] = {}
        self._is_frozen: dict[int, bool] = {}
        #: The files of persistent databases, which stay open until the daemon exits. Threads read this list.
        self.persistent_descriptors: list[int] = []
        #: Called with each database that is about to be detached, so that helper processes close its file.
        self.on_detach: list[Callable[[int], None]] = []
        #: Called with SpinUs whenever tunables change.
        self.set_spin: Callable[[int], None] = lambda spin_us: None
        #: Called with all tunables whenever they change.
        self.on_tunables: list[Callable[[Mapping[str, int]], object]] = []
        self._receiver: BulkReceiver | None = None
        self._traverse_clients: dict[int, int] = {}
        self.lmasters: tuple[int, ...] = ()
        self.traverse_timeout_s = 0

    def set_map(self, generation: int, lmasters: tuple[int, ...], has_ranges: bool = False) -> None:
        self.lmasters, self._map_generation = lmasters, generation
        super().set_map(generation, lmasters, has_ranges)

    def set_tunables(self, values: tuple[tuple[str, int], ...]) -> None:
        """Use these tunables. DatabaseHashSize applies from the next attach on."""
        super().set_tunables(values)
        tunables = dict(values)
        self._layout = replace(self._layout, hash_size=tunables["DatabaseHashSize"])
        self.traverse_timeout_s = tunables["TraverseTimeout"]
        self.set_spin(tunables["SpinUs"])
        for callback in self.on_tunables:
            callback(tunables)

    def flags(self, db_id: int) -> DbFlag:
        return self._flags[db_id]

    def files(self) -> list[tuple[int, Tdb]]:
        """The id and the open file of each database."""
        return [(db_id, self.tdb(db_id)) for db_id in self._names]

    def attach(self, db_id: int, name: str, flags: int) -> bool:
        """Open the file of a database and serve it. Returns whether it is empty. Raises StoreError."""
        kind = kind_of(DbFlag(flags))
        layout = self._layout
        directory = layout.persistent if kind is DatabaseKind.PERSISTENT else layout.volatile
        tdb = open_database(
            directory, name, self._pnn, kind, hash_size=layout.hash_size, mutexes=layout.mutexes
        )
        try:
            header = os.pread(tdb.fileno(), HEADER_BYTES, 0)
        except OSError as error:
            tdb.close()
            raise StoreError(f"cannot read {tdb.path!r}: {error.strerror}") from error
        reserve_space(tdb)
        self.attach_tdb(db_id, flags & (DbFlag.PERSISTENT | DbFlag.REPLICATED), tdb)
        if kind is DatabaseKind.PERSISTENT:
            self.persistent_descriptors.append(tdb.fileno())
            self.headers[db_id] = header
        self._generations[db_id], self._is_frozen[db_id] = self._map_generation, False
        self._names[db_id] = name
        self._flags[db_id] = DbFlag(flags & (DbFlag.PERSISTENT | DbFlag.REPLICATED))
        self.set_db_flags(db_id, flags)
        return kind is not DatabaseKind.PERSISTENT or are_empty(chain_starts(tdb))

    def inode(self, db_id: int) -> int:
        identity = self.tdb(db_id).identity
        return identity[1] if identity else 0

    def set_db_generation(self, db_id: int, generation: int) -> None:
        super().set_db_generation(db_id, generation)
        self._generations[db_id] = generation

    def set_frozen(self, db_id: int, frozen: bool) -> None:
        super().set_frozen(db_id, frozen)
        self._is_frozen[db_id] = frozen

    def reopen(self, db_id: int) -> None:
        """Serve a persistent database from the new file at its path. Raises StoreError."""
        old = self.tdb(db_id)
        tdb = Tdb.open(old.path, flags=old.flags, open_flags=os.O_RDWR)
        reserve_space(tdb)
        for callback in self.on_detach:
            callback(db_id)
        self.persistent_descriptors[self.persistent_descriptors.index(old.fileno())] = tdb.fileno()
        with suppress(StoreError):  # The old file is closed all the same.
            super().detach(db_id)
        self.attach_tdb(db_id, self._flags[db_id], tdb)
        self.set_db_generation(db_id, self._generations[db_id])
        self.set_frozen(db_id, self._is_frozen[db_id])

    def detach(self, db_id: int) -> None:
        """Close and forget a database, and have the helper processes close its file."""
        for callback in self.on_detach:
            callback(db_id)
        tdb = self.tdb(db_id)
        # Empty the file now. The helpers may close it later than the next attach opens it. libtdb would not
        # clear it then, but a new database must be empty.
        if tdb.lockall_nonblock():
            try:
                tdb.wipe_all()
            finally:
                tdb.unlockall()
        super().detach(db_id)
        self._names.pop(db_id, None)
        self._flags.pop(db_id, None)

    def checkpoint_journals(self) -> None:
        """Leave plain TDB files for ctdbd and older releases. The next start replays any journal left."""
        for db_id, flags in self._flags.items():
            tdb = self.tdb(db_id)
            with suppress(StoreError):
                if flags & DbFlag.PERSISTENT and tdb.lockall_nonblock():
                    journal.checkpoint(tdb)
                    tdb.unlockall()

    def path(self, db_id: int) -> str:
        return self.tdb(db_id).path

    def set_db_flags(self, db_id: int, flags: int) -> None:
        """Set the sticky and read-only flags. Raises StoreError if the tracking file cannot be opened."""
        new_flags = DbFlag(flags)
        tracking = None
        if new_flags & DbFlag.READONLY and not self._flags[db_id] & DbFlag.READONLY:
            path = self._layout.volatile / (file_name(self._names[db_id], self._pnn) + ".RO")
            tracking = Tdb.open(path, flags=NOLOCK | CLEAR_IF_FIRST | NOSYNC)
        self.set_flags(db_id, new_flags, tracking)
        self._flags[db_id] = new_flags

    def fetch(self, db_id: int, key: bytes) -> bytes | None:
        """Return the stored record with its header. Raises RecordLocked if its chain is locked."""
        is_read, record = self.try_fetch(db_id, key)
        if not is_read:
            raise RecordLocked
        return record

    def fetch_frozen(self, db_id: int, key: bytes) -> bytes | None:
        """Like `fetch`, for a frozen database: a worker process holds all its chain locks for this daemon."""
        tdb = self.tdb(db_id)
        tdb.lockall_mark()
        try:
            return tdb.fetch(key)
        finally:
            tdb.lockall_unmark()

    def counters(self) -> dict[str, int]:
        """Return the counters under their names in upstream's statistics."""
        return self.counters_by_name()

    # -- records that are sent in bulk -----------------------------------------------------------

    def pop_receiver(self) -> BulkReceiver | None:
        """Return and clear the last receiver of records, so that the producer can check its backlog."""
        receiver, self._receiver = self._receiver, None
        return receiver

    def open_traverse(self, traverse_id: int, client_id: int, srvid: int, reqid: int) -> None:
        self._traverse_clients[traverse_id] = client_id
        super().open_traverse(traverse_id, client_id, srvid, reqid)

    def close_traverse(self, traverse_id: int, finish: bool) -> None:
        self._traverse_clients.pop(traverse_id, None)
        super().close_traverse(traverse_id, finish)

    def forward_traverse(self, traverse_id: int, part: bytes) -> None:
        super().forward_traverse(traverse_id, part)
        self._receiver = BulkReceiver(client_id=self._traverse_clients.get(traverse_id, 0))

    def send_traverse(self, pnn: int, traverse_id: int, part: bytes, last: bool) -> None:
        """Send records to the node that runs this traverse for a client."""
        super().send_traverse(pnn, traverse_id, part, last)
        self._receiver = BulkReceiver(pnn=pnn)

    def send_message(self, destnode: int, srvid: int, data: bytes) -> None:
        """Send a message. Recoveries also send the records of whole databases this way."""
        super().send_message(destnode, srvid, data)
        if destnode not in BROADCASTS and destnode != self._pnn:
            self._receiver = BulkReceiver(pnn=destnode)
