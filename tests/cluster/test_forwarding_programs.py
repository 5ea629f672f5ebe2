# SPDX-License-Identifier: GPL-3.0-or-later
"""Planned moves and failbacks cost no error and no lock: by Linux mounts, and as Windows connects."""

from __future__ import annotations

import os
import time
from contextlib import ExitStack

import pytest

from ctdbpy.lab import wait_until
from ctdbpy.lab.bed import Bed
from ctdbpy.lab.clients import smb
from ctdbpy.lab.clients.programs import LinuxClient, Workload
from ctdbpy.lab.stack import StackSpec
from tests.cluster.forwarded_clients import TIMEOUT_S, Move

pytestmark = [pytest.mark.long, pytest.mark.timeout(2400)]

MOVES = 30
COPY = """
mkdir -p source; for number in $(seq 20); do head -c 20000 /dev/urandom >source/$number; done
until [ -e end ]; do
    cp -rT source /mnt/smb/copy && diff -r source /mnt/smb/copy && rm -r /mnt/smb/copy &&
        echo copied || echo failed
done
echo ended
"""


class Windows:
    """A session with a lock, a lease, a change notification, and further connections of the same machine."""

    def __init__(self, move):
        self._move, self._guid = move, os.urandom(16)
        move.lock(guid=self._guid)
        self._has_channels = move.bed.spec.samba != "4.17"
        leased = move.holder.call(smb.create(f"{move.name}.leased", smb.READ, smb.OPEN_IF, leased=True))
        assert leased.is_leased
        self._leased = leased.handle
        self._watcher = move.connect(guid=self._guid)
        self._folder = self._watcher.call(smb.create("watched", smb.READ, smb.OPEN_IF, smb.DIRECTORY)).handle
        self._watcher.send(smb.watch(self._folder))
        self._changes = 0
        self._channels = []

    def check(self):
        move = self._move
        # They stay open: if one connection to a public address ends, smbd ends all of that machine.
        if self._changes % 3 == 0:
            move.connect(guid=self._guid)
            if self._has_channels:
                self._channels.append(move.connect(guid=self._guid, channel_of=move.holder))
        for channel in self._channels:
            channel.call(smb.write(move.held, 0, b"by another channel"))
        move.assert_held()
        move.holder.read(self._leased, 0)
        self._changes += 1
        move.rival.call(smb.close(move.open(move.rival, f"watched\\{self._changes}")))
        while not (answers := list(self._watcher.receive())):
            pass
        assert answers[0].status == smb.OK
        self._watcher.send(smb.watch(self._folder))


def make_moves(move, after_each):
    """Of each three, the last is a failback: its node has two addresses, and another has none."""
    bed = move.bed
    for number in range(MOVES):
        before = bed.host_of(move.address)
        if number % 3 < 2:
            move.move(move.forwarder if before != move.forwarder else move.aside)
        else:
            bed.ctl("ip distribute")
            wait_until("each node has one address", bed.is_balanced, timeout_s=TIMEOUT_S)
        after_each()


@pytest.mark.parametrize("spec", [3, StackSpec(3, "4.25", "cephfs")], ids=["own Samba", "4.25 on CephFS"])
def test_moves_and_failbacks_cost_no_error_and_no_lock(spec):
    with ExitStack() as stack:
        bed = stack.enter_context(Bed(spec, ["smb"], clients=2))
        bed.wait_serving()
        affected, other = (stack.enter_context(LinuxClient(bed, each, ["smb"])) for each in bed.addresses[:2])
        move = stack.enter_context(Move(bed, backend=bed.host_of(bed.addresses[0])))
        windows = Windows(move)
        copies = affected.start(f"cd; {COPY}", "copies")
        clients = {"affected": affected, "other": other}
        with Workload(bed, clients, ["tar", "git", "holder"], patience_s=600) as work:
            with move.racing() as calm:
                time.sleep(10)
            with work.event():
                writer = stack.enter_context(Move(bed, backend=move.backend))
                writer.lock()
                with writer.racing() as race:
                    make_moves(move, windows.check)
                    race.wait_for_write()
            report = work.finish()
        affected.run("cd; touch end")
        wait_until("the copies end", lambda: "ended" in copies.read_text(), timeout_s=TIMEOUT_S)
        lines = copies.read_text().splitlines()

    print(f"{lines.count('copied')} copies; a writer's longest wait: {race.longest_wait_s:.2f} s")
    print(f"without moves: {calm.longest_wait_s:.2f} s; steps: {[each.steps for each in report.outcomes]}")
    assert set(lines) == {"copied", "ended"}
    assert not report.problems
