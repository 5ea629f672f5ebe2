# SPDX-License-Identifier: GPL-3.0-or-later
"""Recorded clients that no server answers. Each node is in a grace period for them, without being asked.

This covers every way in which a node can fail without a word. It ends when a node serves their role again, or
when their leases have run out. Only clients that are reported to hold no lock need none. Nor do those
of a lost remote site: their records are deleted at once, so that the main site does not wait for it.
"""

from __future__ import annotations

from collections.abc import Mapping

from ctdbpy.servers.nfs.handover.core.model import (
    Record,
    home_role,
    is_address,
    is_home,
    may_hold_locks,
)
from ctdbpy.servers.nfs.handover.core.peers import Peers
from ctdbpy.servers.nfs.handover.core.state import State


class Orphans:
    """Also stands in for the clients whose role is unknown: any move may be theirs."""

    def __init__(self, state: State, peers: Peers) -> None:
        self._state = state
        self._peers = peers
        #: By role: since when no node serves it, and since when none is about to, on the service clock.
        self._unserved_s: dict[str, float] = {}
        self._absent_s: dict[str, float] = {}
        #: When an address last moved while there were unknown clients, on the service clock.
        self._moved_s: float | None = None

    def roles(self, serving: frozenset[str], lock_free: Mapping[str, frozenset[str]]) -> list[str]:
        """The roles that no node serves, and whose clients may have locks.

        serving: this node's roles. lock_free: by role, the hosts that this node knows to hold no lock.
        """
        state, peers = self._state, self._peers
        served = serving.union(*(each.serving for each in peers.reports.values()))
        patience_s = state.traits.release_timeout_s + state.traits.client_timeout_s
        return [
            role
            for role, record in sorted(state.records.roles.items())
            if role not in served
            and may_hold_locks(record.v4 | record.v3, lock_free.get(role) or peers.lock_free_hosts(role))
            and (not is_home(role) or role == home_role(state.pnn))
            # A node that cannot finish its claim must not keep the clients of all others waiting.
            and state.service_s - self._unserved_s.get(role, state.service_s) < patience_s
        ]

    @property
    def awaits_unknown(self) -> bool:
        """Whether clients whose role is unknown may still come."""
        state = self._state
        return self._moved_s is not None and state.service_s < self._moved_s + state.traits.lease_s

    @property
    def expired(self) -> dict[str, Record]:
        """The records that are to be emptied."""
        state = self._state
        return {
            role: Record()
            for role, since_s in self._absent_s.items()
            if state.service_s >= since_s + state.traits.client_timeout_s
            or self._is_removed(role)
            or self._is_abandoned(role)
        }

    @property
    def cannot_take(self) -> frozenset[str]:
        """The addresses that a lost remote node had last, and that this node may not have."""
        state = self._state
        lost = state.remote - state.nodes.keys()
        roles = (role for role, record in state.records.roles.items() if record.pnn in lost)
        return frozenset(filter(is_address, roles)) - state.configured

    @property
    def forgotten(self) -> frozenset[int]:
        """The nodes whose unplaced clients have had their grace period."""
        if self._moved_s is None or self.awaits_unknown:
            return frozenset()
        return frozenset(self._state.records.unplaced.keys() - self._peers.unheard)

    def on_move(self) -> None:
        """An address or a server comes or goes."""
        self._moved_s = self._state.service_s

    def reconcile(self) -> None:
        """Run the timeouts, but only while other clients wait. A fault of all nodes deletes no record."""
        state, reports = self._state, self._peers.everyone
        serving = {
            state.nodes.get(pnn) for pnn, each in reports.items() if any(map(is_address, each.serving))
        }
        served = {role for each in reports.values() for role in each.serving}
        moving = {role for each in reports.values() for role in each.leaving | each.arriving}
        unserved = sorted(state.records.roles.keys() - served) if serving else []
        self._unserved_s = {role: self._unserved_s.get(role, state.service_s) for role in unserved}
        absent = [role for role in unserved if role not in moving and "healthy" in serving]
        self._absent_s = {role: self._absent_s.get(role, state.service_s) for role in absent}
        has_unknown = state.records.unplaced or state.traits.hides_clients or not state.has_records
        if not has_unknown or not (self.awaits_unknown or self.forgotten):
            self._moved_s = None

    def _is_abandoned(self, role: str) -> bool:
        """Whether the main site has gone on without all nodes that may take this address."""
        state, peers = self._state, self._peers
        is_left_out = state.records.of(role).pnn in state.left_out
        return (
            is_left_out and not peers.unheard and all(role in r.cannot_take for r in peers.everyone.values())
        )

    def _is_removed(self, role: str) -> bool:
        """Whether an administrator has removed an address that this node had last, and that has no clients.

        A new lock node would wait in vain for notices from it.
        """
        state, record = self._state, self._state.records.of(role)
        is_unused = record.pnn == state.pnn and not record.has_clients
        return is_address(role) and role not in state.configured and is_unused
