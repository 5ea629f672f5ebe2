# SPDX-License-Identifier: GPL-3.0-or-later
"""Transactions on persistent and replicated databases, protected by the same lock as in upstream's tool.

The lock is a record of g_lock.tdb. Samba's own programs use a lock of the same name in a different format.
This client waits for locks that Samba's programs hold, but they do not notice locks of this client.

Source: Samba's ctdb/client/client_db.c.
"""

from __future__ import annotations

import os
import struct
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from typing import Final, Protocol, Self

from ctdbpy.client.connection import Connection, Refused, TimeUp
from ctdbpy.client.databases import Database, attach, open_file, read_all
from ctdbpy.client.nodes import Cluster, active, process_exists
from ctdbpy.client.records import Locked, locked
from ctdbpy.errors import ClientError, ProtocolError
from ctdbpy.wire.buffers import Reader, read_entries
from ctdbpy.wire.constants import UNKNOWN_PNN, DbFlag
from ctdbpy.wire.controls import Control
from ctdbpy.wire.misc import GLock, GLockRecord, PidSrvid, ServerId
from ctdbpy.wire.records import SEQNUM_KEY, RecData, RecordHeader
from ctdbpy.wire.srvids import SRVID_TOOL_RANGE

LOCK_DATABASE: Final = "g_lock.tdb"
#: Polling interval for a lock that another process holds.
_LOCK_POLL_S: Final = 0.02
_SEQNUM: Final = struct.Struct("=Q")
_COMMIT_TRIES: Final = 100
#: Samba's record: number of watchers, watchers, exclusive holder, two epochs, shared holders, data.
_WATCHER_SIZE: Final = 32
_EPOCHS_SIZE: Final = 16
#: A holder's unique id is a srvid with this prefix. Upstream's tool and older releases register none.
_SRVID_HOLDER: Final = SRVID_TOOL_RANGE | 3 << 48


class Transaction:
    """`with Transaction(…) as transaction:` commits at the end of the block, unless an exception leaves it.

    A transaction that stores nothing changes nothing, not even the sequence number.

    Raises ClientError if the database is volatile.
    Raises TimeUp if another process holds the lock for longer than `limit_s`.
    """

    def __init__(
        self, connection: Connection, database: Database, *, readonly: bool = False, limit_s: float = 120.0
    ) -> None:
        if database.is_volatile:
            raise ClientError(f"cannot begin a transaction on '{database.name}': it is volatile")
        self._connection = connection
        self._database = database
        self._records: dict[bytes, RecData] = {}
        self._mutex = ClusterMutex(
            connection,
            f"transaction_db_0x{database.db_id:08x}",
            limit_s=limit_s,
            is_shared=readonly,
            task=database.db_id,
            purpose=f"begin a transaction on '{database.name}'",
        )
        self._tdb = open_file(connection, database)
        self._held = ExitStack()

    def __enter__(self) -> Self:
        with ExitStack() as held:
            held.callback(self._tdb.close)
            held.enter_context(self._mutex)
            self._began_at = self._read(SEQNUM_KEY)[1]
            self._held = held.pop_all()
        return self

    def __exit__(self, kind: type[BaseException] | None, *_error: object) -> None:
        with self._held:
            if kind is None and self._records:
                self._commit()

    def fetch(self, key: bytes) -> bytes:
        """The value as this transaction sees it, b"" if the record does not exist."""
        if key in self._records:
            return self._records[key].value
        return self._read(key)[1]

    def fetch_all(self) -> dict[bytes, bytes]:
        """All values as this transaction sees them. That of a deleted record is b""."""
        return {
            each.key: each.value for each in (*read_all(self._database, self._tdb), *self._records.values())
        }

    def store(self, key: bytes, value: bytes) -> None:
        """Store a value when the transaction commits. An empty value deletes the record."""
        header, old = self._read(key)
        if key in self._records:
            header, old = self._records[key].header, self._records[key].value
        if value != old:
            stored = RecordHeader(header.rsn + 1, self._connection.pnn, header.reserved, header.flags)
            self._records[key] = RecData.of(key, stored, value)
        if not value and self._tdb.fetch(key) is None:
            # Stored and deleted in the same transaction: there is nothing to commit.
            self._records.pop(key, None)

    def _read(self, key: bytes) -> tuple[RecordHeader, bytes]:
        data = self._tdb.fetch(key)
        if data is None or len(data) < RecordHeader.SIZE:
            return RecordHeader(0, UNKNOWN_PNN), b""
        return RecordHeader.unpack(data), data[RecordHeader.SIZE :]

    def _seqnum(self) -> int:
        value = self._read(SEQNUM_KEY)[1]
        if value and len(value) != _SEQNUM.size:
            raise ClientError(f"cannot commit to '{self._database.name}': its sequence number is damaged")
        return int(_SEQNUM.unpack(value)[0]) if value else 0

    def _commit(self) -> None:
        before = self._seqnum()
        if self._read(SEQNUM_KEY)[1] != self._began_at:
            # This node was out of service meanwhile, and so has lost the lock.
            raise ClientError(f"cannot commit to '{self._database.name}': another process has changed it")
        self.store(SEQNUM_KEY, _SEQNUM.pack(before + 1))
        records = tuple(self._records.values())
        for _ in range(_COMMIT_TRIES):
            status = self._connection.commit(self._database.db_id, records)
            if status == 0:
                return
            # A recovery may have interrupted the commit. The sequence number shows if it was stored.
            now = self._seqnum()
            if now == before + 1:
                return
            if now != before:
                raise ClientError(
                    f"cannot commit to '{self._database.name}': its sequence number was {before} and is {now}"
                )
        raise Refused(f"cannot commit to '{self._database.name}': recoveries keep interrupting it", status)


class ClusterMutex:
    """`with ClusterMutex(…):` excludes the processes of all nodes that use the same name.

    A process loses the lock when its connection ends, or when its node is out of service.
    Raises TimeUp if another process holds the lock for longer than `limit_s`.
    """

    def __init__(
        self,
        connection: Connection,
        name: str,
        *,
        limit_s: float,
        is_shared: bool = False,
        task: int = 0,
        purpose: str = "",
    ) -> None:
        self._connection = connection
        self._limit_s = limit_s
        self._purpose = purpose or f"take the lock '{name}'"
        self._lock_name = name.encode() + b"\0"
        self._srvid = _SRVID_HOLDER | int.from_bytes(os.urandom(6))
        self._own_lock = GLock(not is_shared, ServerId(os.getpid(), task, connection.pnn, self._srvid))
        self._held = ExitStack()

    def __enter__(self) -> Self:
        with ExitStack() as held:
            # By its pid alone, a process that has connected again would still seem to hold the lock.
            self._connection.listen(self._srvid)
            held.callback(self._deregister)
            self._lock()
            held.callback(self._unlock)
            self._held = held.pop_all()
        return self

    def __exit__(self, *_error: object) -> None:
        self._held.close()

    def _deregister(self) -> None:
        with suppress(ClientError):  # The daemon forgets the srvids of a connection that has ended.
            self._connection.control(Control.DEREGISTER_SRVID, srvid=self._srvid)

    @contextmanager
    def _record(self) -> Iterator[Locked]:
        # The file is open only meanwhile: a process may hold several locks, but libtdb opens a file once.
        database = attach(self._connection, LOCK_DATABASE, DbFlag(0))
        with (
            open_file(self._connection, database) as tdb,
            locked(self._connection, tdb, database, self._lock_name) as record,
        ):
            yield record

    def _lock(self) -> None:
        deadline = time.monotonic() + self._limit_s
        while (holder := self._try_lock()) is not None:
            if time.monotonic() >= deadline:
                raise TimeUp(
                    f"cannot {self._purpose}: process {holder.pid} "
                    f"of node {holder.vnn} has held the lock for {self._limit_s:g} s"
                )
            # There is no message when a lock is released. Messages that arrive meanwhile are kept.
            self._connection.message_to(timeout_s=_LOCK_POLL_S)

    def _try_lock(self) -> ServerId | None:
        """Take the lock. Returns None, or the process that holds it. Locks of dead processes are ignored."""
        with self._record() as record:
            foreign = _samba_holders(record.value)
            for holder in foreign or ():
                if process_exists(self._connection, holder.vnn, holder.pid):
                    return holder
            holders = [] if foreign is not None else _holders(record.value)
            for each in list(holders):
                if not (each.is_write or self._own_lock.is_write):
                    continue
                if self._is_at_work(each.server_id):
                    return each.server_id
                holders.remove(each)
            record.store(GLockRecord((*holders, self._own_lock)).pack())
        return None

    def _unlock(self) -> None:
        with self._record() as record:
            if _samba_holders(record.value) is not None:
                return
            holders = [each for each in _holders(record.value) if each != self._own_lock]
            if holders:
                record.store(GLockRecord(tuple(holders)).pack())
            else:
                record.delete()

    def _is_at_work(self, holder: ServerId) -> bool:
        """On a stopped or banned node it would wait for frozen databases, and keep the lock meanwhile."""
        if holder.vnn not in active(Cluster(self._connection).nodes()):
            return False
        if holder.unique_id >> 48 != _SRVID_HOLDER >> 48:
            return process_exists(self._connection, holder.vnn, holder.pid)
        process = PidSrvid(holder.pid, holder.unique_id)
        return self._connection.control(Control.CHECK_PID_SRVID, process, destnode=holder.vnn).status == 0


def _holders(value: bytes) -> list[GLock]:
    return list(GLockRecord.unpack(value).locks)


def _samba_holders(value: bytes) -> list[ServerId] | None:
    """Holders of the lock if Samba's programs wrote the record, None if it has this client's format."""
    if len(value) % GLock.SIZE == 0:
        return None
    try:
        reader = Reader(value, "lock of g_lock.tdb")
        reader.skip(_WATCHER_SIZE * reader.count(_WATCHER_SIZE, "watchers"), "watchers")
        exclusive = ServerId.read(reader)
        reader.skip(_EPOCHS_SIZE, "epochs")
        shared = read_entries(reader, ServerId, reader.count(ServerId.SIZE, "shared"))
    except ProtocolError as error:
        raise ClientError(f"cannot begin a transaction: {error}") from error
    return [each for each in (exclusive, *shared) if each.pid]


class Values(Protocol):
    """The values of a database, as a transaction has them."""

    def fetch(self, key: bytes) -> bytes: ...

    def store(self, key: bytes, value: bytes) -> None: ...
