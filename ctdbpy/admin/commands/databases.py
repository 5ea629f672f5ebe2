# SPDX-License-Identifier: GPL-3.0-or-later
"""Databases and their records. `database` is a name, or an id that begins with 0x.

Keys and values are bytes here and in the API. The JSON of `ctdbctl` has them as text and in hexadecimal.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, replace
from typing import Final

from ctdbpy.admin.commands.answers import Answer
from ctdbpy.admin.commands.counters import Counted, HotRecord, flatten_counters, to_hot_records, with_paths
from ctdbpy.admin.commands.definition import Role, command
from ctdbpy.client import databases
from ctdbpy.client.connection import Connection, TimeUp
from ctdbpy.client.databases import Database
from ctdbpy.client.nodes import Cluster
from ctdbpy.client.records import locked, push_record
from ctdbpy.client.targets import resolve_node
from ctdbpy.client.transactions import Transaction
from ctdbpy.errors import ClientError, InvalidArgument
from ctdbpy.store.tdb import Tdb
from ctdbpy.wire.constants import UNKNOWN_PNN, DbFlag, NodeFlag, RecordFlag, RecoveryMode, flag_names
from ctdbpy.wire.controls import Control
from ctdbpy.wire.databases import DbVacuum, KeyData
from ctdbpy.wire.nodes import VnnMap
from ctdbpy.wire.records import RecordHeader, jenkins_hash
from ctdbpy.wire.statistics import DbStatistics

KINDS: Final = {
    "volatile": DbFlag(0),
    "persistent": DbFlag.PERSISTENT,
    "replicated": DbFlag.REPLICATED,
    "readonly": DbFlag.READONLY,
    "sticky": DbFlag.STICKY,
}
_MODES: Final = {
    "readonly": (Control.SET_DB_READONLY, "read-only copies of its records may be made"),
    "sticky": (Control.SET_DB_STICKY, "a node keeps its hot records for a while"),
}
MODES: Final = tuple(_MODES)


@dataclass(frozen=True, slots=True)
class DatabaseState(Answer):
    """A node's copy of a database.

    Attributes:
        kind: `volatile`, `persistent` or `replicated`.
        health: `OK`, or why the copy is unhealthy.
    """

    name: str
    id: str
    kind: str
    modes: tuple[str, ...]
    health: str
    path: str


@dataclass(frozen=True, slots=True)
class DatabaseList(Answer):
    """The databases that a node has attached, by name."""

    databases: tuple[DatabaseState, ...]


@dataclass(frozen=True, slots=True)
class HotRecords(Answer):
    """The records of a database that migrate most often, the hottest first."""

    hot_records: tuple[HotRecord, ...]


@dataclass(frozen=True, slots=True)
class Record(Answer):
    """A record."""

    key: bytes
    value: bytes


@dataclass(frozen=True, slots=True)
class Stored(Answer):
    """The result of a change to a database. `records` counts the stored or deleted records."""

    done: str
    records: int = 0


@dataclass(frozen=True, slots=True)
class SequenceNumber(Answer):
    """How often a database has been changed."""

    seqnum: int


class Conflict(ClientError):
    """A record does not have the value that a transaction expects."""


@command("Databases", Role.VIEW)
def list_(cluster: Cluster, *, node: int | None = None) -> DatabaseList:
    """Show the databases that a node has attached."""
    pnn = resolve_node(cluster.connection, node)
    attached = sorted(databases.list_databases(cluster.connection, pnn), key=lambda each: each.name)
    return DatabaseList(tuple(_state(cluster.connection, each, pnn) for each in attached))


@command("Databases", Role.VIEW)
def status(cluster: Cluster, *, database: str, node: int | None = None) -> DatabaseState:
    """Show the kind, modes, health and file of a database."""
    pnn = resolve_node(cluster.connection, node)
    return _state(cluster.connection, databases.find_database(cluster.connection, database), pnn)


def _state(connection: Connection, database: Database, node: int) -> DatabaseState:
    description = databases.describe(connection, database, node)
    return DatabaseState(
        name=database.name,
        id=f"0x{database.db_id:08x}",
        kind=database.kind,
        modes=tuple(mode for mode in MODES if database.flags & KINDS[mode]),
        health=description.health or "OK",
        path=description.path,
    )


@command("Databases", Role.VIEW)
def hot(cluster: Cluster, *, database: str, node: int | None = None) -> HotRecords:
    """Show the records of a database that migrate most often."""
    return HotRecords(statistics(cluster, database=database, node=node).hot_records)


@command("Databases", Role.VIEW)
def seqnum(cluster: Cluster, *, database: str, node: int | None = None) -> SequenceNumber:
    """Show how often a persistent or replicated database has been changed."""
    db = databases.find_database(cluster.connection, database)
    pnn = resolve_node(cluster.connection, node)
    return SequenceNumber(cluster.connection.ask(Control.GET_DB_SEQNUM, db.db_id, destnode=pnn))


@command("Databases", Role.VIEW)
def statistics(cluster: Cluster, *, database: str, node: int | None = None) -> Counted:
    """Show a node's counters for a database, and its hot records."""
    db = databases.find_database(cluster.connection, database)
    pnn = resolve_node(cluster.connection, node)
    stats: DbStatistics = cluster.connection.ask(Control.GET_DB_STATISTICS, db.db_id, destnode=pnn)
    hot_records = with_paths(cluster.connection, to_hot_records(db.name, stats.hot_keys), pnn)
    return Counted(pnn, tuple(flatten_counters(stats)), hot_records)


# -- records ------------------------------------------------------------------------------------------


@command("Databases", Role.ADMINISTER, read_only=True)
def get(cluster: Cluster, *, database: str, key: bytes, copy: bool = False) -> Record:
    """Read a record. A volatile record migrates to this node.

    Args:
        copy: Accept a read-only copy instead of migrating the record.
    """
    connection = cluster.connection
    db = databases.find_database(connection, database)
    with _open_tdb(connection, db) as tdb:
        if db.is_volatile:
            with locked(connection, tdb, db, key, readonly=copy) as record:
                value = record.value
        else:
            # Every node has a copy. A single fetch always sees a committed value, so no lock is needed.
            value = (tdb.fetch(key) or b"")[RecordHeader.SIZE :]
    if not value:
        text = key.decode("utf-8", "replace")
        shown = text if text.isprintable() and "\ufffd" not in text else f"0x{key.hex()}"
        raise databases.Unknown(f"cannot find key '{shown}' in '{db.name}': there is no such record")
    return Record(key, value)


@dataclass(frozen=True, slots=True)
class RecordReason(Answer):
    """Where a record is, and why access to it may be slow.

    Attributes:
        dmaster: From the queried node's copy, as are `rsn` and `flags`. Not set if it has no copy.
        lmaster: The node that tracks the record's dmaster.
        hops: The highest number of migrations to the queried node within one second.
        because: Possible causes of delay.
        path: As in `HotRecord`.
    """

    database: str
    key: bytes
    dmaster: int | None
    dmaster_state: str | None
    rsn: int | None
    flags: tuple[str, ...]
    lmaster: int | None
    hops: int
    lock_waits_now: int
    lock_wait_max_s: float
    because: tuple[str, ...] = ()
    dmaster_name: str | None = None
    lmaster_name: str | None = None
    path: str | None = None


@command("Databases", Role.VIEW)
def why(cluster: Cluster, *, database: str, key: bytes) -> RecordReason:
    """Explain where a record is and why it may be slow, without migrating it."""
    connection = cluster.connection
    db = databases.find_database(connection, database)
    header = _read_header(connection, db, key)
    stats: DbStatistics = connection.ask(Control.GET_DB_STATISTICS, db.db_id)
    states = {node.pnn: flag_names(NodeFlag(node.flags)) for node in cluster.nodes()}
    record = RecordReason(
        database=db.name,
        key=key,
        dmaster=None if header is None else header.dmaster,
        dmaster_state=None if header is None else states.get(header.dmaster),
        rsn=None if header is None else header.rsn,
        flags=() if header is None else tuple(str(each.name) for each in RecordFlag if header.flags & each),
        lmaster=_find_lmaster(connection, db, key) if db.is_volatile else None,
        hops=next((hot.count for hot in stats.hot_keys if hot.key == key), 0),
        lock_waits_now=stats.locks.num_pending,
        lock_wait_max_s=stats.locks.latency.max,
        path=with_paths(connection, [HotRecord(db.name, key.hex(), 0)])[0].path,
    )
    mode = connection.control(Control.GET_RECMODE).status
    return replace(record, because=_explain_delays(record, db.is_volatile, mode != RecoveryMode.NORMAL))


def _find_lmaster(connection: Connection, database: Database, key: bytes) -> int | None:
    """None if this node has not learned it yet: see docs/decisions/033."""
    lmaster: int | None = connection.try_ask(
        Control.GET_LMASTER, KeyData(database.db_id, RecordHeader(), key)
    )
    if lmaster is None:
        # The daemon is older, or ctdbd.
        vnnmap: VnnMap = connection.ask(Control.GETVNNMAP)
        return vnnmap.map[jenkins_hash(key) % len(vnnmap.map)] if vnnmap.map else None
    return None if lmaster == UNKNOWN_PNN else lmaster


def _read_header(connection: Connection, database: Database, key: bytes) -> RecordHeader | None:
    """The record's header in this node's copy of the database; None if the record is not in it."""
    with _open_tdb(connection, database) as tdb:
        data = tdb.fetch(key)
    return RecordHeader.unpack(data) if data is not None and len(data) >= RecordHeader.SIZE else None


def _explain_delays(record: RecordReason, is_volatile: bool, is_recovering: bool) -> tuple[str, ...]:
    reasons: list[str] = []
    if is_recovering:
        reasons.append("the databases are frozen until a recovery ends")
    if record.dmaster is None:
        reasons.append(
            "this node has never had the record, or it is deleted; its lmaster knows which node has it"
        )
    elif is_volatile and record.dmaster_state not in ("OK", None):
        reasons.append(f"node {record.dmaster}, which has it, is {record.dmaster_state}")
    if record.hops:
        reasons.append(
            f"it is one of the records that move most ({record.hops} moves to this node): "
            "nodes take it from each other"
        )
    if record.lock_waits_now:
        reasons.append(f"{record.lock_waits_now} requests wait for locks of this database now")
    if {"RO_HAVE_DELEGATIONS", "RO_REVOKING_READONLY"} & set(record.flags):
        reasons.append(
            "other nodes have read-only copies, which have to be revoked before the record can change"
        )
    if not is_volatile:
        reasons.append("every node has it: it is changed in transactions of the whole cluster")
    return tuple(reasons) or ("this node knows no reason why it should be slow",)


@command("Databases", Role.ADMINISTER, secrets=("records",))
def put(cluster: Cluster, *, database: str, records: tuple[Record, ...]) -> Stored:
    """Store records. An empty value deletes the record.

    In a persistent or replicated database, one transaction stores all of them on every node, or none. In a
    volatile one, they are stored one after the other.
    """
    connection = cluster.connection
    db = databases.find_database(connection, database)
    if db.is_volatile:
        with _open_tdb(connection, db) as tdb:
            for each in records:
                with locked(connection, tdb, db, each.key) as record:
                    if each.value:
                        record.store(each.value)
                    else:
                        record.delete()
    else:
        load(cluster, database=database, records=records)
    what = "the record is" if len(records) == 1 else f"{len(records)} records are"
    return Stored(f"{what} stored in {db.name}", len(records))


@command(
    "Databases", Role.ADMINISTER, secrets=("records", "expected"), audit=("database/{database}", "loaded")
)
def load(
    cluster: Cluster, *, database: str, records: tuple[Record, ...], expected: tuple[Record, ...] = ()
) -> Stored:
    """Store records of a persistent or replicated database in one transaction.

    Args:
        expected: For compare-and-swap: fail with `conflict` and store nothing unless these records have these
            values. An empty value means that the record must not exist.
    """
    db = databases.find_database(cluster.connection, database)
    with _tdb_lock(), Transaction(cluster.connection, db) as transaction:
        if any(transaction.fetch(each.key) != each.value for each in expected):
            raise Conflict(f"cannot store in '{db.name}': a record does not have the expected value")
        for each in records:
            transaction.store(each.key, each.value)
    return Stored(f"{len(records)} records are stored in {db.name}", len(records))


@command("Databases", Role.ADMINISTER)
def push(cluster: Cluster, *, database: str, key: bytes, value: bytes) -> Stored:
    """Store a record of a volatile database on this node, and copies of it on all active nodes."""
    db = databases.find_database(cluster.connection, database)
    if not db.is_volatile:
        raise ClientError(f"cannot push to '{db.name}': it is {db.kind}; `db put` reaches every node")
    with _tdb_lock():
        push_record(cluster.connection, db, key, value)
    return Stored(f"the record is stored in {db.name} on all active nodes", 1)


@contextmanager
def _open_tdb(connection: Connection, database: Database) -> Iterator[Tdb]:
    with _tdb_lock(), databases.open_file(connection, database) as tdb:
        yield tdb


@contextmanager
def _tdb_lock() -> Iterator[None]:
    if not databases.TDB_LOCK.acquire(timeout=30):
        raise TimeUp("cannot open the database: another request of this program uses it for too long")
    try:
        yield
    finally:
        databases.TDB_LOCK.release()


# -- whole databases ----------------------------------------------------------------------------------


@command("Databases", Role.ADMINISTER)
def attach(cluster: Cluster, *, database: str, kind: str = "volatile") -> Stored:
    """Attach a database on every node, creating it if it does not exist."""
    if kind not in KINDS:
        raise InvalidArgument(
            f"cannot attach '{database}': there is no kind '{kind}', only {', '.join(KINDS)}"
        )
    databases.attach(cluster.connection, database, KINDS[kind])
    return Stored(f"{database} is attached")


@command("Databases", Role.ADMINISTER, audit=("database/{database}", "detached"))
def detach(cluster: Cluster, *, database: str) -> Stored:
    """Detach a volatile database on every node; its records are lost.

    Before that, set AllowClientDBAttach to 0 on all nodes.
    """
    databases.check_detachable(cluster)
    databases.detach(cluster, databases.find_database(cluster.connection, database))
    return Stored(f"{database} detached")


@command("Databases", Role.ADMINISTER, audit=("database/{database}", "changed"))
def mode(cluster: Cluster, *, database: str, mode: str, node: int | None = None) -> Stored:
    """Allow read-only copies of the records of a volatile database, or have nodes keep hot records longer.

    A mode stays until the database is detached, or the cluster is shut down.

    Args:
        mode: `readonly` or `sticky`.
    """
    if mode not in _MODES:
        raise InvalidArgument(f"cannot set mode '{mode}': there are {', '.join(_MODES)}")
    db = databases.find_database(cluster.connection, database)
    if not db.is_volatile:
        raise ClientError(f"cannot make '{db.name}' {mode}: it is {db.kind}; only volatile ones can be")
    control, text = _MODES[mode]
    cluster.connection.ask(control, db.db_id, destnode=resolve_node(cluster.connection, node))
    return Stored(f"{db.name}: {text}, until it is detached")


@command(
    "Databases",
    Role.ADMINISTER,
    confirm="all records of '{database}' are lost on every node",
    audit=("database/{database}", "wiped"),
)
def wipe(cluster: Cluster, *, database: str) -> Stored:
    """Remove all records of a database, on every node."""
    db = databases.find_database(cluster.connection, database)
    databases.replace_records(cluster, db, renumber=True)
    return Stored(f"{db.name} has no records any more")


@command("Databases", Role.ADMINISTER)
def vacuum(cluster: Cluster, *, database: str, full: bool = False, node: int | None = None) -> Stored:
    """Remove the deleted records of a volatile database now, without waiting for the next regular run.

    Args:
        full: Scan every record, not only those in the delete queue.
    """
    db = databases.find_database(cluster.connection, database)
    pnn = resolve_node(cluster.connection, node)
    if not db.is_volatile:
        raise ClientError(f"cannot vacuum '{db.name}': it is {db.kind}; it has no deleted records")
    cluster.connection.ask(Control.DB_VACUUM, DbVacuum(db.db_id, full), destnode=pnn)
    return Stored(f"{db.name} is vacuumed on node {pnn}")


@command("Databases", Role.ADMINISTER, confirm="clients that use '{database}' wait until it is thawed")
def freeze(cluster: Cluster, *, database: str, node: int | None = None) -> Stored:
    """Freeze a node's copy of a database: clients wait until `thaw` or a recovery."""
    db = databases.find_database(cluster.connection, database)
    pnn = resolve_node(cluster.connection, node)
    cluster.connection.ask(Control.DB_FREEZE, db.db_id, destnode=pnn)
    return Stored(f"{db.name} is frozen on node {pnn}")


@command("Databases", Role.ADMINISTER)
def thaw(cluster: Cluster, *, database: str, node: int | None = None) -> Stored:
    """Let clients use a node's copy of a database again."""
    db = databases.find_database(cluster.connection, database)
    pnn = resolve_node(cluster.connection, node)
    cluster.connection.ask(Control.DB_THAW, db.db_id, destnode=pnn)
    return Stored(f"{db.name} is thawed on node {pnn}")
