# SPDX-License-Identifier: GPL-3.0-or-later
"""The nodes, clients and checkers of a simulated cluster. Faults act on this object."""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from functools import partial
from typing import Concatenate, Final, ParamSpec

from ctdbpy.core import inputs
from ctdbpy.core.state import Quorum
from ctdbpy.sim.checkers import database_histories, invariants
from ctdbpy.sim.checkers.arbiter import OneVote
from ctdbpy.sim.checkers.connections import NoHealthyClientCutOff
from ctdbpy.sim.checkers.drains import DrainKeepsRecords
from ctdbpy.sim.checkers.failover import SameFailover, SurvivorServes
from ctdbpy.sim.checkers.fencing import (
    DiskOutageKeepsAddresses,
    FencedFirst,
    FenceSurvivesRestart,
    FencingNeedsQuorum,
    NoLateFence,
)
from ctdbpy.sim.checkers.history import Generation, RecordChange, ReplacedCopy, RunHistory, counters_in
from ctdbpy.sim.checkers.invariants import Checker
from ctdbpy.sim.checkers.opens import ExactOpens
from ctdbpy.sim.checkers.second_path import OnePathSuffices
from ctdbpy.sim.checkers.sites import (
    FreshTransactions,
    LinearizableReads,
    LostChangesStayLost,
    MonotonicReads,
)
from ctdbpy.sim.checkers.workloads import NoDeadlock, NoLostPushes, OneLmaster, OneLockHolder
from ctdbpy.sim.machine.addresses import INTERFACE
from ctdbpy.sim.machine.arbiter import ADDRESS as ARBITER_ADDRESS
from ctdbpy.sim.machine.arbiter import SimArbiter
from ctdbpy.sim.machine.disks import SimSharedDisk
from ctdbpy.sim.machine.locks import SimClusterLock
from ctdbpy.sim.machine.network import Network
from ctdbpy.sim.machine.node import SimNode
from ctdbpy.sim.machine.node_host import SimNodeHost
from ctdbpy.sim.machine.power import PowerSwitch
from ctdbpy.sim.machine.second_path import SecondPaths
from ctdbpy.sim.machine.services import ServiceFaults
from ctdbpy.sim.workloads.clients import OWN_THINK_S, CounterClient, SimClient, own_key
from ctdbpy.sim.workloads.files import FILES, INODES, FileClient, file_key
from ctdbpy.sim.workloads.locks import LockingClient
from ctdbpy.sim.workloads.nesting import NestingClient, NestingTransactor
from ctdbpy.sim.workloads.opens import OpeningClient, random_keys
from ctdbpy.sim.workloads.pushes import Pusher
from ctdbpy.sim.workloads.reads import ReadingClient
from ctdbpy.sim.workloads.transactions import PERSISTENT, LockingTransactor, TransactionLock, Transactor
from ctdbpy.sim.world import World
from ctdbpy.wire import packets
from ctdbpy.wire.codecs import U32
from ctdbpy.wire.constants import INVALID_GENERATION, ControlFlag, RunState
from ctdbpy.wire.controls import Control
from ctdbpy.wire.records import RecordHeader, db_id_of
from ctdbpy.wire.timeouts import pause_allowance_s, watchdog_timeout_s
from ctdbpy.wire.tunables import Tunables

DATABASE: Final = "simulated.tdb"
#: Shorter times than the defaults, so that a run has less virtual time to simulate. They keep their order.
TUNABLES: Final = (
    ("KeepaliveInterval", 1),
    ("KeepaliveLimit", 2),
    ("RerecoveryTimeout", 1),
    ("ElectionTimeout", 1),
    ("VacuumInterval", 2),
    ("RecoverTimeout", 3),
    ("ControlTimeout", 5),
    ("RecoveryBanPeriod", 3),
    ("RecoveryGracePeriod", 5),
)
#: For runs with one bad node. The others wait longer each time before they readmit it, up to these times.
LONG_TIMEOUTS: Final = (("RecoveryBanPeriod", 60), ("RecoverTimeout", 30))
#: The watchdog timeout. It is short, because runs are.
WATCHDOG_S: Final = 2
#: (largest number of nodes, clients on each node): with more nodes each change takes longer to simulate.
CLIENTS: Final = ((4, 3), (10_000, 2))
#: Faults that lose no change. If a run has no others, every acknowledged change must survive.
LOSSLESS_FAULTS: Final = frozenset({"stop", "drain", "recover", "slow", "leave", "revive", "promote"})
#: Maximum number of nodes on which clients commit transactions.
TRANSACTORS_MAX: Final = 3
#: Maximum number of nodes on which clients work at all.
BUSY_NODES_MAX: Final = 4

_P = ParamSpec("_P")


class Testbed:
    """A cluster and everything around it. One seed decides all that happens."""

    def __init__(
        self,
        seed: int,
        *,
        nodes: int = 3,
        clients: int | None = None,
        keys: int = 5,
        quorum: Quorum | None = None,
        only: Collection[str] = (),
        addresses: int = 0,
        fencing: bool = False,
        watchdogs: bool = False,
        disks: bool = False,
        resizing: bool = False,
        odd_locks: bool = False,
        long_timeouts: bool = False,
        remote: int = 0,
        everyday: bool = False,
        nesting: bool = False,
        pushes: bool = False,
        locks: bool = False,
        files: bool = False,
        opens: bool = False,
        arbiter: bool = False,
        second_path: bool = False,
        parts: bool = False,
        survivors: bool = False,
        standing: str = "",
        pause_tolerance_s: int = 0,
    ) -> None:
        """Create the machines, without starting them.

        Args:
            clients: Clients on each node; None: by the number of nodes.
            quorum: None: the cluster lock for one or two nodes, else a majority.
            only: Names of the only faults that may happen; empty: all.
            addresses: Number of public addresses. Every node can serve all of them.
            fencing: Lost nodes are fenced.
            watchdogs: Each node has a watchdog.
            disks: Nodes have a disk heartbeat. With `fencing`, lost nodes are first asked to self-fence.
            resizing: Nodes are added and removed, and unless given, the quorum follows from their number.
            odd_locks: All nodes have a cluster lock, and at times some have a wrong one.
            remote: So many nodes, the last ones, are at another site.
            everyday: Settings and versions change, clocks jump, cables flap, and nodes join broken.
                Between faults, clients work more slowly.
            nesting: Some clients hold a record of one database while they use another.
            pushes: Some clients push records, as smbd does for persistent handles.
            long_timeouts: Bans and steps of recoveries may last as long as in production.
            locks: Some clients hold a lock, and ask whether the holders on other nodes exist.
            files: The records are those of files, whose lmasters go by ranges of inode numbers.
            opens: Some clients open and close files, whose records are vacuumed and made again.
            arbiter: The files name an arbiter. It votes while the main site has two nodes.
            second_path: The nodes of a site have a second network.
            parts: Nodes probe their parts, and one that is clearly worse is left out.
            survivors: Of two nodes, faults also hit the last one that runs, and disks are slow at times.
            standing: A fault of all nodes, beside which one node has to fail over (`STANDING_FAULTS`).
            pause_tolerance_s: The tunable PauseTolerance. With one, the "off" of fence devices is trusted.
        """
        self.world = World(seed, slow_when_idle=everyday)
        self.network = Network(self.world)
        self.network.remote = frozenset(range(nodes - remote, nodes))
        self.paths = SecondPaths(self.world, self.network)
        self.has_second_path = second_path
        self.probes_parts = parts
        self.hits_survivors = survivors
        self.standing_fault = standing
        self.lock = SimClusterLock(self.world)
        self.lock.is_used_with_majority = self.has_odd_locks = odd_locks
        self.quorum = quorum or (Quorum.LOCK if nodes - remote + arbiter < 3 else Quorum.MAJORITY)
        self.arbiter = SimArbiter(self.world) if arbiter else None
        self._has_files = files
        self._database = FILES if files else DATABASE
        self.keys = [file_key(100 * number) if files else f"key-{number}".encode() for number in range(keys)]
        if clients is None:
            clients = next(number for limit, number in CLIENTS if nodes <= limit)
        self._clients_per_node = clients
        self.only_faults = only
        self.has_background_faults = everyday
        self.is_resizing = resizing
        self._is_nesting = nesting
        self._is_pushing = pushes
        self._is_locking = locks
        self.has_opens = opens
        self._clients: list[SimClient] = []
        self._db_id = db_id_of(self._database)
        self._tunables = Tunables(pause_tolerance=pause_tolerance_s)
        for name, value in (*TUNABLES, *(LONG_TIMEOUTS if long_timeouts else ())):
            self._tunables = self._tunables.replaced(name, value)
        self._quorum = quorum if resizing else self.quorum
        has_shutdowns = resizing and (not only or "resize_by_shutdowns" in only)
        self._falls_back_to_lock = has_shutdowns and not (quorum or arbiter or watchdogs or remote)
        self._addresses = [f"10.0.0.{pnn + 1}" for pnn in range(nodes)]
        self._public = tuple(
            inputs.PublicAddressEntry(f"192.0.2.{number + 1}", 24, (INTERFACE,))
            for number in range(addresses)
        )
        self._watchdog_s = float(watchdog_timeout_s(WATCHDOG_S, pause_tolerance_s)) if watchdogs else 0.0
        self.nodes: list[SimNode] = []
        self.services = ServiceFaults(self.world, self.nodes, self.send_control)
        self.disk = SimSharedDisk(self.world) if disks else None
        self.switch = PowerSwitch(self.world, self.nodes, disks=disks) if fencing else None
        self.history = RunHistory(
            self.nodes,
            is_lossless=bool(only) and LOSSLESS_FAULTS.issuperset(only),
            arbiter=self.arbiter,
            pause_allowance_s=pause_allowance_s(pause_tolerance_s),
        )
        self._transaction_lock = TransactionLock(self.history.is_excluded)
        self.lineage = self._transaction_lock.lineage
        self._convergence = invariants.Converges(self.history)
        self._availability = invariants.OthersKeepServing(self.history)
        self.no_lost_pushes = NoLostPushes(self.history)
        self.exact_opens = ExactOpens(self.history)
        self._drains = DrainKeepsRecords(self.history)
        self._no_deadlock = NoDeadlock(self.history, self.world)
        self._one_holder = OneLockHolder(self.history)
        self._no_lost_writes = invariants.NoLostWrites(self.history)
        self._reads = LinearizableReads(self.history, self._no_lost_writes)
        self._one_path = OnePathSuffices(self.history)
        self.same_failover = SameFailover(self.history)
        self.survivor_serves = SurvivorServes(self.history)
        durable = invariants.DurableTransactions(self.history)
        self.checkers: tuple[Checker, ...] = (
            OneLmaster(self.history),
            OneVote(self.history),
            invariants.OneDmaster(self.history),
            self._no_lost_writes,
            invariants.RsnRises(self.history),
            invariants.OneLeader(self.history),
            invariants.MinorityStops(self.history),
            durable,
            invariants.OneHost(self.history),
            invariants.NoStaleSessions(self.history),
            invariants.NoFalseExitReports(self.history),
            invariants.MajorityOnly(self.history, self.network),
            invariants.LeaderHoldsLock(self.history, self.lock),
            FencedFirst(self.history),
            FenceSurvivesRestart(self.history),
            FencingNeedsQuorum(self.history, self.lock),
            NoLateFence(self.history),
            DiskOutageKeepsAddresses(self.history, self.disk),
            database_histories.NothingVanishes(self.history, self.lineage),
            database_histories.StaleNodesWait(self.history, self.lineage),
            database_histories.LeftOutWaits(self.history, self.lineage, self.lock),
            database_histories.MembersKeepTheirCopy(self.history),
            database_histories.NoNeedlessCopies(self.history),
            self._convergence,
            self._availability,
            self._no_deadlock,
            self._one_holder,
            self._one_path,
            self.no_lost_pushes,
            self.exact_opens,
            self._drains,
            self.same_failover,
            self.survivor_serves,
            invariants.ClientsAnswered(self.history, self._clients),
            NoHealthyClientCutOff(self.history, self.services, {each.address for each in self._public}),
        )
        if remote:
            self.checkers += (
                MonotonicReads(self.history, durable),
                FreshTransactions(self.history, durable),
                LostChangesStayLost(self.history),
                self._reads,
            )
        self._on_change = self._broadcast(Checker.on_change)
        self._on_commit = self._broadcast(Checker.on_commit)
        for _ in range(nodes):
            self.new_node(list(self._addresses) if resizing else self._addresses)
        if self.switch is not None:
            self.switch.is_trusted = bool(pause_tolerance_s)
            self.switch.on_begin = self._broadcast(Checker.on_fence_start)
            self.switch.on_switch = self._broadcast(Checker.on_power_off)
            self.switch.on_confirm = self.confirm_off
        #: Called when a node is about to store a new quorum config.
        self.on_quorum_config: Callable[[SimNode], None] = lambda _node: None
        self._recovery_callbacks: list[Callable[[], None]] = []

    @property
    def changes(self) -> int:
        """Number of changes that clients have made."""
        return self._no_lost_writes.changes

    def convergence_blockers(self) -> list[str]:
        """What keeps the cluster from converging, as texts."""
        return self._convergence.convergence_blockers()

    # -- commands of administrators ---------------------------------------------------------------

    def add_node(self) -> SimNode:
        """Add a last line to every nodes file, run `ctdb reloadnodes`, and start the new node."""
        pnn = len(self.nodes)
        self.world.log(f"node {pnn} is added")
        self._addresses.append(f"10.0.0.{pnn + 1}")
        node = self.new_node(self._addresses)
        for each in self.nodes[:-1]:
            if each.is_up:
                self.send_control(each, Control.RELOAD_NODES_FILE)
        node.boot()
        return node

    def send_control(self, node: SimNode, opcode: Control, data: bytes = b"") -> None:
        """Send a node a control that needs no reply."""
        control = packets.ReqControl(0, node.pnn, node.pnn, 0, opcode, 0, 0, ControlFlag.NOREPLY, data)
        node.post(inputs.NodeControlArrived(node.pnn, control))

    def kill(self, node: SimNode, *, silently: bool = False) -> None:
        """Kill a node's daemon, or with `silently` cut its power.

        The last running node is spared: it has the only copies.
        """
        if not node.is_up or sum(each.is_up for each in self.history.present) == 1:
            return
        if silently:
            node.power_off()
        else:
            node.crash()

    def shut_down(self, node: SimNode) -> None:
        """Shut a node down gracefully, as the service manager does."""
        self.world.log(f"n{node.pnn} is shut down")
        node.post(inputs.ShutdownRequested("told to"))

    def request_recovery(self, node: SimNode, *, is_full: bool = True) -> None:
        """`ctdb recover`. Unless `is_full`, the node asks as it does after a broken link."""
        self.world.log(f"n{node.pnn} is told to recover")

        def request() -> None:
            if is_full:
                node.node.state.require_full_rebuild("a command has asked for the recovery")
            node.node.state.request_recovery("told to")
            node.step(inputs.TimeElapsed())

        if node.is_blocked or node.is_slow:
            node.later(0.0, request)
        else:
            request()

    def confirm_off(self, node: SimNode, target: SimNode) -> None:
        """Run `ctdbctl node confirm-off` on `node`, for the machine `target`."""
        self.send_control(node, Control.CONFIRM_FENCED, U32.pack(target.pnn))

    def new_node(self, addresses: list[str]) -> SimNode:
        """Make the machine for the last line of this nodes file. It is not started."""
        pnn = len(self.nodes)
        node = SimNode(
            self.world,
            self.network,
            self.lock,
            partial(SimNodeHost, lock=self.lock, switch=self.switch, arbiter=self.arbiter),
            pnn,
            addresses,
            self._tunables,
            self._quorum,
            self._public,
            self.switch is not None,
            self._watchdog_s,
            self.disk,
        )
        node.arbiter = ARBITER_ADDRESS if self.arbiter else ""
        node.falls_back_to_lock = self._falls_back_to_lock
        node.probes_parts = self.probes_parts
        node.on_vote = self._broadcast(Checker.on_vote)
        node.on_disk = partial(self._broadcast(Checker.on_disk_check), node)
        node.on_addresses = partial(self._broadcast(Checker.on_addresses_changed), node)
        node.on_removal = self._broadcast(Checker.on_address_removal)
        node.check_service = self.services.check
        node.cancel_check = self.services.cancel_check
        node.on_exit_report = lambda other: self._broadcast(Checker.on_exit_report)(node, self.nodes[other])
        node.on_boot = self._on_boot
        node.on_end = self.node_gone
        node.on_recovered = self._on_recovered
        node.on_quorum_config = lambda node: self.on_quorum_config(node)
        self.network.nodes[pnn] = node
        self.nodes.append(node)
        return node

    # -- clients ---------------------------------------------------------------------------

    def start_clients(self) -> None:
        """Start clients on every node that serves and has none."""
        for node in self.nodes:
            if node.pnn >= BUSY_NODES_MAX and node.pnn not in self.network.remote:
                continue
            if not node.accepts_clients:
                continue
            running = [client for client in self._clients if client.node is node and client.is_alive]
            if self._is_nesting and not any(isinstance(client, NestingClient) for client in running):
                self._clients.append(NestingClient(node, self._database, self.keys, self._on_record_change))
            if self._is_pushing and not any(isinstance(client, Pusher) for client in running):
                self._clients.append(Pusher(node, self.nodes, self.no_lost_pushes))
            if self._is_locking and not any(isinstance(client, LockingClient) for client in running):
                self._clients.append(
                    LockingClient(node, self._database, self._clients, self._one_holder.on_found_dead)
                )
            may_open = self.has_opens and node.is_serving and not node.is_remote
            if may_open and not any(isinstance(client, OpeningClient) for client in running):
                self._clients.append(OpeningClient(node, random_keys(node), self.exact_opens))
            if running:
                continue
            # One client has its own record, as smbd has for each session. It never waits for another node.
            own = [own_key(node)]
            self._clients.append(
                CounterClient(node, self._database, own, self._on_record_change, OWN_THINK_S)
            )
            for _ in range(self._clients_per_node - 1):
                self._clients.append(CounterClient(node, self._database, self.keys, self._on_record_change))
            if self._has_files:
                first = self.world.random.randrange(INODES)
                inodes = (*range(first, INODES), *range(first))
                self._clients.append(FileClient(node, inodes, self._on_record_change))
            if node.is_remote:
                self._clients.append(ReadingClient(node, self._database, self.keys, self._reads))
            common = (node, PERSISTENT, self._transaction_lock, self._on_commit)
            if self.network.remote:
                self._clients.append(
                    LockingTransactor(*common, self._broadcast(Checker.on_transaction_start))
                )
            elif node.pnn < TRANSACTORS_MAX:
                self._clients.append(NestingTransactor(*common) if self._is_nesting else Transactor(*common))
        self._clients[:] = [client for client in self._clients if client.is_alive]

    def start_restorer(self, kind: Callable[..., SimClient], node: SimNode) -> None:
        """Start a `Restorer` on a node, if that serves."""
        on_wipe = self._broadcast(Checker.on_wipe)
        if node.node.state.runstate is RunState.RUNNING and not node.node.state.is_recovering:
            self._clients.append(kind(node, self._transaction_lock, self._on_commit, on_wipe))

    def kill_clients(self, node: SimNode) -> None:
        for client in self._clients:
            if client.node is node:
                client.terminate()

    # -- calls to checkers ------------------------------------------------------------------

    def _broadcast(self, hook: Callable[Concatenate[Checker, _P], None]) -> Callable[_P, None]:
        """Return a function that calls this method of `Checker` on each checker that overrides it."""
        name = hook.__name__
        listeners = [getattr(each, name) for each in self.checkers if getattr(type(each), name) is not hook]

        def call(*args: _P.args, **kwargs: _P.kwargs) -> None:
            for listener in listeners:
                listener(*args, **kwargs)

        return call

    def when_recovering(self, callback: Callable[[], None]) -> None:
        """Call `callback` once, as soon as the next recovery has begun."""
        self._recovery_callbacks.append(callback)

    def check_handover(self, node: SimNode, others: list[SimNode]) -> bool:
        """True if a drained node counts the clients' database as handed over. That has to be true then."""
        unconfirmed = node.node.components.freezes.unconfirmed_copies()
        if unconfirmed is None or any(each.db_id == self._db_id for each in unconfirmed):
            return False
        if self._db_id in node.node.state.databases:
            self._drains.on_handed_over(node, self._db_id, others)
        return True

    def node_gone(self, node: SimNode) -> None:
        """A node has died or was stopped, so its copies of databases do not count any more."""
        for pnn, db_id in list(self.history.copies):
            if pnn == node.pnn:
                del self.history.copies[pnn, db_id]
        if self._db_id in node.node.state.databases:
            # A recovery that is in progress may have fetched its records already.
            self.history.departed.append(counters_in(node.workers.content(self._db_id)))
        if self.history.is_lossless:
            return
        for checker in self.checkers:
            checker.on_node_gone(node)

    def _on_boot(self, node: SimNode) -> None:
        """A node boots: have it report its generations, and the contents that recoveries replace."""
        node.records.on_generation = partial(self._on_new_map, node)
        node.records.on_db_generation = partial(self._on_db_generation, node)
        node.records.on_serving = partial(self._on_serving, node)
        node.records.on_shut_out = self._on_shut_out
        self.history.shut_out.discard(node.pnn)
        node.workers.on_commit = partial(self._record_replaced_copy, node)
        if self.has_second_path:
            self.paths.begin(node)

    def _on_new_map(self, node: SimNode, generation: int, lmasters: tuple[int, ...]) -> None:
        if generation != INVALID_GENERATION and self._db_id not in node.node.state.databases:
            # It has booted just before it was shut out, and has no copy that a recovery could replace.
            self.history.shut_out.discard(node.pnn)
        if generation == INVALID_GENERATION or generation in self.history.generations:
            return
        began = self.history.add_generation(generation, lmasters)
        began.began_by_lock = node.quorum is Quorum.LOCK
        if node.node.state.sites.remote and node.node.state.leader < len(self.nodes):
            self._record_remote_copies(began, self.nodes[node.node.state.leader])
        callbacks, self._recovery_callbacks = self._recovery_callbacks, []
        for callback in callbacks:
            callback()

    def _on_serving(self, node: SimNode) -> None:
        """A node that serves without the database uses its generation, too: a client would find no record."""
        state = node.node.state
        is_without = not (state.is_recovering or node.is_remote or self._db_id in state.databases)
        if is_without and self.history.is_newer(state.generation):
            self._on_new_generation(state.generation)

    def _record_remote_copies(self, generation: Generation, leader: SimNode) -> None:
        """The records of remote nodes that have answered the leader count. With harmless faults, all do."""
        fetched = leader.node.components.remote_nodes.fetched_copies()
        generation.fetched = frozenset(fetched)
        for node in self.nodes:
            database = node.node.state.databases.get(self._db_id) if node.is_up and node.is_remote else None
            if database is None:
                continue
            counters = counters_in(node.workers.content(self._db_id))
            counts = node.pnn in fetched and self._db_id in fetched[node.pnn].copies
            if counts and database.generation != INVALID_GENERATION:
                copies = ReplacedCopy(self.history.order(database.generation), generation.order, counters)
                self.history.copies.setdefault((node.pnn, self._db_id), []).append(copies)
            if self.history.is_lossless:
                self.history.departed.append(counters)

    def _on_shut_out(self, pnns: set[int]) -> None:
        new = pnns - self.history.shut_out
        self.history.shut_out |= new
        for pnn in sorted(new):
            if self.history.newest is not None:
                self.history.newest.joined.discard(pnn)
                self.history.newest.fetched -= {pnn}
            for checker in self.checkers:
                checker.on_shut_out(self.nodes[pnn])

    def _record_replaced_copy(self, node: SimNode, db_id: int, before: Mapping[bytes, bytes]) -> None:
        if db_id == self._db_id:
            self.history.shut_out.discard(node.pnn)
        if node.is_remote:
            return
        newest = self.history.newest
        if db_id != self._db_id or (newest is not None and newest.number == node.node.state.generation):
            # This generation is in use, and `_on_new_generation` has noted what all members had before.
            return
        database = node.node.state.databases[db_id]
        counters = {} if database.is_invalid else counters_in(before)
        if database.inactive_generation != INVALID_GENERATION:
            # The node was banned or stopped, and is back. Its copy may count anyway.
            self.history.departed.append(counters_in(before))
        history = self.history
        order = history.order_of_copy(node, database.generation)
        recovery = history.order(node.node.state.generation)
        if order == recovery:
            # This very recovery keeps the copy, and another node has committed first.
            order = history.order(database.generation)
        copies = ReplacedCopy(order, recovery, counters)
        self.history.copies.setdefault((node.pnn, db_id), []).append(copies)

    def _on_db_generation(self, node: SimNode, db_id: int, number: int) -> None:
        self._record_empty_copy(node, db_id, number)
        plan = node.node.state.databases[db_id].prepared
        if db_id == self._db_id and plan is not None and plan.generation == number:
            self.history.kept_copies |= {(pnn, plan.base): number for pnn in plan.sources}

    def _record_empty_copy(self, node: SimNode, db_id: int, number: int) -> None:
        """A recovery gives a database that is empty on all members its generation without a commit."""
        database = node.node.state.databases.get(db_id)
        if db_id == self._db_id and database and node.node.components.freezes.is_empty(database):
            copies = ReplacedCopy(-1, self.history.order(number), {})
            if copies.recovery >= 0 and not node.is_remote:
                self.history.copies.setdefault((node.pnn, db_id), []).append(copies)

    def _on_recovered(self, leader: SimNode) -> None:
        number = leader.node.state.generation
        generation = self.history.add_generation(number)
        if self.history.is_newer(number):
            self._on_new_generation(number)
        elif generation.leader == leader.pnn and self.network.remote:
            # It has only taken back the records of remote nodes.
            return
        generation.leader = leader.pnn
        for checker in self.checkers:
            checker.on_recovered(generation)

    def _on_new_generation(self, number: int) -> None:
        """A new generation is in use: from now on only its members count."""
        generation = self.history.add_generation(number)
        members = [node for node in self.nodes if node.is_up and self._is_member(node, number)]
        for node in members:
            database = node.node.state.databases.get(self._db_id)
            if database is not None and database.generation != number:
                # This member has not got the new content yet. Note what it has now.
                self._record_replaced_copy(node, self._db_id, node.workers.content(self._db_id))
        generation.members = frozenset(node.pnn for node in members)
        for node in (self.nodes[pnn] for pnn in sorted(generation.mapped - generation.members)):
            database = node.node.state.databases.get(self._db_id) if node.is_up else None
            last = self.history.newest
            if database and last and database.generation == last.number:
                # Its copy was pulled, but its commit has failed, and it has the next map already.
                self.history.departed.append(counters_in(node.workers.content(self._db_id)))
        self._record_inactive_copies(generation)
        self.history.newest = generation
        for checker in self.checkers:
            checker.on_new_generation(generation)
        self.history.copies.clear()
        self.history.departed.clear()

    def _record_inactive_copies(self, generation: Generation) -> None:
        """The recovery may have fetched the copies of banned and stopped nodes."""
        for node in self.nodes:
            database = node.node.state.databases.get(self._db_id) if node.is_up else None
            if database is None or node.pnn in generation.members:
                continue
            if database.inactive_generation != INVALID_GENERATION:
                self.history.departed.append(counters_in(node.workers.content(self._db_id)))

    def _is_member(self, node: SimNode, number: int) -> bool:
        """True if the node has taken this generation's map, or if its database still belongs to it.

        The latter happens when the next recovery has begun, but has not frozen the database yet.
        """
        if node.is_remote:
            return False
        database = node.node.state.databases.get(self._db_id)
        return number in (node.node.state.generation, database.generation if database else None)

    def _on_record_change(
        self, node: SimNode, db_id: int, key: bytes, header: RecordHeader, counter: int
    ) -> None:
        number = node.node.state.databases[db_id].generation
        if self.history.newest is None or (
            number != self.history.newest.number and self.history.is_newer(number)
        ):
            self._on_new_generation(number)
        newest = self.history.newest
        is_in = node.is_remote and node.pnn not in self.history.shut_out
        if is_in and newest and newest.number == number and node.pnn not in newest.joined:
            newest.joined.add(node.pnn)
            for checker in self.checkers:
                checker.on_joined(node)
        self._on_change(RecordChange(node, db_id, key, header, counter))
