# SPDX-License-Identifier: GPL-3.0-or-later
"""A node that has never had a peer recovers, too, while a program holds a record."""

from __future__ import annotations

import pytest

from ctdbpy.sim.cluster import SimCluster
from ctdbpy.wire.codecs import Str0
from ctdbpy.wire.controls import Control
from ctdbpy.wire.records import RecordHeader, db_id_of

HELD, NEEDED = "locking.tdb", "leases.tdb"


@pytest.mark.parametrize("names", [(HELD, NEEDED), (NEEDED, HELD)])
def test_after_a_pause_of_its_host_the_other_databases_thaw_and_keep_their_records(names):
    cluster = SimCluster(1, nodes=1)
    node, world = cluster.nodes[0], cluster.world
    world.later(0, node.boot)
    world.run(1.0)
    cluster.converge()
    for name in names:
        cluster.send_control(node, Control.DB_ATTACH, Str0.pack(name))
        world.run(0.1)
    node.records.tdb(db_id_of(NEEDED)).store(b"key", RecordHeader(1, 0).pack() + b"value")
    node.workers.lock_chain(db_id_of(HELD), 101, lambda: pytest.fail("the holder was killed"))
    needed = node.node.state.databases[db_id_of(NEEDED)]

    node.pause(5.0)
    world.run(6.0)

    assert needed.thaws == 1 and not needed.is_frozen
    record = node.records.tdb(db_id_of(NEEDED)).fetch(b"key")
    assert record is not None and record[RecordHeader.SIZE :] == b"value"
