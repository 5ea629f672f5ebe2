# SPDX-License-Identifier: GPL-3.0-or-later
"""One of the three links of a cluster is cut, and stays so. Each kind of fencing has to decide soon."""

from __future__ import annotations

import pytest

from ctdbpy.core.fencing.indirect_isolation import IndirectIsolation
from ctdbpy.core.leader.monitor import PAUSE_DETECTION_S
from ctdbpy.sim.cluster import SimCluster
from ctdbpy.sim.scenarios import ScenarioResult, play
from ctdbpy.wire.fences import LeftOut

_KINDS = {"none": "", "devices": "fencing", "watchdogs": "watchdogs", "disk": "fencing\ndisks"}


def cut(kind: str, end: str, *more: str) -> ScenarioResult:
    """Cut the link between `end` and a follower at second 5."""
    start = (_KINDS[kind], "addresses 3", "at 0 boot all", f"at 5 cut {end} <-> follower")
    return play("\n".join((*start, *more, "end 12")))


def times(played: ScenarioResult, text: str) -> list[float]:
    """The seconds after the cut at which the story has this text."""
    found = (float(line.split()[0]) - 5 for line in played.story if text in line)
    return [each for each in found if each >= 0]


@pytest.mark.release
@pytest.mark.parametrize("end", ["leader", "follower"])
@pytest.mark.parametrize("kind", _KINDS)
def test_two_nodes_go_on_within_two_seconds_and_the_third_keeps_its_power(kind: str, end: str) -> None:
    played = cut(kind, end)
    assert played.failures == ()
    (recovered_s,) = times(played, "recovery done")
    assert recovered_s < 2
    assert not times(played, "loses power")


@pytest.mark.release
def test_a_node_that_is_paused_before_it_has_given_up_is_fenced() -> None:
    played = cut("devices", "leader", "at 5.3 pause it 5")
    assert played.failures == ()
    assert times(played, "is switched off") and not times(played, "is spared")


@pytest.mark.release
def test_a_checker_notices_if_a_node_is_spared_because_it_is_heard(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(IndirectIsolation, "leave_out", lambda _self, _pnn: LeftOut.GIVEN_UP)
    (complaint,) = cut("devices", "leader", "at 5.3 pause it 5").failures
    assert "is paused and was not fenced" in complaint


def test_a_leader_that_is_paused_just_before_it_fences_steps_down_instead() -> None:
    cluster = SimCluster(1, nodes=2, clients=0, fencing=True)
    cluster.boot()
    leader = cluster.nodes[cluster.nodes[0].node.state.leader]
    fenced = []
    cluster.switch.on_begin = lambda node, _target: fenced.append(node.node.state.leadership.term)
    term = leader.node.state.leadership.term
    cluster.nodes[leader.pnn - 1].power_off()
    while leader.node.state.linked:
        cluster.world.run(0.001)
    cluster.world.run(PAUSE_DETECTION_S / 2)
    leader.pause(3)
    cluster.world.run(5)
    assert fenced and term not in fenced
