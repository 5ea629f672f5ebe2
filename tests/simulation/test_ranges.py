# SPDX-License-Identifier: GPL-3.0-or-later
"""Ranges of keys get their own lmasters only while all nodes know them. Vacuuming follows them."""

from __future__ import annotations

import pytest

from ctdbpy.core.membership.profiles import KEY_RANGES
from ctdbpy.core.state import State
from ctdbpy.sim.cluster import SimCluster
from ctdbpy.sim.workloads.files import FILES, file_key
from ctdbpy.wire.records import RecordHeader, db_id_of


def uses_ranges(cluster):
    return [node.node.state.has_ranges for node in cluster.nodes if node.is_up]


@pytest.mark.release
def test_a_node_without_ranges_turns_them_off_until_it_is_replaced(monkeypatch):
    older, has_feature = set(), State.has_feature
    monkeypatch.setattr(
        State,
        "has_feature",
        lambda self, pnn, feature: (
            has_feature(self, pnn, feature) and not (feature == KEY_RANGES and pnn in older)
        ),
    )
    cluster = SimCluster(1, nodes=3, clients=2, files=True)
    cluster.boot()
    last = cluster.nodes[-1]
    for is_older in (True, False):
        cluster.shut_down(last)
        assert cluster.world.run_until(lambda: not last.is_up, 20.0)
        assert cluster.world.run_until(lambda: last.pnn not in cluster.nodes[0].node.state.linked, 20.0)
        cluster.request_recovery(cluster.nodes[0])
        cluster.world.run(3.0)
        assert all(uses_ranges(cluster))
        older = {last.pnn} if is_older else set()
        last.boot()
        cluster.world.run(1.0)
        cluster.converge()
        cluster.start_clients()
        cluster.world.run(0.5)
        assert uses_ranges(cluster) == [not is_older] * len(cluster.nodes)
    cluster.heal_and_verify()


def test_a_record_that_is_emptied_after_a_recovery_is_vacuumed_although_no_call_has_assigned_its_range():
    cluster, db_id = SimCluster(1, clients=2, files=True), db_id_of(FILES)
    cluster.boot()
    cluster.world.run(0.5)
    keys = [file_key(number << 20) for number in range(1, 9)]
    for key in keys:
        cluster.nodes[0].records.tdb(db_id).store(key, RecordHeader(1, 0).pack() + bytes(8))
    cluster.request_recovery(cluster.nodes[0])
    cluster.world.run(2.0)
    for node in cluster.nodes:
        cluster.kill_clients(node)
    leader = cluster.nodes[cluster.nodes[0].node.state.leader].records
    for key in keys:
        header = leader.tdb(db_id).fetch(key)[: RecordHeader.SIZE]
        leader.tdb(db_id).store(key, header)
        leader.schedule_deletion(db_id, header, key)
    cluster.world.run(7.0)
    assert not any(node.records.tdb(db_id).fetch(key) for node in cluster.nodes for key in keys)
