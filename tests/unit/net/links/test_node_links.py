# SPDX-License-Identifier: GPL-3.0-or-later
"""Node links over real sockets on the loopback."""

from __future__ import annotations

import asyncio
import errno
import os
import resource
import socket

import pytest

from ctdbpy.errors import HostError
from ctdbpy.net.links import node_links
from ctdbpy.net.links.errno_hints import explain_close, explain_errno
from ctdbpy.net.links.listener import listen, listen_on_node_address
from ctdbpy.net.links.peers import RETRY_FIRST_S
from ctdbpy.net.links.pending_accepts import header_error
from ctdbpy.net.links.source_ports import PRIVILEGED_PORTS
from ctdbpy.wire.packets import ReqCall
from tests.unit.net.links.link_net import LIMIT_S, Network, Node, call, ends, keepalive


def test_a_link_is_up_when_both_directions_stand() -> None:
    network = Network(2)

    async def scenario() -> None:
        first = network.node(0)
        await first.until(lambda: first.logged)
        assert not first.is_up
        second = network.node(1)
        await first.until(lambda: first.is_up)
        await second.until(lambda: second.is_up)
        assert sorted(outgoing for _, _, outgoing in first.sockets.values()) == [False, True]
        for node in (first, second):
            for connection, _pnn, _outgoing in node.sockets.values():
                assert connection.getsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY)
                assert connection.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE)
                assert (
                    connection.getsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT)
                    == node_links.USER_TIMEOUT_MS
                )

    network.run(scenario)


@pytest.mark.long
def test_a_node_that_starts_late_is_connected_within_half_of_the_longest_wait() -> None:
    network = Network(2)

    async def scenario() -> None:
        loop = asyncio.get_running_loop()
        first = network.node(0)
        # Until the first node tries only once a second, and has just tried.
        await first.until(lambda: first.logged)
        await first.stays(lambda: len(first.logged) == 1, 1.6)
        assert first.links._peers[1].retry_s == node_links.RETRY_MAX_S
        began_s = loop.time()
        second = network.node(1)
        await first.until(lambda: first.is_up)
        await second.until(lambda: second.is_up)
        assert loop.time() - began_s < node_links.RETRY_MAX_S / 2

    network.run(scenario)


def test_a_refused_connection_is_logged_once_with_node_address_errno_and_likely_cause() -> None:
    network = Network(2)

    async def scenario() -> None:
        first = network.node(0)
        tries = first.links._peers[1]
        # Each attempt doubles the delay, so two have failed when this loop ends.
        while tries.retry_s <= 4 * RETRY_FIRST_S:
            await first.stays(lambda: not first.is_up, RETRY_FIRST_S)
        (line,) = first.logged
        assert line == (
            f"cannot connect to node 1 at {network.addresses[1]} port {network.port}: "
            "ECONNREFUSED Connection refused (daemon not running?)"
        )

    network.run(scenario)


def test_a_node_that_is_off_is_logged_once(monkeypatch: pytest.MonkeyPatch) -> None:
    network = Network(2)
    errors = [errno.ETIMEDOUT, errno.EHOSTUNREACH, errno.ETIMEDOUT]

    async def fail(_peer: object) -> None:
        raise OSError(errors.pop() if errors else errno.ETIMEDOUT, "")

    async def scenario() -> None:
        first = network.node(0)
        monkeypatch.setattr(first.links, "_try_connect", fail)
        while errors:
            await first.stays(lambda: not first.is_up, RETRY_FIRST_S)
        assert len(first.logged) == 1

    network.run(scenario)


def test_a_node_that_dies_is_noticed_and_reconnected_at_once() -> None:
    network = Network(2)

    async def scenario() -> None:
        first, second = network.node(0), network.node(1)
        await first.until(lambda: first.is_up)
        await second.until(lambda: second.is_up)
        await second.die()
        await first.until(lambda: not first.is_up)
        down = next(text for text in first.happened if text.startswith("down 1: "))
        assert network.addresses[1] in down and str(network.port) in down
        second.start()
        second.links.add_peer(0, network.addresses[0])
        await first.until(lambda: first.is_up)
        await second.until(lambda: second.is_up)

    network.run(scenario)


def test_dropping_a_link_ends_both_directions_and_builds_it_again() -> None:
    network = Network(2)

    async def scenario() -> None:
        first, second = network.node(0), network.node(1)
        await first.until(lambda: first.is_up)
        await second.until(lambda: second.is_up)
        opened = first.opened
        first.links.drop(1, "no packet in 5 keepalive intervals", forget=False)
        assert first.happened[-1] == "down 1: no packet in 5 keepalive intervals"
        await second.until(lambda: any(text.startswith("down 0") for text in second.happened))
        await first.until(lambda: first.is_up and first.opened >= opened + 2)
        await second.until(lambda: second.is_up)

    network.run(scenario)


def test_a_forgotten_node_is_neither_connected_to_nor_accepted() -> None:
    network = Network(2)

    async def scenario() -> None:
        first, second = network.node(0), network.node(1)
        await first.until(lambda: first.is_up)
        await second.until(lambda: second.is_up)
        first.links.drop(1, "the nodes file does not have it any more", forget=True)
        await second.until(lambda: not second.is_up)
        await second.until(lambda: any("in its nodes file?" in text for text in second.logged))
        await first.until(lambda: any("refused a connection" in text for text in first.logged))
        refusals = [text for text in first.logged if "refused" in text]
        assert refusals == [
            f"refused a connection from '{network.addresses[1]}': no node of the nodes file has this address"
        ]
        # The other node continues to try, with pauses.
        before = second.opened
        await second.stays(lambda: second.opened - before <= 12, 1.0)

    network.run(scenario)


def test_a_second_connection_replaces_the_first_once_it_has_sent_a_packet() -> None:
    network = Network(2)

    async def scenario() -> None:
        first = network.node(0)
        mute = listen(network.addresses[1], network.port)
        loop = asyncio.get_running_loop()
        kept = [(await loop.sock_accept(mute))[0]]
        try:
            kept.append(await call(network, 1, 0))
            await first.until(lambda: first.is_up)
            for number in range(2, 5):
                kept.append(await call(network, 1, 0))
                await first.stays(lambda: first.happened.count("from 1") == number - 1, 0.05)  # noqa: B023
                await loop.sock_sendall(kept[-1], keepalive(1))
                await first.until(lambda: first.happened.count("from 1") == number)  # noqa: B023
                assert sum(not outgoing for _, _, outgoing in first.sockets.values()) <= 2
            # The earlier ones have been closed, and no data of the last one is lost.
            for connection in kept[1:-1]:
                await ends(connection)
            await first.until(lambda: first.read == 3 * keepalive(1))
            assert first.is_up
        finally:
            mute.close()
            for connection in kept:
                connection.close()

    network.run(scenario)


def test_port_scans_change_nothing() -> None:
    network = Network(2)

    async def scenario() -> None:
        first, second = network.node(0), network.node(1)
        await first.until(lambda: first.is_up)
        await second.until(lambda: second.is_up)
        before = list(first.happened), list(second.happened)
        logged = len(first.logged)
        for _ in range(20):
            (await call(network, 1, 0)).close()
            await ends(await call(network, 1, 0, b"GET / HTTP/1.1\r\nHost: a-node-of-the-cluster\r\n\r\n"))
        await first.until(lambda: not first.links._pending.from_node(1))
        assert (first.happened, second.happened) == before
        assert len(first.logged) - logged <= 2, "one line for each kind at most"
        assert all("beside the link of node 1" in line for line in first.logged[logged:])

    network.run(scenario)


def test_a_connection_that_stays_silent_beside_a_link_is_closed(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(node_links, "PENDING_TIMEOUT_S", 0.2)
    network = Network(2)

    async def scenario() -> None:
        first, second = network.node(0), network.node(1)
        await first.until(lambda: first.is_up)
        await second.until(lambda: second.is_up)
        before = list(first.happened)
        await ends(await call(network, 1, 0))
        assert first.happened == before

    network.run(scenario)


def test_a_connection_with_packets_of_another_node_is_refused() -> None:
    network = Network(3)

    async def scenario() -> None:
        first, second = network.node(0), network.node(1)
        await first.until(lambda: first.is_up)
        await second.until(lambda: second.is_up)
        before = list(first.happened)
        await ends(await call(network, 1, 0, keepalive(2)))
        assert first.happened == before
        assert any("it claims to be node 2" in line for line in first.logged)

    network.run(scenario)


def test_a_call_forwarded_for_another_node_may_be_the_first_packet() -> None:
    call_of_2 = ReqCall(1, 0, 2, 5, flags=0, db_id=1, callid=0, hopcount=1, key=b"k").encode()
    assert header_error(call_of_2[:32], 1) == ""


def test_a_node_that_connects_again_replaces_a_dead_link() -> None:
    network = Network(2)

    async def scenario() -> None:
        first = network.node(0)
        with listen(network.addresses[1], network.port) as mute:
            loop = asyncio.get_running_loop()
            ours, _address = await loop.sock_accept(mute)
            with ours, await call(network, 1, 0):
                await first.until(lambda: first.is_up)
                # The node was restarted, and sends nothing before this node has connected to it.
                with await call(network, 1, 0):
                    first.unanswered = node_links.UNANSWERED_MAX
                    await first.until(lambda: not first.is_up)
                    first.unanswered = 0
                    again, _address = await loop.sock_accept(mute)
                    with again:
                        await first.until(lambda: first.is_up)

    network.run(scenario)


@pytest.mark.root("CAP_NET_BIND_SERVICE")
def test_no_ordinary_user_of_a_node_can_replace_the_connection_of_its_daemon() -> None:
    network = Network(2)

    async def scenario() -> None:
        first, second = network.node(0), network.node(1)
        await first.until(lambda: first.is_up)
        await second.until(lambda: second.is_up)
        for connection, _pnn, outgoing in first.sockets.values():
            assert (connection.getsockname() if outgoing else connection.getpeername())[1] < PRIVILEGED_PORTS
        before = list(first.happened)
        await ends(await call(network, 1, 0, keepalive(1)))
        assert first.happened == before

    network.run(scenario)


@pytest.mark.root("CAP_NET_BIND_SERVICE")
def test_where_only_privileged_ports_are_allowed_others_are_refused() -> None:
    network = Network(2)

    async def scenario() -> None:
        first = Node(network, 0)
        network.nodes.append(first)
        first.links.stop()
        first.start(only_privileged=True)
        first.links.add_peer(1, network.addresses[1])
        await ends(await call(network, 1, 0, keepalive(1)))
        assert any("privileged ports only" in line for line in first.logged)
        second = network.node(1)
        await first.until(lambda: first.is_up)
        await second.until(lambda: second.is_up)

    network.run(scenario)


def test_nothing_is_read_before_it_could_be_answered() -> None:
    network = Network(2)

    async def scenario() -> None:
        first = network.node(0)
        loop = asyncio.get_running_loop()
        await first.until(lambda: first.logged)
        with socket.socket() as early:
            early.setblocking(False)
            early.bind((network.addresses[1], 0))
            await loop.sock_connect(early, (network.addresses[0], network.port))
            await loop.sock_sendall(early, b"a control")
            await first.stays(lambda: not first.happened, 0.3)
            with listen(network.addresses[1], network.port) as listener:
                ours, _address = await loop.sock_accept(listener)
                with ours:
                    await first.until(lambda: first.is_up)
                    assert first.happened == ["to 1", "from 1", "up 1"]
                    # Data that arrived early is not lost.
                    await first.until(lambda: first.read == b"a control")

    network.run(scenario)


def test_a_closed_connection_that_sent_a_packet_does_not_count_as_the_node() -> None:
    network = Network(2)

    async def scenario() -> None:
        first = network.node(0)
        loop = asyncio.get_running_loop()
        await first.until(lambda: first.logged)
        (await call(network, 1, 0, keepalive(1))).close()
        with await call(network, 1, 0), listen(network.addresses[1], network.port) as listener:
            ours, _address = await loop.sock_accept(listener)
            with ours:
                await first.until(lambda: first.is_up)
                await first.stays(lambda: first.is_up, 0.3)

    network.run(scenario)


def test_a_connection_from_an_unknown_address_is_refused_and_named() -> None:
    network = Network(3)

    async def scenario() -> None:
        first = network.node(0)
        first.links.drop(2, "for this test", forget=True)
        loop = asyncio.get_running_loop()
        for _ in range(5):
            with socket.socket() as stranger:
                stranger.setblocking(False)
                stranger.bind((network.addresses[2], 0))
                await loop.sock_connect(stranger, (network.addresses[0], network.port))
                assert await asyncio.wait_for(loop.sock_recv(stranger, 1), LIMIT_S) == b""
        assert [text for text in first.logged if "refused" in text and "cannot" not in text] == [
            f"refused a connection from '{network.addresses[2]}': no node of the nodes file has this address"
        ]

    network.run(scenario)


def test_links_that_both_ends_restart_all_the_time_become_stable() -> None:
    network = Network(3)

    async def scenario() -> None:
        nodes = [network.node(pnn) for pnn in range(3)]
        for _ in range(6):
            opened = nodes[0].opened
            for node in nodes:
                for other in range(3):
                    node.links.drop(other, "shaken", forget=False)
            await nodes[0].until(lambda: nodes[0].opened > opened)  # noqa: B023
        for node in nodes:
            await node.until(lambda: len(node.sockets) == 4)  # noqa: B023
        before = [node.opened for node in nodes]
        await nodes[0].stays(lambda: [node.opened for node in nodes] == before, 1.0)

    network.run(scenario)


def test_without_free_descriptors_connecting_and_accepting_continue_later() -> None:
    network = Network(2)

    async def scenario() -> None:
        limits = resource.getrlimit(resource.RLIMIT_NOFILE)
        first, second = Node(network, 0), Node(network, 1)
        network.nodes += [first, second]
        used = max(int(name) for name in os.listdir("/proc/self/fd")) + 1
        plug = [os.dup(0) for _ in range(used - len(os.listdir("/proc/self/fd")) + 1)]
        resource.setrlimit(resource.RLIMIT_NOFILE, (used, limits[1]))
        try:
            first.links.add_peer(1, second.address)
            second.links.add_peer(0, first.address)
            await first.until(lambda: any("EMFILE" in text for text in first.logged))
        finally:
            resource.setrlimit(resource.RLIMIT_NOFILE, limits)
            for fd in plug:
                os.close(fd)
        await first.until(lambda: first.is_up)
        await second.until(lambda: second.is_up)

    network.run(scenario)


def test_an_errno_is_explained() -> None:
    assert explain_errno(errno.ETIMEDOUT, 4379) == (
        "ETIMEDOUT Connection timed out (host down, or is TCP 4379 blocked?)"
    )
    assert explain_close("Connection reset by peer", 4379).startswith("ECONNRESET ")
    assert explain_close("packet shorter than its header", 4379) == "packet shorter than its header"


def test_a_host_is_the_node_with_an_address_that_it_has_and_can_listen_on() -> None:
    network = Network(4)
    nodes = dict(enumerate(network.addresses))
    here = set(network.addresses[1:])
    with listen(network.addresses[1], network.port), listen(network.addresses[2], network.port):
        pnn, listener = listen_on_node_address(nodes, network.port, None, here.__contains__)
        with listener:
            assert pnn == 3
        for number, why in ((0, "no interface of this host has it"), (2, "Address already in use")):
            address = network.addresses[number]
            with pytest.raises(HostError, match=f"'{address}': {why}"):
                listen_on_node_address(nodes, network.port, address, here.__contains__)
