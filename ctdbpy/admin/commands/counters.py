# SPDX-License-Identifier: GPL-3.0-or-later
"""Load statistics: the counters of the nodes, and the records that migrate most often."""

from __future__ import annotations

import time
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, fields, is_dataclass, replace
from typing import Any, Final

from ctdbpy.admin.commands.answers import Answer, Done, format_timestamp
from ctdbpy.admin.commands.definition import Role, command
from ctdbpy.client.connection import Connection, answer_of
from ctdbpy.client.nodes import Cluster
from ctdbpy.client.targets import poll_connected, resolve_node, short_timeout_s
from ctdbpy.servers.smb.subject import READ_HOT_RECORDS, READ_PATHS
from ctdbpy.wire.controls import Control
from ctdbpy.wire.nodes import Timeval
from ctdbpy.wire.statistics import DbStatistics, HotKey, LatencyCounter, Statistics, StatisticsList

_HOT_MAX: Final = 8
#: GET_CONNECTIONS waits while the count equals its argument.
IMPOSSIBLE_COUNT: Final = 0xFFFFFFFF


@dataclass(frozen=True, slots=True)
class Counters(Answer):
    """The main counters of a node's daemon, since its start or the last reset.

    Attributes:
        migrations: Records that migrated to the node.
        clients: Local processes that use the daemon now.
        smb_clients: SMB connections to the node's public addresses now.
        pending_calls: A current value, as is `waiting_locks`.
        call_seconds_max: The longest wait for a record.
    """

    node: int
    total_calls: int
    migrations: int
    num_recoveries: int
    node_packets_recv: int
    client_packets_recv: int
    clients: int
    pending_calls: int
    waiting_locks: int
    call_seconds_max: float
    call_seconds_total: float
    name: str | None = None
    smb_clients: int | None = None


@dataclass(frozen=True, slots=True)
class HotRecord(Answer):
    """A record that migrates often.

    Attributes:
        key: The key in hexadecimal.
        hops: The highest number of migrations within one second, since the counters were reset.
        path: The file of a record in locking.tdb or brlock.tdb, while it is open.
        rsn: Grows with each migration. A record is hot now only if this differs between two answers.
    """

    database: str
    key: str
    hops: int
    path: str | None = None
    rsn: int | None = None


@dataclass(frozen=True, slots=True)
class Activity(Answer):
    """The counters of the nodes that reply promptly, and their hottest records.

    To get a rate, divide the change of a counter between two answers by the change of `monotonic_s`.
    """

    at: str
    monotonic_s: float
    nodes: tuple[Counters, ...]
    hot_records: tuple[HotRecord, ...]


@dataclass(frozen=True, slots=True)
class Interval(Answer):
    """Counters of one interval of a node's history."""

    seconds: float
    total_calls: int
    client_packets_recv: int
    node_packets_recv: int
    max_hop_count: int
    num_recoveries: int
    call_seconds_max: float


@dataclass(frozen=True, slots=True)
class CountersHistory(Answer):
    """The last intervals of a node, the newest first."""

    node: int
    intervals: tuple[Interval, ...]
    name: str | None = None


@dataclass(frozen=True, slots=True)
class Latency(Answer):
    """The number of timed operations, and their duration in seconds."""

    count: int
    min: float
    average: float
    max: float


@dataclass(frozen=True, slots=True)
class Counter(Answer):
    """A counter under upstream's name, or `group.counter`. Exactly one of the other fields is set.

    Attributes:
        wall_s: A Unix timestamp.
    """

    counter: str
    value: int | None = None
    wall_s: float | None = None
    latency: Latency | None = None
    buckets: tuple[int, ...] = ()


@dataclass(frozen=True, slots=True)
class Counted(Answer):
    """All counters of a node, or of one of its databases."""

    node: int
    counters: tuple[Counter, ...]
    hot_records: tuple[HotRecord, ...] = ()
    name: str | None = None


@command("Nodes", Role.VIEW)
def statistics(cluster: Cluster, *, node: int | None = None) -> Counted:
    """Show all counters of a node's daemon."""
    pnn = resolve_node(cluster.connection, node)
    return Counted(pnn, tuple(flatten_counters(cluster.connection.ask(Control.STATISTICS, destnode=pnn))))


@command("Nodes", Role.OPERATE, confirm="the counts so far are lost", audit=("counters/daemon", "reset"))
def statistics_reset(cluster: Cluster, *, node: int | None = None) -> Done:
    """Reset a node's counters, including hot keys."""
    pnn = resolve_node(cluster.connection, node)
    cluster.connection.ask(Control.STATISTICS_RESET, destnode=pnn)
    return Done(f"the counters of node {pnn} are reset", pnn)


def flatten_counters(structure: Any, prefix: str = "") -> Iterator[Counter]:
    """Flatten a daemon's statistics into counters, omitting the hot keys."""
    for field in fields(structure):
        name, each = f"{prefix}{field.name}", getattr(structure, field.name)
        match each:
            case Timeval():
                yield Counter(name, wall_s=each.time_s)
            case LatencyCounter():
                average = each.total / each.num if each.num else 0.0
                yield Counter(name, latency=Latency(each.num, each.min, average, each.max))
            case tuple():
                if name != "hot_keys":
                    yield Counter(name, buckets=each)
            case _ if is_dataclass(each):
                yield from flatten_counters(each, f"{name}.")
            case _:
                yield Counter(name, each)


@command("Cluster", Role.VIEW)
def activity(cluster: Cluster) -> Activity:
    """Show the load of the nodes, and the records that migrate most often."""
    stats_by_node = poll_connected(cluster, Control.STATISTICS)
    served = poll_connected(cluster, Control.GET_CONNECTIONS, IMPOSSIBLE_COUNT)
    smb_clients = {pnn: each.count for pnn, each in served.items()}
    return Activity(
        at=format_timestamp(time.time_ns() // 1000),
        monotonic_s=time.monotonic(),
        nodes=tuple(_counters(pnn, found, smb_clients.get(pnn)) for pnn, found in stats_by_node.items()),
        hot_records=hot_records(cluster.connection, stats_by_node),
    )


def _counters(pnn: int, stats: Statistics, smb_clients: int | None) -> Counters:
    return Counters(
        node=pnn,
        total_calls=stats.total_calls,
        migrations=stats.node.reply_dmaster,
        num_recoveries=stats.num_recoveries,
        node_packets_recv=stats.node_packets_recv,
        client_packets_recv=stats.client_packets_recv,
        clients=stats.num_clients,
        smb_clients=smb_clients,
        pending_calls=stats.pending_calls,
        waiting_locks=stats.locks.num_pending,
        call_seconds_max=stats.call_latency.max,
        call_seconds_total=stats.call_latency.total,
    )


def hot_records(connection: Connection, others: Iterable[int] = ()) -> tuple[HotRecord, ...]:
    """The records that move most on this node and on these others, the hottest first.

    A node knows only the records that come to it. Each other node with hot records starts a process.
    """
    # Imported here because they load libtdb, which most commands do not need.
    from ctdbpy.client import databases
    from ctdbpy.runtime.node_actions import ask_nodes

    timeout_s = short_timeout_s(connection)
    by_node: dict[int, list[HotRecord]] = {pnn: [] for pnn in (connection.pnn, *others)}
    answering = list(by_node)
    for database in databases.list_databases(connection, connection.pnn):
        if database.is_volatile:
            replies = connection.controls(
                Control.GET_DB_STATISTICS, database.db_id, nodes=answering, timeout_s=timeout_s
            )
            answering = list(replies)
            for pnn, reply in replies.items():
                if reply.status == 0:
                    stats: DbStatistics = answer_of(Control.GET_DB_STATISTICS, reply)
                    by_node[pnn] += to_hot_records(database.name, stats.hot_keys)
    hottest = {pnn: sorted(each, key=lambda one: -one.hops)[:_HOT_MAX] for pnn, each in by_node.items()}
    found = list(with_paths(connection, hottest.pop(connection.pnn)))
    if remote := [each for records in hottest.values() for each in records]:
        pnns = [pnn for pnn in answering if hottest.get(pnn)]
        arguments = {"records": [[each.database, each.key] for each in remote]}
        answers, _errors = ask_nodes(connection, pnns, READ_HOT_RECORDS.name, arguments, timeout_s)
        for rows in answers.values():
            found += (
                replace(each, path=path, rsn=rsn) for each, (path, rsn) in zip(remote, rows, strict=True)
            )
    return merge_hot_records(found)


def merge_hot_records(records: Iterable[HotRecord]) -> tuple[HotRecord, ...]:
    """One row for each record that several nodes may have reported, the hottest first."""
    merged: dict[tuple[str, str], HotRecord] = {}
    for each in records:
        known = merged.get((each.database, each.key), each)
        merged[each.database, each.key] = replace(
            each,
            hops=max(each.hops, known.hops),
            path=each.path or known.path,
            rsn=max(each.rsn or 0, known.rsn or 0),
        )
    return tuple(sorted(merged.values(), key=lambda each: -each.hops))


def with_paths(
    connection: Connection, records: Sequence[HotRecord], pnn: int | None = None
) -> tuple[HotRecord, ...]:
    """Add `path` to a node's hot records, and for this node `rsn`. Starts a process only for another node."""
    # Imported here because they load libtdb.
    from ctdbpy.runtime.node_actions import run_on_nodes
    from ctdbpy.servers.smb.clients import hot_files

    keys = [each.key for each in records if each.database in hot_files.FILE_DATABASES]
    if pnn is None or pnn == connection.pnn:
        paths = hot_files.read_paths(connection, keys)
        records = [
            replace(each, rsn=hot_files.read_rsn(connection, each.database, each.key)) for each in records
        ]
    else:
        paths = run_on_nodes(connection, [pnn], READ_PATHS, keys=keys)[0].get(pnn, {}) if keys else {}
    return tuple(replace(each, path=paths.get(each.key)) for each in records)


def to_hot_records(database: str, keys: tuple[HotKey, ...]) -> list[HotRecord]:
    """The hot records of one database, the hottest first."""
    ranked = sorted((each for each in keys if each.count), key=lambda each: -each.count)
    return [HotRecord(database, each.key.hex(), each.count) for each in ranked]


@command("Nodes", Role.VIEW)
def history(cluster: Cluster, *, node: int | None = None, count: int = 10) -> CountersHistory:
    """Show the counters of a node's daemon for each interval, the newest first.

    Args:
        count: How many intervals to show.
    """
    pnn = resolve_node(cluster.connection, node)
    reply: StatisticsList = cluster.connection.ask(Control.GET_STAT_HISTORY, destnode=pnn)
    entries = [each for each in reply.entries if each.start.sec][:count]
    return CountersHistory(
        pnn,
        tuple(
            Interval(
                seconds=round(each.current.time_s - each.start.time_s, 3),
                total_calls=each.total_calls,
                client_packets_recv=each.client_packets_recv,
                node_packets_recv=each.node_packets_recv,
                max_hop_count=each.max_hop_count,
                num_recoveries=each.num_recoveries,
                call_seconds_max=each.call_latency.max,
            )
            for each in entries
        ),
    )
