# SPDX-License-Identifier: GPL-3.0-or-later
"""What nodes learn from each other by blocks on a shared disk."""

from __future__ import annotations

from collections.abc import Sequence

from ctdbpy.core.fencing.disk_heartbeat import (
    PEER_TIMEOUT_S,
    READ_INTERVAL_S,
    SELF_FENCE_TIMEOUT_S,
    DiskHeartbeatProtocol,
    Event,
    KillDaemon,
    PeerChanged,
    SelfFenceConfirmed,
    SlotConflict,
    disk_timeout_s,
    path_state,
)
from ctdbpy.core.inputs import DiskPeerState, DiskState
from ctdbpy.wire.disk_slots import Slot


class Disk:
    """Three nodes that take turns at one disk."""

    def __init__(self) -> None:
        self.now_s = 100.0
        self.blocks: list[Slot | None] = [None] * 3
        self.beats = [DiskHeartbeatProtocol(pnn, 1000 + pnn) for pnn in range(3)]
        self.events: list[list[Event]] = [[], [], []]
        self.dead: set[int] = set()
        self.has_lease = True

    def turn(self, pnn: int) -> None:
        beats = self.beats[pnn]
        self.events[pnn] += beats.read(self.now_s, self.blocks, has_lease=self.has_lease)
        if (slot := beats.to_write(self.now_s)) is not None:
            self.blocks[pnn] = slot

    def run(self, seconds: float) -> None:
        for _ in range(round(seconds / READ_INTERVAL_S)):
            self.now_s += READ_INTERVAL_S
            for pnn in {0, 1, 2} - self.dead:
                self.turn(pnn)

    def take(self, pnn: int) -> Sequence[Event]:
        found, self.events[pnn] = self.events[pnn], []
        return found


def running() -> Disk:
    disk = Disk()
    disk.run(5)
    assert PeerChanged(1, DiskPeerState.ALIVE) in disk.take(0)
    return disk


def test_a_node_that_writes_no_more_is_told_from_one_that_has_given_up() -> None:
    disk = running()
    disk.dead.add(2)
    disk.beats[1].set_state(quiesced=True)
    disk.run(READ_INTERVAL_S * 2)
    assert disk.take(0) == [PeerChanged(1, DiskPeerState.QUIESCED)], "at once"
    disk.run(PEER_TIMEOUT_S)
    assert disk.take(0) == [PeerChanged(2, DiskPeerState.SILENT)]
    disk.dead.clear()
    disk.run(2)
    assert disk.take(0) == [PeerChanged(2, DiskPeerState.ALIVE)]


def test_one_old_block_shows_no_living_node() -> None:
    disk = running()
    late = DiskHeartbeatProtocol(0, 7)
    disk.blocks[2] = None
    assert late.read(disk.now_s, disk.blocks, has_lease=True) == []
    assert late.peer_state(1) is DiskPeerState.UNKNOWN
    (seen,) = late.read(disk.now_s + PEER_TIMEOUT_S, disk.blocks, has_lease=True)
    assert seen == PeerChanged(1, DiskPeerState.SILENT)


def test_a_node_confirms_that_it_has_given_up_only_when_it_has() -> None:
    disk = running()
    disk.beats[0].request_self_fence(7, 1)
    disk.run(2)
    assert disk.take(0) == []
    disk.beats[1].set_state(quiesced=True)
    disk.run(READ_INTERVAL_S * 2)
    assert SelfFenceConfirmed(7) in disk.take(0)
    disk.run(1)
    assert not disk.blocks[0].requests  # type: ignore[union-attr]
    assert not disk.blocks[1].answers  # type: ignore[union-attr]


def test_an_answer_to_an_earlier_request_proves_nothing() -> None:
    disk = running()
    disk.beats[1].set_state(quiesced=True)
    disk.beats[0].request_self_fence(7, 1)
    disk.run(READ_INTERVAL_S)
    old = disk.blocks[1]
    assert old is not None and old.answers
    disk.beats[0].cancel_request(7)
    # Node 1 takes part again, and is lost with this write under way.
    disk.beats[1].set_state(quiesced=False)
    disk.run(2)
    disk.dead.add(1)
    disk.take(0)
    disk.beats[0].request_self_fence(8, 1)
    disk.blocks[1] = old
    disk.run(1)
    assert SelfFenceConfirmed(8) not in disk.take(0)


def test_a_daemon_that_hangs_without_a_lease_is_ended() -> None:
    disk = running()
    disk.has_lease = False
    disk.beats[0].request_self_fence(7, 1)
    disk.run(SELF_FENCE_TIMEOUT_S)
    assert KillDaemon() not in disk.take(1)
    disk.run(1)
    assert KillDaemon() in disk.take(1)
    assert KillDaemon() not in disk.take(2), "only the one that was asked"
    disk.beats[1].mark_exited()
    disk.run(READ_INTERVAL_S * 2)
    assert {SelfFenceConfirmed(7), PeerChanged(1, DiskPeerState.GONE)} <= set(disk.take(0))


def test_a_node_with_a_lease_or_a_request_of_a_dead_node_ends_no_daemon() -> None:
    disk = running()
    disk.beats[0].request_self_fence(7, 1)
    disk.run(2 * SELF_FENCE_TIMEOUT_S)
    assert KillDaemon() not in disk.take(1), "the leader that asks was paused, and another one leads"
    disk.dead.add(0)
    disk.run(PEER_TIMEOUT_S)
    disk.has_lease = False
    disk.run(2 * SELF_FENCE_TIMEOUT_S)
    assert KillDaemon() not in disk.take(1), "its request stays on the disk for ever"


def test_two_hosts_with_one_number_are_noticed() -> None:
    disk = running()
    other = DiskHeartbeatProtocol(1, 99)
    for _ in range(10):
        disk.now_s += 1
        other.read(disk.now_s, disk.blocks, has_lease=True)
        disk.blocks[1] = other.to_write(disk.now_s) or disk.blocks[1]
        disk.events[1] += disk.beats[1].read(disk.now_s, disk.blocks, has_lease=True)
    assert SlotConflict() in disk.take(1)


def test_the_threshold_counts_as_that_of_ocfs2() -> None:
    assert (disk_timeout_s(7), disk_timeout_s(31), disk_timeout_s(61)) == (12, 60, 120)
    assert path_state(40, 31) is DiskState.SLOW
    assert path_state(60, 31) is DiskState.LOST
    assert path_state(2, 31) is DiskState.WORKS
