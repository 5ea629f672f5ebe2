# SPDX-License-Identifier: GPL-3.0-or-later
"""Faults while a client is forwarded. Its lock never has two holders, and it waits as in any failover."""

from __future__ import annotations

import time
from contextlib import contextmanager

import pytest

from ctdbpy.lab import wait_until
from ctdbpy.lab.bed import Bed
from tests.cluster.forwarded_clients import TIMEOUT_S, Move

pytestmark = [pytest.mark.long, pytest.mark.timeout(600)]

SICK = "/etc/ctdb/events/legacy/99.sick.script"
#: Windows gives up after 60 s. A failover after a silence takes about 12 s, and one after a check up to 20 s.
WAIT_MAX_S = 35


@pytest.fixture(scope="module")
def bed():
    with Bed(3, ["smb"], clients=2) as bed:
        # The nodes share a kernel, which would keep a paused smbd's locks. A cluster file system evicts it.
        bed.lab.shell("n0", f"net conf setparm {bed.share} 'posix locking' no")
        bed.wait_serving()
        yield bed


@pytest.fixture
def move(bed):
    with Move(bed) as move:
        yield move
    for node in bed.nodes:
        bed.lab.wait_for(node, "ctdb nodestatus || { ctdb unban; sleep 1; false; }", timeout_s=TIMEOUT_S)
    bed.ctl("ip distribute --now")
    move.wait_until_clean()


@contextmanager
def power_loss(bed, node):
    bed.lab.power_off(node)
    try:
        yield
    finally:
        bed.boot(node)


def _cable(manner):
    @contextmanager
    def cut(bed, node):
        bed.lab.cut(node, "public", manner=manner)
        try:
            yield
        finally:
            bed.lab.uncut(node)

    return cut


@contextmanager
def pause(bed, node):
    bed.lab.freeze(node, silent=True)
    try:
        yield
    finally:
        bed.lab.thaw(node)


@contextmanager
def killed_daemon(bed, node):
    bed.lab.shell(node, "kill -KILL $(cat /run/ctdb/ctdbd.pid)")
    yield


def _commands(script, undo):
    @contextmanager
    def run(bed, node):
        bed.lab.shell(node, script)
        try:
            yield
        finally:
            bed.lab.shell(node, undo)

    return run


#: The node hears the public network, but no other daemon.
cut_off = _commands(
    """nft 'table inet cut {
    chain in { type filter hook input priority 0; th dport 4379 drop; th sport 4379 drop; }
    chain out { type filter hook output priority 0; th dport 4379 drop; th sport 4379 drop; }; }'""",
    "nft delete table inet cut",
)


@contextmanager
def failing_check(bed, node):
    bed.lab.shell(node, f"printf '#!/bin/sh\\n[ $1 != monitor ]\\n' >{SICK}; chmod +x {SICK}")
    bed.lab.wait_for(node, "ctdb nodestatus | grep UNHEALTHY || { sleep 0.5; false; }", timeout_s=TIMEOUT_S)
    try:
        yield
    finally:
        bed.lab.shell(node, f"rm {SICK}")


FAULTS = {
    "power loss": power_loss,
    "no carrier": _cable("pulled"),
    "dead port": _cable("silent"),
    "pause": pause,
    "cut off": cut_off,
    "failing check": failing_check,
    "ban": _commands("ctdb ban 300", "ctdb unban"),
    "stop": _commands("ctdb stop", "ctdb continue"),
    "disable": _commands("ctdb disable", "ctdb enable"),
    "killed daemon": killed_daemon,
}


def report(what, race):
    granted = f"{race.granted_s - race.began_s:.1f} s" if race.granted_s else "never"
    print(f"{what}: the client has waited for {race.longest_wait_s:.1f} s; the rival got the lock: {granted}")


@pytest.mark.parametrize("fault", FAULTS)
def test_the_client_leaves_a_backend_with_a_fault(move, fault):
    move.forward()
    with move.racing() as race, FAULTS[fault](move.bed, move.backend):
        race.began_s = time.monotonic()
        race.wait_for_cut()
    report(f"backend, {fault}", race)
    assert race.longest_wait_s < WAIT_MAX_S
    assert race.granted_s - race.began_s < WAIT_MAX_S


@pytest.mark.parametrize("fault", FAULTS)
def test_the_client_keeps_its_lock_in_a_fault_of_the_forwarder(move, fault):
    def has_left():
        others = (move.backend, move.aside)
        return any(
            f"{move.address}/24" in move.lab.shell(each, "ip address show dev pub0") for each in others
        )

    move.forward()
    with move.racing() as race, FAULTS[fault](move.bed, move.forwarder):
        wait_until("another node has the address", has_left, timeout_s=TIMEOUT_S, pause_s=0.3)
        race.wait_for_write()
    report(f"forwarder, {fault}", race)
    assert race.longest_wait_s < WAIT_MAX_S


def test_a_backend_that_is_cut_off_frees_its_locks_in_the_file_system_when_the_others_go_on(move):
    move.forward()
    with move.racing() as race, cut_off(move.bed, move.backend):
        race.wait_for_cut()
        wait_until("it has ended its sessions", lambda: not move.keeps(move.backend), timeout_s=5)
        move.lab.wait_for(move.backend, f"! ls -l /proc/[0-9]*/fd | grep {move.name}$", timeout_s=5)


@pytest.mark.parametrize("fault", ["no carrier", "failing check"])
def test_a_draining_node_with_a_fault_loses_its_clients(move, fault):
    move.lock()
    drain = move.lab.spawn(
        move.aside,
        ["ctdbctl", "node", "drain", move.backend, "--yes"],
        move.lab.path(move.aside, "/tmp/drain"),
    )
    wait_until("the client is kept", lambda: move.keeps(move.backend), timeout_s=TIMEOUT_S)
    with move.racing() as race, FAULTS[fault](move.bed, move.backend):
        race.began_s = time.monotonic()
        race.wait_for_cut()
        drain.wait(timeout_s=TIMEOUT_S)
    move.bed.ctl(f"node resume {move.backend}")
    assert race.granted_s - race.began_s < WAIT_MAX_S


def test_a_backend_that_shuts_down_resets_its_client(move):
    move.forward()
    with move.racing() as race:
        move.bed.restart_daemon(move.backend)
        race.wait_for_cut()
    assert race.longest_wait_s < 10


def test_a_failing_check_of_all_nodes_cuts_no_client(move):
    move.forward()
    with move.racing() as race:
        for node in move.bed.nodes:
            move.lab.shell(
                node,
                f"printf '#!/bin/sh\\n! [ $1 = monitor -a -e /cluster/sick ]\\n' >{SICK}; chmod +x {SICK}",
            )
        move.lab.shell(move.aside, "touch /cluster/sick")
        for node in move.bed.nodes:
            move.lab.wait_for(node, "ctdb nodestatus | grep UNHEALTHY", timeout_s=TIMEOUT_S)
        time.sleep(10)
        race.wait_for_write()
        move.lab.shell(move.aside, "rm /cluster/sick")
        move.bed.on_all_nodes(lambda node: move.lab.shell(node, f"rm {SICK}"))
        move.lab.wait_for(move.aside, "ctdb nodestatus all", timeout_s=TIMEOUT_S)
        race.wait_for_write()


def test_a_short_pause_of_the_backend_and_a_new_leader_cost_nothing(move):
    move.forward()
    with move.racing() as race:
        with pause(move.bed, move.backend):
            time.sleep(5)
        race.wait_for_write()
        leader = move.bed.cluster.leader()
        move.lab.shell(leader, "ctdb setleaderrole off")
        move.lab.wait_for(
            leader, f"ctdb leader | grep -x '[0-9]' | grep -v {leader[1:]}", timeout_s=TIMEOUT_S
        )
        move.lab.shell(leader, "ctdb setleaderrole on")
        race.wait_for_write()


def test_a_move_by_upstreams_tool_leaves_a_forwarded_client_where_it_is(move):
    move.forward()
    move.lab.shell(move.aside, f"ctdb moveip {move.address} {move.aside[1:]}")
    move.assert_held()


def test_a_deleted_address_resets_its_forwarded_client(move):
    move.forward()
    for node in (move.aside, move.backend, move.forwarder):
        move.lab.shell(node, f"ctdb delip {move.address}")
    try:
        move.assert_reset(timeout_s=40)
        wait_until("the lock is free", move.rival_gets_lock, timeout_s=10)
    finally:
        move.bed.ctl("ip reload")
