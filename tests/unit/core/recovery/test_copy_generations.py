# SPDX-License-Identifier: GPL-3.0-or-later
"""Only copies of the latest generation count in a recovery, so no stale or empty copy may seem the latest."""

from __future__ import annotations

from ctdbpy.core.recovery.generations import is_later, next_generation
from ctdbpy.wire.codecs import U32
from ctdbpy.wire.constants import INVALID_GENERATION, RecoveryMode
from ctdbpy.wire.controls import Control
from ctdbpy.wire.structures import DbGenerations, TransDb, VnnMap
from tests.unit.core.fakes import Harness
from tests.unit.core.three_nodes import LEADER, ThreeNodes


def generations(data):
    return {each.db_id: each.generation for each in DbGenerations.unpack(data).entries}


def generation_of_map(harness):
    return VnnMap.unpack(harness.ask(Control.GETVNNMAP).data).generation


def test_a_node_reports_the_generation_of_a_copy_only_after_its_commit_has_ended():
    """The leader that asked for the commit may be gone, and the next one compares the copies."""
    harness = Harness()
    db_id = harness.attach()
    client_id = harness.connect(8)
    harness.pause_recoveries()
    new = generation_of_map(harness) + 1
    transaction = TransDb(db_id, new).pack()
    assert harness.ask(Control.DB_FREEZE, U32.pack(db_id)).status == 0
    assert harness.ask(Control.DB_TRANSACTION_START, transaction).status == 0
    harness.hold_jobs = True
    harness.send(client_id, Control.DB_TRANSACTION_COMMIT, transaction)
    reqid, _ = harness.send(client_id, Control.GET_DB_GENERATIONS)
    harness.release_jobs()
    (reply,) = harness.replies(harness.effects, reqid)
    assert generations(reply.data) == {db_id: new}


def test_a_node_that_was_stopped_begins_a_later_generation_than_its_last_one():
    harness = Harness()
    # No time passes, so generations run ahead of the clock.
    for _ in range(3):
        harness.ask(Control.SET_RECMODE, U32.pack(RecoveryMode.ACTIVE))
    last = generation_of_map(harness)
    harness.ask(Control.STOP_NODE)
    harness.ask(Control.CONTINUE_NODE)
    assert harness.ask(Control.GET_RECMODE).status == RecoveryMode.NORMAL
    assert is_later(generation_of_map(harness), last)


def test_an_empty_copy_that_a_recovery_attaches_has_no_generation_until_it_is_filled():
    cluster = ThreeNodes()
    cluster.kill(0)
    cluster.advance(3)
    cluster.delay(LEADER, 0, Control.DB_FREEZE)
    cluster.restart(0)
    cluster.advance(1)
    status, data = cluster.ask(0, Control.GET_DB_GENERATIONS)
    assert status == 0
    assert generations(data) == {cluster.db_id: INVALID_GENERATION}


def test_a_restarted_node_begins_a_later_generation_after_many_quick_recoveries():
    """After the restart only the wall clock says which generations have been used."""
    harness = Harness()
    for _ in range(10):
        harness.ask(Control.SET_RECMODE, U32.pack(RecoveryMode.ACTIVE))
        harness.advance(0.05)
    restarted = Harness(start=False)
    restarted.now_s = harness.now_s
    restarted.begin()
    assert is_later(generation_of_map(restarted), generation_of_map(harness))


def test_two_leaders_that_know_the_same_generation_begin_different_ones():
    """One of them may have been cut off in a recovery of which the next leader knows nothing."""
    known = next_generation(INVALID_GENERATION, 1_800_000_000, 0, 3)
    assert len({next_generation(known, 1_800_000_001, pnn, 3) for pnn in range(3)}) == 3
