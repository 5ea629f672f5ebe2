# SPDX-License-Identifier: GPL-3.0-or-later
"""In a planned move, SMB clients stay on their node. If the network forbids that, they are reset."""

from __future__ import annotations

import os
import subprocess
import time
from contextlib import contextmanager

import pytest

from ctdbpy.lab import wait_until
from ctdbpy.lab.bed import Bed
from ctdbpy.lab.clients import smb
from ctdbpy.lab.clients.arp_watch import Watch
from tests.cluster.forwarded_clients import TIMEOUT_S, Move
from tests.cluster.old_bed import OldBed
from tests.releases import LAST_RELEASE, ROOT

pytestmark = [pytest.mark.release, pytest.mark.timeout(600)]

IPV6 = "fd00:78::200"
#: The client c0 has this address behind the router c1.
FAR, FAR_IPV6 = "10.79.0.2", "fd00:79::2"


@pytest.fixture(scope="module")
def bed():
    with Bed(3, ["smb"], clients=2) as bed:
        bed.wait_serving()
        yield bed


@pytest.fixture
def move(bed):
    with Move(bed) as move:
        yield move
    if move.address in bed.addresses:
        move.move(move.backend)
    move.wait_until_clean()


@contextmanager
def changed(lab, hosts, script, undo):
    try:
        for host in hosts:
            lab.shell(host, script)
        yield
    finally:
        for host in hosts:
            lab.shell(host, undo)


def ruleset(lab, hosts, table, body):
    return changed(lab, hosts, f"nft 'table {table} {{ {body}; }}'", f"nft delete table {table}")


def tickles(move, node):
    return move.lab.shell(node, f"ctdb gettickles {move.address}")


@pytest.mark.ci
def test_a_lock_outlasts_moves_through_all_nodes_and_the_way_back(move):
    watch = Watch(move.lab, "c1", [move.address])
    move.forward()
    for node in (move.aside, move.forwarder, move.backend):
        move.move(node)
        assert move.bed.host_of(move.address) == node
        move.assert_held()

    assert not move.keeps(move.backend)
    asked = len(watch.answers())
    wait_until("it answers again", lambda: len(watch.answers()) > asked + 5, timeout_s=10)
    answers = watch.answers()
    assert len({each.card for each in answers}) == 3
    assert len({each.question for each in answers}) == len(answers)


def test_a_later_connection_of_the_client_goes_to_the_same_node_and_another_client_does_not(move):
    guid = os.urandom(16)
    move.forward(guid=guid)
    second, other = move.connect(guid=guid), move.connect(host="c1")

    assert f":{second.port}" in move.lab.shell(move.backend, "ss -tn")
    assert f":{other.port}" in move.lab.shell(move.forwarder, "ss -tn")
    move.assert_held()


def test_forwarded_connections_stay_in_the_tickle_lists_of_all_nodes_until_they_end(move):
    move.forward()
    later = move.connect()
    ports = [f":{each.port} " for each in (move.holder, later)]
    # The last events of the move cancel a check.
    move.lab.wait_for(move.forwarder, "ctdb event run 30 legacy monitor")
    for node in move.bed.nodes:
        assert all(port in tickles(move, node) for port in ports)

    later.close()
    for node in move.bed.nodes:
        wait_until("it is off the list", lambda node=node: ports[1] not in tickles(move, node), timeout_s=10)
        assert ports[0] in tickles(move, node)


def test_the_backend_finds_a_client_again_without_drawing_the_address_back(move):
    move.forward()
    move.lab.shell(move.backend, "ip neighbour flush dev pub0")
    move.assert_held()

    card = move.lab.shell(move.forwarder, "ip -brief link show pub0").split()[2]
    assert card in move.lab.shell("c0", f"ip neighbour show {move.address}")


def test_a_client_goes_over_when_it_has_long_been_idle_without_open_files(move):
    busy = move.connect(host="c1")
    handle = move.open(busy, "busy")
    move.forward()
    move.holder.call(smb.close(move.held))
    move.holder.call(smb.create("", smb.READ, smb.OPEN, smb.DIRECTORY))
    idle_s = time.monotonic()

    move.assert_reset(timeout_s=90)
    assert time.monotonic() - idle_s > 30
    assert f":{move.connect().port}" in move.lab.shell(move.forwarder, "ss -tn")
    busy.call(smb.write(handle, 0, b"x"))


@pytest.mark.parametrize("command", ["ctdbctl ip move --now --yes", "ctdb moveip"])
def test_a_move_that_is_to_cut_resets_the_client(move, command):
    move.lock()
    move.lab.shell(move.aside, f"{command} {move.address} {move.forwarder[1:]}")

    move.assert_reset()
    wait_until("the lock is free", move.rival_gets_lock, timeout_s=10)
    assert not move.keeps(move.backend)


def test_a_firewall_that_reloads_on_all_nodes_costs_no_connection(move):
    move.forward()
    reload = "for i in $(seq 20); do nft flush ruleset; sleep 0.05; done"
    restore = "nft list ruleset >/tmp/saved; sleep 1; { echo flush ruleset; cat /tmp/saved; } | nft -f -"
    with move.racing() as race:
        move.bed.on_all_nodes(lambda node: move.lab.shell(node, f"{reload}; sleep 0.5; {restore}"))
        race.wait_for_write()
    move.assert_held()


def test_new_address_helpers_take_the_clients_over(move):
    move.forward()
    with move.racing() as race:
        for node in (move.backend, move.forwarder):
            move.lab.shell(node, "kill -KILL $(pgrep -f 'helpers[.]address_helper')")
        time.sleep(15)
        race.wait_for_write()


def test_an_address_that_another_program_removes_from_loopback_is_put_back(move):
    move.forward()
    move.lab.shell(move.backend, f"ip address del {move.address}/32 dev lo")
    wait_until("it is back", lambda: move.keeps(move.backend), timeout_s=10)
    move.assert_held()


def test_a_client_on_the_next_node_is_reset_and_the_others_stay(move):
    own = move.connect(host=move.forwarder)
    move.open(own, "own", sharing=0)
    move.forward()

    def is_free():
        try:
            return move.open(move.rival, "own")
        except smb.SmbError:
            return None

    wait_until("its file is free", is_free, timeout_s=10)
    move.assert_held()


@contextmanager
def routed(lab):
    """The client c0 is also behind the router c1, at FAR and FAR_IPV6. The router has a small MTU there."""
    router = lab.address("c1")
    with lab.network("c0"), open("/proc/thread-self/ns/net", "rb") as far, lab.network("c1"):
        namespace = f"/proc/{os.getpid()}/fd/{far.fileno()}"
        link = f"ip link add far0 mtu 1300 type veth peer far0 mtu 1500 netns {namespace}"
        subprocess.run(link.split(), check=True)
    with (
        changed(
            lab,
            ["c1"],
            """ip address add 10.79.0.1/24 dev far0; ip address add fd00:79::1/64 dev far0 nodad
            ip link set far0 up
            sysctl -q net.ipv4.ip_forward=1 net.ipv6.conf.all.forwarding=1""",
            "ip link del far0",
        ),
        changed(
            lab,
            ["c0"],
            f"""ip address add {FAR}/24 dev far0; ip address add {FAR_IPV6}/64 dev far0 nodad
            ip link set far0 up
            ip rule add from {FAR} table 79; ip route add default via 10.79.0.1 table 79
            ip -6 rule add from {FAR_IPV6} table 79; ip route add default via fd00:79::1 table 79""",
            "ip rule del table 79; ip -6 rule del table 79",
        ),
    ):
        yield router


def assert_large_read(move):
    """Packets of full size do not pass the router. Its ICMP goes to the forwarder."""
    move.lab.shell(move.aside, f"head -c 60000 /dev/zero >/cluster/share/{move.name}.large")
    handle = move.holder.call(smb.create(f"{move.name}.large", smb.READ, smb.OPEN)).handle
    assert len(move.holder.read(handle, 0)) == 60000


def test_a_client_behind_a_router_with_a_smaller_mtu_stays(move):
    with (
        routed(move.lab) as router,
        changed(
            move.lab, move.bed.nodes, f"ip route add 10.79.0.0/24 via {router}", "ip route del 10.79.0.0/24"
        ),
    ):
        move.forward(source=FAR)
        assert_large_read(move)
        move.holder.close()
        move.wait_until_clean()


@pytest.fixture
def dual_stack(bed):
    """The cluster has the address IPV6, too."""
    hosts = [*bed.nodes, "c0", "c1"]
    for number, host in enumerate(hosts, 1):
        bed.lab.shell(host, f"ip address add fd00:78::{number}/64 dev pub0 nodad")
    bed.ctl(f"ip add {IPV6}/64")
    yield
    bed.ctl(f"ip remove {IPV6} --yes")
    for number, host in enumerate(hosts, 1):
        bed.lab.shell(host, f"ip address del fd00:78::{number}/64 dev pub0")


@pytest.mark.usefixtures("dual_stack")
@pytest.mark.parametrize("source", ["", FAR_IPV6], ids=["on the link", "behind a router"])
def test_a_client_stays_by_ipv6(bed, source):
    backend = next(node for node in bed.nodes if IPV6 in bed.lab.shell(node, "ip address show dev pub0"))
    route = "ip route {} fd00:79::/64 via fd00:78::5"
    with (
        routed(bed.lab),
        changed(bed.lab, bed.nodes, route.format("add"), route.format("del")),
        Move(bed, IPV6, backend) as move,
    ):
        move.forward(source=source)
        bed.lab.shell(backend, "ip -6 neighbour flush dev pub0")
        assert_large_read(move)
        move.move(backend)
        move.assert_held()
    move.wait_until_clean()


def test_the_routes_of_an_address_stay_until_its_last_client_has_left(move):
    lab, nodes = move.lab, move.bed.nodes
    with routed(lab) as router:
        routes = f"printf '{move.address} %s\\n' 10.78.0.0/24 '10.79.0.0/24 {router}' >/etc/ctdb/routes"
        options = "CONF=/etc/ctdb/routes RULE_PREF=100 TABLE_ID_LOW=10 TABLE_ID_HIGH=50"
        script = f"{routes}; printf 'CTDB_PER_IP_ROUTING_%s\\n' {options} >>/etc/ctdb/script.options"
        with (
            changed(lab, nodes, script, "sed -i /PER_IP_ROUTING/d /etc/ctdb/script.options"),
            changed(
                lab, nodes, *(f"ctdbctl script {each} 13.per_ip_routing" for each in ("enable", "disable"))
            ),
        ):
            lab.shell(move.aside, "ctdb ipreallocate")
            assert move.address in lab.shell(move.backend, "ip rule")
            move.forward(source=FAR)
            # A takeover run could give the address back to the backend, for balance.
            lab.shell(move.backend, "ctdb event run 30 legacy ipreallocated")
            assert move.keeps(move.backend)
            move.assert_held()
            move.holder.close()
            lab.wait_for(move.backend, f"! ip rule | grep {move.address}", timeout_s=30)
            move.move(move.backend)


def test_a_network_that_filters_source_addresses_gets_a_move_as_without_forwarding(move):
    client = move.lab.address("c0")
    only_own = f'chain out {{ type filter hook egress device "pub0" priority 0; ip saddr {client} drop; }}'
    with ruleset(move.lab, [move.forwarder], "netdev guard", only_own):
        move.lock()
        assert "may filter source addresses" in move.lab.shell(
            move.aside, f"ctdbctl ip move {move.address} {move.forwarder} 2>&1"
        )
        move.assert_reset(timeout_s=3)
        assert not move.keeps(move.backend)
        move.open(move.connect())


def test_a_client_that_the_answers_no_longer_reach_is_reset(move):
    move.forward()
    card = move.lab.shell(move.backend, "ip -brief link show pub0").split()[2]
    hook = 'type filter hook ingress device "pub0" priority 0'
    lost = f"chain in {{ {hook}; ether saddr {card} ip saddr {move.address} drop; }}"
    with ruleset(move.lab, ["c0"], "netdev guard", lost), move.racing() as race:
        race.wait_for_cut()
    assert race.longest_wait_s < 20


def test_forwarding_ends_if_the_network_keeps_sending_other_clients_to_the_backend(move):
    move.forward()
    card = move.lab.shell(move.backend, "ip -brief link show pub0").split()[2]
    stubborn = f"ip neighbour replace {move.address} lladdr {card} dev pub0 nud permanent"
    with changed(move.lab, ["c1"], stubborn, f"ip neighbour del {move.address} dev pub0"):
        began_s = time.monotonic()
        while move.keeps(move.backend) and time.monotonic() - began_s < TIMEOUT_S:
            with pytest.raises(TimeoutError):
                move.connect(host="c1", connect_timeout_s=1)
    assert 9 < time.monotonic() - began_s < 20
    move.assert_reset()


def test_one_setting_turns_it_off(move):
    setting = "ctdbctl tunable set ConnectionDraining {}"
    with changed(move.lab, move.bed.nodes, setting.format(0), setting.format(1)):
        move.lock()
        move.move()
        move.assert_reset()


@pytest.mark.long
def test_beside_the_last_release_a_move_resets_the_client_as_it_does_there():
    with OldBed(LAST_RELEASE, 3, ["smb"], clients=2) as bed:
        for node in ("n0", "n1"):
            bed.ctl(f"node drain {node} --yes", node)
            bed.use(node, ROOT)
            bed.restart_daemon(node)
            bed.lab.wait_for(node, f"ctdbctl node resume {node}")
        bed.lab.shell("n2", "ctdb setleaderrole off")
        bed.lab.wait_for("n0", "ctdb leader | grep -x '[01]'")
        for backend, stops in (("n2", ["n0"]), ("n0", ["n2"]), ("n0", ["n1", "n2"])):
            with Move(bed, backend=backend) as move:
                move.lock()
                for node in stops:
                    move.assert_held()
                    bed.ctl(f"ip move {move.address} {node}")
                move.assert_reset(timeout_s=5)
                move.open(move.connect())
                bed.ctl(f"ip move {move.address} {backend}")
