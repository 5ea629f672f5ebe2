# SPDX-License-Identifier: GPL-3.0-or-later
"""The public network. A packet arrives at once, or is lost."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from math import inf
from random import Random
from typing import Final, Protocol

from ctdbpy.sim.world import World
from ctdbpy.wire.structures import Connection

#: A client asks for a neighbour's MAC again if its packets have had no answer for this long, as Linux does.
NEIGHBOUR_TIMEOUT_S: Final = 8.0
#: The share of clients that miss the first announcement of an address.
MISSED_SHARE: Final = 0.25
#: A packet that is forwarded more often is in a loop.
HOPS_MAX: Final = 4


class Host(Protocol):
    """A machine on the public network: `hosts.SmbHost`."""

    pnn: int
    fixed_address: str

    def answers_arp(self, address: str) -> bool: ...

    def receive(self, client: str, address: str) -> Host | None:
        """Returns this host if its TCP gets an SMB packet, the next hop if it forwards it, or None."""


@dataclass(eq=False, slots=True)
class Socket:
    """A TCP connection. Each of its two ends may have closed it without the other one's knowledge."""

    endpoints: Connection
    host: Host
    last_data_s: float
    is_open_on_server: bool = True
    is_open_on_client: bool = True
    #: The server has acknowledged a request, so the client waits without sending anything.
    is_unanswered: bool = False
    #: When the daemon confirmed that smbd has registered it.
    registered_s: float = inf
    on_server_closed: Callable[[], None] = lambda: None
    on_client_closed: Callable[[], None] = lambda: None

    @property
    def client(self) -> str:
        return self.endpoints.src.host

    @property
    def address(self) -> str:
        return self.endpoints.dst.host

    def __str__(self) -> str:
        return f"{self.endpoints.src} -> {self.address} on n{self.host.pnn}"


class PublicNetwork:
    """One Ethernet segment with all nodes and clients."""

    def __init__(self, world: World) -> None:
        self.world = world
        self.random = Random(f"public network of {world.seed}")
        #: By fixed address.
        self.hosts: dict[str, Host] = {}
        #: The connections that are open on their clients.
        self.sockets: dict[Connection, Socket] = {}
        #: By client and address: the host that its packets go to, and since when they have had no answer.
        self._neighbours: dict[tuple[str, str], Host] = {}
        self._failing_s: dict[tuple[str, str], float] = {}
        #: Called when a host has forwarded a packet.
        self.on_forwarded: Callable[[Host], None] = lambda _host: None
        #: Called before a host resets a connection that it does not have.
        self.on_refused: Callable[[Socket, Host], None] = lambda _socket, _host: None

    def announce(self, host: Host, address: str, *, is_first: bool) -> None:
        """A gratuitous ARP updates the entries that clients have."""
        for key in self._neighbours:
            if key[1] == address and not (is_first and self.random.random() < MISSED_SHARE):
                self._neighbours[key] = host
                self._failing_s.pop(key, None)

    def deliver(self, client: str, address: str) -> Host | None:
        """Send an SMB packet. Returns the host whose TCP gets it."""
        key, now_s = (client, address), self.world.now_s
        if key not in self._neighbours or now_s - self._failing_s.get(key, now_s) > NEIGHBOUR_TIMEOUT_S:
            if not (answering := [each for each in self.hosts.values() if each.answers_arp(address)]):
                return None
            self._neighbours[key] = self.random.choice(answering)
            self._failing_s.pop(key, None)
        host = self._follow(self._neighbours[key], client, address)
        if host is None:
            self._failing_s.setdefault(key, now_s)
        else:
            self._failing_s.pop(key, None)
        return host

    def transmit(self, socket: Socket) -> bool:
        """The client sends a segment. Returns whether it is acknowledged; the client may also be reset."""
        host = self.deliver(socket.client, socket.address)
        if host is socket.host and socket.is_open_on_server:
            return True
        if host is not None:
            self.on_refused(socket, host)
            self.close_on_client(socket)
        return False

    def close_on_client(self, socket: Socket) -> None:
        """The client closes a connection, or gets a FIN or a RST."""
        if self.sockets.pop(socket.endpoints, None):
            socket.is_open_on_client = False
            socket.on_client_closed()

    def _follow(self, host: Host, client: str, address: str) -> Host | None:
        for _ in range(HOPS_MAX):
            following = host.receive(client, address)
            if following is None or following is host:
                return following
            self.on_forwarded(host)
            host = following
        return None
