# SPDX-License-Identifier: GPL-3.0-or-later
"""Events and the results of scripts while a node starts, runs and ends."""

from __future__ import annotations

import errno
import itertools

import pytest

from ctdbpy.conditions import codes
from ctdbpy.core.effects import (
    Exit,
    NotifyServiceManager,
    RunEvent,
    RunNotifyScript,
    SendMessage,
    StopEvent,
)
from ctdbpy.core.events.events import EventResult
from ctdbpy.core.events.script_reports import ScriptReports
from ctdbpy.core.inputs import EventEnded, MonitorDelayed, ShutdownRequested
from ctdbpy.core.model.parts import Part
from ctdbpy.errors import CheckError
from ctdbpy.policy.comparison import Faults
from ctdbpy.runtime.checks import tolerate_check_errors
from ctdbpy.runtime.node import Node
from ctdbpy.wire.codecs import U32
from ctdbpy.wire.constants import NodeFlag, RecoveryMode, RunState
from ctdbpy.wire.controls import Control
from ctdbpy.wire.srvids import SRVID_IPREALLOCATED, SRVID_START_IPREALLOCATE, SRVID_TAKEOVER_RUN
from ctdbpy.wire.tunables import Tunables
from tests.unit.core.clusters import Cluster
from tests.unit.core.fakes import Harness, of_kind

BAD = (errno.ENOEXEC, "event 'monitor': 50.samba failed with status 1: 'port 445'")
SLOW = (errno.ETIMEDOUT, "event 'monitor': 50.samba hung")


def names(harness: Harness) -> list[str]:
    return [event.name for event in harness.events]


def words(harness: Harness) -> list[str]:
    return [each.event for each in of_kind(harness.effects, RunNotifyScript)]


def monitors(harness: Harness, seconds: float) -> list[float]:
    """The intervals between monitor events within this many seconds."""
    begun = harness.now_s
    moments = [begun]
    while harness.now_s < begun + seconds:
        before = len(harness.events)
        harness.advance(0.25)
        moments += [harness.now_s] * names(harness)[before:].count("monitor")
    return [later - earlier for earlier, later in itertools.pairwise(moments)]


def test_events_run_in_order_while_a_node_starts() -> None:
    harness = Harness()
    assert names(harness) == [
        "init",
        "setup",
        "startrecovery",
        "recovered",
        "startup",
        "ipreallocated",
        "monitor",
        *["ipreallocated"] * (names(harness).count("ipreallocated") - 1),
    ]
    assert words(harness) == ["init", "setup", "startup", "healthy"]
    assert harness.node.state.own.flags == NodeFlag(0)


@pytest.mark.parametrize("event", ["init", "setup"])
def test_if_scripts_refuse_to_start_a_node_ends_before_other_nodes_notice_it(event: str) -> None:
    harness = Harness(start=False)
    harness.verdicts[event] = (errno.ENOEXEC, f"event '{event}': 00.ctdb failed with status 1")
    harness.begin()
    assert of_kind(harness.effects, Exit) == [
        Exit(1, f"cannot start: event '{event}': 00.ctdb failed with status 1")
    ]
    assert of_kind(harness.effects, NotifyServiceManager) == []
    assert names(harness)[-1] == event


def test_during_a_long_init_event_a_node_only_answers_questions() -> None:
    harness = Harness(start=False)
    harness.hold_events = True
    harness.begin()
    assert harness.ask(Control.GET_RUNSTATE).data == U32.pack(RunState.INIT)
    harness.advance(60)
    assert names(harness) == ["init"]
    harness.give(EventEnded(1, 0))
    assert harness.ask(Control.GET_RUNSTATE).data == U32.pack(RunState.SETUP)
    harness.give(EventEnded(2, 0))
    assert harness.ask(Control.GET_RUNSTATE).data == U32.pack(RunState.FIRST_RECOVERY)


def test_startup_runs_until_it_succeeds() -> None:
    harness = Harness(start=False)
    harness.verdicts["startup"] = (errno.ENOEXEC, "event 'startup': 50.samba failed with status 1")
    harness.begin()
    state = harness.node.state
    assert (state.runstate, state.recmode) == (RunState.STARTUP, RecoveryMode.NORMAL)
    assert "50.samba" in state.history.flag_reasons(0)[NodeFlag.UNHEALTHY].text
    harness.attach()
    harness.advance(14.9)
    assert names(harness).count("startup") == 3
    assert "monitor" not in names(harness)
    del harness.verdicts["startup"]
    harness.advance(0.2)
    assert (state.runstate, state.own.flags) == (RunState.RUNNING, NodeFlag(0))


def test_a_new_node_starts_the_scripts_that_it_has_enabled_without_a_delay() -> None:
    harness, enabled = Harness(start=False), codes.SERVICES_ENABLED(scripts="50.samba")
    harness.verdicts["startup"] = (errno.ENOEXEC, enabled.text, False, False, (enabled,))
    harness.begin()
    del harness.verdicts["startup"]
    harness.advance(1)
    assert harness.node.state.runstate is RunState.RUNNING


def test_monitor_intervals_grow_while_nothing_changes() -> None:
    harness = Harness()
    assert monitors(harness, 90) == [5, 10, 15, 15, 15, 15, 15]


def test_scripts_make_a_node_unhealthy_and_healthy_again() -> None:
    harness = Harness()
    state = harness.node.state
    harness.advance(40)
    harness.effects.clear()
    harness.verdicts["monitor"] = BAD
    harness.advance(15)
    assert state.own.flags == NodeFlag.UNHEALTHY
    assert state.history.flag_reasons(0)[NodeFlag.UNHEALTHY].text == BAD[1]
    assert words(harness) == ["unhealthy"]
    assert [each for each in of_kind(harness.effects, SendMessage) if each.srvid == SRVID_TAKEOVER_RUN]
    harness.verdicts["monitor"] = (BAD[0], "event 'monitor': 60.nfs failed with status 2")
    harness.advance(6)
    assert "60.nfs" in state.history.flag_reasons(0)[NodeFlag.UNHEALTHY].text
    assert words(harness) == ["unhealthy"]
    harness.verdicts.clear()
    harness.advance(15)
    assert state.own.flags == NodeFlag(0)
    assert words(harness) == ["unhealthy", "healthy"]
    assert monitors(harness, 14) != []


def test_a_healthy_node_reports_which_scripts_are_left_out() -> None:
    harness = Harness()
    harness.verdicts["monitor"] = (0, "50.samba: enabled, but left out")
    harness.advance(15)
    story = harness.node.state.history
    assert [each.text for each in story.warnings] == ["50.samba: enabled, but left out"]
    harness.verdicts.clear()
    harness.advance(15)
    assert story.warnings == ()


def test_hanging_scripts_make_a_node_unhealthy_only_after_many_times() -> None:
    harness = Harness()
    state = harness.node.state
    state.set_tunables(state.tunables.replaced("MonitorTimeoutCount", 3))
    harness.verdicts["monitor"] = SLOW
    harness.advance(20)
    assert names(harness).count("monitor") == 3
    assert state.own.flags == NodeFlag(0)
    harness.advance(15)
    assert state.own.flags == NodeFlag.UNHEALTHY


def test_a_successful_event_resets_the_count_of_hanging_ones() -> None:
    harness = Harness()
    state = harness.node.state
    state.set_tunables(state.tunables.replaced("MonitorTimeoutCount", 2))
    harness.verdicts["monitor"] = SLOW
    harness.advance(6)
    harness.verdicts.clear()
    harness.advance(10)
    harness.verdicts["monitor"] = SLOW
    harness.advance(15)
    assert names(harness).count("monitor") == 4
    assert state.own.flags == NodeFlag(0)


def test_an_interrupted_monitor_event_has_no_result_and_soon_runs_again() -> None:
    harness = Harness()
    harness.verdicts["monitor"] = (errno.ECANCELED, "event 'takeip' is to run")
    assert monitors(harness, 8) == [5, 0.5, 0.5, 0.5, 0.5, 0.5, 0.5]
    assert harness.node.state.own.flags == NodeFlag(0)
    harness.verdicts.clear()
    assert monitors(harness, 40) == [0.5, 10, 15]


def test_a_recovery_that_begins_just_before_an_event_makes_no_node_unhealthy() -> None:
    harness = Harness()
    health = harness.node.components.health
    assert health.deadline_s is not None
    harness.now_s = health.deadline_s
    health.wake(harness.now_s)
    harness.pause_recoveries()
    assert names(harness).count("monitor") == 1
    assert harness.node.state.own.flags == NodeFlag(0)
    harness.resume_recoveries()
    harness.advance(0.6)
    assert names(harness).count("monitor") == 2


@pytest.mark.parametrize("order", [Control.STOP_NODE, Control.DB_FREEZE])
def test_a_node_with_frozen_databases_is_not_monitored(order: Control) -> None:
    harness = Harness()
    if order is Control.DB_FREEZE:
        assert harness.ask(order, U32.pack(harness.attach())).status == 0
    else:
        assert harness.ask(order).status == 0
    before = names(harness).count("monitor")
    harness.advance(100)
    assert names(harness).count("monitor") == before


@pytest.mark.parametrize(("event", "control"), [("startrecovery", 0), ("recovered", 1)])
def test_a_recovery_fails_if_a_script_fails(event: str, control: int) -> None:
    cluster = Cluster(2)
    cluster.advance(20)
    harness = cluster.nodes[1]
    harness.verdicts[event] = (errno.ENOEXEC, f"event '{event}': 10.x failed with status 1")
    opcode = (Control.START_RECOVERY, Control.END_RECOVERY)[control]
    client = harness.connect()
    reqid, effects = harness.send(client, opcode)
    (reply,) = harness.replies(effects, reqid)
    assert reply.status != 0
    assert "10.x" in reply.error


def test_a_recovery_does_not_wait_for_slow_scripts() -> None:
    harness = Harness()
    harness.hold_events = True
    reqid, effects = harness.send(harness.connect(), Control.START_RECOVERY)
    assert harness.replies(effects, reqid) == []
    (reply,) = harness.replies(harness.advance(0.11), reqid)
    assert reply.status == 0
    slow = harness.events[-1]
    assert slow.name == "startrecovery"
    harness.give(EventEnded(slow.event_id, errno.ENOEXEC, "10.x failed"))


@pytest.mark.parametrize(
    ("control", "event", "srvid"),
    [
        (Control.IPREALLOCATED, "ipreallocated", SRVID_IPREALLOCATED),
        (Control.START_IPREALLOCATE, "startipreallocate", SRVID_START_IPREALLOCATE),
    ],
)
def test_programs_are_told_of_addresses_even_if_scripts_fail(
    control: Control, event: str, srvid: int
) -> None:
    harness = Harness(scripts_first=True)
    harness.effects.clear()
    harness.verdicts[event] = (errno.ETIMEDOUT, "10.x hung")
    assert harness.ask(control).status != 0
    assert [each for each in of_kind(harness.effects, SendMessage) if each.srvid == srvid]
    harness.effects.clear()
    harness.verdicts.clear()
    assert harness.ask(control).status == 0
    assert [each for each in of_kind(harness.effects, SendMessage) if each.srvid == srvid]


@pytest.mark.parametrize(("setting", "waits"), [(None, True), (False, False)])
def test_addresses_wait_for_an_nfs_script_that_was_enabled_after_the_start(setting, waits):
    harness = Harness(scripts_first=setting)
    harness.verdicts["startipreallocate"] = (errno.ETIMEDOUT, "60.nfs hung")
    assert harness.ask(Control.START_IPREALLOCATE).status == 0
    harness.verdicts["monitor"] = (0, "", False, True)
    harness.advance(20)
    assert (harness.ask(Control.START_IPREALLOCATE).status != 0) is waits


def test_a_node_ends_when_its_shutdown_scripts_have_ended() -> None:
    harness = Harness()
    harness.hold_events = True
    effects = harness.give(ShutdownRequested("signal SIGTERM"))
    assert of_kind(effects, Exit) == []
    (event,) = of_kind(effects, RunEvent)
    assert event.name == "shutdown"
    assert harness.give(ShutdownRequested("signal SIGTERM")) == []
    effects = harness.give(EventEnded(event.event_id, errno.ETIMEDOUT, "50.samba hung"))
    assert of_kind(effects, Exit) == [Exit(0, "signal SIGTERM")]


@pytest.mark.parametrize("event", ["init", "setup", "startup"])
def test_a_node_that_starts_can_be_stopped_without_waiting_for_its_scripts(event: str) -> None:
    harness = Harness(start=False)
    harness.hold_events = True
    harness.begin()
    while event not in names(harness):
        harness.give(EventEnded(harness.events[-1].event_id, 0))
    held = harness.events[names(harness).index(event)]
    assert StopEvent(held.event_id) in harness.give(ShutdownRequested("signal SIGTERM"))
    harness.give(EventEnded(held.event_id, errno.ECANCELED, "it was stopped"))
    assert names(harness)[-1] == "shutdown"
    harness.give(EventEnded(harness.events[-1].event_id, 0))
    assert of_kind(harness.effects, Exit) == [Exit(0, "signal SIGTERM")]


def warnings_after(harness: Harness, result: tuple[int, str]) -> list[str]:
    harness.verdicts["monitor"] = result
    harness.advance(16)
    return [each.text for each in harness.node.state.history.warnings]


def test_many_warnings_of_scripts_do_not_hide_an_error() -> None:
    harness = Harness()
    lines = [*(f"05.a: warning {number}" for number in range(9)), "50.b: clients cannot work: full"]
    found = warnings_after(harness, (0, "\n".join(lines)))
    assert found[0] == lines[-1] and "more problems" in found[-1]
    assert not harness.node.state.own.flags
    assert warnings_after(harness, (0, "")) == []


def test_a_script_that_hangs_is_a_warning_until_a_check_ends() -> None:
    harness = Harness()
    assert warnings_after(harness, SLOW) == [SLOW[1]]
    harness.give(
        MonitorDelayed(
            detailed := codes.SCRIPT_HANGS(script="50.b", because=codes.SERVER_HANGS(server="smbd"))
        )
    )
    harness.give(MonitorDelayed(codes.SCRIPT_HANGS(script="50.b")))
    assert warnings_after(harness, SLOW) == [detailed.text]
    assert warnings_after(harness, (0, "")) == []


@pytest.mark.parametrize(
    ("number", "reports"), [(errno.EIO, ["unknown", "fails"]), (errno.ENOENT, ["works"] * 2)]
)
def test_a_check_counts_against_its_node_if_the_host_stops_it_twice(number, reports):
    event = Node.from_environment({})
    with tolerate_check_errors(event):
        try:
            raise OSError(number, "")
        except OSError:
            raise CheckError("cannot write") from None
    state, found = Harness().node.state, []
    script_reports = ScriptReports(state)
    for conditions in (event.conditions, event.conditions, ()):
        script_reports.on_result(EventResult(0, conditions=tuple(conditions)), Faults())
        probes = state.parts.probes
        found.append("unknown" if Part.CHECK not in probes else "fails" if probes[Part.CHECK] else "works")
    assert found == [*reports, "works"]


@pytest.mark.parametrize("is_certain", [False, True])
def test_a_slow_check_is_not_taken_for_a_pause_if_it_has_stopped_a_server(is_certain: bool) -> None:
    harness = Harness(tunables=Tunables(pause_tolerance=20))
    harness.hold_events = True
    while not monitors(harness, 0.25):
        pass
    check = harness.events[-1]
    harness.advance(2.0)
    cause = codes.SERVER_STOPPED(server="smbd") if is_certain else None
    failure = codes.SCRIPT_FAILED(failure=BAD[1], because=cause)
    harness.give(EventEnded(check.event_id, *BAD, conditions=(failure,)))
    assert ("unhealthy" in words(harness)) is is_certain
