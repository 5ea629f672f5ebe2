# SPDX-License-Identifier: GPL-3.0-or-later
"""Controls that Samba sends with nearly every open.

The engine answers them itself, except in unusual cases.
"""

from __future__ import annotations

from collections.abc import Sequence

import pytest

from ctdbpy.engine import engine as upcalls
from ctdbpy.engine.engine import Engine
from ctdbpy.store.tdb import Tdb
from ctdbpy.wire.constants import CURRENT_NODE, ControlFlag
from ctdbpy.wire.controls import Control
from ctdbpy.wire.packets import ReplyControl, ReqControl
from ctdbpy.wire.records import RecordHeader
from ctdbpy.wire.srvids import SRVID_IPREALLOCATED
from ctdbpy.wire.structures import KeyData, PidSrvid
from tests.unit.engine.network import DB, GENERATION, decoded

PID = 4711
SRVID = 0x1234567890ABCDEF
HEADER = RecordHeader(7, 0)


@pytest.fixture
def engine() -> Engine:
    engine = Engine(0)
    engine.set_nodes((0, 0))
    engine.set_map(GENERATION, (0,))
    engine.attach_tdb(DB, 0, Tdb.in_memory())
    engine.add_link(101, 1, outgoing=True)
    engine.add_link(201, 1, outgoing=False)
    engine.set_recovery(False)
    engine.register_srvid(engine.add_client(pid=PID), SRVID)
    engine.run(1.0)
    return engine


def ask(
    engine: Engine, opcode: Control, data: bytes, destnode: int = CURRENT_NODE, flags: int = 0
) -> Sequence[object]:
    """The engine's immediate answer to a new client."""
    client = engine.add_client()
    engine.feed_client(client, ReqControl(GENERATION, destnode, 0, 9, opcode, 0, 0, flags, data).encode())
    return decoded(engine.pop_client_output(client))


def passed_up(engine: Engine) -> list[int]:
    return [kind for kind, *_ in engine.pop_upcalls()]


@pytest.mark.parametrize("destnode", [CURRENT_NODE, 0])
def test_an_empty_record_is_queued_for_vacuuming(engine: Engine, destnode: int) -> None:
    data = KeyData(DB, HEADER, b"key").pack()
    assert ask(engine, Control.SCHEDULE_FOR_DELETION, data, destnode, ControlFlag.NOREPLY) == []
    assert engine.pop_deletions(DB, 10) == [(b"key", HEADER.pack())]
    assert passed_up(engine) == []


def test_a_control_is_answered_if_it_wants_a_reply(engine: Engine) -> None:
    data = KeyData(DB, HEADER, b"key").pack()
    assert ask(engine, Control.SCHEDULE_FOR_DELETION, data) == [ReplyControl(GENERATION, 0, 0, 9, 0)]


def test_a_client_process_exists(engine: Engine) -> None:
    data = PidSrvid(PID, SRVID).pack()
    assert ask(engine, Control.CHECK_PID_SRVID, data) == [ReplyControl(GENERATION, 0, 0, 9, 0)]
    engine.feed_link(201, ReqControl(GENERATION, 0, 1, 12, Control.CHECK_PID_SRVID, data=data).encode())
    assert decoded(engine.pop_link_output(101)) == [ReplyControl(GENERATION, 1, 0, 12, 0)]
    assert passed_up(engine) == []


@pytest.mark.parametrize(
    ("opcode", "data", "destnode"),
    [
        (Control.CHECK_PID_SRVID, PidSrvid(PID + 1, SRVID).pack(), 0),
        (Control.CHECK_PID_SRVID, PidSrvid(PID, SRVID + 1).pack(), 0),
        (Control.CHECK_PID_SRVID, PidSrvid(PID, SRVID).pack()[:-1], 0),
        (Control.CHECK_PID_SRVID, PidSrvid(PID, SRVID).pack(), 2),
        (Control.SCHEDULE_FOR_DELETION, KeyData(DB + 1, HEADER, b"key").pack(), 0),
        (Control.SCHEDULE_FOR_DELETION, KeyData(DB, HEADER, b"key").pack()[:-1], 0),
        (Control.SCHEDULE_FOR_DELETION, KeyData(DB, HEADER, b"key").pack() + b"more", 0),
        (Control.SCHEDULE_FOR_DELETION, b"", 0),
        (Control.SCHEDULE_FOR_DELETION, KeyData(DB, HEADER, b"key").pack(), 1),
        (Control.GET_PID, b"", 0),
    ],
)
def test_all_other_controls_go_to_the_core(
    engine: Engine, opcode: Control, data: bytes, destnode: int
) -> None:
    assert ask(engine, opcode, data, destnode) == []
    assert passed_up(engine) == [upcalls.CLIENT_CONTROL]
    assert engine.pop_deletions(DB, 10) == []


def test_the_engine_does_not_answer_for_a_process_that_is_gone(engine: Engine) -> None:
    client = engine.add_client(pid=PID + 1)
    engine.register_srvid(client, SRVID)
    engine.close_client(client, "it ends")
    assert ask(engine, Control.CHECK_PID_SRVID, PidSrvid(PID + 1, SRVID).pack()) == []
    assert upcalls.CLIENT_CONTROL in passed_up(engine)


def test_the_first_controls_of_a_login_need_no_core(engine):
    client = engine.add_client(pid=5)
    for opcode in (Control.GET_PNN, Control.REGISTER_SRVID):
        engine.feed_client(client, ReqControl(GENERATION, CURRENT_NODE, 0, 9, opcode, 77, 0, 0, b"").encode())
    assert [each.status for each in decoded(engine.pop_client_output(client))] == [0, 0]
    assert engine.has_srvid(client, 77) and not engine.pop_upcalls()


def test_the_core_answers_those_of_the_witness_service(engine):
    client = engine.add_client(pid=5)
    engine.register_srvid(client, SRVID_IPREALLOCATED)
    engine.feed_client(
        client, ReqControl(GENERATION, CURRENT_NODE, 0, 9, Control.GET_PNN, 0, 0, 0, b"").encode()
    )
    assert not engine.pop_client_output(client)
    assert [each[0] for each in engine.pop_upcalls()] == [upcalls.CLIENT_CONTROL]
