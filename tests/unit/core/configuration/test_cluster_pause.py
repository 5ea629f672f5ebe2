# SPDX-License-Identifier: GPL-3.0-or-later
"""A paused cluster leaves clients at a node that fails a check, and still replaces a node that is lost."""

from __future__ import annotations

import errno

import pytest

from ctdbpy.conditions import codes
from ctdbpy.core.inputs import ClientConnected, HostProbed, StoragePrepared
from ctdbpy.core.membership import profiles
from ctdbpy.wire.constants import NodeFlag
from ctdbpy.wire.controls import Control
from ctdbpy.wire.extensions import PauseRequest
from ctdbpy.wire.lock_holders import ContendedLock
from ctdbpy.wire.srvids import SRVID_TAKEOVER_RUN
from ctdbpy.wire.structures import SrvidMessage
from ctdbpy.wire.tunables import Tunables
from tests.unit.core.addressed import Addressed
from tests.unit.core.fencing.test_storage import releases
from tests.unit.core.leader.test_partial_failures import OnCeph, banned
from tests.unit.core.records.test_held_records import OUTER, STOPPED, sample
from tests.unit.core.test_clusters import attach

DEAD_PORT = HostProbed(None, codes.PUBLIC_PORT_DEAD(interface="eth0"), True)
HUNG_DISK = HostProbed(codes.DATABASE_DISK_FAILING(path="/var", error="it hangs"), None, True)
FAULTS = {
    "port": lambda cluster: cluster.give(1, DEAD_PORT),
    "disk": lambda cluster: cluster.give(1, HUNG_DISK),
    "carrier": lambda cluster: cluster.set_carrier(1, False),
    "check": lambda cluster: cluster.nodes[1].verdicts.update(monitor=(errno.ENOEXEC, "50.samba failed")),
}


def pause(cluster, seconds, at=0):
    return cluster.ask(at, Control.PAUSE_CLUSTER, PauseRequest(0, 1000 * seconds, "noon").pack())[0]


def paused(cluster):
    return [pnn for pnn, each in enumerate(cluster.nodes) if each.node.state.is_cluster_paused]


@pytest.mark.parametrize("fault", FAULTS)
def test_a_fault_moves_nothing_until_the_time_is_over(fault):
    cluster = Addressed(probes_parts=True)
    for pnn in range(3):
        cluster.give(pnn, HostProbed(knows_public=True))
    holders = cluster.holders()
    assert pause(cluster, 25) == 0
    FAULTS[fault](cluster)
    cluster.advance(24)
    state = cluster.nodes[1].node.state
    assert cluster.holders() == holders and not state.own.flags & NodeFlag.BANNED
    assert "the cluster is paused until noon" in [each.text for each in state.history.warnings]
    cluster.advance(5)
    assert cluster.counts() == [6, 0, 6] and not paused(cluster)


@pytest.mark.parametrize("algorithm", [0, 1, 2])
def test_a_lost_leader_fails_over_and_learns_of_the_pause_that_delays_its_failback(algorithm):
    cluster = Addressed(tunables=Tunables(pause_tolerance=0, ip_alloc_algorithm=algorithm))
    holders, leader = cluster.holders(), cluster.leader
    pause(cluster, 3600, at=leader)
    cluster.kill(leader)
    cluster.advance(3)
    cluster.check_hosted()
    cluster.restart(leader)
    cluster.advance(20)
    assert paused(cluster) == [0, 1, 2] and cluster.counts()[leader] == 0
    pause(cluster, 0, at=leader)
    cluster.advance(3)
    assert cluster.holders() == holders and not paused(cluster)


def test_an_administrator_still_takes_addresses_from_a_node():
    cluster = Addressed()
    pause(cluster, 60)
    cluster.ask(1, Control.DISABLE_NODE)
    assert cluster.counts() == [6, 0, 6]


def test_a_late_copy_of_an_ended_pause_is_ignored():
    cluster = Addressed()
    pause(cluster, 0)
    cluster.send(1, Control.PAUSE_CLUSTER, PauseRequest(1, 60_000, "noon").pack())
    assert not paused(cluster)


def test_a_cluster_with_an_older_release_refuses(monkeypatch):
    features = tuple(each for each in profiles.FEATURES if each != profiles.CLUSTER_PAUSE)
    monkeypatch.setattr(profiles, "FEATURES", features)
    cluster = Addressed()
    assert pause(cluster, 60) != 0 and not paused(cluster)


def test_a_stuck_record_holder_is_named_at_once_and_killed_after_the_pause():
    cluster = Addressed()
    attach(cluster, 0, "outer.tdb", Control.DB_ATTACH)
    lock = ContendedLock(OUTER, STOPPED, 1)
    pause(cluster, 40)
    assert sample(cluster, 39, lambda _: lock) == (True, False)
    assert sample(cluster, 2, lambda _: lock) == (True, True)


@pytest.mark.parametrize("is_leader", [False, True])
@pytest.mark.parametrize("is_run_requested", [False, True])
def test_a_node_without_storage_is_evicted_after_the_pause_and_its_smbd_goes_first(
    is_leader, is_run_requested
):
    cluster = OnCeph()
    for pnn in range(3):
        cluster.give(pnn, StoragePrepared((f"10.9.0.{pnn}",), evicts=True))
    pnn = cluster.leader if is_leader else (cluster.leader + 1) % 3
    cluster.give(pnn, ClientConnected(101, 101, 0, "smbd"))
    smbd = cluster.nodes[pnn].node.state.clients[101]
    smbd.has_served = True

    pause(cluster, 3600)
    cluster.hung = {pnn}
    cluster.advance(20)
    assert cluster.counts() == [4, 4, 4]
    assert not (banned(cluster) or releases(cluster) or smbd.is_killed)

    pause(cluster, 0)
    if is_run_requested:
        cluster.message(SRVID_TAKEOVER_RUN, SrvidMessage(0, 0).pack())
    for _ in range(80):
        assert smbd.is_dropped or cluster.counts()[pnn] == 4
        cluster.advance(0.05)
    assert banned(cluster) == [pnn] and cluster.counts()[pnn] == 0
    assert [each.pnn for each in releases(cluster) if each.is_leader] == [pnn]
