# SPDX-License-Identifier: GPL-3.0-or-later
"""Data for the web UI's graphs: the load of each node per second, and the hottest records."""

from __future__ import annotations

import string
import struct
import time
from collections.abc import Mapping
from dataclasses import dataclass
from itertools import pairwise
from typing import Any, Final

from ctdbpy.admin.commands.answers import Answer, format_timestamp
from ctdbpy.admin.commands.counters import HotRecord, hot_records
from ctdbpy.client.nodes import Cluster
from ctdbpy.client.targets import poll_connected
from ctdbpy.wire.controls import Control
from ctdbpy.wire.statistics import Statistics

#: Samba's databases whose keys begin with a file's device and inode.
#: Source: librpc/idl/file_id.idl and source3/locking/share_mode_lock.c of Samba 4.17.
_FILE_ID_DATABASES: Final = frozenset({"locking.tdb", "brlock.tdb"})
_FILE_ID: Final = struct.Struct("=QQQ")
_PRINTABLE: Final = frozenset(string.printable.encode()) - frozenset(b"\t\n\r\x0b\x0c")
_KEY_MAX: Final = 80


@dataclass(frozen=True, slots=True)
class NodeLoad(Answer):
    """The load of a node during one second.

    Attributes:
        clients: Client connections to public addresses, None if unknown.
        calls: Record calls.
        moves: Records that migrated to the node.
        latency_s: The mean call latency, None without calls.
    """

    clients: int | None
    calls: float
    moves: float
    latency_s: float | None


@dataclass(frozen=True, slots=True)
class Sample(Answer):
    """The load of the nodes that answered, by node."""

    at: str
    nodes: Mapping[int, NodeLoad]


@dataclass(frozen=True, slots=True)
class Samples(Answer):
    """Samples, the oldest first."""

    samples: tuple[Sample, ...]


@dataclass(frozen=True, slots=True)
class Reading(Answer):
    """Counters of the nodes that answered, and the hottest records of those that were asked."""

    at: str
    counters: Mapping[int, Statistics]
    clients: Mapping[int, int]
    hot_records: tuple[HotRecord, ...]


def read(cluster: Cluster, *, before: Reading | None = None) -> Reading:
    """Read the counters and hot records of all nodes.

    before: The last reading. A node to which no record has migrated since then is not asked for hot ones.
    """
    counters = poll_connected(cluster, Control.STATISTICS)
    # GET_CONNECTIONS blocks while the count equals its argument, so pass an impossible count.
    served = poll_connected(cluster, Control.GET_CONNECTIONS, 0xFFFFFFFF)
    return Reading(
        at=format_timestamp(time.time_ns() // 1000),
        counters=counters,
        clients={pnn: each.count for pnn, each in served.items()},
        hot_records=hot_records(cluster.connection, _busy_nodes(before, counters)),
    )


def _busy_nodes(before: Reading | None, counters: Mapping[int, Statistics]) -> list[int]:
    earlier = {pnn: each.node.reply_dmaster for pnn, each in before.counters.items()} if before else {}
    return [pnn for pnn, each in counters.items() if each.node.reply_dmaster != earlier.get(pnn)]


def sample(before: Reading, now: Reading) -> Sample:
    """Compute the load of each node between two readings."""
    found = {
        pnn: _load_between(before.counters[pnn], stats, now.clients.get(pnn))
        for pnn, stats in now.counters.items()
        if pnn in before.counters
    }
    return Sample(now.at, {pnn: load for pnn, load in found.items() if load is not None})


def read_history(cluster: Cluster) -> Samples:
    """Read the daemons' statistics history: up to a hundred intervals, usually of one second."""
    by_second: dict[int, dict[int, NodeLoad]] = {}
    for pnn, found in poll_connected(cluster, Control.GET_STAT_HISTORY).items():
        # Its entries have the calls of one interval, but the latency since the start.
        intervals = [each for each in reversed(found.entries) if each.start.sec]
        for before, after in pairwise(intervals):
            seconds = max(after.current.time_s - after.start.time_s, 0.001)
            by_second.setdefault(after.current.sec, {})[pnn] = NodeLoad(
                None,
                after.total_calls / seconds,
                after.node.reply_dmaster / seconds,
                _latency_s(before, after),
            )
    return Samples(
        tuple(
            Sample(format_timestamp(second * 1_000_000), nodes) for second, nodes in sorted(by_second.items())
        )
    )


def _load_between(before: Statistics, now: Statistics, clients: int | None) -> NodeLoad | None:
    seconds = now.current.time_s - before.current.time_s
    calls, moves = now.total_calls - before.total_calls, now.node.reply_dmaster - before.node.reply_dmaster
    if seconds <= 0 or calls < 0 or moves < 0:
        # The daemon has restarted, its counters were reset, or its clock was set.
        return None
    return NodeLoad(clients, calls / seconds, moves / seconds, _latency_s(before, now))


def _latency_s(before: Statistics, after: Statistics) -> float | None:
    calls = after.call_latency.num - before.call_latency.num
    waited_s = after.call_latency.total - before.call_latency.total
    return waited_s / calls if calls > 0 and waited_s >= 0 else None


def moving_records(before: Reading, now: Reading) -> list[HotRecord]:
    """The hot records that moved between two readings. The daemon also lists those that once were hot."""
    rsns = {(each.database, each.key): each.rsn for each in before.hot_records}
    # A record that the earlier reading lacks may be an old one of a node that was not asked then.
    return [
        each
        for each in now.hot_records
        if each.rsn and each.rsn != rsns.get((each.database, each.key), each.rsn)
    ]


def describe_hot_record(record: HotRecord) -> dict[str, Any]:
    """Convert a hot record to JSON data, with its file's name, or else its decoded key."""
    key = bytes.fromhex(record.key)
    about = None
    if record.path:
        about = record.path
    elif record.database in _FILE_ID_DATABASES and len(key) >= _FILE_ID.size:
        device, inode, _extra = _FILE_ID.unpack_from(key)
        about = f"file with inode {inode} on device {device:#x}"
    elif key and set(key.rstrip(b"\0")) <= _PRINTABLE:
        about = key.rstrip(b"\0").decode()[:_KEY_MAX]
    return {"database": record.database, "key": record.key[:_KEY_MAX], "about": about, "hops": record.hops}
