# SPDX-License-Identifier: GPL-3.0-or-later
"""Makes clients notice that their connection to a public address has ended.

A client that waits for an answer sends nothing, so it has to be told. It answers a *tickle*, an unexpected
ACK, and the host that has the address resets it then. If no host has the address, the answer still comes to
this host. It has the sequence number that a RST needs, so this host can reset the client without the address.

A client without the connection answers a tickle with a RST. That ends the repetitions.

Source: RFC 9293, sections 3.5.2 and 3.10.7; RFC 5961, section 3.2; docs/internals/addresses.md.
"""

from __future__ import annotations

import socket
from collections import deque
from collections.abc import Callable, Collection, Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from ctdbpy.host.ip import raw_packets
from ctdbpy.host.ip.announcements import INTERVAL_S, REPEATS, format_address
from ctdbpy.host.ip.connections import RawSender, attach_filter
from ctdbpy.host.ip.raw_packets import ETHERTYPE_IPV4, ETHERTYPE_IPV6, Segment, TcpFlag

#: The first REPEATS tickles are INTERVAL_S apart, and the later ones this long.
LATER_INTERVAL_S: Final = 5.0
#: A client gets at most this many tickles. They take a little over a minute, Windows' timeout.
TICKLES_MAX: Final = 16
#: After an address has left this host, its next node has this long to wake the clients first. Linux answers
#: only one tickle in half a second, so an earlier one from here could delay the client.
SUCCESSOR_FIRST_S: Final = 2.0
#: If no host has an address for this long, its clients are reset. An earlier reset would make them connect to
#: a missing address, and some give up then. A restart of all daemons takes less.
UNSERVED_MAX_S: Final = 30.0

#: The most packets that one call sends or reads, because the process also has to renew the packet filter.
_PACKETS_MAX: Final = 100
#: Enough for the headers of IP and TCP.
_READ_BYTES: Final = 128
#: The kernel limits the size of a socket filter.
_FILTERED_MAX: Final = 500


class Endpoints(NamedTuple):
    """A connection: a public address with its port, and the client with its port."""

    server: bytes
    server_port: int
    client: bytes
    client_port: int


@dataclass(slots=True)
class _Client:
    tickles_left: int = TICKLES_MAX
    #: The sequence number that the client expects next; None until it has told this host.
    expected_seq: int | None = None


@dataclass(slots=True)
class _Address:
    """A public address, and its clients that may still wait."""

    clients: dict[Endpoints, _Client] = field(default_factory=dict)
    #: When the next round of tickles begins.
    due_s: float = float("inf")
    #: The clients that the current round has not reached yet.
    queue: deque[Endpoints] = field(default_factory=deque)
    #: The rounds since the address was taken or released, or since its clients are being reset.
    rounds: int = 0
    #: False from its release until a host is seen to have it.
    is_served: bool = True
    #: Until then, clients are not reset, because a node may still take the address. None: they are reset.
    wait_until_s: float | None = None
    #: Why the last tickle could not be sent, or "".
    error: str = ""


class ConnectionResets:
    """Tickles and resets clients until they have noticed. Its owner calls `send_due` at `deadline_s`.

    sender: None if raw sockets are not allowed. Then nothing is sent.
    announce(address): is called before each later round of tickles. If the network has lost the first ones,
    it has lost the gratuitous ARP, too, and clients would answer to the previous node.
    """

    def __init__(self, sender: RawSender | None, announce: Callable[[bytes], None]) -> None:
        self._sender = sender
        self._announce = announce
        self._addresses: dict[bytes, _Address] = {}
        #: By EtherType. They are open only while a client may wait, because they see every IP packet.
        self._captures: dict[int, socket.socket] = {}
        self._filtered: list[bytes] | None = None

    @property
    def sockets(self) -> Collection[socket.socket]:
        """Call `read_answers` when one of these is readable."""
        return self._captures.values()

    @property
    def unserved(self) -> list[bytes]:
        """The addresses for which `on_served` is awaited."""
        return [address for address, each in self._addresses.items() if not each.is_served]

    def is_settled(self, is_on_host: Callable[[bytes], bool]) -> bool:
        """True if no client is known to wait.

        If another host has the address, the answers go there. Then a few rounds of tickles have to do.
        """
        return all(
            each.is_served
            and each.rounds >= REPEATS
            and not (each.queue or each.error or is_on_host(address))
            for address, each in self._addresses.items()
        )

    def deadline_s(self, silent: Collection[bytes]) -> float | None:
        """When to call `send_due`; None if no client waits."""
        active = (each for address, each in self._addresses.items() if address not in silent)
        return min((0.0 if each.queue else each.due_s for each in active), default=None)

    def tickle(self, now_s: float, connections: Iterable[Endpoints]) -> None:
        """These connections to addresses of this host have ended. Begin to tickle their clients."""
        for connection in connections if self._sender is not None else ():
            state = self._addresses.setdefault(connection.server, _Address())
            state.clients[connection] = _Client()
            state.queue.append(connection)
            state.due_s, state.rounds = min(state.due_s, now_s + INTERVAL_S), 1
        self._update_captures()

    def on_released(
        self, now_s: float, addresses: Iterable[bytes], ended: Iterable[Endpoints], delay_s: float
    ) -> None:
        """These addresses have left this host, and the clients of `ended` got no packet about that.

        delay_s: the time until the first tickle.
        """
        for connection in ended if self._sender is not None else ():
            self._addresses.setdefault(connection.server, _Address()).clients[connection] = _Client()
        for address in addresses:
            if (state := self._addresses.get(address)) is not None and state.is_served:
                wait_until_s = now_s + UNSERVED_MAX_S
                self._addresses[address] = _Address(
                    state.clients, now_s + delay_s, is_served=False, wait_until_s=wait_until_s
                )
        self._update_captures()

    def on_served(self, now_s: float, address: bytes) -> None:
        """This host or another one has the address now, so clients that are reset can connect again."""
        state = self._addresses.get(address)
        if state is None or state.is_served:
            return
        if state.rounds:
            state.due_s = now_s
        state.is_served, state.wait_until_s, state.rounds = True, None, 0
        self._update_captures()

    def retry(self, now_s: float, address: bytes) -> None:
        """Packets of this address pass again. Tickle its clients now."""
        if (state := self._addresses.get(address)) is not None:
            state.due_s, state.rounds = now_s, 0

    def stop_waiting(self, now_s: float) -> None:
        """Reset the clients now, also if no host has their address."""
        for state in self._addresses.values():
            if state.wait_until_s is not None:
                state.due_s, state.wait_until_s, state.rounds = now_s, None, 0

    def read_answers(self, is_on_host: Callable[[bytes], bool]) -> None:
        """Learn from the clients' packets which have ended, and which sequence number the others expect."""
        # Read before asking `is_on_host`: a client may reuse its port as soon as the address is back, and the
        # sequence number of that new connection must never get into a RST.
        for segment in list(self._receive()):
            connection = Endpoints(segment.dst, segment.dst_port, segment.src, segment.src_port)
            state = self._addresses.get(connection.server)
            if state is None or connection not in state.clients:
                continue
            if segment.flags & (TcpFlag.RST | TcpFlag.FIN):
                self._forget(connection)
            elif segment.flags & TcpFlag.ACK and not state.is_served and not is_on_host(connection.server):
                state.clients[connection].expected_seq = segment.ack
        self._update_captures()

    def send_due(self, now_s: float, silent: Collection[bytes]) -> list[str]:
        """Send what is due, except for `silent` addresses. Returns new errors about served addresses."""
        errors = []
        budget = _PACKETS_MAX
        for address, state in list(self._addresses.items()):
            if address in silent:
                continue
            if state.due_s <= now_s and not state.queue:
                self._begin_round(now_s, address, state)
            had_error = bool(state.error)
            while state.queue and budget:
                budget -= 1
                self._send(state, state.queue.popleft())
            if state.error and state.is_served and not had_error:
                errors.append(state.error)
        self._update_captures()
        return errors

    def _begin_round(self, now_s: float, address: bytes, state: _Address) -> None:
        if state.wait_until_s is not None and state.wait_until_s <= now_s:
            state.wait_until_s, state.rounds = None, 0
        state.rounds += 1
        state.due_s = now_s + (INTERVAL_S if state.rounds < REPEATS else LATER_INTERVAL_S)
        if state.wait_until_s is None:
            state.queue.extend(state.clients)
        else:
            state.due_s = min(state.due_s, state.wait_until_s)
            state.queue.extend(key for key, each in state.clients.items() if each.expected_seq is None)
        if state.rounds > REPEATS:
            self._announce(address)

    def _send(self, state: _Address, connection: Endpoints) -> None:
        assert self._sender is not None
        client = state.clients.get(connection)
        if client is None:
            return
        try:
            if client.expected_seq is not None and state.wait_until_s is None:
                reset = Segment(*connection, client.expected_seq, 0, TcpFlag.RST, 0)
                self._sender.send(raw_packets.segment(reset), connection.client)
            self._sender.send(raw_packets.tickle(*connection), connection.client)
        except OSError as error:
            name = format_address(connection.client)
            state.error = f"cannot tickle client '{name}' port {connection.client_port}: {error.strerror}"
        else:
            state.error = ""
        client.tickles_left -= 1
        if not client.tickles_left:
            self._forget(connection)

    def _forget(self, connection: Endpoints) -> None:
        state = self._addresses[connection.server]
        del state.clients[connection]
        if not state.clients:
            del self._addresses[connection.server]

    # -- the clients' packets -----------------------------------------------------------------------

    def _receive(self) -> Iterator[Segment]:
        for capture in self._captures.values():
            for _ in range(2 * _PACKETS_MAX):
                try:
                    packet, (_interface, _protocol, recipient, *_) = capture.recvfrom(_READ_BYTES)
                except OSError:
                    break
                if recipient == socket.PACKET_HOST and (segment := raw_packets.parse_segment(packet)):
                    yield segment

    def _update_captures(self) -> None:
        """Without a capture, clients still get all their tickles. So errors are ignored."""
        wanted = {_ethertype(address) for address in self._addresses}
        for ethertype in self._captures.keys() - wanted:
            self._captures.pop(ethertype).close()
        flags = socket.SOCK_DGRAM | socket.SOCK_CLOEXEC | socket.SOCK_NONBLOCK
        for ethertype in wanted - self._captures.keys():
            with suppress(OSError):
                self._captures[ethertype] = socket.socket(socket.AF_PACKET, flags, socket.htons(ethertype))
                self._filtered = None
        if (unserved := self.unserved) != self._filtered:
            self._filtered = unserved
            for ethertype, capture in self._captures.items():
                with suppress(OSError):
                    attach_filter(capture, _filter(ethertype, unserved))


def _ethertype(address: bytes) -> int:
    return ETHERTYPE_IPV4 if len(address) == 4 else ETHERTYPE_IPV6


def _filter(ethertype: int, unserved: list[bytes]) -> list[tuple[int, int, int, int]]:
    """A socket filter that passes every RST, and the packets to addresses that end as one of `unserved`.

    Source: Documentation/networking/filter.rst of the Linux kernel.
    """
    accept, reject = (0x06, 0, 0, _READ_BYTES), (0x06, 0, 0, 0)
    if ethertype == ETHERTYPE_IPV4:
        protocol_offset, last_word_offset, load_header_length = 9, 16, (0xB1, 0, 0, 0)
    else:
        protocol_offset, last_word_offset, load_header_length = 6, 36, (0x01, 0, 0, 40)
    program = [
        (0x30, 0, 0, protocol_offset),
        (0x15, 1, 0, socket.IPPROTO_TCP),  # If it is TCP, skip one line.
        reject,
        load_header_length,
        (0x50, 0, 0, 13),  # Load TCP's flags.
        (0x45, 0, 1, int(TcpFlag.RST)),  # Unless RST is set, skip one line.
        accept,
        (0x20, 0, 0, last_word_offset),  # Load the last four bytes of the destination.
    ]
    for address in [each for each in unserved if _ethertype(each) == ethertype][:_FILTERED_MAX]:
        program += [(0x15, 0, 1, int.from_bytes(address[-4:], "big")), accept]
    return [*program, reject]
