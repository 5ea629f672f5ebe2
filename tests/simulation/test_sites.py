# SPDX-License-Identifier: GPL-3.0-or-later
"""A cluster over two sites loses nothing, and its main site does not wait for the line."""

from __future__ import annotations

import struct
from dataclasses import replace

import pytest

from ctdbpy.core.messaging.requests import refuse
from ctdbpy.core.records.remote_commits import RemoteCommits
from ctdbpy.core.sites.reclaims import RecordReclaimer
from ctdbpy.sim.checkers.invariants import persistent_value
from ctdbpy.sim.cluster import SimCluster
from ctdbpy.sim.machine import locks, network
from ctdbpy.sim.runs import run
from ctdbpy.sim.testbed import DATABASE, LOSSLESS_FAULTS
from ctdbpy.sim.workloads.clients import CounterClient, SimClient
from ctdbpy.wire import packets
from ctdbpy.wire.codecs import U32
from ctdbpy.wire.constants import CallFlag, CallId, RecordFlag
from ctdbpy.wire.controls import Control
from ctdbpy.wire.records import RecordHeader, db_id_of
from ctdbpy.wire.srvids import SRVID_LIVING
from ctdbpy.wire.structures import DbVacuum, PidSrvid

pytestmark = pytest.mark.release


def working(nodes: int = 3, remote: int = 1) -> SimCluster:
    cluster = SimCluster(1, nodes=nodes, remote=remote, clients=2)
    cluster.boot()
    cluster.world.run(3.0)
    return cluster


def generations(cluster: SimCluster) -> set[int]:
    return {node.node.state.generation for node in cluster.nodes}


@pytest.mark.parametrize(("nodes", "remote"), [(2, 1), (3, 1), (4, 1), (5, 2)])
@pytest.mark.parametrize("seed", [1, pytest.param(2, marks=pytest.mark.long)])
def test_all_faults_lose_nothing(seed: int, nodes: int, remote: int) -> None:
    assert run(seed, nodes=nodes, remote=remote, addresses=2, fencing=seed == 2).changes > 100


def test_a_remote_node_learns_an_agreement_that_the_leader_makes_alone() -> None:
    cluster = run(1098, nodes=3, remote=1, resizing=True)
    assert len({node.node.state.quorum_config for node in cluster.history.present}) == 1


def test_a_remote_node_that_is_not_taken_in_yet_shuts_down_at_once() -> None:
    cluster = working()
    before, far = generations(cluster), cluster.nodes[2]
    cluster.request_recovery(cluster.nodes[0])
    assert cluster.world.run_until(lambda: far.node.state.generation not in before, 3.0)
    assert far.node.state.is_recovering
    cluster.shut_down(far)
    assert cluster.world.run_until(lambda: not far.is_up, 1.0)


def test_orderly_changes_keep_even_what_only_a_remote_node_has() -> None:
    assert run(1, remote=1, only=LOSSLESS_FAULTS).history.is_lossless


@pytest.mark.parametrize(("nodes", "remote"), [(3, 1), (4, 2)])
def test_a_line_is_cut_and_mended_without_a_recovery(nodes: int, remote: int) -> None:
    cluster = working(nodes, remote)
    before, far = generations(cluster), cluster.nodes[-1]
    cluster.network.cut_wan()
    assert not cluster.world.run_until(lambda: cluster.nodes[0].node.state.is_recovering, 4.0)
    assert far.node.state.lease.suspended
    assert persistent_value(cluster.nodes[0]) > persistent_value(far)
    cluster.heal_and_verify()
    assert generations(cluster) == before


class Reader(SimClient):
    """Asks once for a read-only copy of the record `shared`."""

    def on_reply(self, packet: packets.ReplyControl | packets.ReplyCall) -> None:
        if isinstance(packet, packets.ReplyControl):
            flags = CallFlag.WANT_READONLY
            self.send(
                packets.ReqCall(0, 0, 0, self.reqid, flags, self.db_id, CallId.FETCH, 0, b"shared", b"")
            )


@pytest.mark.parametrize(("owner", "reader"), [(0, 2), (2, 0)])
def test_both_sites_share_a_record_read_only_until_the_line_is_cut(owner: int, reader: int) -> None:
    cluster, db_id = working(), db_id_of(DATABASE)

    def write(pnn: int) -> list[int]:
        counters: list[int] = []
        client = CounterClient(
            cluster.nodes[pnn], DATABASE, [b"shared"], lambda *told: counters.append(told[-1])
        )
        assert cluster.world.run_until(lambda: bool(counters), 3.0)
        client.is_dead = True
        return counters

    def has_copy() -> bool:
        record = cluster.nodes[reader].records.tdb(db_id).fetch(b"shared")
        return bool(record and RecordHeader.unpack(record).flags & RecordFlag.RO_HAVE_READONLY)

    for node in cluster.nodes:
        cluster.send_control(node, Control.SET_DB_READONLY, U32.pack(db_id))
    last = write(owner)[-1]
    Reader(cluster.nodes[reader], DATABASE, Control.DB_ATTACH)
    assert cluster.world.run_until(has_copy, 1.0)
    cluster.network.cut_wan()
    assert write(1)[0] == last + 1
    assert not has_copy() or cluster.nodes[reader].workers.is_locked(db_id)
    cluster.heal_and_verify()
    assert not has_copy()


class Asker(SimClient):
    """Sends single requests, and waits for each answer."""

    def __init__(self, cluster: SimCluster, pnn: int, name: str = DATABASE, pid: int = 0) -> None:
        super().__init__(cluster.nodes[pnn], name, Control.DB_ATTACH, pid)
        self._wait()

    def on_reply(self, packet: packets.ReplyControl | packets.ReplyCall) -> None:
        self.status, self.answered_s = packet.status, self.world.now_s

    def fetch_s(self, key: bytes) -> float:
        began_s, flags = self.world.now_s, CallFlag.IMMEDIATE_MIGRATION
        self.send(packets.ReqCall(0, 0, 0, self.reqid, flags, self.db_id, CallId.NULL, 0, key, b""))
        self._wait()
        return self.answered_s - began_s

    def finds_process(self, pnn: int) -> bool:
        data = PidSrvid(4711, 1).pack()
        self.send(packets.ReqControl(0, pnn, 0, self.reqid, Control.CHECK_PID_SRVID, 0, 0, 0, data))
        self._wait()
        return self.status == 0

    def _wait(self) -> None:
        assert self.world.run_until(lambda: self.waiting_since_s is None, 3.0, step_s=0.001)


@pytest.mark.parametrize(("here", "there"), [(0, 2), (1, 2), (2, 0), (2, 1)])
def test_the_liveness_hint_of_an_earlier_build_changes_nothing(
    here: int, there: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(network, "WAN_LOSS", 0.0)
    cluster = working()
    holder, waiter = Asker(cluster, here, "locking.tdb"), Asker(cluster, there, "locking.tdb", pid=4711)
    before = generations(cluster)
    waiter.fetch_s(b"file")
    waiter.node.records.send_message(here, SRVID_LIVING, struct.pack("=IQI", 4711, 1, there) + b"file")
    assert holder.fetch_s(b"file") < 0.3
    assert not holder.finds_process(there)
    waiter.control(Control.REGISTER_SRVID, b"", srvid=1)
    assert holder.finds_process(there)
    assert waiter.fetch_s(b"file") < 0.3
    assert generations(cluster) == before


def test_an_empty_record_that_is_used_again_stays_at_the_remote_site_until_a_full_vacuum_run() -> None:
    cluster = SimCluster(1, nodes=3, remote=1, clients=1)
    cluster.boot()
    asker = Asker(cluster, 2, "locking.tdb")

    def remaining() -> list[bytes]:
        cluster.world.run(3 * asker.node.node.state.tunables.vacuum_interval)
        return [key for key, _ in asker.node.records.tdb(asker.db_id).traverse()]

    asker.fetch_s(b"twice")
    assert not remaining()
    asker.fetch_s(b"twice")
    asker.fetch_s(b"once")
    assert remaining() == [b"twice"]
    cluster.send_control(asker.node, Control.DB_VACUUM, DbVacuum(asker.db_id, True).pack())
    assert not remaining()


@pytest.mark.parametrize(("key_bytes", "searches"), [(24, False), (1000, True)])
def test_records_are_back_soon_after_a_cut(
    key_bytes: int, searches: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(network, "WAN_LOSS", 0.0)
    if not searches:
        monkeypatch.delattr(RecordReclaimer, "_search")
    cluster, key = working(), b"k" * key_bytes
    before, askers = generations(cluster), [Asker(cluster, pnn) for pnn in range(3)]
    # Now the line counts as steady.
    cluster.world.run(10.0)
    for pnn in (2, 0, 2, 1, 2):
        askers[pnn].fetch_s(key)
    cluster.network.cut_wan()
    # Half a round trip, a lease and an interval: docs/decisions/020.
    assert askers[0].fetch_s(key) < 0.72
    assert cluster.nodes[0].node.state.generation in before


@pytest.mark.parametrize(("here", "there"), [(0, 2), (1, 2), (2, 0)])
def test_a_broken_link_does_not_free_the_locks_of_a_node_that_may_serve(here: int, there: int) -> None:
    cluster = working()
    asker = Asker(cluster, here)
    assert not asker.finds_process(there)
    cluster.network.reject_wan(here)
    assert asker.finds_process(there), "asked before the link broke"
    assert asker.finds_process(there), "asked without a link"
    cluster.world.run(2.0)
    assert asker.finds_process(there) is not cluster.nodes[there].is_remote


def test_a_site_that_lacks_commits_is_not_promoted_beside_a_whole_main_site() -> None:
    cluster = working()
    cluster.network.cut_wan()
    cluster.world.run(2.0)
    for node in cluster.nodes[:2]:
        cluster.send_control(node, Control.STOP_NODE)
    cluster.network.heal()
    cluster.world.run(5.0)
    cluster.send_control(cluster.nodes[2], Control.PROMOTE)
    cluster.world.run(1.0)
    assert cluster.nodes[2].is_remote


@pytest.mark.parametrize(("nodes", "remote"), [(3, 1), (5, 2)])
def test_a_planned_promotion_does_not_wait_for_the_leader_timeout(nodes: int, remote: int) -> None:
    cluster = working(nodes, remote)
    far = cluster.nodes[-1]
    cluster.send_control(far, Control.PROMOTE)
    assert cluster.world.run_until(lambda: not far.is_remote, 1.0)
    assert cluster.world.run_until(lambda: not far.node.state.is_recovering, 2.0)
    cluster.heal_and_verify()


def patient() -> SimCluster:
    """Two nodes with a cluster lock, and a remote one that outlasts a gap of 15 s."""
    cluster = SimCluster(1, nodes=3, remote=1, pause_tolerance_s=15)
    cluster.boot()
    cluster.world.run(15.0)
    return cluster


def test_the_free_lock_of_a_dead_leader_does_not_ban_a_remote_node() -> None:
    cluster = patient()
    *main, far = cluster.nodes
    for node in main:
        node.power_off()
    assert not cluster.world.run_until(lambda: bool(far.node.state.lock.doubt), 14.0)


def test_a_site_that_was_left_out_for_its_lock_can_be_promoted() -> None:
    cluster = patient()
    *main, far = cluster.nodes
    cluster.lock.rename(far)
    assert cluster.world.run_until(lambda: far.node.state.is_inactive, 20.0)
    for node in main:
        node.power_off()
    cluster.world.run(20.0)
    # The promoted site leads with its own lock, which the checkers forbid.
    cluster.checkers = ()
    cluster.send_control(far, Control.PROMOTE)
    assert cluster.world.run_until(lambda: not far.node.state.is_recovering, 60.0)


@pytest.mark.parametrize("check_s", [0.02, 3.0])
@pytest.mark.parametrize("restarts", [False, True])
def test_an_old_main_site_serves_only_with_the_cluster_lock_of_the_promoted_one(
    restarts: bool, check_s: float, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster = SimCluster(1, nodes=4, remote=1)
    cluster.lock.is_used_with_majority = True
    *old, promoted = cluster.nodes
    # Both sites serve during the cut, which the checkers forbid.
    cluster.checkers = ()
    for node in cluster.nodes:
        node.boot()
    cluster.converge()
    cluster.network.cut_wan()
    cluster.world.run(2.0)
    cluster.lock.rename(promoted)
    cluster.send_control(promoted, Control.PROMOTE)
    assert cluster.world.run_until(lambda: not promoted.node.state.is_recovering, 10.0)
    monkeypatch.setattr(locks, "HELPER_S", (check_s, check_s))
    for node in old if restarts else ():
        node.crash()
        node.boot()
    cluster.network.heal()

    def serving() -> list[bool]:
        return [node.is_remote and not node.node.state.is_recovering for node in old]

    assert not cluster.world.run_until(lambda: any(serving()), 15.0)
    for node in old:
        cluster.lock.rename(node)
    assert cluster.world.run_until(lambda: all(serving()), 40.0)


def test_a_missed_commit_is_made_up_without_a_recovery(monkeypatch: pytest.MonkeyPatch) -> None:
    async def miss(*_arguments: object):
        monkeypatch.undo()
        return refuse("no space left on device")

    cluster = working()
    before = generations(cluster)
    monkeypatch.setattr(RemoteCommits, "_store_next", miss)
    cluster.heal_and_verify()
    assert RemoteCommits._store_next is not miss
    assert generations(cluster) == before


@pytest.mark.parametrize("way_s", [0.005, 0.3])
def test_time_limits_follow_the_round_trip(way_s: float, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(network, "WAN_DELAY_S", (way_s, way_s * 1.1))
    cluster = working()
    assert not cluster.world.run_until(lambda: cluster.nodes[2].node.state.is_recovering, 10.0)
    assert cluster.nodes[0].node.state.sites.extra_timeout_s == {2: pytest.approx(2.1 * way_s, abs=0.05)}


def test_a_node_without_the_lmaster_role_gets_commits() -> None:
    cluster = working(remote=0)
    cluster.send_control(cluster.nodes[2], Control.SET_LMASTERROLE, U32.pack(0))
    cluster.world.run(2.0)
    before = generations(cluster)
    cluster.heal_and_verify()
    assert cluster.nodes[0].node.state.lmasters == (0, 1)
    assert generations(cluster) == before


def test_a_cluster_gets_sites_while_it_serves(monkeypatch: pytest.MonkeyPatch) -> None:
    cluster = working(4, 0)
    lines = cluster.nodes[0].nodes_file()
    placed = tuple(replace(each, site="ab"[each.pnn == 3], is_remote=each.pnn == 3) for each in lines)
    for node in cluster.nodes:
        assert not cluster.nodes[3].is_remote, "all nodes have to know first"
        monkeypatch.setattr(node, "nodes_file", lambda: placed)
        cluster.send_control(node, Control.RELOAD_NODES_FILE)
        cluster.world.run(1.5)
    cluster.heal_and_verify()
    assert [node.is_remote for node in cluster.nodes] == [False, False, False, True]
    assert cluster.nodes[3].node.state.lmasters == (0, 1, 2)


@pytest.mark.parametrize("end", ["promoted", "link returns", "confirmed"])
def test_a_main_site_that_starts_without_the_wan_link_waits(end: str) -> None:
    cluster = SimCluster(1, nodes=4, remote=1)
    *main, far = cluster.nodes
    for node in cluster.nodes:
        node.boot()
    cluster.converge()
    cluster.world.run(1.0)
    for node in cluster.nodes:
        node.power_off()
    cluster.network.cut_wan()
    far.boot()
    cluster.world.run(3.0)
    if end == "promoted":
        cluster.send_control(far, Control.PROMOTE)
        assert cluster.world.run_until(lambda: not far.node.state.is_recovering, 10.0)
        # The old site elects a leader of its own, which the checkers forbid.
        cluster.checkers = ()
    for node in main:
        node.boot()

    def serving() -> list[bool]:
        return [not node.node.state.is_recovering for node in main]

    assert not cluster.world.run_until(lambda: any(serving()), 15.0)
    if end == "confirmed":
        cluster.send_control(next(each for each in main if each.node.state.is_leader), Control.ACCEPT_STALE)
    else:
        cluster.network.heal()
    assert cluster.world.run_until(lambda: any(serving()), 20.0)
    assert main[serving().index(True)].is_remote is (end == "promoted")
    assert cluster.world.run_until(lambda: all(serving()), 20.0)
