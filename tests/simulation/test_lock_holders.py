# SPDX-License-Identifier: GPL-3.0-or-later
"""A process on an unreachable node counts as dead only when a recovery has gone on without that node."""

from __future__ import annotations

import pytest

from ctdbpy.core.leader import monitor
from ctdbpy.core.messaging.process_checks import LEADERLESS_WAIT_S
from ctdbpy.core.state import Database
from ctdbpy.sim import runs
from ctdbpy.sim.checkers.invariants import Violation
from ctdbpy.sim.cluster import SimCluster
from ctdbpy.sim.workloads.clients import SimClient
from ctdbpy.wire import packets
from ctdbpy.wire.controls import Control
from ctdbpy.wire.structures import PidSrvid
from tests.simulation import mistakes

HOLDER = PidSrvid(99, 0x99)
KINDS = [Control.CHECK_PID_SRVID, Control.PROCESS_EXISTS]


class Process(SimClient):
    def __init__(self, node, pid=0):
        super().__init__(node, "locking.tdb", Control.DB_ATTACH, pid)
        self.answer()
        self.control(Control.REGISTER_SRVID, b"", HOLDER.srvid)
        self.answer()

    def on_reply(self, packet):
        self._status = packet.status

    def ask(self, node, kind):
        data = HOLDER.pack()[: 4 if kind is Control.PROCESS_EXISTS else None]
        self.send(packets.ReqControl(0, node.pnn, 0, self.reqid, kind, 0, 0, 0, data))

    def answer(self, limit_s=5.0):
        assert self.world.run_until(lambda: self.waiting_since_s is None, limit_s)
        return "exists" if self._status == 0 else "dead"


def staged(lost):
    """Returns a cluster, the node with the holder, and a process on a follower."""
    cluster = SimCluster(1, nodes=3, clients=0, addresses=3)
    cluster.boot()
    leader = cluster.nodes[0].node.state.leader
    node = cluster.nodes[leader if lost == "leader" else leader - 2]
    Process(node, HOLDER.pid)
    return cluster, node, Process(cluster.nodes[leader - 1])


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("lost", ["leader", "follower"])
def test_the_question_about_a_dead_node_waits_for_the_recovery(lost, kind):
    _cluster, node, asker = staged(lost)
    node.power_off()
    asker.ask(node, kind)
    assert asker.answer() == "dead"
    assert node.pnn not in asker.node.node.state.lmasters


@pytest.mark.parametrize("kind", KINDS)
def test_a_node_without_a_quorum_says_that_the_holder_exists(kind):
    cluster, node, asker = staged("follower")
    for each in cluster.nodes:
        cluster.network.split([each.pnn])
    asker.ask(node, kind)
    assert asker.answer(LEADERLESS_WAIT_S + 1) == "exists"
    asker.ask(node, kind)
    assert asker.answer(0.1) == "exists"


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("truth", ["exists", "dead"])
def test_the_node_itself_answers_if_its_link_returns(truth, kind):
    cluster, node, asker = staged("follower")
    asker.ask(node, kind)
    if truth == "dead":
        node.crash()
        node.boot()
    cluster.network.drop(asker.node.pnn, node.pnn, "reset", forget=False)
    assert asker.answer() == truth


def test_a_question_does_not_hold_up_a_node_that_cannot_freeze(monkeypatch):
    """smbd holds a record while it asks, and the new leader waits for fencing."""
    _cluster, node, asker = staged("leader")
    monkeypatch.setattr(Database, "is_closed", property(lambda _self: False))
    monkeypatch.setattr(monitor, "waits_for_missing", lambda *_: True)
    node.power_off()
    asker.ask(node, Control.CHECK_PID_SRVID)
    assert asker.answer(LEADERLESS_WAIT_S + 1) == "exists"


def outage(nodes):
    cluster = SimCluster(1, nodes=nodes, clients=0, addresses=nodes, locks=True)
    cluster.boot()
    cluster.world.run(1)
    for node in cluster.nodes:
        cluster.network.split([node.pnn])
    cluster.world.run(3)
    cluster.heal_and_verify()


@pytest.mark.release
@pytest.mark.parametrize("nodes", [3, 5])
def test_a_silent_switch_costs_no_lock(nodes):
    outage(nodes)


def test_a_checker_notices_if_unreachable_means_dead(monkeypatch):
    mistakes.unreachable_means_dead(monkeypatch)
    with pytest.raises(Violation, match="OneLockHolder"):
        outage(3)


@pytest.mark.release
@pytest.mark.parametrize("seeds", [1, pytest.param(30, marks=pytest.mark.long)])
@pytest.mark.parametrize("nodes", [2, 3])
def test_no_fault_gives_a_lock_to_a_second_holder(nodes, seeds):
    for spec in runs.make_specs(1, seeds, nodes=nodes, addresses=nodes, odd_locks=False, locks=True):
        failure = runs.run_spec(spec).failure
        assert not failure, f"{failure}\nreplay: {spec.command}"
