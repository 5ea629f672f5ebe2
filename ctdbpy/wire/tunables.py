# SPDX-License-Identifier: GPL-3.0-or-later
"""Tunables: numbers that an administrator can change while a node runs.

Upstream's tunables are also sent between nodes as one structure, and listed by name. Our own can only be read
and set by name, so that the structure and the list are exactly upstream's. Source: Samba's
ctdb/common/tunable.c and ctdb-tunables(7).
"""

from __future__ import annotations

import struct
from dataclasses import dataclass, fields, replace
from typing import ClassVar, Final, Self

from ctdbpy.wire.buffers import Reader, Writer, pack_numbers
from ctdbpy.wire.codecs import Structure

#: The shortest heartbeat timeout. Shorter delays are normal on healthy hosts and networks.
SILENCE_MS_MIN: Final = 200


@dataclass(frozen=True, slots=True)
class TunableSpec:
    """The description of a tunable.

    An obsolete one keeps its place in the structure, but cannot be listed or set.
    """

    name: str
    default: int
    field: str
    obsolete: bool
    unit: str
    meaning: str
    least: int = 0
    most: int = 0xFFFFFFFF
    #: It can be set as with upstream, and changes nothing here: `meaning` says why.
    is_idle: bool = False

    @property
    def has_bounds(self) -> bool:
        """True if some numbers of 32 bits are not allowed."""
        return (self.least, self.most) != (0, 0xFFFFFFFF)

    def why_not(self, value: int) -> str:
        """Say why the tunable cannot have this value; empty if it can."""
        if value < self.least:
            text = f"{value} is less than {self.least} {self.unit}"
            may_be_seconds = self.unit == "ms" and self.least <= 1000 * value <= self.most
            return text + (f"; for {value} s, write {1000 * value}" if may_be_seconds else "")
        return f"{value} is more than {self.most} {self.unit}" if value > self.most else ""


@dataclass(frozen=True, slots=True)
class Tunables(Structure):
    """The values of all tunables. The defaults here are the defaults everywhere.

    `pack` and `unpack` handle only upstream's. After `unpack`, our own have their defaults.
    """

    SIZE: ClassVar[int] = 248

    max_redirect_count: int = 3
    seqnum_interval: int = 1000
    control_timeout: int = 60
    traverse_timeout: int = 20
    keepalive_interval: int = 5
    keepalive_limit: int = 5
    recover_timeout: int = 30
    recover_interval: int = 1
    election_timeout: int = 3
    takeover_timeout: int = 9
    monitor_interval: int = 15
    tickle_update_interval: int = 20
    script_timeout: int = 30
    monitor_timeout_count: int = 20
    script_unhealthy_on_timeout: int = 0
    recovery_grace_period: int = 120
    recovery_ban_period: int = 300
    database_hash_size: int = 100001
    database_max_dead: int = 5
    rerecovery_timeout: int = 10
    enable_bans: int = 1
    deterministic_public_ips: int = 0
    reclock_ping_period: int = 60
    no_ip_failback: int = 0
    disable_ip_failover: int = 0
    verbose_memory_names: int = 0
    recd_ping_timeout: int = 60
    recd_ping_failcount: int = 10
    log_latency_ms: int = 0
    reclock_latency_ms: int = 1000
    recovery_drop_all_ips: int = 120
    verify_recovery_lock: int = 1
    vacuum_interval: int = 10
    vacuum_max_run_time: int = 120
    repack_limit: int = 10000
    vacuum_limit: int = 5000
    max_queue_depth_drop_msg: int = 1000000
    allow_unhealthy_db_read: int = 0
    stat_history_interval: int = 1
    deferred_attach_timeout: int = 120
    vacuum_fast_path_count: int = 60
    lcp2_public_ip_assignment: int = 1
    allow_client_db_attach: int = 1
    recover_pdb_by_seqnum: int = 1
    deferred_rebalance_on_node_add: int = 300
    fetch_collapse: int = 1
    hopcount_make_sticky: int = 50
    sticky_duration: int = 600
    sticky_pindown: int = 200
    no_ip_takeover: int = 0
    db_record_count_warn: int = 100000
    db_record_size_warn: int = 10000000
    db_size_warn: int = 100000000
    pulldb_preallocation_size: int = 10485760
    no_ip_host_on_all_disabled: int = 1
    samba3_hack: int = 0
    mutex_enabled: int = 1
    lock_processes_per_db: int = 200
    rec_buffer_size_limit: int = 1000000
    queue_buffer_size: int = 1024
    ip_alloc_algorithm: int = 2
    allow_mixed_versions: int = 0
    # Ours.
    pause_tolerance: int = 0
    heartbeat_interval: int = 100
    heartbeat_limit: int = 5
    stall_limit: int = 2000
    record_hold_us: int = 300
    record_relief_moves: int = 100
    record_relief_seconds: int = 10
    record_relief_us: int = 2000
    spin_us: int = 5

    def get(self, name: str) -> int:
        """The value of a tunable by its case-insensitive name.

        Raises:
            KeyError: there is none of that name.
        """
        value: int = getattr(self, _BY_NAME[name.lower()].field)
        return value

    def replaced(self, name: str, value: int) -> Self:
        """These tunables with one changed, by its case-insensitive name.

        Raises:
            KeyError: there is none of that name.
            ValueError: the value is not an unsigned number of 32 bits.
        """
        if not 0 <= value <= 0xFFFFFFFF:
            raise ValueError(f"cannot set tunable {name!r}: {value} is not from 0 to {0xFFFFFFFF}")
        return replace(self, **{_BY_NAME[name.lower()].field: value})

    def conflict(self) -> str:
        """Say why these values cannot be used together; empty if they can."""
        silence_ms = self.heartbeat_interval * self.heartbeat_limit
        if silence_ms >= SILENCE_MS_MIN:
            return ""
        return (
            f"with HeartbeatInterval {self.heartbeat_interval} ms and HeartbeatLimit {self.heartbeat_limit}, "
            f"a delay of {silence_ms} ms suspends a node; raise their product to {SILENCE_MS_MIN} ms"
        )

    def pairs(self) -> tuple[tuple[str, int], ...]:
        """Every tunable's name and value, upstream's in their order and then ours."""
        return tuple((spec.name, getattr(self, spec.field)) for spec in (*TUNABLES, *OWN_TUNABLES))

    def write(self, writer: Writer) -> None:
        values = [getattr(self, spec.field) for spec in TUNABLES]
        writer.raw(pack_numbers(_LAYOUT, values, "Tunables"))

    @classmethod
    def read(cls, reader: Reader) -> Self:
        return cls(*_LAYOUT.unpack(reader.take(_LAYOUT.size, "tunables")))


def find_tunable(name: str) -> TunableSpec | None:
    """The description of a tunable, by its case-insensitive name; None if there is none."""
    return _BY_NAME.get(name.lower())


#: Nodes accept no lease of more than 600 s.
PAUSE_TOLERANCE_MAX_S: Final = 300

_LAYOUT: Final = struct.Struct("=62I")
_DEFAULTS: Final[dict[str, int]] = {
    entry.name: entry.default for entry in fields(Tunables) if isinstance(entry.default, int)
}


#: Lowest and highest value. Other values would stop a node or the cluster; these ones can be tried safely.
_BOUNDS: Final = {
    # With 0, no control would be answered in time, not even those of a recovery.
    "ControlTimeout": (1, 86_400),
    "RecoverTimeout": (1, 86_400),
    # With 0, every event, traverse or vacuum run would time out, and every attach during a recovery.
    "EventScriptTimeout": (1, 0xFFFFFFFF),
    "TraverseTimeout": (1, 0xFFFFFFFF),
    "VacuumMaxRunTime": (1, 0xFFFFFFFF),
    "DeferredAttachTO": (1, 0xFFFFFFFF),
    # With a lower value, even a normal election and recovery would drop all addresses.
    "RecoveryDropAllIPs": (5, 0xFFFFFFFF),
    # Higher values would hide a dead node for too long.
    "KeepaliveInterval": (0, 3600),
    # With 1, a keepalive that is a moment late would end the link.
    "KeepaliveLimit": (2, 1000),
    "HeartbeatInterval": (10, 10_000),
    # A lease lasts one interval less than this, and its renewal takes up to two.
    "HeartbeatLimit": (3, 1000),
    # An idle daemon shows progress only a few times a second.
    "StallLimit": (500, 3_600_000),
    # Each file gets this many hash chains, with 4 bytes and a mutex for each.
    "DatabaseHashSize": (0, 10_000_000),
    # A buffer is sent as one packet, and too long packets end the link between two nodes.
    "RecBufferSizeLimit": (0, 100_000_000),
    # These delays add directly to client latency.
    "StickyPindown": (0, 60_000),
    "RecordHoldUs": (0, 1_000_000),
    "RecordReliefUs": (0, 1_000_000),
    "SpinUs": (0, 10_000),
    "PauseTolerance": (0, PAUSE_TOLERANCE_MAX_S),
}


def _effective(name: str, field: str, unit: str, meaning: str) -> TunableSpec:
    bounds = _BOUNDS.get(name, (0, 0xFFFFFFFF))
    return TunableSpec(name, _DEFAULTS[field], field, False, unit, meaning, *bounds)


def _no_effect(name: str, field: str, unit: str, why: str) -> TunableSpec:
    return TunableSpec(name, _DEFAULTS[field], field, False, unit, f"no effect: {why}", is_idle=True)


def _obsolete(name: str, field: str) -> TunableSpec:
    return TunableSpec(
        name, _DEFAULTS[field], field, True, "", "obsolete: kept for its place in the structure"
    )


#: Upstream's tunables, in the order of the structure.
TUNABLES: Final[tuple[TunableSpec, ...]] = (
    _obsolete("MaxRedirectCount", "max_redirect_count"),
    _effective(
        "SeqnumInterval",
        "seqnum_interval",
        "ms",
        "interval at which other nodes are notified of changes to a database with a sequence number",
    ),
    _effective("ControlTimeout", "control_timeout", "s", "timeout for a control (a request) to another node"),
    _effective("TraverseTimeout", "traverse_timeout", "s", "timeout for reading all records of a database"),
    _effective("KeepaliveInterval", "keepalive_interval", "s", "interval between keepalives to each node"),
    _effective(
        "KeepaliveLimit",
        "keepalive_limit",
        "intervals",
        "a node counts as dead after this many keepalive intervals without a packet from it",
    ),
    _effective(
        "RecoverTimeout", "recover_timeout", "s", "timeout for each request to a node during a recovery"
    ),
    _effective(
        "RecoverInterval",
        "recover_interval",
        "s",
        "interval at which the leader checks for a needed recovery",
    ),
    _no_effect(
        "ElectionTimeout",
        "election_timeout",
        "s",
        "an election ends once every node has announced its candidacy",
    ),
    _effective(
        "TakeoverTimeout",
        "takeover_timeout",
        "s",
        "timeout for each step of moving public addresses; a whole takeover run may take three times as long",
    ),
    _effective("MonitorInterval", "monitor_interval", "s", "interval between health checks (monitor events)"),
    _effective(
        "TickleUpdateInterval",
        "tickle_update_interval",
        "s",
        "interval at which a node sends its list of client TCP connections (tickles) to the other nodes",
    ),
    _effective("EventScriptTimeout", "script_timeout", "s", "timeout for all scripts of one event together"),
    _effective(
        "MonitorTimeoutCount",
        "monitor_timeout_count",
        "events",
        "number of consecutive monitor events that may time out before the node becomes unhealthy",
    ),
    _obsolete("EventScriptUnhealthyOnTimeout", "script_unhealthy_on_timeout"),
    _effective(
        "RecoveryGracePeriod",
        "recovery_grace_period",
        "s",
        "a node's failures (ban credits) are forgotten after this time without a new one",
    ),
    _effective(
        "RecoveryBanPeriod",
        "recovery_ban_period",
        "s",
        "duration of an automatic ban; also the maximum delay before a flapping node may rejoin",
    ),
    _effective("DatabaseHashSize", "database_hash_size", "chains", "number of hash chains in a new TDB file"),
    # Dead records are reused only in their own hash chain, so with random keys they make a file grow.
    _no_effect(
        "DatabaseMaxDead", "database_max_dead", "records", "a deleted record goes to the freelist at once"
    ),
    _no_effect("RerecoveryTimeout", "rerecovery_timeout", "s", "recoveries always start without delay"),
    _effective("EnableBans", "enable_bans", "flag", "0: nodes are never banned"),
    _obsolete("DeterministicIPs", "deterministic_public_ips"),
    _obsolete("ReclockPingPeriod", "reclock_ping_period"),
    _effective(
        "NoIPFailback",
        "no_ip_failback",
        "flag",
        "1: public addresses stay on their current node as long as it is healthy",
    ),
    _obsolete("DisableIPFailover", "disable_ip_failover"),
    _no_effect("VerboseMemoryNames", "verbose_memory_names", "flag", "memory allocations have no names"),
    _no_effect("RecdPingTimeout", "recd_ping_timeout", "s", "there is no recovery daemon; see StallLimit"),
    _no_effect(
        "RecdFailCount", "recd_ping_failcount", "pings", "there is no recovery daemon; see StallLimit"
    ),
    _effective("LogLatencyMs", "log_latency_ms", "ms", "log record requests slower than this; 0: log none"),
    _effective(
        "RecLockLatencyMs",
        "reclock_latency_ms",
        "ms",
        "log if acquiring the cluster lock takes longer than this",
    ),
    _effective(
        "RecoveryDropAllIPs",
        "recovery_drop_all_ips",
        "s",
        "a node drops all its public addresses after this time in recovery",
    ),
    _obsolete("VerifyRecoveryLock", "verify_recovery_lock"),
    _effective(
        "VacuumInterval",
        "vacuum_interval",
        "s",
        "interval between vacuum runs, which purge a database's deleted records",
    ),
    _effective("VacuumMaxRunTime", "vacuum_max_run_time", "s", "timeout for one vacuum run"),
    _effective(
        "RepackLimit",
        "repack_limit",
        "areas",
        "repack a TDB file when its freelist has more entries than this, unless it has over 20000 records",
    ),
    _obsolete("VacuumLimit", "vacuum_limit"),
    _no_effect(
        "MaxQueueDropMsg",
        "max_queue_depth_drop_msg",
        "packets",
        "a client is disconnected when its send queue reaches 256 MiB",
    ),
    _effective(
        "AllowUnhealthyDBRead", "allow_unhealthy_db_read", "flag", "1: unhealthy databases may be read"
    ),
    _effective(
        "StatHistoryInterval",
        "stat_history_interval",
        "s",
        "time covered by each entry of the statistics history",
    ),
    _effective(
        "DeferredAttachTO",
        "deferred_attach_timeout",
        "s",
        "how long a client that attaches a database waits for a recovery to end",
    ),
    _effective(
        "VacuumFastPathCount",
        "vacuum_fast_path_count",
        "runs",
        "number of fast vacuum runs (delete queue only) per scan of the whole database",
    ),
    _obsolete("LCP2PublicIPs", "lcp2_public_ip_assignment"),
    _effective(
        "AllowClientDBAttach",
        "allow_client_db_attach",
        "flag",
        "0: clients may not attach databases, and may detach them",
    ),
    _obsolete("RecoverPDBBySeqNum", "recover_pdb_by_seqnum"),
    _obsolete("DeferredRebalanceOnNodeAdd", "deferred_rebalance_on_node_add"),
    _effective(
        "FetchCollapse",
        "fetch_collapse",
        "flag",
        "1: concurrent requests of local clients for the same record are merged into one",
    ),
    _effective(
        "HopcountMakeSticky",
        "hopcount_make_sticky",
        "hops",
        "in a sticky database, a record becomes sticky when a request for it is forwarded this many times",
    ),
    _effective(
        "StickyDuration", "sticky_duration", "s", "how long a record stays sticky (see StickyPindown)"
    ),
    _effective(
        "StickyPindown",
        "sticky_pindown",
        "ms",
        "how long a sticky record stays on a node before it may migrate again",
    ),
    _effective("NoIPTakeover", "no_ip_takeover", "flag", "1: unassigned public addresses stay unassigned"),
    _no_effect(
        "DBRecordCountWarn",
        "db_record_count_warn",
        "records",
        "recoveries do not warn about large databases",
    ),
    _no_effect(
        "DBRecordSizeWarn",
        "db_record_size_warn",
        "bytes",
        "recoveries do not warn about large records",
    ),
    _no_effect("DBSizeWarn", "db_size_warn", "bytes", "recoveries do not warn about large databases"),
    _no_effect("PullDBPreallocation", "pulldb_preallocation_size", "bytes", "buffers grow as needed"),
    _obsolete("NoIPHostOnAllDisabled", "no_ip_host_on_all_disabled"),
    _obsolete("Samba3AvoidDeadlocks", "samba3_hack"),
    _obsolete("TDBMutexEnabled", "mutex_enabled"),
    _no_effect(
        "LockProcessesPerDB",
        "lock_processes_per_db",
        "processes",
        "all databases share 32 processes that wait for locks",
    ),
    _effective(
        "RecBufferSizeLimit",
        "rec_buffer_size_limit",
        "bytes",
        "size limit for a batch of records sent during recovery or vacuuming",
    ),
    _no_effect("QueueBufferSize", "queue_buffer_size", "bytes", "sockets are read 64 KiB at a time"),
    _effective(
        "IPAllocAlgorithm",
        "ip_alloc_algorithm",
        "algorithm",
        "how public addresses are assigned to nodes; 0: deterministic, 1: non-deterministic, 2: LCP2",
    ),
    _effective("AllowMixedVersions", "allow_mixed_versions", "flag", "1: nodes of another version may join"),
)

#: Our own tunables.
OWN_TUNABLES: Final[tuple[TunableSpec, ...]] = (
    _effective(
        "PauseTolerance",
        "pause_tolerance",
        "s",
        "how long a host may be paused, or the private network down, without a failover; it extends the "
        "other timeouts, and delays the failover of a dead host",
    ),
    _effective("HeartbeatInterval", "heartbeat_interval", "ms", "interval between heartbeats to each node"),
    _effective(
        "HeartbeatLimit",
        "heartbeat_limit",
        "intervals",
        "a node counts as unreachable after this many heartbeat intervals without a heartbeat from it",
    ),
    _effective(
        "StallLimit",
        "stall_limit",
        "ms",
        "how long a daemon may hang before it counts as dead, even if its heartbeat process (guard) runs",
    ),
    _effective(
        "RecordHoldUs",
        "record_hold_us",
        "us",
        "maximum time to hold a newly migrated record for the client that requested it",
    ),
    _effective(
        "RecordReliefMoves",
        "record_relief_moves",
        "moves",
        "a record becomes hot (see RecordReliefUs) after this many migrations in a second while several "
        "local clients wait for it; 0: never",
    ),
    _effective(
        "RecordReliefSeconds",
        "record_relief_seconds",
        "s",
        "how long a record stays hot (see RecordReliefMoves)",
    ),
    _effective(
        "RecordReliefUs",
        "record_relief_us",
        "us",
        "maximum time to hold a hot record for local clients before it may migrate again",
    ),
    _effective(
        "SpinUs",
        "spin_us",
        "us",
        "how long the daemon busy-polls after recent traffic before it sleeps; 0: sleep at once",
    ),
)

_BY_NAME: Final = {spec.name.lower(): spec for spec in (*TUNABLES, *OWN_TUNABLES)}


def _list_order() -> tuple[TunableSpec, ...]:
    """The tunables as upstream lists them. Two of them have another place there than in the structure."""
    moved = {"LCP2PublicIPs": "DeterministicIPs", "VacuumFastPathCount": "VacuumLimit"}
    table = [spec for spec in TUNABLES if spec.name not in moved]
    for name, before in moved.items():
        table.insert(table.index(_BY_NAME[before.lower()]) + 1, _BY_NAME[name.lower()])
    return tuple(table)


#: Upstream's tunables, in the order of its list of names.
TUNABLES_IN_LIST_ORDER: Final = _list_order()

#: The names that LIST_TUNABLES returns.
LISTED_NAMES: Final = tuple(spec.name for spec in TUNABLES_IN_LIST_ORDER if not spec.obsolete)
