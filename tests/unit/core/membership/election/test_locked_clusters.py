# SPDX-License-Identifier: GPL-3.0-or-later
"""Several nodes with a cluster lock: its holder leads, and a node without access does not block others."""

from __future__ import annotations

from collections.abc import Mapping
from types import MappingProxyType

import pytest

from ctdbpy.core.effects import AcquireLock, Effect, Log, LogLevel, ReleaseLock, WriteLockValue
from ctdbpy.core.inputs import LockAnswered, LockLost, LockOutcome, LockValueWritten
from ctdbpy.core.state import Quorum
from ctdbpy.wire.constants import INVALID_GENERATION, NodeFlag, RecoveryMode, RunState
from ctdbpy.wire.controls import Control
from ctdbpy.wire.structures import BanState
from tests.unit.core.clusters import Cluster
from tests.unit.core.fakes import Harness

#: Holds the lock, but is none of the cluster's nodes.
STRANGER = (99, 0)


class LockedCluster(Cluster):
    """Nodes with one lock. It answers at once: on `broken` nodes with an error, on `hanging` ones never.

    On `late` nodes it is always held already, as if others were faster. `holder` is a node and its attempt.
    Nodes in `others` have a lock of another name, and those in `disks` have it on a disk of their own.
    """

    def __init__(
        self, quorum: Quorum, count: int = 3, disks: Mapping[int, str] = MappingProxyType({}), **changes
    ) -> None:
        self.broken: set[int] = set()
        self.hanging: set[int] = set()
        self.late: set[int] = set()
        self.others: dict[int, str] = {}
        self.disks = dict(disks)
        self.holders: dict[str, tuple[int, int]] = {}
        self.asked = 0
        self.values: dict[str, int] = {}
        super().__init__(count, quorum=quorum, **({"cluster_lock": "/clusterfs/lock"} | changes))

    @property
    def holder(self) -> tuple[int, int] | None:
        return self.holders.get("")

    @holder.setter
    def holder(self, holder: tuple[int, int] | None) -> None:
        self.holders.pop("", None)
        if holder is not None:
            self.holders[""] = holder

    def kill(self, pnn: int) -> None:
        self.holders = {name: holder for name, holder in self.holders.items() if holder[0] != pnn}
        super().kill(pnn)

    def lose(self, reason: str) -> None:
        """The file of the lock is removed."""
        assert self.holder is not None
        (pnn, attempt), self.holder = self.holder, None
        self.give(pnn, LockLost(attempt, reason))

    def _send_all(self, harness: Harness, effects: list[Effect]) -> None:
        super()._send_all(harness, effects)
        own = harness.config.pnn
        for effect in effects:
            match effect:
                case AcquireLock(attempt, only_look):
                    self.asked += 1
                    if own not in self.hanging:
                        self._queue.append((own, self._answer(own, attempt, only_look)))
                case WriteLockValue(attempt, generation):
                    self.values[self.others.get(own, "")] = generation
                    self._queue.append((own, LockValueWritten(attempt)))
                case ReleaseLock(attempt):
                    held = [name for name, holder in self.holders.items() if holder == (own, attempt)]
                    for name in held:
                        del self.holders[name]
                case _:
                    pass

    def _answer(self, own: int, attempt: int, only_look: bool) -> LockAnswered:
        if own in self.broken:
            return LockAnswered(attempt, LockOutcome.ERROR, "there is no directory '/clusterfs'")
        if own in self.late:
            return LockAnswered(attempt, LockOutcome.CONTENDED)
        name, disk = self.others.get(own, ""), self.disks.get(own, "")
        if name in self.holders:
            return LockAnswered(attempt, LockOutcome.CONTENDED, disk=disk)
        if not only_look:
            self.holders[name] = (own, attempt)
        return LockAnswered(
            attempt, LockOutcome.HELD, disk=disk, value=self.values.get(name, INVALID_GENERATION)
        )

    def leaders(self) -> set[int]:
        """The leaders that the running nodes follow."""
        return {each.node.state.leader for pnn, each in enumerate(self.nodes) if pnn not in self.dead}

    def is_one_led_by(self, leader: int, *, has_lock: bool = True) -> None:
        """Check that all running nodes are one healthy cluster, and that its leader has the lock."""
        assert self.leaders() == {leader}
        assert self.holder is not None
        assert (self.holder[0] == leader) is has_lock
        for pnn, harness in enumerate(self.nodes):
            state = harness.node.state
            if pnn not in self.dead:
                assert (state.recmode, state.runstate) == (RecoveryMode.NORMAL, RunState.RUNNING)
                assert harness.node.components.cluster_lock.is_held == (has_lock and pnn == leader)

    def logged(self, level: LogLevel, word: str) -> int:
        lines = [each for harness in self.nodes for each in harness.effects if isinstance(each, Log)]
        return sum(each.level == level and word in each.text for each in lines)


@pytest.fixture(params=[Quorum.MAJORITY, Quorum.LOCK])
def quorum(request: pytest.FixtureRequest) -> Quorum:
    found: Quorum = request.param
    return found


def running(quorum: Quorum, count: int = 3) -> LockedCluster:
    cluster = LockedCluster(quorum, count)
    cluster.advance(10)
    cluster.is_one_led_by(count - 1)
    return cluster


def test_the_leader_holds_the_lock_and_the_others_check_that(quorum: Quorum) -> None:
    cluster = running(quorum)
    counted = [harness.node.components.statistics_collector.current(0) for harness in cluster.nodes]
    assert [each.reclock_recd.num for each in counted] == [0, 0, 1]
    assert [each.reclock_ctdbd.num > 0 for each in counted] == [True, True, False]


def test_a_lone_node_leads_with_the_lock(quorum: Quorum) -> None:
    running(quorum, 1)


def test_another_node_takes_the_lock_of_a_dead_leader(quorum: Quorum) -> None:
    cluster = running(quorum)
    cluster.kill(2)
    cluster.advance(3)
    (leader,) = cluster.leaders()
    cluster.is_one_led_by(leader)
    cluster.restart(2)
    cluster.advance(10)
    cluster.is_one_led_by(leader)


def test_a_stopped_leader_leaves_the_lock_to_another_node(quorum: Quorum) -> None:
    cluster = running(quorum)
    assert cluster.ask(2, Control.STOP_NODE)[0] == 0
    cluster.advance(3)
    assert cluster.leaders() == {1}
    assert cluster.holder is not None
    assert cluster.holder[0] == 1
    assert cluster.ask(2, Control.CONTINUE_NODE)[0] == 0
    cluster.advance(10)
    cluster.is_one_led_by(1)


def test_a_lost_lock_is_taken_again_and_the_cluster_recovers(quorum: Quorum) -> None:
    cluster = running(quorum)
    before = cluster.nodes[0].node.state.generation
    cluster.lose("its file is gone")
    cluster.advance(3)
    (leader,) = cluster.leaders()
    cluster.is_one_led_by(leader)
    assert cluster.nodes[0].node.state.generation > before


def test_a_node_that_cannot_take_the_lock_does_not_block_the_others(quorum: Quorum) -> None:
    cluster = LockedCluster(quorum)
    cluster.broken = {2}
    cluster.advance(5)
    cluster.is_one_led_by(1)
    # It does not either when the leader is gone.
    cluster.kill(1)
    cluster.advance(5)
    cluster.is_one_led_by(0)


def test_a_node_with_a_hanging_file_system_does_not_block_the_others(quorum: Quorum) -> None:
    cluster = LockedCluster(quorum)
    cluster.hanging = {2}
    cluster.advance(5)
    (leader,) = cluster.leaders() - {2}
    cluster.is_one_led_by(leader)


def test_a_leader_that_loses_its_file_system_is_replaced_by_a_node_that_still_has_it(quorum: Quorum) -> None:
    cluster = running(quorum)
    cluster.broken = {2}
    cluster.lose("its file system is gone")
    cluster.advance(5)
    cluster.is_one_led_by(1)


def test_without_a_file_system_no_node_leads_until_it_is_back_and_the_log_stays_short(quorum: Quorum) -> None:
    cluster = running(quorum)
    cluster.broken = {0, 1, 2}
    cluster.lose("its file system is gone")
    cluster.advance(60)
    assert cluster.holder is None
    assert all(harness.node.state.is_recovering for harness in cluster.nodes)
    assert 0 < cluster.logged(LogLevel.ERROR, "there is no directory") <= 3 * 2
    cluster.broken.clear()
    cluster.advance(10)
    (leader,) = cluster.leaders()
    cluster.is_one_led_by(leader)


def test_a_lone_node_tries_to_take_the_lock_until_it_succeeds(quorum: Quorum) -> None:
    cluster = running(quorum, 1)
    cluster.broken = {0}
    cluster.asked = 0
    cluster.lose("its file system is gone")
    cluster.advance(30)
    assert cluster.nodes[0].node.state.lease.suspended
    assert cluster.asked < 60
    cluster.broken.clear()
    cluster.advance(2)
    cluster.is_one_led_by(0)


def agreed() -> LockedCluster:
    """A cluster that has agreed on a majority before, and starts again while a stranger holds the lock."""
    cluster = running(Quorum.MAJORITY)
    for pnn in range(3):
        cluster.kill(pnn)
    cluster.holder = STRANGER
    for pnn in range(3):
        cluster.restart(pnn)
    return cluster


def test_nodes_that_never_agreed_on_a_majority_do_not_lead_while_a_stranger_holds_the_lock() -> None:
    cluster = LockedCluster(Quorum.MAJORITY)
    cluster.holder = STRANGER
    cluster.advance(30)
    assert all(harness.node.state.is_recovering for harness in cluster.nodes)
    cluster.holder = None
    cluster.advance(5)
    (leader,) = cluster.leaders()
    cluster.is_one_led_by(leader)


def test_a_majority_leads_although_a_stranger_holds_the_lock() -> None:
    cluster = agreed()
    cluster.advance(5)
    (leader,) = cluster.leaders()
    cluster.is_one_led_by(leader, has_lock=False)
    assert cluster.logged(LogLevel.NOTICE, "leads without the cluster lock")
    cluster.holder = None
    cluster.advance(2)
    cluster.is_one_led_by(leader)


def test_a_lock_that_a_stranger_holds_is_waited_for() -> None:
    cluster = LockedCluster(Quorum.LOCK)
    cluster.holder = STRANGER
    cluster.advance(30)
    assert all(harness.node.state.is_recovering for harness in cluster.nodes)
    assert cluster.holder == STRANGER
    cluster.holder = None
    cluster.advance(10)
    (leader,) = cluster.leaders()
    cluster.is_one_led_by(leader)


def left_out(cluster: LockedCluster) -> set[int]:
    """Nodes that have left the cluster because of their lock."""
    return {
        pnn
        for pnn, harness in enumerate(cluster.nodes)
        if pnn not in cluster.dead and harness.node.state.own.flags & NodeFlag.BANNED
    }


def why(cluster: LockedCluster, pnn: int) -> str:
    return cluster.nodes[pnn].node.state.history.flag_reasons(pnn)[NodeFlag.BANNED].text


def test_a_node_with_another_lock_is_left_out_and_the_others_continue(quorum: Quorum) -> None:
    cluster = LockedCluster(quorum)
    cluster.others = {0: "other"}
    cluster.advance(10)
    assert (left_out(cluster), serving(cluster)) == ({0}, {1, 2})
    assert "could take it as well while leader 2 held it; make 'cluster lock' the same" in why(cluster, 0)
    # That node never becomes the next leader.
    cluster.kill(2)
    cluster.advance(5)
    assert (left_out(cluster), cluster.leaders()) == ({0}, {1})
    cluster.others.clear()
    cluster.advance(10)
    assert (left_out(cluster), serving(cluster)) == (set(), {0, 1})
    cluster.restart(2)
    cluster.advance(10)
    assert (left_out(cluster), serving(cluster)) == (set(), {0, 1, 2})


def test_a_leader_with_another_lock_is_replaced(quorum: Quorum) -> None:
    cluster = LockedCluster(quorum)
    cluster.others = {2: "other"}
    cluster.advance(10)
    assert (left_out(cluster), serving(cluster), cluster.leaders()) == ({2}, {0, 1}, {1})
    cluster.advance(60)
    assert (left_out(cluster), serving(cluster), cluster.leaders()) == ({2}, {0, 1}, {1})


def test_of_two_nodes_with_different_locks_the_one_that_serves_stays() -> None:
    cluster = LockedCluster(Quorum.LOCK, 2)
    cluster.others = {0: "other"}
    cluster.kill(0)
    cluster.advance(5)
    cluster.restart(0)
    cluster.advance(5)
    assert (left_out(cluster), serving(cluster)) == ({0}, {1})
    # Node 0 cannot know whether node 1 is off or only out of reach.
    cluster.kill(1)
    cluster.advance(60)
    assert serving(cluster) == set()
    assert cluster.ask(0, Control.SET_BAN_STATE, BanState(0, 0).pack())[0] == 0
    cluster.advance(5)
    assert serving(cluster) == {0}


def test_of_two_nodes_the_one_that_found_a_dropped_lock_free_leads_if_the_other_cannot() -> None:
    cluster = running(Quorum.LOCK, 2)
    # The leader's file system fails, and drops its lock without a word.
    cluster.holder, cluster.broken = None, {1}
    cluster.advance(20)
    cluster.is_one_led_by(0)


def test_a_lock_on_a_disk_of_one_host_excludes_that_node_even_if_it_leads() -> None:
    cluster = LockedCluster(Quorum.LOCK, 2)
    cluster.others, cluster.disks = {1: "own"}, {1: "ext4 '/dev/sda1', mounted at '/'"}
    cluster.advance(10)
    assert (left_out(cluster), serving(cluster)) == ({1}, {0})
    assert "lies on a disk of this host (ext4 '/dev/sda1', mounted at '/')" in why(cluster, 1)
    assert "mount the cluster file system" in why(cluster, 1)
    cluster.others.clear()
    cluster.disks.clear()
    cluster.advance(10)
    assert (left_out(cluster), serving(cluster)) == (set(), {0, 1})


def test_if_every_node_has_a_lock_of_its_own_one_node_serves(quorum: Quorum) -> None:
    cluster = LockedCluster(quorum)
    cluster.others = {0: "a", 1: "b", 2: "c"}
    cluster.advance(20)
    (leader,) = serving(cluster)
    assert left_out(cluster) == {0, 1, 2} - {leader}


def test_a_node_that_loses_its_file_system_gets_no_lock_on_its_own_disk() -> None:
    """The lock's directory also exists below the mount. The node loses the leader at the same time."""
    cluster = running(Quorum.LOCK, 2)
    cluster.others, cluster.disks = {0: "own"}, {0: "ext4 '/dev/sda1', mounted at '/'"}
    cluster.cut(0, 1)
    cluster.advance(60)
    assert serving(cluster) == {1}
    assert cluster.logged(LogLevel.ERROR, "it lies on a disk of this host now")


def test_two_sides_never_serve_at_the_same_time() -> None:
    """The leader's side loses the lock, and the other side gets it."""
    cluster = running(Quorum.LOCK)
    for other in (1, 2):
        cluster.cut(0, other)
    cluster.advance(5)
    assert serving(cluster) == {1, 2}
    # From now on this side cannot take the lock, but does not know it yet.
    cluster.broken = {2}
    cluster.lose("its file system is gone")
    for _ in range(400):
        cluster.advance(0.05)
        now = serving(cluster)
        assert not (0 in now and now & {1, 2}), now
    assert serving(cluster) in ({0}, {1, 2})


@pytest.mark.parametrize("others_are", ["broken", "late"])
def test_a_side_that_was_left_out_serves_only_when_told_and_once_the_other_has_stopped(
    others_are: str,
) -> None:
    cluster = running(Quorum.LOCK)
    for other in (1, 2):
        cluster.cut(0, other)
    cluster.advance(5)
    setattr(cluster, others_are, {1, 2})
    cluster.lose("its file system is gone")
    for _ in range(100):
        cluster.advance(0.05)
        now = serving(cluster)
        assert 0 not in now, now
    assert cluster.ask(0, Control.ACCEPT_STALE)[0] == 0
    cluster.advance(1)
    assert serving(cluster) == {0}


def serving(cluster: LockedCluster) -> set[int]:
    """Nodes on which records may change now."""
    states = {pnn: harness.node.state for pnn, harness in enumerate(cluster.nodes) if pnn not in cluster.dead}
    return {
        pnn
        for pnn, state in states.items()
        if state.recmode is RecoveryMode.NORMAL
        and not state.lease.suspended
        and state.runstate is RunState.RUNNING
    }
