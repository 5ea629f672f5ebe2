# SPDX-License-Identifier: GPL-3.0-or-later
"""`openssl s_client` and `s_server` as the other node: a second implementation of secure links."""

from __future__ import annotations

import asyncio
import shutil
from asyncio.subprocess import DEVNULL, PIPE, STDOUT, Process
from collections.abc import AsyncIterator
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager

import pytest

from ctdbpy.wire.cluster_keys import LINK, ClusterKey
from ctdbpy.wire.link_security import LinkSecurity
from tests.unit.net.links.link_net import LIMIT_S, Network, Node, keepalive

pytestmark = pytest.mark.skipif(shutil.which("openssl") is None, reason="needs the program openssl")

KEY = ClusterKey("0a0a0a0a", bytes(range(32)))


@asynccontextmanager
async def openssl(*arguments: str, identity: str, secret: bytes) -> AsyncIterator[Process]:
    """The program, with this PSK."""
    program = await asyncio.create_subprocess_exec(
        *("openssl", *arguments, "-tls1_3", "-psk", secret.hex(), "-psk_identity", identity),
        stdin=PIPE,
        stdout=PIPE,
        stderr=STDOUT,
    )
    try:
        yield program
    finally:
        if program.returncode is None:
            program.kill()
        await program.communicate()


def client(
    network: Network, identity: str, secret: bytes = KEY.derive(LINK), *more: str
) -> AbstractAsyncContextManager[Process]:
    """Connects as node 1 to node 0."""
    where = ("-connect", f"{network.addresses[0]}:{network.port}", "-bind", f"{network.addresses[1]}:0")
    return openssl("s_client", *where, *more, identity=identity, secret=secret)


def test_a_link_with_openssl_at_the_other_end_carries_packets_both_ways() -> None:
    network = Network(2)

    async def scenario() -> None:
        server = ("s_server", "-accept", f"{network.addresses[1]}:{network.port}", "-nocert", "-quiet")
        async with AsyncExitStack() as stack:
            hearer = await stack.enter_async_context(
                openssl(*server, identity=f"{KEY.id} 0 1", secret=KEY.derive(LINK))
            )
            first = Node(network, 0, keys=(KEY,), security=LinkSecurity.REQUIRE)
            network.nodes.append(first)
            first.links.add_peer(1, network.addresses[1])
            speaker = await stack.enter_async_context(
                client(network, f"{KEY.id} 1 0", KEY.derive(LINK), "-quiet")
            )
            await first.until(lambda: first.states.secure == {1})
            assert speaker.stdin is not None and hearer.stdout is not None
            speaker.stdin.write(keepalive(1))
            await first.until(lambda: first.read == keepalive(1))
            first.send(1, keepalive(0))
            async with asyncio.timeout(LIMIT_S):
                await hearer.stdout.readuntil(keepalive(0))
            speaker.kill()
            await first.until(lambda: not first.is_up)

    network.run(scenario)


@pytest.mark.parametrize(
    ("identity", "secret", "why"),
    [
        (f"{KEY.id} 1 0", bytes(32), "has another secret"),
        (f"{KEY.id} 0 1", KEY.derive(LINK), "different node numbers"),
        ("0b0b0b0b 1 0", KEY.derive(LINK), "a cluster key that this node does not have"),
        ("Client_identity", KEY.derive(LINK), "a cluster key that this node does not have"),
    ],
)
def test_openssl_with_the_wrong_key_or_identity_is_refused(identity: str, secret: bytes, why: str) -> None:
    network = Network(2)

    async def scenario() -> None:
        first = Node(network, 0, keys=(KEY,))
        network.nodes.append(first)
        first.links.add_peer(1, network.addresses[1])
        async with client(network, identity, secret) as stranger:
            await first.until(lambda: any(why in line for line in first.logged))
            async with asyncio.timeout(LIMIT_S):
                assert await stranger.wait() != 0

    network.run(scenario)


def test_a_client_without_a_key_is_refused() -> None:
    network = Network(2)

    async def scenario() -> None:
        first = Node(network, 0, keys=(KEY,))
        network.nodes.append(first)
        first.links.add_peer(1, network.addresses[1])
        where = ("-connect", f"{network.addresses[0]}:{network.port}", "-bind", f"{network.addresses[1]}:0")
        stranger = await asyncio.create_subprocess_exec(
            "openssl", "s_client", *where, stdin=DEVNULL, stdout=DEVNULL, stderr=DEVNULL
        )
        async with asyncio.timeout(LIMIT_S):
            assert await stranger.wait() != 0
        assert any("it has no cluster key" in line for line in first.logged)

    network.run(scenario)
