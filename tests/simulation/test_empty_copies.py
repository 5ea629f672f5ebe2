# SPDX-License-Identifier: GPL-3.0-or-later
"""A recovery rebuilds a volatile database unless it is empty on all nodes."""

from __future__ import annotations

import pytest

from ctdbpy.core.membership import profiles
from ctdbpy.core.quorum import QUORUM_CONFIGS
from ctdbpy.sim.cluster import SimCluster
from ctdbpy.wire.codecs import Str0
from ctdbpy.wire.controls import Control
from ctdbpy.wire.records import RecordHeader, db_id_of

NAME = "rarely-used.tdb"
DB_ID = db_id_of(NAME)


def attached():
    cluster = SimCluster(1, clients=1)
    cluster.boot()
    for node in cluster.nodes:
        cluster.send_control(node, Control.DB_ATTACH, Str0.pack(NAME))
    cluster.world.run(0.1)
    return cluster


def recover(cluster):
    """Returns the databases that were written anew on node 0."""
    first, written = cluster.nodes[0], []
    old, watch = first.node.state.generation, first.workers.on_commit

    def commit(db_id, before):
        written.append(db_id)
        watch(db_id, before)

    first.workers.on_commit = commit
    cluster.request_recovery(first)
    cluster.converge()
    assert old != first.node.state.generation == first.node.state.databases[DB_ID].generation
    return written


def test_an_empty_database_only_gets_the_new_generation():
    assert DB_ID not in recover(attached())


def test_a_leader_of_an_earlier_release_is_not_told_of_empty_copies(monkeypatch):
    monkeypatch.setattr(profiles, "FEATURES", (QUORUM_CONFIGS,))
    assert DB_ID in recover(attached())


@pytest.mark.parametrize("pnn", range(3))
@pytest.mark.parametrize("is_stopped", [False, True])
def test_a_record_that_one_node_has_got_since_is_kept(pnn, is_stopped):
    cluster = attached()
    recover(cluster)
    owner = cluster.nodes[pnn]
    owner.records.tdb(DB_ID).store(b"key", RecordHeader(1, pnn).pack() + b"value")
    if is_stopped:
        cluster.kill_clients(owner)
        cluster.faults.set_stopped(owner, True)
        cluster.world.run(1.0)
    else:
        recover(cluster)
    # A full rebuild gives it to all nodes. After a stop, its lmaster has adopted it.
    lmaster = cluster.nodes[cluster.nodes[pnn - 1].records.lmaster_of(DB_ID, b"key")]
    for node in [lmaster] if is_stopped else cluster.nodes:
        record = node.records.tdb(DB_ID).fetch(b"key")
        assert record[RecordHeader.SIZE :] == b"value"
        assert RecordHeader.unpack(record).dmaster == (node.pnn if is_stopped else node.node.state.leader)
