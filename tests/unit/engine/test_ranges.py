# SPDX-License-Identifier: GPL-3.0-or-later
"""The node that first uses a range of keys becomes its lmaster, and all nodes agree on that."""

from __future__ import annotations

import random
import struct

import pytest

from ctdbpy.store import bulk
from ctdbpy.store.tdb import Tdb
from ctdbpy.wire.records import RecBuffer, RecData, db_id_of
from tests.unit.engine import network
from tests.unit.engine.network import Network, call, decoded, record
from tests.unit.engine.test_prefetch import LOCKING, Files, Walking, file_id

LEASES = db_id_of("leases.tdb")


@pytest.fixture(autouse=True)
def locking_is_the_database(monkeypatch):
    monkeypatch.setattr(network, "DB", LOCKING)


def lease(client, number):
    return struct.pack("=QQQQ", client, 0, number, 0)


def packets(nodes):
    return sum(node.engine.counters_by_name()["node_packets_sent"] for node in nodes.nodes)


def lmasters(nodes, key, db_id=LOCKING):
    return [node.engine.lmaster_of(db_id, key) for node in nodes.nodes]


def other_than_its_assigner(files):
    """An inode number for whose range node 0 has to ask."""
    engine = files.network.nodes[0].engine
    for inode in range(0, 1 << 20, 128):
        engine.find_lmaster(LOCKING, file_id(inode))
        if engine.lmaster_of(LOCKING, file_id(inode)) < 0:
            files.network.renew_generation()
            files.network.settle()
            return inode
    raise AssertionError("node 0 assigns all ranges")


def test_a_run_of_files_costs_at_most_one_question_for_each_range():
    files = Files(has_ranges=True)
    assert files.use(1, range(1024, 2048)) <= 14 + 8
    assert packets(files.network) <= 2 * 8


def test_the_leases_of_a_client_cost_at_most_one_question():
    files = Files(has_ranges=True)
    for node in files.network.nodes:
        node.engine.attach_tdb(LEASES, 0, Tdb.in_memory())
    for pnn in range(3):
        for number in range(50):
            files.send(pnn, call(lease(pnn, number), db_id=LEASES))
        assert len(decoded(files.network.nodes[pnn].engine.pop_client_output(files.clients[pnn]))) == 50
        assert lmasters(files.network, lease(pnn, 99), LEASES)[pnn] == pnn
    assert packets(files.network) <= 2 * 3


def test_inode_numbers_without_runs_cost_no_more_packets_than_without_ranges():
    inodes = random.Random(1).sample(range(1 << 60), 300)
    with_ranges, without = Files(has_ranges=True), Files()
    assert with_ranges.use(0, inodes) == without.use(0, inodes) == 300
    assert packets(with_ranges.network) < packets(without.network)


def test_a_guess_claims_no_range():
    files = Files(has_ranges=True)
    files.use(0, range(128))
    files.use(1, [128])
    assert lmasters(files.network, file_id(128))[1] == 1


@pytest.mark.parametrize("seed", range(8))
def test_nodes_that_ask_at_once_agree(seed):
    nodes, key = Network(seed, has_ranges=True), file_id(seed << 20)
    clients = [node.engine.add_client() for node in nodes.nodes]
    for node, client in zip(nodes.nodes, clients, strict=True):
        node.engine.feed_client(client, call(key, db_id=LOCKING))
    nodes.settle()
    assert len(set(lmasters(nodes, key))) == 1 and lmasters(nodes, key)[0] >= 0
    assert sum(node.header(key).dmaster == node.pnn for node in nodes.nodes if node.header(key)) == 1
    for node, client in zip(nodes.nodes, clients, strict=True):
        assert [reply.status for reply in decoded(node.engine.pop_client_output(client))] == [0]


def test_a_node_outside_the_map_becomes_no_lmaster():
    files = Files(has_ranges=True)
    for node in files.network.nodes:
        node.engine.set_map(files.network.generation, (0, 1), True)
    inodes = range(0, 128 * 40, 128)
    files.use(2, inodes)
    assert {lmasters(files.network, file_id(inode))[2] for inode in inodes} == {0, 1}


def test_a_recovery_gives_a_range_to_its_next_user_and_keeps_its_records():
    files, key = Files(has_ranges=True), file_id(5)
    files.use(0, [5])
    first = files.network.nodes[0].tdb
    first.store(key, first.fetch(key) + b"share modes")
    files.renew_generation()
    assert lmasters(files.network, key) == [-1] * 3
    files.use(2, [6, 5])
    assert lmasters(files.network, key)[2] == 2
    assert files.network.nodes[2].tdb.fetch(key).endswith(b"share modes")


def test_a_lost_question_is_repeated_in_the_next_generation():
    files = Files(has_ranges=True)
    inode, engine = other_than_its_assigner(files), files.network.nodes[0].engine
    files.network.carry = lambda _data: b""
    files.send(0, call(file_id(inode), db_id=LOCKING))
    assert engine.queues(LOCKING)["fetch"] == 1
    del files.network.carry
    files.network.renew_generation()
    files.network.settle()
    assert files.is_on(0, LOCKING, inode) and not any(engine.queues(LOCKING).values())


def test_a_call_that_waits_for_its_range_fails_when_the_database_is_detached():
    files = Files(has_ranges=True)
    inode, engine = other_than_its_assigner(files), files.network.nodes[0].engine
    engine.feed_client(files.clients[0], call(file_id(inode), db_id=LOCKING))
    engine.detach(LOCKING)
    files.network.settle()
    assert [reply.status for reply in decoded(engine.pop_client_output(files.clients[0]))] == [-1]


def test_a_restore_leaves_no_empty_record_that_its_lmaster_would_not_know():
    tdb = Tdb.in_memory()
    records = (RecData(0, file_id(1), record(3, 0)), RecData(0, file_id(2), record(3, 0, b"data")))
    bulk.push(
        tdb, RecBuffer(LOCKING, records).pack(), db_id=LOCKING, is_volatile=True, pnn=0, lmasters=(0, 1)
    )
    assert [key for key, _ in tdb.traverse()] == [file_id(2)]


@pytest.mark.parametrize("seed", range(6))
def test_no_change_is_lost_while_nodes_compete_for_ranges(seed):
    nodes = Network(seed, has_ranges=True, readonly=seed % 2 == 1)
    walking = Walking(nodes, 1000)
    for _ in range(4):
        walking.work(300)
        walking.check_rest()
        nodes.renew_generation()
    assert not any(node.complaints for node in nodes.nodes)
