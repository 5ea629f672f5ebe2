# SPDX-License-Identifier: GPL-3.0-or-later
"""A push is answered when all nodes have the copy, and a copy never replaces something newer."""

from __future__ import annotations

import pytest

from ctdbpy.engine import engine as upcalls
from ctdbpy.store.workers.waiter_ipc import Op
from ctdbpy.wire.constants import CURRENT_NODE, RecordFlag
from ctdbpy.wire.controls import Control
from ctdbpy.wire.packets import ReplyControl, ReqControl
from ctdbpy.wire.records import RecordHeader
from ctdbpy.wire.structures import KeyData, PushRecord, VnnMap
from tests.unit.engine.network import DB, GENERATION, Network, call, decoded, record, single

KEY = b"key"
COPIED = RecordFlag.MIGRATED_WITH_DATA
SERVER_ID = bytes(24)


def control(opcode, data=b"", srcnode=0):
    return ReqControl(GENERATION, CURRENT_NODE, srcnode, 1, opcode, 0, 0, 0, data).encode()


def statuses(data):
    return [each.status for each in decoded(data) if isinstance(each, ReplyControl)]


class Smbd:
    """A client of node 0, which owns the record."""

    def __init__(self, seed=1):
        self.network = Network(seed)
        self.engine, self.tdb = self.network.nodes[0].engine, self.network.nodes[0].tdb
        self.engine.set_push_targets((1, 2), ())
        self.id = self.engine.add_client()
        self.migrate_to(0)

    def migrate_to(self, pnn):
        engine = self.network.nodes[pnn].engine
        engine.feed_client(engine.add_client(), call(KEY))
        self.network.settle()

    def store(self, value):
        rsn = RecordHeader.unpack(self.tdb.fetch(KEY)).rsn
        self.tdb.store(KEY, record(rsn + 1, 0, SERVER_ID + value, COPIED | RecordFlag.PERSISTENT))
        header = RecordHeader(rsn, 0, 0, RecordFlag.PERSISTENT)
        return PushRecord(self.network.generation, DB, header, KEY, value)

    def send(self, value, opcode=Control.PUSH_RECORD):
        self.engine.feed_client(self.id, control(opcode, value.pack()))
        self.network.run(self.network.nodes[0])

    def answers(self):
        return statuses(self.engine.pop_client_output(self.id))

    def outcome(self):
        """The answers, and the values on the other nodes, when nothing more happens."""
        self.network.settle()
        assert not any(node.complaints for node in self.network.nodes)
        copies = [(node.tdb.fetch(KEY) or b"")[RecordHeader.SIZE :] for node in self.network.nodes[1:]]
        return self.answers(), [each.removeprefix(SERVER_ID) for each in copies]


def test_a_push_is_answered_after_the_last_node_has_stored_it():
    smbd = Smbd()
    smbd.send(smbd.store(b"v"))
    for ends in ((0, 1), (1, 0), (0, 2)):
        smbd.network.deliver(*ends)
    assert smbd.answers() == []
    assert smbd.outcome() == ([0], [b"v", b"v"])


def test_a_push_whose_packet_is_lost_succeeds_in_the_next_generation():
    smbd = Smbd()
    smbd.send(smbd.store(b"v"))
    smbd.network.wires[0, 2].clear()
    assert smbd.outcome()[0] == []
    smbd.network.renew_generation()
    assert smbd.outcome() == ([0], [b"v", b"v"])


def test_a_push_that_a_node_refuses_is_retried():
    smbd = Smbd()
    other = smbd.network.nodes[2].engine
    other.set_map(GENERATION + 1, (0, 1, 2))
    smbd.send(smbd.store(b"v"))
    smbd.network.deliver(0, 2)
    assert statuses(bytes(smbd.network.wires[2, 0])) == [-1]
    other.set_map(GENERATION, (0, 1, 2))
    assert smbd.outcome() == ([0], [b"v", b"v"])


def test_a_push_that_names_an_old_generation_fails_so_that_smbd_retries():
    smbd = Smbd()
    pushed = smbd.store(b"v")
    smbd.network.renew_generation()
    smbd.send(pushed)
    assert smbd.answers() == [-1]


@pytest.mark.parametrize("pnn", [1, 2])
def test_a_record_may_migrate_between_its_store_and_its_push(pnn):
    smbd = Smbd()
    pushed = smbd.store(b"v")
    smbd.migrate_to(pnn)
    smbd.send(pushed)
    assert smbd.outcome() == ([0], [b"v", b"v"])


def test_a_push_fails_if_the_record_has_got_another_value():
    smbd = Smbd()
    pushed = smbd.store(b"stale")
    smbd.store(b"newer")
    smbd.send(pushed)
    assert smbd.outcome() == ([-1], [b"", b""])


def test_a_deletion_empties_the_copies_and_the_next_push_fills_them():
    smbd = Smbd()
    smbd.send(smbd.store(b"open"))
    smbd.outcome()
    header = RecordHeader.unpack(smbd.tdb.fetch(KEY))
    smbd.tdb.store(KEY, header.pack())
    smbd.send(KeyData(DB, header, KEY), Control.SCHEDULE_FOR_DELETION)
    assert smbd.outcome() == ([0], [b"", b""])
    smbd.send(smbd.store(b"again"))
    smbd.send(KeyData(DB, header, KEY), Control.SCHEDULE_FOR_DELETION)
    assert smbd.outcome() == ([0, 0], [b"again", b"again"]), "a late notice of the deletion does no harm"


def test_vacuuming_that_began_before_a_push_keeps_the_copy():
    smbd = Smbd()
    smbd.send(pushed := smbd.store(b"v"))
    smbd.outcome()
    other = next(
        node.engine for node in smbd.network.nodes[1:] if node.pnn != smbd.engine.lmaster_of(DB, KEY)
    )
    assert not other.try_delete(DB, KEY, pushed.header.rsn)
    assert other.try_delete(DB, KEY, pushed.header.rsn + 1)


def test_an_older_release_gets_the_control_that_it_knows():
    smbd = Smbd()
    smbd.engine.set_push_targets((1, 2), (2,))
    smbd.send(smbd.store(b"v"))
    opcodes = [decoded(bytes(smbd.network.wires[0, pnn]))[0].opcode for pnn in (1, 2)]
    assert opcodes == [Control.PUSH_RECORD_STORE, Control.PUSH_RECORD]
    assert smbd.outcome() == ([0], [b"v", b"v"])


def test_a_waiting_push_fails_when_its_database_is_detached():
    smbd = Smbd()
    smbd.engine.set_frozen(DB, True)
    smbd.send(smbd.store(b"v"))
    smbd.engine.detach(DB)
    assert smbd.answers() == [-1]


def test_the_engine_tells_smbd_the_generation():
    engine = single(nodes=3)
    engine.feed_client(client := engine.add_client(), control(Control.GETVNNMAP))
    assert VnnMap.unpack(decoded(engine.pop_client_output(client))[0].data) == VnnMap(GENERATION, (0, 1, 2))


# -- on the node that gets a copy ----------------------------------------------------------------


def receiver(tdb=None):
    engine = single(tdb, nodes=3)
    engine.add_link(1, 1, False)
    engine.add_link(2, 1, True)
    return engine


def send_copy(engine, rsn, value, size=None):
    data = PushRecord(GENERATION, DB, RecordHeader(rsn, 1), KEY, value).pack()
    engine.feed_link(1, control(Control.PUSH_RECORD_STORE, data[:size], srcnode=1))


@pytest.mark.parametrize(
    ("held", "value", "is_stored"),
    [
        (record(9, 1, b"older"), b"v", True),
        (record(10, 1, b"the same"), b"v", False),
        (record(12, 2, b"has migrated on"), b"v", False),
        (record(4, 0, b"this node's own"), b"v", False),
        (record(10, 1, b"deleted"), b"", True),
        (record(3, 2, b"created again"), b"", False),
    ],
)
def test_a_copy_replaces_only_an_older_one(held, value, is_stored):
    engine = receiver()
    engine.tdb(DB).store(KEY, held)
    send_copy(engine, 10, value)
    assert statuses(engine.pop_link_output(2)) == [0]
    assert engine.tdb(DB).fetch(KEY) == (record(10, 1, value, COPIED) if is_stored else held)


def test_a_copy_waits_for_a_locked_chain_and_for_the_end_of_a_freeze(tdb, start_waiter):
    engine, waiter = receiver(tdb), start_waiter(tdb)
    waiter.ask(Op.CHAIN, KEY)
    send_copy(engine, 4, b"v")
    engine.set_frozen(DB, True)
    waiter.ask(Op.RELEASE)
    engine.run(2.0)
    assert not engine.pop_link_output(2) and tdb.fetch(KEY) is None
    engine.set_frozen(DB, False)
    assert statuses(engine.pop_link_output(2)) == [0]
    assert tdb.fetch(KEY) == record(4, 1, b"v", COPIED)


def test_the_ctdb_tool_may_keep_the_chain_locked_while_it_pushes(tdb, start_waiter):
    engine = single(tdb)
    start_waiter(tdb).ask(Op.CHAIN, KEY)
    pushed = PushRecord(GENERATION, DB, RecordHeader(1, 0), KEY, b"v")
    engine.feed_client(client := engine.add_client(), control(Control.PUSH_RECORD, pushed.pack()))
    assert statuses(engine.pop_client_output(client)) == [0]


def test_a_copy_from_a_remote_node_that_is_shut_out_is_refused():
    engine = receiver()
    engine.shut_out((1,))
    send_copy(engine, 4, b"v")
    assert statuses(engine.pop_link_output(2)) == [-1] and engine.tdb(DB).fetch(KEY) is None


def test_a_truncated_copy_is_left_to_the_core():
    engine = receiver()
    for size in range(44):
        send_copy(engine, 4, b"v", size)
        assert [each[0] for each in engine.pop_upcalls()] == [upcalls.NODE_CONTROL]
    assert engine.tdb(DB).fetch(KEY) is None
