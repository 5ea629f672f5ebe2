# SPDX-License-Identifier: GPL-3.0-or-later
"""Tunables: numbers that an administrator can change while a node runs.

Upstream's tunables are also sent between nodes as one structure, and listed by name. Our own can only be read
and set by name, so that the structure and the list are exactly upstream's. Source: Samba's
ctdb/common/tunable.c and ctdb-tunables(7).
"""

from __future__ import annotations

import struct
from dataclasses import dataclass, field, fields, replace
from typing import ClassVar, Final, Self

from ctdbpy.wire.buffers import Reader, Writer, pack_numbers
from ctdbpy.wire.codecs import Structure

#: The shortest heartbeat timeout. Shorter delays are normal on healthy hosts and networks.
SILENCE_MS_MIN: Final = 200
#: Nodes accept no lease of more than 600 s.
PAUSE_TOLERANCE_MAX_S: Final = 300
#: This value of NoIPFailback delays a failback. Older releases take it for 1, so they break no lock either.
FAILBACK_WAITS: Final = 2

_UPSTREAM_COUNT: Final = 62
_LAYOUT: Final = struct.Struct(f"={_UPSTREAM_COUNT}I")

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
    "RecordPrefetch": (0, 1024),
    "PauseTolerance": (0, PAUSE_TOLERANCE_MAX_S),
}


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


def _field(spec: TunableSpec) -> int:
    """A field of `Tunables` with this description. `_SPECS` fills in the field's name."""
    return field(default=spec.default, metadata={"spec": spec})


def _tunable(name: str, default: int, unit: str, meaning: str) -> int:
    least, most = _BOUNDS.get(name, (0, 0xFFFFFFFF))
    return _field(TunableSpec(name, default, "", False, unit, meaning, least, most))


def _no_effect(name: str, default: int, unit: str, why: str) -> int:
    return _field(TunableSpec(name, default, "", False, unit, f"no effect: {why}", is_idle=True))


def _obsolete(name: str, default: int) -> int:
    return _field(TunableSpec(name, default, "", True, "", "obsolete: kept for its place in the structure"))


@dataclass(frozen=True, slots=True)
class Tunables(Structure):
    """The values of all tunables. The defaults here are the defaults everywhere.

    `pack` and `unpack` handle only upstream's. After `unpack`, our own have their defaults.
    """

    SIZE: ClassVar[int] = _LAYOUT.size

    # Upstream's, in the order of its structure.
    max_redirect_count: int = _obsolete("MaxRedirectCount", 3)
    seqnum_interval: int = _tunable(
        "SeqnumInterval",
        1000,
        "ms",
        "interval at which other nodes are notified of changes to a database with a sequence number",
    )
    control_timeout: int = _tunable(
        "ControlTimeout", 60, "s", "timeout for a control (a request) to another node"
    )
    traverse_timeout: int = _tunable(
        "TraverseTimeout", 20, "s", "timeout for reading all records of a database"
    )
    keepalive_interval: int = _tunable(
        "KeepaliveInterval", 5, "s", "interval between keepalives to each node"
    )
    keepalive_limit: int = _tunable(
        "KeepaliveLimit",
        5,
        "intervals",
        "a node that sends no heartbeats counts as dead after this many intervals without a packet",
    )
    recover_timeout: int = _tunable(
        "RecoverTimeout", 30, "s", "a request to a node fails a recovery after this time without progress"
    )
    recover_interval: int = _tunable(
        "RecoverInterval", 1, "s", "interval at which the leader checks for a needed recovery"
    )
    election_timeout: int = _no_effect(
        "ElectionTimeout", 3, "s", "an election ends once every node has announced its candidacy"
    )
    takeover_timeout: int = _tunable(
        "TakeoverTimeout",
        9,
        "s",
        "a step of moving public addresses fails after three times this long without progress",
    )
    monitor_interval: int = _tunable(
        "MonitorInterval", 15, "s", "interval between health checks (monitor events)"
    )
    tickle_update_interval: int = _tunable(
        "TickleUpdateInterval",
        20,
        "s",
        "interval at which a node sends its list of client TCP connections (tickles) to the other nodes",
    )
    script_timeout: int = _tunable(
        "EventScriptTimeout",
        30,
        "s",
        "timeout for all scripts of one event together, not counting time in which they need a CPU",
    )
    monitor_timeout_count: int = _tunable(
        "MonitorTimeoutCount",
        20,
        "events",
        "number of consecutive monitor events that may time out before the node becomes unhealthy",
    )
    script_unhealthy_on_timeout: int = _obsolete("EventScriptUnhealthyOnTimeout", 0)
    recovery_grace_period: int = _tunable(
        "RecoveryGracePeriod",
        120,
        "s",
        "a node's failures (ban credits) are forgotten after this time without a new one",
    )
    recovery_ban_period: int = _tunable(
        "RecoveryBanPeriod",
        300,
        "s",
        "the longest automatic ban, also of a flapping node; the default for an administrator's ban",
    )
    database_hash_size: int = _tunable(
        "DatabaseHashSize",
        100001,
        "chains",
        "number of hash chains in a new TDB file; at the default, those of sessions and g_lock.tdb get fewer",
    )
    # Dead records are reused only in their own hash chain, so with random keys they make a file grow.
    database_max_dead: int = _no_effect(
        "DatabaseMaxDead", 5, "records", "a deleted record goes to the freelist at once"
    )
    rerecovery_timeout: int = _no_effect(
        "RerecoveryTimeout", 10, "s", "recoveries always start without delay"
    )
    enable_bans: int = _tunable("EnableBans", 1, "flag", "0: nodes are never banned")
    deterministic_public_ips: int = _obsolete("DeterministicIPs", 0)
    reclock_ping_period: int = _obsolete("ReclockPingPeriod", 60)
    no_ip_failback: int = _tunable(
        "NoIPFailback",
        0,
        "flag",
        "1: public addresses stay on their current node as long as it is healthy; 2: only as long as a move "
        "would break a lock or a writer of an SMB client, which `cluster init` sets",
    )
    disable_ip_failover: int = _obsolete("DisableIPFailover", 0)
    verbose_memory_names: int = _no_effect(
        "VerboseMemoryNames", 0, "flag", "memory allocations have no names"
    )
    recd_ping_timeout: int = _no_effect(
        "RecdPingTimeout", 60, "s", "there is no recovery daemon; see StallLimit"
    )
    recd_ping_failcount: int = _no_effect(
        "RecdFailCount", 10, "pings", "there is no recovery daemon; see StallLimit"
    )
    log_latency_ms: int = _tunable(
        "LogLatencyMs", 0, "ms", "log record requests slower than this; 0: log none"
    )
    reclock_latency_ms: int = _tunable(
        "RecLockLatencyMs", 1000, "ms", "log if acquiring the cluster lock takes longer than this"
    )
    recovery_drop_all_ips: int = _tunable(
        "RecoveryDropAllIPs", 120, "s", "a node drops all its public addresses after this time in recovery"
    )
    verify_recovery_lock: int = _obsolete("VerifyRecoveryLock", 1)
    vacuum_interval: int = _tunable(
        "VacuumInterval", 10, "s", "interval between vacuum runs, which purge a database's deleted records"
    )
    vacuum_max_run_time: int = _tunable("VacuumMaxRunTime", 120, "s", "timeout for one vacuum run")
    repack_limit: int = _tunable(
        "RepackLimit",
        10000,
        "areas",
        "repack a TDB file when its freelist has more entries than this, unless it has over 20000 records",
    )
    vacuum_limit: int = _obsolete("VacuumLimit", 5000)
    max_queue_depth_drop_msg: int = _no_effect(
        "MaxQueueDropMsg", 1000000, "packets", "a client is disconnected when its send queue reaches 256 MiB"
    )
    allow_unhealthy_db_read: int = _tunable(
        "AllowUnhealthyDBRead", 0, "flag", "1: unhealthy databases may be read"
    )
    stat_history_interval: int = _tunable(
        "StatHistoryInterval", 1, "s", "time covered by each entry of the statistics history"
    )
    deferred_attach_timeout: int = _tunable(
        "DeferredAttachTO", 120, "s", "how long a client that attaches a database waits for a recovery to end"
    )
    vacuum_fast_path_count: int = _tunable(
        "VacuumFastPathCount",
        60,
        "runs",
        "number of fast vacuum runs (delete queue only) per scan of the whole database",
    )
    lcp2_public_ip_assignment: int = _obsolete("LCP2PublicIPs", 1)
    allow_client_db_attach: int = _tunable(
        "AllowClientDBAttach", 1, "flag", "0: clients may not attach databases, and may detach them"
    )
    recover_pdb_by_seqnum: int = _obsolete("RecoverPDBBySeqNum", 1)
    deferred_rebalance_on_node_add: int = _obsolete("DeferredRebalanceOnNodeAdd", 300)
    fetch_collapse: int = _tunable(
        "FetchCollapse",
        1,
        "flag",
        "1: concurrent requests of local clients for the same record are merged into one",
    )
    hopcount_make_sticky: int = _tunable(
        "HopcountMakeSticky",
        50,
        "hops",
        "in a sticky database, a record becomes sticky when a request for it is forwarded this many times",
    )
    sticky_duration: int = _tunable(
        "StickyDuration", 600, "s", "how long a record stays sticky (see StickyPindown)"
    )
    sticky_pindown: int = _tunable(
        "StickyPindown", 200, "ms", "how long a sticky record stays on a node before it may migrate again"
    )
    no_ip_takeover: int = _tunable(
        "NoIPTakeover", 0, "flag", "1: unassigned public addresses stay unassigned"
    )
    db_record_count_warn: int = _no_effect(
        "DBRecordCountWarn", 100000, "records", "recoveries do not warn about large databases"
    )
    db_record_size_warn: int = _no_effect(
        "DBRecordSizeWarn", 10000000, "bytes", "recoveries do not warn about large records"
    )
    db_size_warn: int = _no_effect(
        "DBSizeWarn", 100000000, "bytes", "recoveries do not warn about large databases"
    )
    pulldb_preallocation_size: int = _no_effect(
        "PullDBPreallocation", 10485760, "bytes", "buffers grow as needed"
    )
    no_ip_host_on_all_disabled: int = _obsolete("NoIPHostOnAllDisabled", 1)
    samba3_hack: int = _obsolete("Samba3AvoidDeadlocks", 0)
    mutex_enabled: int = _obsolete("TDBMutexEnabled", 1)
    lock_processes_per_db: int = _no_effect(
        "LockProcessesPerDB", 200, "processes", "all databases share 32 processes that wait for locks"
    )
    rec_buffer_size_limit: int = _tunable(
        "RecBufferSizeLimit",
        1000000,
        "bytes",
        "size limit for a batch of records sent during recovery or vacuuming",
    )
    queue_buffer_size: int = _no_effect("QueueBufferSize", 1024, "bytes", "sockets are read 64 KiB at a time")
    ip_alloc_algorithm: int = _tunable(
        "IPAllocAlgorithm",
        2,
        "algorithm",
        "how public addresses are assigned to nodes; 0: deterministic, 1: non-deterministic, 2: LCP2",
    )
    allow_mixed_versions: int = _tunable(
        "AllowMixedVersions", 0, "flag", "1: nodes of another version may join"
    )
    # Ours.
    pause_tolerance: int = _tunable(
        "PauseTolerance",
        10,
        "s",
        "how long a host may be paused, or a network down, without a failover; it extends the "
        "other timeouts, and delays the failover of a dead host unless its fence device reports it off",
    )
    heartbeat_interval: int = _tunable(
        "HeartbeatInterval", 100, "ms", "interval between heartbeats to each node"
    )
    heartbeat_limit: int = _tunable(
        "HeartbeatLimit",
        5,
        "intervals",
        "a node counts as unreachable after this many heartbeat intervals without a heartbeat from it",
    )
    stall_limit: int = _tunable(
        "StallLimit",
        2000,
        "ms",
        "how long a daemon may hang before it counts as dead, even if its heartbeat process (guard) runs",
    )
    record_hold_us: int = _tunable(
        "RecordHoldUs",
        300,
        "us",
        "maximum time to hold a newly migrated record for the client that requested it",
    )
    record_relief_moves: int = _tunable(
        "RecordReliefMoves",
        100,
        "moves",
        "a record becomes hot (see RecordReliefUs) after this many migrations in a second while several "
        "local clients wait for it; 0: never",
    )
    record_relief_seconds: int = _tunable(
        "RecordReliefSeconds", 10, "s", "how long a record stays hot (see RecordReliefMoves)"
    )
    record_relief_us: int = _tunable(
        "RecordReliefUs",
        2000,
        "us",
        "maximum time to hold a hot record for local clients before it may migrate again",
    )
    spin_us: int = _tunable(
        "SpinUs",
        5,
        "us",
        "how long the daemon busy-polls after recent traffic before it sleeps; 0: sleep at once",
    )
    power_on_delay: int = _tunable(
        "PowerOnDelay",
        30,
        "s",
        "a node whose power a fence has cut is powered on again after this time; 0: it stays off",
    )
    record_prefetch: int = _tunable(
        "RecordPrefetch",
        128,
        "files",
        "how far ahead a node fetches the records of files with consecutive inode numbers; 0: no prefetching",
    )
    record_ranges: int = _tunable(
        "RecordRanges",
        1,
        "flag",
        "1: the node that first uses a range of inode numbers, or a client's leases, becomes their lmaster; "
        "the leader's value applies from the next recovery on",
    )
    recover_full_rebuild: int = _tunable(
        "RecoverFullRebuild",
        0,
        "flag",
        "1: each recovery copies all records to all nodes, as under ctdbd; the leader's value applies",
    )
    connection_draining: int = _tunable(
        "ConnectionDraining",
        1,
        "flag",
        "1: in a planned move SMB clients stay on their node, and the address's next node forwards their "
        "packets; 0: each move resets them",
    )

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
        return tuple((spec.name, getattr(self, spec.field)) for spec in _SPECS)

    def write(self, writer: Writer) -> None:
        values = [getattr(self, spec.field) for spec in TUNABLES]
        writer.raw(pack_numbers(_LAYOUT, values, "Tunables"))

    @classmethod
    def read(cls, reader: Reader) -> Self:
        return cls(*_LAYOUT.unpack(reader.take(_LAYOUT.size, "tunables")))


def find_tunable(name: str) -> TunableSpec | None:
    """The description of a tunable, by its case-insensitive name; None if there is none."""
    return _BY_NAME.get(name.lower())


_SPECS: Final = tuple(replace(each.metadata["spec"], field=each.name) for each in fields(Tunables))
_BY_NAME: Final[dict[str, TunableSpec]] = {spec.name.lower(): spec for spec in _SPECS}

#: Upstream's tunables, in the order of the structure.
TUNABLES: Final[tuple[TunableSpec, ...]] = _SPECS[:_UPSTREAM_COUNT]
#: Our own tunables.
OWN_TUNABLES: Final[tuple[TunableSpec, ...]] = _SPECS[_UPSTREAM_COUNT:]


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
