# SPDX-License-Identifier: GPL-3.0-or-later
"""With each version of Samba, recoveries end while clients open one leased and locked file on all nodes."""

from __future__ import annotations

import select
import time
from contextlib import closing, contextmanager

import pytest

from benchmarks.views import Pipe
from ctdbpy.lab.stack import Stack, StackSpec
from ctdbpy.lab.stack.images import RELEASES
from tests.cluster.sambas import NEWEST, OLDEST

# The first run downloads a Debian, and builds the package for it.
pytestmark = pytest.mark.timeout(2400)

#: Clients that get no further in this time hang. A deadlock that a timeout ends counts as one, too.
HANG_S = 30.0


def _assert_all_clients_go_on(stack, opener, after):
    since_s = time.monotonic()
    waiting = set(stack.addresses)
    while waiting:
        left_s = since_s + HANG_S - time.monotonic()
        assert left_s > 0 and select.select([opener], [], [], left_s)[0], f"{waiting} hang after {after}"
        lines = [line.split() for line in opener.read()]
        assert not opener.has_ended, opener.log.read_text()
        waiting -= {address for address, began_s in lines if float(began_s) > since_s}


def _logs(stack):
    return "".join(stack.cluster.log(host).read_text() for host in stack.lab.nodes)


@contextmanager
def _opening_clients(samba):
    with Stack(StackSpec(3, samba), "ctdbpy") as stack:
        argv = ["-m", "tests.cluster.opener", stack.share, *stack.addresses]
        with closing(Pipe(stack.lab, "c0", argv, "opener.log")) as opener:
            _assert_all_clients_go_on(stack, opener, "their start")
            yield stack, opener
        assert "cannot freeze" not in _logs(stack), "no freeze has waited 5 s"


def _recover(stack, opener, times):
    before = _logs(stack).count("recovery done")
    for number in range(times):
        stack.lab.run(stack.lab.nodes[number % 3], ["ctdb", "recover"], timeout_s=HANG_S)
        _assert_all_clients_go_on(stack, opener, f"recovery {number + 1}")
    assert _logs(stack).count("recovery done") >= before + times


@pytest.mark.ci
@pytest.mark.parametrize("samba", [OLDEST, NEWEST])
def test_clients_go_on_after_recoveries_and_the_loss_of_the_leader(samba):
    with _opening_clients(samba) as (stack, opener):
        _recover(stack, opener, 4)
        stack.lab.power_off(stack.cluster.leader("n0"))
        _assert_all_clients_go_on(stack, opener, "the leader's power loss")


@pytest.mark.long
@pytest.mark.parametrize("samba", RELEASES)
def test_no_recovery_hangs_while_clients_open_one_file(samba):
    with _opening_clients(samba) as (stack, opener):
        _recover(stack, opener, 200)
        for number in range(20):
            leader = stack.cluster.leader("n0")
            members = [host for host in stack.lab.nodes if host != leader]
            victim = members[number % 4 // 2] if number % 2 else leader
            stack.lab.power_off(victim)
            _assert_all_clients_go_on(stack, opener, f"power loss {number + 1}, of {victim}")
            stack.boot(victim)
            stack.wait_serving()
            _assert_all_clients_go_on(stack, opener, f"the return of {victim}")
