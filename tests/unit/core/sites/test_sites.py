# SPDX-License-Identifier: GPL-3.0-or-later
"""A fault on the way to or from a remote node loses no commit, and does not stop the main site."""

from __future__ import annotations

import pytest

from ctdbpy.core.effects import DropClient, JobKind
from ctdbpy.core.inputs import NodesFileEntry
from ctdbpy.core.sites import commit_replication, reclaims
from ctdbpy.core.state import Quorum
from ctdbpy.wire.codecs import U32, U64
from ctdbpy.wire.constants import DbFlag, RecordFlag, RecoveryMode
from ctdbpy.wire.controls import Control
from ctdbpy.wire.records import SEQNUM_KEY, RecBuffer, RecData, RecordHeader, db_id_of
from ctdbpy.wire.sites import LOCKS, Reclaim, ReclaimStep, transaction_lock_key
from ctdbpy.wire.structures import VnnMap
from tests.unit.core.delays import DelayingCluster
from tests.unit.core.fakes import of_kind
from tests.unit.core.test_clusters import PERSISTENT, VOLATILE, agree, attach, stored

LEADER, REMOTE = 1, 2
NODES = tuple(
    NodesFileEntry(pnn, f"10.0.0.{pnn + 1}", site=site, is_remote=site == "b")
    for pnn, site in enumerate("aab")
)


class TwoSites(DelayingCluster):
    """Nodes 0 and `LEADER` are the main site. `REMOTE` takes part. All have commit 1 of `PERSISTENT`."""

    def __init__(self, **changes):
        super().__init__(3, quorum=Quorum.MAJORITY, nodes=NODES, **changes)
        self.advance(5)
        attach(self, 0, VOLATILE, Control.DB_ATTACH)
        attach(self, 0, PERSISTENT, Control.DB_ATTACH_PERSISTENT)
        assert self.ask(0, Control.TRANS3_COMMIT, commit(1))[0] == 0
        self.advance(4)
        self.check_whole()
        assert self.state(0).leader == LEADER

    def state(self, pnn):
        return self.nodes[pnn].node.state

    def recover(self):
        self.ask(LEADER, Control.SET_RECMODE, U32.pack(RecoveryMode.ACTIVE))

    def cut_wan(self):
        """Cut both links of the remote node at the same moment."""
        self.links -= {(0, REMOTE), (REMOTE, 0), (LEADER, REMOTE), (REMOTE, LEADER)}
        for pnn in (0, LEADER):
            self.cut(pnn, REMOTE)

    def restore_wan(self):
        for pnn in (0, LEADER):
            self.link(pnn, REMOTE)

    def values(self, name=PERSISTENT, key=b"k"):
        """The value of a record on each node."""
        return [stored(self, pnn, name).get(key, b"")[RecordHeader.SIZE :] for pnn in range(3)]

    def statuses(self, pnn, reqid):
        """The statuses of the answers that a client's control has got so far."""
        return [each.status for each in self.nodes[pnn].replies(self.nodes[pnn].effects, reqid)]

    def dropped(self, pnn):
        """The clients that a node has disconnected."""
        return [each.client_id for each in of_kind(self.nodes[pnn].effects, DropClient)]

    def check_whole(self):
        """Check that both sites serve in one generation, and that each injected fault has happened."""
        agree(self, 0, LEADER)
        assert not self.state(REMOTE).is_recovering
        assert self.state(REMOTE).generation == self.state(LEADER).generation
        assert [self.state(pnn).sites.members for pnn in range(3)] == [{REMOTE}] * 3
        assert not any(each.frozen for each in self.nodes[REMOTE].records.databases.values())
        assert not self.has_pending_fault


def records_of(number, value=None):
    header = RecordHeader(number)
    return (
        RecData.of(b"k", header, value or b"%d" % number),
        RecData.of(SEQNUM_KEY, header, U64.pack(number)),
    )


def commit(number, value=None):
    """The transaction with this commit number. By default it stores the number as the value of `k`."""
    return RecBuffer(db_id_of(PERSISTENT), records_of(number, value)).pack()


def put(cluster, pnn, value, dmaster, rsn=5, flags=0):
    """Write the volatile record `k` into one node's copy."""
    stored(cluster, pnn, VOLATILE)[b"k"] = RecordHeader(rsn, dmaster, 0, flags).pack() + value


# -- commits of remote clients ------------------------------------------------------------------------


def test_a_remote_client_is_answered_only_when_its_own_node_has_the_commit():
    cluster = TwoSites()
    cluster.nodes[REMOTE].hold_jobs = True
    reqid = cluster.send(REMOTE, Control.TRANS3_COMMIT, commit(2))
    cluster.advance(0.2)
    assert (cluster.values(), cluster.statuses(REMOTE, reqid)) == ([b"2", b"2", b"1"], [])
    cluster.release(REMOTE)
    assert (cluster.values(), cluster.statuses(REMOTE, reqid)) == ([b"2"] * 3, [0])


def test_a_remote_commit_that_does_not_follow_the_last_one_is_stored_nowhere():
    cluster = TwoSites()
    assert cluster.ask(REMOTE, Control.TRANS3_COMMIT, commit(3))[0] != 0
    assert cluster.values() == [b"1"] * 3
    assert cluster.dropped(REMOTE)


def test_a_remote_client_is_disconnected_if_its_commit_fails_on_the_main_site():
    cluster = TwoSites()
    cluster.answer_for(0, Control.UPDATE_RECORD)
    assert cluster.ask(REMOTE, Control.TRANS3_COMMIT, commit(2))[0] != 0
    assert cluster.dropped(REMOTE)
    cluster.advance(3)
    cluster.check_whole()
    assert cluster.values() == [b"2"] * 3, "a recovery has made the copies equal"


def test_a_remote_client_is_disconnected_if_the_answer_to_its_commit_is_lost():
    cluster = TwoSites()
    cluster.delay(LEADER, 0, Control.UPDATE_RECORD)
    reqid = cluster.send(REMOTE, Control.TRANS3_COMMIT, commit(2))
    cluster.cut_wan()
    cluster.end_delay()
    assert cluster.values()[:2] == [b"2", b"2"]
    assert cluster.dropped(REMOTE)
    assert 0 not in cluster.statuses(REMOTE, reqid)


def test_a_remote_commit_waits_until_its_node_takes_part_again():
    cluster = TwoSites()
    cluster.delay(LEADER, REMOTE, Control.RESUME)
    cluster.recover()
    cluster.advance_until_delayed()
    reqid = cluster.send(REMOTE, Control.TRANS3_COMMIT, commit(2))
    assert (cluster.values(), cluster.statuses(REMOTE, reqid)) == ([b"1"] * 3, [])
    cluster.end_delay()
    assert (cluster.values(), cluster.statuses(REMOTE, reqid)) == ([b"2"] * 3, [0])


def test_a_remote_commit_does_not_overtake_a_commit_of_the_leader():
    cluster = TwoSites()
    cluster.nodes[LEADER].hold_jobs = True
    reqid = cluster.send(LEADER, Control.TRANS3_COMMIT, commit(2))
    cluster.send(REMOTE, Control.TRANS3_COMMIT, commit(2, b"other"))
    assert cluster.dropped(REMOTE)
    cluster.release(LEADER)
    assert (cluster.values(), cluster.statuses(LEADER, reqid)) == ([b"2"] * 3, [0])


# -- commits on their way to a remote node ------------------------------------------------------------


def test_a_remote_node_stores_no_commit_after_a_gap_and_gets_a_whole_copy():
    cluster = TwoSites()
    cluster.answer_for(REMOTE, Control.UPDATE_RECORD, status=0)
    missed = RecBuffer(db_id_of(PERSISTENT), (*records_of(2), RecData.of(b"new", RecordHeader(1), b"v")))
    assert cluster.ask(0, Control.TRANS3_COMMIT, missed.pack())[0] == 0
    assert cluster.ask(0, Control.TRANS3_COMMIT, commit(3))[0] == 0
    cluster.advance(1)
    cluster.check_whole()
    assert (cluster.values(), cluster.values(key=b"new")) == ([b"3"] * 3, [b"v"] * 3)


def test_a_remote_node_does_not_wait_for_ever_for_a_commit_that_was_announced():
    cluster = TwoSites()
    state = cluster.state(REMOTE)
    state.tunables = state.tunables.replaced("ControlTimeout", 2)
    cluster.answer_for(REMOTE, Control.UPDATE_RECORD, status=0)
    assert cluster.ask(0, Control.TRANS3_COMMIT, commit(2))[0] == 0
    unlocked = []
    cluster.nodes[REMOTE].records.commit_arrived = lambda _key: unlocked.append(cluster.values()[REMOTE])
    cluster.advance(6)
    cluster.check_whole()
    assert set(unlocked) == {b"2"}, "clients get the transaction lock, but only with the commit"


def test_a_remote_node_that_falls_too_far_behind_gets_a_whole_copy(monkeypatch):
    monkeypatch.setattr(commit_replication, "BACKLOG_BYTES_MAX", 1)
    cluster = TwoSites()
    cluster.nodes[REMOTE].hold_jobs = True
    for number in (2, 3, 4):
        assert cluster.ask(0, Control.TRANS3_COMMIT, commit(number))[0] == 0
    cluster.release(REMOTE)
    cluster.advance(5)
    cluster.check_whole()
    assert cluster.values() == [b"4"] * 3


@pytest.mark.parametrize("fault", ["the leader cannot read", "records are lost"])
def test_a_remote_node_never_commits_an_incomplete_copy(fault):
    cluster = TwoSites()
    cluster.cut_wan()
    cluster.advance(3)
    assert cluster.ask(0, Control.TRANS3_COMMIT, commit(2))[0] == 0
    if fault == "records are lost":
        cluster.lose_records(LEADER, REMOTE, db_id_of(PERSISTENT))
    else:
        cluster.nodes[LEADER].workers.failing.add(JobKind.PULL)
    cluster.restore_wan()
    cluster.advance(3)
    assert cluster.state(REMOTE).is_recovering or cluster.values() == [b"2"] * 3
    cluster.nodes[LEADER].workers.failing.clear()
    cluster.advance(10)
    cluster.check_whole()
    assert cluster.values() == [b"2"] * 3


# -- recoveries ---------------------------------------------------------------------------------------


def test_a_recovery_keeps_a_commit_that_only_a_remote_node_has():
    """The leader that had stored and forwarded it is dead, but a remote client may have read it."""
    cluster = TwoSites()
    stored(cluster, REMOTE, PERSISTENT).update({each.key: each.data for each in records_of(2)})
    cluster.recover()
    cluster.advance(3)
    cluster.check_whole()
    assert cluster.values() == [b"2"] * 3


def test_a_database_that_only_a_remote_node_has_reaches_the_main_site():
    cluster = TwoSites()
    cluster.cut_wan()
    cluster.advance(3)
    cluster.nodes[REMOTE].node.components.attaches.attach("sole.tdb", DbFlag.PERSISTENT)
    stored(cluster, REMOTE, "sole.tdb").update({each.key: each.data for each in records_of(7)})
    cluster.restore_wan()
    cluster.advance(5)
    cluster.check_whole()
    assert cluster.values("sole.tdb") == [b"7"] * 3


@pytest.mark.parametrize("fault", ["refuses", "is silent", "cannot read", "records are lost"])
def test_the_main_site_recovers_without_a_remote_node_that_fails_only_after_its_lease(fault):
    cluster = TwoSites()
    put(cluster, 0, b"main", dmaster=REMOTE)
    put(cluster, REMOTE, b"remote", dmaster=REMOTE, rsn=6)
    match fault:
        case "refuses":
            cluster.answer_for(REMOTE, Control.STAND_BY)
        case "is silent":
            cluster.delay(LEADER, REMOTE, Control.STAND_BY)
        case "cannot read":
            cluster.nodes[REMOTE].workers.failing.add(JobKind.FETCH)
        case "records are lost":
            cluster.lose_records(REMOTE, LEADER, db_id_of(VOLATILE))
    leader, before = cluster.state(LEADER), cluster.state(LEADER).generation
    cluster.recover()
    leased_s = leader.now_s
    for _ in range(100):
        if leader.generation != before:
            break
        if REMOTE in leader.sites.leased:
            leased_s = cluster.nodes[LEADER].now_s
        cluster.advance(0.05)
    assert cluster.nodes[LEADER].now_s - leased_s >= leader.heartbeat_timeout_s
    agree(cluster, 0, LEADER)
    assert cluster.values(VOLATILE)[:2] == [b"main", b"main"]


def test_copies_of_a_remote_node_that_fail_a_recovery_are_left_out_of_the_next():
    cluster = TwoSites()
    stored(cluster, REMOTE, PERSISTENT).update({each.key: each.data for each in records_of(2)})
    cluster.answer_for(REMOTE, Control.DB_PULL)
    cluster.recover()
    cluster.advance(5)
    cluster.check_whole()
    assert cluster.values() == [b"1"] * 3


# -- taking a remote node in --------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("pnn", "opcode"),
    [(0, Control.SET_REMOTE_MEMBERS), (REMOTE, Control.RESUME), (REMOTE, Control.WIPE_DATABASE)],
)
def test_a_failed_admission_is_retried_without_a_recovery_and_brings_no_old_record_back(pnn, opcode):
    cluster = TwoSites()
    put(cluster, REMOTE, b"old", dmaster=REMOTE)
    before = cluster.state(LEADER).generation
    cluster.cut_wan()
    cluster.advance(3)
    cluster.answer_for(pnn, opcode)
    cluster.restore_wan()
    cluster.advance(5)
    cluster.check_whole()
    assert cluster.state(LEADER).generation == before
    assert cluster.values(VOLATILE) == [b""] * 3


def test_a_remote_node_serves_only_with_links_to_all_members():
    cluster = TwoSites()
    cluster.cut_wan()
    cluster.advance(3)
    cluster.link(LEADER, REMOTE)
    cluster.advance(3)
    agree(cluster, 0, LEADER)
    assert cluster.state(REMOTE).is_recovering
    assert not cluster.state(LEADER).sites.members
    cluster.link(0, REMOTE)
    cluster.advance(10)
    cluster.check_whole()


def set_transaction_lock(cluster, value):
    lock = RecordHeader(1, REMOTE).pack() + value
    stored(cluster, REMOTE, LOCKS)[transaction_lock_key(db_id_of(PERSISTENT))] = lock


def with_transaction():
    """Of two remote clients, the one with id 1 is in a transaction."""
    cluster = TwoSites()
    attach(cluster, 0, LOCKS, Control.DB_ATTACH)
    for client_id in (1, 2):
        cluster.nodes[REMOTE].connect(client_id, pid=1000 + client_id)
    set_transaction_lock(cluster, U64.pack(1001) + U32.pack(0) + U32.pack(REMOTE))
    return cluster


def dropped_after_outage(cluster):
    cluster.cut_wan()
    cluster.advance(3)
    cluster.restore_wan()
    cluster.advance(3)
    cluster.check_whole()
    return cluster.dropped(REMOTE)


def test_a_remote_client_is_disconnected_if_its_transaction_lock_has_ended_with_the_lease():
    assert dropped_after_outage(with_transaction()) == [1]


@pytest.mark.parametrize(("then", "dropped"), [("waits", [1]), ("commits", []), ("cancels", [])])
def test_a_remote_node_knows_an_open_transaction_after_a_recovery_has_wiped_its_locks(then, dropped):
    cluster = with_transaction()
    cluster.recover()
    cluster.advance(3)
    assert not stored(cluster, REMOTE, LOCKS)
    assert not cluster.dropped(REMOTE), "a recovery alone ends no transaction"
    if then == "commits":
        assert cluster.ask(REMOTE, Control.TRANS3_COMMIT, commit(2))[0] == 0
    elif then == "cancels":
        set_transaction_lock(cluster, b"")
    assert dropped_after_outage(cluster) == dropped


@pytest.mark.parametrize("opcode", [Control.STAND_BY, Control.SET_REMOTE_MEMBERS, Control.RECLAIM])
def test_a_client_cannot_stop_or_dismiss_a_remote_node(opcode):
    cluster = TwoSites()
    generation = cluster.state(LEADER).generation
    dest, data = {
        Control.STAND_BY: (REMOTE, U64.pack(0)),
        Control.SET_REMOTE_MEMBERS: (0, VnnMap(generation, ()).pack()),
        Control.RECLAIM: (0, Reclaim(generation, ReclaimStep.TAKE_BACK).pack()),
    }[opcode]
    assert cluster.ask(LEADER, opcode, data, dest=dest)[0] == -1
    cluster.check_whole()


# -- taking records back ------------------------------------------------------------------------------


@pytest.mark.parametrize("fault", ["the search fails", "a read-only copy", "a chain stays locked"])
def test_a_recovery_takes_back_the_records_that_an_lmaster_cannot_reclaim(fault, monkeypatch):
    monkeypatch.setattr(reclaims, "STEP_TIMEOUT_S", 0.05)
    cluster = TwoSites()
    lmaster = cluster.nodes[0]
    lmaster.records.pop_remote_keys = lambda _db_id: None
    flags = RecordFlag.RO_HAVE_READONLY if fault == "a read-only copy" else 0
    put(cluster, 0, b"lent", dmaster=REMOTE, flags=flags)
    if fault == "the search fails":
        lmaster.workers.failing.add(JobKind.TRAVERSE)
    elif fault == "a chain stays locked":
        lmaster.records.reclaim = lambda _db_id, _key: False
    cluster.cut_wan()
    cluster.advance(5)
    agree(cluster, 0, LEADER)
    assert cluster.values(VOLATILE)[:2] == [b"lent", b"lent"]
    assert RecordHeader.unpack(stored(cluster, 0, VOLATILE)[b"k"]).dmaster != REMOTE


# -- promotion ----------------------------------------------------------------------------------------


def test_the_old_main_site_gives_up_its_later_commits_for_those_of_a_promoted_site():
    cluster = TwoSites()
    cluster.cut_wan()
    cluster.advance(3)
    for number in (2, 3):
        assert cluster.ask(0, Control.TRANS3_COMMIT, commit(number))[0] == 0
    assert cluster.ask(REMOTE, Control.PROMOTE)[0] == 0
    cluster.advance(8)
    assert cluster.ask(REMOTE, Control.TRANS3_COMMIT, commit(2, b"promoted"))[0] == 0
    cluster.restore_wan()
    cluster.advance(8)
    assert [cluster.state(pnn).leader for pnn in range(3)] == [REMOTE] * 3
    assert not any(cluster.state(pnn).is_recovering for pnn in range(3))
    assert cluster.values() == [b"promoted"] * 3
