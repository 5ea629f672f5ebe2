# SPDX-License-Identifier: GPL-3.0-or-later
"""What one node asks of its host while it is silent."""

from __future__ import annotations

import pytest

from ctdbpy.core.effects import PauseProcesses, RemoveAddress, ResumeAddresses, SilenceAddresses
from ctdbpy.core.fencing.mounts import VERIFY_TIMEOUT_S
from ctdbpy.core.inputs import (
    AddressesSilenced,
    ClientConnected,
    MountState,
    Paused,
    ProbedMount,
    StorageProbed,
)
from ctdbpy.wire.controls import Control
from ctdbpy.wire.structures import Connection, SockAddr
from tests.unit.core.failover.test_addresses import ONE, alone, take
from tests.unit.core.fakes import of_kind

SMBD, OTHER = 4711, 4712


def serving(**changes):
    """A node with one address, an smbd that serves a client there, and another program."""
    harness = alone(**changes)
    take(harness)
    harness.give(ClientConnected(71, SMBD, 0))
    harness.give(ClientConnected(72, OTHER, 0))
    harness.send(71, Control.TCP_CLIENT, Connection(SockAddr("192.0.2.99", 999), SockAddr(ONE, 445)).pack())
    harness.effects.clear()
    return harness


def requests(harness):
    kinds = (SilenceAddresses, PauseProcesses, RemoveAddress, ResumeAddresses)
    found = [each for each in harness.effects if isinstance(each, kinds)]
    return [each.pids if isinstance(each, PauseProcesses) else type(each) for each in found]


@pytest.mark.parametrize("happened", [Paused(2.0), AddressesSilenced()])
def test_smbd_is_paused_until_a_recovery_takes_the_node_in(happened):
    harness = serving()
    harness.give(happened)
    harness.advance(3)
    assert requests(harness) == [SilenceAddresses, (SMBD,), (), ResumeAddresses]
    assert ONE in harness.host.carried


def test_sessions_are_reset_before_their_smbd_continues():
    harness = serving()
    harness.pause_recoveries()
    harness.give(Paused(2.0))
    harness.give(AddressesSilenced("another host has taken over"))
    assert requests(harness) == [SilenceAddresses, (SMBD,), RemoveAddress, ()]


@pytest.mark.parametrize(
    ("found", "expected"),
    [
        (MountState.WORKS, [ResumeAddresses]),
        (MountState.EVICTED, [RemoveAddress, ResumeAddresses]),
        (None, [ResumeAddresses]),
    ],
)
def test_sessions_go_on_unless_a_probe_after_the_recovery_finds_an_eviction(found, expected):
    def probed(state):
        return StorageProbed((ProbedMount("/nas", state, "", "", True),))

    harness = serving(has_storage_driver=True, remounts=True)
    harness.give(Paused(2.0))
    while harness.node.state.lease.suspended:
        harness.advance(0.1)
    harness.give(probed(MountState.WORKS))  # It began before the recovery.
    assert requests(harness) == [SilenceAddresses, (SMBD,), ()]
    if found:
        harness.give(probed(found))
    else:
        harness.advance(VERIFY_TIMEOUT_S)
    assert requests(harness)[3:] == expected


def test_addresses_that_another_program_puts_are_dropped_at_once():
    harness = serving(manages_interfaces=False)
    harness.give(Paused(2.0))
    assert not harness.node.components.addresses.table.local
    assert not of_kind(harness.effects, SilenceAddresses)


def test_a_suspended_node_does_not_put_back_an_address_that_it_has_lost():
    harness = serving()
    harness.pause_recoveries()
    harness.give(Paused(2.0))
    harness.host.carried.clear()
    harness.give(harness.host.seen())
    harness.advance(3)
    assert not harness.host.carried
