# SPDX-License-Identifier: GPL-3.0-or-later
"""Clusters under faults lose no acknowledged change while a copy of it exists, and become stable afterwards.

A failing seed prints the command that replays it.
"""

from __future__ import annotations

import os
from dataclasses import replace

import pytest

from ctdbpy.sim import runs
from ctdbpy.sim.cluster import SimCluster
from ctdbpy.sim.faults.bad_nodes import KINDS
from ctdbpy.sim.faults.injector import FAULTS, FENCING_FAULTS, RARE_FAULTS
from ctdbpy.sim.runs import run
from ctdbpy.sim.scenarios import play
from ctdbpy.sim.testbed import LOSSLESS_FAULTS
from ctdbpy.wire.tunables import Tunables

#: The faults in each run of a long campaign.
CAMPAIGN_FAULTS = 8
#: For more seeds: CTDBPY_SEEDS=1000 ./dev test simulation --long
SEEDS = int(os.environ.get("CTDBPY_SEEDS", "40"))
#: Without --long, only every eighth seed of a series is run, and in the gate every 32nd.
STRIDE, GATE_STRIDE = 8, 32
#: (nodes, seed) of runs that once found a mistake, in the code or in the simulation. They are only more seeds
#: by now: `reverted_fixes.py` guards against these mistakes.
FOUND = [
    (2, 14),
    (3, 13),
    (3, 19),
    (3, 44),
    (3, 68),
    (3, 72),
    (3, 162),
    (3, 174),
    (3, 176),
    (3, 205),
    (3, 345),
    (3, 446),
    (3, 20003),
    (3, 40586),
    (4, 10),
    (5, 9),
    (5, 20019),
    (7, 1000),
    (7, 1001),
    (9, 91),
]
#: The same, from campaigns of many runs with few faults each.
FOUND_BY_CAMPAIGNS = [
    (3, 6002696),
    (2, 4011344),
    (2, 6011662),
    (3, 6014424),
    (2, 7004370),
    (2, 7014912),
    (5, 7016797),
]
#: The same, from mixed runs without a pause tolerance.
FOUND_MIXED = [
    122,
    720,
    1672,
    2190,
    2316,
    200981,
    400421,
    500274,
    502663,
    503509,
    503555,
    510042,
    510466,
    511230,
    516827,
    2000180,
    2000457,
]
#: The same, from runs in which nodes had wrong cluster locks at times.
FOUND_WITH_ODD_LOCKS = [
    runs.RunSpec(9000036, 3, CAMPAIGN_FAULTS, fencing=True, odd_locks=True),
    runs.RunSpec(120052, 3, 6, addresses=3, fencing=True, odd_locks=True),
    runs.RunSpec(
        59,
        3,
        12,
        addresses=6,
        fencing=True,
        odd_locks=True,
        remote=1,
        everyday=True,
        nesting=True,
        opens=True,
        pause_tolerance_s=10,
    ),
]
_FREEZES = ("stop_and_pause", "pause_in_recovery", "long_pause", "isolate", "revive")
#: The same, with a fence command.
FOUND_WITH_FENCING = [
    runs.RunSpec(8000047, 3, CAMPAIGN_FAULTS, _FREEZES, fencing=True),
    runs.RunSpec(8000052, 3, CAMPAIGN_FAULTS, _FREEZES, fencing=True),
    runs.RunSpec(8003841, 4, CAMPAIGN_FAULTS, fencing=True),
    runs.RunSpec(26, 2, 12, ("long_pause", "isolate", "lock_lost"), fencing=True),
    runs.RunSpec(100, 2, 12, fencing=True),
    runs.RunSpec(12000087, 3, CAMPAIGN_FAULTS, fencing=True),
]


@pytest.fixture
def share(request: pytest.FixtureRequest) -> slice:
    """The part of each series of seeds that this run tries."""
    if request.config.getoption("--long"):
        return slice(None)
    if request.config.getoption("--release") or request.config.getoption("--ci"):
        return slice(None, None, STRIDE)
    return slice(None, None, GATE_STRIDE)


def _every_third(cases):
    """Parameters of which --release has the first and then every third, and --long all."""
    rows = (case if isinstance(case, tuple) else (case,) for case in cases)
    return [pytest.param(*row, marks=[pytest.mark.long] if at % 3 else []) for at, row in enumerate(rows)]


def _replay(wanted: runs.RunSpec) -> None:
    result = runs.run_spec(wanted)
    assert not result.failure, f"{result.failure}\nreplay: {wanted.command}"


@pytest.mark.parametrize("seed", range(101, 105))
def test_smb_clients_keep_their_locks_in_planned_moves(seed: int) -> None:
    _replay(runs.smb_spec(seed, 2))


@pytest.mark.release
def test_smb_clients_are_safe_in_many_episodes(share: slice) -> None:
    for seed in range(1, 1 + SEEDS)[share]:
        _replay(runs.smb_spec(seed))


@pytest.mark.release
@pytest.mark.parametrize("block", _every_third(range(4)))
def test_three_nodes_lose_nothing(block: int, share: slice) -> None:
    for seed in range(1 + block, 1 + SEEDS, 4)[share]:
        _replay(runs.RunSpec(seed, 3))


@pytest.mark.release
@pytest.mark.parametrize("nodes", [2, 5, pytest.param(9, marks=pytest.mark.long)])
def test_clusters_of_other_sizes_lose_nothing(nodes: int, share: slice) -> None:
    for seed in range(2000, 2000 + max(2, SEEDS // 10))[share]:
        _replay(runs.RunSpec(seed, nodes))


@pytest.mark.release
@pytest.mark.parametrize("nodes", _every_third([3, 2, 5]))
def test_clusters_with_addresses_have_each_in_one_place(nodes: int, share: slice) -> None:
    for seed in range(3000, 3000 + max(2, SEEDS // 10))[share]:
        _replay(runs.RunSpec(seed, nodes, addresses=6))


@pytest.mark.release
@pytest.mark.parametrize("nodes", _every_third([3, 2, 5]))
def test_clusters_with_a_fence_command_never_continue_beside_a_lost_node(nodes: int, share: slice) -> None:
    for seed in range(4000, 4000 + max(4, SEEDS // 5))[share]:
        _replay(runs.RunSpec(seed, nodes, addresses=6 if seed % 4 == 0 else 0, fencing=True))


@pytest.mark.release
@pytest.mark.parametrize(("nodes", "remote"), _every_third([(4, 1), (2, 0), (3, 0)]))
def test_programs_that_hold_one_record_and_need_another_go_on(nodes: int, remote: int, share: slice) -> None:
    for seed in range(9000, 9000 + max(4, SEEDS // 5))[share]:
        _replay(runs.RunSpec(seed, nodes, fencing=seed % 2 == 0, remote=remote, nesting=True))


@pytest.mark.release
@pytest.mark.parametrize(("nodes", "remote"), _every_third([(4, 1), (2, 0), (3, 0)]))
def test_no_acknowledged_push_or_commit_of_handles_is_lost(nodes, remote, share, monkeypatch):
    monkeypatch.setattr("ctdbpy.core.records.pushes.HANDLE_BACKUP_SUFFIX", ".tdb")
    for seed in range(9500, 9500 + max(4, SEEDS // 5))[share]:
        _replay(runs.RunSpec(seed, nodes, remote=remote, pushes=True))


@pytest.mark.release
@pytest.mark.parametrize(("nodes", "remote"), _every_third([(4, 1), (2, 0), (3, 0)]))
def test_nodes_that_compete_for_ranges_of_files_lose_nothing(nodes, remote, share):
    for seed in range(9700, 9700 + max(4, SEEDS // 5))[share]:
        _replay(runs.RunSpec(seed, nodes, 6, remote=remote, files=True))


@pytest.mark.ci
@pytest.mark.parametrize("nodes", _every_third([3, 2, 5]))
def test_records_have_exactly_the_opens_of_the_survivors(nodes, share):
    losses = ("power", "stop", "crash_in_recovery", "crash_leader_in_recovery", "cut_in_commit", "revive")
    for seed in range(9900, 9900 + max(4, SEEDS // 4))[share]:
        _replay(runs.RunSpec(seed, nodes, only=() if seed % 2 else losses, opens=True))


def test_drains_lose_no_change(share):
    for seed in range(9950, 9950 + max(4, SEEDS // 5))[share]:
        _replay(runs.RunSpec(seed, 2 + seed % 3, only=("drain", "slow", "revive"), opens=True))


def test_two_nodes_with_an_arbiter_lose_nothing(share):
    for seed in range(9800, 9800 + max(4, SEEDS // 2))[share]:
        _replay(runs.mixed_spec(seed, 8, arbiter=True))


@pytest.mark.release
@pytest.mark.parametrize("nodes", _every_third([3, 5]))
def test_clusters_with_watchdogs_never_continue_beside_a_lost_node(nodes: int, share: slice) -> None:
    for seed in range(7000, 7000 + max(4, SEEDS // 5))[share]:
        _replay(runs.RunSpec(seed, nodes, addresses=6 if seed % 4 == 0 else 0, watchdogs=True))


@pytest.mark.release
@pytest.mark.parametrize("nodes", _every_third([3, 2, 5]))
def test_clusters_with_a_shared_disk_never_continue_beside_a_node_that_serves(
    nodes: int, share: slice
) -> None:
    for seed in range(8000, 8000 + max(4, SEEDS // 5))[share]:
        addresses = 6 if seed % 4 == 0 else 0
        _replay(runs.RunSpec(seed, nodes, addresses=addresses, fencing=seed % 5 > 0, disks=True))


@pytest.mark.release
@pytest.mark.parametrize("who", ["leader", "follower"])
def test_a_node_that_is_cut_off_is_asked_and_not_shot(who: str) -> None:
    played = play(f"fencing\ndisks\nat 0 boot all\nat 3 isolate {who}\nend 10")
    assert played.failures == ()
    cluster = played.cluster
    assert cluster.switch is not None
    assert cluster.switch.confirmed
    assert not cluster.switch.power_offs


@pytest.mark.release
@pytest.mark.parametrize("nodes", _every_third([3, 2, 5]))
def test_nothing_is_lost_where_nodes_are_only_stopped(nodes: int, share: slice) -> None:
    for seed in range(6000, 6000 + max(3, SEEDS // 8))[share]:
        _replay(runs.RunSpec(seed, nodes, only=("recover", "revive", "slow", "stop")))


@pytest.mark.release
@pytest.mark.parametrize("nodes", _every_third([3, 2, 5]))
def test_nothing_is_lost_where_nodes_are_only_shut_down(nodes: int, share: slice) -> None:
    assert {"leave", "revive"} <= LOSSLESS_FAULTS
    for seed in range(6500, 6500 + max(3, SEEDS // 8))[share]:
        _replay(runs.RunSpec(seed, nodes, only=("leave", "revive")))


@pytest.mark.release
@pytest.mark.parametrize("nodes", [2, 3])
def test_clusters_that_grow_and_shrink_have_one_side_that_serves(nodes: int, share: slice) -> None:
    for seed in range(5000, 5000 + max(3, SEEDS // 10))[share]:
        _replay(runs.RunSpec(seed, nodes, fencing=nodes > 2, resizing=True))


def test_clusters_of_all_kinds_survive_everyday_troubles(share: slice) -> None:
    for seed in range(1, 1 + SEEDS)[share]:
        _replay(runs.mixed_spec(seed, CAMPAIGN_FAULTS))


@pytest.mark.long
@pytest.mark.parametrize("seed", FOUND_MIXED)
def test_mixed_runs_that_found_a_mistake_pass(seed: int) -> None:
    _replay(
        replace(
            runs.mixed_spec(seed, CAMPAIGN_FAULTS),
            pause_tolerance_s=0,
            second_path=False,
            parts=False,
            standing="",
        )
    )


def test_the_mixed_runs_of_every_tier_have_the_default_tolerance_and_none(share: slice) -> None:
    drawn = {runs.mixed_spec(seed).pause_tolerance_s for seed in range(1, 1 + 40)[share]}
    assert drawn >= {0, Tunables().pause_tolerance}


@pytest.mark.long
@pytest.mark.parametrize(("nodes", "seed"), FOUND)
def test_seeds_that_found_a_mistake_pass(nodes: int, seed: int) -> None:
    _replay(runs.RunSpec(seed, nodes))


@pytest.mark.long
@pytest.mark.parametrize(("nodes", "seed"), FOUND_BY_CAMPAIGNS)
def test_seeds_of_campaigns_that_found_a_mistake_pass(nodes: int, seed: int) -> None:
    _replay(runs.RunSpec(seed, nodes, CAMPAIGN_FAULTS))


@pytest.mark.long
@pytest.mark.parametrize("wanted", FOUND_WITH_FENCING, ids=lambda wanted: str(wanted.seed))
def test_seeds_that_fenced_too_few_or_too_many_pass(wanted: runs.RunSpec) -> None:
    _replay(wanted)


@pytest.mark.long
def test_a_former_leader_does_not_take_its_own_map_after_the_next_one() -> None:
    _replay(runs.RunSpec(110107, 4, 6, addresses=2, resizing=True))


@pytest.mark.long
@pytest.mark.parametrize("wanted", FOUND_WITH_ODD_LOCKS, ids=lambda wanted: str(wanted.seed))
def test_seeds_that_left_out_the_wrong_node_pass(wanted: runs.RunSpec) -> None:
    _replay(wanted)


@pytest.mark.release
@pytest.mark.parametrize(
    "fault", _every_third(name for name, _ in (*FAULTS, *RARE_FAULTS) if name != "revive")
)
def test_each_fault_alone_loses_nothing(fault: str) -> None:
    nodes = 2 if fault.startswith("lock_") else 3
    _replay(runs.RunSpec(1, nodes, 8, (fault, "revive")))


@pytest.mark.long
@pytest.mark.parametrize("seed", range(1, 9))
def test_faults_of_services_move_addresses_only_to_better_nodes(seed: int) -> None:
    _replay(runs.RunSpec(seed, 3, 8, ("shared_fault", "service_fails", "restart", "revive"), addresses=6))


@pytest.mark.release
@pytest.mark.parametrize("fault", [name for name, _ in (*FENCING_FAULTS, *FAULTS) if "pause" in name])
def test_no_cluster_continues_beside_a_paused_host_before_it_is_fenced(fault: str, share: slice) -> None:
    for seed in range(1, 4)[share]:
        _replay(runs.RunSpec(seed, 3, 8, (fault, "revive"), fencing=True))


@pytest.mark.release
@pytest.mark.parametrize("bad", _every_third(KINDS))
def test_one_bad_node_does_not_keep_the_others_from_serving(bad: str, share: slice) -> None:
    for seed, nodes in [(1, 3), (2, 5)][share]:
        _replay(runs.RunSpec(seed, nodes, bad=bad))


@pytest.mark.release
@pytest.mark.parametrize("nodes", [2, 3])
def test_clocks_that_jump_between_faults_bring_no_old_record_back(nodes: int, share: slice) -> None:
    for seed in range(1, 1 + max(3, SEEDS // 10))[share]:
        _replay(runs.RunSpec(seed, nodes, only=("clock_jump", "isolate", "restart", "recover", "revive")))


@pytest.mark.release
def test_a_paused_host_is_switched_off() -> None:
    cluster = run(1, faults=8, only=("long_pause",), fencing=True)
    assert cluster.switch is not None
    assert cluster.switch.power_offs > 0


@pytest.mark.release
def test_the_same_seed_gives_the_same_trace() -> None:
    first, second = run(77), run(77)
    assert first.world.trace == second.world.trace
    assert first.world.digest == second.world.digest
    assert first.changes == second.changes > 1000


@pytest.mark.release
def test_another_seed_gives_another_trace() -> None:
    assert run(78).world.digest != run(79).world.digest


@pytest.mark.long
def test_sixteen_nodes_become_stable() -> None:
    cluster = SimCluster(5, nodes=16)
    cluster.boot()
    cluster.world.run(1.0)
    cluster.heal_and_verify()
    assert cluster.changes > 100


@pytest.mark.long
@pytest.mark.timeout(400)
def test_sixty_four_nodes_become_stable_after_a_partition() -> None:
    cluster = SimCluster(6, nodes=64)
    cluster.boot()
    cluster.network.split(range(20))
    cluster.world.run(2.0)
    cluster.heal_and_verify()
    assert cluster.changes > 100


def test_each_run_of_a_seed_has_its_own_number_of_nodes() -> None:
    sizes = [wanted.nodes for wanted in runs.make_specs(1, 200, nodes=None)]
    assert sizes == [wanted.nodes for wanted in runs.make_specs(1, 200, nodes=None)]
    assert {2, 3, 5, 16} <= set(sizes) <= set(range(2, 17))


def test_some_runs_of_many_have_a_fence_command() -> None:
    fenced = [wanted.fencing for wanted in runs.make_specs(1, 200, nodes=None)]
    assert 40 < sum(fenced) < 120
    assert fenced == [wanted.fencing for wanted in runs.make_specs(1, 200, nodes=3)]
    assert not any(wanted.fencing for wanted in runs.make_specs(1, 20, nodes=None, fencing=False))
    assert "--no-fencing" in runs.RunSpec(1, 3).command
