# SPDX-License-Identifier: GPL-3.0-or-later
"""Incoming connections from a node's address that are not in use yet.

Anything on that host can connect: a port scanner, `nc -z`, a monitoring check. The node's daemon identifies
itself by a TLS handshake with the cluster key or, without keys, by its first packet. This module only peeks
at the packet's header, so that the record engine can read the whole packet.
"""

from __future__ import annotations

import asyncio
import os
import select
import socket
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Final

from ctdbpy.errors import ProtocolError
from ctdbpy.net.links.handshakes import TLS_PREFIX
from ctdbpy.net.links.source_ports import PRIVILEGED_PORTS
from ctdbpy.net.links.tls import TlsConnection
from ctdbpy.wire import deletions
from ctdbpy.wire.constants import HEADER_SIZE, PACKET_ALIGNMENT, Operation
from ctdbpy.wire.mtu import MARK
from ctdbpy.wire.packets import peek_header

#: Limit of pending connections per node. A further one evicts the oldest.
PENDING_MAX: Final = 8

_OPERATIONS: Final = frozenset(Operation)


@dataclass(eq=False, slots=True)
class PendingAccept:
    """An accepted connection that is not part of a link yet."""

    pnn: int
    connection: socket.socket
    port: int
    since_s: float
    #: It has proved the cluster key, or sent a valid packet of that node.
    is_identified: bool = False
    #: It has been idle for so long that no TLS handshake is expected any more.
    is_idle: bool = False
    #: Set once the handshake is done.
    tls: TlsConnection | None = None
    handshake_task: asyncio.Task[None] | None = field(default=None, repr=False)
    timer: asyncio.TimerHandle | None = field(default=None, repr=False)

    @property
    def is_privileged(self) -> bool:
        """True if it comes from a privileged port."""
        return self.port < PRIVILEGED_PORTS

    @property
    def is_replacement(self) -> bool:
        """True if it is to replace the incoming connection of the established link."""
        return self.tls is not None and self.tls.is_replacement

    def set_timer(self, delay_s: float, callback: Callable[[PendingAccept], None]) -> None:
        """Call `callback(self)` after this delay. Cancels an earlier timer."""
        if self.timer is not None:
            self.timer.cancel()
        self.timer = asyncio.get_running_loop().call_later(delay_s, callback, self)


class PendingAccepts:
    """The pending connections of all nodes.

    on_hello(pending): a TLS handshake begins.
    on_identified(pending): its first packet has arrived.
    on_mtu_probe(pending, head): it is a probe or report of `net.links.path_mtu`, and is closed afterwards.
    on_deletions(pending): it has a notice for `net.links.deleted_nodes`, and is closed afterwards.
    on_rejected(pending, reason): it was closed, and was not the node's daemon.
    """

    def __init__(
        self,
        on_hello: Callable[[PendingAccept], None],
        on_identified: Callable[[PendingAccept], None],
        on_mtu_probe: Callable[[PendingAccept, bytes], None],
        on_deletions: Callable[[PendingAccept], None],
        on_rejected: Callable[[PendingAccept, str], None],
    ) -> None:
        self._on_hello = on_hello
        self._on_identified = on_identified
        self._on_mtu_probe = on_mtu_probe
        self._on_deletions = on_deletions
        self._on_rejected = on_rejected
        self._waiting: dict[int, list[PendingAccept]] = {}

    def add(self, pnn: int, connection: socket.socket, port: int) -> PendingAccept:
        """Wait for the first packet on a connection."""
        loop = asyncio.get_running_loop()
        waiting = self._waiting.setdefault(pnn, [])
        if len(waiting) >= PENDING_MAX:
            self.reject(
                min(waiting, key=lambda each: (each.is_privileged, each.since_s)), "too many are waiting"
            )
        pending = PendingAccept(pnn, connection, port, loop.time())
        waiting.append(pending)
        # Wake up only when a whole header has arrived or the connection ends.
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_RCVLOWAT, HEADER_SIZE)
        loop.add_reader(connection.fileno(), self._peek_header, pending)
        return pending

    def from_node(self, pnn: int) -> tuple[PendingAccept, ...]:
        """The pending connections of one node, oldest first."""
        return tuple(self._waiting.get(pnn, ()))

    def detach(self, pending: PendingAccept) -> socket.socket:
        """Stop tracking a connection, and return its socket. No packet has been consumed from it."""
        self._forget(pending)
        pending.connection.setsockopt(socket.SOL_SOCKET, socket.SO_RCVLOWAT, 1)
        return pending.connection

    def best(self, pnn: int) -> PendingAccept | None:
        """Return the connection that most likely comes from the node's daemon, or None.

        TLS connections rank first, then those that have sent a packet, then the newest idle one.
        """
        for pending in self.from_node(pnn):
            if pending.handshake_task is None and _is_closed(pending.connection):
                self.reject(pending, "it closed")
        ready = (each for each in self.from_node(pnn) if each.is_identified or each.is_idle)
        return max(
            ready, key=lambda each: (each.tls is not None, each.is_identified, each.since_s), default=None
        )

    def find_replacement(self, pnn: int) -> PendingAccept | None:
        """Return the node's replacement connection, or None."""
        return next((each for each in reversed(self.from_node(pnn)) if each.is_replacement), None)

    def reject(self, pending: PendingAccept, reason: str) -> None:
        """Close a pending connection, and call `on_rejected`."""
        if pending in self._waiting.get(pending.pnn, ()):
            self._forget(pending)
            pending.connection.close()
            self._on_rejected(pending, reason)

    def close(self, pending: PendingAccept) -> None:
        """Close a pending connection without a callback."""
        if pending in self._waiting.get(pending.pnn, ()):
            self._forget(pending)
            pending.connection.close()

    def drop(self, pnn: int) -> None:
        """Close all pending connections of one node, without a callback."""
        for pending in self.from_node(pnn):
            self.close(pending)

    def stop(self) -> None:
        """Close all pending connections."""
        for pnn in list(self._waiting):
            self.drop(pnn)

    def _forget(self, pending: PendingAccept) -> None:
        asyncio.get_running_loop().remove_reader(pending.connection.fileno())
        if pending.timer is not None:
            pending.timer.cancel()
        if pending.handshake_task is not None:
            pending.handshake_task.cancel()
        self._waiting[pending.pnn].remove(pending)
        if not self._waiting[pending.pnn]:
            del self._waiting[pending.pnn]

    def _peek_header(self, pending: PendingAccept) -> None:
        try:
            head = pending.connection.recv(HEADER_SIZE, socket.MSG_PEEK)
        except (BlockingIOError, InterruptedError):
            return
        except OSError as error:
            self.reject(pending, os.strerror(error.errno or 0))
            return
        if head.startswith(TLS_PREFIX):
            asyncio.get_running_loop().remove_reader(pending.connection.fileno())
            self._on_hello(pending)
        elif len(head) < HEADER_SIZE:
            self.reject(pending, "it closed without a packet")
        elif head.startswith(MARK):
            self._forget(pending)
            with pending.connection:
                self._on_mtu_probe(pending, head)
        elif head.startswith(deletions.MARK):
            self._forget(pending)
            with pending.connection:
                self._on_deletions(pending)
        elif problem := header_error(head, pending.pnn):
            self.reject(pending, problem)
        else:
            asyncio.get_running_loop().remove_reader(pending.connection.fileno())
            pending.is_identified = True
            self._on_identified(pending)


def _is_closed(connection: socket.socket) -> bool:
    """True if the other side has closed the connection, even if data from before is still unread."""
    poller = select.poll()
    poller.register(connection, select.POLLRDHUP)
    return bool(poller.poll(0))


def header_error(head: bytes, pnn: int) -> str:
    """Return why these bytes are not a packet header from node pnn; "" if they are."""
    try:
        header = peek_header(head)
    except ProtocolError as error:
        return str(error)
    if header.length % PACKET_ALIGNMENT or header.operation not in _OPERATIONS:
        return "it does not send packets of a node"
    # A call that is forwarded from node to node keeps the srcnode of the node that sent it first.
    if header.srcnode != pnn and header.operation != Operation.REQ_CALL:
        return f"it claims to be node {header.srcnode}"
    return ""
