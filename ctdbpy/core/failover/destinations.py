# SPDX-License-Identifier: GPL-3.0-or-later
"""Where the addresses of a node in trouble may go, and what they wait for if they stay.

An address that could stay leaves only for a better node. That node need not be faultless. The clients that
a node keeps at an address (`forwarding`) leave it exactly if that address would.

Source: docs/internals/allocation.md, "An address moves only to a better node".
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, replace
from functools import cache

from ctdbpy.core.failover.allocation import AddressState
from ctdbpy.core.failover.carrier_wait import CarrierWait
from ctdbpy.core.failover.health_comparison import HealthComparison
from ctdbpy.core.failover.moves import Survey
from ctdbpy.core.quorum import format_ranges
from ctdbpy.core.state import State
from ctdbpy.policy import rules
from ctdbpy.wire.constants import NodeFlag
from ctdbpy.wire.forwarding import KeptAddress


@dataclass(slots=True)
class Troubles:
    """What a survey has found out about the nodes that have addresses.

    suspended: They keep their addresses: such a node resumes with them, or drops them itself.
    without_carrier: They may be worse than the others only for a lost carrier.
    unreachable: The addresses of these nodes whose interfaces are all down.
    """

    suspended: set[int] = field(default_factory=set)
    without_carrier: set[int] = field(default_factory=set)
    unreachable: set[str] = field(default_factory=set)


@dataclass(eq=False, repr=False)
class Destinations:
    """Narrows one survey down to the moves that help clients. `flags` are those that it was made with."""

    _state: State
    _comparison: HealthComparison
    _carrier_wait: CarrierWait
    _troubles: Troubles
    _flags: Mapping[int, NodeFlag]

    def __post_init__(self) -> None:
        #: By address: what it waits for, if it stays on a node in trouble.
        self.waits: dict[str, str] = {}
        #: The nodes whose kept clients have to leave, each with the address.
        self.cuts: list[tuple[int, KeptAddress]] = []
        self._chosen: dict[str, frozenset[int]] = {}
        # Most addresses have the same nodes, and there may be thousands.
        self._best = cache(self._select_best)
        self._seems_better = cache(self._comparison.seems_better)

    def restrict(self, survey: Survey, kept: Mapping[int, tuple[KeptAddress, ...]]) -> Survey:
        """The same survey, in which each address is available only on the nodes that it may go to."""
        self._chosen = {each.ip: self._best(each.available_on) for each in survey.addresses}
        troubled = [each for each in survey.addresses if each.may_stay and each.pnn not in each.available_on]
        leaving = [
            self._with_candidates(each, survey.fallback.get(each.ip, frozenset())) for each in troubled
        ]
        backends = self._troubled_backends(survey, kept)
        leaving += [each for each, _kept in backends]
        for each in leaving:
            self._chosen[each.ip] = self._best(each.available_on)

        leaving = self._hold_back(leaving)
        self._comparison.distrust_last_checks(self._troubles.without_carrier)
        self._compare([each for each in leaving if self._needs_comparison(each)])

        self.cuts = [
            (each.pnn, at) for each, at in backends if each.pnn is not None and self._chosen[each.ip]
        ]
        survey = survey.with_available(self._chosen)
        return survey.pinned() if self._is_paused else survey

    def _troubled_backends(
        self, survey: Survey, kept: Mapping[int, tuple[KeptAddress, ...]]
    ) -> list[tuple[AddressState, KeptAddress]]:
        """For the kept clients of each node in trouble: a copy of their address, as if that node had it."""
        found = []
        addresses = {each.ip: each for each in survey.addresses} if kept else {}
        for pnn, entries in sorted(kept.items()):
            flags = self._flags.get(pnn, NodeFlag.DISCONNECTED)
            for each in entries if not flags & NodeFlag.INACTIVE else ():
                address = addresses.get(each.address.host)
                if (
                    address is None
                    or address.pnn == pnn
                    or (each.has_link and not flags & NodeFlag.UNHEALTHY)
                ):
                    continue
                name = f"{address.ip} on node {pnn}"
                if not each.has_link:
                    self._troubles.without_carrier.add(pnn)
                    self._troubles.unreachable.add(name)
                healthy = frozenset(other for other in address.available_on if not self._flags[other])
                fallback = survey.fallback.get(address.ip, frozenset())
                if address.ip in self._troubles.unreachable:
                    # Its node offers to keep it without a link, but could not take it.
                    fallback -= {address.pnn}
                copy = replace(address, ip=name, pnn=pnn, available_on=healthy - {pnn}, may_stay=True)
                found.append((self._with_candidates(copy, fallback), each))
        return found

    @property
    def _is_paused(self) -> bool:
        return not self._state.rules.allows(rules.MOVE_FOR_HEALTH)

    def _needs_comparison(self, address: AddressState) -> bool:
        """No check is needed to show that clients cannot reach an address."""
        is_unhealthy = address.pnn is not None and bool(self._flags[address.pnn] & NodeFlag.UNHEALTHY)
        return is_unhealthy and address.ip not in self._troubles.unreachable

    def _with_candidates(self, address: AddressState, fallback: frozenset[int]) -> AddressState:
        """The address with all nodes that may be better than its own, whatever their flags."""
        holder = address.pnn
        assert holder is not None
        nodes = address.available_on | (fallback - {holder})
        if address.ip in self._troubles.unreachable:
            is_candidate: Callable[[int, int], bool] = self._is_no_worse
        elif self._needs_comparison(address):
            is_candidate = self._seems_better
        else:
            return address
        return replace(address, available_on=frozenset(each for each in nodes if is_candidate(each, holder)))

    def _is_no_worse(self, pnn: int, holder: int) -> bool:
        """A node with a failure of its own might refuse clients whose sessions could outlast the outage."""
        faults = self._state.faults_of(pnn)
        return not self._flags[pnn] or (
            bool(faults) and faults.failed <= self._state.faults_of(holder).failed
        )

    def _select_best(self, pnns: frozenset[int]) -> frozenset[int]:
        """The healthy ones of these nodes. Without any, those than which no other has fewer faults."""
        healthy = frozenset(pnn for pnn in pnns if not self._flags[pnn])
        return healthy or frozenset(
            pnn for pnn in pnns if not any(self._seems_better(other, pnn) for other in pnns - {pnn})
        )

    def _hold_back(self, addresses: list[AddressState]) -> list[AddressState]:
        """Keep the addresses that have nowhere to go, or that have to wait. Returns the others."""
        leaving = []
        for address in addresses:
            if obstacle := self._find_obstacle(address):
                self._keep(address, obstacle)
            else:
                leaving.append(address)

        cut_off = [each for each in leaving if each.pnn in self._troubles.without_carrier]
        delay_s = self._state.rules.delay_s(rules.MOVE_FOR_CARRIER)
        for address in self._carrier_wait.select_waiting(cut_off):
            self._keep(
                address, f"node {address.pnn} to get its link back, for {delay_s:g} s (PauseTolerance)"
            )
        return [each for each in leaving if each.ip not in self.waits]

    def _find_obstacle(self, address: AddressState) -> str:
        if address.pnn in self._troubles.suspended:
            return f"node {address.pnn}, which is suspended, to serve again or to drop it"
        if self._is_paused:
            return "the end of the cluster's pause"
        if address.available_on:
            return ""
        if self._needs_comparison(address):
            return f"a node that has fewer faults than node {address.pnn}, which is unhealthy"
        return f"a node that can serve it, since node {address.pnn} cannot"

    def _compare(self, addresses: list[AddressState]) -> None:
        better = self._comparison.targets(addresses)
        for address in addresses:
            self._chosen[address.ip] = self._best(better[address.ip])
            if not better[address.ip]:
                nodes = format_ranges(sorted(address.available_on))
                self._keep(
                    address, f"a new check to show that node {nodes} is better than node {address.pnn}"
                )

    def _keep(self, address: AddressState, awaited: str) -> None:
        self._chosen[address.ip] = frozenset()
        self.waits[address.ip] = awaited
