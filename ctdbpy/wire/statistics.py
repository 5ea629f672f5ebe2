# SPDX-License-Identifier: GPL-3.0-or-later
"""Counters of a node and of a database, as `ctdb statistics` and `ctdb dbstatistics` show them.

Source: Samba's ctdb/protocol/protocol.h (ctdb_latency_counter, ctdb_statistics, ctdb_db_statistics).
"""

from __future__ import annotations

import struct
from dataclasses import dataclass
from typing import Annotated, ClassVar, Final, Self

from ctdbpy.wire.buffers import Reader, Writer, pack_numbers, read_entries
from ctdbpy.wire.codecs import Numbers, Structure
from ctdbpy.wire.fields import (
    Encoding,
    Fields,
    Padding,
    UInt32,
)
from ctdbpy.wire.nodes import NEVER, Timeval

BUCKETS: Final = 16
HOT_KEYS_MAX: Final = 10

_BUCKETS: Final = struct.Struct(f"={BUCKETS}I")
_NO_BUCKETS: Final = (0,) * BUCKETS


@dataclass(frozen=True, slots=True)
class LatencyCounter(Numbers):
    """How long something took: the number of times, and the least, most and total seconds."""

    LAYOUT: ClassVar[struct.Struct] = struct.Struct("=i4xddd")

    num: int = 0
    min: float = 0.0
    max: float = 0.0
    total: float = 0.0


@dataclass(frozen=True, slots=True)
class NodePackets(Numbers):
    """Packets from and to other nodes by kind."""

    LAYOUT: ClassVar[struct.Struct] = struct.Struct("=9I")

    req_call: int = 0
    reply_call: int = 0
    req_dmaster: int = 0
    reply_dmaster: int = 0
    reply_error: int = 0
    req_message: int = 0
    req_control: int = 0
    reply_control: int = 0
    req_tunnel: int = 0


@dataclass(frozen=True, slots=True)
class ClientPackets(Numbers):
    """Packets from clients by kind."""

    LAYOUT: ClassVar[struct.Struct] = struct.Struct("=4I")

    req_call: int = 0
    req_message: int = 0
    req_control: int = 0
    req_tunnel: int = 0


@dataclass(frozen=True, slots=True)
class Timeouts(Numbers):
    LAYOUT: ClassVar[struct.Struct] = struct.Struct("=3I")

    call: int = 0
    control: int = 0
    traverse: int = 0


@dataclass(frozen=True, slots=True)
class LockStatistics(Fields):
    """Waits for locks, by result and by how long they took.

    The buckets end at 1, 10 and 100 ms, 1, 2, 4, 8, 16, 32 and 64 s; the next one counts all longer waits.
    Source: ctdb/server/ctdb_lock.c, lock_bucket_id().
    """

    SIZE: ClassVar[int] = 112

    num_calls: UInt32 = 0
    num_current: UInt32 = 0
    num_pending: UInt32 = 0
    num_failed: UInt32 = 0
    latency: LatencyCounter = LatencyCounter()
    buckets: _Buckets = _NO_BUCKETS


@dataclass(frozen=True, slots=True)
class Statistics(Fields):
    """All counters of a node, counted from `start` to `current`."""

    SIZE: ClassVar[int] = 488

    num_clients: UInt32 = 0
    frozen: UInt32 = 0
    recovering: UInt32 = 0
    client_packets_sent: UInt32 = 0
    client_packets_recv: UInt32 = 0
    node_packets_sent: UInt32 = 0
    node_packets_recv: UInt32 = 0
    keepalive_packets_sent: UInt32 = 0
    keepalive_packets_recv: UInt32 = 0
    node: NodePackets = NodePackets()
    client: ClientPackets = ClientPackets()
    timeouts: Annotated[Timeouts, Padding(4)] = Timeouts()
    reclock_ctdbd: LatencyCounter = LatencyCounter()
    reclock_recd: LatencyCounter = LatencyCounter()
    locks: LockStatistics = LockStatistics()
    total_calls: UInt32 = 0
    pending_calls: UInt32 = 0
    childwrite_calls: UInt32 = 0
    pending_childwrite_calls: UInt32 = 0
    memory_used: UInt32 = 0
    last_counter: UInt32 = 0
    max_hop_count: UInt32 = 0
    hop_count_bucket: Annotated[_Buckets, Padding(4)] = _NO_BUCKETS
    call_latency: LatencyCounter = LatencyCounter()
    childwrite_latency: LatencyCounter = LatencyCounter()
    num_recoveries: Annotated[UInt32, Padding(4)] = 0
    start: Timeval = NEVER
    current: Timeval = NEVER
    total_ro_delegations: UInt32 = 0
    total_ro_revokes: UInt32 = 0


@dataclass(frozen=True, slots=True)
class StatisticsList(Structure):
    """A node's counters interval by interval, newest first; upstream always sends 100."""

    entries: tuple[Statistics, ...] = ()

    def write(self, writer: Writer) -> None:
        writer.i32(len(self.entries), "num").pad(4)
        for entry in self.entries:
            entry.write(writer)

    @classmethod
    def read(cls, reader: Reader) -> Self:
        number = reader.i32("num")
        reader.skip(4)
        reader.check_count(number, Statistics.SIZE, "num")
        return cls(read_entries(reader, Statistics, number))


@dataclass(frozen=True, slots=True)
class HotKey:
    """A key that migrates often. `count`: its most migrations within a second; hops in upstream's daemon."""

    count: int
    key: bytes


@dataclass(frozen=True, slots=True)
class DbStatistics(Structure):
    """The counters of one database. `hot_keys` leaves out empty slots."""

    locks: LockStatistics = LockStatistics()
    vacuum: LatencyCounter = LatencyCounter()
    db_ro_delegations: int = 0
    db_ro_revokes: int = 0
    hop_count_bucket: tuple[int, ...] = _NO_BUCKETS
    hot_keys: tuple[HotKey, ...] = ()

    def write(self, writer: Writer) -> None:
        if len(self.hot_keys) > HOT_KEYS_MAX:
            raise writer.error("hot_keys", f"{len(self.hot_keys)} are more than {HOT_KEYS_MAX}")
        self.locks.write(writer)
        self.vacuum.write(writer)
        writer.u32(self.db_ro_delegations, "db_ro_delegations").u32(self.db_ro_revokes, "db_ro_revokes")
        _write_buckets(writer, self.hop_count_bucket)
        # Upstream always writes ten here, and its programs always read ten slots.
        writer.u32(HOT_KEYS_MAX, "num_hot_keys").pad(4)
        for slot in range(HOT_KEYS_MAX):
            hot = self.hot_keys[slot] if slot < len(self.hot_keys) else HotKey(0, b"")
            writer.u32(hot.count, "count").pad(4)
            writer.pad(8)  # a pointer in the sender's memory
            writer.u64(len(hot.key), "keylen")
        for hot in self.hot_keys:
            writer.raw(hot.key)

    @classmethod
    def read(cls, reader: Reader) -> Self:
        locks, vacuum = LockStatistics.read(reader), LatencyCounter.read(reader)
        delegations, revokes = reader.u32("db_ro_delegations"), reader.u32("db_ro_revokes")
        hops = _read_buckets(reader)
        number = reader.u32("num_hot_keys")
        if number > HOT_KEYS_MAX:
            raise reader.error("num_hot_keys", f"{number} are more than {HOT_KEYS_MAX}")
        reader.skip(4)
        slots: list[tuple[int, int]] = []
        for _ in range(HOT_KEYS_MAX):
            count = reader.u32("count")
            reader.skip(12, "pointer")
            slots.append((count, reader.u64("keylen")))
        keys = tuple(HotKey(count, reader.take(keylen, "key")) for count, keylen in slots)
        return cls(
            locks, vacuum, delegations, revokes, hops, tuple(hot for hot in keys if hot.count or hot.key)
        )


def _write_buckets(writer: Writer, buckets: tuple[int, ...], field: str = "buckets") -> None:
    writer.raw(pack_numbers(_BUCKETS, buckets, field))


def _read_buckets(reader: Reader, field: str = "buckets") -> tuple[int, ...]:
    return reader.numbers(_BUCKETS, field)


_Buckets = Annotated[tuple[int, ...], Encoding(_read_buckets, _write_buckets)]
