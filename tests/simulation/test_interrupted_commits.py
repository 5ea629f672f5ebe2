# SPDX-License-Identifier: GPL-3.0-or-later
"""A client whose node is cut off during a commit never takes another commit for its own."""

from __future__ import annotations

import pytest

from ctdbpy.sim.cluster import SimCluster
from ctdbpy.sim.machine.node_host import SimNodeHost
from ctdbpy.sim.workloads.clients import SimClient
from ctdbpy.sim.workloads.transactions import PERSISTENT, TransactionLock, Transactor
from ctdbpy.wire.codecs import U32, U64
from ctdbpy.wire.controls import Control
from ctdbpy.wire.records import RecordHeader, db_id_of
from ctdbpy.wire.sites import LOCKS, transaction_lock_key


class Committer(Transactor):
    """Commits when the test says so, and lists the values that it takes for committed."""

    def __init__(self, cluster, node):
        self.committed = []
        turn = TransactionLock(lambda _node: False)
        turn.lineage = cluster.lineage
        super().__init__(node, PERSISTENT, turn, lambda _node, value: self.committed.append(value))
        self.is_stopped = True

    def commit(self):
        self._commit()


@pytest.fixture
def cluster():
    cluster = SimCluster(1, nodes=3)
    for node in cluster.nodes:
        node.boot()
    cluster.converge()
    return cluster


@pytest.mark.parametrize("delay_s", [0, 1], ids=["under way", "while suspended"])
@pytest.mark.parametrize("others", [0, 1, 2])
@pytest.mark.ci
def test_a_client_is_disconnected_exactly_if_another_commit_has_its_number(cluster, delay_s, others):
    run = cluster.world.run
    cut_off, other = (Committer(cluster, node) for node in cluster.nodes[:2])
    run(1)
    other.commit()
    run(1)
    cluster.network.split([0])
    run(delay_s)
    cut_off.commit()
    run(2 * cut_off.node.node.state.tunables.control_timeout)
    for _ in range(others):
        other.commit()
        run(1)
    assert cut_off.waiting_since_s is not None, (
        "only its own node has the commit, so it must not get an answer"
    )
    cluster.network.heal()
    cluster.converge()
    run(1)
    assert (cut_off.committed, len(other.committed)) == ([], 1 + others)
    assert cut_off.is_alive is (others != 1)


def test_a_client_learns_that_the_recovery_has_kept_its_commit_when_the_history_is_on_disk(
    cluster, monkeypatch
):
    leader = cluster.nodes[0].node.state.leader
    own, lost = (node for node in cluster.nodes if node.pnn != leader)
    client = Committer(cluster, own)
    cluster.world.run(1)
    held = []
    monkeypatch.setattr(SimNodeHost, "store_history", lambda *arguments: held.append(arguments))
    lost.power_off()
    client.commit()
    cluster.world.run(3)
    assert not own.node.state.is_recovering and not client.committed
    monkeypatch.undo()
    for arguments in held:
        SimNodeHost.store_history(*arguments)
    cluster.world.run(1)
    assert client.is_alive and client.committed == [1]


def test_a_client_does_not_take_the_commit_of_a_dead_client_for_its_own(cluster):
    dead, heir = (Committer(cluster, cluster.nodes[0]) for _ in range(2))
    cluster.world.run(1)
    dead.commit()
    heir.commit()
    cluster.world.run(0.0005)
    dead.terminate()
    cluster.world.run(3)
    assert not heir.is_alive and not heir.committed


class LockUser(SimClient):
    def __init__(self, node, pid):
        super().__init__(node, LOCKS, Control.DB_ATTACH, pid)

    def on_reply(self, packet):
        assert packet.status == 0


@pytest.mark.parametrize(
    ("fault", "holder_pnn", "lives"),
    [("cut off", 0, False), ("stopped", 0, False), ("cut off", 1, True), ("all cut off", 0, True)],
)
def test_a_transaction_ends_if_the_other_nodes_went_on_without_its_lock(cluster, fault, holder_pnn, lives):
    node, run = cluster.nodes[0], cluster.world.run
    Committer(cluster, node)
    client, bystander = LockUser(node, 71), LockUser(node, 72)
    run(1)
    lock = RecordHeader(1, 0).pack() + U64.pack(71) + U32.pack(0) + U32.pack(holder_pnn)
    node.records.tdb(client.db_id).store(transaction_lock_key(db_id_of(PERSISTENT)), lock)
    if fault == "stopped":
        bystander.control(Control.STOP_NODE, b"")
        run(5)
        bystander.control(Control.CONTINUE_NODE, b"")
    else:
        for pnn in range(3 if fault == "all cut off" else 1):
            cluster.network.split([pnn])
        run(5)
        cluster.network.heal()
    run(5)
    cluster.converge()
    assert (client.is_alive, bystander.is_alive) == (lives, True)
