# SPDX-License-Identifier: GPL-3.0-or-later
"""All parts of one node's core, and the order in which they run."""

from __future__ import annotations

from collections.abc import Sized
from typing import Protocol

from ctdbpy.core.configuration.cluster_keys import Keys
from ctdbpy.core.configuration.drift import Configuration
from ctdbpy.core.configuration.rollback import Trials
from ctdbpy.core.diagnostics.memory import MemoryReport, report
from ctdbpy.core.diagnostics.statistics import StatisticsCollector
from ctdbpy.core.effects import Exit, LogLevel, NotifyServiceManager
from ctdbpy.core.events.events import Events
from ctdbpy.core.events.health import Health
from ctdbpy.core.failover.address_repair import AddressRepair
from ctdbpy.core.failover.addresses import Addresses
from ctdbpy.core.failover.connections import Connections
from ctdbpy.core.failover.home_nodes import Homes
from ctdbpy.core.failover.placements import PlacementReasons
from ctdbpy.core.failover.takeovers import Takeovers
from ctdbpy.core.failover.witness import Witness
from ctdbpy.core.fencing.device_monitor import FenceChecks
from ctdbpy.core.fencing.fencing import Fencing
from ctdbpy.core.fencing.indirect_isolation import ThirdNodes
from ctdbpy.core.fencing.shared_disk import SharedDisk
from ctdbpy.core.fencing.storage import Storage
from ctdbpy.core.fencing.watchdogs import Watchdogs
from ctdbpy.core.inputs import PublicAddress
from ctdbpy.core.jobs import Jobs
from ctdbpy.core.leader.monitor import LeaderLoop
from ctdbpy.core.leader.reachability import Reachability
from ctdbpy.core.membership.bans import Bans
from ctdbpy.core.membership.election.cluster_lock import ClusterLock
from ctdbpy.core.membership.election.lock_consistency import LockConsistency
from ctdbpy.core.membership.election.state_machine import Election
from ctdbpy.core.membership.flag_reasons import SelfReports
from ctdbpy.core.membership.flags import Flags
from ctdbpy.core.membership.flap_damping import Returns
from ctdbpy.core.membership.graceful_leave import Farewell
from ctdbpy.core.membership.lease import ServeLease
from ctdbpy.core.membership.links import Links
from ctdbpy.core.membership.notifications import Decisions
from ctdbpy.core.membership.profiles import EARLY_COMMITS, HEALTH_CHECKS, NodeProfiles
from ctdbpy.core.membership.quorum_config import Agreements
from ctdbpy.core.membership.rejected_heartbeats import Refusals
from ctdbpy.core.messaging.routing import Routing
from ctdbpy.core.procedures import Runner
from ctdbpy.core.records.attaches import Attaches
from ctdbpy.core.records.commits import Commits
from ctdbpy.core.records.freezes import Freezes
from ctdbpy.core.records.histories import Histories
from ctdbpy.core.records.lock_holders import Holders
from ctdbpy.core.records.pushes import Pushes
from ctdbpy.core.records.remote_commits import RemoteCommits
from ctdbpy.core.records.seqnums import Seqnums
from ctdbpy.core.records.serving import Serving
from ctdbpy.core.records.traverses import Traverses
from ctdbpy.core.records.vacuum import Vacuum
from ctdbpy.core.recovery.continuity import Continuity
from ctdbpy.core.recovery.joint_quorum import Agreeing
from ctdbpy.core.recovery.run import Recovery
from ctdbpy.core.recovery.stale_copies import StaleCopies
from ctdbpy.core.recovery.step_down import Fitness
from ctdbpy.core.sites.main_site import Sites
from ctdbpy.core.sites.reclaims import Reclaims
from ctdbpy.core.sites.remote_nodes import RemoteNodes
from ctdbpy.core.sites.rtt import Distances
from ctdbpy.core.state import State
from ctdbpy.wire.constants import INVALID_GENERATION, RunState


class _Machine(Protocol):
    """A component with a timer."""

    @property
    def deadline_s(self) -> float | None: ...

    def wake(self, now_s: float) -> None: ...


class Components:
    """All components of a node. Handlers of controls work with this object.

    Components interact in two ways: they call the dependencies that their constructors get here, and they
    read shared facts in `State`. A lambda refers to a component that is created later.
    """

    def __init__(self, state: State) -> None:
        self.state = state
        self.runner = Runner()
        self.routing = Routing(state)
        self.jobs = Jobs(state)
        self.events = Events(state)
        self.configuration = Configuration(state)
        self.flags = Flags(state, self.routing)
        self.farewell = Farewell(state, self.runner, self.routing, self.flags)
        self.health = Health(
            state, self.runner, self.routing, self.events, self.flags.change_own, self._is_releasing
        )
        self.profiles = NodeProfiles(state)
        self.keys = Keys(state, self.runner, self.routing)
        self.refusals = Refusals(state)
        self.agreements = Agreements(state)
        self.self_reports = SelfReports(state)
        self.bans = Bans(state, self.routing, self.self_reports)
        self.returns = Returns(state, self.runner, self.bans)
        self.links = Links(state, self.routing, self.returns)
        self.serve_lease = ServeLease(state)
        self.serving = Serving(state, self.runner, self.serve_lease.obstacle)
        self.holders = Holders(state)
        self.histories = Histories(state, self.runner, self.jobs)
        self.stale_copies = StaleCopies(state)
        self.freezes = Freezes(state, self.runner, self.jobs, self.holders, self.histories)
        self.attaches = Attaches(state, self.serving)
        self.pushes = Pushes(state)
        self.remote_commits = RemoteCommits(
            state,
            self.runner,
            self.serving,
            lambda database, buffer: self.remote_nodes.stored(database, buffer),
        )
        self.commits = Commits(
            state,
            self.runner,
            self.routing,
            self.jobs,
            self.pushes,
            self.histories,
            self.remote_commits,
            self.serving,
            lambda pnn: self.profiles.has_feature(pnn, EARLY_COMMITS),
        )
        self.reclaims = Reclaims(state, self.runner, self.jobs)
        self.seqnums = Seqnums(state, self.routing)
        self.traverses = Traverses(state, self.routing, self.jobs)
        self.vacuum = Vacuum(state, self.runner, self.routing, self.jobs)
        self.addresses = Addresses(state, self.runner, self.events.run)
        self.address_repair = AddressRepair(state, self.runner, self.addresses)
        self.connections = Connections(state, self.routing, self.addresses.table)
        self.placement_reasons = PlacementReasons(state)
        self.trials = Trials(state, self.runner, self.configuration, self.reload_nodes, self._put_back)
        self.witness = Witness(state, self.runner, self.routing)
        self.homes = Homes(state, self.runner)
        self.takeovers = Takeovers(
            state,
            self.runner,
            self.routing,
            lambda pnn, why: self.bans.blame(pnn, self.bans.many, why),
            self.placement_reasons,
            self.homes.read,
            lambda pnn: self.profiles.has_feature(pnn, HEALTH_CHECKS),
        )
        self.decisions = Decisions(state)
        self.statistics_collector = StatisticsCollector(state)
        self.cluster_lock = ClusterLock(
            state,
            on_free=lambda leader, hold: self.lock_consistency.found_free(leader, hold),
            on_latency=self.statistics_collector.note_reclock,
            on_check_latency=self.statistics_collector.note_reclock_check,
        )
        self.lock_consistency: LockConsistency = LockConsistency(state, self.cluster_lock, self.flags)
        self.continuity = Continuity(state, self.cluster_lock)
        self.election = Election(state, self.cluster_lock, self.profiles.settle)
        self.watchdogs = Watchdogs(state, self.routing)
        self.third_nodes = ThirdNodes(state, self.routing)
        self.fence_checks = FenceChecks(state, self.runner)
        self.fencing = Fencing(state, self.runner, self.watchdogs, self.third_nodes, self.fence_checks)
        self.shared_disk = SharedDisk(state)
        self.storage = Storage(state, self.runner, self.routing, self.third_nodes)
        self.agreeing = Agreeing(state, self.cluster_lock)
        self.fitness = Fitness(state, self.bans)
        self.sites = Sites(state, self.agreements, self.serve_lease)
        self.distances = Distances(state, self.runner, self.routing, self.flags)
        self.remote_nodes: RemoteNodes = RemoteNodes(
            state,
            self.runner,
            self.routing,
            self.jobs,
            self.remote_commits,
            self.histories,
            self.takeovers.want,
        )
        #: The cluster has remote nodes, or had some since this node started.
        self._has_sites = False
        self.recovery = Recovery(
            state,
            self.runner,
            self.routing,
            self.jobs,
            self.bans,
            self.returns,
            self.fencing,
            self.agreeing,
            self.fitness,
            self.remote_nodes,
            self.histories,
            self.stale_copies,
            self.continuity,
            self.storage,
        )
        self.reachability = Reachability(state, self.bans)
        self.leader_loop = LeaderLoop(
            state,
            self.runner,
            self.routing,
            self.recovery,
            self.returns,
            self.reachability,
            self.fencing,
            self.agreeing,
        )
        self._machines: tuple[_Machine, ...] = (
            self.routing,
            self.links,
            self.agreements,
            self.trials,
            self.flags,
            self.health,
            self.serve_lease,
            self.cluster_lock,
            self.lock_consistency,
            self.fitness,
            self.election,
            self.leader_loop,
            self.addresses,
            self.address_repair,
            self.connections,
            self.takeovers,
            self.traverses,
            self.seqnums,
            self.vacuum,
            self.statistics_collector,
        )

    def _is_releasing(self) -> bool:
        return self.addresses.is_releasing

    async def reload_nodes(self) -> str:
        """Reload the list of nodes from the configuration. Returns an error, or ""."""
        read = await self.links.read_file()
        reason = read.error or self.links.reload(read)
        if not reason:
            self.fence_checks.begin()
        return reason

    def _put_back(self, addresses: tuple[PublicAddress, ...]) -> str:
        self.addresses.run_reason = "a change of the configuration was rolled back"
        return self.addresses.use(addresses)

    @property
    def deadline_s(self) -> float | None:
        """When the first timer or sleeping procedure is due."""
        first_s = self.runner.deadline_s
        for machine in self._machines:
            due_s = machine.deadline_s
            if due_s is not None and (first_s is None or due_s < first_s):
                first_s = due_s
        return first_s

    def wake(self, now_s: float) -> bool:
        """Run all timers that are due. Returns True if there were any."""
        self.runner.wake(now_s)
        woke = self.runner.has_ready
        for machine in self._machines:
            due_s = machine.deadline_s
            if due_s is not None and due_s <= now_s:
                machine.wake(now_s)
                woke = True
        return woke

    def settle(self) -> None:
        """Let each component react to changed facts. The caller repeats this until nothing changes."""
        # First, because the node that takes over these addresses waits only briefly until they are dropped
        # here.
        self.addresses.settle()
        if self._has_sites or self.state.sites.remote:
            self._settle_sites()
        self.histories.settle()
        self.stale_copies.settle()
        self.profiles.settle()
        self.keys.settle()
        self.freezes.settle()
        self.cluster_lock.settle()
        self.lock_consistency.settle()
        self.fitness.settle()
        self.election.settle()
        self.serve_lease.settle()
        self.decisions.settle()
        self.flags.settle()
        self.returns.settle()
        self.fencing.settle()
        self.shared_disk.settle()
        self.storage.settle()
        self.leader_loop.settle()
        if self._has_sites:
            # The leader may just have ended the leases of a remote node.
            self.serve_lease.settle()
        self.pushes.settle()
        self.serving.settle()
        self.commits.settle()
        self.health.settle()
        self.address_repair.settle()
        self.takeovers.settle()
        self.placement_reasons.settle()
        self.connections.settle()
        self.vacuum.settle()
        self.bans.settle()
        self.self_reports.settle()
        self.statistics_collector.note_timeouts(self.routing.timeouts, self.traverses.timeouts)

    def _settle_sites(self) -> None:
        self._has_sites = True
        self.sites.settle()
        if self.sites.is_outdated:
            self.sites.is_outdated = False
            self.freezes.invalidate()
            for database in self.state.databases.values():
                database.left_generation = INVALID_GENERATION
        self.distances.settle()

    def validate_membership(self) -> None:
        """Assert the invariants of docs/membership.md that one node can check."""
        self.election.validate()
        self.serve_lease.validate()
        self.cluster_lock.validate()
        self.lock_consistency.validate()

    def memory(self) -> MemoryReport:
        """An estimate of the memory that this node's tables use."""
        tables: dict[str, Sized | int] = {
            "controls waiting for other nodes": self.routing.outstanding,
            "jobs of workers": self.jobs.running,
            "clients waiting to attach": self.attaches.parked,
            "events that run or wait": self.events.running,
            "public addresses": self.addresses.table.entries,
        }
        return report(self.state, tables)

    def shut_down(self, reason: str) -> None:
        """Hand over the addresses, run the event `shutdown`, then exit. A second call does nothing."""
        state = self.state
        if state.runstate is RunState.SHUTDOWN:
            return
        state.log(LogLevel.NOTICE, f"shutting down: {reason}")
        state.runstate = RunState.SHUTDOWN
        state.emit(NotifyServiceManager("shutting down", False))
        self.self_reports.leave(reason)
        self.election.step_down("it shuts down")
        for name in ("init", "setup", "startup"):
            # These events only bring the node up. Shutting down must not wait for them.
            self.events.stop(name)
        self.runner.spawn("shut down", self._shut_down(reason))

    async def _shut_down(self, reason: str) -> None:
        handing = None
        if self.addresses.table.here and self.state.config.moves_addresses:
            self.addresses.drop_all("this node is shutting down")
            handing = self.runner.spawn("hand over", self.takeovers.hand_over())
        result = await self.events.run("shutdown")
        if not result.is_good:
            self.state.log(LogLevel.ERROR, result.text)
        if handing is not None:
            await handing
        await self.addresses.operations.finish()
        await self.farewell.say()
        await self.freezes.finish_histories()
        self.state.emit(Exit(0, reason))
