# SPDX-License-Identifier: GPL-3.0-or-later
"""The main site asks a remote node only once whether a process exists."""

from __future__ import annotations

import pytest

from ctdbpy.core.effects import SendControl
from ctdbpy.core.inputs import ClientConnected, ClientGone
from ctdbpy.wire.codecs import I32
from ctdbpy.wire.controls import Control
from tests.unit.core.fakes import of_kind
from tests.unit.core.sites.test_sites import REMOTE, TwoSites

CLIENT, PID = 50, 5050


@pytest.fixture
def cluster():
    cluster = TwoSites()
    cluster.give(REMOTE, ClientConnected(CLIENT, PID, 0))
    return cluster


def check(cluster, pid=PID):
    """Whether the process exists, and whether that question has crossed the WAN link."""
    cluster.nodes[0].effects.clear()
    status, _data = cluster.ask(0, Control.PROCESS_EXISTS, I32.pack(pid), dest=REMOTE)
    return status == 0, bool(of_kind(cluster.nodes[0].effects, SendControl))


def test_a_process_is_known_to_exist_until_its_node_reports_its_end(cluster):
    assert [check(cluster) for _ in range(3)] == [(True, True), (True, False), (True, False)]
    cluster.give(REMOTE, ClientGone(CLIENT, "closed"))
    assert check(cluster) == (False, True)


def test_a_process_that_did_not_exist_is_asked_for_again(cluster):
    assert check(cluster, PID + 1) == (False, True)
    cluster.give(REMOTE, ClientConnected(CLIENT + 1, PID + 1, 0))
    assert check(cluster, PID + 1) == (True, True)


def test_an_end_during_a_cut_is_not_missed(cluster):
    check(cluster)
    cluster.cut_wan()
    cluster.give(REMOTE, ClientGone(CLIENT, "closed"))
    cluster.advance(5)
    cluster.restore_wan()
    cluster.advance(20)
    cluster.check_whole()
    assert check(cluster) == (False, True)


@pytest.mark.parametrize("end", ["the process", "the link", "a recovery", "the node is stopped"])
def test_the_engine_knows_a_process_only_as_long_as_the_core_does(cluster, end):
    check(cluster)
    assert cluster.state(0).records.known_processes == {(REMOTE, I32.pack(PID))}
    if end == "the process":
        cluster.give(REMOTE, ClientGone(CLIENT, "closed"))
    elif end == "the link":
        cluster.cut_wan()
    elif end == "a recovery":
        cluster.recover()
        cluster.advance(5)
    else:
        cluster.ask(REMOTE, Control.STOP_NODE)
        cluster.advance(5)
    assert not cluster.state(0).records.known_processes


def test_the_processes_of_a_node_that_reports_no_ends_are_always_asked_for(cluster):
    profiles = cluster.state(0).profiles
    profiles[REMOTE] = profiles[REMOTE].changed(features="")
    assert [check(cluster) for _ in range(2)] == [(True, True)] * 2
