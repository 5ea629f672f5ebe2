# SPDX-License-Identifier: GPL-3.0-or-later
"""Links between nodes with the cluster key: when they are secure, and which hosts they keep out."""

from __future__ import annotations

import asyncio
import contextlib
import socket

import pytest

from ctdbpy.net.links import node_links
from ctdbpy.net.links.handshakes import NO_TLS_REASON, SILENCE_REASON
from ctdbpy.net.links.listener import listen
from ctdbpy.net.links.tls import TlsConnection
from ctdbpy.wire.cluster_keys import LINK, ClusterKey
from ctdbpy.wire.link_security import LinkSecurity
from tests.unit.net.links.link_net import Network, Node, call, ends, keepalive, message

KEY = ClusterKey("0a0a0a0a", bytes(range(32)))
NEW = ClusterKey("0b0b0b0b", bytes(range(1, 33)))
SRVID = 1
SAME_NAME = ClusterKey(KEY.id, bytes(32))


def node(network: Network, pnn: int, *keys: ClusterKey, security: LinkSecurity = LinkSecurity.ALLOW) -> Node:
    """A node with these keys, which wants links to all others."""
    made = Node(network, pnn, keys=keys, security=security)
    network.nodes.append(made)
    for other, address in enumerate(network.addresses):
        if other != pnn:
            made.links.add_peer(other, address)
    return made


async def all_secure(*nodes: Node) -> None:
    for each in nodes:
        others = frozenset(other.pnn for other in nodes if other is not each)
        await each.until(lambda: each.states.secure == others and each.is_up)  # noqa: B023


@pytest.mark.parametrize("first", LinkSecurity)
@pytest.mark.parametrize("second", LinkSecurity)
def test_nodes_with_one_key_make_their_link_secure_whatever_they_ask_for(
    first: LinkSecurity, second: LinkSecurity
) -> None:
    network = Network(2)

    async def scenario() -> None:
        nodes = [node(network, 0, KEY, security=first), node(network, 1, KEY, security=second)]
        await all_secure(*nodes)
        for each in nodes:
            assert not [text for text in each.happened if text.startswith("down")]
            each.send(1 - each.pnn, keepalive(each.pnn))
            await nodes[1 - each.pnn].until(lambda: nodes[1 - each.pnn].read == keepalive(each.pnn))  # noqa: B023

    network.run(scenario)


def test_a_plain_link_becomes_secure_without_losing_a_packet_or_going_down() -> None:
    network = Network(2)

    async def scenario() -> None:
        nodes = [node(network, 0), node(network, 1)]
        for each in nodes:
            await each.until(lambda: each.is_up)  # noqa: B023
            assert each.states.plain == {1 - each.pnn}
        sent: list[bytes] = []
        nodes[0].links.set_keys((KEY,))
        nodes[1].links.set_keys((NEW, KEY))
        while any(not each.states.secure for each in nodes):
            sent.append(b"%d" % len(sent))
            for each in nodes:
                each.send(1 - each.pnn, message(each.pnn, SRVID, sent[-1]))
            await asyncio.sleep(0)
        for each in nodes:
            await each.until(lambda: each.heard[SRVID] == sent)  # noqa: B023
            assert not [text for text in each.happened if text.startswith("down")]
            assert each.happened.count(f"up {1 - each.pnn}") == 1
            assert not each.logged

    network.run(scenario)


def test_links_stay_when_keys_change_and_new_ones_use_the_first_key_that_both_have() -> None:
    network = Network(2)

    async def scenario() -> None:
        first, second = node(network, 0, KEY), node(network, 1, KEY, security=LinkSecurity.REQUIRE)
        await all_secure(first, second)
        opened = first.opened, second.opened
        first.links.set_keys((NEW, KEY))
        assert (first.opened, second.opened) == opened
        first.links.drop(1, "for this test", forget=False)
        await first.until(lambda: not first.is_up)
        await all_secure(first, second)
        assert {tls.key_id for tls in first.secure.values()} == {KEY.id}

    network.run(scenario)


@pytest.mark.parametrize("keys", [(), (NEW,), (SAME_NAME,)])
def test_a_node_without_the_right_key_has_a_plain_link_or_none(keys: tuple[ClusterKey, ...]) -> None:
    network = Network(2)

    async def scenario() -> None:
        first, second = node(network, 0, KEY, security=LinkSecurity.PREFER), node(network, 1, *keys)
        await first.until(lambda: first.is_up and first.states.plain == {1})
        await second.until(lambda: second.is_up)
        first.links.set_security(LinkSecurity.REQUIRE)
        first.links._close_unencrypted()
        await first.until(lambda: first.states.refused)
        await first.stays(lambda: not first.is_up, 0.5)
        ((pnn, why),) = first.states.refused
        assert pnn == 1
        assert why == NO_TLS_REASON or "cluster key" in why
        lines = [line for line in first.logged if line.startswith("refused the link")]
        assert 1 <= len(lines) <= 2
        assert all(f"node 1 ({network.addresses[1]})" in line for line in lines)
        # It is let in as soon as it has the key.
        second.links.set_keys((KEY,))
        await all_secure(first, second)
        assert not first.states.refused

    network.run(scenario)


def test_a_node_of_an_older_release_keeps_a_plain_link_and_is_not_disturbed() -> None:
    network = Network(2)

    async def scenario() -> None:
        loop = asyncio.get_running_loop()
        first = node(network, 0, KEY)
        with listen(network.addresses[1], network.port) as listener:
            ours, _ = await loop.sock_accept(listener)
            # It says nothing until the link is up.
            with ours, await call(network, 1, 0):
                await first.until(lambda: first.is_up)
                assert first.states.plain == {1}
                with pytest.raises(TimeoutError):
                    await asyncio.wait_for(loop.sock_accept(listener), 0.5)

    network.run(scenario)


def test_no_plain_connection_replaces_a_secure_link(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(node_links, "PENDING_TIMEOUT_S", 0.4)
    network = Network(2)

    async def scenario() -> None:
        first, second = node(network, 0, KEY), node(network, 1, KEY)
        await all_secure(first, second)
        before = list(first.happened), list(second.happened)
        with await call(network, 1, 0, keepalive(1)):
            await first.stays(lambda: first.is_up, 0.3)
        await first.until(lambda: not first.links._pending.from_node(1))
        assert (first.happened, second.happened) == before

    network.run(scenario)


@pytest.mark.release
def test_a_thousand_half_handshakes_are_one_line_and_change_nothing() -> None:
    network = Network(2)

    async def scenario() -> None:
        first, second = node(network, 0, KEY), node(network, 1, KEY)
        await all_secure(first, second)
        before, logged = list(first.happened), len(first.logged)
        with contextlib.ExitStack() as stack:
            for _ in range(1000):
                hello = TlsConnection([(KEY.id, KEY.derive(LINK))], 1, 0, is_client=True)
                hello.do_handshake(b"")
                stack.enter_context(await call(network, 1, 0, hello.pop_output()))
                assert len(first.links._pending.from_node(1)) <= 8
            second.send(0, keepalive(1))
            await first.until(lambda: first.read.endswith(keepalive(1)))
        await first.until(lambda: not first.links._pending.from_node(1))
        assert first.happened == before
        assert len(first.logged) - logged <= 3

    network.run(scenario)


@pytest.mark.parametrize(
    ("keys", "whose", "why"),
    [
        ([(NEW.id, NEW.derive(LINK))], (1, 0), "that this node does not have"),
        ([(KEY.id, bytes(32))], (1, 0), "has another secret"),
        ([(KEY.id, KEY.derive(LINK))], (2, 0), "different node numbers"),
        ([(KEY.id, KEY.derive(LINK))], (1, 2), "different node numbers"),
    ],
)
def test_a_stranger_with_another_key_or_number_is_one_line_that_says_why(
    keys: list[tuple[str, bytes]], whose: tuple[int, int], why: str
) -> None:
    network = Network(2)

    async def scenario() -> None:
        first = node(network, 0, KEY, security=LinkSecurity.REQUIRE)
        for _ in range(5):
            hello = TlsConnection(keys, *whose, is_client=True)
            hello.do_handshake(b"")
            connection = await call(network, 1, 0, hello.pop_output())
            with connection:
                # An alert, then the end.
                assert (await asyncio.get_running_loop().sock_recv(connection, 100))[0] == 21
                await ends(connection)
        (line,) = [line for line in first.logged if "refused a connection" in line]
        assert why in line and network.addresses[1] in line

    network.run(scenario)


def test_a_node_without_a_key_says_so_where_only_secure_links_are_allowed(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(node_links, "FIRST_PACKET_TIMEOUT_S", 0.05)
    network = Network(2)

    async def scenario() -> None:
        first = node(network, 0, security=LinkSecurity.REQUIRE)
        second = node(network, 1, KEY)
        await first.until(lambda: first.states.refused == ((1, "this node has no cluster key"),))
        first.links.set_keys((KEY,))
        await all_secure(first, second)

    network.run(scenario)


def test_the_end_of_a_secure_connection_is_told() -> None:
    ours, theirs = socket.socketpair()
    with ours, theirs:
        client = TlsConnection([(KEY.id, KEY.derive(LINK))], 1, 0, is_client=True)
        server = TlsConnection([(KEY.id, KEY.derive(LINK))], 0, 1, is_client=False)
        client.do_handshake(b"")
        server.do_handshake(client.pop_output())
        client.do_handshake(server.pop_output())
        server.do_handshake(client.pop_output())
        assert client.is_established and server.is_established
        assert server.decrypt(client.encrypt(b"a packet")) == b"a packet"


@pytest.mark.parametrize("was_linked", [False, True])
def test_a_node_that_is_paused_or_off_is_not_said_to_lack_tls(was_linked: bool) -> None:
    network = Network(2)

    async def scenario() -> None:
        first = node(network, 0, KEY, security=LinkSecurity.REQUIRE)
        if was_linked:
            second = node(network, 1, KEY, security=LinkSecurity.REQUIRE)
            await all_secure(first, second)
            await second.die()
            network.nodes.remove(second)
        # The kernel accepts connections for a daemon that is paused.
        with listen(network.addresses[1], network.port):
            await first.until(lambda: any(SILENCE_REASON in line for line in first.logged))
            await first.stays(lambda: not first.is_up, 0.1)
            assert first.states.refused == (() if was_linked else ((1, SILENCE_REASON),))
        await first.until(lambda: not first.states.refused)

    network.run(scenario)
