# SPDX-License-Identifier: GPL-3.0-or-later
"""The checker for the clients of public addresses: they lose their connections only for a good reason."""

from __future__ import annotations

from collections import deque
from collections.abc import Collection
from typing import Final

from ctdbpy.core.failover.allocation import Algorithm
from ctdbpy.core.state import NOBODY
from ctdbpy.sim.checkers.history import RunHistory
from ctdbpy.sim.checkers.invariants import Checker
from ctdbpy.sim.machine.node import SimNode
from ctdbpy.sim.machine.services import ServiceFaults
from ctdbpy.wire.constants import NodeFlag, RunState

#: A reason counts for this long after it has ended: a node may be paused between a decision and its effect.
REASON_S: Final = 10.0
#: If a shared fault ends this soon after a node has first noticed it, the other nodes may never see it.
UNSEEN_S: Final = 1.0


class NoHealthyClientCutOff(Checker):
    """A node that could continue serving an address releases it only for a better node, or for balance.

    Exempt are addresses that an administrator adds and deletes, moves by the deterministic allocation,
    and nodes that are, or have just been, suspended, banned or stopped, or that shut down.
    """

    def __init__(self, history: RunHistory, services: ServiceFaults, addresses: Collection[str]) -> None:
        super().__init__(history)
        self._services = services
        self._addresses = addresses
        #: Of the last REASON_S: until when the machines had which addresses, by pnn.
        self._recent: deque[tuple[float, dict[int, frozenset[str]]]] = deque()
        self._present: dict[int, frozenset[str]] = {}

    def on_addresses_changed(self, node: SimNode) -> None:
        now_s = node.world.now_s
        self._recent.append((now_s, self._present))
        self._present = {each.pnn: frozenset(each.host.assigned) for each in self.history.nodes}
        while self._recent[0][0] < now_s - REASON_S:
            self._recent.popleft()

    def on_address_removal(self, node: SimNode, address: str) -> None:
        entry = node.node.components.addresses.table.find(address)
        is_requested = entry is not None and entry.is_releasing and address in node.host.assigned
        if is_requested and address in self._addresses and not self._has_reason(node, address):
            raise self.fail(
                f"n{node.pnn} releases {address}, but no node is better, and balance does not need it"
            )

    def _has_reason(self, node: SimNode, address: str) -> bool:
        since_s = node.world.now_s - REASON_S
        state, services = node.node.state, self._services
        if node.out_of_service_s >= since_s or state.own.flags & NodeFlag.PERMANENTLY_DISABLED:
            return True
        if state.runstate is RunState.SHUTDOWN:
            return True
        recent = [self._present, *(each for until_s, each in self._recent if until_s >= since_s)]
        if any(sum(address in carried for carried in each.values()) > 1 for each in recent):
            return True
        if self._is_worse(node, since_s):
            return True
        failed_s = services.failed_s.get(node.pnn, 0.0)
        if any(max(failed_s, since_s) <= end_s <= failed_s + UNSEEN_S for end_s in services.ends_s):
            return True
        if state.own.flags & NodeFlag.UNHEALTHY:
            return False
        leader = node if state.leader == NOBODY else self.history.nodes[state.leader]
        if leader.node.state.tunables.ip_alloc_algorithm == Algorithm.DETERMINISTIC:
            return True
        others = [each.pnn for each in self.history.nodes if each.is_up and each is not node]
        # The same run may give this node the addresses that no sound node answers for.
        answered = (each.host.reachable for each in self.history.nodes if not self._is_worse(each, since_s))
        unserved = {each.address for each in node.public_addresses}.difference(node.host.assigned, *answered)
        most = max(len(each.get(node.pnn, ())) for each in recent) + len(unserved)
        return most > 1 and any(len(each.get(pnn, ())) < most for each in recent for pnn in others)

    def _is_worse(self, node: SimNode, since_s: float) -> bool:
        """Whether a node's service or a part of it has been worse than another node's since then."""
        worse_s = self._services.last_degraded_s(node.pnn)
        if worse_s is not None and worse_s >= since_s:
            return True
        peers = [each for each in self.history.nodes if each is not node]
        # A node that has just booted has yet to probe its parts.
        works = (each.is_up and not (each.has_dead_port or each.workers.hangs) for each in peers)
        has_worked = (each.parts_worked_s >= since_s for each in peers)
        return node.part_failed_s >= since_s and (any(works) or any(has_worked))
