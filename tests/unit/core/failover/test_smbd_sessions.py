# SPDX-License-Identifier: GPL-3.0-or-later
"""An smbd that has lost its client gets no chance to remove the locks of others."""

from __future__ import annotations

import pytest

from ctdbpy.core.effects import KillProcess, SendMessage
from ctdbpy.core.inputs import (
    AddressesSilenced,
    ClientConnected,
    HeartbeatsLate,
    Paused,
    PeerState,
    PeerStateChanged,
)
from ctdbpy.wire.controls import Control
from ctdbpy.wire.srvids import SRVID_RELEASE_IP
from ctdbpy.wire.structures import PublicIp, SockAddr
from tests.unit.core.failover.test_addresses import alone, take
from tests.unit.core.failover.test_connections import ONE, member, tcp
from tests.unit.core.fakes import of_kind

SMBD, PARENT, ISCSI = 101, 102, 103


def serve(harness):
    for pid, program in ((SMBD, "smbd[198.51.100"), (PARENT, "smbd"), (ISCSI, "python3")):
        harness.give(ClientConnected(pid, pid, 0, program))
    for pid in (SMBD, ISCSI):
        assert harness.ask(Control.TCP_CLIENT, tcp(pid).pack(), client_id=pid).status == 0
    return harness


def killed(harness):
    return [each.pid for each in of_kind(harness.effects, KillProcess)]


def is_told(harness):
    return any(each.srvid == SRVID_RELEASE_IP for each in of_kind(harness.effects, SendMessage))


@pytest.mark.parametrize("is_left_out", [True, False])
def test_a_node_that_was_left_out_kills_them_even_if_they_have_begun_to_exit(is_left_out):
    harness = alone()
    take(harness)
    serve(harness).ask(Control.TCP_CLIENT_DISCONNECTED, tcp(SMBD).pack(), client_id=SMBD)
    harness.give(AddressesSilenced("another host has taken over") if is_left_out else Paused(2.0))
    harness.advance(3)
    assert killed(harness) == ([SMBD] if is_left_out else [])


@pytest.mark.parametrize("is_heard_again", [True, False])
def test_an_address_waits_for_a_silent_node_that_smbd_may_have_asked(is_heard_again):
    harness = serve(member())
    harness.give(HeartbeatsLate(2, 1, 0.5))
    harness.send(harness.connect(), Control.RELEASE_IP, PublicIp(1, SockAddr(ONE)).pack())
    harness.advance(1)
    assert not is_told(harness)
    if is_heard_again:
        harness.give(PeerStateChanged(2, PeerState.LIVE, "it is heard"))
    harness.advance(harness.node.state.tunables.takeover_timeout)
    assert is_told(harness)
    assert killed(harness) == ([] if is_heard_again else [SMBD])
