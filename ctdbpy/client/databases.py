# SPDX-License-Identifier: GPL-3.0-or-later
"""Databases: list and attach them, open their files, detach them, and replace all their records."""

from __future__ import annotations

import errno
import os
import threading
import time
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass

from ctdbpy.client.connection import Connection, Refused, TimeUp
from ctdbpy.client.nodes import Cluster, active, connected
from ctdbpy.errors import ClientError
from ctdbpy.store import bulk
from ctdbpy.store.tdb import Tdb
from ctdbpy.wire.codecs import U64
from ctdbpy.wire.constants import DbFlag, NodeFlag, RecoveryMode
from ctdbpy.wire.controls import Control
from ctdbpy.wire.databases import DbIdMap, PullDbExt, TransDb
from ctdbpy.wire.records import SEQNUM_KEY, RecBuffer, RecData, RecordHeader
from ctdbpy.wire.srvids import SRVID_TOOL_RANGE

#: Flags of databases with a full copy on every node.
REPLICATED = DbFlag.PERSISTENT | DbFlag.REPLICATED

_SRVID_PUSH = SRVID_TOOL_RANGE | 2 << 48
_LOCK_POLL_S = 0.01

#: libtdb can open a file only once per process, so threads have to serialize their access.
TDB_LOCK = threading.Lock()


class Unknown(ClientError):
    """No database with this name or id is attached."""


@dataclass(frozen=True, slots=True)
class Database:
    """A database that a node has attached."""

    db_id: int
    name: str
    flags: DbFlag

    @property
    def is_volatile(self) -> bool:
        return not self.flags & REPLICATED

    @property
    def kind(self) -> str:
        """ "volatile", "persistent" or "replicated"."""
        if self.flags & DbFlag.PERSISTENT:
            return "persistent"
        return "replicated" if self.flags & DbFlag.REPLICATED else "volatile"


@dataclass(frozen=True, slots=True)
class Description:
    """A node's copy of a database. `health` says why the copy is unhealthy, or is None."""

    database: Database
    path: str
    health: str | None


def list_databases(connection: Connection, destnode: int) -> list[Database]:
    """The databases that a node has attached."""
    dbmap: DbIdMap = connection.ask(Control.GET_DBMAP, destnode=destnode)
    return [
        Database(
            each.db_id,
            connection.ask(Control.GET_DBNAME, each.db_id, destnode=destnode),
            DbFlag(each.flags),
        )
        for each in dbmap.entries
    ]


def find_database(connection: Connection, name: str) -> Database:
    """Find a database of this node by its name, or by its id if `name` begins with 0x. Raises Unknown."""
    dbmap: DbIdMap = connection.ask(Control.GET_DBMAP)
    db_id = _parse_db_id(name) if name.startswith("0x") else None
    for each in dbmap.entries:
        if db_id is not None and each.db_id != db_id:
            continue
        found = connection.ask(Control.GET_DBNAME, each.db_id)
        if db_id is not None or found == name:
            return Database(each.db_id, found, DbFlag(each.flags))
    raise Unknown(f"cannot find database '{name}': no such database is attached on this node")


def describe(connection: Connection, database: Database, destnode: int) -> Description:
    """Ask a node for the path of its copy, and whether that copy is healthy."""
    path = connection.ask(Control.GETDBPATH, database.db_id, destnode=destnode)
    health = connection.ask(Control.DB_GET_HEALTH, database.db_id, destnode=destnode)
    return Description(database, path, health or None)


def attach(connection: Connection, name: str, flags: DbFlag) -> Database:
    """Attach a database. Sets its flags READONLY and STICKY, if given, on all connected nodes.

    Raises Refused, for example if the database is unhealthy.
    """
    db_id, _path, _open_flags = connection.attach(name, flags & REPLICATED)
    health = connection.ask(Control.DB_GET_HEALTH, db_id)
    if health:
        raise Refused(f"cannot attach '{name}': it is unhealthy: {health}", errno.EIO)
    for flag, control in (
        (DbFlag.READONLY, Control.SET_DB_READONLY),
        (DbFlag.STICKY, Control.SET_DB_STICKY),
    ):
        if flags & flag:
            cluster = Cluster(connection)
            cluster.everywhere(control, db_id, connected(cluster.nodes()))
    return Database(db_id, name, flags)


def open_file(connection: Connection, database: Database) -> Tdb:
    """Attach a database and open this node's copy of its file. Raises Refused, StoreError."""
    attach(connection, database.name, database.flags & REPLICATED)
    path = connection.ask(Control.GETDBPATH, database.db_id)
    flags = connection.ask(Control.DB_OPEN_FLAGS, database.db_id)
    return Tdb.open(path, flags=flags, open_flags=os.O_RDWR)


@contextmanager
def read_locked(connection: Connection, database: Database) -> Iterator[Tdb]:
    """Open this node's copy of a persistent database, with a read lock on all records.

    libtdb's own reads have no timeout, and a database is frozen for as long as its node is banned or stopped.
    Raises TimeUp after the connection's timeout; also Refused, StoreError.
    """
    deadline_s = time.monotonic() + connection.timeout_s
    with open_file(connection, database) as tdb:
        while not tdb.lockall_read_nonblock():
            if time.monotonic() >= deadline_s:
                raise TimeUp(
                    f"cannot read '{database.name}': it is still locked after {connection.timeout_s:g} s"
                )
            # There is no message when a lock is released. This wait also ends if the daemon exits.
            connection.message_to(timeout_s=_LOCK_POLL_S)
        try:
            yield tdb
        finally:
            tdb.unlockall_read()


def read_all(database: Database, tdb: Tdb) -> Iterator[RecData]:
    """Iterate over all records in an open file, deleted ones included.

    The records of a persistent or replicated database form a consistent snapshot.
    """
    walk = bulk.pull(tdb, db_id=database.db_id)
    if not database.is_volatile:
        walk.read_all()
    for buffer in walk:
        yield from RecBuffer.unpack(buffer).records


def check_detachable(cluster: Cluster) -> None:
    """Raise ClientError if no database can be detached now.

    Reasons are a recovery, an inactive node, and a node on which clients may attach databases.
    """
    connection = cluster.connection
    if connection.control(Control.GET_RECMODE).status == RecoveryMode.ACTIVE:
        raise ClientError("cannot detach a database: a recovery is under way; try again when it is over")
    for node in cluster.nodes():
        if node.flags & (NodeFlag.DISCONNECTED | NodeFlag.DELETED):
            continue
        if node.flags & NodeFlag.INACTIVE:
            raise ClientError(
                f"cannot detach a database: node {node.pnn} is banned or stopped; bring it back first"
            )
        if connection.ask(Control.GET_TUNABLE, "AllowClientDBAttach", destnode=node.pnn) == 1:
            raise ClientError(
                f"cannot detach a database: clients may attach on node {node.pnn}; "
                "set AllowClientDBAttach to 0 on all nodes first"
            )


def detach(cluster: Cluster, database: Database) -> None:
    """Detach a volatile database on all connected nodes. Raises ClientError."""
    if not database.is_volatile:
        raise ClientError(
            f"cannot detach '{database.name}': it is {database.kind}; only volatile ones can be"
        )
    # This node's daemon forwards a client's request to all nodes.
    cluster.connection.ask(Control.DB_DETACH, database.db_id)


def replace_records(
    cluster: Cluster,
    database: Database,
    buffers: Iterable[RecBuffer] = (),
    *,
    count: int = 0,
    renumber: bool = False,
) -> None:
    """Replace all records of a database on every active node by those in `buffers`, `count` in total.

    renumber: give a persistent or replicated database a sequence number above all that it has had. Then a
    leader that compares only numbers, as ctdbd does, prefers it to the copy of a node that is offline.

    If this fails after the databases were frozen, a recovery restores the old records.
    """
    connection = cluster.connection
    generation = cluster.generation()
    nodes = active(cluster.nodes())
    transaction = TransDb(database.db_id, generation)
    try:
        cluster.everywhere(Control.DB_FREEZE, database.db_id, nodes)
        cluster.everywhere(Control.DB_TRANSACTION_START, transaction, nodes)
        min_seqnum = 0
        if renumber and not database.is_volatile:
            seqnums = [connection.ask(Control.GET_DB_SEQNUM, database.db_id, destnode=pnn) for pnn in nodes]
            # A node that died during a commit may be one ahead.
            min_seqnum = max(seqnums) + 2
        cluster.everywhere(Control.WIPE_DATABASE, transaction, nodes)
        if count or min_seqnum:
            _push(cluster, database, buffers, count, nodes, min_seqnum)
        cluster.everywhere(Control.DB_SET_HEALTHY, database.db_id, nodes)
        cluster.everywhere(Control.DB_TRANSACTION_COMMIT, transaction, nodes)
        cluster.everywhere(Control.DB_THAW, database.db_id, nodes)
    except BaseException:
        with suppress(ClientError):
            connection.control(Control.SET_RECMODE, RecoveryMode.ACTIVE)
        raise


def _push(
    cluster: Cluster,
    database: Database,
    buffers: Iterable[RecBuffer],
    count: int,
    nodes: list[int],
    min_seqnum: int,
) -> None:
    """Push the records to the nodes. Unless `min_seqnum` is 0, raise the sequence number to at least that."""
    push = PullDbExt(database.db_id, 0, _SRVID_PUSH)
    cluster.everywhere(Control.DB_PUSH_START, push, nodes)

    def send(records: tuple[RecData, ...]) -> None:
        data = RecBuffer(database.db_id, records).pack()
        for pnn in nodes:
            cluster.connection.message(pnn, _SRVID_PUSH, data)

    sent, seqnum_records = 0, []
    for buffer in buffers:
        seqnum_records += [each for each in buffer.records if min_seqnum and each.key == SEQNUM_KEY]
        send(tuple(each for each in buffer.records if not (min_seqnum and each.key == SEQNUM_KEY)))
        sent += len(buffer.records)
        cluster.progress(f"all nodes have the records ({sent} of {count} sent)")
    if min_seqnum:
        min_seqnum = max(
            [min_seqnum, *(U64.unpack(each.value) for each in seqnum_records if len(each.value) == U64.size)]
        )
        send((RecData.of(SEQNUM_KEY, RecordHeader(1, cluster.connection.pnn), U64.pack(min_seqnum)),))
        count += 1 - len(seqnum_records)
    for pnn, arrived in cluster.everywhere(Control.DB_PUSH_CONFIRM, database.db_id, nodes).items():
        if arrived != count:
            raise ClientError(
                f"cannot fill '{database.name}': node {pnn} received only {arrived} of {count} records"
            )


def _parse_db_id(text: str) -> int:
    try:
        return int(text, 16)
    except ValueError:
        raise Unknown(f"cannot find database '{text}': it is not a number in hexadecimal digits") from None
