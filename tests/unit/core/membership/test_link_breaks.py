# SPDX-License-Identifier: GPL-3.0-or-later
"""A link that breaks loses packets, however soon it returns. Only a new generation repeats the lost calls."""

from __future__ import annotations

from tests.unit.core.test_clusters import agree
from tests.unit.core.three_nodes import LEADER, ThreeNodes


def test_a_short_break_between_two_followers_leads_to_a_new_generation():
    cluster = ThreeNodes()
    before = cluster.generation(0)
    cluster.cut(0, 1)
    cluster.link(0, 1)
    cluster.advance(3)
    agree(cluster, 0, 1, 2)
    assert cluster.generation(0) != before


def test_a_short_break_during_a_recovery_leads_to_another_recovery():
    cluster = ThreeNodes()
    cluster.nodes[LEADER].hold_jobs = True
    cluster.recover()
    interrupted = cluster.generation(0)
    cluster.cut(0, 1)
    cluster.link(0, 1)
    cluster.release(LEADER)
    cluster.advance(3)
    agree(cluster, 0, 1, 2)
    assert cluster.generation(0) != interrupted
