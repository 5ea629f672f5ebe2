# SPDX-License-Identifier: GPL-3.0-or-later
"""The bursts of a soak can be replayed, and are as hard as the manual says."""

from __future__ import annotations

from itertools import product

from ctdbpy.lab.everyday.table import EVENTS, InSoak
from ctdbpy.lab.soak.plan import (
    AGENT_BURST,
    AGENT_FAILOVER_BURST,
    EVERYDAY_BURSTS,
    SITE_KINDS,
    SPARED_BURSTS,
    STANDING_BURSTS,
    WAN_KINDS,
    Action,
    Handicap,
    Kind,
    NodeFault,
    Outage,
    StandingFault,
    plan_burst,
    plan_promotion,
    plan_standing,
    plan_survivor,
    share_turns,
    site_turn,
    undisturbed_hosts,
)

HOSTS = ("n0", "n1", "n2")
LOST_S = 12.0


def bursts(numbers, kinds=frozenset(Kind), seed=7, events=()):
    return [plan_burst(seed, number, HOSTS, kinds, LOST_S, events) for number in numbers]


def test_a_burst_depends_only_on_the_seed_and_its_number():
    assert bursts([5]) == bursts(range(1, 6))[-1:]
    assert bursts([5]) != bursts([5], seed=8)


def test_each_burst_begins_with_a_fault_that_the_cluster_cannot_wait_out():
    for first, *others in bursts(range(1, 100)):
        assert 2 <= len(others) <= 4
        assert (first.delay_s, first.recovery) == (0, 0)
        assert first.duration_s > LOST_S or first.kind in (Kind.QUICK_REBOOT, Kind.DAEMON_KILL)


def test_a_campaign_has_every_kind_of_fault_and_many_at_recoveries():
    faults = [fault for burst in bursts(range(1, 200), events=list(EVENTS)) for fault in burst]
    assert {fault.kind for fault in faults} == set(Kind) - {Kind.STANDING, Kind.SURVIVOR, Kind.PROMOTION}
    assert sum(bool(fault.recovery) for fault in faults) > len(faults) / 3


def test_each_standing_fault_meets_each_fault_of_a_node_before_a_pair_is_repeated():
    pairs = list(product(StandingFault, NodeFault))
    planned = {
        number: plan_standing(7, number, HOSTS, set(Kind), pairs) for number in range(1, 2 * SPARED_BURSTS)
    }
    assert {number % SPARED_BURSTS for number, each in planned.items() if each} == set(STANDING_BURSTS)
    assert sorted(each[:2] for each in planned.values() if each) == sorted(pairs)
    assert plan_standing(7, STANDING_BURSTS[0], HOSTS, {Kind.POWER_LOSS}, pairs) is None


def test_three_bursts_of_a_survivor_have_each_outage_action_and_handicap():
    for seed in range(20):
        plans = [plan_survivor(seed, number, HOSTS[:2], list(Handicap)) for number in (1, 2, 3)]
        assert {plan.outage for plan in plans} == set(Outage)
        assert {action for plan in plans for action in plan.actions} == set(Action)
        assert {handicap for plan in plans for handicap in plan.handicaps} == set(Handicap)


def test_a_survivor_meets_each_action_in_each_outage_with_and_without_a_fence_device():
    plans = [plan_survivor(7, number, HOSTS[:2], [Handicap.DEAD_FENCE_DEVICE]) for number in range(1, 200)]
    drawn = {(plan.outage, action, *plan.handicaps) for plan in plans for action in plan.actions}
    assert drawn == {*product(Outage, Action), *product(Outage, Action, [Handicap.DEAD_FENCE_DEVICE])}


def test_the_survivor_has_every_other_burst_and_displaces_none():
    survivor, others = {Kind.SURVIVOR}, {Kind.PAUSE}
    turns = [share_turns(number, survivor | others) for number in (1, 2, 3, 4)]
    assert turns == [(1, survivor), (1, others), (2, survivor), (2, others)]
    assert share_turns(4, survivor) == (4, survivor)
    assert share_turns(3, others) == (3, others)


def test_one_daemon_lives_until_the_blackout():
    ending = {Kind.POWER_LOSS, Kind.QUICK_REBOOT, Kind.DAEMON_KILL, Kind.RESTART}
    for turn, spared in enumerate(HOSTS):
        planned = bursts(range(turn * SPARED_BURSTS + 1, (turn + 1) * SPARED_BURSTS + 1))
        *faults, last = (fault for burst in planned for fault in burst)
        assert last.kind is Kind.BLACKOUT
        assert {fault.host for fault in faults if fault.kind in ending} == set(HOSTS) - {spared}


def test_only_the_given_kinds_are_chosen():
    for kind in (Kind.DRAIN, Kind.BLACKOUT):
        assert {fault.kind for burst in bursts(range(1, 20), {kind}) for fault in burst} == {kind}


def test_everyday_events_have_bursts_in_which_all_sessions_have_to_last():
    for burst in bursts(EVERYDAY_BURSTS, events=list(EVENTS)):
        assert all(fault.event in EVENTS for fault in burst)
        assert undisturbed_hosts(burst, HOSTS) == list(HOSTS)


def test_only_events_that_can_be_undone_after_a_reboot_mix_with_faults():
    mixed = [burst for burst in bursts(range(1, 100), events=list(EVENTS)) if not burst[0].event]
    drawn = [EVENTS[fault.event] for burst in mixed for fault in burst if fault.event]
    assert {event.in_soak for event in drawn} == {InSoak.ALWAYS}


def test_the_agent_fails_alone_and_during_a_failover():
    mixed, alone, failover = bursts([1, AGENT_BURST, AGENT_FAILOVER_BURST])
    assert not undisturbed_hosts(mixed, HOSTS)
    assert undisturbed_hosts(alone, HOSTS) == list(HOSTS)
    assert set(undisturbed_hosts(failover, HOSTS)) == set(HOSTS) - {failover[0].host}


def test_two_sites_have_bursts_of_the_wan_link_of_short_cuts_and_of_a_promotion():
    turns = [site_turn(number, set(Kind)) for number in range(1, 7)]
    assert all(each in turns for each in (WAN_KINDS, {Kind.WAN_BLIP}, {Kind.PROMOTION}))
    assert sum(Kind.POWER_LOSS in each and Kind.WAN_CUT in each for each in turns) == 3
    assert site_turn(3, set(Kind) - SITE_KINDS) == set(Kind) - SITE_KINDS
    assert site_turn(3, {Kind.WAN_CUT}) == {Kind.WAN_CUT}


def test_two_promotions_have_each_variant():
    for seed in range(20):
        plans = [plan_promotion(seed, number, set(Kind), LOST_S) for number in (3, 9)]
        assert {bool(plan.cut_s) for plan in plans} == {plan.boots_cut_off for plan in plans} == {False, True}


def test_a_long_cut_may_cost_only_the_remote_sessions_and_a_short_one_none():
    for burst in bursts(range(1, 20), WAN_KINDS):
        assert undisturbed_hosts(burst, HOSTS, "n2") == ["n0", "n1"]
    for burst in bursts(range(1, 20), {Kind.WAN_BLIP}):
        assert undisturbed_hosts(burst, HOSTS, "n2") == list(HOSTS)
        assert all(0 < fault.duration_s <= 8 for fault in burst)
