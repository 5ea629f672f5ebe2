# SPDX-License-Identifier: GPL-3.0-or-later
"""Controls that clients send to other nodes, and that the engine passes on without the core."""

from __future__ import annotations

import pytest

from ctdbpy.engine import engine as upcalls
from ctdbpy.engine.engine import Engine
from ctdbpy.wire.constants import ControlFlag, NodeFlag
from ctdbpy.wire.controls import Control
from ctdbpy.wire.packets import ReplyControl, ReqControl
from ctdbpy.wire.structures import PidSrvid
from tests.unit.engine.network import GENERATION, decoded

DATA = PidSrvid(4711, 0x1234).pack()
LINK_IN = 201


@pytest.fixture
def engine() -> Engine:
    engine = Engine(0)
    engine.set_nodes((0, 0, 0))
    engine.set_map(GENERATION, (0,))
    engine.set_tunables((("ControlTimeout", 60),))
    engine.add_link(101, 1, outgoing=True)
    engine.add_link(LINK_IN, 1, outgoing=False)
    engine.run(1.0)
    return engine


def ask(engine: Engine, reqid: int = 9, *, pnn: int = 1, flags: int = 0, data: bytes = DATA) -> int:
    """Have a new client ask about a process on another node. Returns the client's id."""
    client = engine.add_client()
    control = ReqControl(GENERATION, pnn, 0, reqid, Control.CHECK_PID_SRVID, 0, 77, flags, data)
    engine.feed_client(client, control.encode())
    return client


def sent(engine: Engine) -> list[ReqControl]:
    """The controls that were passed on to node 1."""
    packets = decoded(engine.pop_link_output(101))
    assert all(isinstance(packet, ReqControl) for packet in packets)
    return [packet for packet in packets if isinstance(packet, ReqControl)]


def reply(engine: Engine, reqid: int, status: int = 0, data: bytes = b"", error: str = "") -> None:
    engine.feed_link(LINK_IN, ReplyControl(GENERATION, 0, 1, reqid, status, data, error).encode())


def test_each_client_gets_its_own_answer(engine: Engine) -> None:
    clients = [ask(engine), ask(engine)]
    first, second = sent(engine)
    assert (first.opcode, first.destnode, first.client_id, bytes(first.data)) == (151, 1, clients[0], DATA)
    reply(engine, second.reqid, -1, error="there is no such process")
    reply(engine, first.reqid, 0, b"yes")
    assert decoded(engine.pop_client_output(clients[0])) == [ReplyControl(GENERATION, 0, 0, 9, 0, b"yes")]
    refused = ReplyControl(GENERATION, 0, 0, 9, -1, b"", "there is no such process")
    assert decoded(engine.pop_client_output(clients[1])) == [refused]
    assert engine.pop_upcalls() == []
    assert engine.deadline_s is None


def test_a_second_answer_and_one_for_a_client_that_is_gone_are_dropped(engine: Engine) -> None:
    client, gone = ask(engine), ask(engine)
    first, second = sent(engine)
    engine.close_client(gone, "it ends")
    engine.run(1.1)
    for reqid in (first.reqid, first.reqid, second.reqid):
        reply(engine, reqid)
    assert len(decoded(engine.pop_client_output(client))) == 1
    assert [kind for kind, *_ in engine.pop_upcalls()] == [upcalls.CLIENT_CLOSED]


def test_the_core_decides_on_what_waits_for_a_lost_link(engine: Engine) -> None:
    client = ask(engine)
    engine.close_link(LINK_IN, "cut")
    engine.run(1.1)
    assert engine.pop_client_output(client) == b""
    ((_, asker, _, packet),) = (each for each in engine.pop_upcalls() if each[0] == upcalls.CLIENT_CONTROL)
    assert (asker, decoded(packet)) == (client, [ReqControl(GENERATION, 1, 0, 9, 151, 0, 77, 0, DATA)])


def test_a_process_exists_if_its_node_never_answers(engine: Engine) -> None:
    client = ask(engine)
    assert engine.deadline_s == 61.0
    engine.run(60.9)
    assert engine.pop_client_output(client) == b""
    engine.run(61.0)
    assert decoded(engine.pop_client_output(client)) == [ReplyControl(GENERATION, 0, 0, 9, 0)]


def test_the_core_handles_what_cannot_be_passed_on(engine: Engine) -> None:
    ask(engine, pnn=2)
    ask(engine, pnn=7)
    ask(engine, flags=ControlFlag.NOREPLY)
    engine.set_nodes((0, int(NodeFlag.DISCONNECTED), 0))
    ask(engine)
    assert [kind for kind, *_ in engine.pop_upcalls()] == [upcalls.CLIENT_CONTROL] * 4
    assert sent(engine) == []


def test_of_a_remote_node_only_the_known_processes_are_answered_without_the_core(engine: Engine) -> None:
    engine.set_remote_peers((1, 2))
    engine.set_process_known(1, DATA, True)
    assert decoded(engine.pop_client_output(ask(engine))) == [ReplyControl(GENERATION, 0, 0, 9, 0)]
    assert engine.pop_upcalls() == []
    ask(engine, data=PidSrvid(4711, 0x4321).pack())
    ask(engine, pnn=2)
    engine.set_process_known(1, DATA, False)
    ask(engine)
    assert [kind for kind, *_ in engine.pop_upcalls()] == [upcalls.CLIENT_CONTROL] * 3
    assert sent(engine) == []


def test_answers_to_the_core_still_reach_it(engine: Engine) -> None:
    ask(engine)
    reply(engine, 12)
    assert [kind for kind, *_ in engine.pop_upcalls()] == [upcalls.NODE_REPLY]
