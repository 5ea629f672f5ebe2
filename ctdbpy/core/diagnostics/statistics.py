# SPDX-License-Identifier: GPL-3.0-or-later
"""A node's counters in the layout of upstream's statistics, and their history.

Source: docs/reference 5.5 (statistics, db_statistics), 7.18.
"""

from __future__ import annotations

from collections import deque
from dataclasses import fields, replace
from typing import Any, Final

from ctdbpy.core.state import Database, State
from ctdbpy.wire.structures import (
    ClientPackets,
    DbStatistics,
    HotKey,
    LatencyCounter,
    LockStatistics,
    NodePackets,
    Statistics,
    StatisticsList,
    Timeouts,
)

HISTORY_LENGTH: Final = 100

_NODE_KINDS: Final = tuple(each.name for each in fields(NodePackets))
_CLIENT_KINDS: Final = tuple(each.name for each in fields(ClientPackets))
#: Cumulative counters. A history interval has their increase, and the last value of all other fields.
_CUMULATIVE_FIELDS: Final = (
    "client_packets_sent",
    "client_packets_recv",
    "node_packets_sent",
    "node_packets_recv",
    "keepalive_packets_sent",
    "keepalive_packets_recv",
    "total_calls",
    "childwrite_calls",
    "num_recoveries",
    "total_ro_delegations",
    "total_ro_revokes",
)
_U32: Final = 0xFFFFFFFF


class StatisticsCollector:
    """Collects the counters of the record engine and of the core (timeouts, recoveries)."""

    def __init__(self, state: State) -> None:
        self._state = state
        self._since_s = 0.0
        self._reclock = LatencyCounter()
        self._reclock_check = LatencyCounter()
        #: The readings before and after each interval. `history` subtracts them when a client asks.
        self._history: deque[tuple[Statistics, Statistics]] = deque(maxlen=HISTORY_LENGTH)
        self._last = Statistics()
        self._timeouts = (0, 0)
        self._timeouts_before = (0, 0)
        self._recoveries_before = 0
        self.deadline_s: float | None = None

    def begin(self) -> None:
        """Start to count."""
        self._since_s = self._state.now_s
        self._last = self.current(0)
        self._arm()

    def record_timeouts(self, control: int, traverse: int) -> None:
        """Numbers of controls and traverses that have timed out since the start."""
        self._timeouts = (control, traverse)

    def record_reclock_latency(self, seconds: float) -> None:
        """How long taking the cluster lock took (RECD_RECLOCK_LATENCY)."""
        self._reclock = _add_sample(self._reclock, seconds)

    def record_reclock_check_latency(self, seconds: float) -> None:
        """How long it took to see that another node holds the cluster lock."""
        self._reclock_check = _add_sample(self._reclock_check, seconds)

    def current(self, memory: int) -> Statistics:
        """All counters since the start or the last reset."""
        state = self._state
        counters = state.records.counters()
        latencies = state.records.latencies()
        buckets = state.records.buckets()
        databases = state.databases.values()

        def count(name: str) -> int:
            return counters.get(name, 0) & _U32

        return Statistics(
            num_clients=len(state.clients),
            frozen=int(bool(databases) and all(database.is_frozen for database in databases)),
            recovering=int(state.is_recovering),
            client_packets_sent=count("client_packets_sent"),
            client_packets_recv=count("client_packets_recv"),
            node_packets_sent=count("node_packets_sent"),
            node_packets_recv=count("node_packets_recv"),
            keepalive_packets_sent=count("keepalive_packets_sent"),
            keepalive_packets_recv=count("keepalive_packets_recv"),
            node=NodePackets(*(count(f"node.{kind}") for kind in _NODE_KINDS)),
            client=ClientPackets(*(count(f"client.{kind}") for kind in _CLIENT_KINDS)),
            timeouts=Timeouts(
                count("timeouts.call"),
                self._timeouts[0] - self._timeouts_before[0],
                self._timeouts[1] - self._timeouts_before[1],
            ),
            reclock_ctdbd=self._reclock_check,
            reclock_recd=self._reclock,
            locks=_lock_statistics(counters, latencies, buckets),
            total_calls=count("total_calls"),
            pending_calls=count("pending_calls"),
            memory_used=memory & _U32,
            max_hop_count=count("max_hop_count"),
            hop_count_bucket=_pad_buckets(buckets.get("hop_count", ())),
            call_latency=LatencyCounter(*latencies.get("call", ())),
            num_recoveries=state.recoveries - self._recoveries_before,
            start=state.timeval(self._since_s),
            current=state.timeval(state.now_s),
            total_ro_delegations=count("total_ro_delegations"),
            total_ro_revokes=count("total_ro_revokes"),
        )

    def for_database(self, database: Database) -> DbStatistics:
        """The counters of one database."""
        records = self._state.records
        counters = records.db_counters(database.db_id)
        latencies = records.db_latencies(database.db_id)
        buckets = records.db_buckets(database.db_id)
        hot = sorted(records.hot_keys(database.db_id))[-10:]
        return DbStatistics(
            locks=_lock_statistics(counters, latencies, buckets),
            vacuum=LatencyCounter(*latencies.get("vacuum", ())),
            db_ro_delegations=counters.get("db_ro_delegations", 0) & _U32,
            db_ro_revokes=counters.get("db_ro_revokes", 0) & _U32,
            hop_count_bucket=_pad_buckets(buckets.get("hop_count", ())),
            hot_keys=tuple(HotKey(number, key) for number, key in hot),
        )

    def history(self) -> StatisticsList:
        """The last hundred intervals, newest first. Missing ones are padded with a start time of zero."""
        entries = [_difference(before, after) for before, after in self._history]
        return StatisticsList(tuple(entries + [Statistics()] * (HISTORY_LENGTH - len(entries))))

    def reset(self) -> None:
        """Set all counters to zero."""
        self._state.records.reset_counters()
        self._since_s = self._state.now_s
        self._reclock = LatencyCounter()
        self._reclock_check = LatencyCounter()
        self._timeouts_before = self._timeouts
        self._recoveries_before = self._state.recoveries
        self._last = self.current(0)

    def wake(self, now_s: float) -> None:
        """End an interval of the history and begin the next."""
        if self.deadline_s is None or now_s < self.deadline_s:
            return
        current = self.current(0)
        self._history.appendleft((self._last, current))
        self._last = current
        self._arm()

    def _arm(self) -> None:
        self.deadline_s = self._state.now_s + max(self._state.tunables.stat_history_interval, 1)


def _lock_statistics(
    counters: dict[str, int],
    latencies: dict[str, tuple[int, float, float, float]],
    buckets: dict[str, tuple[int, ...]],
) -> LockStatistics:
    calls, current, pending, failed = (
        counters.get(f"locks.num_{what}", 0) & _U32 for what in ("calls", "current", "pending", "failed")
    )
    return LockStatistics(
        calls,
        current,
        pending,
        failed,
        LatencyCounter(*latencies.get("lock", ())),
        _pad_buckets(buckets.get("locks", ())),
    )


def _add_sample(before: LatencyCounter, seconds: float) -> LatencyCounter:
    return LatencyCounter(
        before.num + 1,
        seconds if not before.num else min(before.min, seconds),
        max(before.max, seconds),
        before.total + seconds,
    )


def _pad_buckets(buckets: tuple[int, ...]) -> tuple[int, ...]:
    return tuple(number & _U32 for number in (*buckets, *(0,) * 16)[:16])


def _difference(before: Statistics, after: Statistics) -> Statistics:
    """The difference of two readings. Gauges have their later value."""

    hops = zip(before.hop_count_bucket, after.hop_count_bucket, strict=True)
    return replace(
        after,
        **_increases(before, after, _CUMULATIVE_FIELDS),
        node=NodePackets(**_increases(before.node, after.node, _NODE_KINDS)),
        client=ClientPackets(**_increases(before.client, after.client, _CLIENT_KINDS)),
        hop_count_bucket=tuple(max(now - then, 0) for then, now in hops),
        start=before.current,
    )


def _increases(before: object, after: object, names: tuple[str, ...]) -> dict[str, Any]:
    return {name: max(getattr(after, name) - getattr(before, name), 0) for name in names}
