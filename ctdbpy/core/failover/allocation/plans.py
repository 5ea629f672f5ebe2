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
    """The node that is to serve an address, or None, and the reason."""

    address: AddressState
    pnn: int | None
    reason: str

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
