# SPDX-License-Identifier: GPL-3.0-or-later
"""A busy host slows the cluster down. While its work makes progress, no node is banned and no daemon ends."""

from __future__ import annotations

import pytest

from ctdbpy.core.effects import Exit, JobKind, SendMessage
from ctdbpy.core.inputs import LockHolderProgressed, WorkProgressed
from ctdbpy.core.membership.lease import FREEZE_TIMEOUT_S
from ctdbpy.wire.constants import NodeFlag
from ctdbpy.wire.srvids import SRVID_PROGRESS
from ctdbpy.wire.timeouts import BUSY_FACTOR
from tests.unit.core.clusters import Cluster
from tests.unit.core.fakes import of_kind
from tests.unit.core.records.test_held_records import OUTER, HeldJobs, cluster, logged, recover, roles
from tests.unit.core.test_clusters import agree

__all__ = ["cluster"]


def work(cluster: Cluster, pnn: int, seconds: float, *, by_worker: bool = True) -> None:
    """Let time pass, with the daemon's reports of a busy process."""
    for _ in range(round(2 * seconds)):
        cluster.advance(0.5)
        cluster.give(pnn, WorkProgressed(by_worker))


def suspended_with_a_slow_freeze(cluster: Cluster) -> HeldJobs:
    leader, follower, other = roles(cluster)
    slow = HeldJobs(cluster, follower, JobKind.FREEZE, OUTER)
    cluster.cut(follower, leader)
    cluster.cut(follower, other)
    return slow


def has_exited(cluster: Cluster, pnn: int) -> bool:
    return bool(of_kind(cluster.nodes[pnn].effects, Exit))


def test_a_suspended_daemon_waits_for_a_freeze_that_makes_progress(cluster: Cluster) -> None:
    slow = suspended_with_a_slow_freeze(cluster)
    work(cluster, slow.pnn, 20)
    slow.release()
    cluster.advance(10)
    assert not has_exited(cluster, slow.pnn)


def test_it_also_waits_for_the_holder_of_a_lock_that_makes_progress(cluster: Cluster) -> None:
    slow = suspended_with_a_slow_freeze(cluster)
    for _ in range(20):
        cluster.advance(0.5)
        cluster.give(slow.pnn, LockHolderProgressed())
    assert not has_exited(cluster, slow.pnn)
    cluster.advance(FREEZE_TIMEOUT_S + 1)
    assert has_exited(cluster, slow.pnn)


def test_a_suspended_daemon_ends_when_the_progress_of_its_workers_ends(cluster: Cluster) -> None:
    slow = suspended_with_a_slow_freeze(cluster)
    work(cluster, slow.pnn, 10)
    work(cluster, slow.pnn, FREEZE_TIMEOUT_S - 0.5, by_worker=False)
    assert not has_exited(cluster, slow.pnn)
    work(cluster, slow.pnn, 1, by_worker=False)
    assert has_exited(cluster, slow.pnn)


def test_a_worker_in_an_endless_loop_does_not_keep_a_suspended_daemon_running(cluster: Cluster) -> None:
    slow = suspended_with_a_slow_freeze(cluster)
    work(cluster, slow.pnn, BUSY_FACTOR * FREEZE_TIMEOUT_S + 1)
    assert has_exited(cluster, slow.pnn)


@pytest.mark.release
@pytest.mark.parametrize("place", [0, 1], ids=["leader", "follower"])
@pytest.mark.parametrize("kind", [JobKind.FREEZE, JobKind.WIPE, JobKind.COMMIT])
def test_a_recovery_waits_for_a_node_whose_workers_make_progress(
    cluster: Cluster, place: int, kind: JobKind
) -> None:
    leader = roles(cluster)[0]
    slow = HeldJobs(cluster, roles(cluster)[place], kind, OUTER)
    recover(cluster, leader)
    work(cluster, slow.pnn, 100)
    assert slow.jobs
    slow.release()
    agree(cluster, 0, 1, 2)
    assert not logged(cluster, leader, "recovery failed")


def test_a_node_whose_progress_ends_is_banned(cluster: Cluster) -> None:
    leader, follower, other = roles(cluster)
    HeldJobs(cluster, follower, JobKind.FREEZE, OUTER)
    recover(cluster, leader)
    work(cluster, follower, 50)
    cluster.advance(2 * cluster.nodes[leader].node.state.tunables.recover_timeout + 3)
    assert cluster.nodes[follower].node.state.own.flags & NodeFlag.BANNED
    agree(cluster, leader, other)


def test_a_quick_recovery_sends_no_notice(cluster: Cluster) -> None:
    cluster.advance(5)
    recover(cluster, 0)
    agree(cluster, 0, 1, 2)
    sent = [each.srvid for harness in cluster.nodes for each in of_kind(harness.effects, SendMessage)]
    assert SRVID_PROGRESS not in sent
