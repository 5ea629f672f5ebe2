# SPDX-License-Identifier: GPL-3.0-or-later
"""With 61.nlm-forward: which node is the lock node, where lock traffic goes, and when clients are told.

Source: docs/decisions/009.
"""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import replace
from typing import Final

from ctdbpy.servers.nfs.handover.core.effects import Notify, RouteLocks
from ctdbpy.servers.nfs.handover.core.model import LOCK_NODE, LockNode, is_address
from ctdbpy.servers.nfs.handover.core.peers import Peers
from ctdbpy.servers.nfs.handover.core.roles import OPEN, Phase, Role
from ctdbpy.servers.nfs.handover.core.state import State

#: A candidate leaves this much time to each one with a lower pnn.
_TURN_S: Final = 3.0


class LockManager:
    """This node's view of the cluster's lock manager."""

    def __init__(self, state: State, peers: Peers) -> None:
        self._state = state
        self._peers = peers
        self._vacant_since_s: float | None = None
        self._routed: RouteLocks | None = None
        #: The following are about this epoch.
        self._epoch = 0
        self._hosts: frozenset[str] = frozenset()
        #: The addresses from which any node has told the clients.
        self.notified: frozenset[str] = frozenset()

    @property
    def is_here(self) -> bool:
        """Whether this node is the lock node."""
        return self._route.lock_node == self._state.pnn

    @property
    def routed_epoch(self) -> int:
        """The epoch of the lock node that gets this node's lock traffic, or 0."""
        return self._epoch if self._routed == self._route != RouteLocks(None) else 0

    @property
    def is_routed_everywhere(self) -> bool:
        """Whether no node that has an address sends lock traffic to an earlier lock node."""
        reports = (each for each in self._peers.live.values() if any(map(is_address, each.serving)))
        return all(each.epoch == self._epoch for each in (self._peers.own, *reports))

    @property
    def can_notify_all(self) -> bool:
        """Whether each public address has a node."""
        hosted = {role for each in self._peers.everyone.values() for role in each.serving | each.arriving}
        return not any(map(is_address, self._state.records.roles.keys() - hosted))

    @property
    def are_all_notified(self) -> bool:
        """Whether the clients were told from each public address."""
        return all(role in self.notified for role in self._state.records.roles if is_address(role))

    def change(self, role: Role | None) -> LockNode | None:
        """What this node wants in the database as the lock node. role: its own role LOCK_NODE."""
        state, current = self._state, self._state.records.lock_node
        claim = LockNode(state.pnn, 1 if current is None else current.epoch + 1, is_waiting=True)
        if role and current and current.pnn == state.pnn:
            if role.phase is Phase.CLAIMING and not current.is_waiting:
                return claim  # Clients ignore a second notice of the same epoch.
            if role.phase in OPEN and current.is_waiting:
                return replace(current, is_waiting=False)
        candidates = self._candidates()
        if self._vacant_since_s is None or state.pnn not in candidates or not self._peers.own.server:
            return None
        turn_s = self._vacant_since_s + _TURN_S * min(candidates.index(state.pnn), 2)
        return claim if state.service_s >= turn_s else None

    def on_routed(self, job: RouteLocks, error: str) -> None:
        self._routed = None if error else job

    def on_notified(self, job: Notify) -> None:
        if job.epoch == self._epoch:
            self.notified |= {job.address}

    def reconcile(self, addresses: Collection[str]) -> None:
        """Follow the database, and tell the clients from these addresses when the lock node is ready."""
        state, current = self._state, self._state.records.lock_node
        if not state.traits.is_forwarding:
            self._routed = self._vacant_since_s = None
            return
        if not self._peers.are_known or (current and self._may_stay(current.pnn)):
            self._vacant_since_s = None
        elif self._vacant_since_s is None:
            self._vacant_since_s = state.service_s
        if self._routed != self._route and state.start(self._route):
            self._routed = None
        if current is None:
            return
        if current.is_waiting or current.epoch != self._epoch:
            self._epoch, self._hosts = current.epoch, state.records.of(LOCK_NODE).v3
            self.notified = frozenset()
        reports = self._peers.everyone
        self.notified = self.notified.union(*(r.notified for r in reports.values() if r.epoch == self._epoch))
        report = reports.get(current.pnn)
        is_due = report is not None and report.wants_notices and report.epoch == self._epoch
        if is_due and self.routed_epoch and not current.is_waiting:
            for address in sorted(set(addresses) - self.notified):
                state.start(Notify(address, self._hosts, self._epoch))

    @property
    def _route(self) -> RouteLocks:
        state, current = self._state, self._state.records.lock_node
        if not (current and state.traits.is_forwarding and state.is_active):
            return RouteLocks(None)
        if state.nodes.get(current.pnn, "inactive") == "inactive":
            return RouteLocks(None)
        return RouteLocks(current.pnn, state.routed)

    def _candidates(self) -> list[int]:
        """The nodes that may have a server: the healthy ones, or else all active ones."""
        nodes, reports = self._state.nodes, self._peers.everyone
        near = sorted(nodes.keys() - self._too_far())
        able = [pnn for pnn in near if pnn not in reports or reports[pnn].server]
        return [pnn for pnn in able if nodes[pnn] == "healthy"] or [p for p in able if nodes[p] != "inactive"]

    def _too_far(self) -> frozenset[int]:
        """The remote nodes, while the main site serves NFS. Each of its locks would cross the WAN link.

        Those behind a router are always too far: the main site's clients could not reclaim their locks there.
        """
        state = self._state
        serving = {pnn for pnn, each in self._peers.live.items() if each.server}
        serving |= {state.pnn} if self._peers.own.server else set()
        does_main_serve = any(state.nodes.get(pnn) == "healthy" for pnn in serving - state.remote)
        if does_main_serve:
            return state.remote
        if state.pnn in state.remote:
            return frozenset({state.pnn} if state.routed - state.remote else ())
        return state.remote & state.routed

    def _may_stay(self, pnn: int) -> bool:
        """A healthy lock node stays while its server restarts after a crash."""
        is_stopping = pnn in self._peers.everyone and self._peers.everyone[pnn].is_stopping
        is_fit = self._state.nodes.get(pnn) == "healthy" and not is_stopping and pnn not in self._too_far()
        return is_fit or pnn in self._candidates()
