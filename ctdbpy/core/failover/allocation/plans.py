# SPDX-License-Identifier: GPL-3.0-or-later
"""The plan: for every public address the node that is to serve it, and the reason."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass

from ctdbpy.core.failover.allocation import counts, lcp2
from ctdbpy.core.failover.allocation.tables import UNASSIGNED, AddressState, Algorithm, Assignment, Rules
from ctdbpy.core.failover.slices import DECODE_COST, Sliced


@dataclass(frozen=True, slots=True)
class PlannedAddress:
    """The node that is to serve an address, or None, and the reason.

    waits_for: The node to which the address would move for balance, if that move has to wait.
    """

    address: AddressState
    pnn: int | None
    reason: str
    waits_for: int | None = None

    @property
    def is_move(self) -> bool:
        """True if the address changes its node."""
        return self.pnn != self.address.pnn


@dataclass(frozen=True, slots=True)
class AllocationPlan(Mapping[str, int | None]):
    """Maps each IP address to a pnn, or to None if no node is to serve it.

    The highest address comes first.
    """

    placements: Mapping[str, PlannedAddress]

    def __getitem__(self, ip: str) -> int | None:
        return self.placements[ip].pnn

    def __iter__(self) -> Iterator[str]:
        return iter(self.placements)

    def __len__(self) -> int:
        return len(self.placements)

    def why(self, ip: str) -> str:
        """The reason for an address's place in the plan, in one line."""
        return self.placements[ip].reason

    def moves(self) -> tuple[PlannedAddress, ...]:
        """The addresses that change their node."""
        return tuple(each for each in self.placements.values() if each.is_move)

    def waiting(self) -> list[str]:
        """The addresses whose move is postponed."""
        return [ip for ip, each in self.placements.items() if each.waits_for is not None]

    def postponed(self, ips: Iterable[str]) -> AllocationPlan:
        """The same plan, in which these addresses stay where they are for now."""
        placements = dict(self.placements)
        for ip in ips:
            address, target = placements[ip].address, placements[ip].pnn
            reason = f"stays on node {address.pnn}: a move to node {target} was a risk to locks or writers"
            placements[ip] = PlannedAddress(address, address.pnn, reason, target)
        return AllocationPlan(placements)


def allocate(addresses: Iterable[AddressState], rules: Rules) -> Sliced[AllocationPlan]:
    """Plan which node serves which address. No address may be listed twice."""
    table = Assignment(addresses, rules)
    match rules.algorithm:
        case Algorithm.DETERMINISTIC:
            counts.allocate_deterministic(table)
        case Algorithm.NONDETERMINISTIC:
            counts.allocate_nondeterministic(table)
        case Algorithm.LCP2:
            yield from lcp2.allocate_lcp2(table)
    table.keep_unplaced()
    placements = {}
    for index, (address, pnn) in enumerate(zip(table.addresses, table.nodes, strict=True)):
        placements[address.ip] = PlannedAddress(address, None if pnn == UNASSIGNED else pnn, table.why(index))
        yield DECODE_COST
    assert len(placements) == len(table.addresses), "an address is listed twice"
    return AllocationPlan(placements)
