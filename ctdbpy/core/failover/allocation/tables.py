# SPDX-License-Identifier: GPL-3.0-or-later
"""The inputs of an allocation, and its working table."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from enum import IntEnum
from functools import lru_cache
from ipaddress import ip_address
from typing import Final

from ctdbpy.core.quorum import format_ranges

#: In `Assignment.nodes`: the address is on no node.
UNASSIGNED: Final = -1


class Algorithm(IntEnum):
    """The values of the tunable IPAllocAlgorithm."""

    DETERMINISTIC = 0
    NONDETERMINISTIC = 1
    LCP2 = 2

    @classmethod
    def of(cls, tunable: int) -> Algorithm:
        """The algorithm for a value of the tunable. Unknown values mean LCP2, as with upstream."""
        return cls(tunable) if 0 <= tunable <= 2 else cls.LCP2


@dataclass(frozen=True, slots=True)
class AddressState:
    """A public address: the node that has it, those configured for it, and those that could serve it now.

    may_stay: If no node gets it, it stays where it is, although that node is not in `available_on`.
    """

    ip: str
    pnn: int | None
    known_by: frozenset[int]
    available_on: frozenset[int]
    may_stay: bool = False


@dataclass(frozen=True, slots=True)
class Rules:
    """How to allocate.

    Attributes:
        nodes: Number of configured nodes, including deleted and dead ones.
        no_takeover: NoIPTakeover: an address without a node gets none.
        no_failback: NoIPFailback: an address never leaves a node that can serve it. Ignored by DETERMINISTIC.
        resumes_failback: An owner gets its addresses back although it has some, since they may have waited.
        rebalance: Nodes to which addresses may move although they have some already. Only for LCP2.
        homes: Home nodes by IP address. Only for DETERMINISTIC; the rest is assigned round-robin.
        owners: By IP address, the node that has it or had to give it up. Ignored by DETERMINISTIC.
        unavailable_reasons: Why nodes may not serve addresses, as a phrase that completes "node 2 is ...".
    """

    nodes: int
    algorithm: Algorithm = Algorithm.LCP2
    no_takeover: bool = False
    no_failback: bool = False
    resumes_failback: bool = False
    rebalance: frozenset[int] = frozenset()
    homes: Mapping[str, int] = field(default_factory=dict)
    unavailable_reasons: Mapping[int, str] = field(default_factory=dict)
    owners: Mapping[str, int] = field(default_factory=dict)


@lru_cache(maxsize=1 << 14)
def ip_to_int(ip: str) -> int:
    """The address as a 128-bit integer, for sorting and distances.

    An IPv4 address is in the last 32 bits.
    """
    return int(ip_address(ip.partition("%")[0]))


class Assignment:
    """The addresses, and the node that each of them has at this point of the allocation.

    The highest address comes first, as with upstream, because the order decides ties. `leave_reasons` says
    why an address had to leave its node, `place_reasons` why it got the new one.
    """

    def __init__(self, addresses: Iterable[AddressState], rules: Rules) -> None:
        keyed = sorted(
            ((ip_to_int(address.ip), address) for address in addresses),
            key=lambda each: (each[0], each[1].ip),
            reverse=True,
        )
        self.rules = rules
        self.keys = [key for key, _ in keyed]
        self.addresses = [address for _, address in keyed]
        self.nodes = [UNASSIGNED if address.pnn is None else address.pnn for address in self.addresses]
        self.leave_reasons = [""] * len(keyed)
        self.place_reasons = [""] * len(keyed)

    def unassign_unsuitable(self) -> None:
        """Take addresses from nodes that cannot serve them."""
        for index, (address, pnn) in enumerate(zip(self.addresses, self.nodes, strict=True)):
            if pnn != UNASSIGNED and pnn not in address.available_on:
                self.nodes[index] = UNASSIGNED
                self.leave_reasons[index] = f"node {pnn} is {self.why_unavailable(address, pnn)}"

    def keep_unplaced(self) -> None:
        """Leave addresses that no node got where they are, if they may stay."""
        for index, address in enumerate(self.addresses):
            if self.nodes[index] == UNASSIGNED and address.may_stay and address.pnn is not None:
                self.place(index, address.pnn, "no node is known to serve it better")

    def place(self, index: int, pnn: int, choice: str) -> None:
        """Give an address to a node, with the reason."""
        self.nodes[index] = pnn
        self.place_reasons[index] = choice

    def count(self) -> Counter[int]:
        """By pnn, the number of addresses."""
        return Counter(pnn for pnn in self.nodes if pnn != UNASSIGNED)

    def unassigned(self) -> list[int]:
        """The addresses that have no node, and that some node may and could take."""
        if self.rules.no_takeover:
            return []
        return [
            index
            for index, pnn in enumerate(self.nodes)
            if pnn == UNASSIGNED and self.addresses[index].available_on
        ]

    def why_unavailable(self, address: AddressState, pnn: int) -> str:
        """Why a node cannot serve an address, as a phrase that completes "node 2 is ..."."""
        if pnn in self.rules.unavailable_reasons:
            return self.rules.unavailable_reasons[pnn]
        return "unable to serve it now" if pnn in address.known_by else "not configured for it"

    def why(self, index: int) -> str:
        """Why an address is on its node, or on none, in one line."""
        address, pnn = self.addresses[index], self.nodes[index]
        cause, choice = self.leave_reasons[index], self.place_reasons[index]
        if pnn == UNASSIGNED:
            return self._why_unassigned(address)
        if pnn == address.pnn:
            return f"stays on node {pnn}" + (f": {choice}" if choice else "")
        if not cause:
            cause = self._why_unheld(address) if address.pnn is None else f"moves from node {address.pnn}"
        return f"{cause}; {choice}"

    def _why_unheld(self, address: AddressState) -> str:
        owner = self.rules.owners.get(address.ip, UNASSIGNED)
        if owner in self.rules.unavailable_reasons:
            return f"it belongs to node {owner}, which is {self.rules.unavailable_reasons[owner]}"
        return "no node had it"

    def _why_unassigned(self, address: AddressState) -> str:
        if address.available_on:
            return "no node may take it: NoIPTakeover is set"
        pnns: dict[str, list[int]] = {}
        for pnn in sorted(address.known_by):
            pnns.setdefault(self.why_unavailable(address, pnn), []).append(pnn)
        if not pnns:
            return "no node is configured for it"
        return "no node can serve it: " + "; ".join(
            f"node {numbers[0]} is {reason}"
            if len(numbers) == 1
            else f"nodes {format_ranges(numbers)} are {reason}"
            for reason, numbers in pnns.items()
        )
