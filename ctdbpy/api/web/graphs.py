# SPDX-License-Identifier: GPL-3.0-or-later
"""What the daemons count, for the web UI: clients, the load per second, and the contested records."""

from __future__ import annotations

import string
import struct
import time
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from itertools import pairwise
from typing import Final

from ctdbpy.admin.commands.answers import Answer, format_timestamp
from ctdbpy.admin.commands.counters import HotRecord, hot_records
from ctdbpy.client.nodes import Cluster
from ctdbpy.client.targets import poll_connected
from ctdbpy.maintenance.departure import UNKNOWN_COUNT
from ctdbpy.wire.controls import Control
from ctdbpy.wire.statistics import Statistics

#: Samba's databases whose keys begin with a file's device and inode.
#: Source: librpc/idl/file_id.idl and source3/locking/share_mode_lock.c of Samba 4.17.
_FILE_ID_DATABASES: Final = frozenset({"locking.tdb", "brlock.tdb"})
_FILE_ID: Final = struct.Struct("=QQQ")
_PRINTABLE: Final = frozenset(string.printable.encode()) - frozenset(b"\t\n\r\x0b\x0c")
_KEY_MAX: Final = 80
#: A record is contested if it moves within this time.
_CONTEST_S: Final = 1.0


@dataclass(frozen=True, slots=True)
class NodeLoad(Answer):
    """The load of a node during one second.

    Attributes:
        calls: Record calls.
        moves: Records that migrated to the node.
        latency_s: The mean call latency, None without calls.
    """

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
class SmbClients(Answer):
    """The number of SMB connections to public addresses, for each node that has answered."""

    nodes: Mapping[int, int]


@dataclass(frozen=True, slots=True)
class ContestedRecord(Answer):
    """about: The name of its file, or else its decoded key."""

    database: str
    key: str
    about: str | None
    hops: int


@dataclass(frozen=True, slots=True)
class ContestedRecords(Answer):
    """The hottest first."""

    records: tuple[ContestedRecord, ...]


def count_smb_clients(cluster: Cluster) -> SmbClients:
    """Ask the daemons, which know this without Samba."""
    served = poll_connected(cluster, Control.GET_CONNECTIONS, UNKNOWN_COUNT)
    return SmbClients({pnn: each.count for pnn, each in served.items()})


def read_contested(cluster: Cluster) -> ContestedRecords:
    """The records that move between any nodes now. This takes a second."""
    counters = poll_connected(cluster, Control.STATISTICS)
    before = hot_records(cluster.connection, counters)
    time.sleep(_CONTEST_S)
    now = hot_records(cluster.connection, counters)
    return ContestedRecords(tuple(map(_describe, moving_records(before, now))))


def read_history(cluster: Cluster) -> Samples:
    """Read the daemons' statistics history: up to a hundred intervals, usually of one second."""
    by_second: dict[int, dict[int, NodeLoad]] = {}
    for pnn, found in poll_connected(cluster, Control.GET_STAT_HISTORY).items():
        # Its entries have the calls of one interval, but the latency since the start.
        intervals = [each for each in reversed(found.entries) if each.start.sec]
        for before, after in pairwise(intervals):
            seconds = max(after.current.time_s - after.start.time_s, 0.001)
            by_second.setdefault(after.current.sec, {})[pnn] = NodeLoad(
                after.total_calls / seconds,
                after.node.reply_dmaster / seconds,
                _latency_s(before, after),
            )
    return Samples(
        tuple(
            Sample(format_timestamp(second * 1_000_000), nodes) for second, nodes in sorted(by_second.items())
        )
    )


def _latency_s(before: Statistics, after: Statistics) -> float | None:
    calls = after.call_latency.num - before.call_latency.num
    waited_s = after.call_latency.total - before.call_latency.total
    return waited_s / calls if calls > 0 and waited_s >= 0 else None


def moving_records(before: Sequence[HotRecord], now: Sequence[HotRecord]) -> list[HotRecord]:
    """The hot records that moved between two readings. The daemon also lists those that once were hot."""
    rsns = {(each.database, each.key): each.rsn for each in before}
    # A record that the earlier reading lacks may be an old one of a node that did not answer then.
    return [each for each in now if each.rsn and each.rsn != rsns.get((each.database, each.key), each.rsn)]


def _describe(record: HotRecord) -> ContestedRecord:
    key = bytes.fromhex(record.key)
    about = None
    if record.path:
        about = record.path
    elif record.database in _FILE_ID_DATABASES and len(key) >= _FILE_ID.size:
        device, inode, _extra = _FILE_ID.unpack_from(key)
        about = f"file with inode {inode} on device {device:#x}"
    elif key and set(key.rstrip(b"\0")) <= _PRINTABLE:
        about = key.rstrip(b"\0").decode()[:_KEY_MAX]
    return ContestedRecord(record.database, record.key[:_KEY_MAX], about, record.hops)
