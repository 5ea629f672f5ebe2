# SPDX-License-Identifier: GPL-3.0-or-later
"""All parts of one node's core, and the order in which they run."""

from __future__ import annotations

from typing import Protocol

from ctdbpy.conditions.condition import Condition
from ctdbpy.core.arbitration.client import ArbiterClient
from ctdbpy.core.configuration.cluster_keys import ClusterKeys
from ctdbpy.core.configuration.cluster_pause import ClusterPause
from ctdbpy.core.configuration.drift import ConfigurationDrift
from ctdbpy.core.configuration.rollback import CommitConfirm
from ctdbpy.core.diagnostics.memory import shallow_size, talloc_report
from ctdbpy.core.diagnostics.statistics import StatisticsCollector
from ctdbpy.core.effects import Disconnect, Exit, LogLevel, NotifyServiceManager
from ctdbpy.core.events.absence import AbsenceEvents
from ctdbpy.core.events.events import Events
from ctdbpy.core.events.health import HealthMonitor
from ctdbpy.core.failover.address_repair import AddressRepair
from ctdbpy.core.failover.addresses import LocalAddresses
from ctdbpy.core.failover.connections import TickleLists
from ctdbpy.core.failover.failback import FailbackGuard
from ctdbpy.core.failover.forwarding.backend import Backend
from ctdbpy.core.failover.forwarding.forwarder import Forwarder
from ctdbpy.core.failover.forwarding.idle_clients import IdleClients
from ctdbpy.core.failover.home_nodes import HomeNodes
from ctdbpy.core.failover.placements import PlacementReasons
from ctdbpy.core.failover.takeovers import Takeovers
from ctdbpy.core.failover.witness import WitnessNotifier
from ctdbpy.core.fencing.device_monitor import FenceDeviceMonitor
from ctdbpy.core.fencing.fencing import Fencing
from ctdbpy.core.fencing.indirect_isolation import IndirectIsolation
from ctdbpy.core.fencing.mounts import MountMonitor
from ctdbpy.core.fencing.pending import PendingFences
from ctdbpy.core.fencing.power_on import PowerRestorer
from ctdbpy.core.fencing.power_status import PowerStatus
from ctdbpy.core.fencing.shared_disk import SharedDisk
from ctdbpy.core.fencing.storage import StorageRelease
from ctdbpy.core.fencing.watchdogs import Watchdogs
from ctdbpy.core.inputs import InterfacesChanged, PeerStateChanged, PublicAddressEntry
from ctdbpy.core.jobs import Jobs
from ctdbpy.core.leader.monitor import ClusterMonitor
from ctdbpy.core.leader.partial_failures import PartialFailures
from ctdbpy.core.leader.reachability import Reachability
from ctdbpy.core.leader.serving_alone import ServingAlone
from ctdbpy.core.membership.bans import Bans
from ctdbpy.core.membership.deletions import Deletions
from ctdbpy.core.membership.election.cluster_lock import ClusterLock
from ctdbpy.core.membership.election.lock_consistency import LockConsistency
from ctdbpy.core.membership.election.state_machine import Election
from ctdbpy.core.membership.flag_reasons import BanCause, FlagReasons
from ctdbpy.core.membership.flags import Flags
from ctdbpy.core.membership.flap_damping import FlapDamping
from ctdbpy.core.membership.graceful_leave import GracefulLeave
from ctdbpy.core.membership.lease import NodeLease
from ctdbpy.core.membership.links import PeerLinks
from ctdbpy.core.membership.notifications import MembershipNotifier
from ctdbpy.core.membership.profiles import NodeProfiles
from ctdbpy.core.membership.promptness import Promptness
from ctdbpy.core.membership.quorum_config import QuorumStore
from ctdbpy.core.membership.rejected_heartbeats import RejectedHeartbeats
from ctdbpy.core.membership.releases import ReleaseCheck
from ctdbpy.core.messaging.process_checks import ProcessChecks
from ctdbpy.core.messaging.remote_processes import RemoteProcesses
from ctdbpy.core.messaging.routing import ControlRouter
from ctdbpy.core.procedures import Runner
from ctdbpy.core.records.attaches import Attaches
from ctdbpy.core.records.commits import Commits
from ctdbpy.core.records.directories import Directories
from ctdbpy.core.records.freezes import Freezes
from ctdbpy.core.records.histories import Histories
from ctdbpy.core.records.lock_holders import FreezeBlockers
from ctdbpy.core.records.pushes import PushPolicy
from ctdbpy.core.records.remote_commits import RemoteCommits
from ctdbpy.core.records.scrub import Scrub
from ctdbpy.core.records.seqnums import Seqnums
from ctdbpy.core.records.serving import EarlyServing
from ctdbpy.core.records.stuck_holders import StuckHolders
from ctdbpy.core.records.traverses import Traverses
from ctdbpy.core.records.vacuum import Vacuum
from ctdbpy.core.recovery.continuity import Continuity
from ctdbpy.core.recovery.joint_quorum import JointQuorum
from ctdbpy.core.recovery.run import Recovery
from ctdbpy.core.recovery.stale_copies import StaleCopies
from ctdbpy.core.recovery.step_down import StepDown
from ctdbpy.core.sites.main_site import MainSite
from ctdbpy.core.sites.reclaims import RecordReclaimer
from ctdbpy.core.sites.remote_nodes import RemoteNodes
from ctdbpy.core.sites.rtt import RttMonitor
from ctdbpy.core.state import State
from ctdbpy.wire.constants import INVALID_GENERATION, RunState


class _Timed(Protocol):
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
        self.routing = ControlRouter(state)
        self.jobs = Jobs(state)
        self.events = Events(state)
        self.configuration = ConfigurationDrift(state)
        self.flags = Flags(state, self.routing)
        self.graceful_leave = GracefulLeave(state, self.runner, self.routing, self.flags)
        self.health = HealthMonitor(
            state,
            self.runner,
            self.routing,
            self.events,
            self.flags.change_own,
            lambda: self.addresses.is_releasing,
            lambda faults: self.addresses.relapses.on_checked(faults),
            lambda: bool(self.addresses.table.entries),
        )
        self.absence = AbsenceEvents(
            state,
            self.runner,
            self.events,
            self.health.require_check,
            lambda reason: self.addresses.request_run(reason),
        )
        self.profiles = NodeProfiles(state)
        self.releases = ReleaseCheck(state, self.runner, self.routing, self.link_down)
        self.keys = ClusterKeys(state, self.runner, self.routing)
        self.rejected_heartbeats = RejectedHeartbeats(state)
        self.quorum_store = QuorumStore(state)
        self.flag_reasons = FlagReasons(state)
        self.bans = Bans(state, self.routing, self.flag_reasons)
        self.flap_damping = FlapDamping(state, self.runner, self.bans)
        self.links = PeerLinks(state, self.routing, self.flap_damping)
        self.lease = NodeLease(state)
        self.deletions = Deletions(state, self.quorum_store, self.lease)
        self.early_serving = EarlyServing(state, self.runner, self.lease.obstacle_to_serving)
        self.remote_processes = RemoteProcesses(state)
        self.process_checks = ProcessChecks(
            state, self.runner, self.routing, self.remote_processes, self.lease.obstacle_to_serving
        )
        self.freeze_blockers = FreezeBlockers(state)
        self.stuck_holders = StuckHolders(state)
        self.histories = Histories(state, self.runner, self.jobs)
        self.arbiter = ArbiterClient(state, self.runner, lambda: bool(self.stale_copies.awaited()))
        self.freezes = Freezes(state, self.runner, self.jobs, self.freeze_blockers, self.histories)
        self.attaches = Attaches(state, self.early_serving)
        self.pushes = PushPolicy(state)
        self.remote_commits = RemoteCommits(
            state,
            self.runner,
            self.early_serving,
            lambda database, buffer: self.remote_nodes.on_commit_stored(database, buffer),
        )
        self.commits = Commits(
            state,
            self.runner,
            self.routing,
            self.jobs,
            self.pushes,
            self.histories,
            self.remote_commits,
            self.early_serving,
        )
        self.reclaims = RecordReclaimer(state, self.runner, self.jobs)
        self.seqnums = Seqnums(state, self.routing)
        self.traverses = Traverses(state, self.routing, self.jobs)
        self.vacuum = Vacuum(state, self.runner, self.routing, self.jobs)
        self.directories = Directories(state, self.routing, self.jobs, self.freezes, self.vacuum)
        self.addresses: LocalAddresses = LocalAddresses(state, self.runner, self.events.run)
        self.address_repair = AddressRepair(state, self.runner, self.addresses)
        self.connections = TickleLists(state, self.routing, self.addresses.table)
        self.placement_reasons = PlacementReasons(state)
        self.rollback = CommitConfirm(
            state, self.runner, self.configuration, self.reload_nodes, self._restore_addresses
        )
        self.witness = WitnessNotifier(state, self.runner, self.routing)
        self.home_nodes = HomeNodes(state, self.runner)
        self.failback = FailbackGuard(
            state,
            self.runner,
            self.addresses.table,
            lambda request: self.events.run_action(request, is_trusted=True),
            self.addresses.request_run,
        )
        self.forwarder = Forwarder(
            state, self.runner, self.routing, self.addresses, lambda: self.takeovers.schedule()
        )
        self.backend = Backend(state, self.runner, self.routing, self.addresses, self.forwarder)
        self.idle_clients = IdleClients(
            state,
            self.runner,
            self.addresses,
            lambda request: self.events.run_action(request, is_trusted=True),
            self.backend,
        )
        self.takeovers: Takeovers = Takeovers(
            state,
            self.runner,
            self.routing,
            lambda pnn, why: self.bans.add_credits(pnn, self.bans.severe_credits, why),
            self.placement_reasons,
            self.home_nodes.read,
            self.forwarder.lists,
        )
        self.cluster_pause = ClusterPause(state, self.routing, self._on_cluster_resumed)
        self.notifications = MembershipNotifier(state)
        self.statistics_collector = StatisticsCollector(state)
        self.cluster_lock = ClusterLock(
            state,
            on_free=lambda leader, hold: self.lock_consistency.on_found_free(leader, hold),
            on_latency=self.statistics_collector.record_reclock_latency,
            on_check_latency=self.statistics_collector.record_reclock_check_latency,
        )
        self.lock_consistency: LockConsistency = LockConsistency(state, self.cluster_lock, self.flags)
        self.continuity = Continuity(state, self.cluster_lock)
        self.stale_copies: StaleCopies = StaleCopies(state, self.cluster_lock)
        self.election = Election(state, self.cluster_lock, self.profiles.reconcile)
        self.watchdogs = Watchdogs(state, self.routing)
        self.indirect_isolation = IndirectIsolation(state, self.routing)
        self.fence_monitor = FenceDeviceMonitor(state, self.runner)
        self.power_status = PowerStatus(state, self.runner, self.fence_monitor, self.on_peer_state)
        self.fencing = Fencing(
            state,
            self.runner,
            self.watchdogs,
            self.indirect_isolation,
            self.fence_monitor,
            lambda reason: self.bans.ban_for_failures(state.pnn, reason, BanCause.FAILURES),
        )
        self.pending_fences = PendingFences(state, self.runner, self.fencing, self.watchdogs)
        self.power_restorer = PowerRestorer(state, self.runner)
        self.shared_disk = SharedDisk(state, self.runner, self.routing)
        self.storage = StorageRelease(
            state, self.runner, self.routing, self.indirect_isolation, self.fence_monitor, self.events.run
        )
        self.mounts = MountMonitor(state, self.runner, self.events.run)
        self.partial_failures = PartialFailures(
            state, self.runner, Promptness(state, self.routing), self.addresses.table, self.bans, self.storage
        )
        self.scrub = Scrub(state, self.runner, self.histories)
        self.joint_quorum = JointQuorum(state, self.cluster_lock)
        self.step_down = StepDown(state, self.bans)
        self.sites = MainSite(state, self.quorum_store, self.lease)
        self.rtt = RttMonitor(state, self.runner, self.routing, self.flags)
        self.remote_nodes: RemoteNodes = RemoteNodes(
            state,
            self.runner,
            self.routing,
            self.jobs,
            self.remote_commits,
            self.histories,
            self.takeovers.schedule,
        )
        #: The cluster has remote nodes, or had some since this node started.
        self._has_sites = False
        self.recovery = Recovery(
            state,
            self.runner,
            self.routing,
            self.jobs,
            self.bans,
            self.flap_damping,
            self.fencing,
            self.joint_quorum,
            self.step_down,
            self.remote_nodes,
            self.histories,
            self.stale_copies,
            self.continuity,
            self.storage,
            self.arbiter,
        )
        self.reachability = Reachability(state, self.bans)
        self.monitor = ClusterMonitor(
            state,
            self.runner,
            self.routing,
            self.recovery,
            self.remote_nodes,
            self.flap_damping,
            self.reachability,
            ServingAlone(state, self.runner, self.bans),
            self.fencing,
            self.joint_quorum,
        )
        self._timed: tuple[_Timed, ...] = (
            self.routing,
            self.links,
            self.quorum_store,
            self.histories,
            self.rollback,
            self.flags,
            self.absence,
            self.health,
            self.lease,
            self.arbiter,
            self.cluster_lock,
            self.lock_consistency,
            self.step_down,
            self.election,
            self.pending_fences,
            self.shared_disk,
            self.monitor,
            self.addresses,
            self.address_repair,
            self.connections,
            self.cluster_pause,
            self.takeovers,
            self.traverses,
            self.seqnums,
            self.vacuum,
            self.statistics_collector,
        )

    def link_up(self, pnn: int) -> None:
        """The link to a node is up."""
        self.links.link_up(pnn)
        self.releases.link_up(pnn)
        self.election.link_up(pnn)
        self.connections.link_up(pnn)
        self.forwarder.link_up(pnn)

    def link_down(self, pnn: int, reason: Condition) -> None:
        """The link to a node has ended."""
        self.lease.link_down(pnn, reason)
        self.watchdogs.link_down(pnn)
        self.links.link_down(pnn, reason)
        self.profiles.link_down(pnn)
        self.traverses.node_gone(pnn)
        self.remote_processes.link_down(pnn)
        self.election.link_down(pnn)

    def on_peer_state(self, event: PeerStateChanged) -> None:
        """A node has a new state. If it counts as dead now, end its link."""
        reason = self.links.on_peer_state(event)
        self.lease.notify_change()
        if reason:
            self.state.emit(Disconnect(event.pnn, reason.text))
            self.link_down(event.pnn, reason)

    def on_host_changed(self, report: InterfacesChanged) -> None:
        """Interfaces or addresses have changed. A carrier that returns outdates the last health check."""
        without_link = [each for each in self.addresses.table.interfaces.values() if not each.has_link]
        self.address_repair.on_host_changed(report)
        self.forwarder.on_host_changed()
        if any(each.has_link for each in without_link):
            self.health.check_now()

    def _on_cluster_resumed(self) -> None:
        """A node without storage is banned before its addresses move. Only that ends its hung smbds."""
        self.partial_failures.evaluate()
        self.takeovers.schedule()

    async def reload_nodes(self) -> str:
        """Reload the list of nodes from the configuration. Returns an error, or ""."""
        read = await self.links.read_file()
        reason = read.error or self.links.reload(read)
        if not reason:
            self.fence_monitor.begin()
        return reason

    def _restore_addresses(self, addresses: tuple[PublicAddressEntry, ...]) -> str:
        self.addresses.takeover_run_reason = "a change of the configuration was rolled back"
        return self.addresses.configure(addresses)

    @property
    def deadline_s(self) -> float | None:
        """When the first timer or sleeping procedure is due."""
        first_s = self.runner.deadline_s
        for component in self._timed:
            due_s = component.deadline_s
            if due_s is not None and (first_s is None or due_s < first_s):
                first_s = due_s
        return first_s

    def wake(self, now_s: float) -> bool:
        """Run all timers that are due. Returns True if there were any."""
        self.runner.wake(now_s)
        woke = self.runner.has_ready
        for component in self._timed:
            due_s = component.deadline_s
            if due_s is not None and due_s <= now_s:
                component.wake(now_s)
                woke = True
        return woke

    def reconcile(self) -> None:
        """Let each component react to changed facts. The caller repeats this until nothing changes."""
        # First, because the node that takes over these addresses waits only briefly until they are dropped
        # here.
        self.addresses.reconcile()
        self.releases.reconcile()
        if self._has_sites or self.state.sites.remote:
            self._reconcile_sites()
        self.deletions.reconcile()
        self.histories.reconcile()
        self.stale_copies.reconcile()
        self.arbiter.reconcile()
        self.pending_fences.reconcile()
        self.profiles.reconcile()
        self.keys.reconcile()
        self.cluster_pause.reconcile()
        self.freezes.reconcile()
        self.cluster_lock.reconcile()
        self.lock_consistency.reconcile()
        self.step_down.reconcile()
        self.election.reconcile()
        self.lease.reconcile()
        self.notifications.reconcile()
        self.flags.reconcile()
        self.flap_damping.reconcile()
        self.fence_monitor.reconcile()
        self.fencing.reconcile()
        self.shared_disk.reconcile()
        self.storage.reconcile()
        self.mounts.reconcile()
        self.monitor.reconcile()
        if self._has_sites:
            # The leader may just have ended the leases of a remote node.
            self.lease.reconcile()
        self.pushes.reconcile()
        self.early_serving.reconcile()
        self.remote_processes.reconcile()
        self.process_checks.reconcile()
        self.commits.reconcile()
        self.absence.reconcile()
        self.health.reconcile()
        self.address_repair.reconcile()
        self.backend.reconcile()
        self.forwarder.reconcile()
        self.idle_clients.reconcile()
        self.takeovers.reconcile()
        self.placement_reasons.reconcile()
        self.connections.reconcile()
        self.vacuum.reconcile()
        self.bans.reconcile()
        self.flag_reasons.reconcile()
        self.statistics_collector.record_timeouts(self.routing.timeouts, self.traverses.timeouts)

    def _reconcile_sites(self) -> None:
        self._has_sites = True
        self.sites.reconcile()
        if self.sites.is_outdated:
            self.sites.is_outdated = False
            self.freezes.invalidate()
            for database in self.state.databases.values():
                database.inactive_generation = INVALID_GENERATION
        self.rtt.reconcile()

    def validate(self) -> None:
        """Assert the invariants of docs/internals/membership.md and recovery.md that one node can check."""
        state = self.state
        state.membership.validate(state.sites.remote, is_recovering=state.is_recovering)
        self.election.validate()
        self.lease.validate()
        self.arbiter.validate()
        self.cluster_lock.validate()
        self.lock_consistency.validate()
        self.monitor.validate()
        self.fencing.validate()
        self.recovery.validate()
        self.sites.validate()
        self.remote_nodes.validate()

    def memory_used(self) -> int:
        """Bytes in tables of nodes, databases and clients. Monitoring polls this, so it omits the rest."""
        return shallow_size(self.state.nodes, self.state.databases.values(), self.state.clients.values())

    def memory_report(self) -> str:
        """The memory of these tables, and of each component."""
        tables = {"nodes": self.state.nodes, "databases": self.state.databases, "clients": self.state.clients}
        return talloc_report(tables | {name: each for name, each in vars(self).items() if name[0] != "_"})

    def shut_down(self, reason: str) -> None:
        """Hand over the addresses, run the event `shutdown`, then exit. A second call does nothing."""
        state = self.state
        if state.runstate is RunState.SHUTDOWN:
            return
        state.log(LogLevel.NOTICE, f"shutting down: {reason}")
        state.runstate = RunState.SHUTDOWN
        state.emit(NotifyServiceManager("shutting down", False))
        self.flag_reasons.announce_shutdown(reason)
        self.election.step_down("it shuts down")
        for name in ("init", "setup", "startup", "catchup"):
            # These events only bring the node up. Shutting down must not wait for them.
            self.events.stop(name)
        self.runner.spawn("shut down", self._shut_down(reason))

    async def _shut_down(self, reason: str) -> None:
        if self.addresses.table.is_in_use and self.state.config.moves_addresses:
            self.backend.cut("", "this node is shutting down")
            if self.addresses.table.local:
                await self.takeovers.hand_over()
            await self.addresses.wait_for_releases()
            if self.addresses.table.is_in_use:
                self.addresses.drop_all("this node is shutting down")
        result = await self.events.run("shutdown")
        if not result.is_good:
            self.state.log(LogLevel.ERROR, result.text)
        await self.addresses.operations.wait_for_pending()
        await self.graceful_leave.leave()
        await self.freezes.finish_histories()
        await self.pending_fences.flush()
        self.state.emit(Exit(0, reason))
