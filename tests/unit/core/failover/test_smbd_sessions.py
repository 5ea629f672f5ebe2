# SPDX-License-Identifier: GPL-3.0-or-later
"""An smbd that has lost its client gets no chance to remove the locks of others."""

from __future__ import annotations

import pytest

from ctdbpy.core.effects import KillProcess, SendMessage
from ctdbpy.core.inputs import AddressesSilenced, ClientConnected, Paused
from ctdbpy.wire.controls import Control
from ctdbpy.wire.srvids import SRVID_RELEASE_IP
from ctdbpy.wire.structures import BanState, PublicIp, SockAddr
from tests.unit.core.failover.test_addresses import alone, take
from tests.unit.core.failover.test_connections import ONE, TWO, member, take_in_a_run, tcp
from tests.unit.core.fakes import of_kind

SMBD, PARENT, ISCSI = 101, 102, 103


def serve(harness):
    for pid, program in ((SMBD, "smbd[198.51.100"), (PARENT, "smbd"), (ISCSI, "python3")):
        harness.give(ClientConnected(pid, pid, 0, program))
        for srvid in (pid, SRVID_RELEASE_IP, SRVID_RELEASE_IP):
            harness.ask(Control.REGISTER_SRVID, srvid=srvid, client_id=pid)
    for pid in (SMBD, ISCSI):
        assert harness.ask(Control.TCP_CLIENT, tcp(pid).pack(), client_id=pid).status == 0
    return harness


def killed(harness):
    return [each.pid for each in of_kind(harness.effects, KillProcess)]


def messages_to(harness, pid):
    records = harness.node.state.records
    return [each.data for each in of_kind(harness.effects, SendMessage) if records.has_srvid(pid, each.srvid)]


@pytest.mark.parametrize("is_left_out", [True, False])
def test_a_node_that_was_left_out_kills_them_even_if_they_have_begun_to_exit(is_left_out):
    harness = alone()
    take(harness)
    serve(harness).ask(Control.TCP_CLIENT_DISCONNECTED, tcp(SMBD).pack(), client_id=SMBD)
    harness.give(AddressesSilenced("another host has taken over") if is_left_out else Paused(2.0))
    harness.advance(3)
    assert killed(harness) == ([SMBD] if is_left_out else [])


@pytest.mark.parametrize(
    ("opcode", "data"),
    [
        (Control.RELEASE_IP, PublicIp(1, SockAddr(ONE)).pack()),
        (Control.SET_BAN_STATE, BanState(0, 60).pack()),
        (Control.STOP_NODE, b""),
        (Control.SHUTDOWN, b""),
    ],
    ids=["move", "ban", "stop", "shutdown"],
)
def test_smbd_gets_sambas_shutdown_message_and_other_programs_get_release_ip(opcode, data):
    harness = serve(member())
    harness.send(harness.connect(), opcode, data)
    # Here no leader moves the address of a node that shuts down.
    harness.advance(harness.node.state.config.shutdown_wait_s + 1 if opcode is Control.SHUTDOWN else 0.1)
    assert [each[48:] for each in messages_to(harness, SMBD)] == [b"\x0d\0\0\0"]
    assert messages_to(harness, ISCSI) == messages_to(harness, PARENT) == [f"{ONE}\0".encode()]


def test_an_smbd_at_another_address_goes_on():
    harness = serve(member())
    take_in_a_run(harness, TWO)
    harness.ask(Control.RELEASE_IP, PublicIp(1, SockAddr(TWO)).pack())
    assert messages_to(harness, SMBD) == [f"{TWO}\0".encode()]
    assert not killed(harness)


def test_a_stopped_node_kills_them_when_its_databases_are_frozen():
    harness = alone()
    harness.attach()
    take(harness)
    serve(harness).hold_jobs = True
    harness.ask(Control.STOP_NODE)
    assert not killed(harness)
    harness.release_jobs()
    assert killed(harness) == [SMBD]
