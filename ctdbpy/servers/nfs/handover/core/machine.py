# SPDX-License-Identifier: GPL-3.0-or-later
"""The hand-over on one node: `step(now_s, input) -> effects`.

However a role leaves its server, the order is the same:

1. All nodes begin a grace period.
2. The old server releases the role's state, or the file system evicts it.
3. The new server answers the role's clients, which reclaim.
4. The grace period ends when they have.

At a planned move the old server first counts what the clients hold. If that is no lock, only the new server
needs a grace period.

No node leads this. After each input, a node compares what it knows with what should be, and starts what is
missing. So a hand-over may be interrupted by another at any point.
"""

from __future__ import annotations

from typing import Final

from ctdbpy.servers.nfs.handover.core import effects, inputs, peers
from ctdbpy.servers.nfs.handover.core.effects import BlockPorts, Effect
from ctdbpy.servers.nfs.handover.core.grace import Grace
from ctdbpy.servers.nfs.handover.core.local_roles import LocalRoles
from ctdbpy.servers.nfs.handover.core.lock_node import LockManager
from ctdbpy.servers.nfs.handover.core.model import (
    LOCK_NODE,
    Record,
    Records,
    Report,
    home_role,
    is_address,
    is_home,
)
from ctdbpy.servers.nfs.handover.core.orphans import Orphans
from ctdbpy.servers.nfs.handover.core.roles import ARRIVING, DEPARTING, OPEN, Phase
from ctdbpy.servers.nfs.handover.core.stalls import Stalls
from ctdbpy.servers.nfs.handover.core.state import NEVER, State

_BUSY_STEP_S: Final = 0.25
#: What an event script has announced counts for this long, which is as long as an event may take.
_ANNOUNCEMENT_S: Final = 30.0
#: An address waits this long for its release. Its next node waits for the rest, and only with NFS.
_RELEASE_WAIT_S: Final = 1.0
#: A server is stopped after this time, whether it has released its state or not.
_STOP_WAIT_S: Final = 3.0
#: NFS is served without the database after this time on the service clock.
_DATABASE_TIMEOUT_S: Final = 10.0
#: A lock node that has been without cluster and addresses for this long has certainly been replaced.
_CUT_OFF_S: Final = 20.0
#: The process outlives its daemon by at most this time.
_EXIT_TIMEOUT_S: Final = 45.0


class Handover:
    """first_serial: differs from the serials of this node's earlier processes."""

    def __init__(self, pnn: int, now_s: float, first_serial: int) -> None:
        self.state = state = State(pnn, now_s)
        self._peers = peers.Peers(state, first_serial)
        self._grace = Grace(state)
        self._orphans = Orphans(state, self._peers)
        self._locks = LockManager(state, self._peers)
        self._stalls = Stalls(state)
        self.roles = LocalRoles(
            state, self._peers, self._locks, self._stalls, self._is_enforcing, self._is_blocked
        )
        self._hosted: frozenset[str] = frozenset()
        #: By address: whether a script has announced that it comes or goes, and until when that counts.
        self._announced: dict[str, tuple[bool, float]] = {}
        self._stopping_until_s = NEVER
        self._requests: dict[inputs.Requested, float] = {}
        #: None while that is unknown or changing.
        self._blocked: BlockPorts | None = None
        #: Until the traits and the addresses are known, the rules of an earlier process have to stay.
        self._has_traits = self._has_addresses = False
        #: The servers that have ended, and are not evicted yet.
        self._ended: frozenset[str] = frozenset()
        self._in_use_s = now_s
        #: The addresses whose clients were given up during the server's grace period. It cannot forget them
        #: before that ends, and would let them reclaim locks that others have had meanwhile.
        self._barred: set[str] = set()

    def step(self, now_s: float, event: inputs.Input) -> list[Effect]:
        """Handle one input. The effects have to be started in their order."""
        was_in_grace = bool(self._grace.reason) and self._grace.is_running
        self.state.advance(now_s)
        if was_in_grace and self._grace.has_expired:
            self._stalls.on_grace_missed()
            self.roles.on_stalled()
        self._handle(event)
        self._reconcile()
        found, self.state.effects = self.state.effects, []
        return found

    @property
    def deadline_s(self) -> float:
        """When `Woken` is due."""
        return self.state.now_s + (_BUSY_STEP_S if self._is_busy else peers.INTERVAL_S)

    @property
    def is_idle(self) -> bool:
        """Whether nothing is being handed over, no job has failed, and all peers report."""
        return not (self._is_busy or self.state.errors or self._peers.unheard)

    @property
    def grace_reason(self) -> str:
        """Why this node's server has to be in a grace period, or ""."""
        return self._grace.reason

    @property
    def _is_busy(self) -> bool:
        return bool(self._grace.reason or self._requests or not self.roles.are_settled)

    def validate(self) -> None:
        """Assert what holds after each step."""
        self.roles.validate()
        own, ports = self._peers.own, self._ports()
        assert own.serving | own.leaving | own.arriving == self.roles.by_name.keys()
        assert self._grace.reason or not own.needs_grace
        for name, role in self.roles.by_name.items():
            is_waiting = role.awaited and role.phase not in DEPARTING
            assert self._grace.reason or not is_waiting or not self.state.is_active, role
            if role.phase not in OPEN:
                assert name != LOCK_NODE or ports.all_locks, role
                assert not (is_address(name) and role.awaited & role.v4.keys()) or name in ports.nfs, role

    # -- inputs ------------------------------------------------------------------------------

    def _handle(self, event: inputs.Input) -> None:
        state = self.state
        match event:
            case inputs.Woken():
                pass
            case inputs.ClusterChanged():
                has_changed = (state.nodes.keys(), state.is_recovering) != (
                    event.nodes.keys(),
                    event.is_recovering,
                )
                state.nodes, state.is_recovering = event.nodes, event.is_recovering
                self._hosted, state.configured = event.addresses, event.configured
                state.remote, state.left_out, state.routed = event.remote, event.left_out, event.routed
                self._has_addresses = True
                if has_changed:
                    self._peers.drop_doubtful()
            case inputs.DaemonEnded():
                state.has_daemon, self._in_use_s = False, state.now_s
                self._announced.clear()
                self._handle(inputs.ClusterChanged({}, frozenset(), state.configured, is_recovering=True))
            case inputs.RequestsHeld():
                if role := self.roles.by_name.get(event.address):
                    role.held_until_s = state.now_s + _ANNOUNCEMENT_S
            case inputs.ServerChanged():
                state.traits, self._has_traits = event.traits, True
                if event.server != state.server:
                    self._on_new_server(event.server)
            case inputs.StartFailed():
                state.warn("the NFS server has ended before it answered")
                self._ended |= {event.server}
            case inputs.ReportReceived():
                self._peers.on_report(event.pnn, event.report)
            case inputs.RecordsRead():
                self._bar_given_up(event.records)
                state.records = event.records
                if not state.has_records:
                    self.roles.resume()
                state.has_records = True
            case inputs.ClientsChanged():
                self.roles.observe_soon()
            case inputs.ClientsObserved():
                self.roles.on_observed(event)
            case inputs.SentinelsTried():
                self.roles.sentinels = event.status
            case inputs.StorageChecked():
                if event.server == state.server:
                    self._stalls.on_checked(is_stalled=event.is_stalled)
                if self._stalls.is_stalled:
                    self.roles.on_stalled()
            case inputs.Requested():
                self._on_request(event)
            case inputs.Finished():
                self._on_finished(event.job, event.error)

    def _bar_given_up(self, new: Records) -> None:
        for name, old in self.state.records.roles.items():
            if is_address(name) and old.v4 and not new.of(name).server:
                self._barred.add(name)
        # Clients that another node has recorded since have to reclaim.
        self._barred = {name for name in self._barred if not new.of(name).v4}

    def _on_new_server(self, server: str) -> None:
        if self.state.server:
            self.state.log("the NFS server has ended")
            self._ended |= {self.state.server}
            self._orphans.on_move()
        self.state.server = server
        if server:
            self._stopping_until_s = NEVER
        self._grace.on_server_changed()
        self._stalls.reset()
        self.roles.on_server_changed()

    def _on_request(self, request: inputs.Requested) -> None:
        until_s = self.state.now_s + _ANNOUNCEMENT_S
        self._requests[request] = self.state.now_s
        match request.action:
            case "take" | "release":
                self._announced[request.address] = (request.action == "take", until_s)
                self._orphans.on_move()
            case "move":
                self._orphans.on_move()
            case "evict":
                self._peers.drop_doubtful()
                self._orphans.on_move()
            case "stop":
                self._stopping_until_s = until_s
            case "start":
                self._stopping_until_s = NEVER
            case "stopped":
                pass

    def _on_finished(self, job: effects.Job, error: str) -> None:
        began_s = self.state.finish(job, error)
        if isinstance(job, effects.BeginGrace | effects.RenewGrace | effects.Admit | effects.Release):
            self._grace.on_called()
        match job:
            case effects.BeginGrace() | effects.RenewGrace():
                if not error:
                    self._grace.on_renewed(began_s)
            case effects.Admit():
                self.roles.on_admitted(job, error)
            case effects.Release():
                self.roles.on_released(job, error)
            case effects.BlockPorts():
                self._blocked = job  # A host without nftables goes on, and `monitor` reports the error.
            case effects.RouteLocks():
                self._locks.on_routed(job, error)
            case effects.Notify():
                if not error:
                    self._locks.on_notified(job)
                    self.roles.on_notified(job, began_s)
            case effects.Evict():
                if not error or self.state.server:  # A new server ends the sessions of the last one itself.
                    self._ended -= job.servers
            case effects.Observe() | effects.Commit() | effects.CheckStorage():
                pass

    # -- what should be ----------------------------------------------------------------------

    def _reconcile(self) -> None:
        state = self.state
        self._announced = {
            address: (comes, until_s)
            for address, (comes, until_s) in self._announced.items()
            if comes != (address in self._hosted) and state.now_s < until_s
        }
        if state.is_in_service or self._hosted:
            self._in_use_s = state.now_s
        if not self._grace.may_be_running:
            self._barred.clear()
        self._peers.reconcile()
        has_changed = True
        while has_changed:
            # A role waits for the confirmation of a report that has its current phase.
            self._locks.reconcile(self._addresses)
            self._publish()
            has_changed = self.roles.advance(self._wanted())
        may_block = self._has_traits and self._has_addresses
        if may_block and self._blocked != (ports := self._ports()) and state.start(ports):
            self._blocked = None
        if self._ended and self._is_safe_to_free():
            state.start(effects.Evict(self._ended))
        if self._grace.reason and not self._grace.is_delayed:
            self._stalls.check(self._blocked if self._is_blocked() else None)
        elif not self._grace.is_running:
            self._stalls.reset()
        self.roles.start_jobs()
        self._commit()
        for request, since_s in list(self._requests.items()):
            if self._is_ready_for(request, state.now_s - since_s) or state.now_s > since_s + _ANNOUNCEMENT_S:
                del self._requests[request]
                state.effects.append(effects.Answer(request.request_id))
        if not state.has_daemon and (self._is_drained or state.now_s > self._in_use_s + _EXIT_TIMEOUT_S):
            state.effects.append(effects.Exit())

    @property
    def _addresses(self) -> set[str]:
        """The public addresses that this node has, as soon as their scripts have ended."""
        coming = {address for address, (comes, _) in self._announced.items() if comes}
        return coming | (self._hosted - self._announced.keys())

    @property
    def _is_informed(self) -> bool:
        return self._peers.are_known and (
            self.state.has_records or self.state.service_s > _DATABASE_TIMEOUT_S
        )

    @property
    def _has_server(self) -> bool:
        return bool(self.state.server) and self.state.now_s >= self._stopping_until_s

    @property
    def _is_drained(self) -> bool:
        return not (
            self.roles.by_name or self.roles.sentinels or self._ended or "routing" in self.state.running
        )

    def _wanted(self) -> set[str]:
        """The roles that this node's server should have."""
        state = self.state
        if not (self._has_server and state.has_daemon and self._is_informed):
            return set()
        is_lock_node = self._locks.is_here and state.now_s < self._in_use_s + _CUT_OFF_S
        return {*self._addresses, home_role(state.pnn), *[LOCK_NODE] * is_lock_node}

    def _publish(self) -> None:
        """Update this node's report, and the grace period that follows from all reports."""
        state, roles = self.state, self.roles
        serving, lock_free = roles.names_in(OPEN) | roles.being_counted(), roles.lock_free()
        lock_role = roles.by_name.get(LOCK_NODE)
        self._orphans.reconcile()
        orphans = self._orphans.roles(serving, lock_free) if self._peers.are_known else []
        own = roles.needing_grace() + [role for role in orphans if state.records.of(role).pnn == state.pnn]
        others = [f"node {pnn}" for pnn, report in self._peers.live.items() if report.needs_grace]
        own += ["an unknown address"] * self._orphans.awaits_unknown
        local = roles.needing_local_grace()
        if not state.is_active:  # Its records and its service clock stand still.
            own, orphans, local = [role for role in roles.needing_grace() if not is_home(role)], [], []
        waiting, cannot_take = own + orphans + others + local, self._orphans.cannot_take
        self._grace.reconcile(
            f"clients of {waiting[0]} have to reclaim" if waiting else "",
            may_end_soon=cannot_take.issuperset(waiting),
        )
        report = Report(
            server=state.server if self._has_server else "",
            is_stopping=state.now_s < self._stopping_until_s,
            serving=serving,
            leaving=roles.names_in(DEPARTING),
            arriving=roles.names_in(ARRIVING),
            needs_grace=bool(own),
            lock_free=lock_free,
            cannot_take=cannot_take,
            epoch=self._locks.routed_epoch,
            notified=self._locks.notified,
            wants_notices=bool(lock_role and lock_role.phase is Phase.RECLAIMING),
            has_late_requests=any(role.has_late_requests for role in roles.by_name.values()),
        )
        is_checked = self._stalls.is_checked or not self._grace.reason
        self._peers.publish(report, confirms=self._is_enforcing() and is_checked)

    def _ports(self) -> BlockPorts:
        """The ports at which the server must not answer now."""
        state, roles = self.state, self.roles.by_name
        is_forwarding, blocks_all = state.traits.is_forwarding, self._grace.must_block
        nfs, locks = self._barred & {*self._hosted, *self._announced, *roles}, set()
        for address in filter(is_address, {*self._hosted, *self._announced, *roles}):
            role, record = roles.get(address), state.records.of(address)
            if role and role.phase in OPEN and not blocks_all:
                continue
            is_leaving = address not in self._addresses or (role and role.phase in DEPARTING)
            # The record is complete only when the last server has given the role up.
            is_unknown = not self._is_informed or self._peers.has_role(address)
            if (
                blocks_all
                or is_leaving
                or is_unknown
                or record.v4
                or address in self.roles.leftovers
                or (role and role.awaited & role.v4.keys())
            ):
                nfs.add(address)
            if not is_forwarding:
                locks.add(address)
        lock_role = roles.get(LOCK_NODE)
        all_locks = is_forwarding if lock_role is None else blocks_all or lock_role.phase not in OPEN
        return BlockPorts(frozenset(nfs), frozenset(locks), all_locks)

    def _is_blocked(self) -> bool:
        """Whether the kernel has the rules of `_ports`."""
        return self._blocked == self._ports()

    def _is_enforcing(self) -> bool:
        """Whether this node grants no new locks, if that is needed."""
        return not self._grace.is_missing or (self._grace.must_block and self._is_blocked())

    def _is_safe_to_free(self) -> bool:
        """Whether the file system may free the locks of this node's last server."""
        return self._is_enforcing() and self._peers.allow_release()

    def _commit(self) -> None:
        state = self.state
        if not (state.is_in_service and state.has_records) or "database" in state.running:
            return
        wanted = self._orphans.expired | self.roles.records()
        changes = {name: (state.records.of(name), new) for name, new in wanted.items()}
        changes = {name: change for name, change in changes.items() if change[0] != change[1]}
        lock_node = self._locks.change(self.roles.by_name.get(LOCK_NODE))
        job = effects.Commit(
            changes, (state.records.lock_node, lock_node) if lock_node else None, self._orphans.forgotten
        )
        if job == effects.Commit({}):
            state.errors.pop("database", None)
        elif state.start(job):
            for name, (old, new) in changes.items():
                if old.has_clients and new == Record() and not self._peers.unheard:
                    state.warn(f"no node serves {name}: its NFS clients lose their locks")

    def _is_ready_for(self, request: inputs.Requested, waited_s: float) -> bool:
        role = self.roles.by_name.get(request.address)
        # Without the rules, or if the next node may be starting, only the script's wait keeps the order.
        can_block = self._is_blocked() and "ports" not in self.state.errors
        match request.action:
            case "take":
                return self._is_enforcing() and (can_block or bool(role and role.phase in OPEN))
            case "release":
                may_go = can_block and not self._peers.unheard and waited_s >= _RELEASE_WAIT_S
                return self._is_blocked() if role is None else may_go and role.phase is not Phase.CLOSING
            case "move" | "evict":
                return self._peers.are_known and self._is_enforcing()
            case "stop":
                is_released = not self.roles.by_name or waited_s >= _STOP_WAIT_S
                is_safe = self._is_safe_to_free() and not self.roles.being_counted()
                return not self.state.server or (is_safe and is_released)
            case "stopped":
                return not self._ended
            case "start":
                # A new NFS-Ganesha frees the locks that its predecessor has in CephFS.
                is_evicting = self._ended and "storage" not in self.state.errors
                is_unused = self.state.has_records and not any(
                    r.has_clients for r in self.state.records.roles.values()
                )
                is_safe = is_unused or (self._is_informed and self._is_safe_to_free())
                return self._is_blocked() and is_safe and not is_evicting
