# SPDX-License-Identifier: GPL-3.0-or-later
"""Rules that hold for every allocation, and a comparison of the fast LCP2 with a plain one."""

from __future__ import annotations

from collections import Counter
from dataclasses import replace
from functools import cache
from ipaddress import IPv4Address, IPv6Address, ip_address
from itertools import combinations
from random import Random

import pytest
from hypothesis import assume, given, settings
from hypothesis import strategies as st

from ctdbpy.core.failover.allocation import AddressState, Algorithm, AllocationPlan, Rules, allocate
from ctdbpy.core.failover.slices import run_to_end

NODES = 5
Start = tuple[list[AddressState], Rules]

_nodes = st.frozensets(st.integers(0, NODES - 1))
_ips = st.one_of(
    st.integers(0, 20).map(lambda number: str(IPv4Address(0x0A000000 + number))),
    st.integers(0, 0xFFFFFF).map(lambda number: str(IPv4Address(0x0A000000 + number))),
    st.integers(0, 20).map(lambda number: str(IPv6Address((0xFD << 120) + number))),
    st.integers(0, (1 << 120) - 1).map(lambda number: str(IPv6Address((0xFD << 120) + number))),
)


@st.composite
def starts(draw: st.DrawFn, algorithm: Algorithm | None = None, *, alike: bool = False) -> Start:
    """Random addresses and rules. With `alike`, every node that is up can serve every address."""
    ips = draw(st.lists(_ips, min_size=1, max_size=24, unique=True))
    up = draw(_nodes)
    everyone = frozenset(range(NODES))
    has_lists = not alike and draw(st.booleans())
    addresses = []
    for ip in ips:
        known_by = draw(_nodes) if has_lists else everyone
        pnn = draw(st.sampled_from((None, *sorted(known_by))))
        addresses.append(AddressState(ip, pnn, known_by, known_by & up))
    rules = Rules(
        NODES,
        draw(st.sampled_from(Algorithm)) if algorithm is None else algorithm,
        no_takeover=draw(st.booleans()) if not alike else False,
        no_failback=draw(st.booleans()) if not alike else False,
        rebalance=draw(_nodes),
    )
    return addresses, rules


def _again(addresses: list[AddressState], plan: AllocationPlan) -> list[AddressState]:
    return [replace(address, pnn=plan[address.ip]) for address in addresses]


# -- the plain LCP2 -----------------------------------------------------------------------------------


@cache
def _square(one: str, other: str) -> int:
    difference = int(ip_address(one)) ^ int(ip_address(other))
    words = [difference >> shift & 0xFFFFFFFF for shift in (96, 64, 32, 0)]
    return int(sum(32 - word.bit_length() for word in words) ** 2)


def _cost(ip: str, places: dict[str, int | None], pnn: int) -> int:
    return sum(_square(ip, other) for other, place in places.items() if place == pnn and other != ip)


def _imbalance(places: dict[str, int | None], pnn: int) -> int:
    return sum(_square(*pair) for pair in combinations([ip for ip in places if places[ip] == pnn], 2))


def _targets(addresses: list[AddressState], rules: Rules) -> set[int]:
    held = {address.pnn for address in addresses if address.pnn in address.available_on}
    return set(range(rules.nodes)) - held | rules.rebalance


def _plain_lcp2(addresses: list[AddressState], rules: Rules) -> dict[str, int | None]:
    """LCP2 by its definition: calculates every sum again at every step."""
    ordered = sorted(addresses, key=lambda address: int(ip_address(address.ip)), reverse=True)
    able = {address.ip: sorted(address.available_on) for address in ordered}
    places = {address.ip: address.pnn if address.pnn in address.available_on else None for address in ordered}
    if rules.no_takeover:
        return places
    while choices := [
        (_cost(ip, places, pnn), turn, pnn)
        for turn, ip in enumerate(places)
        if places[ip] is None
        for pnn in able[ip]
    ]:
        _, turn, pnn = min(choices)
        places[ordered[turn].ip] = pnn
    targets = _targets(addresses, rules)
    while not rules.no_failback and (move := _plain_move(places, able, targets)):
        ip, pnn = move
        places[ip] = pnn
    return places


def _plain_move(
    places: dict[str, int | None], able: dict[str, list[int]], targets: set[int]
) -> tuple[str, int] | None:
    imbalances = {pnn: _imbalance(places, pnn) for pnn in range(NODES)}
    for source in sorted(imbalances, key=lambda pnn: (-imbalances[pnn], pnn)):
        moves = []
        for turn, ip in enumerate(places):
            if places[ip] != source:
                continue
            saved = _cost(ip, places, source)
            for target in targets.intersection(able[ip]):
                added = _cost(ip, places, target)
                after = imbalances[target] + added
                if after < imbalances[source] and added < saved:
                    moves.append((imbalances[source] - saved + after, turn, target, ip))
        if moves:
            _, _, target, ip = min(moves)
            return ip, target
    return None


@pytest.mark.release
@given(starts(Algorithm.LCP2))
@settings(max_examples=300)
def test_the_fast_lcp2_equals_the_plain_one(start: Start) -> None:
    addresses, rules = start
    assert dict(run_to_end(allocate(addresses, rules))) == _plain_lcp2(addresses, rules)


@pytest.mark.parametrize("seed", range(200))
@pytest.mark.ci
def test_both_stay_equal_while_nodes_come_and_go(seed: int) -> None:
    random = Random(seed)
    everyone = frozenset(range(NODES))
    starts_at = 0x0A000000 + random.randrange(1 << 16)
    spread = random.choice((40, 200, 1 << 20))
    ips = {str(IPv4Address(starts_at + random.randrange(spread))) for _ in range(random.randint(4, 30))}
    if random.random() < 0.3:
        ips |= {str(IPv6Address((0xFD << 120) + random.getrandbits(20))) for _ in range(8)}
    lists = [everyone, everyone, *(frozenset(random.sample(range(NODES), 3)) for _ in range(2))]
    lists = lists[: random.choice((1, 4))]
    addresses = [
        AddressState(ip, random.choice((None, random.randrange(NODES), 0)), random.choice(lists), everyone)
        for ip in sorted(ips)
    ]
    for _ in range(4):
        up = frozenset(random.sample(range(NODES), random.randint(2, NODES)))
        rebalance = frozenset(random.sample(range(NODES), random.choice((0, 0, 1, NODES))))
        addresses = [replace(address, available_on=address.known_by & up) for address in addresses]
        rules = Rules(NODES, rebalance=rebalance)
        plan = run_to_end(allocate(addresses, rules))
        assert dict(plan) == _plain_lcp2(addresses, rules)
        # Some addresses are moved by hand meanwhile.
        target = random.randrange(NODES)
        share = random.choice((0, 0.2, 0.7))
        addresses = [
            replace(address, pnn=target if random.random() < share else plan[address.ip])
            for address in addresses
        ]


def test_addresses_with_nothing_in_common_cost_each_other_nothing() -> None:
    """All four words differ in their first bit. So the cost is 0, and the node counts like an empty one."""
    everyone = frozenset({0, 1})
    ips = ["8000:0:8000:0:8000:0:8000:0", "10.0.0.1", "10.0.0.2"]
    addresses = [AddressState(ip, None, everyone, everyone) for ip in ips]
    plan = run_to_end(allocate(addresses, Rules(2)))
    assert dict(plan) == {ips[0]: 0, ips[2]: 0, ips[1]: 1} == _plain_lcp2(addresses, Rules(2))


# -- rules for every allocation -----------------------------------------------------------------------


@given(starts())
def test_every_address_that_can_be_hosted_is_hosted_once_and_on_a_node_that_can(start: Start) -> None:
    addresses, rules = start
    plan = run_to_end(allocate(addresses, rules))
    assert sorted(plan) == sorted(address.ip for address in addresses)
    for address in addresses:
        pnn = plan[address.ip]
        assert pnn in address.available_on or pnn is None
        if pnn is None:
            assert not address.available_on or rules.no_takeover


@given(starts())
def test_the_order_of_the_input_does_not_matter(start: Start) -> None:
    addresses, rules = start
    assert list(run_to_end(allocate(addresses, rules)).items()) == list(
        run_to_end(allocate(addresses[::-1], rules)).items()
    )


@given(starts())
def test_without_takeover_no_node_gets_an_address(start: Start) -> None:
    addresses, rules = start
    rules = replace(rules, no_takeover=True)
    assume(rules.algorithm != Algorithm.DETERMINISTIC)
    for placement in run_to_end(allocate(addresses, rules)).placements.values():
        assert placement.pnn is None or not placement.is_move


@given(starts())
def test_without_failback_only_addresses_that_have_to_move_do(start: Start) -> None:
    addresses, rules = start
    rules = replace(rules, no_failback=True)
    assume(rules.algorithm != Algorithm.DETERMINISTIC)
    for placement in run_to_end(allocate(addresses, rules)).moves():
        assert placement.address.pnn not in placement.address.available_on


@given(starts(Algorithm.LCP2))
def test_lcp2_moves_an_address_only_if_it_must_or_if_a_target_gains(start: Start) -> None:
    addresses, rules = start
    targets = _targets(addresses, rules)
    for placement in run_to_end(allocate(addresses, rules)).moves():
        if placement.address.pnn in placement.address.available_on:
            assert placement.pnn in targets


@given(starts(Algorithm.LCP2))
def test_lcp2_leaves_no_move_to_a_target_that_would_improve_the_balance(start: Start) -> None:
    addresses, rules = start
    assume(not rules.no_failback and not rules.no_takeover)
    places = dict(run_to_end(allocate(addresses, rules)))
    able = {address.ip: sorted(address.available_on) for address in addresses}
    assert _plain_move(places, able, _targets(addresses, rules)) is None


@given(starts(Algorithm.NONDETERMINISTIC, alike=True))
def test_nodes_that_can_serve_all_addresses_differ_by_one_at_most(start: Start) -> None:
    addresses, rules = start
    able = addresses[0].available_on
    assume(able)
    numbers = Counter(run_to_end(allocate(addresses, rules)).values())
    amounts = [numbers[pnn] for pnn in able]
    assert max(amounts) - min(amounts) <= 1


@given(st.integers(1, 60), st.integers(1, NODES))
def test_lcp2_spreads_consecutive_addresses_evenly(count: int, nodes: int) -> None:
    """Similar addresses cost much: a node with two more than another would not have got the last one."""
    everyone = frozenset(range(nodes))
    addresses = [AddressState(f"10.0.0.{number}", None, everyone, everyone) for number in range(count)]
    numbers = Counter(run_to_end(allocate(addresses, Rules(nodes))).values())
    amounts = [numbers[pnn] for pnn in everyone]
    assert max(amounts) - min(amounts) <= 1


@given(starts(Algorithm.DETERMINISTIC))
def test_deterministic_places_depend_only_on_the_available_nodes(start: Start) -> None:
    addresses, rules = start
    nowhere = [replace(address, pnn=None) for address in addresses]
    other = replace(rules, no_failback=not rules.no_failback, rebalance=frozenset())
    assert dict(run_to_end(allocate(addresses, rules))) == dict(run_to_end(allocate(nowhere, other)))


@given(starts())
def test_a_second_run_moves_nothing(start: Start) -> None:
    addresses, rules = start
    # Rebalancing ends after a number of steps. If nodes know different addresses, two states may alternate
    # for ever.
    assume(rules.algorithm != Algorithm.NONDETERMINISTIC)
    first = run_to_end(allocate(addresses, rules))
    assert not run_to_end(allocate(_again(addresses, first), rules)).moves()


@given(starts(Algorithm.NONDETERMINISTIC, alike=True))
def test_a_second_rebalancing_moves_nothing(start: Start) -> None:
    addresses, rules = start
    first = run_to_end(allocate(addresses, rules))
    assert not run_to_end(allocate(_again(addresses, first), rules)).moves()


@given(starts())
def test_the_reason_matches_the_addresss_move(start: Start) -> None:
    addresses, rules = start
    for placement in run_to_end(allocate(addresses, rules)).placements.values():
        reason = placement.reason
        if placement.pnn is None:
            assert reason.startswith("no node ")
        elif placement.is_move:
            assert f"node {placement.pnn} " in reason or f"node {placement.pnn}'s" in reason
        else:
            assert reason.startswith(f"stays on node {placement.pnn}")
