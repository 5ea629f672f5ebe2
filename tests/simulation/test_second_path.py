# SPDX-License-Identifier: GPL-3.0-or-later
"""With two networks, the cluster does not notice the faults of one, and stays safe in those of both."""

from __future__ import annotations

from itertools import permutations

import pytest

from ctdbpy.daemon import second_path as real
from ctdbpy.sim.cluster import SimCluster
from ctdbpy.sim.machine.second_path import FIRST, INTERVAL_S, REHEARSAL_INTERVAL_S, SECOND
from ctdbpy.sim.runs import run
from ctdbpy.wire.tunables import Tunables

OPTIONS = {
    "second_path": True,
    "everyday": True,
    "parts": True,
    "pause_tolerance_s": Tunables().pause_tolerance,
}


def test_the_model_probes_as_often_as_the_daemon():
    assert (INTERVAL_S, REHEARSAL_INTERVAL_S) == (real.INTERVAL_S, real.REHEARSAL_INTERVAL_S)


def test_both_ends_leave_a_one_way_cut_and_return_without_a_recovery():
    cluster = SimCluster(1, **OPTIONS)
    cluster.network.has_worst_backoff = True
    cluster.boot()
    paths, generation = cluster.paths, cluster.nodes[0].node.state.generation

    def moved_after(seconds, *cut):
        paths.heal()
        if cut:
            paths.cut(*cut)
        cluster.world.run(seconds)
        return {pair for pair in permutations(range(3), 2) if paths.route(*pair) == SECOND}

    assert moved_after(15, FIRST, [(0, 1)]) == {(0, 1), (1, 0)}
    assert not moved_after(5, SECOND, [(1, 0)])
    assert len(moved_after(5, FIRST, permutations(range(3), 2))) == 6
    assert not moved_after(20)
    assert all(node.is_serving and node.node.state.generation == generation for node in cluster.nodes)


@pytest.mark.release
@pytest.mark.parametrize("path", ["first", "second"])
@pytest.mark.parametrize(("nodes", "arbiter"), [(2, False), (2, True), (3, False)])
def test_the_faults_of_one_path_cause_no_recovery(path, nodes, arbiter):
    only = (f"cut_{path}", f"cut_{path}_one_way", f"{path}_switch")
    run(1, nodes=nodes, arbiter=arbiter, faults=4, only=only, **OPTIONS)


@pytest.mark.long
@pytest.mark.parametrize("seed", range(1, 5))
def test_one_way_cuts_of_both_paths_lose_nothing(seed):
    run(seed, addresses=3, only=("cut_first_one_way", "cut_second_one_way", "restart"), **OPTIONS)
