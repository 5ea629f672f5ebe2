# SPDX-License-Identifier: GPL-3.0-or-later
"""A node that returns gets its own addresses back, and the addresses of bystanders stay."""

from __future__ import annotations

from itertools import combinations, product

import pytest

from ctdbpy.core.failover.allocation import AddressState, Algorithm, Rules, allocate
from ctdbpy.core.failover.slices import run_to_end
from ctdbpy.wire.constants import NodeFlag
from ctdbpy.wire.controls import Control
from ctdbpy.wire.tunables import Tunables
from tests.unit.core.addressed import LINES, Addressed

ALGORITHMS = [Algorithm.NONDETERMINISTIC, Algorithm.LCP2]


@pytest.mark.parametrize("algorithm", ALGORITHMS)
@pytest.mark.parametrize("each", [1, 3])
def test_nodes_leave_and_return_in_any_order_and_no_address_of_a_bystander_moves(
    algorithm: Algorithm, each: int
) -> None:
    everyone = frozenset(range(4))
    owners = {f"10.0.{index % 3}.{7 * index}": index % 4 for index in range(4 * each)}
    groups = [frozenset(pnns) for size in (1, 2, 3) for pnns in combinations(everyone, size)]
    for first, second in product(groups, repeat=2):
        places: dict[str, int | None] = dict(owners)
        for able in (first, second, everyone):
            addresses = [AddressState(ip, pnn, everyone, able) for ip, pnn in places.items()]
            plan = run_to_end(allocate(addresses, Rules(4, algorithm, owners=owners)))
            moved = [move.address for move in plan.moves()]
            assert not [address for address in moved if address.pnn == owners[address.ip] in able], (
                first,
                second,
            )
            places = dict(plan)
        if first == second:
            assert places == owners


@pytest.mark.parametrize("algorithm", ALGORITHMS)
def test_a_single_address_does_not_move_back(algorithm: Algorithm) -> None:
    both = frozenset({0, 1})
    plan = run_to_end(
        allocate([AddressState("10.0.0.1", 1, both, both)], Rules(2, algorithm, owners={"10.0.0.1": 0}))
    )
    assert plan.moves() == ()


@pytest.mark.parametrize("algorithm", ALGORITHMS)
def test_a_bystander_gives_an_address_if_balance_needs_it(algorithm: Algorithm) -> None:
    both = frozenset({0, 1})
    addresses = [AddressState(f"10.0.0.{number}", 1, both, both) for number in range(1, 5)]
    owners = {each.ip: 1 for each in addresses} | {"10.0.0.2": 0}
    plan = run_to_end(allocate(addresses, Rules(2, algorithm, owners=owners)))
    assert len(plan.moves()) == 2
    assert plan.why("10.0.0.2") == "moves from node 1; node 0 is back, and had it before"
    assert run_to_end(allocate(addresses, Rules(2, algorithm, no_failback=True, owners=owners))).moves() == ()


@pytest.mark.release
@pytest.mark.parametrize("algorithm", ALGORITHMS)
@pytest.mark.parametrize("count", [3, 12])
def test_each_restarted_node_gets_its_own_addresses_back(algorithm: Algorithm, count: int) -> None:
    cluster = Addressed(
        public_addresses=LINES[:count], tunables=Tunables(pause_tolerance=0, ip_alloc_algorithm=algorithm)
    )
    before = cluster.holders()
    for pnn in range(3):
        cluster.kill(pnn)
        cluster.advance(5)
        cluster.restart(pnn)
        cluster.advance(15)
        assert cluster.holders() == before


def test_a_new_leader_that_has_just_started_learns_the_owners_from_the_others() -> None:
    cluster = Addressed()
    before = cluster.holders()
    leader = cluster.leader
    absent, third = (leader + 1) % 3, (leader + 2) % 3
    assert cluster.ask(absent, Control.DISABLE_NODE)[0] == 0
    cluster.advance(2)
    cluster.nodes[absent].node.components.placement_reasons._reasons.clear()
    for pnn in (third, leader):
        assert cluster.ask(pnn, Control.SET_RECMASTERROLE, bytes(4))[0] == 0
    cluster.advance(10)
    assert cluster.leader == absent
    assert cluster.nodes[absent].node.state.own.flags == NodeFlag.PERMANENTLY_DISABLED
    assert cluster.ask(absent, Control.ENABLE_NODE)[0] == 0
    cluster.advance(2)
    assert cluster.holders() == before
