# SPDX-License-Identifier: GPL-3.0-or-later
"""Pushed copies of records, and updates that are answered only after them."""

from __future__ import annotations

from ctdbpy.core.effects import Effect, JobKind, ReplyToNode
from ctdbpy.core.inputs import LinkUp, NodeControlArrived
from ctdbpy.errors import StoreError
from ctdbpy.wire.constants import ControlFlag
from ctdbpy.wire.controls import Control
from ctdbpy.wire.packets import ReqControl
from ctdbpy.wire.records import RecBuffer, RecData, RecordHeader
from ctdbpy.wire.structures import PushRecord
from tests.unit.core.fakes import Harness, of_kind, several_nodes

KEY = b"k"


class Receiver:
    """A node that gets pushed copies and updates from node 1. Its workers answer when they are told to."""

    def __init__(self) -> None:
        self.harness = Harness(several_nodes(2))
        self.harness.give(LinkUp(1))
        self.state = self.harness.running_with_all()
        self.db_id = self.harness.attach()
        self.persistent = self.harness.attach("p.tdb", Control.DB_ATTACH_PERSISTENT)
        self.database = self.harness.records.databases[self.db_id]
        self.harness.hold_jobs = True

    def control(self, opcode: Control, data: bytes, *, flags: int = 0) -> list[Effect]:
        control = ReqControl(
            generation=0,
            destnode=0,
            srcnode=1,
            reqid=5,
            opcode=opcode,
            srvid=0,
            client_id=0,
            flags=flags,
            data=data,
        )
        return self.harness.give(NodeControlArrived(1, control))

    def push(self, rsn: int = 5) -> None:
        pushed = PushRecord(self.state.generation, self.db_id, RecordHeader(rsn, 1), KEY, b"v")
        self.control(Control.PUSH_RECORD, pushed.pack(), flags=int(ControlFlag.NOREPLY))

    def update(self) -> list[Effect]:
        buffer = RecBuffer(self.persistent, (RecData.of(b"p", RecordHeader(1), b"v"),))
        return self.control(Control.UPDATE_RECORD, buffer.pack())

    def finish(self, kind: JobKind) -> list[int]:
        """Let the jobs of a kind end. Returns the statuses of the replies that follow."""
        ended = [job for job in self.harness.held if job.kind is kind]
        self.harness.held = [job for job in self.harness.held if job.kind is not kind]
        assert ended
        effects = [
            effect
            for job in ended
            for answer in self.harness.workers.do(job)
            for effect in self.harness.give(answer)
        ]
        return [each.status for each in of_kind(effects, ReplyToNode)]

    def stored(self) -> bytes | None:
        return self.database.records.get(KEY)


def copy(rsn: int) -> bytes:
    return RecordHeader(rsn, 1, 0, 0x10000).pack() + b"v"


def test_a_copy_is_stored_at_once_and_a_later_update_is_answered_when_it_is_on_disk() -> None:
    node = Receiver()
    node.push()
    assert node.stored() == copy(5)
    assert not of_kind(node.update(), ReplyToNode)
    assert node.finish(JobKind.UPDATE) == []
    assert node.finish(JobKind.SYNC) == [0]


def test_an_update_that_came_before_the_copy_does_not_wait_for_it() -> None:
    node = Receiver()
    node.update()
    node.push()
    assert node.finish(JobKind.UPDATE) == [0]


def test_a_copy_that_cannot_be_flushed_fails_the_update_after_it() -> None:
    node = Receiver()
    node.harness.workers.failing.add(JobKind.SYNC)
    node.push()
    node.update()
    node.finish(JobKind.UPDATE)
    assert node.finish(JobKind.SYNC) == [-1]


def test_a_copy_waits_for_its_chain_and_the_update_for_the_copy() -> None:
    node = Receiver()
    node.database.locked.add(KEY)
    node.push()
    node.update()
    assert node.finish(JobKind.UPDATE) == []
    node.harness.advance(0.5)
    assert node.stored() is None
    node.database.locked.clear()
    node.harness.advance(0.5)
    assert node.stored() == copy(5)
    assert node.finish(JobKind.SYNC) == [0]


def test_a_chain_that_stays_locked_fails_the_update() -> None:
    node = Receiver()
    node.database.locked.add(KEY)
    node.push()
    node.update()
    node.finish(JobKind.UPDATE)
    effects = node.harness.advance(61)
    assert [each.status for each in of_kind(effects, ReplyToNode)] == [-1]


def test_copies_that_arrive_during_a_flush_share_the_next_one() -> None:
    node = Receiver()
    for rsn in range(5, 10):
        node.push(rsn)
    assert node.stored() == copy(9)
    assert [job.kind for job in node.harness.held] == [JobKind.SYNC]
    node.push(10)
    node.push(11)
    node.finish(JobKind.SYNC)
    assert [job.kind for job in node.harness.held] == [JobKind.SYNC]
    node.finish(JobKind.SYNC)
    assert not node.harness.held
    assert not node.harness.node.components.pushes.are_under_way


def test_a_copy_that_waits_for_its_chain_is_dropped_in_a_new_generation():
    """The recovery may have deleted the record, which the copy would bring back."""
    node = Receiver()
    node.database.locked.add(KEY)
    node.push()
    node.state.set_map(node.state.generation + 1, node.state.lmasters)
    node.state.membership.end_map(node.state.generation, set(node.state.lmasters))
    for database in node.state.databases.values():
        node.state.set_db_generation(database, node.state.generation)
    node.database.locked.clear()
    node.harness.advance(0.5)
    assert node.stored() is None
    assert not node.harness.node.components.pushes.are_under_way


def test_a_copy_that_cannot_be_stored_after_its_wait_fails_the_update():
    def fail(*_record):
        raise StoreError("the file is corrupt")

    node = Receiver()
    node.database.locked.add(KEY)
    node.push()
    node.update()
    node.finish(JobKind.UPDATE)
    node.harness.records.store_copy = fail
    assert [each.status for each in of_kind(node.harness.advance(0.5), ReplyToNode)] == [-1]
