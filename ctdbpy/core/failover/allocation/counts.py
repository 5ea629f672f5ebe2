# SPDX-License-Identifier: GPL-3.0-or-later
"""The deterministic allocation (round-robin) and the nondeterministic one (equal numbers of addresses).

Source: docs/reference 7.17.
"""

from __future__ import annotations

from bisect import insort
from collections import Counter
from itertools import repeat

from ctdbpy.core.failover.allocation import owners
from ctdbpy.core.failover.allocation.tables import NOWHERE, Assignment

#: The balancing stops after as many steps as there are addresses, plus this number, as upstream's does.
_EXTRA_STEPS = 5


def allocate_by_turns(table: Assignment) -> None:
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


def allocate_evenly(table: Assignment) -> None:
    """Nondeterministic: addresses without a node go to nodes with the fewest, then the load is balanced."""
    table.unassign_unsuitable()
    owners.place_on_owners(table)
    _place_unassigned(table)
    if not table.rules.no_failback and not table.rules.no_takeover:
        owners.give_back(table, range(table.rules.nodes))
        _even_out(table)


def _place_unassigned(table: Assignment) -> None:
    numbers = table.count()
    for index in table.unassigned():
        pnn = _emptiest(table, index, numbers)
        table.place(index, pnn, f"node {pnn} has the fewest addresses ({numbers[pnn]})")
        numbers[pnn] += 1


def _emptiest(table: Assignment, index: int, numbers: Counter[int]) -> int:
    return min(table.addresses[index].available_on, key=lambda pnn: (numbers[pnn], pnn))


def _even_out(table: Assignment) -> None:
    """Balance the numbers of addresses until nodes that can serve the same address differ by at most one.

    Each step moves the first address of the most loaded node, as upstream's does. Addresses that are not on
    their owner come before all others.
    """
    numbers, displaced = table.count(), owners.displaced(table)

    def rank(index: int) -> tuple[bool, int]:
        return index not in displaced, index

    holdings: dict[int, list[int]] = {}
    # Loads are compared among the nodes that could serve the same address. Many addresses share such a set.
    sharers: dict[frozenset[int], None] = {}
    for index, pnn in enumerate(table.nodes):
        if pnn != NOWHERE:
            holdings.setdefault(pnn, []).append(index)
            sharers.setdefault(table.addresses[index].available_on)
    for indexes in holdings.values():
        indexes.sort(key=rank)
    teams = [sorted(team) for team in sharers]
    for _ in repeat(None, len(table.addresses) + _EXTRA_STEPS):
        fullest = _fullest_of_uneven(teams, numbers)
        if fullest is None:
            return
        index = holdings[fullest][0]
        pnn = _emptiest(table, index, numbers)
        if pnn == fullest:
            # The address would stay on this node in every further step.
            return
        choice = f"node {fullest} had {numbers[fullest]} addresses, node {pnn} had {numbers[pnn]}"
        table.place(index, pnn, choice)
        del holdings[fullest][0]
        insort(holdings.setdefault(pnn, []), index, key=rank)
        numbers[fullest] -= 1
        numbers[pnn] += 1


def _fullest_of_uneven(teams: list[list[int]], numbers: Counter[int]) -> int | None:
    for team in teams:
        amounts = [numbers[pnn] for pnn in team]
        most = max(amounts)
        if most > min(amounts) + 1:
            return team[amounts.index(most)]
    return None
