# SPDX-License-Identifier: GPL-3.0-or-later
"""One database during a recovery: which copies count, and where the result is stored."""

from __future__ import annotations

import errno

import pytest

from ctdbpy.core.effects import HoldJob, JobKind, Log, LogLevel, SendControl, SendMessage
from ctdbpy.core.inputs import JobAnswered, MessageArrived
from ctdbpy.core.records.freezes import PACE_PAUSE, PACE_RESUME
from ctdbpy.core.recovery import pulls
from ctdbpy.core.recovery.rebuild import Rebuild
from ctdbpy.core.state import Quorum
from ctdbpy.wire.codecs import U32
from ctdbpy.wire.constants import INVALID_GENERATION, NodeFlag, RecoveryMode
from ctdbpy.wire.controls import Control
from ctdbpy.wire.records import RecordHeader, db_id_of
from ctdbpy.wire.srvids import SRVID_RECOVERY, srvid_of_pace
from ctdbpy.wire.structures import PullDbExt, TunableValue
from tests.unit.core.clusters import Cluster
from tests.unit.core.delays import DelayingCluster
from tests.unit.core.fakes import of_kind
from tests.unit.core.test_clusters import agree

NAME = "v.tdb"
DB_ID = db_id_of(NAME)
LEADER = 2


def with_database(quorum: Quorum = Quorum.NONE) -> DelayingCluster:
    """A stable cluster that has a volatile database."""
    cluster = DelayingCluster(3, quorum=quorum)
    cluster.advance(10)
    assert cluster.ask(0, Control.DB_ATTACH, NAME.encode() + b"\0")[0] == 0
    recover(cluster)
    return cluster


def recover(cluster: Cluster) -> None:
    before = cluster.nodes[LEADER].node.state.recoveries
    cluster.send(LEADER, Control.SET_RECMODE, U32.pack(1))
    cluster.advance(5)
    assert cluster.nodes[LEADER].node.state.recoveries > before
    assert not cluster.nodes[LEADER].node.state.is_recovering


def records(cluster: Cluster, pnn: int) -> dict[bytes, bytes]:
    return cluster.nodes[pnn].records.databases[DB_ID].records


def put(cluster: Cluster, pnn: int, key: bytes, rsn: int, value: bytes) -> None:
    records(cluster, pnn)[key] = RecordHeader(rsn, pnn).pack() + value


def belong_to(cluster: Cluster, pnn: int, generation: int) -> None:
    """Give a node's copy this generation. Only in recovery mode may it differ from the map's."""
    state = cluster.nodes[pnn].node.state
    state.recmode = RecoveryMode.ACTIVE
    state.databases[DB_ID].generation = generation


def values(cluster: Cluster, pnn: int) -> dict[bytes, bytes]:
    return {key: record[RecordHeader.SIZE :] for key, record in records(cluster, pnn).items()}


def test_of_each_record_the_newest_copy_is_on_every_node() -> None:
    cluster = with_database()
    put(cluster, 0, b"a", 5, b"old")
    put(cluster, 1, b"a", 7, b"new")
    put(cluster, 2, b"b", 1, b"only")
    put(cluster, 0, b"gone", 3, b"value")
    put(cluster, 1, b"gone", 4, b"")
    recover(cluster)
    for pnn in range(3):
        assert values(cluster, pnn) == {b"a": b"new", b"b": b"only"}


def test_copies_of_an_earlier_generation_do_not_count() -> None:
    cluster = with_database(Quorum.MAJORITY)
    put(cluster, 0, b"a", 5, b"right")
    put(cluster, 1, b"a", 900, b"stale")
    put(cluster, 1, b"ghost", 900, b"stale")
    belong_to(cluster, 1, cluster.nodes[1].node.state.generation - 1)
    recover(cluster)
    for pnn in range(3):
        assert values(cluster, pnn) == {b"a": b"right"}
    told = [each for each in cluster.nodes[LEADER].effects if isinstance(each, Log) and "stale" in each.text]
    assert [each.level for each in told] == [LogLevel.NOTICE]
    assert told[0].text.startswith("node 1 has stale copies")


def test_an_invalid_copy_counts_only_if_all_are_invalid() -> None:
    cluster = with_database()
    put(cluster, 0, b"a", 5, b"right")
    put(cluster, 1, b"a", 900, b"stale")
    belong_to(cluster, 1, INVALID_GENERATION)
    recover(cluster)
    assert values(cluster, LEADER) == {b"a": b"right"}

    put(cluster, 1, b"a", 950, b"newest")
    for pnn in range(3):
        belong_to(cluster, pnn, INVALID_GENERATION)
    recover(cluster)
    assert values(cluster, LEADER) == {b"a": b"newest"}


def test_many_buffers_are_sent_no_faster_than_they_are_stored() -> None:
    cluster = with_database()
    for pnn in range(3):
        cluster.ask(pnn, Control.SET_TUNABLE, TunableValue("RecBufferSizeLimit", 1).pack())
    for number in range(100):
        put(cluster, number % 3, b"key %d" % number, 1, b"value")
    leader = cluster.nodes[LEADER]
    leader.effects.clear()
    recover(cluster)
    assert {pnn: len(values(cluster, pnn)) for pnn in range(3)} == dict.fromkeys(range(3), 100)
    pings = [each for each in leader.effects if isinstance(each, SendControl) and each.opcode == Control.PING]
    held = [each.held for each in leader.effects if isinstance(each, HoldJob)]
    assert pings
    assert True in held
    assert held == [bool(number % 2 == 0) for number in range(len(held))]


def test_a_node_holds_its_records_back_while_the_leader_says_so() -> None:
    cluster = with_database()
    source = cluster.nodes[0]
    cluster.ask(0, Control.DB_FREEZE, U32.pack(DB_ID))
    source.hold_jobs = True
    srvid = SRVID_RECOVERY + 77
    cluster.send(0, Control.DB_PULL, PullDbExt(DB_ID, 0xFFFFFFFF, srvid).pack())
    (pull,) = [job for job in source.held if job.kind is JobKind.PULL]
    for said, held in ((b"\1", [True]), (b"\0", [False]), (b"\0", [False])):
        source.effects.clear()
        cluster.give(0, MessageArrived(LEADER, srvid_of_pace(srvid), said))
        assert [each.held for each in source.effects if isinstance(each, HoldJob)] == held
    cluster.give(0, MessageArrived(LEADER, srvid_of_pace(srvid), b"\1"))
    source.effects.clear()
    # The leader that gave this order may be gone.
    cluster.advance(1.5)
    assert HoldJob(pull.job_id, False) in source.effects
    cluster.release(0)
    source.effects.clear()
    cluster.give(0, MessageArrived(LEADER, srvid_of_pace(srvid), b"\1"))
    assert not [each for each in source.effects if isinstance(each, HoldJob)]


def test_steps_that_depend_on_each_other_may_be_sent_without_waiting() -> None:
    cluster = with_database()
    put(cluster, 0, b"k", 1, b"v")
    source = cluster.nodes[0]
    source.hold_jobs = True
    cluster.send(0, Control.DB_FREEZE, U32.pack(DB_ID))
    cluster.send(0, Control.DB_TRANSACTION_START, U32.pack(DB_ID) + U32.pack(source.node.state.generation))
    cluster.send(0, Control.WIPE_DATABASE, U32.pack(DB_ID) + U32.pack(source.node.state.generation))
    assert [job.kind for job in source.held] == [JobKind.FREEZE]
    source.hold_jobs = False
    cluster.release(0)
    assert [job.kind for job in source.workers.seen][-3:] == [JobKind.FREEZE, JobKind.BEGIN, JobKind.WIPE]
    assert records(cluster, 0) == {}


def test_no_node_thaws_before_a_ctdbd_has_committed(monkeypatch) -> None:
    """It would lose the calls of the new generation that arrive earlier."""
    cluster = with_database()
    put(cluster, 1, b"k", 1, b"v")
    monkeypatch.setattr(Rebuild, "_runs_ctdbpy", lambda _rebuild, pnn: pnn != 0)
    slow, database = cluster.nodes[0], cluster.nodes[1].node.state.databases[DB_ID]
    do = slow.workers.do

    def hold_commit(job):
        if job.kind is not JobKind.COMMIT:
            return do(job)
        slow.held.append(job)
        return []

    monkeypatch.setattr(slow.workers, "do", hold_commit)
    cluster.send(LEADER, Control.SET_RECMODE, U32.pack(1))
    cluster.advance(2)
    assert [job.kind for job in slow.held] == [JobKind.COMMIT]
    assert database.is_frozen
    monkeypatch.setattr(slow.workers, "do", do)
    cluster.release(0)
    assert not cluster.nodes[1].node.state.databases[DB_ID].is_frozen


@pytest.mark.parametrize(
    "fault", ["pulled records are lost", "pushed records are lost", "no count", "no databases", "no merge"]
)
def test_a_recovery_that_would_lose_records_is_repeated(fault):
    cluster = with_database(Quorum.MAJORITY)
    leader = cluster.nodes[LEADER]
    leader.node.state.tunables = leader.node.state.tunables.replaced("RecoverTimeout", 1)
    put(cluster, 0, b"k", 1, b"only here")
    match fault:
        case "pulled records are lost":
            cluster.lose_records(0, LEADER, DB_ID)
        case "pushed records are lost":
            cluster.lose_records(LEADER, 0, DB_ID)
        case "no count":
            cluster.answer_for(0, Control.DB_PULL, 0, b"")
        case "no databases":
            cluster.answer_for(0, Control.GET_DBMAP, 0, b"?")
        case "no merge":
            leader.workers.failing.add(JobKind.MERGE)
    cluster.send(LEADER, Control.SET_RECMODE, U32.pack(1))
    leader.workers.failing.clear()
    assert leader.node.state.is_recovering
    cluster.advance(5)
    assert not cluster.has_pending_fault
    agree(cluster, 0, 1, 2)
    assert [values(cluster, pnn) for pnn in range(3)] == [{b"k": b"only here"}] * 3


@pytest.mark.parametrize("kind", [JobKind.GATHER, JobKind.SPREAD])
def test_a_worker_of_the_leader_that_never_answers_does_not_hang_the_recovery(kind, monkeypatch):
    cluster = with_database(Quorum.MAJORITY)
    leader = cluster.nodes[LEADER]
    leader.node.state.tunables = leader.node.state.tunables.replaced("RecoverTimeout", 1)
    put(cluster, 0, b"k", 1, b"v")
    do = leader.workers.do
    with monkeypatch.context() as patch:
        patch.setattr(leader.workers, "do", lambda job: do(job) * (job.kind is not kind))
        cluster.send(LEADER, Control.SET_RECMODE, U32.pack(1))
    assert leader.node.state.is_recovering
    cluster.advance(5)
    agree(cluster, 0, 1, 2)
    assert [values(cluster, pnn) for pnn in range(3)] == [{b"k": b"v"}] * 3


@pytest.mark.parametrize("full", [0, LEADER])
def test_the_others_recover_at_once_without_a_node_whose_disk_is_full(full):
    cluster = with_database(Quorum.MAJORITY)
    put(cluster, 1, b"k", 1, b"v")
    do = cluster.nodes[full].workers.do

    def fail_commit(job):
        if job.kind is not JobKind.COMMIT:
            return do(job)
        return [JobAnswered(job.job_id, True, errno.ENOSPC, b"", "No space left on device")]

    cluster.nodes[full].workers.do = fail_commit
    cluster.send(LEADER, Control.SET_RECMODE, U32.pack(1))
    cluster.advance(1.5)
    assert cluster.nodes[full].node.state.own.flags & NodeFlag.BANNED
    others = [pnn for pnn in range(3) if pnn != full]
    agree(cluster, *others)
    assert [values(cluster, pnn) for pnn in others] == [{b"k": b"v"}] * 2


def test_the_leader_slows_a_node_down_until_its_worker_has_merged_the_records(monkeypatch):
    monkeypatch.setattr(pulls, "QUEUED_BYTES_MAX", 2)
    cluster = with_database()
    put(cluster, 0, b"k", 1, b"v")
    leader = cluster.nodes[LEADER]
    leader.effects.clear()
    recover(cluster)
    said = [each.data for each in of_kind(leader.effects, SendMessage) if each.destnode == 0]
    assert [each for each in said if each in (PACE_PAUSE, PACE_RESUME)] == [PACE_PAUSE, PACE_RESUME]
