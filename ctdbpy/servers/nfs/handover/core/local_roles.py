# SPDX-License-Identifier: GPL-3.0-or-later
"""The roles of this node's server, and the evidence on which each enters its next phase."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Collection, Iterable, Mapping
from dataclasses import dataclass, replace
from typing import Final

from ctdbpy.servers.nfs.client_names import owner_of
from ctdbpy.servers.nfs.handover.core import effects, grace, peers
from ctdbpy.servers.nfs.handover.core.inputs import ClientsObserved
from ctdbpy.servers.nfs.handover.core.leftovers import Leftovers
from ctdbpy.servers.nfs.handover.core.lock_node import LockManager
from ctdbpy.servers.nfs.handover.core.model import (
    LOCK_NODE,
    Record,
    SentinelStatus,
    host_of_client,
    is_address,
    is_home,
    may_hold_locks,
)
from ctdbpy.servers.nfs.handover.core.roles import ARRIVING, DEPARTING, OPEN, Phase, Role
from ctdbpy.servers.nfs.handover.core.stalls import Stalls
from ctdbpy.servers.nfs.handover.core.state import NEVER, State

_OBSERVE_S, _OBSERVE_RECLAIMS_S = 1.0, 0.5
#: Unless clients say that they have finished, the grace period is renewed for this long after the last
#: reclaim. What is left of it is the margin.
_QUIET_S: Final = 1.0
#: Until then, or until the server's grace period may end, another reclaim has it renewed again.
_WATCH_S: Final = 10.0
#: No client can keep all others waiting for longer by reclaiming.
_RECLAIM_MAX_S: Final = 600.0
#: An NFSv3 client that has been told and does not call for this long has no locks.
_V3_CALL_S: Final = 30.0
#: How long a role waits for the database, and for the last list of its clients.
_STORE_TIMEOUT_S: Final = 10.0
#: How long NFSv3 clients wait if a sentinel cannot be locked. GlusterFS releases locks after 42 s.
_NO_SENTINEL_S: Final = 60.0
_LOGGED_MAX: Final = 5


@dataclass(eq=False, repr=False)
class LocalRoles:
    """is_enforcing: this node grants no new locks. is_blocked: the ports are as the phases demand."""

    _state: State
    _peers: peers.Peers
    _locks: LockManager
    _stalls: Stalls
    _is_enforcing: Callable[[], bool]
    _is_blocked: Callable[[], bool]

    def __post_init__(self) -> None:
        self.by_name: dict[str, Role] = {}
        self.sentinels: Mapping[tuple[str, int], SentinelStatus] = {}
        self._taken = self._observations = self._reclaims = 0
        self._observed_s = self._reclaimed_s = NEVER
        #: NFSv4 clients of which the server has had several instances. The end of any deletes their entry.
        self._ambiguous: set[str] = set()
        #: An earlier process has run this server, so that any client may be ambiguous.
        self._is_inherited = False
        self.leftovers = Leftovers(self._state)
        #: By role that has left: `Role.lock_free`, until the next server has taken the role.
        self._departed: dict[str, frozenset[str]] = {}
        self._monitored: frozenset[str] = frozenset()
        self._swept: frozenset[str] = frozenset()
        self._held = effects.HoldSentinels(frozenset())
        self._acknowledged = effects.Acknowledge(frozenset())

    # -- questions ---------------------------------------------------------------------------

    @property
    def are_settled(self) -> bool:
        return all(role.phase is Phase.SERVING for role in self.by_name.values())

    def names_in(self, phases: Collection[Phase]) -> frozenset[str]:
        return frozenset(role.name for role in self._in(*phases))

    def being_counted(self) -> frozenset[str]:
        return _names(role for role in self.by_name.values() if role.is_being_counted)

    def needing_grace(self) -> list[str]:
        """The roles for which no node may grant new locks."""
        return [
            name
            for name, role in self.by_name.items()
            if (role.awaits_locks and role.quiet_s < _QUIET_S) or role.departs_with_locks
        ]

    def needing_local_grace(self) -> list[str]:
        """The roles whose clients reclaim here. A server takes even an open file only in a grace period."""
        unsettled = (role for role in self._in(*ARRIVING, *OPEN) if role.is_unsettled)
        return [role.name for role in unsettled if role.awaited or role.quiet_s < _QUIET_S]

    def lock_free(self) -> dict[str, frozenset[str]]:
        """By role that is arriving or has left: the hosts that are known to hold no lock."""
        moving = {role.name: role.lock_free for role in self._in(*ARRIVING, Phase.LEAVING, Phase.RELEASING)}
        return {name: hosts for name, hosts in (self._departed | moving).items() if hosts}

    def records(self) -> dict[str, Record]:
        """What this node wants in the database."""
        return {name: self._wanted_record(role) for name, role in self.by_name.items()}

    def validate(self) -> None:
        assert self._state.server or not self.by_name
        for role in self.by_name.values():
            role.validate()
            assert role.phase is not Phase.RELEASING or "release" in self._state.running, role
            assert role.phase is not Phase.ADMITTING or "clients" in self._state.running, role

    # -- inputs ------------------------------------------------------------------------------

    def on_server_changed(self) -> None:
        self.by_name.clear()
        self._ambiguous.clear()
        self.leftovers.on_server_changed()
        self._is_inherited = False
        self._monitored = frozenset()
        self._observations += 1  # A running one may be about the last server.

    def resume(self) -> None:
        """An earlier process may have left this server's roles in any phase. Hand them over again."""
        state, lock_node = self._state, self._state.records.lock_node
        self._is_inherited = bool(state.server)
        for name, record in sorted(state.records.roles.items()) if state.server else ():
            # A lock node is elected before it puts its name into the record.
            is_own = self._is_signed(name) or (name == LOCK_NODE and lock_node and lock_node.pnn == state.pnn)
            if is_own and record.has_clients and not is_home(name) and name not in self.by_name:
                role = self._add(name)
                role.adopt(record)
                role.was_open = True
                role.enter(Phase.CLOSING)
            elif is_address(name) and name not in self.by_name and state.traits.releases_by_address:
                self.leftovers.add(name, ())  # Only the earlier process knew which addresses have some.

    def observe_soon(self) -> None:
        self._observed_s = NEVER

    def on_observed(self, seen: ClientsObserved) -> None:
        if seen.number != self._observations:
            return
        self._monitored = seen.v3
        self.leftovers.on_observed(seen.holdings)
        has_progress, self._reclaims = seen.reclaims.count != self._reclaims, seen.reclaims.count
        if has_progress:
            self._reclaimed_s = self._state.service_s
        self._note_other_mounts(seen)
        for role in list(self.by_name.values()):
            awaited_before = set(role.awaited)
            if role.phase in (Phase.CLAIMING, *OPEN, Phase.CLOSING):
                self._update_clients(role, seen)
            if role.phase is Phase.RECLAIMING:
                self._weigh_reclaims(role, seen, has_progress=has_progress or role.awaited != awaited_before)
            elif role.stale_observation is not None and seen.number > role.stale_observation:
                role.finish_count(seen)
        counts = Counter(client for role in self.by_name.values() for client in role.known)
        self._ambiguous |= {client for client, count in counts.items() if count > 1}

    def on_stalled(self) -> None:
        for role in self.by_name.values():
            if role.has_state and not is_home(role.name):
                role.has_late_requests, role.lock_free = True, frozenset()
                if role.phase not in DEPARTING:
                    role.enter(Phase.CLOSING)

    def on_admitted(self, job: effects.Admit, error: str) -> None:
        if not error:
            self.leftovers.on_released(job.leftovers)
        for role in self._in(Phase.ADMITTING):
            if error and role.waited_s < self._state.traits.client_timeout_s:
                role.enter(Phase.PREPARING)
                continue
            self._state.log(
                f"clients of {role.name} may reclaim: {len(role.awaited)}, after {role.waited_s:.1f} s"
            )
            role.enter(Phase.RECLAIMING)
            role.active_s = self._state.now_s
            self._reclaimed_s = self._state.service_s

    def on_notified(self, job: effects.Notify, began_s: float) -> None:
        role = self.by_name.get(job.address)
        if role and not job.epoch and role.phase is Phase.RECLAIMING and began_s >= role.since_s:
            role.notified_s = self._state.service_s

    def on_released(self, job: effects.Release, error: str) -> None:
        state = self._state
        if not error:
            self.leftovers.on_released(job.v4)
        for role in self._in(Phase.RELEASING):
            if error and state.now_s < role.since_s + state.traits.client_timeout_s:
                role.enter(Phase.LEAVING)
                continue
            if error:
                state.warn(f"this node cannot release the state of the clients of {role.name}")
            else:
                state.log(f"this node has released the state of the clients of {role.name}")
            self._remove(role)

    # -- phases ------------------------------------------------------------------------------

    def advance(self, wanted: Collection[str]) -> bool:
        """Take each role at most one phase towards what is wanted. Returns whether any has changed."""
        before = {name: role.phase for name, role in self.by_name.items()}
        self._forget_departed()
        self._release_or_admit()
        for role in [each for each in self.by_name.values() if each.phase is before[each.name]]:
            if role.name not in wanted and role.phase not in DEPARTING:
                role.leave()
            elif role.phase is Phase.CLAIMING:
                self._finish_claim(role)
            elif role.phase is Phase.RECLAIMING and role.waited_s >= _RECLAIM_MAX_S:
                self._finish_reclaims(role)
            elif role.phase in DEPARTING:
                self._depart(role)
        for name in sorted(set(wanted) - self.by_name.keys() - before.keys()):
            self._add(name)
        return before != {name: role.phase for name, role in self.by_name.items()}

    def start_jobs(self) -> None:
        """Start what the phases need beside `Admit` and `Release`."""
        state, reclaiming, closing = self._state, self._in(Phase.RECLAIMING), self._in(Phase.CLOSING)
        is_due = state.now_s >= self._observed_s + (_OBSERVE_RECLAIMS_S if reclaiming else _OBSERVE_S)
        closed = _names(
            role for role in closing if (role.v4 or role.known) and role.stale_observation is not None
        )
        with_holdings = bool(closed) or self.leftovers.are_watched
        job = effects.Observe(self._observations + 1, bool(reclaiming), with_holdings, closed)
        if state.server and is_due and state.start(job):
            self._observations, self._observed_s = job.number, state.now_s
        for role in reclaiming:
            if is_address(role.name) and role.v3 and role.notified_s is None and self._is_blocked():
                state.start(effects.Notify(role.name, frozenset(role.v3), 0))
        self._sweep_locks()
        self._sweep_leftovers()
        roles = [role for role in self.by_name.values() if role.is_claimed and not is_home(role.name)]
        keys = {(role.name, role.number): role for role in roles}
        needed = {key for key, role in keys.items() if role.has_clients or role.name == LOCK_NODE}
        if (
            held := effects.HoldSentinels(frozenset(needed | (self._held.roles & keys.keys())))
        ) != self._held:
            self._held = held
            state.effects.append(held)
        unstored = {host for role in roles for host in role.v3.keys() - state.records.of(role.name).v3}
        hosts = self._monitored.union(*(role.v3 for role in roles)) - unstored
        if hosts != self._acknowledged.hosts:
            self._acknowledged = effects.Acknowledge(hosts)
            state.effects.append(self._acknowledged)

    def _wanted_record(self, role: Role) -> Record:
        state, stored = self._state, self._state.records.of(role.name)
        may_sign = role.phase not in DEPARTING and not self._peers.has_role(role.name)
        if role.is_claimed:
            return role.record if may_sign or self._is_signed(role.name) else stored
        if may_sign:
            return replace(stored, pnn=state.pnn, server=state.server)
        # An address without recorded clients is open from the start, and may leave before it is claimed.
        return replace(stored, v4=stored.v4.union(role.v4)) if role.phase in DEPARTING else stored

    def _add(self, name: str) -> Role:
        self._taken += 1
        self.by_name[name] = Role(self._state, name, self._taken, self._state.records.of(name))
        self.by_name[name].lock_free = self._departed.pop(name, frozenset())
        return self.by_name[name]

    def _remove(self, role: Role) -> None:
        self._departed[role.name] = role.lock_free
        del self.by_name[role.name]

    def _forget_departed(self) -> None:
        """The clients of a role can take locks again once another server has it."""
        state = self._state
        for name in list(self._departed):
            if state.records.of(name).pnn != state.pnn or self._peers.has_role(name):
                del self._departed[name]

    # -- arriving ----------------------------------------------------------------------------

    def _finish_claim(self, role: Role) -> None:
        state, lock_node = self._state, self._state.records.lock_node
        if self._peers.has_role(role.name):
            role.since_service_s, role.lock_free = state.service_s, frozenset()
            return
        role.lock_free = role.lock_free or self._peers.lock_free_hosts(role.name)
        is_stored = self._is_signed(role.name) and "database" not in state.running
        if role.name == LOCK_NODE:
            if not (is_stored and lock_node and lock_node.is_waiting):
                return
            state.log(f"this node is the lock node, epoch {lock_node.epoch}")
        elif not is_stored and role.waited_s < _STORE_TIMEOUT_S:
            return
        role.adopt(state.records.of(role.name))
        if is_home(role.name) and role.previous.server == state.server:
            # The server has kept its state.
            role.known, role.awaited = set(role.v4), set()
            role.is_unsettled = role.awaits_locks = False
        role.enter(Phase.PREPARING if role.awaited or role.name in self.leftovers else Phase.SERVING)

    def _is_prepared(self, role: Role) -> bool:
        traits = self._state.traits
        # Nothing extends the grace period of the kernel's server, so it begins when all clients can be told.
        is_early = role.name == LOCK_NODE and not traits.has_online_grace and not self._locks.can_notify_all
        is_early |= any(each.has_late_requests for each in (self._peers.own, *self._peers.live.values()))
        if is_early and role.waited_s < traits.client_timeout_s:
            return False
        if self._peers.may_miss_a_server and role.waited_s < peers.NOTICE_S:
            return False  # It may have late requests. This clock stands still until a recovery has decided.
        is_routed = role.name != LOCK_NODE or self._locks.is_routed_everywhere
        are_peers_ready = (is_routed and self._peers.have_confirmed()) or role.waited_s >= peers.TIMEOUT_S
        return are_peers_ready and role.waited_s >= self._storage_wait_s(role)

    def _storage_wait_s(self, role: Role) -> float:
        """How long the file system may keep the locks of the role's last server."""
        status, timeout_s = self.sentinels.get((role.name, role.number)), self._state.traits.release_timeout_s
        if status == "held" or is_home(role.name) or not role.awaits_locks:
            return 0.0
        if status not in ("failed", "none"):
            return timeout_s
        report = self._peers.everyone.get(role.previous.pnn)
        if report and report.server and report.server == role.previous.server:
            return 0.0  # That server still runs, and has released them.
        return min(timeout_s, _NO_SENTINEL_S if status == "failed" and role.v3 else 2 * peers.NOTICE_S)

    def _admit(self, roles: list[Role]) -> None:
        state = self._state
        awaited = frozenset(client for role in roles for client in role.awaited & role.v4.keys())
        has_v3 = any(role.v3 for role in roles)
        names, clients = _names(roles), state.records.v4_clients | awaited
        if state.start(effects.Admit(names, clients, awaited, has_v3, self.leftovers.clients_at(names))):
            self._ambiguous |= {client for role in self.by_name.values() for client in awaited & role.known}
            for role in roles:
                if self._storage_wait_s(role) >= _NO_SENTINEL_S:
                    state.warn(
                        f"no sentinel lock for {role.name} in {role.waited_s:.0f} s: clients may lose locks"
                    )
                role.enter(Phase.ADMITTING)

    def _weigh_reclaims(self, role: Role, seen: ClientsObserved, *, has_progress: bool) -> None:
        state, timeout_s = self._state, self._state.traits.client_timeout_s
        awaits_lock_holder = may_hold_locks(role.awaited, role.lock_free)
        is_active = has_progress or awaits_lock_holder
        if not state.traits.has_online_grace:
            timeout_s = state.traits.grace_s
        if role.notified_s is None:
            is_active = True
            if (
                not role.v3
                or (role.name == LOCK_NODE and self._locks.are_all_notified)
                or role.waited_s >= timeout_s
            ):
                role.notified_s = state.service_s
        elif state.service_s >= role.notified_s + _V3_CALL_S:
            self._give_up(role, role.awaited & role.v3.keys() - seen.v3)
        if role.waited_s >= timeout_s:
            self._give_up(role, role.awaited)
        if seen.reclaims.is_complete and not (is_active or role.v3):
            # All have said that they are done, so the renewal ends at once.
            role.active_s = min(role.active_s, state.now_s - _QUIET_S)
        elif is_active or (seen.reclaims.is_unfinished and state.service_s < self._reclaimed_s + timeout_s):
            role.active_s = state.now_s
        # Clients may not have reached this node while it was out of service, or had its ports blocked.
        is_reachable = state.is_in_service and self._is_blocked() and state.now_s >= role.held_until_s
        if not is_reachable or "grace" in state.errors:
            role.active_s = state.now_s
        role.quiet_s = state.now_s - role.active_s
        watch_s = max(_QUIET_S, min(_WATCH_S, state.traits.grace_s - grace.MARGIN_S))
        if role.quiet_s >= watch_s:
            role.awaits_locks = False
            if not role.awaited:
                self._finish_reclaims(role)

    def _finish_reclaims(self, role: Role) -> None:
        self._give_up(role, role.awaited)
        self._state.log(
            f"clients of {role.name} have reclaimed in {max(role.waited_s - role.quiet_s, 0):.1f} s"
        )
        role.is_unsettled = role.awaits_locks = False
        role.enter(Phase.SERVING)

    def _give_up(self, role: Role, clients: Collection[str]) -> None:
        if clients:
            hosts = sorted(set(map(host_of_client, clients)))
            more = f" and {len(hosts) - _LOGGED_MAX} more" * (len(hosts) > _LOGGED_MAX)
            self._state.warn(
                f"clients of {role.name} have not come to reclaim: {', '.join(hosts[:_LOGGED_MAX])}{more}"
            )
            role.give_up(clients)

    # -- serving -----------------------------------------------------------------------------

    def _note_other_mounts(self, seen: ClientsObserved) -> None:
        """An unmount deletes a client's entry for all addresses, even if that mount was never observed."""
        for unmounted_at, hosts in seen.unmounted.items():
            for role in self.by_name.values():
                if role.name != unmounted_at:
                    self._ambiguous |= {client for client in role.known if host_of_client(client) in hosts}

    def _update_clients(self, role: Role, seen: ClientsObserved) -> None:
        if (
            role.was_open
            and not is_home(role.name)
            and (role.name == LOCK_NODE) == self._state.traits.is_forwarding
        ):
            role.update_v3(seen)
        elif is_address(role.name) and role.phase is Phase.SERVING:
            role.v3.clear()  # 61.nlm-forward has been enabled.
        if role.name != LOCK_NODE:
            ambiguous = role.known if self._is_inherited else self._ambiguous
            role.update_v4(seen, ambiguous)

    def _sweep_locks(self) -> None:
        """Drop NFSv3 locks on a forwarder. A request that waited for the storage can outlast the release."""
        state = self._state
        is_forwarder = state.traits.has_online_grace and self._locks.routed_epoch and not self._locks.is_here
        self._swept &= self._monitored
        if is_forwarder and LOCK_NODE not in self.by_name and self._monitored - self._swept:
            job = effects.Release(state.server, frozenset(), {}, self._monitored, frozenset())
            if self._peers.own.server and self._peers.allow_release() and state.start(job):
                self._swept = self._monitored

    def _sweep_leftovers(self) -> None:
        """Release a lock that a delayed request has taken at an address that has left."""
        v4 = self.leftovers.with_locks()
        if v4 and not v4.keys() & self.by_name.keys():
            self._state.start(effects.Release(self._state.server, frozenset(), v4, frozenset(), frozenset()))

    # -- leaving -----------------------------------------------------------------------------

    def _depart(self, role: Role) -> None:
        if role.phase is Phase.LEAVING and not role.has_state and self._is_stored(role):
            self._remove(role)
        elif role.phase is Phase.CLOSING and self._state.now_s >= role.since_s + _STORE_TIMEOUT_S:
            role.finish_count(None)
        elif role.phase is Phase.CLOSING and role.stale_observation is None and self._is_blocked():
            role.stale_observation = self._observations
            self.observe_soon()

    def _is_stored(self, role: Role) -> bool:
        """Whether the role's next node can read its last record, as far as this node can see to that."""
        state = self._state
        is_late = state.now_s >= role.since_s + _STORE_TIMEOUT_S
        return not state.is_in_service or is_late or state.records.of(role.name) == self._wanted_record(role)

    def _release_or_admit(self) -> None:
        """Start these jobs for the roles that are ready. Other roles that they would hit leave first."""
        state = self._state
        leaving = [role for role in self._in(Phase.LEAVING) if role.has_state]
        prepared = [role for role in self._in(Phase.PREPARING) if self._is_prepared(role)]
        # The kernel's server admits clients by a restart.
        causes = leaving + ([] if state.traits.has_online_grace else prepared)
        hit = [role for role in self._in(*OPEN, Phase.ADMITTING) if any(self._hits(c, role) for c in causes)]
        for role in hit:
            role.enter(Phase.CLOSING)
        if hit or not (leaving or prepared) or self._in(Phase.CLOSING, Phase.RELEASING):
            return
        if not (self._is_enforcing() and self._is_blocked()):
            return
        if self._stalls.is_stalled or (self._peers.own.needs_grace and not self._stalls.is_checked):
            return
        if leaving:
            is_late = all(state.now_s >= role.since_s + peers.TIMEOUT_S for role in leaving)
            if all(map(self._is_stored, leaving)) and (self._peers.allow_release() or is_late):
                self._release(leaving)
        elif state.traits.has_online_grace or prepared == self._in(Phase.CLAIMING, Phase.PREPARING):
            self._admit(prepared)

    def _hits(self, leaving: Role, other: Role) -> bool:
        """Whether the server cannot release one role without state of the other."""
        traits = self._state.traits
        if is_home(leaving.name) or is_home(other.name):
            return False
        if not traits.has_online_grace:
            return other.has_clients
        if leaving.v3.keys() & other.v3.keys():
            return True
        if traits.releases_by_address:
            return False
        # It releases each client whose name contains the given one.
        names = "\0".join(map(owner_of, other.v4))
        return bool(names) and any(owner_of(client) in names for client in leaving.known.union(leaving.v4))

    def _release(self, roles: list[Role]) -> None:
        v4 = {role.name: frozenset(role.known.union(role.v4)) for role in roles if is_address(role.name)}
        v4 = {address: clients for address, clients in v4.items() if clients}
        released = frozenset().union(*v4.values())
        kept = {client for role in self.by_name.values() if role not in roles for client in role.known}
        v3 = frozenset(host for role in roles for host in role.v3)
        leftovers = {
            role.name: v4.pop(role.name) for role in roles if role.name in v4 and self._may_expire(role)
        }
        if self._state.start(effects.Release(self._state.server, _names(roles), v4, v3, released - kept)):
            self._ambiguous |= released
            for address, clients in leftovers.items():
                self.leftovers.add(address, clients)
            for role in roles:
                role.enter(Phase.RELEASING)

    def _may_expire(self, role: Role) -> bool:
        """Whether the server keeps a departed role's state as `Leftovers`."""
        serves_others = any(not is_home(each.name) for each in self._in(*OPEN))
        return serves_others and self._state.traits.releases_by_address and role.has_only_opens

    def _in(self, *phases: Phase) -> list[Role]:
        return [role for role in self.by_name.values() if role.phase in phases]

    def _is_signed(self, name: str) -> bool:
        """Whether the role's record names this node's server."""
        record = self._state.records.of(name)
        return (record.pnn, record.server) == (self._state.pnn, self._state.server)


def _names(roles: Iterable[Role]) -> frozenset[str]:
    return frozenset(role.name for role in roles)
