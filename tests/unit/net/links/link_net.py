# SPDX-License-Identifier: GPL-3.0-or-later
"""Nodes with real links on the loopback, and a simple record engine in place of the compiled one."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import os
import socket
from collections import defaultdict
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any

import pytest

from ctdbpy.errors import HostError
from ctdbpy.net.links.listener import listen
from ctdbpy.net.links.node_links import NodeLinks
from ctdbpy.net.links.tcp_info import unanswered
from ctdbpy.net.links.tls import TlsConnection
from ctdbpy.wire.cluster_keys import ClusterKey
from ctdbpy.wire.deletions import DeletionNotice
from ctdbpy.wire.link_security import LinkSecurity, LinkStates
from ctdbpy.wire.mtu import MtuFault
from ctdbpy.wire.packets import ReqKeepalive, ReqMessage, decode
from ctdbpy.wire.srvids import SRVID_LINK_KEYS, SRVID_PADDING, SRVID_PROBE_PATH

LIMIT_S = 20.0

_numbers = itertools.count()


def message(pnn: int, srvid: int, data: bytes) -> bytes:
    """A message of this node."""
    return ReqMessage(1, 0, pnn, 0, srvid, data).encode()


def keepalive(pnn: int) -> bytes:
    """A packet that a node sends every few seconds."""
    return ReqKeepalive(generation=1, destnode=0, srcnode=pnn, reqid=0, version=0x40011, uptime_s=1).encode()


class Node:
    """One node's links, and a simple record engine: it owns the sockets and is told when they end."""

    def __init__(
        self,
        network: Network,
        pnn: int,
        *,
        keys: tuple[ClusterKey, ...] = (),
        security: LinkSecurity = LinkSecurity.ALLOW,
    ) -> None:
        self.pnn = pnn
        self.address = network.addresses[pnn]
        self.port = network.port
        self.happened: list[str] = []
        self.logged: list[str] = []
        self.sockets: dict[int, tuple[socket.socket, int, bool]] = {}
        self.secure: dict[int, TlsConnection] = {}
        #: By srvid: the data of all messages that have arrived.
        self.heard: defaultdict[int, list[bytes]] = defaultdict(list)
        #: By link: the beginning of a packet that has not arrived whole.
        self.streams: dict[int, bytes] = {}
        self.states = LinkStates()
        self.changed = asyncio.Condition()
        self.tasks: set[asyncio.Task[None]] = set()
        self.opened = 0
        self.read = b""
        self.unanswered = 0
        self.mtu_faults: dict[int, MtuFault | None] = {}
        self.notice = None
        self.notices = []
        self.start(keys=keys, security=security)

    def start(
        self,
        *,
        only_privileged: bool = False,
        keys: tuple[ClusterKey, ...] = (),
        security: LinkSecurity = LinkSecurity.ALLOW,
    ) -> None:
        self.listener = listen(self.address, self.port)
        self.links = NodeLinks(
            self.listener,
            self.pnn,
            self.address,
            self.port,
            on_connection=self._on_connection,
            on_up=lambda pnn: self._note(f"up {pnn}"),
            on_down=lambda pnn, reason: self._note(f"down {pnn}: {reason}"),
            on_states=self._seen,
            close=self._close,
            finish=lambda link_id: self._close(link_id, "replaced by a new connection"),
            send_key_ids=lambda pnn, data: self.send(pnn, message(self.pnn, SRVID_LINK_KEYS, data)),
            probe=self._probe,
            unanswered=lambda link_id: self.unanswered or unanswered(self.sockets[link_id][0].fileno()),
            link_fd=lambda link_id: self.sockets[link_id][0].fileno() if link_id in self.sockets else -1,
            ask_to_probe=lambda pnn, suspect: self.send(
                pnn, message(self.pnn, SRVID_PROBE_PATH, suspect.to_bytes(4, "little"))
            ),
            on_mtu_fault=self._mtu_fault,
            get_notice=lambda: self.notice,
            on_notice=self._on_notice,
            log=self._log,
            spawn=self._spawn,
            only_privileged=only_privileged,
            security=security,
        )
        if keys:
            self.links.set_keys(keys)
        self.links.start()

    def _spawn(self, _name: str, coro: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        task = asyncio.get_running_loop().create_task(coro)
        self.tasks.add(task)
        task.add_done_callback(self.tasks.discard)
        return task

    def _on_connection(
        self, link_id: int, pnn: int, outgoing: bool, fd: int, tls: TlsConnection | None
    ) -> None:
        self.opened += 1
        if tls is not None:
            self.secure[link_id] = tls
        connection = socket.socket(fileno=fd)
        self.sockets[link_id] = connection, pnn, outgoing
        asyncio.get_running_loop().add_reader(fd, self._readable, link_id)
        self._note(f"{'to' if outgoing else 'from'} {pnn}")

    def _readable(self, link_id: int) -> None:
        try:
            data = self.sockets[link_id][0].recv(1 << 16)
            if data:
                self._hear(link_id, self.secure[link_id].decrypt(data) if link_id in self.secure else data)
                return
            self._end(link_id, "closed by the other side")
        except HostError as error:
            self._end(link_id, str(error))
        except OSError as error:
            self._end(link_id, os.strerror(error.errno or 0))

    def _hear(self, link_id: int, data: bytes) -> None:
        """Keep what has arrived, but for what the links of a node send."""
        self.read += data
        stream = self.streams.get(link_id, b"") + data
        while stream[4:8] == b"BDTC" and (length := int.from_bytes(stream[:4], "little")) <= len(stream):
            packet = decode(stream[:length])
            if isinstance(packet, ReqMessage):
                self.heard[packet.srvid].append(packet.data)
            if isinstance(packet, ReqMessage) and packet.srvid == SRVID_LINK_KEYS:
                self.read = self.read.replace(stream[:length], b"", 1)
                self.links.handle_key_ids(packet.srcnode, packet.data)
            if isinstance(packet, ReqMessage) and packet.srvid == SRVID_PADDING:
                self.read = self.read.replace(stream[:length], b"", 1)
            if isinstance(packet, ReqMessage) and packet.srvid == SRVID_PROBE_PATH:
                self.links.path_mtu.check(int.from_bytes(packet.data, "little"))
            stream = stream[length:]
        self.streams[link_id] = stream
        self._note("")

    def _end(self, link_id: int, reason: str) -> None:
        connection, _pnn, _outgoing = self.sockets.pop(link_id)
        self.secure.pop(link_id, None)
        asyncio.get_running_loop().remove_reader(connection.fileno())
        connection.close()
        self.links.handle_closed(link_id, reason)

    def _close(self, link_id: int, reason: str) -> None:
        asyncio.get_running_loop().call_soon(
            lambda: self._end(link_id, reason) if link_id in self.sockets else None
        )

    def _probe(self, pnn: int) -> None:
        self.send(pnn, keepalive(self.pnn))

    def send(self, pnn: int, data: bytes) -> None:
        """Send to another node, on the newest connection to it."""
        ours = [
            link_id for link_id, (_, other, outgoing) in self.sockets.items() if outgoing and other == pnn
        ]
        link_id = max(ours)
        with contextlib.suppress(ConnectionError):
            self.sockets[link_id][0].send(
                self.secure[link_id].encrypt(data) if link_id in self.secure else data
            )

    def _seen(self, states: LinkStates) -> None:
        self.states = states
        self._note("")

    def _mtu_fault(self, pnn: int, fault: MtuFault | None) -> None:
        self.mtu_faults[pnn] = fault
        self._note("")

    def _on_notice(self, pnn: int, notice: DeletionNotice) -> None:
        self.notices.append((pnn, notice))
        self._note(f"notice {pnn}")

    def _log(self, text: str) -> None:
        self.logged.append(text)
        self._note("")

    def _note(self, text: str) -> None:
        if text:
            self.happened.append(text)
        self._spawn("", self._tell())

    async def _tell(self) -> None:
        async with self.changed:
            self.changed.notify_all()

    async def until(self, claim: Callable[[], object]) -> None:
        async with asyncio.timeout(LIMIT_S), self.changed:
            await self.changed.wait_for(claim)

    async def stays(self, claim: Callable[[], object], limit_s: float) -> None:
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(limit_s), self.changed:
                await self.changed.wait_for(lambda: not claim())

    @property
    def is_up(self) -> bool:
        ups = [text for text in self.happened if text.startswith(("up ", "down "))]
        return bool(ups) and ups[-1].startswith("up ")

    async def die(self) -> None:
        """Like a process that is killed: the kernel closes everything at once."""
        self.links.stop()
        for connection, _pnn, _outgoing in self.sockets.values():
            asyncio.get_running_loop().remove_reader(connection.fileno())
            connection.close()
        self.sockets.clear()
        for task in list(self.tasks):
            task.cancel()
        await asyncio.gather(*self.tasks, return_exceptions=True)


class Network:
    """Loopback addresses for some nodes, and a port free on all of them."""

    def __init__(self, nodes: int) -> None:
        net = f"127.{os.getpid() % 250 + 1}.{next(_numbers) % 250 + 1}"
        self.addresses = [f"{net}.{number + 1}" for number in range(nodes)]
        with socket.socket() as probe:
            probe.bind((self.addresses[0], 0))
            self.port = int(probe.getsockname()[1])
        self.nodes: list[Node] = []

    def node(self, pnn: int) -> Node:
        node = Node(self, pnn)
        self.nodes.append(node)
        for other, address in enumerate(self.addresses):
            if other != pnn:
                node.links.add_peer(other, address)
        return node

    def run(self, scenario: Callable[[], Awaitable[None]]) -> None:
        async def whole() -> None:
            try:
                async with asyncio.timeout(3 * LIMIT_S):
                    await scenario()
            finally:
                for node in self.nodes:
                    await node.die()

        asyncio.run(whole())


async def call(network: Network, whose: int, to: int, data: bytes = b"") -> socket.socket:
    """Connect to a node from the address of another, as any program there can, and send data."""
    connection = socket.socket()
    connection.setblocking(False)
    connection.bind((network.addresses[whose], 0))
    loop = asyncio.get_running_loop()
    await loop.sock_connect(connection, (network.addresses[to], network.port))
    await loop.sock_sendall(connection, data)
    return connection


async def ends(connection: socket.socket) -> None:
    """Wait until the other side has closed the connection."""
    with connection, contextlib.suppress(ConnectionResetError):
        assert await asyncio.wait_for(asyncio.get_running_loop().sock_recv(connection, 1), LIMIT_S) == b""
