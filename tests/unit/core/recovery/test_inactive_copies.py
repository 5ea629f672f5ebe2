# SPDX-License-Identifier: GPL-3.0-or-later
"""Records that only a banned or stopped node had are not lost: the next recovery fetches them there."""

from __future__ import annotations

import pytest

from ctdbpy.core.effects import Exit, Log
from ctdbpy.core.inputs import MessageArrived, ShutdownRequested
from ctdbpy.core.membership.graceful_leave import TIMEOUT_S
from ctdbpy.core.messaging.requests import ControlReply
from ctdbpy.core.procedures import Promise
from ctdbpy.core.progress import LEAVING_STEP_TIMEOUT_S
from ctdbpy.core.recovery.inactive_copies import copies_to_merge
from ctdbpy.wire.constants import INVALID_GENERATION, RunState
from ctdbpy.wire.controls import Control
from ctdbpy.wire.records import RecordHeader
from ctdbpy.wire.srvids import SRVID_TAKEOVER_RUN
from ctdbpy.wire.structures import BanState, SrvidMessage
from tests.unit.core.clusters import Cluster
from tests.unit.core.fakes import Harness, of_kind
from tests.unit.core.test_clusters import VOLATILE, agree, attach, stored
from tests.unit.core.test_quorum import running

DB = 7


def change(cluster: Cluster, pnn: int, key: bytes, value: bytes, rsn: int = 9) -> None:
    """A client of this node has changed a record. No other node has the new value."""
    db_id = next(iter(cluster.nodes[pnn].node.state.databases))
    records = cluster.nodes[pnn].records.databases[db_id].records
    records[key] = RecordHeader(rsn, pnn, 0, 0).pack() + value


@pytest.mark.parametrize("pnn", [0, 2])
def test_the_last_changes_of_a_stopped_node_are_kept(pnn: int) -> None:
    """Node 2 leads."""
    cluster = running()
    change(cluster, pnn, b"k", b"only here")
    assert cluster.ask(pnn, Control.STOP_NODE)[0] == 0
    cluster.advance(3)
    others = [each for each in range(3) if each != pnn]
    agree(cluster, *others)
    for each in others:
        assert stored(cluster, each, VOLATILE)[b"k"].endswith(b"only here")


def test_the_last_changes_of_a_banned_node_are_kept() -> None:
    cluster = running()
    change(cluster, 0, b"k", b"only here")
    assert cluster.ask(0, Control.SET_BAN_STATE, BanState(0, 60).pack())[0] == 0
    cluster.advance(3)
    agree(cluster, 1, 2)
    assert stored(cluster, 1, VOLATILE)[b"k"].endswith(b"only here")


def test_a_node_that_is_stopped_and_continued_at_once_loses_nothing() -> None:
    cluster = running()
    change(cluster, 0, b"k", b"only here")
    assert cluster.ask(0, Control.STOP_NODE)[0] == 0
    assert cluster.ask(0, Control.CONTINUE_NODE)[0] == 0
    cluster.advance(5)
    agree(cluster, 0, 1, 2)
    assert stored(cluster, 2, VOLATILE)[b"k"].endswith(b"only here")


def test_later_changes_of_the_others_are_not_undone() -> None:
    cluster = running()
    change(cluster, 0, b"k", b"old")
    cluster.ask(0, Control.STOP_NODE)
    cluster.advance(3)
    for pnn in (1, 2):
        change(cluster, pnn, b"k", b"new", rsn=3)
    # Recoveries while the node is stopped, and the one in which it returns.
    cluster.nodes[1].node.state.request_recovery("a test")
    cluster.advance(3)
    cluster.ask(0, Control.CONTINUE_NODE)
    cluster.advance(5)
    agree(cluster, 0, 1, 2)
    for pnn in range(3):
        assert stored(cluster, pnn, VOLATILE)[b"k"].endswith(b"new")


def test_a_stopped_node_that_does_not_send_its_copy_delays_the_others_only_briefly(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    cluster = running()
    change(cluster, 0, b"k", b"only here")

    async def hang(*_: object) -> ControlReply:
        return await Promise[ControlReply]()

    monkeypatch.setattr(cluster.nodes[0].node.components.freezes, "pull_inactive_copy", hang)
    cluster.ask(0, Control.STOP_NODE)
    cluster.advance(2)
    agree(cluster, 1, 2)
    lines = [line.text for line in of_kind(cluster.nodes[2].effects, Log)]
    assert any("the last changes of node 0 to database" in line and "may be lost" in line for line in lines)


def test_a_persistent_database_is_never_left() -> None:
    """Its copies differ by whole transactions, and must not be merged record by record."""
    harness = Harness()
    harness.attach("secrets.tdb", Control.DB_ATTACH_PERSISTENT)
    harness.attach("locking.tdb")
    current = harness.node.state.generation
    harness.ask(Control.STOP_NODE)
    state = harness.node.state
    for database in state.databases.values():
        # A commit that was under way ends now.
        state.set_db_generation(database, current)
    left = {each.name: each.inactive_generation for each in state.databases.values()}
    assert left == {"secrets.tdb": INVALID_GENERATION, "locking.tdb": current}


def test_copies_of_the_members_generation_count() -> None:
    copies = {1: {DB: 50}, 2: {DB: 40}}
    left = {0: {DB: 50}, 3: {DB: 40}, 4: {DB: 60}}
    assert copies_to_merge(left, copies, copies) == {0: frozenset({DB})}
    # The leader knows that other nodes began generation 50.
    worth = {1: {DB: INVALID_GENERATION}, 2: {DB: 40}}
    assert copies_to_merge(left, copies, worth) == {3: frozenset({DB})}


def test_without_a_valid_copy_to_compare_with_none_counts() -> None:
    copies = {1: {DB: INVALID_GENERATION}, 2: {DB: INVALID_GENERATION}}
    left = {1: {DB: 50}, 2: {DB: 60}}
    assert copies_to_merge(left, copies, copies) == {}
    assert copies_to_merge({}, copies, copies) == {}


def test_a_stopped_node_freezes_a_database_that_another_node_attaches_late() -> None:
    """Otherwise it would never be still, and its programs could change that database."""
    cluster = running()
    assert cluster.ask(0, Control.STOP_NODE)[0] == 0
    cluster.advance(3)
    db_id = attach(cluster, 1, "late.tdb", Control.DB_ATTACH)
    database = cluster.nodes[0].node.state.databases[db_id]
    assert database.is_frozen
    assert database.is_invalid


def test_a_node_that_loses_its_lease_while_it_starts_does_not_trust_its_copies() -> None:
    """Others may recover without it. As the next leader, it would take their newer copies for stale."""
    cluster = running()
    state = cluster.nodes[0].node.state
    state.runstate = RunState.FIRST_RECOVERY
    assert state.membership.trusted_generations
    cluster.cut(0, 1)
    cluster.cut(0, 2)
    assert not state.membership.trusted_generations


def test_a_node_that_shuts_down_stays_until_a_slow_recovery_has_its_last_changes():
    cluster = running()
    change(cluster, 0, b"k", b"only here")
    cluster.nodes[1].hold_jobs = True
    cluster.give(0, ShutdownRequested("a test"))
    cluster.advance(1)
    assert not of_kind(cluster.nodes[0].effects, Exit)
    cluster.release(1)
    assert of_kind(cluster.nodes[0].effects, Exit)
    cluster.kill(0)
    cluster.advance(3)
    agree(cluster, 1, 2)
    assert stored(cluster, 1, VOLATILE)[b"k"].endswith(b"only here")


@pytest.mark.parametrize("is_clean", [True, False])
def test_a_node_that_exits_during_a_takeover_run_is_an_error_only_after_a_crash(is_clean):
    cluster = running()
    leaving, leader = cluster.nodes[0], cluster.nodes[2]
    leader.effects.clear()
    if is_clean:
        leaving.hold_events = True
        cluster.give(0, ShutdownRequested("a test"))
    # The node no longer answers at the end of a run, and then its links close.
    deliver = cluster._to

    def drop_last_step(source, target, happened):
        if (
            target != 0
            or getattr(getattr(happened, "control", None), "opcode", None) != Control.IPREALLOCATED
        ):
            deliver(source, target, happened)

    cluster._to = drop_last_step
    cluster.give(2, MessageArrived(1, SRVID_TAKEOVER_RUN, SrvidMessage(1, 0).pack()))
    cluster.advance(0.2)
    cluster.kill(0)
    cluster.advance(3)
    lines = [line.text for line in of_kind(leader.effects, Log)]
    assert any("takeover run failed" in line for line in lines) is not is_clean
    assert not any("may be lost" in line for line in lines)


@pytest.mark.parametrize(("is_asked", "timeout_s"), [(False, TIMEOUT_S), (True, LEAVING_STEP_TIMEOUT_S)])
def test_a_shutdown_ends_although_the_others_do_not_recover(is_asked, timeout_s, monkeypatch):
    cluster = running()
    cluster.nodes[2].hold_jobs = True
    if not is_asked:
        monkeypatch.setattr(cluster.nodes[2].node.components.recovery, "_survey", lambda *_: Promise())
    cluster.give(0, ShutdownRequested("a test"))
    cluster.advance(timeout_s - 0.5)
    assert not of_kind(cluster.nodes[0].effects, Exit)
    cluster.advance(1)
    assert of_kind(cluster.nodes[0].effects, Exit)
