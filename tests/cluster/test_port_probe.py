# SPDX-License-Identifier: GPL-3.0-or-later
"""The probe of a public port against the kernel, where no other node answers it."""

from __future__ import annotations

import time
from contextlib import closing

import pytest

from ctdbpy.host.ip.port_probe import ROUNDS_MAX, PortProbe, PortState
from ctdbpy.lab import Lab

pytestmark = pytest.mark.release
#: No host of the lab has these.
ISOLATED_NODES = ("10.78.0.251", "10.78.0.252")


def states(probe, rounds):
    found = []
    for _ in range(rounds):
        found.append(probe.probe(ISOLATED_NODES))
        time.sleep(1)
    return found


@pytest.mark.parametrize("client", ["10.79.0.2", "fd00:79::2"])
def test_an_idle_client_disproves_a_dead_port_for_as_long_as_it_can_be_reached(client):
    with Lab(nodes=1) as lab:
        for number, host in enumerate(("n0", "c0"), 1):
            lab.shell(host, f"ip addr add 10.79.0.{number}/24 dev pub0")
            lab.shell(host, f"ip addr add fd00:79::{number}/64 dev pub0 nodad")
        lab.wait_for("n0", f"ping -c1 -W1 {client}")
        with lab.network("n0"), closing(PortProbe("pub0")) as probe:
            assert set(states(probe, 3 * ROUNDS_MAX)[ROUNDS_MAX:]) == {PortState.WORKS}
            lab.cut("n0", "public", manner="silent")
            assert states(probe, 2 * ROUNDS_MAX)[-1] is PortState.DEAD
            lab.mend("n0")
            assert states(probe, 2 * ROUNDS_MAX)[-1] is PortState.WORKS
