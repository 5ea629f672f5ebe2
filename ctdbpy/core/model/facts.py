# SPDX-License-Identifier: GPL-3.0-or-later
"""Groups of facts in `State`. Each group is changed in one place, and other components only read it."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, field

from ctdbpy.conditions.condition import Condition
from ctdbpy.core.inputs import STORAGE_TIMEOUT_S, DiskPeerState, DiskState, PeerState
from ctdbpy.core.model.roles import ServiceState
from ctdbpy.core.quorum import ARBITER
from ctdbpy.wire.arbiter import ArbiterStatus
from ctdbpy.wire.constants import INVALID_GENERATION
from ctdbpy.wire.mtu import MtuFault
from ctdbpy.wire.structures import VnnMap


@dataclass(slots=True)
class LeaseFacts:
    """This node's permission to serve. `membership.lease` changes it."""

    service: ServiceState = ServiceState.STARTING
    #: Enough nodes acknowledge this node's heartbeats (`inputs.LeaseHeld`), or none has to.
    is_held: bool = False
    #: Why this node is suspended, None if it is not.
    suspended: Condition | None = None
    #: Counter: increased when this node is suspended, and its databases have to be frozen.
    suspensions: int = 0
    #: Why others may have taken over this node's addresses, "" if they have not. A recovery clears it.
    presumed_dead: str = ""
    #: Why the connections on silenced addresses must be reset, "" if they may stay. A recovery clears it.
    exclusion_reason: str = ""
    #: When this host was last found to have been paused for longer than a lease lasts.
    last_pause_s: float = 0.0


@dataclass(slots=True)
class ProgressFacts:
    """When work last made progress. `core.progress` changes it."""

    #: On any node that has told this one, on this node, and in this node's workers.
    last_s: float = float("-inf")
    own_s: float = float("-inf")
    workers_s: float = float("-inf")
    #: The leader is told of the next progress from this time on.
    notice_due_s: float = 0.0
    #: When a leader that waits for this leaving node last asked for its copies (`Freezes.inactive_copies`).
    copies_awaited_s: float = float("-inf")


@dataclass(slots=True)
class PeerLiveness:
    """The liveness of the other nodes, from heartbeats and links. `membership.links` changes it."""

    #: By pnn: how the guard sees each other node. Nodes that never sent a heartbeat are missing.
    peers: dict[int, PeerState] = field(default_factory=dict)
    #: By pnn: when the guard last heard a node that has been quiet for half a second or more.
    quiet_since_s: dict[int, float] = field(default_factory=dict)
    #: By pnn, this node included: when its last tolerated pause has ended.
    last_pause_s: dict[int, float] = field(default_factory=dict)
    #: Nodes whose UDP heartbeats are blocked, so that heartbeats come only over the node link.
    blocked: set[int] = field(default_factory=set)
    #: By pnn: nodes that have no link to this one because large packets are lost.
    mtu_faults: dict[int, MtuFault] = field(default_factory=dict)
    #: These nodes outnumber this one and those that it has links to, so the fault is on this side.
    has_wrong_mtu: bool = False
    #: By pnn: since when the guard has received its heartbeats without a break.
    live_since_s: dict[int, float] = field(default_factory=dict)
    #: By pnn: when its link last came up.
    linked_since_s: dict[int, float] = field(default_factory=dict)
    #: From `fencing.power_status`, by pnn, until the node is heard again: the boot id of a guard whose
    #: heartbeats are late, and the level of the fence devices that have reported the node as off.
    late: dict[int, int] = field(default_factory=dict)
    powered_off: dict[int, int] = field(default_factory=dict)
    #: By pnn: since when its link has been broken. This node has not confirmed its lease since then.
    link_broken_since_s: dict[int, float] = field(default_factory=dict)
    #: This node has had a link to another one: other nodes may have copies of its records, or own them.
    was_ever_linked: bool = False
    #: From `failover.addresses`: False if this node has public addresses, and all their interfaces are down.
    reaches_clients: bool = True


@dataclass(slots=True)
class SiteFacts:
    """Facts of a cluster over several sites. All fields are empty in a cluster without sites."""

    #: The main site, and the nodes that are not there. They follow from the files and the quorum config.
    main: str = ""
    remote: frozenset[int] = frozenset()
    #: This node's site has become the main one, and the node has not served since.
    is_newly_promoted: bool = False
    #: Remote nodes that take part in the current generation.
    members: frozenset[int] = frozenset()
    #: A generation, and the nodes that were shut out of it. Their volatile copies of it do not count.
    shut_out: tuple[int, frozenset[int]] = (INVALID_GENERATION, frozenset())
    #: By pnn, from `sites.rtt`: the RTT, and how much longer than other nodes that node may
    #: be silent at most.
    rtt_s: dict[int, float] = field(default_factory=dict)
    extra_timeout_s: dict[int, float] = field(default_factory=dict)
    #: On the leader, from `sites.remote_nodes`: remote nodes that get leases. By pnn: when the last lease
    #: ends that this leader has given, and the last from an earlier leader or for a longer RTT.
    leased: set[int] = field(default_factory=set)
    leased_until_s: dict[int, float] = field(default_factory=dict)
    inherited_until_s: dict[int, float] = field(default_factory=dict)


@dataclass(slots=True)
class LockFacts:
    """What this node sees of the cluster lock: see `wire.profiles`. `membership.election` changes it."""

    view: str = ""
    #: Why this node suspects that it locks another file than its peers, None if it does not.
    doubt: Condition | None = None
    #: The file system of the lock file, if no other host can see that file system.
    disk: str = ""
    #: Such a file system, on which two nodes have seen one and the same lock: they run on one host.
    shared_disk: str = ""
    #: The node that led when a check last found the lock held. None if no check has.
    seen_under: int | None = None
    #: The last attempt or check has failed. It is no failure if the lock is held elsewhere, or hangs.
    is_failing: bool = False
    #: This node wants the lock, and its last attempt has found it held elsewhere.
    is_contended: bool = False
    #: This node holds the lock, but its file system does not answer, and may have released it.
    is_stalled: bool = False

    @property
    def is_verified_shared(self) -> bool:
        """False if the lock is on a disk of this host, and no other node has been seen to use it."""
        return self.disk in ("", self.shared_disk)


@dataclass(slots=True)
class ArbiterFacts:
    """What the arbiter has said. `arbitration.client` changes it. Without an arbiter it stays empty."""

    #: Since when this node has had the vote without a break, and until when it has it; 0 if it has none.
    vote_since_s: float = 0.0
    vote_until_s: float = 0.0
    #: Since when the arbiter has answered without a break, None if it does not.
    reachable_since_s: float | None = None
    is_enrolled: bool = False
    is_unwritable: bool = False
    is_slow: bool = False
    #: The other node has not served alone since this one last did.
    is_member: bool = False
    #: The other node, while this one serves without it and the arbiter has not recorded that.
    unrecorded: int | None = None
    release: str = ""

    @property
    def has_vote(self) -> bool:
        return self.vote_until_s > 0

    @property
    def status(self) -> ArbiterStatus:
        if self.has_vote:
            return ArbiterStatus.VOTED
        if self.reachable_since_s is None:
            return ArbiterStatus.UNREACHABLE
        if self.is_unwritable:
            return ArbiterStatus.UNWRITABLE
        return ArbiterStatus.READY if self.is_enrolled else ArbiterStatus.NOT_ENROLLED

    def with_vote(self, nodes: Iterable[int]) -> tuple[int, ...]:
        """These nodes, and the arbiter if this node has its vote."""
        return (*nodes, ARBITER) if self.has_vote else tuple(nodes)

    def with_witness(self, nodes: Iterable[int]) -> tuple[int, ...]:
        """The same, but only if the arbiter also confirms that this node has missed no recovery."""
        return self.with_vote(nodes) if self.is_member else tuple(nodes)

    def with_reserve(self, nodes: Iterable[int]) -> tuple[int, ...]:
        """These nodes, and the arbiter if this node can expect its vote."""
        return (*nodes, ARBITER) if self.status.can_vote else tuple(nodes)


@dataclass(slots=True)
class DiskFacts:
    """What the disk heartbeat says. `fencing.shared_disk` changes it."""

    #: This node's path to the shared disk. None: there is no disk heartbeat, or nothing is known yet.
    state: DiskState | None = None
    #: Why this node gives up its addresses: it alone has lost the disk. None if that is not so.
    lost: Condition | None = None
    #: By pnn: what other nodes write to the disk.
    peers: dict[int, DiskPeerState] = field(default_factory=dict)


@dataclass(slots=True)
class Membership:
    """Which nodes take part, as recoveries decided. Only `announced` changes without a method here.

    Each set contains the one before it: `members`, `participants`, `may_serve`. `admitted` is what `members`
    was when the last recovery ended. `validate` has the exact rules, and docs/internals/recovery.md their
    reasons.
    """

    #: Generations whose copies this node knows to be current. Empty after a suspension, because others
    #: may have recovered without this node.
    trusted_generations: set[int] = field(default_factory=set)
    #: Generation of the last map that this node was given, even if it had to drop that map since.
    last_generation: int = INVALID_GENERATION
    #: The recovery in progress has set its map, which says which nodes take part.
    map_is_new: bool = False
    #: Nodes that may serve: those of the current map, and of maps that recoveries have set since.
    may_serve: set[int] = field(default_factory=set)
    #: Nodes that were active when the newest map was set, including those that connected too late for it.
    participants: set[int] = field(default_factory=set)
    #: Nodes that the leader recovers with the newest map: its lmasters, and those without that role.
    members: set[int] = field(default_factory=set)
    #: By leader: the generation and the members that it has announced last (`membership.members`).
    announced: dict[int, VnnMap] = field(default_factory=dict)
    #: Nodes that took part in the last recovery together with this one. All others have to join.
    admitted: set[int] = field(default_factory=set)
    #: Nodes whose clients may still hold locks: no map without them is known to have reached all its members.
    lock_owners: set[int] = field(default_factory=set)
    #: Connected nodes that the map leaves out, and since when. Their leases are not confirmed either.
    excluded_since_s: dict[int, float] = field(default_factory=dict)

    def validate(self, remote: frozenset[int], *, is_recovering: bool) -> None:
        """Assert the relations between the sets. remote: the nodes that come and go without a recovery."""
        assert self.members <= self.participants, self
        assert self.members <= self.lock_owners, self
        assert is_recovering or not self.map_is_new, self
        if not is_recovering:
            assert self.admitted == self.members == self.lock_owners, self
        if self.trusted_generations:
            # No node is forgotten before a recovery without it has ended, so it is fenced if it is lost.
            assert self.admitted | self.participants <= self.may_serve | remote, self

    def note_leader(self, pnn: int) -> None:
        """Until this node gets its first map, its leader is the only node that it knows to serve."""
        if self.last_generation == INVALID_GENERATION:
            self.may_serve = {pnn}

    def begin_recovery(self, serving: set[int]) -> None:
        """This node leads a recovery, and has found out which nodes may serve until it ends."""
        self.may_serve = serving

    def begin_map(self, generation: int, members: set[int], active: Iterable[int] = ()) -> None:
        """A recovery has set a map. Until its end, the nodes of the map before may serve, too."""
        self.members = members
        self.participants = members.union(active)
        self.may_serve |= self.participants
        self.lock_owners |= members
        if self.trusted_generations:
            self.trusted_generations.add(generation)
        self.map_is_new = True

    def confirm_map(self) -> None:
        """The leader rebuilds databases, so all members have the newest map, and other leases have ended."""
        if self.map_is_new:
            self.lock_owners = set(self.members)

    def drop_map(self) -> None:
        """The recovery that set the newest map has ended, or another one begins."""
        self.map_is_new = False

    def end_map(self, generation: int, serving: set[int]) -> None:
        """A recovery has ended on this node: only the nodes of its map may serve now."""
        self.trusted_generations = {generation}
        self.may_serve = serving
        self.admitted, self.lock_owners = set(self.members), set(self.members)

    def admit(self, pnns: Iterable[int]) -> None:
        """These remote nodes may serve, too."""
        for pnn in pnns:
            self.may_serve.add(pnn)
            self.excluded_since_s.pop(pnn, None)

    def dismiss(self, pnns: Iterable[int]) -> None:
        """These remote nodes have certainly stopped."""
        self.may_serve.difference_update(pnns)

    def distrust_copies(self) -> None:
        """Other nodes may have recovered without this node: no copy here counts as current."""
        self.trusted_generations.clear()

    def exclude(self, pnns: Iterable[int], now_s: float) -> None:
        """The map leaves out exactly these connected nodes. Without any: the next leader may admit all."""
        self.excluded_since_s = {pnn: self.excluded_since_s.get(pnn, now_s) for pnn in pnns}


@dataclass(slots=True)
class HeartbeatGap:
    """A time in which a node's heartbeats did not arrive. `ended_s` is None while it lasts.

    is_exact: False if this host was paused just before, so that the silence may have begun sooner.
    was_closed: the node had said that it ends, or had closed its link. Its host may still run.
    """

    began_s: float
    is_exact: bool
    was_closed: bool
    ended_s: float | None = None


@dataclass(slots=True)
class StorageFacts:
    """What the storage driver has found. `fencing.storage` and `fencing.mounts` change it."""

    #: The IP addresses by which the file system knows this host, and by pnn those of the other nodes.
    addresses: tuple[str, ...] = ()
    peers: dict[int, tuple[str, ...]] = field(default_factory=dict)
    #: The addresses of the sessions of this host's mounts, and by pnn those of the other nodes.
    mounts: tuple[str, ...] = ()
    peer_mounts: dict[int, tuple[str, ...]] = field(default_factory=dict)
    #: By pnn: the last silence of each other node.
    silences: dict[int, HeartbeatGap] = field(default_factory=dict)
    #: When the last pause of this host ended, however short it was.
    resumed_s: float = float("-inf")
    #: How long the file system waits for a dead host.
    timeout_s: float = STORAGE_TIMEOUT_S
    #: Why this node cannot use the file system, None if it can.
    fault: Condition | None = None
    #: The servers were killed for a dead mount. No event that starts them runs until it is replaced.
    holds_servers: bool = False
    #: After a suspension, silent addresses wait until this time for a probe. Its result ends the wait.
    unverified_until_s: float = 0.0
    #: A mount is being replaced, so a path may lead to the local disk at any moment.
    is_mounting: bool = False
    #: The fault is a dead mount that this node cannot replace. No write reaches a local disk through it.
    keeps_dead_mount: bool = False
    #: Why the file system will delay a failover, "" if no reason is known.
    delay_reason: str = ""
