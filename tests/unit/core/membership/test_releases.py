# SPDX-License-Identifier: GPL-3.0-or-later
"""A node whose release is too old is refused by name."""

from __future__ import annotations

from dataclasses import replace

import pytest

from ctdbpy.conditions import codes
from ctdbpy.core.effects import Connect, Disconnect, Exit, SendControl, SendKeepalive
from ctdbpy.core.inputs import LinkUp, MessageArrived, PeerState, PeerStateChanged, ReplyArrived
from ctdbpy.core.membership.links import REFUSED_S
from ctdbpy.core.membership.releases import PROFILE_WAIT_S
from ctdbpy.core.quorum import Quorum
from ctdbpy.wire.codecs import U32
from ctdbpy.wire.controls import Control
from ctdbpy.wire.packets import ReplyControl
from ctdbpy.wire.profiles import Profile, Profiles
from ctdbpy.wire.releases import OLDEST_PEER, is_too_old
from ctdbpy.wire.srvids import SRVID_LEADER, SRVID_PROFILES
from tests.releases import ROOT
from tests.unit.core.fakes import Harness, of_kind, several_nodes


def starting():
    """Without a quorum, nothing else keeps a node from leading alone."""
    return Harness(replace(several_nodes(2), quorum=Quorum.NONE))


def meet(harness, release):
    """Node 1 connects, and sends its profile. Returns how its link was closed, if it was."""
    profile = Profiles((Profile.of(1, version=release),)).pack()
    effects = harness.give(LinkUp(1)) + harness.give(MessageArrived(1, SRVID_PROFILES, profile))
    return of_kind(effects, Disconnect)


def answer(harness, effects, status):
    """Node 1 answers the request for a tunable among these effects."""
    (asked,) = [each for each in of_kind(effects, SendControl) if each.opcode == Control.GET_TUNABLE]
    return harness.give(ReplyArrived(1, ReplyControl(0, 0, 1, asked.reqid, status, U32.pack(5), "")))


@pytest.mark.parametrize("release", ["0.1.0", "0.3.0", "0.3.9-1+debian12"])
def test_releases_before_0_4_are_too_old(release):
    assert is_too_old(release)


@pytest.mark.parametrize("release", ["0.4.0", "0.10.0", "1.0", "", "unknown"])
def test_later_releases_and_unknown_ones_are_not(release):
    assert not is_too_old(release)


@pytest.mark.parametrize("script", ["debian/preinst", "rpm/ctdbpy.spec"])
def test_the_packages_name_the_same_release(script):
    assert f"only beside {OLDEST_PEER} or later" in (ROOT / "packaging" / script).read_text()


def test_a_node_of_0_4_is_linked():
    harness = starting()
    assert not meet(harness, "0.4.0")
    assert 1 in harness.node.state.linked


def test_a_node_that_starts_beside_an_old_one_neither_follows_nor_leads_until_that_is_stopped():
    harness = starting()
    state = harness.node.state
    (closed,) = meet(harness, "0.3.0")
    assert "node 1 runs release 0.3.0" in closed.reason and closed.refused_s == REFUSED_S
    harness.give(MessageArrived(1, SRVID_LEADER, U32.pack(1)))
    assert state.leader != 1
    for _ in range(3):
        harness.advance(REFUSED_S)
        assert not state.is_leader
        assert state.obstacle_to_leading().code is codes.RELEASE_TOO_OLD
        assert meet(harness, "0.3.0")

    assert of_kind(harness.give(PeerStateChanged(1, PeerState.GONE, "its guard says so")), Connect)
    harness.advance(10)
    assert state.is_leader and not state.history.warnings


def test_an_old_node_that_does_not_connect_again_is_forgotten():
    harness = starting()
    meet(harness, "0.3.0")
    harness.advance(3 * REFUSED_S)
    assert harness.node.state.is_leader


def test_a_node_that_serves_goes_on_when_an_old_one_starts_and_accepts_it_once_it_is_upgraded():
    harness = starting()
    state = harness.node.state
    harness.advance(10)
    generation = state.generation
    assert meet(harness, "0.3.0")
    harness.advance(10)
    assert state.is_leader and state.generation == generation and not of_kind(harness.effects, Exit)
    assert "release 0.3.0" in state.history.warnings[0].text
    assert not meet(harness, "0.6.0")
    assert 1 in state.linked and not state.history.warnings


@pytest.mark.parametrize(("status", "is_refused"), [(0, True), (-22, False)], ids=["0.1.0", "ctdbd"])
def test_the_first_release_is_told_from_ctdbd_by_a_tunable(status, is_refused):
    harness = starting()
    harness.give(LinkUp(1))
    effects = answer(harness, harness.advance(PROFILE_WAIT_S), status)
    if is_refused:
        effects = answer(harness, effects, status)
    assert ["release 0.1.0" in each.reason for each in of_kind(effects, Disconnect)] == [True] * is_refused


def test_a_node_that_holds_its_profile_back_until_a_keepalive_is_not_the_first_release():
    harness = starting()
    harness.give(LinkUp(1))
    effects = answer(harness, harness.advance(PROFILE_WAIT_S), 0)
    assert of_kind(effects, SendKeepalive) and not of_kind(effects, Disconnect)
    harness.give(MessageArrived(1, SRVID_PROFILES, Profiles((Profile.of(1, version="0.5.0"),)).pack()))
    assert not of_kind(answer(harness, effects, 0), Disconnect)
