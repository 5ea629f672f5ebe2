# SPDX-License-Identifier: GPL-3.0-or-later
"""Drains the connections of an address that is about to move, so that no request is in flight.

If a client's connection breaks, the client cannot know whether its last request was executed. Its programs
then fail, or do the same thing twice. The way to avoid that depends on the protocol.

An NFS client repeats each request that has no answer. So its new requests are dropped until the server has
answered the earlier ones (`hold_requests`). The next node executes the dropped ones, for the first time.

An SMB client may fail such a request instead. Linux also fails most requests that programs make while it
reconnects. So the address best moves quickly, at a moment when the clients are idle (`wait_for_idle`).

A client that is never idle sends no request while it waits for an answer. So its move has two steps:

    hold_answers    Hold answers back until every request has one. Now each busy client waits for an answer.
                    Its further requests are dropped: the kernel discards answers if requests are left unread.
    (Then the servers are told that the address is released, and close their connections.)
    release_answers Send the held answers, each followed directly by the FIN of its connection.

The client gets both together and has no request in flight. But it reconnects only after a second or more.

Each client reconnects and reaches the next node, because new connections are dropped here. nftables rules do
all this. They expire if this process dies.
"""

from __future__ import annotations

import time
from abc import ABC, abstractmethod
from collections.abc import Collection
from contextlib import closing
from typing import Final

from ctdbpy.host.ip.announcements import format_address
from ctdbpy.host.ip.connections import FAMILY
from ctdbpy.host.ip.netlink import Netlink
from ctdbpy.host.ip.nftables import Nftables, delete_elements, delete_table, renew_elements
from ctdbpy.host.ip.socket_states import CLOSED, ESTABLISHED, IDLE_MS, SocketState, list_states
from ctdbpy.host.ip.table_watch import Stamp, exists

#: Timeouts for servers to reply, for servers to close, and for replies to arrive. The kernel retransmits lost
#: packets after 0.2 to 0.5 s.
_HOLD_TIMEOUT_S: Final = 2.0
_CLOSE_TIMEOUT_S: Final = 1.0
_SEND_TIMEOUT_S: Final = 2.0
#: The timeout for SMB clients to become idle. They are served meanwhile.
_IDLE_TIMEOUT_S: Final = 1.0
#: A client is idle this long after its last answer. After a shorter gap, the next request is likely to come
#: while the address moves, or the last answer was only an interim one.
_IDLE_GAP_MS: Final = 100
#: A client that has not even such a gap is busy with one program, whose answer is worth holding back.
_SHORT_GAP_MS: Final = 10
#: The result of `wait_for_idle` if there is such a client.
BUSY: Final = "a client is busy"
#: The timeout for an NFS server to answer the requests that it has.
_ANSWER_TIMEOUT_S: Final = 3.0
#: An NFS client sends many requests at a time, and TCP does not tell how many have no answer yet. So the
#: server has finished if it has sent nothing for this long after an answer.
_LAST_ANSWER_MS: Final = 1000
#: The kernel does not report when a server has replied. So poll at this interval, or at four times the
#: duration of a poll if that is longer.
_POLL_INTERVAL_S: Final = 0.005
_POLL_BACKOFF_FACTOR: Final = 4
#: A client that waits for an answer, and has sent nothing for this long, sends no more.
_QUIET_MS: Final = 250
#: Packets without data are at most this long, with all header options. SMB's shortest messages are longer.
_EMPTY_BYTES_MAX: Final = 100
#: Held requests have to outlast the steps for SMB, and the event scripts.
_HOLD_EXPIRY_S: Final = 15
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


def _is_quiescent(sock: SocketState) -> bool:
    """True if every request has its answer and the client sends no more: it waits for one, or is idle."""
    quiet_ms = _QUIET_MS if sock.unsent else IDLE_MS
    return not sock.unread and sock.has_sent_last and sock.received_ms > quiet_ms


def _has_answered(sock: SocketState) -> bool:
    """True if the client has all answers that will come, although its further requests are dropped.

    Data that came after the last answer is a request that still runs, or only a part of one.
    """
    if sock.unread or sock.unsent:
        return False
    if sock.has_sent_last:
        return sock.sent_ms > _LAST_ANSWER_MS
    return sock.received_ms > _ANSWER_TIMEOUT_S * 1000


class _Drain(ABC):
    """The drain of some ports of one address.

    request_id: of the step in progress, or None. sets: those that have to contain the address and the ports.
    problem: what the finished step has not achieved, or "".
    """

    def __init__(
        self, request_id: str, ports: Collection[int], sets: Collection[str], timeout_s: float
    ) -> None:
        self.request_id: str | None = request_id
        self.ports = frozenset(ports)
        self.sets = frozenset(sets)
        self.deadline_s = time.monotonic() + timeout_s
        self.problem = ""

    @abstractmethod
    def advance(self, sockets: list[SocketState], now_s: float) -> bool:
        """Update `sets`, and return whether the current step is finished."""


class _HeldRequests(_Drain):
    def __init__(self, request_id: str, ports: Collection[int]) -> None:
        super().__init__(request_id, ports, ("no_syn", "blocked"), _ANSWER_TIMEOUT_S)

    def advance(self, sockets: list[SocketState], now_s: float) -> bool:
        return now_s >= self.deadline_s or all(_has_answered(sock) for sock in sockets if not sock.is_closed)


class _IdleWait(_Drain):
    def __init__(self, request_id: str, ports: Collection[int]) -> None:
        super().__init__(request_id, ports, (), _IDLE_TIMEOUT_S)
        self._seen_idle: set[tuple[bytes, int]] = set()

    def advance(self, sockets: list[SocketState], now_s: float) -> bool:
        connected = [sock for sock in sockets if not sock.is_closed]
        if all(sock.is_idle_for(_IDLE_GAP_MS) for sock in connected):
            return True
        self._seen_idle.update(sock.client for sock in connected if sock.is_idle_for(_SHORT_GAP_MS))
        if now_s < self.deadline_s:
            return False
        if any(sock.client not in self._seen_idle for sock in connected):
            self.problem = BUSY
        return True


class _HeldAnswers(_Drain):
    def __init__(self, request_id: str, ports: Collection[int]) -> None:
        super().__init__(request_id, ports, ("no_syn", "held"), _HOLD_TIMEOUT_S)
        self._is_closing = False

    def release(self, request_id: str) -> None:
        """Begin the second step. The servers were told to close their connections."""
        self.request_id, self._is_closing = request_id, True
        self.deadline_s = time.monotonic() + _CLOSE_TIMEOUT_S

    def advance(self, sockets: list[SocketState], now_s: float) -> bool:
        timed_out = now_s >= self.deadline_s
        if not self._is_closing:
            is_quiescent = all(_is_quiescent(sock) for sock in sockets if not sock.is_closed)
            if "blocked" in self.sets or not (is_quiescent or timed_out):
                return is_quiescent or timed_out
            # Poll again after blocking requests: one may have arrived just now.
            self.sets |= {"blocked"}
            return timed_out
        if "held" in self.sets:
            if timed_out or all(sock.is_closed for sock in sockets):
                self.sets -= {"held"}
                self.deadline_s = now_s + _SEND_TIMEOUT_S
            return False
        return timed_out or not any(sock.is_closed and sock.unsent for sock in sockets)


class ConnectionDrainer:
    """Drains the addresses that are about to move. `poll` returns the finished steps.

    owner: see `DeadManSwitch`.
    """

    def __init__(self, owner: str) -> None:
        self._table = f"inet ctdbpy_parting_{owner}"
        self._stamp = Stamp(self._table)
        #: An address has at most one drain of each kind, and one step in progress.
        self._drains: dict[tuple[bytes, type[_Drain]], _Drain] = {}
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
        return list({address for address, _kind in self._drains})

    def hold_requests(self, request_id: str, address: bytes, ports: Collection[int]) -> None:
        """Drop new requests, and wait until clients have the answers to the others. Raises HostError."""
        self._begin(address, _HeldRequests(request_id, ports))

    def wait_for_idle(self, request_id: str, address: bytes, ports: Collection[int]) -> None:
        """Wait for a moment at which all clients are idle. The step ends with `BUSY` if one never is."""
        self._begin(address, _IdleWait(request_id, ports))

    def hold_answers(self, request_id: str, address: bytes, ports: Collection[int]) -> None:
        """Hold answers back until every request has one. Raises HostError; then none are held back."""
        self._begin(address, _HeldAnswers(request_id, ports))

    def release_answers(self, request_id: str, address: bytes) -> bool:
        """Send the held replies once servers have closed their sockets. Returns False if none are held."""
        drain = self._drains.get((address, _HeldAnswers))
        if not isinstance(drain, _HeldAnswers):
            return False
        drain.release(request_id)
        self._next_poll_s = 0.0
        return True

    def forget(self, address: bytes) -> str | None:
        """Remove the rules of an address that was removed or added. Returns its pending request, if any."""
        drains = [self._drains.pop(key) for key in list(self._drains) if key[0] == address]
        pending = next((drain.request_id for drain in drains if drain.request_id), None)
        if not drains or self._nft is None:
            return pending
        if self._drains:
            ports = {port for drain in drains for port in drain.ports}
            self._nft.run(_elements(self._table, "delete", ("held", "blocked", "no_syn"), address, ports))
        else:
            nft, self._nft = self._nft, None
            nft.run(delete_table(self._table))
            nft.close()
        return pending

    def restore_rules(self) -> None:
        """Undo what a firewall has done to the table. Raises HostError."""
        if self._nft is not None:
            if not self._stamp.is_intact():
                self._load(self._nft)
        elif exists(self._table):
            with closing(Nftables()) as nft:
                nft.run(delete_table(self._table))

    def poll(self) -> dict[str, str]:
        """Advance all drains. Returns the finished steps' problems, by request id. Raises HostError."""
        began_s = time.monotonic()
        if self.deadline_s is None or began_s < self._next_poll_s:
            return {}
        done = {}
        sockets = self._list_sockets()
        for (address, _kind), drain in self._drains.items():
            own = [sock for sock in sockets if sock.address == address and sock.port in drain.ports]
            if drain.request_id is not None and self._advance(address, drain, own, began_s):
                done[drain.request_id] = drain.problem
                drain.request_id = None
        now_s = time.monotonic()
        self._next_poll_s = now_s + max(_POLL_INTERVAL_S, _POLL_BACKOFF_FACTOR * (now_s - began_s))
        return done

    def _begin(self, address: bytes, drain: _Drain) -> None:
        if drain.sets:
            if self._nft is None:
                self._nft = Nftables()
                self._load(self._nft)
            self._nft.run(_elements(self._table, "add", drain.sets, address, drain.ports))
        self._drains[address, type(drain)] = drain
        self._next_poll_s = 0.0

    def _load(self, nft: Nftables) -> None:
        self._stamp = Stamp(self._table)
        commands = f"{delete_table(self._table)}table {self._table} {_RULES}{self._stamp.commands}"
        for (address, _kind), drain in self._drains.items():
            commands += _elements(self._table, "add", drain.sets, address, drain.ports)
        nft.run(commands)

    def _advance(self, address: bytes, drain: _Drain, sockets: list[SocketState], now_s: float) -> bool:
        """Advance one drain, and its rules. Returns whether its current step is finished."""
        before = drain.sets
        is_finished = drain.advance(sockets, now_s)
        if drain.sets != before:
            assert self._nft is not None
            additions = _elements(self._table, "add", drain.sets - before, address, drain.ports)
            deletions = _elements(self._table, "delete", before - drain.sets, address, drain.ports)
            self._nft.run(additions + deletions)
        return is_finished

    def _list_sockets(self) -> list[SocketState]:
        if self._netlink is None:
            self._netlink = Netlink(FAMILY)
        return list_states(self._netlink, (ESTABLISHED, CLOSED))


def _elements(table: str, verb: str, sets: Collection[str], address: bytes, ports: Collection[int]) -> str:
    """Return commands that add or delete an address and its ports. Missing elements may be deleted."""
    family = 4 if len(address) == 4 else 6
    names = ", ".join(f"{format_address(address)} . {port}" for port in sorted(ports))
    change = renew_elements if verb == "add" else delete_elements
    return "".join(change(table, f"{each}{family}", names) for each in sorted(sets))
