# SPDX-License-Identifier: GPL-3.0-or-later
"""The records of files arrive before smbd asks for them, and a wrong guess takes nothing from anybody."""

from __future__ import annotations

import random
import struct

import pytest

from ctdbpy.store.tdb import Tdb
from ctdbpy.wire.constants import CURRENT_NODE, CallFlag, CallId, ControlFlag
from ctdbpy.wire.controls import Control
from ctdbpy.wire.packets import ReqControl
from ctdbpy.wire.records import RecordHeader, db_id_of
from ctdbpy.wire.structures import KeyData
from tests.unit.engine import network
from tests.unit.engine.network import Counting, Network, call

LOCKING, BRLOCK = db_id_of("locking.tdb"), db_id_of("brlock.tdb")


def file_id(inode):
    return struct.pack("=QQQ", 7, inode, 0)


@pytest.fixture(autouse=True)
def locking_is_the_database(monkeypatch):
    monkeypatch.setattr(network, "DB", LOCKING)


class Files:
    """Three nodes on which files are opened as smbd does it."""

    def __init__(self, has_ranges=False, **tunables):
        self.network = Network(1, has_ranges=has_ranges)
        for node in self.network.nodes:
            node.engine.attach_tdb(BRLOCK, 0, Tdb.in_memory())
            node.engine.set_tunables(tuple(tunables.items()))
        self.clients = [node.engine.add_client() for node in self.network.nodes]
        self.network.settle()

    def is_on(self, pnn, db_id, inode):
        stored = self.network.nodes[pnn].engine.tdb(db_id).fetch(file_id(inode))
        return stored is not None and RecordHeader.unpack(stored).dmaster == pnn

    def send(self, pnn, packet):
        self.network.nodes[pnn].engine.feed_client(self.clients[pnn], packet)
        self.network.settle()

    def use(self, pnn, inodes):
        """Open and close each. Returns the number of calls that smbd had to make."""
        calls = 0
        for inode in inodes:
            for db_id, callid in ((LOCKING, CallId.NULL), (BRLOCK, CallId.FETCH)):
                if not self.is_on(pnn, db_id, inode):
                    calls += 1
                    self.send(
                        pnn, call(file_id(inode), callid, flags=CallFlag.IMMEDIATE_MIGRATION, db_id=db_id)
                    )
                assert self.is_on(pnn, db_id, inode)
            deletion = KeyData(LOCKING, self.network.nodes[pnn].header(file_id(inode)), file_id(inode)).pack()
            opcode, flags = Control.SCHEDULE_FOR_DELETION, ControlFlag.NOREPLY
            self.send(pnn, ReqControl(0, CURRENT_NODE, 0, 1, opcode, 0, 0, flags, deletion).encode())
        return calls

    def renew_generation(self):
        self.network.renew_generation()
        for node in self.network.nodes:
            node.engine.tdb(BRLOCK).wipe_all()
            node.engine.set_db_generation(BRLOCK, self.network.generation)

    def records(self, pnn):
        return sum(1 for _ in self.network.nodes[pnn].tdb.traverse())


def test_both_records_of_a_new_file_come_with_one_call():
    assert Files().use(0, range(100, 5000, 100)) == 49


@pytest.mark.parametrize("tunable", ["RecordPrefetch", "FetchCollapse"])
def test_it_can_be_turned_off(tunable):
    assert Files(**{tunable: 0}).use(0, range(100)) == 200


def test_a_run_of_inode_numbers_needs_calls_only_at_its_start():
    files = Files()
    assert files.use(0, range(1000, 1500)) == 14
    assert not files.is_on(0, LOCKING, 1500 + 128)


def test_clients_may_use_a_run_out_of_order_and_several_runs_at_once():
    swapped = [first + (number ^ 3) for number in range(400) for first in (1000, 9000)]
    assert Files().use(1, swapped) <= 2 * 16


@pytest.mark.parametrize("inodes", [random.Random(1).sample(range(1 << 60), 300), range(0, 900, 3)])
def test_inode_numbers_without_runs_cost_no_record(inodes):
    files = Files()
    files.use(0, inodes)
    assert files.records(0) == 300


def test_a_file_that_is_open_elsewhere_keeps_its_record_until_it_is_really_needed():
    files, key = Files(), file_id(1020)
    files.use(1, [1020])
    other = files.network.nodes[1].tdb
    other.store(key, other.fetch(key) + b"share modes")
    files.use(0, range(1000, 1020))
    assert files.is_on(1, LOCKING, 1020) and files.is_on(0, LOCKING, 1021)
    assert files.use(0, [1020]) == 1
    assert files.network.nodes[0].tdb.fetch(key).endswith(b"share modes")


def test_after_a_pause_the_records_that_vacuuming_took_are_fetched_again():
    files = Files()
    files.use(0, range(100))
    files.network.now_s += 20
    for node in files.network.nodes:
        node.tdb.wipe_all()
    assert files.use(0, range(100, 200)) == 14


def test_nothing_is_stored_in_a_frozen_database():
    files = Files()
    engine = files.network.nodes[0].engine
    engine.set_frozen(BRLOCK, True)
    for inode in range(50):
        files.send(0, call(file_id(inode), db_id=LOCKING))
    assert files.is_on(0, LOCKING, 55) and not list(engine.tdb(BRLOCK).traverse())


class Walking(Counting):
    """The clients of all nodes go through the same files, each node at its own speed."""

    def __init__(self, nodes, files):
        super().__init__(nodes, 2, 0)
        self.keys = [file_id(inode) for inode in range(files)]
        self.count, self.rsn = dict.fromkeys(self.keys, 0), dict.fromkeys(self.keys, 0)
        self.next = [nodes.random.randrange(60) for _ in nodes.nodes]

    def choose_key(self, client):
        self.next[client.node.pnn] += 1
        return self.keys[self.next[client.node.pnn] % len(self.keys)]


@pytest.mark.parametrize("seed", range(6))
def test_no_change_is_lost_while_nodes_prefetch_each_others_files(seed):
    nodes = Network(seed)
    walking = Walking(nodes, 1000)
    walking.work(100)
    assert any(node.header(key) for node in nodes.nodes for key in walking.keys if not walking.count[key])
    for _ in range(3):
        walking.work(200)
        walking.check_rest()
        nodes.renew_generation()
