# SPDX-License-Identifier: GPL-3.0-or-later
"""The calculations of a takeover run: from the answers of the nodes to the requests that they are sent.

    survey_of       which addresses the nodes know, have and could serve
    allocate        which node is to serve each address
    transfers_of    the requests for each address, the urgent ones first

Release before takeover: a node takes an address only after every node that said it had the address has
released it. If a release fails, no node takes that address in this run. Other addresses do not wait for it.

Source: docs/reference 7.14, 7.17.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, replace
from typing import Final

from ctdbpy.core.failover.allocation import AddressState, AllocationPlan
from ctdbpy.core.failover.slices import DECODE_COST, Sliced
from ctdbpy.wire.constants import UNKNOWN_PNN, NodeFlag
from ctdbpy.wire.structures import PublicIp, SockAddr

#: Flags that keep a node from serving addresses, with a phrase for "node 2 is ...". The first one set counts.
_FLAG_REASONS: Final = (
    (NodeFlag.DELETED, "deleted"),
    (NodeFlag.DISCONNECTED, "disconnected"),
    (NodeFlag.BANNED, "banned"),
    (NodeFlag.STOPPED, "stopped"),
    (NodeFlag.PERMANENTLY_DISABLED, "disabled"),
    (NodeFlag.UNHEALTHY, "unhealthy"),
)


@dataclass(frozen=True, slots=True)
class NodeAddresses:
    """A connected node's answers to GET_PUBLIC_IPS: all addresses it knows, and those it could serve now.

    fallback: Those that it would keep or take if no other node can serve them.
    """

    pnn: int
    known: tuple[PublicIp, ...]
    available: tuple[PublicIp, ...] = ()
    fallback: tuple[PublicIp, ...] = ()


@dataclass(frozen=True, slots=True)
class Survey:
    """All answers together.

    holders: For each address, the nodes that say that they have it.
    fallback: For each address, the nodes that would serve it although they are in trouble.
    """

    addresses: tuple[AddressState, ...]
    holders: Mapping[str, frozenset[int]]
    fallback: Mapping[str, frozenset[int]] = field(default_factory=dict)

    @property
    def is_idle(self) -> bool:
        """True if no node has an address or could serve one.

        Then nodes need no request, only IPREALLOCATED.
        """
        return not any(address.available_on or self.holders[address.ip] for address in self.addresses)

    @property
    def needs_repair(self) -> bool:
        """True if several nodes have the same address, or if no node has one that some node could serve."""
        return any(
            len(self.holders[address.ip]) != 1 and bool(self.holders[address.ip] or address.available_on)
            for address in self.addresses
        )

    def pinned(self) -> Survey:
        """The same survey, in which an address moves only if its node cannot keep it."""
        kept = (each for each in self.addresses if each.may_stay or each.pnn in each.available_on)
        return self.with_available({each.ip: each.available_on & self.holders[each.ip] for each in kept})

    def avoiding(self, pnns: frozenset[int]) -> Survey:
        """The same survey, in which an address goes to one of these nodes only if no other can serve it."""
        if not pnns:
            return self
        preferred = {each.ip: each.available_on - (pnns - {each.pnn}) for each in self.addresses}
        return self.with_available({ip: nodes for ip, nodes in preferred.items() if nodes})

    def with_available(self, nodes: Mapping[str, frozenset[int]]) -> Survey:
        """The same survey, in which the addresses in `nodes` are available on the nodes named there."""
        addresses = (
            each
            if nodes.get(each.ip, each.available_on) == each.available_on
            else replace(each, available_on=nodes[each.ip])
            for each in self.addresses
        )
        return replace(self, addresses=tuple(addresses))


@dataclass(frozen=True, slots=True)
class Transfer:
    """The requests for one address: some nodes release it, then one takes it.

    Attributes:
        request: The address and its next node, as all its RELEASE_IP and TAKEOVER_IP controls carry them.
        holders: Nodes that have the address. All must release it before another node takes it.
        others: Nodes that are only told which node has the address. Nothing waits for their answers.
        is_urgent: The address is not on its next node, or on other nodes as well.
        is_kept: The address stays on a node that cannot serve it well. That node gets no request.
    """

    request: PublicIp
    holders: tuple[int, ...]
    others: tuple[int, ...]
    is_urgent: bool
    reason: str
    is_kept: bool = False

    @property
    def target(self) -> int | None:
        """The node that is told to take the address, even if it has it already.

        None if no node is to have it.
        """
        return None if self.request.pnn == UNKNOWN_PNN else self.request.pnn


def survey_of(answers: Iterable[NodeAddresses], flags: Mapping[int, NodeFlag]) -> Sliced[Survey]:
    """Combine the answers of all nodes. `flags` are those of all nodes, also of those that did not answer.

    Only a node's statements about itself count. If two nodes say that they have an address, both are holders,
    and the plan starts from the one with the higher number, as upstream's does.

    An address that can neither stay nor go to a healthy node is available on the nodes that offer it as a
    fallback.
    """
    known: dict[str, set[int]] = {}
    eligible: dict[str, set[int]] = {}
    fallback: dict[str, set[int]] = {}
    holders: dict[str, set[int]] = {}
    for answer in sorted(answers, key=lambda answer: answer.pnn):
        for ip in answer.known:
            known.setdefault(ip.address.host, set()).add(answer.pnn)
            if ip.pnn == answer.pnn:
                holders.setdefault(ip.address.host, set()).add(answer.pnn)
        node_flags = flags.get(answer.pnn, NodeFlag.DISCONNECTED)
        if not node_flags:
            for ip in answer.available:
                eligible.setdefault(ip.address.host, set()).add(answer.pnn)
                known.setdefault(ip.address.host, set()).add(answer.pnn)
        if not node_flags & ~NodeFlag.UNHEALTHY:
            for ip in (*answer.fallback, *(answer.available if node_flags else ())):
                fallback.setdefault(ip.address.host, set()).add(answer.pnn)
        yield 2 * (len(answer.known) + len(answer.available) + len(answer.fallback))
    addresses = []
    for host, pnns in known.items():
        holder = max(holders.get(host, ()), default=None)
        may_stay = holder in fallback.get(host, ())
        available_on = eligible.get(host, () if may_stay else fallback.get(host, ()))
        addresses.append(AddressState(host, holder, frozenset(pnns), frozenset(available_on), may_stay))
        yield 2
    held = {ip: frozenset(holders.get(ip, ())) for ip in known}
    return Survey(tuple(addresses), held, {ip: frozenset(pnns) for ip, pnns in fallback.items()})


def unavailable_reasons(flags: Mapping[int, NodeFlag]) -> dict[int, str]:
    """Why nodes may not serve addresses, for `Rules.unavailable_reasons`."""
    reasons = {}
    for pnn, node_flags in flags.items():
        for flag, reason in _FLAG_REASONS:
            if node_flags & flag:
                reasons[pnn] = reason
                break
    return reasons


def transfers_of(survey: Survey, plan: AllocationPlan) -> Sliced[tuple[Transfer, ...]]:
    """The requests for every address: first the urgent ones, then the others, both in the plan's order.

    Addresses that stay get requests, too, as upstream's do. They correct nodes with a stale view.
    """
    addresses = {address.ip: address for address in survey.addresses}
    transfers = []
    for ip, placement in plan.placements.items():
        target = placement.pnn
        holders = survey.holders[ip]
        releasers = sorted(addresses[ip].known_by - {target})
        transfers.append(
            Transfer(
                request=PublicIp(UNKNOWN_PNN if target is None else target, SockAddr(ip)),
                holders=tuple(pnn for pnn in releasers if pnn in holders),
                others=tuple(pnn for pnn in releasers if pnn not in holders),
                is_urgent=holders != (frozenset() if target is None else {target}),
                reason=placement.reason,
                is_kept=target is not None and target not in addresses[ip].available_on,
            )
        )
        yield DECODE_COST + len(releasers)
    return tuple(sorted(transfers, key=lambda transfer: not transfer.is_urgent))


def may_take(transfer: Transfer, released_by: Iterable[int]) -> bool:
    """Release before takeover: True once every node that had the address has released it."""
    if transfer.target is None or transfer.is_kept:
        return False
    return frozenset(transfer.holders) <= frozenset(released_by)
