# SPDX-License-Identifier: GPL-3.0-or-later
"""In a planned move SMB clients stay on their node. Hosts and clients are those of the simulator."""

from __future__ import annotations

import pytest

from ctdbpy.core import effects, inputs
from ctdbpy.core.failover.forwarding import backend, idle_clients
from ctdbpy.core.state import NOBODY
from ctdbpy.sim.smb import servers
from ctdbpy.sim.smb.clients import Habits
from ctdbpy.sim.smb.cluster import SmbCluster
from ctdbpy.wire.controls import Control
from ctdbpy.wire.structures import PublicIp, SockAddr

CLIENT, OTHER_CLIENT = "198.51.100.1", "198.51.100.2"
#: A program that keeps its file open, and writes often or never; one that closes it at once, and then rests.
WRITER = Habits((10**6, 10**6), (0.3, 0.3), (0.0, 0.0))
LOCKER = Habits((10**6, 10**6), (1e6, 1e6), (0.0, 0.0))
SLEEPER = Habits((0, 0), (0.0, 0.0), (1e6, 1e6))


@pytest.fixture(autouse=True)
def _reliable_actions(monkeypatch):
    monkeypatch.setattr(servers, "ACTION_FAILS_SHARE", 0.0)


class Scene:
    """Three nodes with one address each. That of `old` has a client. The simulator's checkers watch."""

    def __init__(self, habits=WRITER, *, failback=1, tolerance_s=0, prepare=lambda _cluster: None):
        self.cluster = cluster = SmbCluster(1, nodes=3, addresses=3, pause_tolerance_s=tolerance_s)
        for node in cluster.nodes:
            node.tunables = node.tunables.replaced("NoIPFailback", failback)
            node.validation_stride = 1
            node.host.refuses = lambda _address: False
        self.old, self.new, self.third = cluster.hosts
        prepare(cluster)
        cluster.boot_nodes()
        self.run, self.administrator = cluster.world.run, cluster.administrator
        self.address = cluster.addresses[0]
        for address, host in zip(cluster.addresses, cluster.hosts, strict=True):
            self.move(host, address)
        self.mount = self.add_mount(habits)
        self.smbd = self.mount.smbd

    def add_mount(self, habits, client=CLIENT, address=""):
        mount = self.cluster.add_mount(client, address or self.address)
        mount.habits, mount.has_channels = habits, False
        self.run(0.6)
        return mount

    def move(self, host, address="", *, wait_s=0.1):
        self.administrator.move(address or self.address, host.node, is_planned=True)
        self.run(wait_s)
        return self

    def act(self, name, host, seconds):
        self.cluster.act(name, host.node)
        self.run(seconds)

    def allow_loss(self):
        self.cluster.losses.excused.add(self.address)

    def logged(self, text):
        return any(text in line for line in self.cluster.world.trace)

    def assert_kept(self):
        """The client has its first session, and gets answers."""
        answers = self.cluster.forwarded_answers
        self.run(1.5)
        assert self.mount.smbd is self.smbd and self.smbd.lock
        assert self.cluster.forwarded_answers > answers

    def assert_reconnected(self):
        self.run(1.5)
        assert self.smbd.is_dead and self.address in self.mount.smbd.host.assigned
        assert not any(each.kept or each.rules for each in self.cluster.hosts if each.node.is_up)


def moved(habits=WRITER, **options):
    scene = Scene(habits, **options)
    return scene.move(scene.new)


# -- moves ----------------------------------------------------------------------------------------------


def test_a_move_keeps_the_session_and_new_clients_reach_the_new_node():
    scene = moved()
    scene.assert_kept()
    assert scene.add_mount(WRITER, OTHER_CLIENT).smbd.host is scene.new
    assert scene.new.rules == scene.third.rules == {(CLIENT, scene.address): scene.old.fixed_address}


def test_a_second_connection_of_a_kept_client_reaches_its_backend_and_all_tickle_lists():
    scene = moved()
    (socket,) = scene.add_mount(WRITER).sockets
    assert socket.host is scene.old
    for node in scene.cluster.nodes:
        assert (
            socket.endpoints in node.node.components.connections.tickles(SockAddr(scene.address)).connections
        )


def test_the_address_moves_on_and_returns_with_the_session():
    scene = moved()
    scene.move(scene.third).assert_kept()
    scene.move(scene.old).run(3)
    assert scene.mount.smbd is scene.smbd
    assert not any(each.kept or each.rules for each in scene.cluster.hosts)


@pytest.mark.parametrize("failback", [0, 2])
def test_a_failback_keeps_the_session_and_does_not_wait_for_it(failback):
    scene = Scene(failback=failback)
    scene.act("drain", scene.old, 0.5)
    scene.assert_kept()
    second = scene.add_mount(WRITER, OTHER_CLIENT)
    smbd = second.smbd
    scene.act("enable", scene.old, 0.5)
    assert [len(each.assigned) for each in scene.cluster.hosts] == [1, 1, 1]
    scene.run(2)
    assert (scene.mount.smbd, second.smbd) == (scene.smbd, smbd)


def test_an_address_is_served_again_after_the_late_releases_of_a_move_that_a_run_has_overtaken():
    scene = Scene()
    components = scene.new.node.node.components
    release_elsewhere = components.takeovers.release_elsewhere

    async def release_late(*arguments, **options):
        await components.runner.sleep(3)
        return await release_elsewhere(*arguments, **options)

    components.takeovers.release_elsewhere = release_late
    scene.move(scene.new).act("disable", scene.new, 2)
    assert any(scene.address in each.assigned for each in (scene.old, scene.third))
    scene.run(2)
    assert any(scene.address in each.assigned for each in (scene.old, scene.third))
    assert not scene.smbd.is_dead


def test_a_release_that_a_takeover_supersedes_leaves_its_connections_listed():
    scene = Scene()
    scene.new.node.stall(0.3)
    addresses = scene.old.node.node.components.addresses
    entry = addresses.table.find(scene.address)
    runner = scene.old.node.node.components.runner
    runner.spawn("release", addresses.release(entry, 1, keeper=scene.old.node.node.components.backend))
    scene.old.node.step(inputs.TimeElapsed())
    runner.spawn("take", addresses.take_over(entry))
    scene.old.node.step(inputs.TimeElapsed())
    scene.run(1)
    assert list(entry.connections) == [scene.mount.sockets[0].endpoints]
    assert not scene.new.rules


# -- where forwarding does not work ---------------------------------------------------------------------


def test_on_a_network_that_filters_sources_a_move_cuts_and_says_why():
    scene = Scene(prepare=lambda cluster: cluster.filter_sources(cluster.hosts))
    scene.allow_loss()
    scene.move(scene.new, wait_s=2).assert_reconnected()
    assert "probe through node 1 has failed" in scene.old.node.node.components.backend.describe().problem


def test_a_later_node_whose_port_filters_sources_ends_forwarding():
    scene = moved()
    scene.third.filters_sources = True
    scene.allow_loss()
    scene.move(scene.third, wait_s=3).assert_reconnected()


def test_a_later_node_whose_port_filters_sources_is_found_out_after_an_outage_of_the_private_network():
    scene = moved(tolerance_s=10)
    scene.third.filters_sources = True
    scene.move(scene.third, wait_s=0.5).act("switch", scene.old, 7)
    assert not scene.smbd.is_dead
    scene.allow_loss()
    scene.cluster.repair()
    scene.run(3)
    scene.assert_reconnected()


def test_one_failed_probe_through_a_later_node_cuts_no_client():
    scene = moved()
    scene.third.filters_sources = True
    scene.move(scene.third, wait_s=0.0)
    scene.cluster.world.run_until(
        lambda: scene.old.node.node.components.addresses.table.kept[scene.address].kept.doubted, 3
    )
    scene.third.filters_sources = False
    scene.run(2)
    scene.assert_kept()


@pytest.mark.parametrize("has_profile", [True, False], ids=["older release", "ctdbd"])
def test_a_later_node_without_the_feature_ends_forwarding(has_profile):
    scene = Scene(prepare=lambda cluster: cluster.make_older(cluster.nodes[2]))
    if scene.third.node.node.state.is_leader:
        scene.act("new_leader", scene.third, 2)
    scene.move(scene.new).assert_kept()
    if not has_profile:
        del scene.old.node.node.state.profiles[2]
    scene.allow_loss()
    scene.move(scene.third, wait_s=2).assert_reconnected()
    assert scene.logged("node 2 runs an older release")


def test_forwarding_ends_if_the_network_keeps_sending_other_clients_to_the_backend():
    scene = moved()
    scene.allow_loss()
    for second in range(int(backend.STRAYS_MAX_S) + 2):
        assert scene.old.kept or second >= backend.STRAYS_MAX_S
        scene.old.node.post(inputs.StraysSeen(scene.address))
        scene.run(1)
    scene.assert_reconnected()


# -- idle clients ---------------------------------------------------------------------------------------


def test_after_a_move_only_a_long_idle_client_is_reset():
    scene = moved(SLEEPER)
    scene.run(idle_clients.IDLE_S - 2)
    assert scene.old.kept
    scene.run(idle_clients.PAUSE_S + 2)
    scene.assert_reconnected()


def test_a_drain_resets_an_idle_client_at_once_and_waits_for_one_with_an_open_file():
    scene = Scene(SLEEPER)
    locker = scene.add_mount(LOCKER, OTHER_CLIENT)
    scene.act("drain", scene.old, 2.5)
    assert scene.smbd.is_dead and scene.old.kept == {scene.address: {OTHER_CLIENT}}
    assert locker.smbd.host is scene.old


def test_an_idle_client_stays_while_the_forwarder_cannot_be_told_that_it_has_left():
    scene = moved(SLEEPER, tolerance_s=10)
    scene.run(1)
    scene.act("drain", scene.old, 0.001)
    scene.act("switch", scene.old, 7)
    assert scene.mount.smbd is scene.smbd
    scene.cluster.network.heal()
    scene.run(4)
    scene.assert_reconnected()


def test_a_client_stays_while_another_of_its_sessions_has_an_open_file():
    scene = Scene(SLEEPER)
    scene.add_mount(LOCKER)
    scene.act("drain", scene.old, 3)
    assert not scene.smbd.is_dead


def test_a_channel_to_the_fixed_address_does_not_take_another_session_there_along():
    scene = Scene(SLEEPER)
    scene.mount._connect(scene.smbd, scene.old.fixed_address)
    locker = scene.add_mount(LOCKER, address=scene.old.fixed_address).smbd
    scene.act("drain", scene.old, 3)
    assert not locker.is_dead


def test_clients_stay_while_their_files_are_unknown(monkeypatch):
    monkeypatch.setattr(servers, "ACTION_FAILS_SHARE", 1.0)
    scene = Scene(SLEEPER)
    scene.act("drain", scene.old, 3)
    assert not scene.smbd.is_dead and scene.logged("their files are unknown")


# -- commands and faults that end forwarding --------------------------------------------------------------


@pytest.mark.parametrize(
    "name",
    [
        "deadline",
        "disable",
        "stop",
        "ban",
        "shutdown",
        "crash",
        "power",
        "isolate",
        "service_fails",
        "carrier",
    ],
)
def test_kept_clients_leave_their_node_when_an_address_would(name):
    scene = moved()
    scene.allow_loss()
    scene.act(name, scene.old, 2)
    scene.run(1.5)
    assert scene.smbd.is_dead and scene.mount.smbd.host is not scene.old
    assert not (scene.old.kept or scene.new.rules or scene.third.rules)


def test_a_deleted_address_loses_its_kept_clients():
    scene = moved()
    scene.allow_loss()
    scene.administrator.delete(scene.address, [scene.old.node])
    scene.assert_reconnected()
    assert scene.old.node.node.components.addresses.table.find(scene.address) is None


def test_a_backend_without_its_fixed_address_loses_its_clients():
    scene = moved()
    scene.allow_loss()
    lo = inputs.HostAddress(scene.address, 32, effects.LOOPBACK)
    scene.old.node.post(inputs.InterfacesChanged((inputs.LinkState("pub0", True),), (lo,)))
    scene.run(1)
    scene.assert_reconnected()


def test_a_backend_that_cannot_restore_the_address_loses_its_clients():
    scene = moved()
    scene.allow_loss()
    scene.old.kept.clear()
    scene.old._keep = lambda _address: "the kernel refuses"
    scene.old.set_carrier(is_up=True)
    scene.assert_reconnected()


def test_a_client_that_waits_for_a_lost_backend_gets_a_tickle():
    scene = moved(LOCKER)
    scene.act("power", scene.old, 2)
    scene.assert_reconnected()


# -- faults that cut no kept client -----------------------------------------------------------------------


@pytest.mark.parametrize("name", ["power", "crash", "isolate", "ban", "service_fails", "carrier"])
def test_the_next_node_forwards_when_the_forwarder_fails(name):
    scene = moved()
    scene.act("drain", scene.old, 0.2)
    scene.act(name, scene.new, 3)
    assert scene.address in scene.third.assigned
    scene.assert_kept()


@pytest.mark.parametrize("name", ["all_carriers", "all_pause", "switch", "shared_fault", "new_leader"])
def test_a_fault_of_all_nodes_cuts_no_kept_client(name):
    scene = moved()
    scene.act(name, scene.old, 4)
    scene.cluster.repair()
    scene.assert_kept()


def test_a_shared_fault_that_ends_just_after_the_leader_has_restarted_a_waiting_check_moves_nothing():
    scene = Scene()
    services = scene.cluster.services
    # The last move has disabled takeover runs, so the other nodes' own checks begin before the leader asks.
    services.shared_fault(scene.old.node)
    services._waiting = {scene.new.pnn, scene.third.pnn}
    scene.run(1.1)
    services._end_shared_fault()
    scene.run(3)
    assert scene.address in scene.old.assigned and not scene.smbd.is_dead


def test_kept_clients_wait_while_no_node_has_their_address():
    scene = moved()
    for node in scene.cluster.nodes:
        scene.cluster.send_control(node, Control.RELEASE_IP, PublicIp(NOBODY, SockAddr(scene.address)).pack())
    scene.act("drain", scene.old, 3)
    scene.assert_kept()


def test_clients_that_no_node_forwards_are_cut_off_in_the_end(monkeypatch):
    monkeypatch.setattr(backend, "UNCONFIRMED_MAX_S", 4.0)
    scene = Scene()
    scene.allow_loss()
    scene.act("disable", scene.third, 0.2)
    scene.act("drain", scene.old, 0.2)
    scene.act("stop", scene.new, 5.5)
    assert scene.smbd.is_dead and not scene.old.kept


def test_a_long_pause_of_all_hosts_cuts_no_kept_client():
    scene = moved()
    for node in scene.cluster.nodes:
        node.pause(backend.UNCONFIRMED_MAX_S + 5)
    scene.run(backend.UNCONFIRMED_MAX_S + 8)
    scene.assert_kept()


def test_a_new_link_to_the_forwarder_cuts_no_kept_client():
    scene = moved()
    scene.cluster.network.reset(0, 1)
    scene.run(2)
    scene.assert_kept()


def test_a_backend_that_does_not_answer_in_time_is_not_forgotten():
    scene = moved(tolerance_s=10)
    scene.old.node.stall(2)
    components = scene.new.node.node.components
    components.forwarder.link_up(0)
    scene.new.node.step(inputs.TimeElapsed())
    components.routing.wake(components.routing.deadline_s)
    scene.new.node.step(inputs.TimeElapsed())
    scene.run(3)
    scene.assert_kept()


def test_a_connection_that_the_forwarder_has_missed_is_listed_again():
    scene = moved()
    (socket,) = scene.mount.sockets
    connections = scene.new.node.node.components.connections
    connections.remove(socket.endpoints)
    scene.run(3.5)
    assert connections.tickles(SockAddr(scene.address)).connections == (socket.endpoints,)


def test_a_connection_from_an_outage_of_the_private_network_is_listed_after_it():
    scene = moved(tolerance_s=10)
    scene.act("switch", scene.old, 0.1)
    (socket,) = scene.add_mount(WRITER).sockets
    scene.run(7)
    scene.cluster.repair()
    scene.run(3)
    assert socket in scene.cluster.scene.listed


def test_a_node_that_has_only_just_got_the_address_configured_lists_the_kept_connections():
    scene = Scene()
    scene.administrator.delete(scene.address, [scene.new.node])
    scene.run(0.2)
    scene.administrator.undo()
    scene.run(0.2)
    scene.move(scene.new, wait_s=3)
    tickles = scene.new.node.node.components.connections.tickles(SockAddr(scene.address))
    assert tickles.connections == (scene.mount.sockets[0].endpoints,)
