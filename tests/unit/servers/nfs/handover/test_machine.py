# SPDX-License-Identifier: GPL-3.0-or-later
"""The hand-over keeps each lock through any faults, and other clients wait no longer than they must."""

from __future__ import annotations

import json
from dataclasses import replace

import pytest

from ctdbpy.servers.nfs.handover.core import inputs, roles
from ctdbpy.servers.nfs.handover.core.grace import Grace
from ctdbpy.servers.nfs.handover.core.leftovers import Leftovers
from ctdbpy.servers.nfs.handover.core.local_roles import LocalRoles
from ctdbpy.servers.nfs.handover.core.orphans import Orphans
from ctdbpy.servers.nfs.handover.core.peers import NOTICE_S, Peers
from ctdbpy.servers.nfs.handover.core.roles import Role
from tests.unit.servers.nfs.handover.world import ADDRESSES, SHIPPED, A, B, C, LostLock, World

FAULTS = (
    "lose_power",
    "ban",
    "drain",
    "stop_daemon",
    "kill_daemon",
    "kill_server",
    "kill_agent",
    "move_one",
    "blackout",
)
KERNEL = replace(SHIPPED, has_online_grace=False, releases_by_address=False, grace_s=50)
SERVERS = (
    SHIPPED,
    replace(SHIPPED, releases_by_address=False),
    replace(SHIPPED, is_forwarding=False),
    replace(SHIPPED, is_forwarding=False, releases_by_address=False, grace_s=10),
    KERNEL,
    replace(KERNEL, is_forwarding=False),
)
#: From a move to the end of the last grace period, with the slowest jobs of the model.
PROMPT_S = 13


def busy(seed=0, traits=SHIPPED):
    world = World(seed, traits)
    for version in (4, 3) if traits.has_online_grace else (3,):
        for address in ADDRESSES:
            world.client(address, version, locks=2)
    world.settle()
    return world


def office(seed):
    """Most NFSv4 clients only have files open, and some take a lock later."""
    world = World(seed, SERVERS[seed % 4])
    dice = world.dice
    for address in ADDRESSES * 2:
        habits = {"opens": dice.choice([0, 2]), "interval_s": dice.choice([0.5, 0.5, 8])}
        world.client(address, locks=int(dice.random() < 0.15), is_linux=dice.random() < 0.9, **habits)
    world.settle()
    world.later(dice.uniform(0, 30), setattr, dice.choice(world.clients), "locks", 1)
    return world


def run_faults(seed):
    cause_faults(busy(seed, SERVERS[seed % len(SERVERS)]), seed, FAULTS)


def run_moves(seed):
    cause_faults(office(seed), seed + 1, (*FAULTS, *["move_one", "drain"] * 6))


def run_move_beside_a_slow_server(seed):
    world = busy(seed)
    world.nodes[2].dbus_hangs_until_s = world.now_s + 20
    world.move(A, world.nodes[1])
    world.settle()


def cause_faults(world, seed, faults):
    dice = world.dice
    for _ in range(6):
        if len(world.healthy) == 1 or dice.random() < 0.3:
            for node in world.nodes:
                world.boot(node)
        fault, node = dice.choice(faults), dice.choice(world.healthy)
        world.log.append(f"{world.now_s:.2f} {fault} {node.pnn}")
        if seed % 4 == 0 and world.traits.has_online_grace:
            dice.choice(world.nodes).stalls_until_s = world.now_s + 5
        getattr(world, fault)(node)
        world.run(dice.choice([0, 1, 4, 15]) * dice.random())
    # Without a lock node, an NFSv3 client is also awaited at the addresses that shared a node with its own.
    world.settle(timeout_s=world.traits.grace_s + (25 if world.traits.is_forwarding else 55))


@pytest.mark.parametrize(
    "seed",
    [
        *range(3),
        *(pytest.param(n, marks=pytest.mark.ci) for n in range(3, 12)),
        *(pytest.param(n, marks=pytest.mark.long) for n in range(12, 300)),
    ],
)
@pytest.mark.parametrize("run", [run_faults, run_moves])
def test_no_lock_is_lost_in_overlapping_faults(run, seed):
    run(seed)


@pytest.mark.release
@pytest.mark.parametrize(
    ("run", "owner", "name", "mutant"),
    [
        (run_faults, Orphans, "roles", lambda *_: []),
        (run_faults, Peers, "allow_release", lambda _: True),
        (run_faults, LocalRoles, "_storage_wait_s", lambda *_: 0),
        (run_faults, LocalRoles, "_hits", lambda *_: False),
        (run_faults, LocalRoles, "resume", lambda _: None),
        (run_move_beside_a_slow_server, Grace, "is_missing", False),
        (run_moves, Role, "_is_lock_free", lambda *_: True),
        (run_moves, roles, "is_linux", lambda _: True),
        (run_moves, Leftovers, "add", lambda *_: None),
    ],
)
def test_the_model_notices_a_missing_rule(monkeypatch, run, owner, name, mutant):
    monkeypatch.setattr(owner, name, mutant)

    def run_all():
        for seed in range(100):
            try:
                run(seed)
            except AssertionError as error:  # In other runs the mutant only keeps clients waiting.
                if isinstance(error, LostLock):
                    raise

    with pytest.raises(LostLock):
        run_all()


def test_a_new_agent_does_not_open_the_port_of_a_lock_manager_that_is_not_ready():
    world = busy(traits=KERNEL)
    world.lose_power(world.lock_node, evicted_after_s=5)
    world.run(1)
    world.kill_agent(node := world.lock_node)
    for _ in range(50):
        world.run(0.01)
        assert node.blocked.all_locks
    world.settle()


def test_an_unused_address_moves_without_a_grace_period():
    world = busy()
    for node in (*world.nodes, None):
        world.move("192.0.2.9", node)
    assert world.settle() == 0


@pytest.mark.parametrize("is_removed", [True, False])
def test_a_new_lock_node_waits_for_an_address_without_a_node_unless_it_was_removed(is_removed):
    world = World()
    world.client(A, 3)
    world.settle()
    if is_removed:
        world.configured -= {C}
    world.move(C, None)
    world.run(2)
    world.kill_server(world.lock_node)
    waited_s = world.settle()
    assert waited_s < PROMPT_S if is_removed else waited_s > 80


def test_nfsv3_locks_need_no_grace_period_while_the_lock_node_lives():
    world = World()
    world.client(B, 3)
    world.settle()
    world.move(B, world.lock_node)
    world.move(B, world.nodes[2])
    world.lose_power(world.nodes[2])
    assert world.settle() == 0


@pytest.mark.parametrize("fault", ["ban", "drain", "stop_daemon", "kill_daemon", "kill_server"])
def test_no_timeout_has_to_pass_when_the_lock_node_leaves(fault):
    world = busy()
    getattr(world, fault)(world.lock_node)
    assert world.settle() < PROMPT_S + NOTICE_S


def test_a_client_that_returns_to_a_node_is_seen_to_arrive():
    world = busy()
    for pnn in (1, 0, 1, 0):
        world.move(A, world.nodes[pnn])
        assert 0 < world.settle() < PROMPT_S


@pytest.mark.parametrize("version", [3, 4])
@pytest.mark.parametrize(
    ("habits", "outage_s"),
    [({"interval_s": 40}, 0), ({"locks": 220}, 0), ({}, 35), ({"interval_s": 40}, 70)],
    ids=["idle", "slow", "outage", "idle-and-outage"],
)
@pytest.mark.ci
def test_the_grace_period_waits_for_a_late_holder(version, habits, outage_s):
    world = World()
    client = world.client(A, version, **habits)
    world.settle()
    client.is_cut_off = True
    world.later(outage_s, setattr, client, "is_cut_off", False)
    world.lose_power(world.nodes[0])
    world.settle()
    assert world.records.of(A if version == 4 else "lock-node").has_clients


def test_an_outage_in_the_middle_of_the_reclaims_costs_no_lock():
    world = World()
    client = world.client(A, locks=20)
    world.settle()
    world.move(A, world.nodes[1])
    world.run(6)
    assert 0 < len(client.to_reclaim) < 20
    client.is_cut_off = True
    world.later(20, setattr, client, "is_cut_off", False)
    assert world.settle() > 20


def test_a_planned_move_of_clients_that_hold_nothing_needs_no_grace_period():
    world = World()
    world.client(B, locks=0, interval_s=40)
    world.move(A, world.nodes[1])
    assert world.grace_of_move(B, 2) == [0, 0, 0]


@pytest.mark.parametrize("interval_s", [0.5, 40])
def test_open_files_need_a_grace_period_only_at_their_new_node(interval_s):
    world = World()
    world.client(A, locks=0, opens=2, interval_s=interval_s)
    world.client(B), world.client(C)
    world.move(B, world.nodes[0])
    old, new, other = world.grace_of_move(A, 1)
    assert old == other == 0 < new


def with_leftovers(**habits):
    """The address A has gone to node 1, and the server of node 0 still has the state of its client."""
    world = World()
    client = world.client(A, **{"locks": 0, "opens": 1, **habits})
    world.move(B, world.nodes[0])
    world.grace_of_move(A, 1)
    assert client in world.nodes[0].server.sessions
    return world, client


@pytest.mark.parametrize("is_agent_new", [False, True])
def test_a_server_releases_the_open_files_that_it_has_kept_when_their_address_returns(is_agent_new):
    world, client = with_leftovers()
    if is_agent_new:
        world.kill_agent(world.nodes[0])
    client.locks = 1
    assert all(world.grace_of_move(A, 0))


def test_a_server_releases_a_lock_that_a_delayed_request_takes_after_the_count():
    world, client = with_leftovers()
    server = world.nodes[0].server
    delayed = replace(client, locks=1, is_cut_off=True)
    delayed.granted[0] = server
    world.clients.append(delayed)
    world.check = lambda: None  # Its client has never heard of that lock.
    world.run(5)
    assert delayed.granted[0] is None


def test_an_address_returns_without_a_grace_period_when_its_open_files_have_expired():
    world, client = with_leftovers()
    client.unmount()
    world.run(300)
    assert world.grace_of_move(A, 0) == [0, 0, 0]


def test_a_count_is_not_trusted_if_the_ports_cannot_be_blocked():
    world = World()
    world.client(A, locks=0, opens=1)
    world.nodes[0].has_nftables = False
    assert all(world.grace_of_move(A, 1))


def test_a_client_of_nfsv4_0_does_not_count_as_done_while_the_daemon_holds_its_requests():
    world = World()
    client = world.client(A, locks=2, has_session=False)
    world.settle()
    world.move(A, node := world.nodes[1])
    while client not in node.server.sessions:
        world.run(0.05)
    node.post(inputs.RequestsHeld(A))
    client.is_cut_off = True
    world.run(8)
    world.move(A, world.nodes[2])
    client.is_cut_off = False
    world.settle()


@pytest.mark.parametrize(
    ("habits", "has_counters"),
    [({"locks": 1}, True), ({"is_linux": False}, True), ({}, False)],
    ids=["lock", "deny-mode", "unknown"],
)
def test_all_nodes_begin_a_grace_period_for_what_may_exclude_other_clients(habits, has_counters):
    world = World()
    world.has_counters = has_counters
    world.client(A, **{"locks": 0, "opens": 1, **habits})
    assert all(world.grace_of_move(A, 1))


def test_open_files_of_a_lost_node_need_a_grace_period_on_all_nodes():
    world = World()
    world.client(A, locks=0, opens=1)
    world.grace_of_move(A, 1)
    world.lose_power(world.nodes[1])
    world.settle()
    assert world.nodes[0].grace_s and world.nodes[2].grace_s


def test_other_nodes_wait_for_the_lock_holders_and_not_for_a_quiet_client_beside_them():
    world = World()
    world.client(A)
    world.client(A, locks=0, opens=1, interval_s=60)
    old, new, other = world.grace_of_move(A, 1)
    assert max(old, other) < PROMPT_S < new


def test_a_second_move_before_a_quiet_client_has_come_needs_no_grace_period_elsewhere():
    world = World()
    world.client(A, locks=0, opens=1, interval_s=60)
    world.settle()
    world.nodes[2].grace_s = 0
    for pnn in (1, 0):
        world.move(A, world.nodes[pnn])
        world.run(10)
    world.settle()
    assert world.nodes[2].grace_s == 0


def test_a_server_that_does_not_tell_what_its_clients_hold_is_stopped_only_in_a_grace_period(monkeypatch):
    world = busy()
    monkeypatch.setattr(Role, "finish_count", lambda *_: None)
    world.stop_server(world.nodes[0])
    world.evict(world.nodes[0])
    world.nodes[0].start_server()
    world.settle()


def test_a_dead_client_is_waited_for_once():
    world = World()
    world.client(A)
    world.settle()
    world.clients.clear()
    world.lose_power(world.nodes[0])
    assert 90 < world.settle() < 90 + PROMPT_S
    assert any("have not come to reclaim: 198.51.100.1" in line for line in world.log)
    world.lose_power(world.holder(A))
    assert world.settle() == 0


def test_a_client_whose_lease_has_ended_is_not_waited_for():
    world = World()
    world.client(A)
    world.settle()
    world.clients.clear()
    world.run(95)
    world.lose_power(world.nodes[0])
    assert world.settle() == 0


def test_the_end_of_one_mount_leaves_the_record_of_the_other():
    world = World()
    first, second = (world.client(address, host="198.51.100.7") for address in (A, B))
    world.settle()
    world.move(A, world.nodes[1])
    world.settle()
    first.unmount()
    world.run(100)
    assert (world.records.of(A).v4, world.records.of(B).v4) == (set(), {second.name})
    world.move(B, world.nodes[2])
    assert world.settle() < PROMPT_S


def test_the_end_of_a_mount_is_noticed_although_another_has_deleted_its_entry():
    world = World()
    mounts = [world.client(address, host="198.51.100.7") for address in (A, B)]
    world.grace_of_move(A, 1)
    for mount in mounts:
        mount.unmount()
        world.run(10)
    assert not world.records.v4_clients


@pytest.mark.parametrize("has_come", [False, True])
def test_no_grace_period_waits_for_a_client_that_unmounts_during_it(has_come):
    world = World()
    client = world.client(A, locks=0, interval_s=0.5 if has_come else 1000)
    world.settle()
    world.lose_power(world.nodes[0])
    while not (node := world.reach(A, 4)) or (client in node.server.sessions) != has_come:
        world.run(0.1)
    client.unmount()
    assert world.settle() < PROMPT_S
    assert not world.records.v4_clients


def test_the_unmount_of_another_client_of_its_host_does_not_end_the_wait_for_a_lock_holder():
    world = World()
    client = world.client(A)
    world.settle()
    client.is_cut_off = True
    world.move(A, world.nodes[1])
    world.run(10)
    server = world.nodes[1].server
    server.unmounted[A], server.has_own_unmounts = {client.host}, True
    world.later(20, setattr, client, "is_cut_off", False)
    world.settle()


def test_a_client_stays_recorded_when_its_host_mounts_and_unmounts_between_two_observations():
    world = World()
    client, node = world.client(A), world.nodes[0]
    world.move(B, node)
    world.settle()
    node.server.listed.clear()
    node.server.unmounted[B] = {client.host}
    world.run(20)
    assert world.records.of(A).v4 == {client.name}


@pytest.mark.parametrize("is_agent_new", [False, True])
def test_a_client_stays_recorded_when_the_server_deletes_the_entry_of_its_earlier_visit(is_agent_new):
    world = World()
    client, node = world.client(A), world.nodes[0]
    world.settle()
    world.move(A, world.nodes[1])
    world.settle()
    if is_agent_new:
        world.kill_agent(node)
    world.move(A, node)
    world.settle()
    node.server.listed.clear()
    world.run(20)
    assert world.records.of(A).v4 == {client.name}


def test_the_clients_of_a_removed_address_are_given_up():
    world = World()
    world.client(C)
    world.settle()
    world.move(C, None)
    world.run(60)
    world.clients.clear()
    assert 90 < world.settle() < 90 + PROMPT_S
    assert C not in world.records.roles


def test_a_stopped_node_keeps_no_other_in_a_grace_period():
    world = World(traits=replace(SHIPPED, hides_clients=True))
    world.client(C)
    world.settle()
    world.ban(world.nodes[2])
    world.nodes[2].request("release", C)
    world.settle()
    world.clients.clear()
    world.move(C, None)
    assert world.settle() < 90 + PROMPT_S


def test_clients_are_not_given_up_while_no_node_is_healthy():
    world = busy()
    for node in world.nodes:
        world.set_health(node, "unhealthy")
    world.nodes[1].set_server(None)
    world.run(120)
    world.nodes[1].start_server()
    world.settle()


def test_clients_wait_until_the_file_system_has_freed_the_old_locks():
    world = busy()
    world.lose_power(world.lock_node, evicted_after_s=120)
    assert 120 < world.settle() < 120 + PROMPT_S


def test_locks_that_the_file_system_never_frees_end_in_a_warning():
    world = busy(traits=replace(SHIPPED, release_timeout_s=60))
    world.lose_power(world.lock_node, evicted_after_s=1000)
    world.run(55)
    with pytest.raises(LostLock, match="the file system still has"):
        world.run(10)
    assert any("no sentinel lock" in line for line in world.log)


def test_no_lock_is_lost_beside_a_server_that_does_not_begin_its_grace_period():
    run_move_beside_a_slow_server(0)


def test_a_server_that_does_not_renew_its_grace_period_is_kept_from_its_clients():
    world = busy()
    world.clients[0].interval_s = 40
    world.run(1)
    world.move(A, world.nodes[1])
    world.nodes[2].dbus_hangs_until_s = world.now_s + 20
    world.run(10)
    assert world.reach(C, 4) is None
    world.settle()


def test_clients_wait_until_a_server_that_does_not_stop_has_released_their_locks():
    world = busy(traits=KERNEL)
    world.lock_node.dbus_hangs_until_s = world.now_s + 30
    world.drain(world.lock_node)
    assert world.settle() >= KERNEL.grace_s


def test_the_grace_period_of_the_kernels_server_outlasts_a_slow_takeover_run(monkeypatch):
    world = busy(traits=KERNEL)
    with monkeypatch.context() as slow:
        slow.setattr(world, "take_over", lambda: world.run(KERNEL.grace_s + 20))
        world.lose_power(world.lock_node)
    world.take_over()
    assert world.settle() >= KERNEL.grace_s


@pytest.mark.parametrize("stall_s", [20, 1000])
def test_no_client_reclaims_before_a_stalled_server_has_released_what_late_requests_have_taken(stall_s):
    world = busy()
    world.nodes[2].stalls_until_s = world.now_s + stall_s
    world.log.clear()
    world.move(A, world.nodes[1])
    world.run(18)
    assert world.reach(A, 4) is world.reach(C, 4) is None
    assert world.settle() < 30 + PROMPT_S
    log = "".join(world.log)
    assert log.index(f"released the state of the clients of {C}") < log.index("may reclaim")


@pytest.mark.parametrize("pause_s", [1, 25])
def test_a_server_whose_grace_period_has_run_out_in_a_pause_of_its_host_counts_as_stalled(pause_s):
    world = busy()
    world.move(A, world.nodes[1])
    machine = world.nodes[2].machine
    machine.step(world.now_s + pause_s, inputs.Woken())
    machine.validate()
    assert machine.roles.by_name[C].has_late_requests == (pause_s > world.traits.grace_s)


def test_no_client_reclaims_while_a_stalled_server_is_cut_off_but_not_left_out():
    world = busy()
    for node, stall_s in zip(world.nodes, (2, 2, 16), strict=True):
        node.stalls_until_s = world.now_s + stall_s
    world.log.clear()
    world.is_recovering = True
    world.set_health(world.nodes[2], None)
    world.nodes[2].post(inputs.ClusterChanged({2: "healthy"}, frozenset({C}), world.configured, True))
    world.nodes[2].addresses.clear()  # They are silent.
    world.run(15)
    assert "has released" in "".join(world.log) and "may reclaim" not in "".join(world.log)
    world.is_recovering = False
    world.nodes[2].addresses.add(C)
    world.set_health(world.nodes[2], "healthy")
    world.settle()


def test_an_address_is_served_although_the_database_cannot_be_written():
    world = busy()
    world.is_disk_full = True
    world.move(B, world.nodes[2])
    assert world.settle() < 10 + PROMPT_S
    world.is_disk_full = False
    world.run(2)
    assert world.records.of(B).pnn == 2


def test_clients_that_release_0_3_has_recorded_reclaim():
    world = busy()
    old = {key: value for key, value in world.values.items() if not key.startswith(b"role@")}
    assert json.loads(old[b"version-4@1"]) == [world.clients[1].name]
    world.values = old | {b"version-4@7": b'["198.51.100.99-(4:gone)"]'}
    world.health = {}
    for node in world.nodes:
        world.power_off(node)
    for node in world.nodes:
        world.boot(node)
    world.take_over()
    world.settle()
    assert not world.records.unplaced
