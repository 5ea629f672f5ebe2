# SPDX-License-Identifier: GPL-3.0-or-later
"""Forwarding rules and kept connections, with the kernel of a new network namespace."""

from __future__ import annotations

import socket
import subprocess
import sys
import textwrap
import time
from contextlib import closing

import pytest

from ctdbpy.host.ip.forwarding.kept_clients import KeptConnections
from ctdbpy.host.ip.socket_states import ESTABLISHED, SocketState

pytestmark = pytest.mark.root("namespaces", "CAP_NET_ADMIN", "CAP_NET_RAW")

#: This host is the forwarder. `fate` sends a client's packet through the other end of its cable.
FORWARDER = """
import socket, subprocess, time
from ctdbpy.host.ip import raw_packets
from ctdbpy.host.ip.announcements import pack_address
from ctdbpy.host.ip.forwarding.rules import ForwardingRules, Route
from ctdbpy.waiting import readable

def sh(script):
    return subprocess.check_output(["sh", "-ec", script], text=True)

def plug():
    sh('''ip link add eth0 up address 02:00:00:00:00:01 type veth peer port; ip link set port up
    ip address add 10.0.0.1/24 dev eth0; ip address add 10.0.0.200/24 dev eth0
    for host in 2 101 102; do ip neighbour add 10.0.0.$host lladdr 02:00:00:00:00:02 dev eth0; done''')

def fate(client="10.0.0.101", port=445):
    with socket.socket(socket.AF_PACKET, socket.SOCK_DGRAM) as cable:
        cable.bind(("port", 0x800))
        packet = raw_packets.tickle(pack_address(client), 50000, ADDRESS, port)
        cable.sendto(packet, ("port", 0x800, 0, 0, bytes.fromhex("020000000001")))
        if not readable([cable], 0.2):
            return "dropped"
        return "forwarded" if raw_packets.parse_segment(cable.recv(100)).dst == ADDRESS else "reset"

ADDRESS = pack_address("10.0.0.200")
plug()
rules = ForwardingRules(print, "test")
clients = frozenset([pack_address("10.0.0.101")])
rules.replace([Route(ADDRESS, pack_address("10.0.0.2"), ("eth0",), clients)], {})
rules.renew(10)
"""


def run(script):
    argv = ["unshare", "--net", sys.executable, "-c", FORWARDER + textwrap.dedent(script)]
    assert not subprocess.check_output(argv, timeout=60)


def test_only_smb_packets_of_the_listed_clients_are_forwarded():
    run("""
        assert (fate(), fate("10.0.0.102"), fate(port=2049)) == ("forwarded", "reset", "reset")
        rules.replace([], {})
        assert fate() == "reset"
        assert not sh("nft list ruleset; ip xfrm policy")
    """)


def test_without_a_lease_the_packets_are_dropped():
    run("""
        rules.renew(0.05)
        time.sleep(0.1)
        assert fate() == "dropped"
        rules.renew(10)
        assert fate() == "forwarded"
        rules.renew(0)
        time.sleep(0.05)
        assert fate() == "dropped"
    """)


@pytest.mark.parametrize("change", ['sh("nft flush ruleset")', 'sh("ip link del eth0"); plug()'])
def test_no_client_is_reset_until_lost_rules_are_back(change):
    run(f"""
        {change}
        assert fate() != "reset"
        rules.check()
        rules.renew(10)
        assert fate() == "forwarded"
    """)


def test_a_new_helper_removes_what_a_killed_one_has_left():
    run("""
        ForwardingRules(print, "test").replace([], {})
        assert not sh("nft list ruleset; ip xfrm policy")
    """)


@pytest.fixture
def connection(ip):
    with (
        closing(socket.create_server(("10.0.0.1", 445))) as listener,
        closing(socket.create_connection(("10.0.0.1", 445), 5)) as client,
        closing(listener.accept()[0]) as server,
    ):
        yield client, server


def exchange(sender, receiver):
    """The kernel counts time in ticks of up to 10 ms."""
    sender.send(b"x")
    receiver.recv(1)
    time.sleep(0.06)


def test_a_client_is_reset_only_if_it_has_its_answer_and_has_been_idle(connection):
    client, server = connection
    with closing(KeptConnections()) as kept:
        exchange(client, server)
        (sockets,) = kept.by_pair().values()
        assert not kept.reset_if_idle(sockets, time.monotonic())

        listed_s = time.monotonic()
        exchange(server, client)
        assert not kept.reset_if_idle(sockets, listed_s - 0.02)
        assert kept.reset_if_idle(sockets, time.monotonic())
    with pytest.raises(ConnectionResetError):
        client.recv(1)


@pytest.mark.parametrize(
    ("retransmits", "segments", "acked_bytes", "is_one_way"),
    [
        ((2, 3, 4, 5), (10, 11, 12, 13), (0, 0, 0, 0), True),
        ((2, 3, 4, 5), (10, 10, 10, 10), (0, 0, 0, 0), False),
        ((3, 4, 5, 5, 6), (10, 10, 10, 11, 12), (0, 0, 0, 0, 0), False),
        ((2, 3, 4, 5), (10, 11, 12, 13), (0, 0, 100, 100), False),
    ],
    ids=["only heard", "an outage", "just after an outage", "a lossy link"],
)
def test_a_path_is_one_way_if_the_client_is_heard_and_acknowledges_nothing(
    retransmits, segments, acked_bytes, is_one_way
):
    pair = (b"server", b"client")
    found = set()
    with closing(KeptConnections()) as kept:
        for counters in zip(acked_bytes, segments, retransmits, strict=True):
            state = SocketState(pair[0], 445, (pair[1], 1), ESTABLISHED, 0, 1, 0, 0, 0, *counters)
            found |= kept.find_one_way({pair: [state]})
    assert bool(found) is is_one_way
