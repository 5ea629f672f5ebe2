# SPDX-License-Identifier: GPL-3.0-or-later
"""The deterministic allocation (round-robin) and the nondeterministic one (equal numbers of addresses).

Source: docs/reference 7.17.
"""

from __future__ import annotations

from bisect import insort
from collections import Counter
from itertools import repeat

from ctdbpy.core.failover.allocation import owners
from ctdbpy.core.failover.allocation.tables import UNASSIGNED, Assignment

#: The balancing stops after as many steps as there are addresses, plus this number, as upstream's does.
_EXTRA_STEPS = 5


def allocate_deterministic(table: Assignment) -> None:
    """Deterministic: round-robin in address order, regardless of the current placement.

    Addresses with a home node go there. The result depends only on the home nodes and on which nodes are
    available. NoIPFailback is ignored.
    """
    homes = table.rules.homes
    for index, address in enumerate(table.addresses):
        turn = index % table.rules.nodes
        home = homes.get(address.ip)
        if home is None:
            table.place(index, turn, f"it is node {turn}'s turn in the order of addresses")
        else:
            table.place(index, home, f"node {home} is its home")
    table.unassign_unsuitable()
    _place_unassigned(table)


def allocate_nondeterministic(table: Assignment) -> None:
    """Nondeterministic: addresses without a node go to nodes with the fewest, then the load is balanced."""
    table.unassign_unsuitable()
    owners.place_on_owners(table)
    _place_unassigned(table)
    if not table.rules.no_failback and not table.rules.no_takeover:
        owners.fail_back(table, range(table.rules.nodes))
        _rebalance(table)


def _place_unassigned(table: Assignment) -> None:
    counts = table.count()
    for index in table.unassigned():
        pnn = _least_loaded(table, index, counts)
        table.place(index, pnn, f"node {pnn} has the fewest addresses ({counts[pnn]})")
        counts[pnn] += 1


def _least_loaded(table: Assignment, index: int, counts: Counter[int]) -> int:
    return min(table.addresses[index].available_on, key=lambda pnn: (counts[pnn], pnn))


def _rebalance(table: Assignment) -> None:
    """Balance the numbers of addresses until nodes that can serve the same address differ by at most one.

    Each step moves the first address of the most loaded node, as upstream's does. Addresses that are not on
    their owner come before all others.
    """
    counts, displaced = table.count(), owners.displaced(table)

    def rank(index: int) -> tuple[bool, int]:
        return index not in displaced, index

    by_node: dict[int, list[int]] = {}
    # Loads are compared among the nodes that could serve the same address. Many addresses share such a set.
    node_sets: dict[frozenset[int], None] = {}
    for index, pnn in enumerate(table.nodes):
        if pnn != UNASSIGNED:
            by_node.setdefault(pnn, []).append(index)
            node_sets.setdefault(table.addresses[index].available_on)
    for indexes in by_node.values():
        indexes.sort(key=rank)
    groups = [sorted(group) for group in node_sets]
    for _ in repeat(None, len(table.addresses) + _EXTRA_STEPS):
        overloaded = _find_overloaded(groups, counts)
        if overloaded is None:
            return
        index = by_node[overloaded][0]
        pnn = _least_loaded(table, index, counts)
        if pnn == overloaded:
            # The address would stay on this node in every further step.
            return
        reason = f"node {overloaded} had {counts[overloaded]} addresses, node {pnn} had {counts[pnn]}"
        table.place(index, pnn, reason)
        del by_node[overloaded][0]
        insort(by_node.setdefault(pnn, []), index, key=rank)
        counts[overloaded] -= 1
        counts[pnn] += 1


def _find_overloaded(groups: list[list[int]], counts: Counter[int]) -> int | None:
    for group in groups:
        loads = [counts[pnn] for pnn in group]
        most = max(loads)
        if most > min(loads) + 1:
            return group[loads.index(most)]
    return None
