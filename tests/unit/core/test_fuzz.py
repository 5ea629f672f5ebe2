# SPDX-License-Identifier: GPL-3.0-or-later
"""Any input from clients and nodes: no exception, one reply to each control, a valid state."""

from __future__ import annotations

import struct
from ipaddress import ip_address
from random import Random

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from ctdbpy.core.effects import (
    AddAddress,
    AnnounceAddress,
    Effect,
    ReplyToClient,
    ReplyToNode,
    SendControl,
    SendMessage,
    SetHealth,
    StartJob,
)
from ctdbpy.core.inputs import (
    EngineFaultReported,
    JobAnswered,
    KeepaliveArrived,
    LinkDown,
    LinkUp,
    MessageArrived,
    NodeControlArrived,
    PublicAddressEntry,
    ReplyArrived,
    SessionLost,
    TraverseEnded,
)
from ctdbpy.wire.constants import BROADCAST_CONNECTED, CURRENT_NODE, RunState
from ctdbpy.wire.controls import CONTROLS, Control
from ctdbpy.wire.names import why_not_interface
from ctdbpy.wire.packets import ReplyControl, ReqControl
from ctdbpy.wire.records import RecBuffer, RecData, RecordHeader, db_id_of
from tests.unit.core.fakes import Harness, several_nodes
from tests.unit.core.fillings import filled

NAMES = ("v.tdb", "p.tdb")
DB_IDS = tuple(db_id_of(name) for name in NAMES)

#: Answered only once recovery is over, or when a worker dies: these may have no reply.
SLOW = {Control.DB_ATTACH, Control.DB_ATTACH_PERSISTENT, Control.DB_ATTACH_REPLICATED, Control.TRANS3_COMMIT}
#: Answered when other processes of the host have answered, which are not here.
ASKING = {
    Control.RUN_ACTION,
    Control.GET_SCRIPTS,
    Control.CHECK_FENCE,
    Control.CONFIGURE,
    Control.TRY_CONFIGURATION,
}
#: Seconds for which a control may wait for news before it is answered.
WAITS_S: dict[int, float] = {Control.GET_EVENTS: 10.0}
#: GET_EVENTS for an event that never comes.
NO_NEWS = (Control.GET_EVENTS, b"\xff" * 12)

words = st.sampled_from((0, 1, 2, 5, 7, 1000, 1001, 4711, 0xFFFFFFFF, *DB_IDS)) | st.integers(0, 0xFFFFFFFF)
structured = st.lists(words, max_size=12).map(lambda numbers: struct.pack(f"={len(numbers)}I", *numbers))
buffers = st.builds(
    lambda db_id, keys, rsn: RecBuffer(
        db_id, tuple(RecData.of(key, RecordHeader(rsn, rsn % 3), b"v" * (rsn % 2)) for key in keys)
    ).pack(),
    st.sampled_from((*DB_IDS, 1)),
    st.lists(st.binary(max_size=4), max_size=4),
    st.integers(0, 5),
)
payloads = st.one_of(
    st.binary(max_size=80),
    structured,
    buffers,
    st.sampled_from([name.encode() + b"\0" for name in NAMES]),
)


@st.composite
def fitting(draw: st.DrawFn) -> tuple[int, bytes]:
    """A control and data, mostly of the expected size."""
    opcode = draw(st.sampled_from(sorted(CONTROLS)) | st.integers(0, 200))
    data = draw(payloads)
    spec = CONTROLS.get(Control(opcode)) if opcode in set(CONTROLS) else None
    if spec is not None and spec.request.size is not None and draw(st.integers(0, 9)):
        data = (data + bytes(spec.request.size))[: spec.request.size]
    return int(opcode), data


def check_onward(effects: list[Effect]) -> None:
    """Check that outputs for helpers, other programs and nodes are valid there."""
    for effect in effects:
        match effect:
            case ReplyToClient(_, reqid, status) | ReplyToNode(_, reqid, status):
                assert 0 <= reqid < 2**32 and -(2**31) <= status < 2**31, effect
            case SendControl(pnn, reqid, _, srvid, client_id):
                assert max(pnn, reqid, client_id) < 2**32 and 0 <= srvid < 2**64, effect
            case SendMessage(destnode, srvid):
                assert 0 <= destnode < 2**32 and 0 <= srvid < 2**64, effect
            case AnnounceAddress(address, interface) | AddAddress(_, address, _, interface):
                ip_address(address)
                assert not why_not_interface(interface), effect
            case SetHealth(name) | StartJob(_, _, name):
                assert "\0" not in str(name), effect


def prepared(config: object = None) -> Harness:
    harness = Harness(config)  # type: ignore[arg-type]
    harness.attach(NAMES[0])
    harness.attach(NAMES[1], Control.DB_ATTACH_PERSISTENT)
    return harness


@pytest.mark.release
@settings(max_examples=150)
@given(st.lists(st.tuples(fitting(), st.integers(0, 1), st.sampled_from((CURRENT_NODE, 0, 1))), max_size=12))
@example([(NO_NEWS, 0, CURRENT_NODE)])
def test_any_controls_of_a_client_are_answered_once(steps: list[tuple[tuple[int, bytes], int, int]]) -> None:
    harness = prepared()
    for (opcode, data), flags, dest in steps:
        reqid, _ = harness.send(7, opcode, data, flags=flags, dest=dest)
        harness.advance(7 + WAITS_S.get(opcode, 0))
        if harness.node.state.runstate is RunState.SHUTDOWN:
            return
        replies = harness.replies(harness.effects, reqid)
        late = opcode in ASKING or (opcode in SLOW and harness.node.state.is_recovering)
        if flags & 1:
            assert not replies
        elif not late:
            assert len(replies) == 1
            assert replies[0].status >= -1 or replies[0].status == -22
            assert replies[0].status == 0 or not replies[0].data


@settings(max_examples=150)
@given(st.lists(fitting(), max_size=12))
@example([NO_NEWS])
@example([(Control.CONFIGURE, bytes(8))])
def test_any_controls_of_a_node_are_answered_once(steps: list[tuple[int, bytes]]) -> None:
    harness = Harness(several_nodes(3))
    harness.give(LinkUp(1))
    harness.running_with_all()
    harness.attach(NAMES[0])
    harness.attach(NAMES[1], Control.DB_ATTACH_PERSISTENT)
    for number, (opcode, data) in enumerate(steps):
        control = ReqControl(
            generation=0,
            destnode=0,
            srcnode=1,
            reqid=number,
            opcode=opcode,
            srvid=0,
            client_id=3,
            flags=0,
            data=data,
        )
        effects = harness.give(NodeControlArrived(1, control)) + harness.advance(1 + WAITS_S.get(opcode, 0))
        if harness.node.state.runstate is RunState.SHUTDOWN:
            return
        replies = [each for each in effects if isinstance(each, ReplyToNode) and each.reqid == number]
        assert len(replies) == 1 or opcode in {*SLOW, *ASKING, Control.DB_VACUUM}


@pytest.mark.release
@pytest.mark.parametrize("seed", range(8))
@pytest.mark.parametrize("is_client", [True, False], ids=["client", "node"])
def test_every_control_accepts_or_refuses_data_that_fits_its_structure(is_client: bool, seed: int) -> None:
    random = Random(seed)
    harness = Harness(
        several_nodes(3, public_addresses=(PublicAddressEntry("10.0.0.99", 24, ("eth0", "eth1")),))
    )
    harness.give(LinkUp(1))
    harness.running_with_all()
    harness.attach(NAMES[0])
    harness.attach(NAMES[1], Control.DB_ATTACH_PERSISTENT)
    client_id = harness.connect(9)
    opcodes = [opcode for opcode in CONTROLS if opcode is not Control.SHUTDOWN] * 5
    random.shuffle(opcodes)
    for number, opcode in enumerate(opcodes):
        data = filled(random, opcode, DB_IDS)
        try:
            if is_client:
                harness.send(client_id, opcode, data)
            else:
                harness.give(NodeControlArrived(1, ReqControl(0, 0, 1, number, opcode, 0, 3, 0, data)))
            harness.advance(random.choice((0.0, 0.0, 0.1, 2.0)))
        except Exception as error:
            error.add_note(f"{opcode!r} {data!r}")
            raise
    harness.advance(70)
    check_onward(harness.effects)


odd_inputs = st.one_of(
    st.builds(LinkUp, st.integers(0, 4)),
    st.builds(LinkDown, st.integers(0, 4), st.just("reset")),
    st.builds(KeepaliveArrived, st.integers(0, 4), st.just((4 << 16) | 17), st.integers(0, 9)),
    st.builds(
        JobAnswered, st.integers(0, 9), st.booleans(), st.integers(0, 5), st.binary(max_size=9), st.just("")
    ),
    st.builds(SessionLost, st.integers(0, 5), st.sampled_from(DB_IDS), st.just("killed")),
    st.builds(TraverseEnded, st.integers(0, 4), st.integers(0, 3)),
    st.builds(
        EngineFaultReported,
        st.sampled_from(("dmaster", "generation", "hot")),
        st.sampled_from(DB_IDS),
        st.integers(0, 3),
        st.just(""),
    ),
    st.builds(
        MessageArrived,
        st.integers(0, 2),
        st.sampled_from(
            [number << 48 for number in (0xF100, 0xF101, 0xF800, 0xF900, 0xFA00, 0xFB00, 0xFB04)]
        ),
        st.binary(max_size=40) | structured,
    ),
    st.builds(
        lambda reqid, status, data: ReplyArrived(
            1,
            ReplyControl(
                generation=0, destnode=0, srcnode=1, reqid=reqid, status=status, data=data, error=""
            ),
        ),
        st.integers(0x7FFFFFFF - 199, 0x7FFFFFFF - 180),
        st.integers(-1, 1),
        st.binary(max_size=60),
    ),
)


@pytest.mark.release
@settings(max_examples=200)
@given(st.lists(odd_inputs | fitting(), max_size=25))
@example([LinkDown(0, "reset"), LinkUp(1)])
def test_after_any_input_the_state_is_consistent(steps: list[object]) -> None:
    harness = Harness(several_nodes(3))
    client_id = harness.connect()
    for step in steps:
        if isinstance(step, tuple):
            opcode, data = step
            harness.send(client_id, opcode, data, flags=1, dest=BROADCAST_CONNECTED)
        else:
            harness.give(step)  # type: ignore[arg-type]
        harness.advance(0.3)
        assert not [each for each in harness.effects if isinstance(each, ReplyToClient)]
