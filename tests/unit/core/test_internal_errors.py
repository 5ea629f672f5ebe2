# SPDX-License-Identifier: GPL-3.0-or-later
"""After an exception in a handler only its packet is dropped.

If the node's state is inconsistent, the node ends.
"""

from __future__ import annotations

from collections.abc import Callable, Coroutine
from typing import Any

import pytest

from ctdbpy.core.components import Components
from ctdbpy.core.controls import TABLE
from ctdbpy.core.controls.handlers import Handler
from ctdbpy.core.effects import ReplyToClient, ReportInternalError
from ctdbpy.core.inputs import MessageArrived
from ctdbpy.core.messaging.requests import ControlReply
from ctdbpy.wire.controls import Control
from tests.unit.core.fakes import Harness, of_kind

Act = Callable[[Components], None]


def raising(act: Act = lambda _components: None) -> Callable[..., ControlReply]:
    def handle(components: Components, _request: object, _value: object) -> ControlReply:
        act(components)
        raise LookupError("a mistake")

    return handle


def raising_later(
    components: Components, _request: object, _value: object
) -> Coroutine[Any, Any, ControlReply]:
    async def work() -> ControlReply:
        await components.runner.sleep(1.0)
        raise LookupError("a mistake")

    return work()


@pytest.fixture
def table(monkeypatch: pytest.MonkeyPatch) -> dict[Control, Handler]:
    """The handlers of this test."""
    table = dict(TABLE)
    monkeypatch.setattr("ctdbpy.core.node.TABLE", table)
    return table


@pytest.fixture
def harness() -> Harness:
    harness = Harness()
    harness.keeps_defects = True
    return harness


def test_a_control_is_refused_if_its_handler_raises_and_the_node_continues(
    harness: Harness, table: dict[Control, Handler]
) -> None:
    table[Control.PING] = raising()
    reply = harness.ask(Control.PING)
    assert reply.status == -1 and "internal error in node 0" in reply.error
    (defect,) = of_kind(harness.effects, ReportInternalError)
    assert isinstance(defect.error, LookupError)
    assert defect.what == f"client 4711 sent control {int(Control.PING)}"
    assert harness.ask(Control.GET_PNN).status == 0


def test_an_exception_in_a_later_step_refuses_the_control_too(
    harness: Harness, table: dict[Control, Handler]
) -> None:
    table[Control.SET_DEBUG] = raising_later
    client_id = harness.connect()
    harness.send(client_id, Control.SET_DEBUG, b"\x01\0\0\0")
    harness.advance(2)
    (reply,) = of_kind(harness.effects, ReplyToClient)
    assert reply.status == -1
    (defect,) = of_kind(harness.effects, ReportInternalError)
    assert defect.what.endswith("with 4 bytes: 01000000")


def test_a_message_is_dropped_if_its_handler_raises(harness: Harness) -> None:
    def listener(_pnn: int, _data: bytes) -> None:
        raise LookupError("a mistake")

    harness.node.state.listen(0x4711, listener)
    harness.give(MessageArrived(1, 0x4711, b"odd"))
    (defect,) = of_kind(harness.effects, ReportInternalError)
    assert defect.what == "node 1 sent message 0x4711 with 3 bytes: 6f6464"
    assert harness.ask(Control.GET_PNN).status == 0


def test_an_exception_that_leaves_an_inconsistent_state_ends_the_node(
    harness: Harness, table: dict[Control, Handler]
) -> None:
    db_id = harness.attach()

    def half(components: Components) -> None:
        components.state.databases[db_id].session = 7

    table[Control.PING] = raising(half)
    client_id = harness.connect(8)
    with pytest.raises(AssertionError):
        harness.send(client_id, Control.PING)


def test_in_tests_an_exception_is_raised(harness: Harness, table: dict[Control, Handler]) -> None:
    harness.keeps_defects = False
    table[Control.PING] = raising()
    with pytest.raises(LookupError, match="a mistake"):
        harness.ask(Control.PING)
