# SPDX-License-Identifier: GPL-3.0-or-later
"""LCP2: puts similar addresses on different nodes, and moves as few addresses as possible.

The cost of an address on a node is the sum of its squared distances to the other addresses there. The
imbalance of a node is the sum of the squared distances over all pairs of its addresses. Addresses without a
node go where their cost is lowest. Then nodes that had no address, or are to be rebalanced, get addresses
from the most imbalanced nodes, as long as each move improves the balance. They get their own addresses first
(`owners`), then those of absent nodes, and all others last.

Upstream calculates all sums again in each step. Here each step only adds its changes, with the same results.
Upstream's sums overflow at 32 bits, these do not: see docs/internals/allocation.md.

Source: docs/reference 7.17.
"""

from __future__ import annotations

from bisect import insort
from collections.abc import Container, Iterator
from dataclasses import dataclass
from typing import Final

from ctdbpy.core.failover.allocation import owners
from ctdbpy.core.failover.allocation.distances import AddressDistances
from ctdbpy.core.failover.allocation.tables import UNASSIGNED, Assignment
from ctdbpy.core.failover.slices import Sliced

#: The cost of an address on a node that cannot serve it: more than any sum.
_INFINITE_COST: Final = 1 << 62

#: The squared distance from an address to itself.
_SELF_DISTANCE: Final = 128 * 128


def allocate_lcp2(table: Assignment) -> Iterator[int]:
    """Allocate by LCP2, in slices."""
    table.unassign_unsuitable()
    distances = AddressDistances(table.keys)
    # A node without addresses has probably just become healthy, so it may get addresses from other nodes.
    empty = set(range(table.rules.nodes)) - set(table.nodes)
    rebalance = {pnn for pnn in table.rules.rebalance if 0 <= pnn < table.rules.nodes}
    has_displaced = bool(owners.displaced(table))
    owners.place_on_owners(table)
    yield from _place_unassigned(table, distances)
    if table.rules.no_failback or table.rules.no_takeover:
        return
    if has_displaced:
        owners.fail_back(table, range(table.rules.nodes) if table.rules.resumes_failback else empty)
        if empty := owners.underloaded(table, empty):
            yield from _Failback(table, distances, sorted(empty), owners.displaced(table)).run()
            empty = owners.underloaded(table, empty)
    if targets := empty | rebalance:
        yield from _Failback(table, distances, sorted(targets), range(len(table.nodes))).run()


class _Costs:
    """A table of costs: a row for each address, a column for each node. It also keeps each row's minimum.

    If several nodes have the lowest cost, the node with the lowest number counts as the cheapest.
    """

    def __init__(self, rows: list[int], pnns: list[int]) -> None:
        """Make an empty table; `fill` calculates the costs."""
        self.rows = rows
        self.pnns = pnns
        self._columns = {pnn: column for column, pnn in enumerate(pnns)}
        self.costs: list[list[int]] = []
        self.lowest: list[int] = []
        self.cheapest: list[int] = []

    def fill(self, table: Assignment, distances: AddressDistances, offsets: dict[int, int]) -> Iterator[int]:
        """Calculate all costs, in slices. A node's offset is added to each cost in its column."""
        rows, pnns = self.rows, self.pnns
        by_column = [[offsets.get(pnn, 0)] * len(rows) for pnn in pnns]
        for index, pnn in enumerate(table.nodes):
            if (column := self._columns.get(pnn)) is not None:
                by_column[column] = [
                    cost + square
                    for cost, square in zip(by_column[column], distances.squares(index, rows), strict=True)
                ]
                yield len(rows)
        for row, index in zip(zip(*by_column, strict=True), rows, strict=True):
            available_on = table.addresses[index].available_on
            costs = [
                cost if pnn in available_on else _INFINITE_COST for pnn, cost in zip(pnns, row, strict=True)
            ]
            low = min(costs)
            self.costs.append(costs)
            self.lowest.append(low)
            self.cheapest.append(costs.index(low))
            yield len(pnns)

    def has(self, pnn: int) -> bool:
        """True if the node has a column."""
        return pnn in self._columns

    def drop(self, position: int) -> None:
        """Remove a row."""
        for column in (self.rows, self.costs, self.lowest, self.cheapest):
            del column[position]

    def add(self, pnn: int, squares: list[int], offset: int = 0) -> None:
        """A node got an address: raise the costs in its column.

        `squares` are the squared distances from that address to the rows.
        """
        column, lowest, cheapest = self._columns[pnn], self.lowest, self.cheapest
        for position, (costs, square) in enumerate(zip(self.costs, squares, strict=True)):
            costs[column] += square + offset
            if cheapest[position] == column:
                low = lowest[position]
                try:
                    # No cost has fallen, so a later node with the same cost is the cheapest now.
                    cheapest[position] = costs.index(low, column)
                except ValueError:
                    lowest[position] = low = min(costs)
                    cheapest[position] = costs.index(low)

    def subtract(self, pnn: int, squares: list[int], offset: int) -> None:
        """A node lost an address: lower the costs in its column, as `add` raises them."""
        column, lowest, cheapest = self._columns[pnn], self.lowest, self.cheapest
        for position, (costs, square) in enumerate(zip(self.costs, squares, strict=True)):
            costs[column] = cost = costs[column] - square - offset
            if (cost, column) < (lowest[position], cheapest[position]):
                lowest[position], cheapest[position] = cost, column


def _place_unassigned(table: Assignment, distances: AddressDistances) -> Iterator[int]:
    """Place addresses that have no node, one at a time, each time the one with the lowest cost of all."""
    rows = table.unassigned()
    pnns = sorted({pnn for index in rows for pnn in table.addresses[index].available_on})
    if not rows:
        return
    costs = _Costs(rows, pnns)
    yield from costs.fill(table, distances, {})
    while costs.rows:
        yield len(costs.rows)
        cost = min(costs.lowest)
        position = costs.lowest.index(cost)
        index, pnn = costs.rows[position], pnns[costs.cheapest[position]]
        if len(table.addresses[index].available_on) == 1:
            table.place(index, pnn, f"only node {pnn} could take it then")
        else:
            table.place(index, pnn, f"node {pnn} has the fewest similar addresses")
        costs.drop(position)
        costs.add(pnn, distances.squares(index, costs.rows))


@dataclass(frozen=True, slots=True)
class _Move:
    """An address moves from `source`, where it costs `saved`, to `target`, where it will cost `added`."""

    index: int
    source: int
    target: int
    saved: int
    added: int


class _Failback:
    """Moves addresses from the most imbalanced nodes to the target nodes, one at a time.

    Only addresses with an index in `movable` move.
    """

    def __init__(
        self, table: Assignment, distances: AddressDistances, targets: list[int], movable: Container[int]
    ) -> None:
        self._table = table
        self._movable = movable
        self._distances = distances
        eligible = frozenset[int]().union(*{address.available_on for address in table.addresses})
        self._targets = [pnn for pnn in targets if pnn in eligible]
        self._min_distance = distances.lower_bound()
        self._by_node: dict[int, list[int]] = {pnn: [] for pnn in range(table.rules.nodes)}
        for index, pnn in enumerate(table.nodes):
            if pnn != UNASSIGNED:
                self._by_node[pnn].append(index)
        # The cost of each address on the node where it is.
        self._current_costs: list[int] = []
        self._imbalances: dict[int, int] = {}
        # By source node: the imbalance that each target would have with each of the source's addresses.
        self._costs: dict[int, _Costs] = {}
        # Source nodes without a move that improves the balance.
        self._stuck: set[int] = set()

    def run(self) -> Iterator[int]:
        """Move addresses until no move improves the balance."""
        yield from self._compute_sums()
        while (move := (yield from self._next_move())) is not None:
            yield self._apply(move)

    def _compute_sums(self) -> Iterator[int]:
        for index, pnn in enumerate(self._table.nodes):
            held = [] if pnn == UNASSIGNED else self._by_node[pnn]
            self._current_costs.append(self._distances.total(index, held) - _SELF_DISTANCE if held else 0)
            yield len(held)
        for pnn, indexes in self._by_node.items():
            self._imbalances[pnn] = sum(self._current_costs[index] for index in indexes) // 2

    def _next_move(self) -> Sliced[_Move | None]:
        imbalances = self._imbalances
        # The sort is stable, so nodes with equal imbalance stay in the order of their numbers.
        for source in sorted(imbalances, key=lambda pnn: -imbalances[pnn]):
            if imbalances[source] == 0:
                return None
            if source in self._stuck:
                continue
            if (move := (yield from self._best_move(source))) is not None:
                return move
            self._stuck.add(source)
        return None

    def _best_move(self, source: int) -> Sliced[_Move | None]:
        """The move from this source after which both nodes' imbalances have the smallest sum, or None.

        A move is allowed only if the target is then less imbalanced than the source is now, and if the
        address costs less on the target.
        """
        current, limit = self._current_costs, self._imbalances[source]
        if not any(
            target != source
            and self._imbalances[target] + len(self._by_node[target]) * self._min_distance < limit
            for target in self._targets
        ):
            return None
        costs = yield from self._costs_of(source)
        if not costs.rows:
            return None
        changes = [low - current[index] for low, index in zip(costs.lowest, costs.rows, strict=True)]
        position = changes.index(min(changes))
        move = self._build_move(source, costs, position, costs.cheapest[position])
        if costs.lowest[position] < limit and move.added < move.saved:
            return move
        return (yield from self._search(source, costs))

    def _search(self, source: int, costs: _Costs) -> Sliced[_Move | None]:
        """The best allowed move among all. Needed if the most promising move is not allowed."""
        current, limit = self._current_costs, self._imbalances[source]
        imbalances = [self._imbalances[target] for target in costs.pnns]
        best: tuple[int, int] | None = None
        least = 0
        for position, (row, index) in enumerate(zip(costs.costs, costs.rows, strict=True)):
            saved = current[index]
            for column, (after, before) in enumerate(zip(row, imbalances, strict=True)):
                if after < limit and after - before < saved and (best is None or after - saved < least):
                    best, least = (position, column), after - saved
            yield len(row)
        return best and self._build_move(source, costs, *best)

    def _build_move(self, source: int, costs: _Costs, position: int, column: int) -> _Move:
        index, target = costs.rows[position], costs.pnns[column]
        added = costs.costs[position][column] - self._imbalances[target]
        return _Move(index, source, target, self._current_costs[index], added)

    def _costs_of(self, source: int) -> Sliced[_Costs]:
        if source not in self._costs:
            targets = [target for target in self._targets if target != source]
            costs = _Costs([index for index in self._by_node[source] if index in self._movable], targets)
            yield from costs.fill(self._table, self._distances, self._imbalances)
            self._costs[source] = costs
        return self._costs[source]

    def _apply(self, move: _Move) -> int:
        """Make the move and update all sums. Returns the work done, for slices."""
        index, source, target = move.index, move.source, move.target
        self._by_node[source].remove(index)
        at_source = self._distances.squares(index, self._by_node[source])
        at_target = self._distances.squares(index, self._by_node[target])
        for other, square in zip(self._by_node[source], at_source, strict=True):
            self._current_costs[other] -= square
        for other, square in zip(self._by_node[target], at_target, strict=True):
            self._current_costs[other] += square
        insort(self._by_node[target], index)
        self._current_costs[index] = move.added
        self._imbalances[source] -= move.saved
        self._imbalances[target] += move.added
        # The target has one more address, so its own table of costs is outdated. A target is seldom a source.
        self._costs.pop(target, None)
        self._costs[source].drop(self._costs[source].rows.index(index))
        for pnn, costs in self._costs.items():
            is_known = pnn == source and len(costs.rows) == len(at_source)
            squares = at_source if is_known else self._distances.squares(index, costs.rows)
            if costs.has(target):
                costs.add(target, squares, move.added)
            if costs.has(source):
                costs.subtract(source, squares, move.saved)
        # Stuck nodes stay stuck. They are at least as imbalanced as this source, so none of them is the
        # target, and moves to a target that gets an address only become worse. But if this source is a
        # target, too, it has lost an address, and moves to it may have become possible.
        if source in self._targets:
            self._stuck.clear()
        self._table.place(
            index,
            target,
            f"node {target} takes it to balance the addresses",
        )
        # Each row was changed once for the source and once for the target.
        return 2 * sum(len(costs.rows) for costs in self._costs.values())
