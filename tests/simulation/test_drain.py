# SPDX-License-Identifier: GPL-3.0-or-later
"""A drain succeeds only if the other nodes have the records. The tool's own code runs in virtual time."""

from __future__ import annotations

from contextlib import contextmanager
from types import SimpleNamespace
from unittest import mock

import pytest

from ctdbpy.client import connection, nodes
from ctdbpy.core.effects import JobKind
from ctdbpy.core.inputs import ClientConnected
from ctdbpy.core.membership import profiles
from ctdbpy.errors import ClientError
from ctdbpy.maintenance import departure, drain
from ctdbpy.wire.codecs import U32
from ctdbpy.wire.constants import NodeFlag
from ctdbpy.wire.controls import Control
from ctdbpy.wire.directory import RECORDS_LOST
from ctdbpy.wire.profiles import CONFIRMED_COPIES, DIRECTORY_REBUILD
from ctdbpy.wire.structures import TransDb
from tests.simulation.test_directory_rebuild import DB, Site, before_job, fail_job

UNPROVEN = "is stopped, but no recovery has confirmed .* may have lost their locks"


class SimSocket:
    """A client's socket to a simulated daemon."""

    def __init__(self, node):
        self._node, self._received, self._timeout_s = node, bytearray(), 0.0
        self._client_id = node.records.add_client(pid=4711)
        node.on_client[self._client_id] = self._received.extend
        node.step(ClientConnected(self._client_id, 4711, 0))
        self.connect = self.setsockopt = self.close = lambda *_: None

    def settimeout(self, timeout_s):
        self._timeout_s = timeout_s

    def sendall(self, data):
        self._node.records.feed_client(self._client_id, data)
        self._node.later(0.0, self._node.pump)

    def recv(self, _size):
        if not self._node.world.run_until(lambda: self._received, max(self._timeout_s, 0.001), 0.001):
            raise TimeoutError
        data = bytes(self._received)
        self._received.clear()
        return data


@contextmanager
def connected_to(node):
    """A tool's connection to this node, in virtual time."""
    clock = SimpleNamespace(monotonic=lambda: node.world.now_s, time=lambda: node.world.now_s)
    with pytest.MonkeyPatch.context() as patch:
        for module in (connection, nodes, drain, departure):
            patch.setattr(module, "time", clock)
        with mock.patch("socket.socket", return_value=SimSocket(node)):
            client = connection.Connection("simulated")
        yield client


def take_out(site, node, *, force=False):
    """Disable and stop the node as a drain does, from the last follower. Returns the progress texts."""
    texts = []
    with connected_to(site.followers[-1]) as client:
        tool = drain.Drain(client, node.pnn, lambda progress: texts.append(progress.text))
        was_disabled = bool(tool._node().flags & NodeFlag.PERMANENTLY_DISABLED)
        terms = departure.new_terms(1.0, gives_up=False, was_disabled=was_disabled)
        tool._take_out(tool._new_departure(), terms, force=force)
    site.world.run(1.2)
    return texts


def recoveries(site):
    return sum("recovery begins" in line for line in site.world.trace)


def when_stopped(site, node, action):
    """Call `action` as soon as the other nodes know of the stop."""
    if all(each.node.state.nodes[node.pnn].flags & NodeFlag.STOPPED for each in site.nodes):
        action()
    else:
        site.world.later(0.0001, lambda: when_stopped(site, node, action))


@pytest.mark.parametrize("is_full", [False, True])
@pytest.mark.parametrize("who", ["leader", "follower"])
def test_a_drain_needs_one_recovery(who, is_full):
    site = Site()
    filled, node = site.fill(), site.leader if who == "leader" else site.followers[0]
    if is_full:
        site.followers[1].node.state.require_full_rebuild("the test wants it")
    before = recoveries(site)
    take_out(site, node)
    assert recoveries(site) == before + 1
    assert node.node.state.own.flags == NodeFlag.STOPPED
    site.assert_readable(site.followers[1], filled[node])


def test_a_drain_succeeds_if_only_the_second_recovery_ends():
    site = Site()
    filled, (node, other) = site.fill(), site.followers
    fail_job(other, JobKind.COMMIT)
    take_out(site, node)
    site.assert_readable(other, filled[node])


def test_a_drain_fails_if_the_recovery_goes_on_without_the_disconnected_node():
    site = Site()
    site.fill()
    node = site.followers[0]
    when_stopped(site, node, lambda: site.network.reset(node.pnn, site.leader.pnn))
    with pytest.raises(ClientError, match=UNPROVEN):
        take_out(site, node)
    assert RECORDS_LOST in [each.kind for each in site.leader.node.state.history.events]


@pytest.mark.parametrize("how", ["crash", "restart"])
def test_a_drain_fails_if_the_node_is_lost_before_the_recovery(how):
    site = Site()
    site.fill()
    node = site.followers[0]

    def lose(_job):
        node.crash()
        if how == "restart":
            node.boot_later(0.01)

    before_job(node, JobKind.SCAN_COPIES, lose)
    with pytest.raises(ClientError, match=r"is stopped, but .* may have lost their locks"):
        take_out(site, node)


def test_a_drain_fails_although_the_leader_that_left_the_copy_out_is_gone():
    site = Site(4)
    site.fill()
    node = site.followers[0]
    before_job(node, JobKind.FREEZE, lambda _job: None)
    before_job(site.followers[1], JobKind.THAW, lambda job: _crash_leader_and_run(site, job))
    with pytest.raises(ClientError, match=UNPROVEN):
        take_out(site, node)


def _crash_leader_and_run(site, job):
    site.leader.crash()
    site.followers[1].workers._run(job)


def test_a_forced_drain_reports_that_records_may_be_lost():
    site = Site()
    site.fill()
    node = site.followers[0]
    before_job(node, JobKind.FREEZE, lambda _job: None)
    assert "may have lost their locks" in take_out(site, node, force=True)[-1]


@pytest.mark.parametrize("missing", [{CONFIRMED_COPIES}, {CONFIRMED_COPIES, DIRECTORY_REBUILD}])
def test_a_drain_among_older_nodes_recovers_before_the_stop(missing, monkeypatch):
    monkeypatch.setattr(profiles, "FEATURES", sorted(set(profiles.FEATURES) - missing))
    site = Site()
    filled, node = site.fill(), site.followers[0]
    before = recoveries(site)
    take_out(site, node)
    assert recoveries(site) == before + 2
    site.assert_readable(site.leader, filled[node])


def test_a_node_that_is_no_lmaster_is_drained():
    site = Site()
    node = site.followers[0]
    site.after(lambda: site.send_control(node, Control.SET_LMASTERROLE, U32.pack(0)))
    filled = site.fill()
    take_out(site, node)
    site.assert_readable(site.leader, filled[node])


def test_a_late_confirmation_of_an_earlier_drain_proves_nothing():
    site = Site()
    node, leader = site.followers[0], site.leader.node
    take_out(site, node)
    earlier = TransDb(DB, leader.state.generation).pack()
    site.resume(node)
    site.fill()
    before_job(node, JobKind.SCAN_COPIES, lambda _job: None)
    site.stop(node)
    leader.components.routing.call(node.pnn, Control.CONFIRM_LEFT_COPY, earlier, timeout_s=1.0)
    site.world.run(1.0)
    assert [each.db_id for each in node.node.components.freezes.unconfirmed_copies()] == [DB]
