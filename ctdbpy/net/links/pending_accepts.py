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
from ctdbpy.net.links.handshakes import HELLO
from ctdbpy.net.links.source_ports import PRIVILEGED_PORTS
from ctdbpy.net.links.tls import TlsConnection
from ctdbpy.wire.constants import HEADER_SIZE, PACKET_ALIGNMENT, Operation
from ctdbpy.wire.mtu import MARK
from ctdbpy.wire.packets import peek_header

#: Limit of pending connections per node. A further one evicts the oldest.
WAITING_MAX: Final = 8

_OPERATIONS: Final = frozenset(Operation)


@dataclass(eq=False, slots=True)
class Caller:
    """An accepted connection that is not part of a link yet."""

    pnn: int
    connection: socket.socket
    port: int
    since_s: float
    #: It has proved the cluster key, or sent a valid packet of that node.
    has_spoken: bool = False
    #: It has been idle for so long that no TLS handshake is expected any more.
    is_mute: bool = False
    #: Set once the handshake is done.
    tls: TlsConnection | None = None
    greeting: asyncio.Task[None] | None = field(default=None, repr=False)
    timer: asyncio.TimerHandle | None = field(default=None, repr=False)

    @property
    def is_privileged(self) -> bool:
        """True if it comes from a privileged port."""
        return self.port < PRIVILEGED_PORTS

    @property
    def is_next(self) -> bool:
        """True if it is to replace the incoming connection of the established link."""
        return self.tls is not None and self.tls.is_next

    def wake_in(self, delay_s: float, look: Callable[[Caller], None]) -> None:
        """Call `callback(self)` after this delay. Cancels an earlier timer."""
        if self.timer is not None:
            self.timer.cancel()
        self.timer = asyncio.get_running_loop().call_later(delay_s, look, self)


class Callers:
    """The pending connections of all nodes.

    on_hello(pending): a TLS handshake begins.
    on_identified(pending): its first packet has arrived.
    on_mtu_probe(pending, head): it is a probe or report of `net.links.path_mtu`, and is closed afterwards.
    on_rejected(pending, reason): it was closed, and was not the node's daemon.
    """

    def __init__(
        self,
        on_hello: Callable[[Caller], None],
        on_spoken: Callable[[Caller], None],
        on_marked: Callable[[Caller, bytes], None],
        on_ended: Callable[[Caller, str], None],
    ) -> None:
        self._on_hello = on_hello
        self._on_spoken = on_spoken
        self._on_marked = on_marked
        self._on_ended = on_ended
        self._waiting: dict[int, list[Caller]] = {}

    def add(self, pnn: int, connection: socket.socket, port: int) -> Caller:
        """Wait for the first packet on a connection."""
        loop = asyncio.get_running_loop()
        waiting = self._waiting.setdefault(pnn, [])
        if len(waiting) >= WAITING_MAX:
            self.end(
                min(waiting, key=lambda each: (each.is_privileged, each.since_s)), "too many are waiting"
            )
        caller = Caller(pnn, connection, port, loop.time())
        waiting.append(caller)
        # Wake up only when a whole header has arrived or the connection ends.
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_RCVLOWAT, HEADER_SIZE)
        loop.add_reader(connection.fileno(), self._look, caller)
        return caller

    def of(self, pnn: int) -> tuple[Caller, ...]:
        """The pending connections of one node, oldest first."""
        return tuple(self._waiting.get(pnn, ()))

    def take(self, caller: Caller) -> socket.socket:
        """Stop tracking a connection, and return its socket. No packet has been consumed from it."""
        self._forget(caller)
        caller.connection.setsockopt(socket.SOL_SOCKET, socket.SO_RCVLOWAT, 1)
        return caller.connection

    def best(self, pnn: int) -> Caller | None:
        """Return the connection that most likely comes from the node's daemon, or None.

        TLS connections rank first, then those that have sent a packet, then the newest idle one.
        """
        for caller in self.of(pnn):
            if caller.greeting is None and _is_closed(caller.connection):
                self.end(caller, "it closed")
        ready = (each for each in self.of(pnn) if each.has_spoken or each.is_mute)
        return max(
            ready, key=lambda each: (each.tls is not None, each.has_spoken, each.since_s), default=None
        )

    def next_of(self, pnn: int) -> Caller | None:
        """Return the node's replacement connection, or None."""
        return next((each for each in reversed(self.of(pnn)) if each.is_next), None)

    def end(self, caller: Caller, why: str) -> None:
        """Close a pending connection, and call `on_rejected`."""
        if caller in self._waiting.get(caller.pnn, ()):
            self._forget(caller)
            caller.connection.close()
            self._on_ended(caller, why)

    def close(self, caller: Caller) -> None:
        """Close a pending connection without a callback."""
        if caller in self._waiting.get(caller.pnn, ()):
            self._forget(caller)
            caller.connection.close()

    def drop(self, pnn: int) -> None:
        """Close all pending connections of one node, without a callback."""
        for caller in self.of(pnn):
            self.close(caller)

    def stop(self) -> None:
        """Close all pending connections."""
        for pnn in list(self._waiting):
            self.drop(pnn)

    def _forget(self, caller: Caller) -> None:
        asyncio.get_running_loop().remove_reader(caller.connection.fileno())
        if caller.timer is not None:
            caller.timer.cancel()
        if caller.greeting is not None:
            caller.greeting.cancel()
        self._waiting[caller.pnn].remove(caller)
        if not self._waiting[caller.pnn]:
            del self._waiting[caller.pnn]

    def _look(self, caller: Caller) -> None:
        try:
            head = caller.connection.recv(HEADER_SIZE, socket.MSG_PEEK)
        except (BlockingIOError, InterruptedError):
            return
        except OSError as error:
            self.end(caller, os.strerror(error.errno or 0))
            return
        if head.startswith(HELLO):
            asyncio.get_running_loop().remove_reader(caller.connection.fileno())
            self._on_hello(caller)
        elif len(head) < HEADER_SIZE:
            self.end(caller, "it closed without a packet")
        elif head.startswith(MARK):
            self._forget(caller)
            with caller.connection:
                self._on_marked(caller, head)
        elif wrong := why_not_of(head, caller.pnn):
            self.end(caller, wrong)
        else:
            asyncio.get_running_loop().remove_reader(caller.connection.fileno())
            caller.has_spoken = True
            self._on_spoken(caller)


def _is_closed(connection: socket.socket) -> bool:
    """True if the other side has closed the connection, even if data from before is still unread."""
    poller = select.poll()
    poller.register(connection, select.POLLRDHUP)
    return bool(poller.poll(0))


def why_not_of(head: bytes, pnn: int) -> str:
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
