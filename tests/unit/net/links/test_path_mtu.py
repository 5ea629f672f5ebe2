# SPDX-License-Identifier: GPL-3.0-or-later
"""Links on the loopback, where a socket filter makes the kernel drop large packets."""

from __future__ import annotations

import asyncio
import ctypes
import socket
import struct
from pathlib import Path

import pytest

from ctdbpy.net.links import path_mtu
from ctdbpy.net.links.listener import listen
from ctdbpy.wire.cluster_keys import ClusterKey
from ctdbpy.wire.link_security import LinkSecurity
from ctdbpy.wire.mtu import LossReport, MtuFault
from ctdbpy.wire.packets import peek_length
from tests.unit.net.links.link_net import Network, Node, call, message

_SO_ATTACH_FILTER = 26
_LARGE = bytes(5000)
_KEY = ClusterKey("1ab1ab1a", bytes(32))


@pytest.fixture(autouse=True)
def mtu_probing(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """The kernel's setting, which this machine may have changed."""
    setting = tmp_path / "tcp_mtu_probing"
    setting.write_text("0\n")
    monkeypatch.setattr(path_mtu, "_MTU_PROBING", setting)
    return setting


def limit(connection: socket.socket, size: int) -> None:
    """Drop larger segments before TCP sees them. Connections inherit the filter of their listener."""
    # Load the length; if it is greater, return 0; else return all.
    steps = ((0x80, 0, 0, 0), (0x25, 0, 1, size), (0x06, 0, 0, 0), (0x06, 0, 0, 0xFFFFFFFF))
    code = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *step) for step in steps))
    program = struct.pack("HP", len(steps), ctypes.addressof(code))
    try:
        connection.setsockopt(socket.SOL_SOCKET, _SO_ATTACH_FILTER, program)
    except PermissionError:
        pytest.skip("this kernel lets only root filter a TCP socket")


def limit_node(node: Node, size: int = 1000) -> None:
    for connection in (node.listener, *(each for each, _pnn, _outgoing in node.sockets.values())):
        limit(connection, size)


async def all_linked(network: Network) -> list[Node]:
    nodes = [network.node(pnn) for pnn in range(len(network.addresses))]
    for node in nodes:
        await node.until(lambda node=node: len(node.states.plain) == len(nodes) - 1)
    return nodes


@pytest.mark.parametrize("is_secure", [False, True])
def test_no_link_is_made_until_large_packets_pass(is_secure: bool) -> None:
    network = Network(2)

    async def scenario() -> None:
        good, bad = network.node(0), network.node(1)
        limit_node(bad)
        for node in network.nodes if is_secure else ():
            node.links.set_keys((_KEY,))
            node.links.set_security(LinkSecurity.REQUIRE)
        await bad.until(lambda: bad.mtu_faults or bad.is_up)
        assert not good.is_up and not bad.is_up
        size = good.mtu_faults[1].outbound
        assert size > 1000
        assert bad.mtu_faults == {0: MtuFault(inbound=size, is_alone=True)}
        limit_node(bad, 1 << 20)
        for node in network.nodes:
            await node.until(lambda node=node: node.is_up)
            assert list(node.mtu_faults.values()) == [None]

    network.run(scenario)


def test_one_link_that_hangs_ends_all_links_of_the_faulty_node() -> None:
    network = Network(3)

    async def scenario() -> None:
        busy, idle, bad = await all_linked(network)
        limit_node(bad)
        busy.send(2, message(0, 1, _LARGE))
        for node in (busy, idle):
            await node.until(lambda node=node: not node.is_up)
            (down,) = [text for text in node.happened if text.startswith("down")]
            assert down.startswith("down 2: wrong MTU")
        await bad.until(lambda: len(bad.mtu_faults) == 2)
        assert not any(fault.is_alone for fault in bad.mtu_faults.values())

    network.run(scenario)


def test_a_link_that_loses_all_packets_for_a_while_stays() -> None:
    network = Network(2)

    async def scenario() -> None:
        first, second = await all_linked(network)
        limit_node(second, 0)
        first.send(1, message(0, 1, _LARGE))
        await first.stays(lambda: first.is_up, 1.0)
        limit_node(second, 1 << 20)
        await second.until(lambda: second.heard[1])
        assert first.is_up and not first.mtu_faults

    network.run(scenario)


@pytest.mark.release
def test_another_daemon_sees_no_failed_probe_and_ever_fewer_reports() -> None:
    network = Network(2)

    async def scenario() -> None:
        loop = asyncio.get_running_loop()
        with listen(network.addresses[1], network.port) as listener:
            limit(listener, 1000)
            node = network.node(0)
            for _ in range(2):
                connection, _address = await loop.sock_accept(listener)
                with connection:
                    assert node.mtu_faults
                    report = await loop.sock_recv(connection, 100)
                    assert LossReport.unpack(report).size > 1000
                    # ctdbd aborts if it gets a whole packet with a wrong magic.
                    assert peek_length(report) > path_mtu.SEGMENTS * 0xFFFF
                    assert await loop.sock_recv(connection, 1) == b""
            with pytest.raises(TimeoutError):
                await asyncio.wait_for(loop.sock_accept(listener), 1.5)

    network.run(scenario)


def test_a_report_beside_a_link_is_not_believed() -> None:
    network = Network(2)

    async def scenario() -> None:
        first, _second = await all_linked(network)
        with await call(network, 1, 0, LossReport(1500, False).pack()) as connection:
            await asyncio.get_running_loop().sock_recv(connection, 1)
        assert first.is_up and not first.mtu_faults

    network.run(scenario)


def test_a_report_that_is_not_repeated_is_forgotten(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(path_mtu, "REPORT_TTL_S", 0.01)
    network = Network(2)

    async def scenario() -> None:
        node = network.node(0)
        with await call(network, 1, 0, LossReport(1500, False).pack()):
            await node.until(lambda: node.mtu_faults == {1: None})

    network.run(scenario)


def test_a_kernel_that_finds_the_size_itself_gets_no_probes(mtu_probing: Path) -> None:
    mtu_probing.write_text("1\n")
    network = Network(2)

    async def scenario() -> None:
        first, second = network.node(0), network.node(1)
        limit_node(second)
        await first.until(lambda: first.is_up or first.mtu_faults)
        assert not first.mtu_faults

    network.run(scenario)
