# SPDX-License-Identifier: GPL-3.0-or-later
"""Drains the connections of an address that is about to move, so that no request is in flight.

If a client's connection breaks, the client cannot know whether its last request was executed. Its programs
then fail, or do the same thing twice. Nothing can keep a client from sending requests, but while it waits for
an answer it sends none. So a planned move has two steps:

    hold    Hold answers back until every request has one. Now each busy client waits for an answer. Its
            further requests are dropped: the kernel discards answers if requests are left unread.
    (Then the servers are told that the address is released, and close their connections.)
    release Send the held answers, each followed directly by the FIN of its connection.

The client gets both together and has no request in flight. It reconnects and reaches the next node, because
new connections are dropped here. nftables rules do all this. They expire if this process dies.

Source: tcp(7) and Linux' uapi headers inet_diag.h, tcp.h. The kernel tells how many bytes a program has not
read, how many the client has not acknowledged, and how long ago data went each way.
"""

from __future__ import annotations

import socket
import struct
import time
from collections.abc import Collection, Iterator
from contextlib import closing
from dataclasses import dataclass
from typing import Final

from ctdbpy.errors import HostError
from ctdbpy.host.ip.announcements import format_address
from ctdbpy.host.ip.connections import FAMILY, normalize_address
from ctdbpy.host.ip.netlink import Netlink, parse_attributes
from ctdbpy.host.ip.nftables import Nftables, delete_elements, delete_table, renew_elements
from ctdbpy.host.ip.table_watch import Stamp, exists

#: Timeouts for servers to reply, for servers to close, and for replies to arrive. The kernel retransmits lost
#: packets after 0.2 to 0.5 s.
_HOLD_TIMEOUT_S: Final = 2.0
_CLOSE_TIMEOUT_S: Final = 1.0
_SEND_TIMEOUT_S: Final = 2.0
#: The kernel does not report when a server has replied. So poll at this interval, or at four times the
#: duration of a poll if that is longer.
_POLL_INTERVAL_S: Final = 0.005
_POLL_BACKOFF_FACTOR: Final = 4
#: A client that waits for an answer, and has sent nothing for this long, sends no more.
_QUIET_MS: Final = 250
#: The same for a client that has all its answers. Its program may only pause before the next request.
_IDLE_MS: Final = 1000
#: Packets without data are at most this long, with all header options. SMB's shortest messages are longer.
_EMPTY_BYTES_MAX: Final = 100
_HOLD_EXPIRY_S: Final = 10
_SYN_BLOCK_EXPIRY_S: Final = 20

_RULES: Final = f"""{{
    set held4 {{ type ipv4_addr . inet_service; flags timeout; timeout {_HOLD_EXPIRY_S}s; }}
    set held6 {{ type ipv6_addr . inet_service; flags timeout; timeout {_HOLD_EXPIRY_S}s; }}
    set blocked4 {{ type ipv4_addr . inet_service; flags timeout; timeout {_HOLD_EXPIRY_S}s; }}
    set blocked6 {{ type ipv6_addr . inet_service; flags timeout; timeout {_HOLD_EXPIRY_S}s; }}
    set no_syn4 {{ type ipv4_addr . inet_service; flags timeout; timeout {_SYN_BLOCK_EXPIRY_S}s; }}
    set no_syn6 {{ type ipv6_addr . inet_service; flags timeout; timeout {_SYN_BLOCK_EXPIRY_S}s; }}
    chain out {{
        type filter hook output priority 0; policy accept;
        ip saddr . tcp sport @held4 meta length > {_EMPTY_BYTES_MAX} drop
        ip6 saddr . tcp sport @held6 meta length > {_EMPTY_BYTES_MAX} drop
    }}
    chain in {{
        type filter hook input priority 0; policy accept;
        ip daddr . tcp dport @blocked4 meta length > {_EMPTY_BYTES_MAX} drop
        ip6 daddr . tcp dport @blocked6 meta length > {_EMPTY_BYTES_MAX} drop
        ip daddr . tcp dport @no_syn4 tcp flags & (syn | ack) == syn drop
        ip6 daddr . tcp dport @no_syn6 tcp flags & (syn | ack) == syn drop
    }}
}}
"""

_BY_FAMILY: Final = 20
_REQUEST: Final = struct.Struct("=BBBxI")
_TCP_INFO: Final = 2
_ESTABLISHED: Final = 1
#: FIN_WAIT1: the server has closed the connection, but its last data and FIN are not acknowledged yet.
_CLOSED: Final = 4
_HEAD: Final = struct.Struct("!BBxxHH16s16s")
_QUEUES: Final = struct.Struct("=II")
_QUEUES_OFFSET: Final = 56
_ATTRIBUTES_OFFSET: Final = 72
#: In tcp_info: milliseconds since data was last sent, and since it was last received.
_IDLE_TIMES: Final = struct.Struct("=44xI4xI")


@dataclass(frozen=True, slots=True)
class _SocketState:
    """A connection and its queued data. is_closed: the server has closed it."""

    address: bytes
    port: int
    is_closed: bool
    unread: int
    unsent: int
    sent_ms: int
    received_ms: int

    @property
    def is_quiescent(self) -> bool:
        """True if every request has its answer and the client sends no more: it waits for one, or is idle."""
        quiet_ms = _QUIET_MS if self.unsent else _IDLE_MS
        return not self.unread and self.sent_ms <= self.received_ms and self.received_ms > quiet_ms


class _Drain:
    """The drain of one address.

    request_id: of the step in progress; None between the two steps. is_closing: servers were told to close.
    """

    def __init__(self, request_id: str | None, ports: frozenset[int], until_s: float) -> None:
        self.request_id = request_id
        self.ports = ports
        self.deadline_s = until_s
        self.blocks_requests = self.is_closing = self.is_sending = False

    @property
    def sets(self) -> tuple[str, ...]:
        """The sets that have this address now."""
        names = ["no_syn"]
        if not self.is_sending:
            names.append("held")
        if self.blocks_requests:
            names.append("blocked")
        return tuple(names)


class ConnectionDrainer:
    """Drains the addresses that are about to move. `poll` returns the finished steps.

    owner: see `DeadManSwitch`.
    """

    def __init__(self, owner: str) -> None:
        self._table = f"inet ctdbpy_parting_{owner}"
        self._stamp = Stamp(self._table)
        self._drains: dict[bytes, _Drain] = {}
        self._nft: Nftables | None = None
        self._netlink: Netlink | None = None
        self._next_poll_s = 0.0

    @property
    def deadline_s(self) -> float | None:
        """When to call `poll` again, by the monotonic clock; None if no step is in progress."""
        in_progress = self._drains and any(each.request_id for each in self._drains.values())
        return self._next_poll_s if in_progress else None

    @property
    def addresses(self) -> list[bytes]:
        """The addresses that are about to leave."""
        return list(self._drains)

    def hold(self, request_id: str, address: bytes, ports: Collection[int]) -> None:
        """Hold answers back until every request has one. Raises HostError; then none are held back."""
        if self._nft is None:
            self._nft = Nftables()
            self._load(self._nft)
        self._nft.run(_elements(self._table, "add", ("held", "no_syn"), address, ports))
        self._drains[address] = _Drain(request_id, frozenset(ports), time.monotonic() + _HOLD_TIMEOUT_S)
        self._next_poll_s = 0.0

    def release(self, request_id: str, address: bytes) -> bool:
        """Send the held replies once servers have closed their sockets. Returns False if none are held."""
        drain = self._drains.get(address)
        if drain is None:
            return False
        drain.request_id, drain.is_closing = request_id, True
        drain.deadline_s = time.monotonic() + _CLOSE_TIMEOUT_S
        self._next_poll_s = 0.0
        return True

    def forget(self, address: bytes) -> str | None:
        """Remove the rules of an address that was removed or added. Returns its pending request, if any."""
        drain = self._drains.pop(address, None)
        if drain is None:
            return None
        if not self._drains and self._nft is not None:
            nft, self._nft = self._nft, None
            nft.run(delete_table(self._table))
            nft.close()
        elif self._nft is not None:
            self._nft.run(
                _elements(self._table, "delete", ("held", "blocked", "no_syn"), address, drain.ports)
            )
        return drain.request_id

    def restore_rules(self) -> None:
        """Undo what a firewall has done to the table. Raises HostError."""
        if self._nft is not None:
            if not self._stamp.is_intact():
                self._load(self._nft)
        elif exists(self._table):
            with closing(Nftables()) as nft:
                nft.run(delete_table(self._table))

    def _load(self, nft: Nftables) -> None:
        self._stamp = Stamp(self._table)
        commands = f"{delete_table(self._table)}table {self._table} {_RULES}{self._stamp.commands}"
        for address, drain in self._drains.items():
            commands += _elements(self._table, "add", drain.sets, address, drain.ports)
        nft.run(commands)

    def poll(self) -> list[str]:
        """Advance all drains. Returns the request ids of the finished steps. Raises HostError."""
        began_s = time.monotonic()
        if self.deadline_s is None or began_s < self._next_poll_s:
            return []
        done = []
        sockets = list(self._list_sockets())
        for address, drain in self._drains.items():
            own = [sock for sock in sockets if sock.address == address and sock.port in drain.ports]
            if drain.request_id is not None and self._advance(address, drain, own, began_s):
                done.append(drain.request_id)
                drain.request_id = None
        now_s = time.monotonic()
        self._next_poll_s = now_s + max(_POLL_INTERVAL_S, _POLL_BACKOFF_FACTOR * (now_s - began_s))
        return done

    def _advance(self, address: bytes, drain: _Drain, sockets: list[_SocketState], now_s: float) -> bool:
        """Advance one drain. Returns whether its current step is finished."""
        timed_out = now_s >= drain.deadline_s
        if not drain.is_closing:
            is_quiescent = all(sock.is_quiescent for sock in sockets if not sock.is_closed)
            if drain.blocks_requests or not (is_quiescent or timed_out):
                return is_quiescent or timed_out
            # Poll again after blocking requests: one may have arrived just now.
            self._update_set("add", "blocked", address, drain)
            drain.blocks_requests = True
            return timed_out
        if not drain.is_sending:
            if timed_out or all(sock.is_closed for sock in sockets):
                self._update_set("delete", "held", address, drain)
                drain.is_sending, drain.deadline_s = True, now_s + _SEND_TIMEOUT_S
            return False
        return timed_out or not any(sock.is_closed and sock.unsent for sock in sockets)

    def _update_set(self, verb: str, name: str, address: bytes, drain: _Drain) -> None:
        assert self._nft is not None
        self._nft.run(_elements(self._table, verb, (name,), address, drain.ports))

    def _list_sockets(self) -> Iterator[_SocketState]:
        if self._netlink is None:
            self._netlink = Netlink(FAMILY)
        states = 1 << _ESTABLISHED | 1 << _CLOSED
        for family in (socket.AF_INET, socket.AF_INET6):
            request = _REQUEST.pack(family, socket.IPPROTO_TCP, 1 << (_TCP_INFO - 1), states) + bytes(48)
            try:
                answers = self._netlink.dump(_BY_FAMILY, request)
            except OSError as error:
                raise HostError(f"cannot list connections: {error.strerror}") from error
            yield from map(_parse_socket, (answer for _kind, answer in answers))


def _parse_socket(answer: bytes) -> _SocketState:
    family, state, port, _client_port, address, _client = _HEAD.unpack_from(answer)
    unread, unsent = _QUEUES.unpack_from(answer, _QUEUES_OFFSET)
    info = dict(parse_attributes(answer, _ATTRIBUTES_OFFSET)).get(_TCP_INFO)
    sent_ms, received_ms = _IDLE_TIMES.unpack_from(info) if info else (0, 0)
    address = normalize_address(family, address)
    return _SocketState(address, port, state == _CLOSED, unread, unsent, sent_ms, received_ms)


def _elements(table: str, verb: str, sets: tuple[str, ...], address: bytes, ports: Collection[int]) -> str:
    """Return commands that add or delete an address and its ports. Missing elements may be deleted."""
    family = 4 if len(address) == 4 else 6
    names = ", ".join(f"{format_address(address)} . {port}" for port in sorted(ports))
    change = renew_elements if verb == "add" else delete_elements
    return "".join(change(table, f"{each}{family}", names) for each in sets)
