# SPDX-License-Identifier: GPL-3.0-or-later
"""A program holds a record, so that its database cannot be frozen, and needs something else meanwhile."""

from __future__ import annotations

import pytest

from ctdbpy.conditions import codes
from ctdbpy.core.effects import Exit, JobKind, KillProcess, Log, StartJob
from ctdbpy.core.inputs import JobAnswered, LocksSampled, NodeControlArrived, TimeElapsed
from ctdbpy.core.membership.lease import FREEZE_TIMEOUT_S
from ctdbpy.core.membership.profiles import EMPTY_COPIES
from ctdbpy.core.model.parts import Part
from ctdbpy.core.records.stuck_holders import StuckHolders
from ctdbpy.core.state import Quorum
from ctdbpy.errors import ProtocolError
from ctdbpy.wire.codecs import Str0
from ctdbpy.wire.constants import DbFlag, NodeFlag
from ctdbpy.wire.controls import Control
from ctdbpy.wire.lock_holders import REPORT_INTERVAL_S, ContendedLock, LockHolder, LockHolders
from ctdbpy.wire.packets import ReqControl
from ctdbpy.wire.records import db_id_of
from tests.unit.core.clusters import Cluster
from tests.unit.core.fakes import of_kind
from tests.unit.core.records.test_commits import buffer
from tests.unit.core.test_clusters import PERSISTENT, agree, attach, stored

OUTER, INNER = db_id_of("outer.tdb"), db_id_of("inner.tdb")
#: The pid with which the harness connects clients.
SMBD = LockHolder(4711, "smbd")
STOPPED, ASLEEP = (LockHolder(SMBD.pid, "smbd", True, state) for state in "TS")
HANG = codes.STORAGE_HANGS(mount_point="/cluster")


class HeldJobs:
    """Keeps back one node's jobs of one kind on one database."""

    def __init__(self, cluster: Cluster, pnn: int, kind: JobKind, db_id: int) -> None:
        self.cluster, self.pnn = cluster, pnn
        self.jobs: list[StartJob] = []
        workers = self._workers = cluster.nodes[pnn].workers
        do = self._do = workers.do

        def do_or_hold(job: StartJob) -> list[JobAnswered]:
            if (job.kind, job.db_id) != (kind, db_id):
                return do(job)
            self.jobs.append(job)
            return []

        workers.do = do_or_hold  # type: ignore[method-assign]

    def release(self) -> None:
        self._workers.do = self._do  # type: ignore[method-assign]
        for job in self.jobs:
            for answer in self._do(job):
                self.cluster.give(self.pnn, answer)


class Holder(HeldJobs):
    """A program that holds a record of outer.tdb."""

    def __init__(self, cluster: Cluster, pnn: int, process: LockHolder = SMBD) -> None:
        super().__init__(cluster, pnn, JobKind.FREEZE, OUTER)
        self.process = process
        cluster.ask(pnn, Control.GET_PNN)

    def keep(self, seconds: float, *, is_exclusive: bool = True) -> None:
        """Let time pass, with the worker's reports."""
        report = LockHolders((self.process,), is_exclusive).pack()
        for _ in range(round(seconds / REPORT_INTERVAL_S)):
            self.cluster.advance(REPORT_INTERVAL_S)
            for job in self.jobs:
                self.cluster.give(self.pnn, JobAnswered(job.job_id, False, 0, report, ""))


@pytest.fixture
def cluster() -> Cluster:
    cluster = Cluster(3, quorum=Quorum.MAJORITY)
    cluster.advance(10)
    attach(cluster, 0, "outer.tdb", Control.DB_ATTACH)
    attach(cluster, 0, "inner.tdb", Control.DB_ATTACH)
    attach(cluster, 0, PERSISTENT, Control.DB_ATTACH_PERSISTENT)
    return cluster


def roles(cluster: Cluster) -> list[int]:
    """The nodes, the leader first."""
    leader = cluster.nodes[0].node.state.leader
    return [leader, *(pnn for pnn in range(len(cluster.nodes)) if pnn != leader)]


def recover(cluster: Cluster, pnn: int) -> None:
    cluster.nodes[pnn].node.state.request_recovery("a test")
    cluster.give(pnn, TimeElapsed())
    cluster.advance(0.01)


def engine_serves(cluster: Cluster, pnn: int, db_id: int) -> bool:
    harness = cluster.nodes[pnn]
    database = harness.records.databases[db_id]
    is_current = database.generation == harness.node.state.generation
    return is_current and not database.frozen and not harness.records.recovering


def statuses(cluster: Cluster, pnn: int, reqid: int) -> list[int]:
    harness = cluster.nodes[pnn]
    return [reply.status for reply in harness.replies(harness.effects, reqid)]


def logged(cluster: Cluster, pnn: int, words: str) -> list[str]:
    return [each.text for each in of_kind(cluster.nodes[pnn].effects, Log) if words in each.text]


# -- calls ----------------------------------------------------------------------------------------


@pytest.mark.parametrize("place", [0, 1], ids=["leader", "follower"])
def test_all_nodes_serve_the_other_databases_while_a_freeze_waits(cluster: Cluster, place: int) -> None:
    holder = Holder(cluster, roles(cluster)[place])
    recover(cluster, holder.pnn)
    for pnn in range(3):
        assert cluster.nodes[pnn].node.state.is_recovering
        assert engine_serves(cluster, pnn, INNER)
        assert not engine_serves(cluster, pnn, OUTER)
    holder.release()
    agree(cluster, 0, 1, 2)


@pytest.mark.parametrize("place", [0, 2], ids=["leader", "follower"])
def test_a_node_that_dies_after_the_rebuild_does_not_make_the_program_wait(
    cluster: Cluster, place: int
) -> None:
    nodes = roles(cluster)
    holder = Holder(cluster, nodes[1])
    recover(cluster, holder.pnn)
    cluster.kill(nodes.pop(place))
    holder.keep(3)
    assert cluster.nodes[holder.pnn].node.state.lmasters == tuple(sorted(nodes))
    assert all(engine_serves(cluster, pnn, INNER) for pnn in nodes)
    holder.release()
    agree(cluster, *nodes)


def test_the_leader_restarts_a_recovery_that_a_follower_would_refuse(cluster: Cluster) -> None:
    leader, follower, other = roles(cluster)
    holder = Holder(cluster, follower)
    recover(cluster, follower)
    recover(cluster, other)
    assert not engine_serves(cluster, other, INNER)
    holder.keep(1.5)
    assert engine_serves(cluster, other, INNER)
    assert not logged(cluster, leader, "ban credits")
    holder.release()
    agree(cluster, 0, 1, 2)


def test_the_failure_of_one_rebuild_does_not_wait_for_the_freeze_of_another(cluster: Cluster) -> None:
    leader, follower, other = roles(cluster)
    # The leader rebuilds the newest database first.
    last = attach(cluster, leader, "last.tdb", Control.DB_ATTACH)
    HeldJobs(cluster, follower, JobKind.FREEZE, last)
    cluster.nodes[other].workers.failing.add(JobKind.WIPE)
    recover(cluster, follower)
    cluster.advance(0.2)
    assert logged(cluster, leader, f"recovery failed: WIPE_DATABASE on node {other}")


# -- commits and attaches -------------------------------------------------------------------------


def test_a_commit_waits_for_a_node_that_thaws_later_and_not_for_the_end(cluster: Cluster) -> None:
    _, follower, other = roles(cluster)
    holder, db_id = Holder(cluster, follower), db_id_of(PERSISTENT)
    slow = HeldJobs(cluster, other, JobKind.COMMIT, db_id)
    recover(cluster, follower)
    generation = cluster.nodes[follower].node.state.generation
    reqid = cluster.send(follower, Control.TRANS3_COMMIT, buffer(db_id))
    assert statuses(cluster, follower, reqid) == []
    slow.release()
    assert statuses(cluster, follower, reqid) == [0]
    assert all(b"k" in stored(cluster, pnn, PERSISTENT) for pnn in range(3))
    holder.release()
    agree(cluster, 0, 1, 2)
    assert cluster.nodes[follower].node.state.generation == generation


def test_an_interrupted_commit_is_answered_when_all_nodes_have_rebuilt_its_database(cluster: Cluster) -> None:
    _, follower, other = roles(cluster)
    Holder(cluster, follower)
    db_id = db_id_of(PERSISTENT)
    slow = HeldJobs(cluster, other, JobKind.COMMIT, db_id)
    cluster.nodes[other].workers.failing.add(JobKind.UPDATE)
    reqid = cluster.send(follower, Control.TRANS3_COMMIT, buffer(db_id))
    cluster.advance(1)
    assert engine_serves(cluster, follower, db_id)
    assert statuses(cluster, follower, reqid) == []
    slow.release()
    assert statuses(cluster, follower, reqid) == [2]


def test_no_commit_begins_in_a_recovery_if_a_node_would_refuse_it(cluster: Cluster) -> None:
    _, follower, other = roles(cluster)
    Holder(cluster, follower)
    recover(cluster, follower)
    state = cluster.nodes[follower].node.state
    state.profiles[other] = state.profiles[other].changed(features=EMPTY_COPIES)
    assert cluster.ask(follower, Control.TRANS3_COMMIT, buffer(db_id_of(PERSISTENT)))[0] == -1
    assert not state.recovery_reason
    assert not stored(cluster, follower, PERSISTENT)


def test_an_update_from_before_the_recovery_is_not_stored_in_a_rebuilt_database(cluster: Cluster) -> None:
    _, follower, other = roles(cluster)
    before = cluster.nodes[other].node.state.generation
    Holder(cluster, follower)
    recover(cluster, follower)
    update = ReqControl(
        before, follower, other, 1, Control.UPDATE_RECORD, 0, 0, 0, buffer(db_id_of(PERSISTENT))
    )
    cluster.give(follower, NodeControlArrived(other, update))
    assert not stored(cluster, follower, PERSISTENT)


def test_an_attach_waits_only_for_its_own_database(cluster: Cluster) -> None:
    holder = Holder(cluster, roles(cluster)[1])
    recover(cluster, holder.pnn)
    assert attach(cluster, holder.pnn, "inner.tdb", Control.DB_ATTACH) == INNER
    reqid = cluster.send(holder.pnn, Control.DB_ATTACH, Str0.pack("outer.tdb"))
    assert statuses(cluster, holder.pnn, reqid) == []
    holder.release()
    assert statuses(cluster, holder.pnn, reqid) == [0]


def test_a_new_database_restarts_a_recovery_that_waits_for_a_program(cluster: Cluster) -> None:
    holder = Holder(cluster, roles(cluster)[1])
    recover(cluster, holder.pnn)
    reqid = cluster.send(holder.pnn, Control.DB_ATTACH, Str0.pack("late.tdb"))
    assert statuses(cluster, holder.pnn, reqid) == []
    holder.keep(2)
    assert statuses(cluster, holder.pnn, reqid) == [0]
    assert all(engine_serves(cluster, pnn, db_id_of("late.tdb")) for pnn in range(3))


# -- programs that do not let go ------------------------------------------------------------------


def test_the_holder_is_named_once_after_five_seconds(cluster: Cluster) -> None:
    holder = Holder(cluster, roles(cluster)[1])
    state = cluster.nodes[holder.pnn].node.state
    recover(cluster, holder.pnn)
    words = "cannot freeze 'outer.tdb': a record is locked by process 4711 (smbd)"
    holder.keep(4.5)
    assert not logged(cluster, holder.pnn, words)
    holder.keep(0.5)
    assert [each.text for each in state.history.warnings] == [words]
    holder.keep(10)
    assert len(logged(cluster, holder.pnn, words)) == 1
    assert not of_kind(cluster.nodes[holder.pnn].effects, KillProcess)
    holder.release()
    assert not state.history.warnings


@pytest.mark.release
@pytest.mark.parametrize("place", [0, 1], ids=["leader", "follower"])
@pytest.mark.parametrize(("process", "killed"), [(SMBD, [KillProcess(4711)]), (LockHolder(9, "tdbtool"), [])])
def test_the_node_of_a_holder_that_never_lets_go_is_banned_and_only_a_client_is_killed(
    cluster: Cluster, place: int, process: LockHolder, killed: list[KillProcess]
) -> None:
    nodes = roles(cluster)
    holder = Holder(cluster, nodes.pop(place), process)
    harness = cluster.nodes[holder.pnn]
    recover(cluster, holder.pnn)
    holder.keep(2 * harness.node.state.tunables.recover_timeout + 10)
    assert harness.node.state.own.flags & NodeFlag.BANNED
    agree(cluster, *nodes)
    assert of_kind(harness.effects, KillProcess) == killed


def test_a_holder_is_killed_when_its_node_returns_to_a_cluster_that_went_on(cluster: Cluster) -> None:
    leader, follower, other = roles(cluster)
    holder, effects = Holder(cluster, follower), cluster.nodes[follower].effects
    cluster.cut(follower, leader)
    cluster.cut(follower, other)
    holder.keep(10)
    assert not of_kind(effects, KillProcess)
    cluster.link(follower, leader)
    cluster.link(follower, other)
    holder.keep(2)
    assert of_kind(effects, KillProcess) == [KillProcess(4711)]
    assert not any(cluster.nodes[pnn].node.state.is_recovering for pnn in (leader, other))
    holder.release()
    cluster.advance(2)
    agree(cluster, 0, 1, 2)


@pytest.mark.parametrize("is_exclusive", [True, False])
def test_a_suspended_daemon_ends_only_if_other_programs_can_still_lock_records(
    cluster: Cluster, is_exclusive: bool
) -> None:
    leader, follower, other = roles(cluster)
    holder = Holder(cluster, follower)
    cluster.cut(follower, leader)
    cluster.cut(follower, other)
    holder.keep(2.5, is_exclusive=is_exclusive)
    assert bool(of_kind(cluster.nodes[follower].effects, Exit)) is not is_exclusive


def test_a_database_that_is_attached_late_has_its_own_time_to_freeze(cluster: Cluster) -> None:
    leader, follower, other = roles(cluster)
    node = cluster.nodes[follower]
    cluster.cut(follower, leader)
    cluster.cut(follower, other)
    cluster.advance(FREEZE_TIMEOUT_S - 0.1)
    HeldJobs(cluster, follower, JobKind.FREEZE, db_id_of("late.tdb"))
    node.node.components.attaches.attach("late.tdb", DbFlag(0))
    cluster.give(follower, TimeElapsed())
    cluster.advance(1)
    assert not of_kind(node.effects, Exit)
    cluster.advance(FREEZE_TIMEOUT_S)
    assert of_kind(node.effects, Exit)


def test_a_report_of_holders_survives_its_bytes() -> None:
    report = LockHolders((SMBD, LockHolder(1, ""), LockHolder(2, "x" * 15)), is_exclusive=True)
    assert LockHolders.unpack(report.pack()) == report
    with pytest.raises(ProtocolError):
        LockHolders.unpack(report.pack()[:-1])


@pytest.mark.parametrize(("is_idle", "awaits_record"), [(True, False), (True, True), (False, False)])
def test_a_holder_on_a_member_is_killed_only_if_it_waits_for_nothing(
    cluster: Cluster, is_idle: bool, awaits_record: bool
) -> None:
    leader, member, _ = roles(cluster)
    holder = Holder(cluster, member, LockHolder(SMBD.pid, "smbd", is_idle))
    cluster.nodes[member].records.awaits_call = lambda _client_id: awaits_record
    recover(cluster, leader)
    holder.keep(9)
    assert not of_kind(cluster.nodes[member].effects, KillProcess)
    holder.keep(3)
    assert bool(of_kind(cluster.nodes[member].effects, KillProcess)) == (is_idle and not awaits_record)


@pytest.mark.parametrize(
    ("state", "storage", "is_ended"),
    [("R", "unknown", True), ("D", "works", True), ("D", "unknown", False), ("D", "hangs", False)],
)
def test_all_nodes_wait_less_than_45_s_for_a_holder_unless_the_storage_may_stall(
    cluster, state, storage, is_ended
):
    leader, member, _ = roles(cluster)
    for harness in cluster.nodes:
        harness.node.state.set_tunables(harness.node.state.configured_tunables.replaced("PauseTolerance", 10))
    if storage != "unknown":
        cluster.nodes[member].node.state.parts.probes[Part.STORAGE] = HANG if storage == "hangs" else None
    holder = Holder(cluster, member, LockHolder(SMBD.pid, "smbd", state=state))
    recover(cluster, leader)
    holder.keep(24)
    assert not of_kind(cluster.nodes[member].effects, KillProcess)
    holder.keep(3)
    assert bool(of_kind(cluster.nodes[member].effects, KillProcess)) == is_ended
    holder.keep(17)
    assert engine_serves(cluster, leader, OUTER) == is_ended


def sample(cluster, seconds, lock_at, gap_s=1):
    """Whether node 0 then names a holder, and whether it has killed one."""
    cluster.ask(0, Control.GET_PNN)
    for second in range(0, seconds, gap_s):
        cluster.advance(gap_s)
        cluster.give(0, LocksSampled((lock_at(second),)))
    is_named = any(str(SMBD) in each.text for each in cluster.nodes[0].node.state.history.warnings)
    return is_named, bool(of_kind(cluster.nodes[0].effects, KillProcess))


@pytest.mark.parametrize(
    ("lock_at", "is_named", "is_killed"),
    [
        pytest.param(lambda _: ContendedLock(OUTER, STOPPED, 1), True, True, id="stopped"),
        pytest.param(lambda _: ContendedLock(OUTER, ASLEEP, 1), True, True, id="asleep"),
        pytest.param(lambda _: ContendedLock(OUTER, SMBD, 1), True, False, id="waits for a CPU or a disk"),
        pytest.param(lambda s: ContendedLock(OUTER, ASLEEP, 1, cpu_time=s // 10), True, False, id="slow"),
        pytest.param(lambda s: ContendedLock(OUTER, ASLEEP, s), False, False, id="locks again"),
        pytest.param(lambda _: ContendedLock(OUTER, STOPPED, 1, unique_id=7), False, False, id="reused pid"),
        pytest.param(lambda _: ContendedLock(OUTER, ASLEEP, 1, may_last=True), False, False, id="may last"),
    ],
)
@pytest.mark.ci
def test_without_a_recovery_only_a_holder_that_does_nothing_is_killed(cluster, lock_at, is_named, is_killed):
    assert sample(cluster, 19, lock_at) == (is_named, False)
    assert sample(cluster, 3 if is_killed else 120, lock_at) == (is_named, is_killed)
    cluster.give(0, LocksSampled(()))
    assert sample(cluster, 0, lock_at) == (False, is_killed)


@pytest.mark.parametrize("excuse", ["storage", "record", "paused host"])
@pytest.mark.ci
def test_a_holder_that_sleeps_for_a_reason_is_only_named(cluster, excuse):
    cluster.nodes[0].node.state.parts.probes[Part.STORAGE] = HANG if excuse == "storage" else None
    cluster.nodes[0].records.awaits_call = lambda _client_id: excuse == "record"
    gap_s = 30 if excuse == "paused host" else 1
    assert sample(cluster, 120, lambda _: ContendedLock(OUTER, ASLEEP, 1), gap_s) == (True, False)


def test_a_server_that_its_silent_node_has_paused_is_not_killed(cluster):
    state = cluster.nodes[0].node.state
    cluster.ask(0, Control.GET_PNN)
    state.lease.suspended, holders = codes.NOTE(text="no majority"), StuckHolders(state)
    for _ in range(40):
        state.now_s += 1
        holders.on_sampled([ContendedLock(OUTER, STOPPED, 1)])
    assert state.history.warnings and not of_kind(state.effects, KillProcess)


@pytest.mark.parametrize(("inner", "is_killed"), [("frozen", False), ("D", False), ("L", True), ("", True)])
def test_a_holder_that_waits_for_another_freeze_is_spared_but_not_in_a_deadlock(cluster, inner, is_killed):
    _, pnn, other = roles(cluster)
    holder = Holder(cluster, pnn, LockHolder(SMBD.pid, "smbd", False, "L"))
    cluster.nodes[pnn].node.state.parts.probes[Part.STORAGE] = None
    held = inner and HeldJobs(cluster, other if inner == "frozen" else pnn, JobKind.FREEZE, INNER)
    recover(cluster, pnn)
    if len(inner) == 1:
        report = LockHolders((LockHolder(9, "smbd", False, inner),)).pack()
        cluster.give(pnn, JobAnswered(held.jobs[0].job_id, False, 0, report, ""))
    holder.keep(28)
    assert bool(of_kind(cluster.nodes[pnn].effects, KillProcess)) is is_killed


def test_a_holder_may_wait_for_a_file_of_a_lost_node(cluster):
    _, pnn, lost = roles(cluster)
    holder = Holder(cluster, pnn, LockHolder(SMBD.pid, "smbd", False, "D"))
    cluster.nodes[pnn].node.state.parts.probes[Part.STORAGE] = None
    cluster.kill(lost)
    holder.keep(29)
    assert not of_kind(cluster.nodes[pnn].effects, KillProcess)


def test_a_stall_of_the_storage_is_no_idle_time(cluster):
    holder = Holder(cluster, roles(cluster)[1], ASLEEP)
    harness = cluster.nodes[holder.pnn]
    recover(cluster, holder.pnn)
    for probe, seconds in ((None, 1), (HANG, 21), (None, 1)):
        harness.node.state.parts.probes[Part.STORAGE] = probe
        holder.keep(seconds)
    assert not of_kind(harness.effects, KillProcess)
