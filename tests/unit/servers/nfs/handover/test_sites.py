# SPDX-License-Identifier: GPL-3.0-or-later
"""Node 2 is at a remote site, and only it may have the address C."""

from __future__ import annotations

import pytest

from tests.unit.servers.nfs.handover.world import A, B, C, World


def two_sites(seed=0):
    world = World(seed)
    world.remote = frozenset({2})
    world.may_take = {0: {A, B}, 1: {A, B}, 2: {C}}
    for node in world.nodes:
        node.show_cluster()
    for address in (A, C):
        world.client(address, 4)
    world.settle()
    return world


def cut(world, *, is_left_out=True):
    """Returns the seconds of the main site's grace period."""
    far = world.nodes[2]
    world.clients = [each for each in world.clients if each.address != C]
    world.power_off(far)
    world.run(11.5)
    world.left_out = frozenset({2} if is_left_out else ())
    world.set_health(far, None)
    return world.settle()


@pytest.mark.parametrize("seed", range(5))
def test_the_main_site_has_no_grace_period_for_the_clients_of_a_site_that_it_has_left_out(seed):
    world = two_sites(seed)
    assert cut(world) == 0
    assert not world.records.of(C).has_clients and world.records.of(A).has_clients


@pytest.mark.parametrize("seed", range(5))
def test_a_lost_sites_locks_stay_protected_while_its_records_cannot_be_deleted(seed):
    world = two_sites(seed)
    far = world.nodes[2]
    world.is_disk_full, world.left_out = True, frozenset({2})
    world.power_off(far)
    world.set_health(far, None)
    for node in world.healthy:
        node.show_cluster()
    for node in world.healthy:
        node.request("evict")
    world.evict(far)
    world.run(20)
    assert world.records.of(C).has_clients and world.reach(A, 4)
    assert all(world.now_s < node.server.grace_until_s for node in world.healthy)


def test_a_site_that_returns_in_its_grace_period_lets_no_deleted_client_reclaim():
    world = two_sites()
    far, (client,) = world.nodes[2], [each for each in world.clients if each.address == C]
    world.move(C, None)
    world.run(5)
    world.clients.remove(client)
    world.left_out = frozenset({2})
    world.set_health(far, None)
    world.run(5)
    assert not world.records.of(C).has_clients
    world.left_out = frozenset()
    world.set_health(far, "healthy")
    far.read()
    world.move(C, far)
    for _ in range(100):
        may_reclaim = client.name in far.server.may_reclaim and world.now_s < far.server.grace_until_s
        assert not (may_reclaim and world.reach(C, 4))
        world.run(0.25)
    assert world.reach(C, 4) is far


@pytest.mark.parametrize("reason", ["its lease may still run", "a node may take the address"])
def test_otherwise_the_clients_keep_their_grace_period(reason):
    world = two_sites()
    if "take" in reason:
        world.may_take[1].add(C)
        world.nodes[1].show_cluster()
    assert cut(world, is_left_out="take" in reason) > 60


def test_the_lock_node_returns_to_the_main_site_with_all_locks():
    world = World()
    for address in (A, B, C):
        world.client(address, 3)
    world.settle()
    far = world.lock_node
    world.remote = frozenset({far.pnn})
    for node in world.nodes:
        node.show_cluster()
    world.settle()
    assert world.lock_node is not far


def test_a_remote_node_is_the_lock_node_only_while_the_main_site_has_no_healthy_server():
    world = two_sites()
    for node in world.nodes[:2]:
        world.set_health(node, "unhealthy")
    world.run(20)
    assert world.lock_node.pnn == 2
    world.set_health(world.nodes[1], "healthy")
    world.run(20)
    assert world.lock_node.pnn == 1


def test_a_remote_node_behind_a_router_is_never_the_lock_node():
    world = two_sites()
    world.routed = {0: {2}, 1: {2}, 2: {0, 1}}
    lock_node = world.lock_node
    for node in world.nodes[:2]:
        world.set_health(node, "unhealthy")
    world.run(20)
    assert world.lock_node is lock_node
