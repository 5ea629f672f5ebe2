# SPDX-License-Identifier: GPL-3.0-or-later
"""Owners keep their records in a recovery, and the full rebuild takes over wherever that is not safe."""

from __future__ import annotations

from dataclasses import replace

import pytest

from ctdbpy.core.effects import JobKind
from ctdbpy.core.inputs import ClientConnected, WorkProgressed
from ctdbpy.core.membership.graceful_leave import BUSY_TIMEOUT_S
from ctdbpy.core.state import Quorum, State
from ctdbpy.sim.cluster import SimCluster
from ctdbpy.sim.workloads.clients import SimClient
from ctdbpy.sim.workloads.files import FILES, file_key
from ctdbpy.wire.codecs import U32
from ctdbpy.wire.constants import CallId, RecordFlag, RecoveryMode
from ctdbpy.wire.controls import Control
from ctdbpy.wire.directory import RECORDS_LOST
from ctdbpy.wire.packets import ReqCall
from ctdbpy.wire.profiles import DIRECTORY_REBUILD
from ctdbpy.wire.records import RecordHeader, db_id_of
from ctdbpy.wire.structures import BanState, Connection, SockAddr, TransDb
from tests.simulation import directory_mistakes

DB = db_id_of(FILES)


class Client(SimClient):
    def on_reply(self, packet):
        self.reply = packet

    def wait(self):
        assert self.world.run_until(lambda: self.waiting_since_s is None, 20.0, 0.001)

    def ask(self, opcode, data):
        self.control(opcode, data)
        self.wait()


class Site(SimCluster):
    """A cluster whose records only the test changes."""

    def __init__(self, nodes=3):
        super().__init__(1, nodes=nodes, quorum=Quorum.LOCK)
        self.boot()
        self.leader = self.nodes[self.nodes[0].node.state.leader]
        self.followers = [node for node in self.nodes if node is not self.leader]
        self.client(self.leader)
        self.world.run(0.1)

    def start_clients(self):
        pass

    def client(self, node):
        client = Client(node, FILES, Control.DB_ATTACH)
        client.wait()
        return client

    def read(self, node, keys):
        """Migrate the records to a node, and return their data."""
        client, tdb = self.client(node), node.records.tdb(DB)
        for key in keys:
            client.request_record(DB, key)
        assert self.world.run_until(lambda: self.owned(node).keys() >= set(keys), 20.0, 0.005)
        return {key: tdb.fetch(key)[RecordHeader.SIZE :] for key in keys}

    def write(self, node, records):
        self.read(node, records)
        tdb = node.records.tdb(DB)
        for key, data in records.items():
            header = tdb.fetch(key)[: RecordHeader.SIZE]
            tdb.store(key, header + data)
            if not data:
                node.records.schedule_deletion(DB, header, key)

    def fill(self, count=20, size=8):
        """Give each node so many records, half of them in ranges. Returns them by node."""
        filled = {}
        for node in self.nodes:
            numbers = range(node.pnn << 16, (node.pnn << 16) + count)
            keys = [file_key(3 * each) if each % 2 else b"id-%08d" % each for each in numbers]
            filled[node] = {key: key.ljust(size, b".") for key in keys}
            self.write(node, filled[node])
        return filled

    def owned(self, node):
        return {
            key: record[RecordHeader.SIZE :]
            for key, record in node.records.tdb(DB).traverse()
            if RecordHeader.unpack(record).dmaster == node.pnn
        }

    def after(self, event):
        """Let an event happen, and wait for the recovery. Returns the log since."""
        lines = len(self.world.trace)
        event()

        def log():
            return "\n".join(self.world.trace[lines:])

        assert self.world.run_until(lambda: "recovery done" in log(), 30.0), log()
        self.world.run(1.2)
        return log()

    def stop(self, node):
        return self.after(lambda: self.faults.set_stopped(node, True))

    def resume(self, node):
        return self.after(lambda: self.faults.set_stopped(node, False))

    def assert_readable(self, node, *sets):
        for records in sets:
            assert self.read(node, records) == records


def before_job(node, kind, action):
    """Call `action(job)` instead of the node's next job of this kind."""
    workers = node.workers
    right = workers._run

    def run(job):
        if (job.kind, job.db_id) != (kind, DB):
            return right(job)
        workers._run = right
        return action(job)

    workers._run = run


def fail_job(node, kind):
    before_job(node, kind, lambda job: node.workers._reply(job, True, 5, b"", "it is broken"))


@pytest.mark.parametrize("who", ["leader", "follower"])
def test_survivors_keep_their_records_and_ranges_through_a_stop_a_join_and_a_loss(who):
    site = Site()
    filled = site.fill()
    node = site.leader if who == "leader" else site.followers[0]
    survivors = [each for each in site.nodes if each is not node]
    for event in (site.stop, site.resume, lambda node: site.after(node.power_off)):
        log = event(node)
        assert "directory rebuild of locking.tdb" in log
        assert log.count("recovery begins") == 1, log
        for each in survivors:
            assert site.owned(each).items() >= filled[each].items()
            assert each.records.lmaster_of(DB, list(filled[each])[1]) == each.pnn
    site.assert_readable(survivors[0], *filled.values())


def test_a_stopped_node_hands_over_its_records_although_it_is_no_lmaster():
    site = Site()
    node = site.followers[0]
    site.after(lambda: site.send_control(node, Control.SET_LMASTERROLE, U32.pack(0)))
    filled = site.fill()
    site.stop(node)
    site.assert_readable(site.leader, filled[node])


@pytest.mark.parametrize("kind", [JobKind.FREEZE, JobKind.SCAN_COPIES, JobKind.READ_COPIES, JobKind.PULL])
def test_a_drained_node_that_is_slow_hands_over_its_records(kind):
    site = Site()
    filled, node = site.fill(), site.followers[0]
    if kind is JobKind.PULL:
        site.leader.node.state.require_full_rebuild("the test wants it")
    before_job(node, kind, lambda job: site.world.later(2.5, lambda: node.workers._run(job)))
    site.send_control(node, Control.DISABLE_NODE)
    site.stop(node)
    site.assert_readable(site.leader, filled[node])


def keep_busy(site, node):
    """Let the node's daemon see twice a second that its worker runs."""
    if node.is_up:
        node.step(WorkProgressed(by_worker=True))
        site.world.later(0.5, lambda: keep_busy(site, node))


@pytest.mark.parametrize("who", ["leader", "follower"])
@pytest.mark.parametrize(
    ("kind", "delay_s"), [(JobKind.FREEZE, 0.3), (JobKind.FREEZE, 6.0), (JobKind.READ_COPIES, 15.0)]
)
def test_a_slow_node_that_shuts_down_hands_over_its_records(who, kind, delay_s):
    site = Site()
    filled, node = site.fill(), site.leader if who == "leader" else site.followers[0]
    before_job(node, kind, lambda job: site.world.later(delay_s, lambda: node.workers._run(job)))
    if kind is JobKind.READ_COPIES:
        keep_busy(site, node)
    site.after(lambda: site.shut_down(node))
    assert not node.is_up
    site.assert_readable(site.followers[1], filled[node])


def test_a_node_exits_although_its_worker_is_busy_for_ever():
    site = Site()
    site.fill()
    node = site.followers[0]
    before_job(node, JobKind.READ_COPIES, lambda _job: keep_busy(site, node))
    site.shut_down(node)
    assert site.world.run_until(lambda: not node.is_up, BUSY_TIMEOUT_S + 2.0)


@pytest.mark.parametrize(
    ("is_drained", "kind"), [(False, JobKind.SCAN_COPIES), (False, JobKind.FREEZE), (True, JobKind.FREEZE)]
)
def test_the_leader_records_that_a_hanging_node_has_not_handed_over_its_records(is_drained, kind):
    site = Site()
    filled, node = site.fill(), site.followers[0]
    before_job(node, kind, lambda _job: None)
    if is_drained:
        site.send_control(node, Control.DISABLE_NODE)
    assert "directory rebuild of" in site.stop(node)
    events = site.leader.node.state.history.events
    assert [each.pnn for each in events if each.kind == RECORDS_LOST] == [node.pnn]
    site.assert_readable(site.leader, filled[site.followers[1]])


def test_the_leader_records_that_a_banned_node_has_not_offered_its_copy():
    site = Site()
    site.fill()
    node = site.followers[0]
    before_job(node, JobKind.FREEZE, lambda job: site.world.later(0.3, lambda: node.workers._run(job)))
    log = site.after(lambda: site.send_control(node, Control.SET_BAN_STATE, BanState(node.pnn, 60).pack()))
    assert f"the last changes of node {node.pnn} to database {DB:#010x} may be lost" in log
    assert RECORDS_LOST in [each.kind for each in site.leader.node.state.history.events]


def test_the_records_of_a_stopped_node_survive_the_loss_of_an_adopter_at_its_commit():
    site = Site()
    filled, (stopped, adopter) = site.fill(), site.followers
    before_job(adopter, JobKind.COMMIT, lambda _job: adopter.power_off())
    site.stop(stopped)
    site.assert_readable(site.leader, filled[stopped])


def test_sessions_that_outlive_the_absence_of_their_node_keep_their_opens_through_the_next_loss():
    site = Site()
    filled, (node, other) = site.fill(), site.followers
    connection = Connection(SockAddr("10.0.0.99", 40000), SockAddr("10.0.0.2", 445))
    site.client(node).ask(Control.TCP_CLIENT, connection.pack())
    site.stop(node)
    site.resume(node)
    assert "directory rebuild of" in site.after(other.power_off)
    site.assert_readable(node, filled[node])


def test_records_from_a_full_rebuild_are_found_by_a_joiner_after_their_owner_is_lost():
    site = Site()
    filled, joiner = site.fill(), site.followers[0]
    site.stop(joiner)
    site.after(lambda: site.request_recovery(site.leader))
    site.resume(joiner)
    site.after(site.leader.power_off)
    site.assert_readable(joiner, *filled.values())


@pytest.mark.parametrize(
    "kind", [JobKind.SCAN_COPIES, JobKind.ADD_REPORT, JobKind.ADD_ORPHANS, JobKind.STORE_DIRECTORY]
)
def test_a_failed_step_leads_to_a_full_rebuild_in_the_same_recovery(kind):
    site = Site()
    filled = site.fill()
    fail_job(site.followers[1], kind)
    log = site.stop(site.followers[0])
    assert "full rebuild of locking.tdb: the directory rebuild has failed" in log
    assert log.count("recovery begins") == 1
    site.assert_readable(site.followers[1], *filled.values())
    assert "directory rebuild of" in site.resume(site.followers[0])


def test_a_failed_step_is_logged_although_the_full_rebuild_fails_too():
    site = Site()
    site.fill()
    stopped, broken = site.followers

    def fail_twice(job):
        fail_job(broken, JobKind.WIPE)
        broken.workers._reply(job, True, 5, b"", "the scan is broken")

    before_job(broken, JobKind.SCAN_COPIES, fail_twice)
    before, failed, _ = site.stop(stopped).partition("recovery failed")
    assert failed
    assert f"the directory rebuild has failed on node {broken.pnn}: the scan is broken" in before


def test_no_record_is_lost_if_only_one_node_commits():
    site = Site()
    filled = site.fill()
    fail_job(site.followers[1], JobKind.COMMIT)
    assert "full rebuild of locking.tdb" in site.stop(site.followers[0])
    site.assert_readable(site.leader, *filled.values())


def test_a_member_that_has_missed_a_full_rebuild_gets_its_records_back_from_the_next_leader():
    site = Site()
    filled, (late, other) = site.fill(), site.followers

    def miss(job):
        site.world.later(0.01, site.leader.power_off)
        site.world.later(0.02, lambda: late.workers._reply(job, True, 5, b"", "it is broken"))

    before_job(late, JobKind.COMMIT, miss)
    site.after(lambda: site.request_recovery(site.leader))
    site.after(other.power_off)
    site.assert_readable(late, filled[late])


def _set_tunable(site, _patch):
    state = site.leader.node.state
    state.set_tunables(state.configured_tunables.replaced("RecoverFullRebuild", 1))


def _make_older(site, patch):
    right, older = State.has_feature, (site.followers[0].pnn, DIRECTORY_REBUILD)
    patch.setattr(State, "has_feature", lambda self, *asked: asked != older and right(self, *asked))


def _allow_read_only_copies(site, _patch):
    site.client(site.followers[1]).ask(Control.SET_DB_READONLY, U32.pack(DB))


def _store_handle(site, _patch):
    node = site.followers[1]
    node.records.tdb(DB).store(
        b"handle", RecordHeader(1, node.pnn, flags=RecordFlag.PERSISTENT).pack() + b"x"
    )


def _make_two_owners(site, _patch):
    for node in site.nodes:
        node.records.tdb(DB).store(b"twice", RecordHeader(1, node.pnn).pack() + b"x")


def _restore(site, _patch):
    client, transaction = site.client(site.leader), TransDb(DB, site.leader.node.state.generation).pack()
    client.ask(Control.DB_FREEZE, U32.pack(DB))
    client.ask(Control.DB_TRANSACTION_START, transaction)
    client.ask(Control.DB_TRANSACTION_COMMIT, transaction)
    client.ask(Control.DB_THAW, U32.pack(DB))


@pytest.mark.parametrize(
    ("prepare", "reason"),
    [
        (_set_tunable, "RecoverFullRebuild"),
        (_make_older, "older release"),
        (_allow_read_only_copies, "read-only copies"),
        (_store_handle, "persistent handles"),
        (_make_two_owners, "both own b'twice'"),
        (_restore, "restored"),
    ],
)
def test_the_log_says_why_a_rebuild_is_full(prepare, reason, monkeypatch):
    site = Site()
    filled = site.fill()
    prepare(site, monkeypatch)
    (line,) = [each for each in site.stop(site.followers[0]).splitlines() if "rebuild of locking" in each]
    assert "full rebuild" in line and reason in line
    assert all(site.owned(site.leader).items() >= each.items() for each in filled.values())


def test_the_command_recover_asks_for_one_full_rebuild():
    site = Site()
    site.fill()
    client = site.client(site.followers[0])
    log = site.after(lambda: client.ask(Control.SET_RECMODE, U32.pack(RecoveryMode.ACTIVE)))
    assert "a command has asked for the recovery" in log
    assert "directory rebuild of" in site.stop(site.followers[0])


def test_empty_records_and_their_pointers_are_vacuumed_after_a_directory_rebuild():
    site = Site()
    for node, records in site.fill().items():
        site.write(node, dict.fromkeys(records, b""))
    site.stop(site.followers[0])
    site.resume(site.followers[0])
    site.world.run(130.0)
    assert [list(node.records.tdb(DB).traverse()) for node in site.nodes] == [[], [], []]


@pytest.mark.parametrize("is_mutant", [False, True], ids=["two passes", "node by node"])
def test_only_vacuuming_node_by_node_brings_a_closed_open_back(is_mutant, monkeypatch):
    if is_mutant:
        directory_mistakes.vacuuming_deletes_node_by_node(monkeypatch)
    site = Site()
    opener, other, lmaster = site.nodes
    key = next(
        key for key in (b"%d" % each for each in range(99)) if lmaster.records.lmaster_of(DB, key) == 2
    )
    site.write(opener, {key: b"open"})
    site.read(other, [key])
    site.write(opener, {key: b""})
    while opener.records.tdb(DB).fetch(key) is not None:
        site.world.step()
    site.after(lmaster.power_off)
    assert site.read(opener, [key]) == {key: b"open" if is_mutant else b""}


@pytest.mark.parametrize("call", [CallId.FETCH, CallId.FETCH_WITH_HEADER])
def test_smbstatus_reads_records_without_taking_them_from_their_owners(call):
    site = Site()
    owner, reader = site.followers
    records, client = site.fill()[owner], site.client(reader)
    reader.step(ClientConnected(client._client_id, 4711, 0, "smbstatus"))
    for key, data in records.items():
        client.send(ReqCall(0, 0, 0, client.reqid, 0, DB, call, 0, key, b""))
        client.wait()
        header = replace(RecordHeader.unpack(owner.records.tdb(DB).fetch(key)), dmaster=reader.pnn)
        assert client.reply.data == (data if call is CallId.FETCH else header.pack() + data)
    assert site.owned(owner) == records


def _busiest_bytes(nodes, *, is_full):
    site = Site(nodes)
    site.fill(48_000 // nodes, size=240)
    counters = site.network.sent_bytes, site.network.received_bytes
    for counter in counters:
        counter.clear()
    if is_full:
        _set_tunable(site, None)
    site.stop(site.followers[0])
    site.resume(site.followers[0])
    return max(max(counter.values()) for counter in counters)


@pytest.mark.long
def test_the_bytes_of_the_busiest_node_do_not_grow_with_the_cluster():
    of_sixteen = _busiest_bytes(16, is_full=False)
    assert of_sixteen <= 1.5 * _busiest_bytes(3, is_full=False)
    assert of_sixteen <= _busiest_bytes(16, is_full=True) / 20
