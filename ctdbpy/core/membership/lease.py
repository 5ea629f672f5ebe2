# SPDX-License-Identifier: GPL-3.0-or-later
"""Whether this node may serve, and how it suspends itself when it may not.

To serve, a node needs a leader that it can reach, and a lease: enough other nodes must acknowledge its
heartbeats. If it loses either, it suspends itself at once: it freezes every database and keeps the records.
Only a recovery by a leader with a quorum ends the suspension.

Source: docs/internals/membership.md; docs/decisions/005.
"""

from __future__ import annotations

from typing import Final

from ctdbpy.conditions import codes
from ctdbpy.conditions.condition import Condition
from ctdbpy.core import progress
from ctdbpy.core.deadlines import earliest
from ctdbpy.core.effects import Exit, LogLevel, UpdateGuard
from ctdbpy.core.inputs import LeaseLost, PeerState
from ctdbpy.core.model.roles import SERVICE_TRANSITIONS, ServiceState
from ctdbpy.core.procedures import Promise, Runner
from ctdbpy.core.state import LEAVING, NOBODY, FreezeState, Peer, State
from ctdbpy.wire.constants import RunState
from ctdbpy.wire.lock_holders import REPORT_INTERVAL_S

#: A suspended node exits if databases are not frozen, and its workers have made no progress for this time.
#: Freezing needs all record locks, and local clients hold those only for moments.
FREEZE_TIMEOUT_S: Final = 2.0
#: How long a node in a recovery may take to get its lease.
LEASE_WAIT_S: Final = 0.3
#: Exit code if databases cannot be frozen. The service manager restarts the daemon, which then gets its
#: databases from the other nodes.
EXIT_CANNOT_FREEZE: Final = 75
#: Reason until the guard says which nodes do not confirm. The log line waits `_REASON_WAIT_S` for it.
_NO_LEASE: Final = codes.NO_LEASE()
_REASON_WAIT_S: Final = 0.05


class NodeLease:
    """This node's right to serve. It keeps `state.lease`."""

    def __init__(self, state: State) -> None:
        self._state = state
        self._last_update: UpdateGuard | None = None
        #: The facts from which `_last_update` was made.
        self._last_inputs: tuple[object, ...] = ()
        self._leaderless_deadline_s: float | None = None
        self._freeze_began_s = 0.0
        #: The databases that were attached at that time.
        self._freezing: set[int] = set()
        self._freeze_deadline_s: float | None = None
        #: When a suspension is logged at the latest, even if the guard has not said why.
        self._log_deadline_s: float | None = None
        self._change: Promise[None] = Promise()
        #: Stopped or banned nodes with databases that are not frozen yet: since when the recovery waits for
        #: each node.
        self._leaving_s: dict[int, float] = {}

    # -- what the guard says ----------------------------------------------------------------------

    def on_lease_lost(self, loss: LeaseLost) -> None:
        """Suspend: others may continue without this node. The guard may say why only in a second input."""
        state = self._state
        state.lease.is_held = False
        if not state.policy.uses_leases:
            return
        if not loss.text:
            self.suspend(_NO_LEASE)
            return
        cause = codes.NO_LEASE_FROM_MAIN_SITE() if state.own.is_remote else loss.cause or _NO_LEASE
        cause = cause.with_facts(evidence=loss.text)
        if state.lease.suspended == _NO_LEASE:
            self._explain_suspension(cause)
        else:
            self.suspend(cause)
        self._log_suspension()

    def on_lease_held(self) -> None:
        """Enough other nodes acknowledge this node's heartbeats."""
        self._state.lease.is_held = True
        self.notify_change()

    def on_paused(self, seconds: float) -> None:
        """This host was paused.

        After `State.heartbeat_timeout_s` the others have declared it dead, whatever the quorum.
        """
        pause = codes.HOST_PAUSED(seconds=f"{seconds:.2f}")
        if seconds < self._state.heartbeat_timeout_s:
            self._state.log(LogLevel.NOTICE, pause.text)
            self._state.record_pause(self._state.pnn, seconds)
        else:
            self._state.lease.presumed_dead = pause.text
            self._state.lease.last_pause_s = self._state.now_s
            if self._state.lease.suspended == _NO_LEASE:
                # The daemon woke before its guard, and found the lease expired.
                self._explain_suspension(pause)
            elif self._state.lease.suspended:
                self._state.log(LogLevel.WARNING, pause.text)
            self.suspend(pause)

    def on_addresses_silenced(self, dropped: str) -> None:
        """The host has silenced the public addresses by itself. dropped: why it has removed them, or ""."""
        lease = self._state.lease
        lease.presumed_dead = lease.presumed_dead or "the lease on them has ended"
        lease.exclusion_reason = dropped or lease.exclusion_reason
        self.suspend(_NO_LEASE)

    # -- suspension ---------------------------------------------------------------------------------

    def suspend(self, reason: Condition) -> None:
        """Freeze all databases until the next recovery.

        A node that is suspended already keeps its first reason.
        """
        state = self._state
        if state.is_inactive:
            return
        # Other nodes may now recover without this one. A node that still starts may have copies, too.
        state.membership.distrust_copies()
        if state.lease.service is ServiceState.STARTING and not state.own.is_remote:
            return
        if not self._is_quiesced():
            # Needed again if a recovery thawed databases and then failed.
            state.lease.suspensions += 1
            self._begin_freeze()
            self._freeze_deadline_s = state.now_s + FREEZE_TIMEOUT_S
        if state.lease.service is ServiceState.SUSPENDED:
            if any(
                each.freeze in (FreezeState.THAWED, FreezeState.THAWING) for each in state.databases.values()
            ):
                # A recovery has thawed databases and is about to end. Ask for another one, or this node would
                # serve without a lease.
                state.request_recovery(reason.text)
            return
        self._enter(ServiceState.SUSPENDED, reason)
        self._log_deadline_s = state.now_s + _REASON_WAIT_S
        if reason != _NO_LEASE:
            self._log_suspension()
        state.request_recovery(reason.text)

    def _begin_freeze(self) -> None:
        self._freeze_began_s, self._freezing = self._state.now_s, set(self._state.databases)

    def _enter(self, service: ServiceState, reason: Condition | None = None) -> None:
        lease = self._state.lease
        assert service in SERVICE_TRANSITIONS[lease.service], f"{lease.service} cannot become {service}"
        lease.service, lease.suspended = service, reason

    def _explain_suspension(self, reason: Condition) -> None:
        """Replace `_NO_LEASE` with the cause that the guard reports. A late one gets a line of its own."""
        state = self._state
        self._log_deadline_s = state.now_s
        state.lease.suspended = reason
        if state.recovery_reason == _NO_LEASE.text:
            state.recovery_reason = reason.text
        self._log_suspension()

    def _log_suspension(self) -> None:
        if self._log_deadline_s is not None and self._state.lease.suspended:
            text = f"suspended until the next recovery, databases are frozen: {self._state.lease.suspended}"
            if evidence := self._state.lease.suspended.fact("evidence"):
                text += f" ({evidence})"
            # A node that shuts down gives up serving anyway.
            is_shutting_down = self._state.runstate is RunState.SHUTDOWN
            self._state.log(LogLevel.INFO if is_shutting_down else LogLevel.WARNING, text)
        self._log_deadline_s = None

    def link_down(self, pnn: int, reason: Condition) -> None:
        """The link to a node broke. If it was the leader, suspend: it will recover without this node."""
        if pnn == self._state.leader and self._state.policy.uses_leases:
            self.suspend(codes.LEADER_UNREACHABLE(leader=pnn, because=reason))

    def obstacle_to_serving(self) -> str:
        """Why this node must not serve now, "" if it may."""
        state = self._state
        if not state.policy.uses_leases:
            return ""
        if not state.lease.is_held:
            return "too few nodes acknowledge this node's heartbeats"
        if state.leader == NOBODY:
            return "no node leads"
        if state.leader != state.pnn and not state.nodes[state.leader].is_connected:
            return f"leader {state.leader} cannot be reached"
        return ""

    async def wait_for_lease(self, runner: Runner) -> str:
        """Wait up to `LEASE_WAIT_S` for a lease. Returns why this node still may not serve, or "".

        A node that has just returned gets its leases within that time. The wait ends with the leader, because
        the next one's recovery would have to wait for it.
        """
        state, leader = self._state, self._state.leader
        until_s = state.now_s + LEASE_WAIT_S + state.sites.extra_timeout_s.get(leader, 0.0)
        while (
            (obstacle := self.obstacle_to_serving())
            and state.now_s < until_s
            and leader in (state.leader, NOBODY)
        ):
            await runner.with_timeout(self.next_change(), until_s - state.now_s, None)
        return obstacle

    def on_recovered(self) -> None:
        """A recovery that included this node has ended: it may serve again."""
        state = self._state
        self._log_suspension()
        if state.lease.suspended:
            state.log(LogLevel.NOTICE, f"resumed service after a suspension: {state.lease.suspended}")
        self._enter(ServiceState.MEMBER)
        state.lease.presumed_dead = state.lease.exclusion_reason = ""
        participants = state.membership.participants
        state.membership.end_map(state.generation, participants | {*state.active(), *state.lmasters})

    # -- leader and guard -----------------------------------------------------------------------------

    def reconcile(self) -> None:
        """Send changed facts to the guard, and note since when no node has led."""
        state = self._state
        if state.leader != NOBODY or not state.policy.uses_leases or state.lease.suspended:
            self._leaderless_deadline_s = None
        elif self._leaderless_deadline_s is None:
            self._leaderless_deadline_s = state.now_s + state.heartbeat_timeout_s
            if state.policy.lock_is_quorum and (contender := state.unreachable_contender()) is not None:
                # That node has had no heartbeat from this one for some time, so it would not wait for its
                # lease to end.
                self.suspend(codes.LEADER_MAY_BE_ELSEWHERE(peer=contender))
        is_quiesced = self._is_quiesced()
        remote_peers = self._remote_peers() if state.sites.extra_timeout_s else ()
        # The core calls this after each step. Comparing facts is quicker than building an `UpdateGuard`.
        # `inputs` must hold every input of that update. Otherwise the guard misses a change.
        inputs = (
            *(state.leader, state.lock.is_stalled, state.policy, state.generation, state.capabilities),
            *(state.linked, state.is_inactive, state.sites.remote, is_quiesced, remote_peers),
            state.arbiter.vote_until_s,
            *state.membership.excluded_since_s,
        )
        if inputs == self._last_inputs:
            return
        self._last_inputs = inputs
        self.notify_change()
        leased = self._confirmed_peers()
        update = UpdateGuard(
            needed=self._confirmations_needed(leased),
            leader=state.leader if state.policy.uses_leases and state.is_following else NOBODY,
            linked=leased,
            quiesced=is_quiesced,
            generation=state.generation,
            keeps_addresses=state.keeps_addresses,
            remote_peers=remote_peers,
            vote_until_s=state.arbiter.vote_until_s,
        )
        if update != self._last_update:
            self._last_update = update
            if not update.needed and update.leader == NOBODY:
                state.lease.is_held = True
            state.emit(update)

    def _remote_peers(self) -> tuple[tuple[int, int, bool], ...]:
        sites = self._state.sites
        return tuple(
            (pnn, round(1000 * each), pnn in sites.leased) for pnn, each in sites.extra_timeout_s.items()
        )

    def _confirmations_needed(self, leased: tuple[int, ...]) -> int:
        """How many other nodes have to acknowledge this node's heartbeats."""
        state, remote = self._state, self._state.sites.remote
        return state.policy.confirmations_needed(
            [pnn for pnn in leased if pnn not in remote],
            len(state.linked - remote),
            has_leader=state.leader != NOBODY and not state.lock.is_stalled,
        )

    def _confirmed_peers(self) -> tuple[int, ...]:
        """Nodes whose heartbeats the guard acknowledges: connected ones that the map does not omit."""
        state = self._state
        leader = state.peer(state.leader)
        if state.is_inactive and leader is not None and leader.is_connected:
            # A stopped or banned node confirms only its leader.
            return () if state.is_leader else (leader.pnn,)
        return tuple(
            node.pnn
            for node in state.others()
            if node.pnn in state.linked and node.pnn not in state.membership.excluded_since_s
        )

    # -- nodes outside a new map --------------------------------------------------------------------

    def revoke_leases_except(self, members: set[int]) -> float:
        """Stop confirming leases to all but the new members; returns the seconds until the last one ends.

        Every member does so before it accepts the map, so no other node keeps a majority. Stopped
        and banned nodes still get confirmations, because they count for the quorum. The recovery waits as
        long for them to freeze their databases.
        """
        state = self._state
        if not state.policy.uses_leases or state.own.is_remote:
            return 0.0
        # Also without a link: such a node may still have a lease, and databases that are not frozen.
        leaving = [node.pnn for node in state.main_others() if node.flags & LEAVING]
        self._leaving_s = {
            pnn: self._leaving_s.get(pnn, state.now_s)
            for pnn in leaving
            if state.liveness.peers.get(pnn) is PeerState.LIVE
        }
        excluded = [
            node
            for node in state.main_others()
            # The leader takes part even if it is in no map and announces no members, as ctdbd.
            if node.pnn not in members and node.pnn != state.leader and not node.flags & LEAVING
        ]
        state.membership.exclude({node.pnn for node in excluded if node.is_connected}, state.now_s)
        left_s = [self._lease_left_s(node) for node in excluded]
        left_s += [since_s + state.heartbeat_timeout_s - state.now_s for since_s in self._leaving_s.values()]
        return max(left_s, default=0.0)

    def next_change(self) -> Promise[None]:
        """A promise that is done when the leader changes, or the guard reports a change of some node."""
        if self._change.done:
            self._change = Promise()
        return self._change

    def notify_change(self) -> None:
        """End the waits for `next_change`."""
        self._change.resolve(None)

    def _lease_left_s(self, node: Peer) -> float:
        state = self._state
        if state.liveness.peers.get(node.pnn) is not PeerState.LIVE:
            # It has no lease: its databases are frozen, it has ended, it was silent for too long, or it has
            # no guard at all.
            return 0.0
        since_s = state.membership.excluded_since_s.get(
            node.pnn, state.liveness.link_broken_since_s.get(node.pnn, 0.0)
        )
        return max(0.0, since_s + state.heartbeat_timeout_s - state.now_s)

    def _is_quiesced(self) -> bool:
        state = self._state
        if not state.lease.suspended and not state.is_inactive:
            return False
        if state.holds_addresses:
            return False
        serving = (each.has_served or each.connections for each in state.clients.values())
        if state.is_inactive and state.parts.has_disk_error and not any(serving):
            # No freeze can open the files, so all nodes would wait in vain. Nor can a new server.
            return True
        return all(database.is_frozen for database in state.databases.values())

    def _exit_unless_frozen(self) -> None:
        """Exit if a database cannot be frozen: local clients could still change it.

        Those clients exit with the daemon. A freeze that keeps out all but the holders of some records is
        enough: these usually wait for another database, which the next recovery gives them.
        """
        state = self._state
        unfrozen = [each.name for each in state.databases.values() if not each.is_closed]
        if state.lease.suspended and not state.membership.map_is_new and unfrozen:
            waited_s = state.now_s - self._freeze_began_s
            text = f"cannot suspend: {len(unfrozen)} databases are not frozen after {waited_s:.0f} s"
            state.log(
                LogLevel.ERROR,
                f"{text} ({', '.join(sorted(unfrozen)[:3])} …); see which programs lock their files",
            )
            state.emit(Exit(EXIT_CANNOT_FREEZE, text))

    def on_lock_lost(self, reason: str) -> None:
        """Suspend if the cluster lock is the quorum: its next holder does not wait for this node."""
        if self._state.policy.lock_is_quorum:
            self.suspend(codes.LOCK_LOST(why=reason))

    def validate(self) -> None:
        """Assert that this node serves only as a member, with its leases and a leader."""
        state, lease = self._state, self._state.lease
        assert bool(lease.suspended) is (lease.service is ServiceState.SUSPENDED), lease
        if lease.service is not ServiceState.MEMBER:
            assert not state.membership.trusted_generations, lease
        if state.is_recovering:
            return
        assert lease.service is ServiceState.MEMBER, lease
        assert not state.is_inactive
        assert state.generation in state.membership.trusted_generations
        if state.policy.uses_leases:
            assert lease.is_held
            assert state.leader != NOBODY or self._leaderless_deadline_s is not None

    @property
    def deadline_s(self) -> float | None:
        """When `wake` has something to do."""
        return earliest(self._leaderless_deadline_s, self._freeze_deadline_s, self._log_deadline_s)

    def wake(self, now_s: float) -> None:
        """Log a suspension that is not logged yet, check that databases are frozen, suspend if no node leads.

        A new leader would not count on a node that has been without a leader for so long.
        """
        if self._log_deadline_s is not None and now_s >= self._log_deadline_s:
            self._log_suspension()
        if self._freeze_deadline_s is not None and now_s >= self._freeze_deadline_s:
            was_paused = now_s - self._freeze_deadline_s > REPORT_INTERVAL_S
            unfrozen = {each.db_id for each in self._state.databases.values() if not each.is_closed}
            if was_paused or unfrozen - self._freezing:
                # The workers have had no time to freeze: this host was paused, or a database is new.
                self._begin_freeze()
            due_s = progress.deadline_s(
                self._freeze_began_s, self._state.progress.workers_s, FREEZE_TIMEOUT_S
            )
            self._freeze_deadline_s = due_s if due_s > now_s else None
            if self._freeze_deadline_s is None:
                self._exit_unless_frozen()
        if self._leaderless_deadline_s is not None and now_s >= self._leaderless_deadline_s:
            self._leaderless_deadline_s = None
            self.suspend(codes.NO_LEADER())
