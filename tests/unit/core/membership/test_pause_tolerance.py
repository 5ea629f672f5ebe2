# SPDX-License-Identifier: GPL-3.0-or-later
"""What PauseTolerance changes in one node. tests/simulation/test_pauses.py has the whole cluster."""

from __future__ import annotations

from ctdbpy.core.inputs import EventEnded, Paused
from ctdbpy.core.quorum import Quorum
from ctdbpy.wire.codecs import U32
from ctdbpy.wire.constants import NodeFlag
from ctdbpy.wire.controls import Control, encode_request
from ctdbpy.wire.extensions import TrialRequest, TrialStep
from ctdbpy.wire.structures import TunableValue
from ctdbpy.wire.timeouts import extended
from ctdbpy.wire.tunables import Tunables
from tests.unit.core.events.test_health import BAD
from tests.unit.core.fakes import Harness
from tests.unit.core.membership.election.test_locked_clusters import running, serving


def tolerate(harness: Harness, seconds: int) -> None:
    harness.ask(Control.SET_TUNABLE, TunableValue("PauseTolerance", seconds).pack())


def test_without_a_tolerance_all_timeouts_are_as_given() -> None:
    given = Tunables(heartbeat_limit=50, keepalive_interval=0, pause_tolerance=0)
    assert extended(given) == given


def test_administrators_see_the_tunables_that_they_have_set() -> None:
    harness = Harness()
    given = harness.node.state.tunables
    for _ in range(2):
        tolerate(harness, 10)
    assert harness.node.state.tunables.heartbeat_limit == 115
    assert (
        U32.unpack(
            harness.ask(Control.GET_TUNABLE, encode_request(Control.GET_TUNABLE, "HeartbeatLimit")).data
        )
        == 5
    )
    assert harness.ask(Control.GET_ALL_TUNABLES).data == given.pack()


def test_a_rollback_restores_the_tunables_as_they_were_set() -> None:
    harness = Harness()
    tolerate(harness, 10)
    state = harness.node.state
    before = state.configured_tunables
    harness.send(harness.connect(), Control.TRY_CONFIGURATION, TrialRequest(TrialStep.BEGIN, 1, 1).pack())
    tolerate(harness, 20)
    harness.advance(2)
    assert state.configured_tunables == before


def test_a_watchdog_that_is_too_short_is_reported() -> None:
    harness = Harness(watchdog_ms=10_000)
    tolerate(harness, 20)
    (trouble,) = harness.node.state.history.warnings
    assert "after a pause of 10 s, in spite of PauseTolerance; restart ctdbpyd" in trouble.text
    tolerate(harness, 9)
    assert harness.node.state.history.warnings == ()


def fail_monitor(harness: Harness, after_s: float) -> None:
    """Let the next monitor event fail after this time."""
    harness.hold_events, known = True, len(harness.events)
    while not (begun := [each for each in harness.events[known:] if each.name == "monitor"]):
        harness.advance(0.1)
    harness.advance(after_s)
    harness.give(EventEnded(begun[0].event_id, *BAD))


def test_a_check_that_times_out_counts_only_if_it_outlasts_the_tolerance() -> None:
    harness = Harness()
    tolerate(harness, 5)
    for _ in range(2):
        fail_monitor(harness, 10)
        assert harness.node.state.own.flags == NodeFlag(0)
    fail_monitor(harness, 10)
    assert harness.node.state.own.flags == NodeFlag.UNHEALTHY


def test_a_check_that_fails_quickly_counts_at_once() -> None:
    harness = Harness()
    tolerate(harness, 5)
    fail_monitor(harness, 0.1)
    assert harness.node.state.own.flags == NodeFlag.UNHEALTHY


def test_after_a_long_pause_a_leader_trusts_its_lock_only_while_all_nodes_are_linked() -> None:
    cluster = running(Quorum.LOCK, 2)
    for each in cluster.nodes:
        each.node.state.set_tunables(each.node.state.configured_tunables.replaced("PauseTolerance", 30))
    holder = cluster.holder
    cluster.give(1, Paused(20.0))
    cluster.advance(1)
    assert (cluster.holder, serving(cluster)) == (holder, {0, 1})
    # The file system has released the lock, and node 0 takes it.
    cluster.holder = None
    cluster.cut(0, 1)
    cluster.advance(1)
    assert 1 not in serving(cluster)
    cluster.advance(35)
    assert serving(cluster) == {0}
