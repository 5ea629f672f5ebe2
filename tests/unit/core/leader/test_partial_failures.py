# SPDX-License-Identifier: GPL-3.0-or-later
"""A node whose part fails is left out only while it is clearly worse than the others."""

from __future__ import annotations

from dataclasses import replace

import pytest

from ctdbpy.conditions import codes
from ctdbpy.core.effects import ProbeStorage
from ctdbpy.core.inputs import ClientConnected, HostProbed, MountState, ProbedMount, StorageProbed
from ctdbpy.core.model.parts import Part, has_lost_to, is_clearly_worse, parse_report
from ctdbpy.wire.constants import NodeFlag
from ctdbpy.wire.tunables import Tunables
from tests.unit.core.addressed import Addressed

WELL = HostProbed(knows_public=True)
DEAD_DISK = HostProbed(codes.DATABASE_DISK_FAILING(path="/var", error="EIO"), None, True)
DEAD_PORT = HostProbed(None, codes.PUBLIC_PORT_DEAD(interface="eth0"), True)


@pytest.fixture
def cluster():
    cluster = Addressed(probes_parts=True, tunables=Tunables(pause_tolerance=0, recovery_ban_period=20))
    for pnn in range(3):
        cluster.give(pnn, WELL)
    return cluster


def banned(cluster):
    return [pnn for pnn, each in enumerate(cluster.nodes) if each.node.state.own.flags & NodeFlag.BANNED]


@pytest.mark.parametrize("is_leader", [False, True])
@pytest.mark.parametrize(("fault", "is_banned"), [(DEAD_DISK, True), (DEAD_PORT, False)])
def test_the_least_step_is_taken_and_ends_with_the_fault(cluster, is_leader, fault, is_banned):
    pnn = cluster.leader if is_leader else (cluster.leader + 1) % 3
    cluster.give(pnn, fault)
    cluster.advance(4)
    assert cluster.counts() == [4, 4, 4]
    cluster.advance(8)
    generation = cluster.nodes[cluster.leader].node.state.generation
    for _ in range(2):
        assert cluster.counts()[pnn] == 0 and banned(cluster) == [pnn] * is_banned
        cluster.check_hosted()
        cluster.advance(10)
    assert cluster.nodes[cluster.leader].node.state.generation == generation
    cluster.give(pnn, WELL)
    cluster.advance(25)
    assert cluster.counts() == [4, 4, 4]


@pytest.mark.parametrize("fault", [DEAD_DISK, DEAD_PORT])
def test_a_fault_of_all_nodes_moves_nothing(cluster, fault):
    holders = cluster.holders()
    for found in (fault, WELL):
        for pnn, wait_s in enumerate((2, 2, 10)):
            cluster.give(pnn, found)
            cluster.advance(wait_s)
            assert cluster.holders() == holders and not banned(cluster)


@pytest.mark.parametrize("ahead_s", [-1, 1], ids=["the leader decides first", "the node decides first"])
def test_the_smbd_of_a_node_without_storage_is_gone_before_its_address_moves(cluster, ahead_s):
    pnn = (cluster.leader + 1) % 3
    node = cluster.nodes[pnn].node
    cluster.give(pnn, ClientConnected(101, 101, 0, "smbd"))
    smbd = node.state.clients[101]
    smbd.has_served = True
    for each in cluster.nodes:
        each.node.state.parts.probes[Part.STORAGE] = codes.NOTE(text="hung") if each.node is node else None
    cluster.advance(3)
    node.components.partial_failures._worse_since_s[pnn, Part.STORAGE] -= ahead_s
    for _ in range(100):
        cluster.advance(0.1)
        assert smbd.is_dropped == (cluster.counts()[pnn] == 0)
    assert smbd.is_dropped


class OnCeph(Addressed):
    """hung: the nodes whose mounts do not answer. is_paused: no OSD stores a write."""

    def __init__(self):
        self.hung, self.is_paused, self.writes = set(), False, 0
        super().__init__(probes_parts=True, has_storage_driver=True, tunables=Tunables(pause_tolerance=0))

    def _send_all(self, harness, effects):
        super()._send_all(harness, effects)
        for effect in effects:
            if isinstance(effect, ProbeStorage):
                self.writes += effect.writes
                mount = ProbedMount("/nas", MountState.WORKS, fails_writes=self.is_paused)
                if harness.config.pnn in self.hung:
                    mount = ProbedMount("/nas", MountState.SILENT, is_hung=True)
                self._queue.append((harness.config.pnn, StorageProbed((mount,))))


@pytest.mark.parametrize("is_leader", [False, True])
@pytest.mark.parametrize("catches_up", [False, True])
def test_a_busy_node_outlasts_a_pause_of_the_osds_and_gets_time_to_catch_up(is_leader, catches_up):
    cluster = OnCeph()
    pnn = cluster.leader if is_leader else (cluster.leader + 1) % 3
    cluster.hung = {pnn}
    for cluster.is_paused in (True, False):
        cluster.advance(20)
        assert cluster.counts() == [4, 4, 4] and not banned(cluster)
    if catches_up:
        cluster.hung = set()
    cluster.advance(10)
    assert banned(cluster) == list(cluster.hung)


def test_a_pause_of_the_osds_is_a_warning_although_all_mounts_answer():
    cluster = OnCeph()
    for cluster.is_paused in (True, False):
        cluster.advance(6)
        warnings = [each.condition.code for each in cluster.nodes[0].node.state.history.warnings]
        assert (codes.STORAGE_WRITES_FAIL in warnings) == cluster.is_paused


def test_nodes_give_proof_only_while_one_hangs_and_then_ban_it_without_delay():
    cluster = OnCeph()
    cluster.advance(10)
    assert not cluster.writes
    cluster.hung = {1}
    cluster.advance(14)
    assert cluster.writes and banned(cluster) == [1]


def test_only_one_node_is_left_out(cluster):
    first, second = {0, 1, 2} - {cluster.leader}
    for pnn in (first, second):
        cluster.give(pnn, DEAD_DISK)
        cluster.advance(12)
    assert banned(cluster) == [first] and cluster.counts()[cluster.leader] == 12


@pytest.mark.parametrize(
    ("part", "reports", "is_worse"),
    [
        (Part.LINK, "-1 -2, -0 +2, -0 +1", True),
        (Part.LINK, "-1 +2, -0 +2, +0 +1", False),
        (Part.LINK, "-1 -2, -0, -0 +1", False),
        (Part.LINK, "-1, -0", False),
        (Part.STORAGE, "-storage, +storage", True),
        (Part.STORAGE, "-storage, ,", False),
        (Part.STORAGE, "-storage, +storage +write, -write", False),
        (Part.STORAGE, "-write, +storage +write", False),
        (Part.CHECK, "-check, +check -write", False),
        (Part.CHECK, "-check, +check, +check", True),
        (Part.CHECK, "-check, +check, +check -storage", False),
    ],
)
def test_node_0_is_worse_only_if_the_others_are_known_to_be_better(part, reports, is_worse):
    by_node = dict(enumerate(map(parse_report, reports.split(","))))
    assert is_clearly_worse(0, part, by_node, range(1, len(by_node))) == is_worse


def test_an_io_error_moves_the_addresses_before_the_node_is_banned(cluster):
    cluster.give(1, replace(DEAD_DISK, has_disk_error=True))
    cluster.advance(5)
    assert cluster.counts() == [6, 0, 6] and not banned(cluster)


@pytest.mark.parametrize(("silent", "counts"), [([1], [6, 0, 6]), ([0, 1, 2], [4, 4, 4])])
def test_a_port_that_has_never_worked_is_dead_if_those_of_others_work(cluster, silent, counts):
    for pnn in silent:
        cluster.give(pnn, HostProbed(never_answered=DEAD_PORT.public_fault))
    cluster.advance(12)
    assert cluster.counts() == counts


@pytest.mark.parametrize(
    ("own", "other", "has_lost"),
    [
        ("-disk -comparison", "+disk", True),
        ("-disk", "+disk", False),
        ("-public -comparison", "+disk", False),
        ("-disk -comparison", "+disk -storage", False),
    ],
)
def test_addresses_move_without_a_check_only_after_a_comparison_of_parts(own, other, has_lost):
    assert has_lost_to(parse_report(own), parse_report(other)) == has_lost
