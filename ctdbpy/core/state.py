# SPDX-License-Identifier: GPL-3.0-or-later
"""The facts that all parts of a node's core share, and the ways to change them.

One component changes a fact here. Another sees the change when its timer
runs, or when `Components.reconcile` calls it at the end of the step.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from enum import Enum
from typing import Final

from ctdbpy.conditions import codes
from ctdbpy.conditions.condition import Condition
from ctdbpy.core.effects import Effect, Listen, Log, LogLevel, SendMessage, Unlisten
from ctdbpy.core.inputs import NodesFileEntry, PeerState, PublicAddressEntry
from ctdbpy.core.model import facts
from ctdbpy.core.model.node_history import NodeHistory
from ctdbpy.core.model.parts import PartFacts
from ctdbpy.core.model.policies import policy_for
from ctdbpy.core.model.roles import Leadership
from ctdbpy.core.ports import RecordEngine
from ctdbpy.core.quorum import Quorum as Quorum
from ctdbpy.core.quorum import QuorumConfig, QuorumRule, Removal
from ctdbpy.policy.comparison import Faults
from ctdbpy.policy.rule import AppliedRules
from ctdbpy.wire.constants import (
    BROADCAST_ACTIVE,
    BROADCAST_ALL,
    BROADCAST_CONNECTED,
    INVALID_GENERATION,
    NFS_DEFAULT_PORT,
    UNKNOWN_PNN,
    Capability,
    DbFlag,
    NodeFlag,
    RecoveryMode,
    RunState,
    flag_names,
)
from ctdbpy.wire.directory import DirectoryPlan
from ctdbpy.wire.link_security import LinkStates
from ctdbpy.wire.lock_holders import LockHolders
from ctdbpy.wire.profiles import Profile
from ctdbpy.wire.structures import Connection, Timeval
from ctdbpy.wire.timeouts import extended, is_watchdog_too_short, link_allowance_s
from ctdbpy.wire.tunables import Tunables

#: States of a node that counts as dead, even if its link is up.
DEAD: Final = (PeerState.SILENT, PeerState.STALLED, PeerState.GONE)

# These flags are tested many times in every step. Plain numbers make them ten times as fast.
_UNCONNECTED: Final = int(NodeFlag.DISCONNECTED | NodeFlag.DELETED)
_INACTIVE: Final = int(NodeFlag.INACTIVE)
_NON_VOLATILE: Final = int(DbFlag.PERSISTENT | DbFlag.REPLICATED)
_LMASTER: Final = int(Capability.LMASTER)
_RECMASTER: Final = int(Capability.RECMASTER)

#: States of a node with a running daemon.
ALIVE: Final = (PeerState.LIVE, PeerState.QUIESCED)

#: Flags of a node that has left the cluster although its daemon may run.
LEAVING: Final = NodeFlag.STOPPED | NodeFlag.BANNED

#: Shorter pauses are common on a busy host, and would push other events out of the history.
_NOTICEABLE_PAUSE_S: Final = 0.9
_SHUTS_DOWN: Final = codes.NOT_ELIGIBLE(why="it shuts down")
_IS_REMOVED: Final = codes.NOT_ELIGIBLE(why="it was removed from the cluster")
_IS_INACTIVE: Final = codes.NOT_ELIGIBLE(why="it is stopped or banned")
_LACKS_CAPABILITY: Final = codes.NOT_ELIGIBLE(why="it does not have the leader capability")

#: Stands for a pnn where no node is meant.
NOBODY: Final = UNKNOWN_PNN


@dataclass(frozen=True, slots=True)
class FoundDatabase:
    """A persistent database that was on disk at the start. `unhealthy` says what is wrong with it, or ""."""

    name: str
    unhealthy: str = ""


@dataclass(frozen=True, slots=True)
class NodeConfig:
    """What a node starts with.

    wall_offset_s: Wall clock time at the start is the step's `now_s` plus this. New generations follow it.
    databases: The persistent databases found on disk, with what the health database says about them.
    history: The text of the history file. is_formed: The cluster is known to have served before.
    pending_fences: The text of the file with the nodes that have to be fenced.
    moves_addresses: False ([failover] disabled): takeover runs move no address.
    manages_interfaces: False: another program assigns the addresses as this cluster decides. The node then
    changes nothing on this host, and ignores which addresses it sees there.
    quorum, arbiter: What the configuration files ask for.
    quorum_config: What the nodes had agreed on when this one last ran.
    removal: It had learned then that it is deleted.
    falls_back_to_lock: If a majority shuts down, the cluster lock is the quorum until all nodes are back.
    has_fence_devices: A recovery without a lost node waits until that node is fenced.
    watchdog_ms: A watchdog resets this host after this time if its guard does not feed it; 0: there is none.
    watchdog_problem: What is wrong with the configured watchdog.
    errors: What is wrong with the configuration, although the node can start with it.
    file_digest: Identifies the text of cluster.yaml; "" without that file.
    scripts_first: Event scripts run before an address is put on an interface or removed from it. None: as
    soon as a script for NFS has run.
    shutdown_wait_s: How long a node that shuts down waits until others have taken its addresses.
    shutdown_extra_s: How long it then still serves records: clients claim their open files at other nodes.
    version: The version that this node tells upstream's daemons. release: The version of this program.
    withheld_features: Features that this node does not announce, to pass for an older release in simulations.
    boot_id: Changes when this host reboots; "" if it is not known.
    source: The file or directory that the configuration was read from.
    first_event: The number for the first event, above all that earlier runs have used.
    """

    pnn: int
    nodes: tuple[NodesFileEntry, ...]
    tunables: Tunables
    capabilities: Capability = Capability.DEFAULT
    stopped: bool = False
    disabled: bool = False
    cluster_lock: str = ""
    quorum: Quorum = Quorum.NONE
    arbiter: str = ""
    quorum_config: QuorumConfig | None = None
    removal: Removal | None = None
    falls_back_to_lock: bool = False
    leader_timeout_s: float = 5.0
    lock_timeout_s: float = 120.0
    has_fence_devices: bool = False
    has_storage_driver: bool = False
    #: The node keeps probing its parts, and reading its persistent databases.
    probes_parts: bool = False
    withheld_features: frozenset[str] = frozenset()
    #: Dead mounts of the driver's file system are replaced.
    remounts: bool = False
    watchdog_ms: int = 0
    watchdog_problem: str = ""
    errors: tuple[str, ...] = ()
    file_digest: str = ""
    databases: tuple[FoundDatabase, ...] = ()
    history: str = ""
    pending_fences: str = ""
    is_formed: bool = False
    public_addresses: tuple[PublicAddressEntry, ...] = ()
    moves_addresses: bool = True
    manages_interfaces: bool = True
    scripts_first: bool | None = None
    shutdown_wait_s: float = 10.0
    shutdown_extra_s: float = 0.0
    wall_offset_s: float = 0.0
    pid: int = 0
    version: tuple[int, int] = (4, 17)
    release: str = ""
    kernel: str = ""
    boot_id: str = ""
    #: Pacemaker's resource agent runs this daemon.
    is_under_agent: bool = False
    source: str = ""
    mutexes: bool = True
    log_level: int = LogLevel.NOTICE
    first_event: int = 1


@dataclass(slots=True)
class Peer:
    """One line of the nodes file, this node's own included, and what is known about that node."""

    pnn: int
    address: str
    flags: NodeFlag
    capabilities: Capability = Capability.DEFAULT
    name: str = ""
    site: str = ""
    #: It is not at the main site. It is in no map, does not lead, and counts for no majority.
    is_remote: bool = False

    @property
    def is_connected(self) -> bool:
        return not int.__and__(self.flags, _UNCONNECTED)

    @property
    def is_active(self) -> bool:
        return not int.__and__(self.flags, _INACTIVE)

    @property
    def is_drained(self) -> bool:
        """True if it is disabled and stopped, as at the end of a drain, and neither banned nor lost."""
        is_disabled = bool(self.flags & NodeFlag.PERMANENTLY_DISABLED)
        return is_disabled and self.flags & NodeFlag.INACTIVE == NodeFlag.STOPPED


@dataclass(slots=True)
class Client:
    """A local client connected to the Unix socket, and what it has registered."""

    client_id: int
    pid: int
    uid: int
    program: str = ""
    #: On whose behalf it acts, such as a caller of the API.
    requester: str = ""
    #: By srvid: messages that all nodes get when this client disconnects (docs/reference 7.18).
    notifications: dict[int, bytes] = field(default_factory=dict)
    connections: list[Connection] = field(default_factory=list)
    #: It has had a connection at a public address.
    has_served: bool = False
    #: Server and client of its connections at other addresses. These do not end when this node leaves.
    fixed_peers: set[tuple[str, str]] = field(default_factory=set)
    #: By database: how many persistent updates of the old kind this client has open.
    updates: dict[int, int] = field(default_factory=dict)
    #: The databases whose transaction lock this client held when the node last checked.
    transactions: set[int] = field(default_factory=set)
    is_killed: bool = False
    is_dropped: bool = False
    #: The number of its controls that the core has received, and not answered yet.
    pending_controls: int = 0


class FreezeState(Enum):
    """Whether a database is frozen, for a recovery or a restore."""

    THAWED = "thawed"
    FREEZING = "freezing"
    FROZEN = "frozen"
    THAWING = "thawing"


@dataclass(slots=True)
class Database:
    """An attached database and its current state."""

    db_id: int
    name: str
    flags: DbFlag
    generation: int = INVALID_GENERATION
    unhealthy: str = ""
    #: Its file had no records when it was attached.
    was_empty: bool = False
    freeze: FreezeState = FreezeState.THAWED
    #: The worker session that keeps it frozen, 0 if there is none.
    session: int = 0
    #: The processes that its freeze waits for, once that has taken a while.
    holders: LockHolders | None = None
    #: How often it has been thawed.
    thaws: int = 0
    #: Id of the open transaction. Only a frozen database can have one.
    transaction: int | None = None
    #: For a volatile database of an inactive node: its records do not count until it is thawed.
    is_invalid: bool = False
    #: If this node was banned or stopped with this copy: the copy's generation then. Unset when a recovery
    #: replaces the copy.
    inactive_generation: int = INVALID_GENERATION
    #: A leader has confirmed that all members have committed a rebuild that used this inactive copy.
    is_copy_confirmed: bool = False
    #: Why the next recovery has to rebuild all of this volatile database, and not only its directory.
    full_rebuild_reason: str = ""
    #: The directory rebuild that this node has prepared, until its recovery ends. Any node may commit it.
    prepared: DirectoryPlan | None = None
    counts_seqnum: bool = False
    #: The client that waits for its TRANS3_COMMIT, 0 if there is none.
    committing: int = 0

    @property
    def is_volatile(self) -> bool:
        return not int.__and__(self.flags, _NON_VOLATILE)

    @property
    def is_persistent(self) -> bool:
        return DbFlag.PERSISTENT in self.flags

    @property
    def is_frozen(self) -> bool:
        return self.freeze is FreezeState.FROZEN

    @property
    def is_closed(self) -> bool:
        """True if no local client can lock a record of this database any more."""
        return self.is_frozen or (self.holders is not None and self.holders.is_exclusive)


class State:
    """The facts. `effects` collects what the current step returns, in order."""

    def __init__(self, config: NodeConfig, records: RecordEngine) -> None:
        self.config = config
        #: This node's own number.
        self.pnn: Final = config.pnn
        self.records = records
        self.effects: list[Effect] = []
        self.lease = facts.LeaseFacts()
        self.liveness = facts.PeerLiveness()
        self.progress = facts.ProgressFacts()
        self.lock = facts.LockFacts()
        self.disk = facts.DiskFacts()
        self.arbiter = facts.ArbiterFacts()
        self.membership = facts.Membership()
        self.sites = facts.SiteFacts()
        self.now_s = 0.0
        self.started_s = 0.0
        self.runstate = RunState.INIT
        self.recmode = RecoveryMode.ACTIVE
        self.generation = INVALID_GENERATION
        self.lmasters = tuple(node.pnn for node in config.nodes if not node.deleted)
        #: In this generation, ranges of keys get their own lmasters.
        self.has_ranges = False
        self.set_leadership(Leadership())
        self.capabilities = config.capabilities
        #: As the administrator has set them, and as they are in effect (`wire.timeouts`).
        self.configured_tunables = config.tunables
        self.tunables = extended(config.tunables)
        #: By pnn: why a node that runs is refused for its release (`membership.releases`).
        self.too_old: dict[int, Condition] = {}
        #: An earlier, longer `heartbeat_timeout_s`, and until when leases of that length may last.
        self._previous_timeout = (0.0, 0.0)
        self.log_level = config.log_level
        self.cluster_lock = config.cluster_lock
        #: Why this leader's recoveries keep failing, and why it has then stepped down for a while.
        self.recovery_failure = ""
        self.step_down_reason: Condition | None = None
        #: Why this node leaves the cluster lock to an absent one: see `recovery.stale_copies`.
        self.stale_reason: Condition | None = None
        self._set_nodes([self._new_peer(node) for node in config.nodes])
        #: What this node's files ask for. It applies only after all nodes have agreed on it.
        self.configured_rule = QuorumRule.of(config.quorum, _at_main_site(config.nodes), config.arbiter)
        #: The arbiter in these files, even if that rule needs none.
        self.configured_arbiter = config.arbiter
        #: The quorum configuration in force, and its kind. Until nodes have agreed on
        #: something, this is what the node's own files ask for.
        self.quorum_config = config.quorum_config or QuorumConfig(0, self.configured_rule)
        self.quorum = self.quorum_config.quorum
        #: If the nodes have none yet: the version of their first one. An arbiter ignores one that has fallen.
        self.first_quorum_version = 1
        #: The cluster has deleted this node: see `membership.deletions`.
        self.removal = config.removal
        #: The nodes as the files have them.
        self.node_entries = config.nodes
        self._assign_sites()
        #: On the leader: why it does not change the quorum config to what its files ask for, "" if it has.
        self.quorum_change_blocker = ""
        self.clients: dict[int, Client] = {}
        self.databases: dict[int, Database] = {}
        #: By id: why a persistent database that has a file is not attached.
        self.unopened_databases: dict[int, str] = {}
        #: Counter: increased when a database is attached or detached.
        self.attaches = 0
        #: What this node says about its persistent databases: the text of a `records.rosters.DataStatus`.
        self.data_status = ""
        #: If the lock is the quorum: the last generation in which this node has ever served.
        self.data_generation = INVALID_GENERATION
        #: Later ones whose recovery has not ended, and for which this node has all earlier commits.
        self.begun_generations: tuple[int, ...] = ()
        #: That of the cluster file that this node has read last.
        self.file_digest = config.file_digest
        #: Counter: increased when this node is banned or stopped, and has to give up its databases.
        self.departures = 0
        #: When the recovery mode last became ACTIVE. Recoveries that fail do not change that.
        self.recovering_since_s = 0.0
        self.recovery_started_s: float | None = None
        self.recovery_ended_s: float | None = None
        self.recoveries = 0
        #: Why another recovery is needed, "" if none is. Only the leader begins one.
        self.recovery_reason = ""
        #: Which links are secure, and what this node asks of them.
        self.link_states = LinkStates()
        #: Nodes that have just reported that they suspended themselves. `FlapDamping.reconcile` empties this.
        self.newly_suspended: set[int] = set()
        #: Nodes that have said that they shut down.
        self.leaving: set[int] = set()
        #: This node shuts down in order to be deleted.
        self.is_retiring = False
        #: This node was left out, and takes no address before it has applied the changes that it has missed.
        self.is_catching_up = False
        #: The lost nodes of the main site that, as far as this node knows, have yet to be fenced.
        self.pending_fences: tuple[int, ...] = ()
        #: By pnn, this node included: what a node says about itself. Nodes that run upstream's daemon, or the
        #: first release of this one, are missing.
        self.profiles: dict[int, Profile] = {}
        #: Ids of the cluster keys that this node has. It uses the first one, and accepts all.
        self.keys: tuple[str, ...] = ()
        #: Counter: increased when a node's profile has changed or was dropped.
        self.profile_changes = 0
        #: This host answers for public addresses, or may do so until a change of them is done.
        self.holds_addresses = False
        #: Wall clock time is a step's `now_s` plus this (`inputs.ClockSet`).
        self.wall_offset_s = config.wall_offset_s
        #: There are fence devices. `NodesRead` may change that.
        self.has_fence_devices = config.has_fence_devices
        self.storage = facts.StorageFacts()
        self.parts = PartFacts()
        #: What this node's last health checks have found.
        self.faults = Faults()
        #: By the last health check, winbindd has not reached a domain controller since it has started.
        self.awaits_domain = False
        #: From `configuration.cluster_pause`.
        self.is_cluster_paused = False
        #: An event script for NFS has run.
        self.has_nfs = False
        #: As the NFS hand-over has told it. A server with a callout of the site's own has no hand-over.
        self.nfs_port = NFS_DEFAULT_PORT
        self.history = NodeHistory(config.pnn, config.first_event)
        self._listeners: dict[int, Callable[[int, bytes], None]] = {}

    # -- this node ----------------------------------------------------------------------

    @property
    def scripts_first(self) -> bool:
        """Whether event scripts run before an address moves. Those for NFS have to begin a grace period."""
        return self.has_nfs if self.config.scripts_first is None else self.config.scripts_first

    @property
    def own(self) -> Peer:
        """This node's entry in `nodes`."""
        return self.nodes[self.pnn]

    @property
    def is_inactive(self) -> bool:
        """True while this node is stopped or banned."""
        return self.pnn not in self._active

    @property
    def is_leader(self) -> bool:
        return self.leader == self.pnn

    @property
    def is_following(self) -> bool:
        """True if another node leads."""
        return self.leader not in (NOBODY, self.pnn)

    @property
    def is_recovering(self) -> bool:
        return self.recmode is RecoveryMode.ACTIVE

    @property
    def keeps_addresses(self) -> bool:
        """True if this node may keep its public addresses while no node leads.

        Another node may take them only after this node's leases have expired. A recovery without this node
        ends those leases first, if the node could be in the map (capability LMASTER). Only with the quorum
        `majority` do addresses depend on the leases of all members.
        """
        return self.policy.leases_from_majority and bool(int.__and__(self.capabilities, _LMASTER))

    @property
    def has_majority(self) -> bool:
        """True if a majority can be reached, this node included, or if none is needed."""
        return self.quorum_config.is_met_by(self.arbiter.with_vote(self._connected))

    def can_lead(self) -> bool:
        """True if there is no `obstacle_to_leading`."""
        return not self.obstacle_to_leading()

    def obstacle_to_leading(self) -> Condition | None:
        """Why this node must not lead, None if it may."""
        if self.runstate is RunState.SHUTDOWN:
            return _SHUTS_DOWN
        if self.removal:
            return _IS_REMOVED
        if self.is_inactive:
            return _IS_INACTIVE
        if not int.__and__(self.capabilities, _RECMASTER):
            return _LACKS_CAPABILITY
        if self.too_old and self.runstate < RunState.STARTUP:
            return self.too_old[min(self.too_old)]
        is_cut_off = bool(self._main_others) and self.linked <= self.sites.remote
        return (
            self.lock.doubt
            or self.step_down_reason
            or self.stale_reason
            or self.policy.obstacle_to_leading(self.lease, self.lock, self.liveness, is_cut_off=is_cut_off)
        )

    @property
    def lock_is_unverified(self) -> bool:
        """True if the lock is the quorum of several nodes, and this one cannot verify that they share it."""
        return not self.lock.is_verified_shared and self.policy.lock_is_quorum and bool(self._main_others)

    def unreachable_contender(self) -> int | None:
        """A node that this one cannot reach, and that may take the cluster lock. None if there is none."""
        for node in self._main_others:
            has_left = node.flags & LEAVING or self.liveness.peers.get(node.pnn) is PeerState.GONE
            if not node.is_connected and not has_left:
                return node.pnn
        return None

    # -- all nodes ------------------------------------------------------------------------

    def peer(self, pnn: int) -> Peer | None:
        """The node with this number, deleted ones included."""
        return self.nodes[pnn] if pnn < len(self.nodes) else None

    def faults_of(self, pnn: int) -> Faults:
        """What a node's last health checks have found. Nodes of older releases do not say that."""
        if pnn == self.pnn:
            return self.faults
        profile = self.profiles.get(pnn)
        return profile.faults if profile else Faults()

    def is_faultless(self, pnn: int) -> bool:
        """Whether a node has no flag, and no check that hangs."""
        return not self.nodes[pnn].flags and not self.faults_of(pnn)

    def awaiting_domain(self) -> frozenset[int]:
        """The nodes whose winbindd has not reached a domain controller since it has started."""
        others = {pnn for pnn, each in self.profiles.items() if each.awaits_domain and pnn != self.pnn}
        return frozenset(others | {self.pnn} if self.awaits_domain else others)

    def has_feature(self, pnn: int, feature: str) -> bool:
        """True if this node knows that node `pnn` has the feature."""
        profile = self.profiles.get(pnn)
        return profile is not None and feature in profile.features

    def others(self) -> tuple[Peer, ...]:
        """All configured nodes but this one."""
        return self._others

    def main_others(self) -> tuple[Peer, ...]:
        """All configured nodes of the main site but this one. Without sites, these are all others."""
        return self._main_others

    def main_active(self) -> list[int]:
        """Active nodes of the main site: those that recover together."""
        return [pnn for pnn in self._active if pnn not in self.sites.remote]

    def connected(self) -> list[int]:
        """Nodes that this one has a link to, and this node itself."""
        return [*self._connected]

    def active(self) -> list[int]:
        """Nodes that take part in the cluster, this one included if it does."""
        return [*self._active]

    def record_holders(self) -> set[int]:
        """Active nodes with records that count: not those that have connected since the last recovery.

        Remote members count until the next recovery, even if they are lost: it may still get their records.
        """
        active = set(self.main_active())
        return (active & self.membership.admitted or active) | self.sites.members

    def resolve_destination(self, destnode: int) -> list[int]:
        """The nodes that a destination means: a node's number, or a broadcast address."""
        match destnode:
            case _ if destnode == BROADCAST_ALL:
                return [node.pnn for node in self.nodes if not node.flags & NodeFlag.DELETED]
            case _ if destnode == BROADCAST_ACTIVE:
                return self.active()
            case _ if destnode == BROADCAST_CONNECTED:
                return self.connected()
        return [destnode]

    # -- changes that the record engine has to know --------------------------------------------

    def set_flags(self, pnn: int, flags: NodeFlag, reason: Condition) -> bool:
        """Set a node's flags. Returns False if it had them already."""
        node = self.nodes[pnn]
        if node.flags == flags:
            return False
        whose = "own" if pnn == self.pnn else f"node {pnn}"
        level = LogLevel.WARNING if flags & ~node.flags else LogLevel.NOTICE
        self.log(level, f"{whose} flags {flag_names(node.flags)} -> {flag_names(flags)}: {reason}")
        self.history.flags_changed(self.wall_us, pnn, node.flags, flags, reason)
        node.flags = flags
        self._index_nodes()
        self.records.set_nodes(tuple(int(each.flags) for each in self.nodes))
        return True

    def set_leadership(self, leadership: Leadership) -> None:
        """Take a new role. Only `membership.election` calls this."""
        self.leadership = leadership
        self.leader = leadership.leader

    def set_recmode(self, mode: RecoveryMode, reason: str) -> None:
        """Enter or leave recovery mode."""
        if self.recmode is mode:
            return
        # The leader logs the end of its own recoveries elsewhere.
        is_logged_elsewhere = mode is RecoveryMode.NORMAL and self.is_leader
        self.log(
            LogLevel.INFO if is_logged_elsewhere else LogLevel.NOTICE, f"recovery mode {mode.name}: {reason}"
        )
        self.recmode = mode
        if mode is RecoveryMode.ACTIVE:
            self.recovering_since_s = self.now_s
        else:
            for database in self.databases.values():
                database.prepared = None
        self.membership.drop_map()
        self.records.set_recovery(mode is RecoveryMode.ACTIVE)

    def set_map(self, generation: int, lmasters: tuple[int, ...], *, has_ranges: bool = False) -> None:
        """Use the vnnmap that a recovery has decided on."""
        self.generation = generation
        if generation != INVALID_GENERATION:
            self.membership.last_generation = generation
        self.lmasters, self.has_ranges = lmasters, has_ranges
        if self.sites.shut_out[1]:
            self.records.shut_out(tuple(self.shut_out_nodes()))
        self.records.set_map(generation, lmasters, has_ranges)

    def storing_nodes(self) -> list[int]:
        """The nodes that commits and pushes wait for: the lmasters, and members without that role."""
        # Ask all nodes of the map, even if they seem to be gone: this node's view of flags may be out of
        # date.
        nodes = list(self.lmasters) or [self.pnn]
        for pnn in sorted(self.membership.participants.difference(nodes)):
            profile = self.profiles.get(pnn)
            if profile is not None and profile.get("lmaster") == "no" and self.nodes[pnn].is_active:
                nodes.append(pnn)
        return nodes

    def shut_out(self, pnns: frozenset[int]) -> None:
        """The current generation continues without these remote nodes, which have been members of it."""
        self.sites.shut_out = (self.generation, pnns)
        self.require_full_rebuild("records of remote nodes were reclaimed")
        self.records.shut_out(tuple(sorted(pnns)))

    def shut_out_nodes(self) -> frozenset[int]:
        """The nodes that are shut out of the current generation."""
        generation, pnns = self.sites.shut_out
        return pnns if generation == self.generation else frozenset()

    def set_db_generation(self, database: Database, generation: int) -> None:
        """The database has taken part in the recovery of this generation."""
        # If this node was banned or stopped during the commit, other nodes can still use the result.
        is_inactive_copy = self.is_inactive and database.is_volatile
        database.inactive_generation = generation if is_inactive_copy else INVALID_GENERATION
        database.is_copy_confirmed = False
        if generation not in (INVALID_GENERATION, database.generation):
            database.full_rebuild_reason = ""
            if database.prepared is not None and database.prepared.generation != generation:
                database.prepared = None
        database.generation = generation
        self.records.set_db_generation(database.db_id, generation)

    def require_full_rebuild(self, reason: str) -> None:
        """The next recovery has to rebuild all databases in full."""
        for database in self.databases.values():
            database.full_rebuild_reason = reason

    def request_recovery(self, reason: str) -> None:
        """The cluster is not consistent: ask for a recovery. The leader learns of it by the recovery mode."""
        if not self.recovery_reason:
            self.recovery_reason = reason
        self.set_recmode(RecoveryMode.ACTIVE, reason)

    def set_tunables(self, tunables: Tunables) -> None:
        """Use these tunables from now on."""
        before_s = self.heartbeat_timeout_s
        self.configured_tunables = tunables
        self.tunables = extended(tunables)
        if self._configured_timeout_s < before_s:
            self._previous_timeout = (before_s, self.now_s + before_s)
        self.records.set_tunables(self.tunables.pairs())
        watchdog_s = self.config.watchdog_ms // 1000
        is_short = is_watchdog_too_short(watchdog_s, tunables)
        self.set_warning(
            "watchdog timeout", codes.WATCHDOG_TOO_SHORT(seconds=watchdog_s) if is_short else None
        )

    def set_quorum_config(self, config: QuorumConfig) -> None:
        """Apply this quorum config from now on."""
        self.quorum_config = config
        self.quorum = config.quorum
        self._assign_sites()

    def rebuild_nodes(self, nodes: tuple[NodesFileEntry, ...], quorum: Quorum, arbiter: str = "") -> None:
        """Use a new nodes file, and keep what is known about nodes that are still in it."""
        known = {node.pnn: node for node in self.nodes}
        rebuilt: list[Peer] = []
        for entry in nodes:
            old = known.get(entry.pnn)
            is_unchanged = (
                old is not None
                and old.address == entry.address
                and entry.deleted == bool(old.flags & NodeFlag.DELETED)
            )
            rebuilt.append(old if is_unchanged and old is not None else self._new_peer(entry))
            rebuilt[-1].name = entry.name
        self._set_nodes(rebuilt)
        self.configured_rule = QuorumRule.of(quorum, _at_main_site(nodes), arbiter)
        self.node_entries, self.configured_arbiter = nodes, arbiter
        self.set_quorum_config(
            self.quorum_config if self.quorum_config.version else QuorumConfig(0, self.configured_rule)
        )
        self.records.set_nodes(tuple(int(each.flags) for each in self.nodes))

    # -- effects of the current step ------------------------------------------------------------

    def emit(self, effect: Effect) -> None:
        """Return this effect from the current step, after those before it."""
        self.effects.append(effect)

    def log(self, level: LogLevel, text: str) -> None:
        """Have a line logged."""
        self.effects.append(Log(level, text))

    def record_event(self, kind: str, pnn: int, what: Condition | str) -> None:
        """Record what happened to a node; `ctdbctl why` shows it. `kind` is one short word."""
        self.history.record(self.wall_us, kind, pnn, self.nodes[pnn].flags, what)

    def record_pause(self, pnn: int, seconds: float) -> None:
        """Record a pause that caused no failover. Nothing else would explain why clients had to wait."""
        # Lost packets can explain a shorter silence of another node.
        if seconds >= _NOTICEABLE_PAUSE_S or pnn == self.pnn:
            self.liveness.last_pause_s[pnn] = self.now_s
        if seconds >= _NOTICEABLE_PAUSE_S:
            code = codes.PAUSE_TOLERATED if pnn == self.pnn else codes.SILENCE_TOLERATED
            self.record_event("pause", pnn, code(seconds=f"{seconds:.1f}"))

    def set_warning(self, key: str, condition: Condition | None, *, is_urgent: bool = False) -> None:
        """Set a warning for the administrator about a node that still serves; None clears it.

        key: The subject, such as "interface eth1"; each has one warning. Other nodes are told, and `ctdbctl
        status` and `ctdbctl why` show it. is_urgent: It is sent even if there are too many warnings to send
        all.
        """
        self.history.set_warning(self.wall_us, self.own.flags, key, condition, is_urgent=is_urgent)

    def listen(self, srvid: int, handler: Callable[[int, bytes], None]) -> None:
        """Have `handler` called with each message for this srvid: (sending node, data)."""
        self._listeners[srvid] = handler
        self.effects.append(Listen(srvid))

    def unlisten(self, srvid: int) -> None:
        """Stop receiving messages for this srvid."""
        self._listeners.pop(srvid, None)
        self.effects.append(Unlisten(srvid))

    def listener(self, srvid: int) -> Callable[[int, bytes], None] | None:
        """The handler of messages for this srvid, None if there is none."""
        return self._listeners.get(srvid)

    def send_message(self, destnode: int, srvid: int, data: bytes) -> None:
        """Send a message. This node gets it, too, if a broadcast address includes it."""
        self.effects.append(SendMessage(destnode, srvid, data))

    @property
    def wall_us(self) -> int:
        """The step's wall clock time, in microseconds since 1970."""
        return round((self.now_s + self.wall_offset_s) * 1_000_000)

    def timeval(self, moment_s: float | None) -> Timeval:
        """A moment of the step's clock as wall clock time. None gives the epoch."""
        if moment_s is None:
            return Timeval(0, 0)
        micro = round((moment_s + self.wall_offset_s) * 1_000_000)
        return Timeval(*divmod(micro, 1_000_000))

    def _set_nodes(self, nodes: list[Peer]) -> None:
        self.nodes = nodes
        self._index_nodes()

    def _index_nodes(self) -> None:
        """Cache the node lists that each step reads. Call this after any change of nodes or flags."""
        own = self.pnn
        self._others = tuple(
            node for node in self.nodes if node.pnn != own and not node.flags & NodeFlag.DELETED
        )
        self._main_others = tuple(node for node in self._others if not node.is_remote)
        self._connected = tuple(node.pnn for node in self.nodes if node.is_connected)
        self._active = tuple(node.pnn for node in self.nodes if node.is_active)
        #: The other nodes to which this one has a link.
        self.linked = frozenset(self._connected) - {own}

    def _assign_sites(self) -> None:
        """Find the main site: where the voters are. Only if that is unclear, the files decide.

        A node that still counts for the quorum config is not remote yet, wherever it is.
        """
        entries = [entry for entry in self.node_entries if not entry.deleted]
        voter_sites = {entry.site for entry in entries if entry.pnn in self.quorum_config.rule.members}
        main = (
            voter_sites.pop()
            if len(voter_sites) == 1
            else next(entry.site for entry in entries if not entry.is_remote)
        )
        at_main_site = tuple(entry.pnn for entry in entries if entry.site == main)
        self.configured_rule = QuorumRule.of(
            self.configured_rule.quorum, at_main_site, self.configured_arbiter
        )
        voters = {pnn for rule in (self.configured_rule, *self.quorum_config.rules) for pnn in rule.members}
        for entry in entries:
            node, is_remote = self.nodes[entry.pnn], entry.pnn not in voters
            node.site = entry.site
            if node.is_remote != is_remote:
                node.is_remote = is_remote
                node.capabilities = Capability(0) if is_remote else Capability.DEFAULT
                if entry.pnn == self.pnn:
                    self.capabilities = node.capabilities & self.config.capabilities
        self.sites.main = main
        self.sites.remote = frozenset(node.pnn for node in self.nodes if node.is_remote)
        self.sites.members &= self.sites.remote
        self.policy = policy_for(
            self.quorum_config, self.pnn, has_lock=bool(self.cluster_lock), is_remote=self.own.is_remote
        )
        self._index_nodes()

    def _new_peer(self, node: NodesFileEntry) -> Peer:
        if node.deleted:
            return Peer(node.pnn, "0.0.0.0", NodeFlag.DELETED | NodeFlag.DISCONNECTED)
        if node.pnn != self.pnn:
            return Peer(node.pnn, node.address, NodeFlag.DISCONNECTED | NodeFlag.UNHEALTHY, name=node.name)
        flags = NodeFlag.UNHEALTHY
        if self.config.stopped:
            flags |= NodeFlag.STOPPED
        if self.config.disabled:
            flags |= NodeFlag.PERMANENTLY_DISABLED
        return Peer(node.pnn, node.address, flags, name=node.name)

    @property
    def heartbeat_timeout_s(self) -> float:
        """A node without heartbeats for this time counts as dead, and its lease has certainly ended."""
        previous_s, until_s = self._previous_timeout
        return (
            max(self._configured_timeout_s, previous_s)
            if self.now_s < until_s
            else self._configured_timeout_s
        )

    @property
    def _configured_timeout_s(self) -> float:
        # A little more than the guard's limit, for the guard's ticks and for messages in flight.
        return self.tunables.heartbeat_interval * self.tunables.heartbeat_limit / 1000 + 0.02

    @property
    def link_allowance_s(self) -> int:
        """What PauseTolerance adds to a timeout that waits for another node and is no tunable."""
        return link_allowance_s(self.tunables.pause_tolerance)

    @property
    def rules(self) -> AppliedRules:
        """Decides which automatic actions are due."""
        return AppliedRules(self.tunables.pause_tolerance, self.is_cluster_paused)

    def remote_lease_s(self, pnn: int) -> float:
        """On the leader: for how many seconds a remote node that gets no more leases may still serve."""
        own_s = 0.0 if self.liveness.peers.get(pnn) in DEAD else self.sites.leased_until_s.get(pnn, 0.0)
        return max(own_s, self.sites.inherited_until_s.get(pnn, 0.0), self.now_s) - self.now_s


def _at_main_site(nodes: tuple[NodesFileEntry, ...]) -> tuple[int, ...]:
    return tuple(node.pnn for node in nodes if not node.deleted and not node.is_remote)
