# SPDX-License-Identifier: GPL-3.0-or-later
"""A recovery asks all nodes at once, so more nodes need no more rounds of messages."""

from __future__ import annotations

import re

import pytest

from ctdbpy.sim.cluster import SimCluster
from ctdbpy.sim.machine import jobs, network

#: Each packet takes this long, and all other work no time. So a recovery's duration counts its rounds.
ONE_WAY_S = 0.005


def round_trips(nodes: int) -> int:
    cluster = SimCluster(1, nodes=nodes)
    cluster.boot()
    cluster.world.run(0.5)
    cluster.converge()
    before = len(cluster.world.trace)
    cluster.request_recovery(cluster.nodes[0])
    cluster.world.run(0.1)
    cluster.converge()
    # All nodes serve before the last round has ended.
    cluster.world.run(4 * ONE_WAY_S)
    (took_s,) = re.findall(r"recovery done in ([0-9.]+) s", "\n".join(cluster.world.trace[before:]))
    return round(float(took_s) / (2 * ONE_WAY_S))


@pytest.mark.release
@pytest.mark.parametrize("nodes", [12, pytest.param(64, marks=[pytest.mark.long, pytest.mark.timeout(900)])])
def test_many_nodes_recover_in_as_many_rounds_as_three(nodes: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(network, "DELAY_S", (ONE_WAY_S, ONE_WAY_S))
    monkeypatch.setattr(jobs, "JOB_S", (1e-6, 1e-6))
    assert round_trips(nodes) == round_trips(3) > 5
