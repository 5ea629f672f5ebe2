# SPDX-License-Identifier: GPL-3.0-or-later
"""Minimal failback: a returning node gets its own addresses back, and only as many as the balance needs.

The *owner* of an address is the node that has it, or that had to give it up and has not returned yet
(`Rules.owners`). Nothing here changes a table in which every address is on its owner, or has none.
"""

from __future__ import annotations

from collections.abc import Container, Iterable

from ctdbpy.core.failover.allocation.tables import UNASSIGNED, Assignment


def displaced(table: Assignment) -> dict[int, int]:
    """By index, the owner of each address that is on another node, or on none."""
    owners = (table.rules.owners.get(address.ip) for address in table.addresses)
    return {index: pnn for index, pnn in enumerate(owners) if pnn not in (None, table.nodes[index])}


def place_on_owners(table: Assignment) -> None:
    """Give each address without a node to its owner, if that can serve it."""
    for index in table.unassigned():
        address = table.addresses[index]
        owner = table.rules.owners.get(address.ip, UNASSIGNED)
        if owner in address.available_on:
            table.place(index, owner, f"node {owner} had it before")


def fail_back(table: Assignment, targets: Container[int]) -> None:
    """Move addresses back to these owners, from the most loaded nodes first, while the balance improves."""
    claims: dict[int, dict[int, list[int]]] = {}
    for index, owner in displaced(table).items():
        holder = table.nodes[index]
        if holder != UNASSIGNED and owner in targets and owner in table.addresses[index].available_on:
            claims.setdefault(owner, {}).setdefault(holder, []).append(index)
    counts = table.count()
    for owner, by_holder in sorted(claims.items()):
        while by_holder:
            holder = max(by_holder, key=counts.__getitem__)
            if counts[holder] <= counts[owner] + 1:
                break
            table.place(by_holder[holder].pop(), owner, f"node {owner} is back, and had it before")
            counts[holder] -= 1
            counts[owner] += 1
            if not by_holder[holder]:
                del by_holder[holder]


def underloaded(table: Assignment, pnns: Iterable[int]) -> set[int]:
    """The nodes in `pnns` that could take an address from a node with at least two more addresses."""
    counts = table.count()
    groups = {(pnn, address.available_on) for pnn, address in zip(table.nodes, table.addresses, strict=True)}
    return {
        pnn
        for pnn in pnns
        if any(pnn in eligible and counts[holder] > counts[pnn] + 1 for holder, eligible in groups)
    }
