# SPDX-License-Identifier: GPL-3.0-or-later
"""The TLS handshake of a node link, in which both nodes prove that they have the cluster key.

Only handshake bytes are consumed from the socket, so the first packet is left for the poller.
"""

from __future__ import annotations

import asyncio
import socket
from contextlib import suppress
from typing import Final

from ctdbpy.errors import HostError
from ctdbpy.net.links.tls import HandshakeError, TlsConnection

#: First bytes of a TLS connection. A CTDB packet differs: it begins with a length that is a multiple of 8.
TLS_PREFIX: Final = b"\x16\x03"
HANDSHAKE_TIMEOUT_S: Final = 1.0
NO_TLS_REASON: Final = "it does not answer with TLS: it has no cluster key, or is shutting down"
SILENCE_REASON: Final = "it does not answer: its host or its daemon is paused, or it runs Samba's ctdbd"

#: Sent by a node that accepts this connection as the replacement of its incoming one.
_READY: Final = b"\x01"
_READ_BYTES: Final = 1 << 16


class NoAnswer(HandshakeError):
    """The handshake has timed out. The kernel of a paused daemon still accepts connections."""


async def perform_handshake(connection: socket.socket, tls: TlsConnection) -> None:
    """Perform the handshake. Raises HandshakeError if the peer is not the expected node, and OSError."""
    loop = asyncio.get_running_loop()
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_RCVLOWAT, 1)
    data = b""
    try:
        async with asyncio.timeout(HANDSHAKE_TIMEOUT_S):
            while True:
                consumed = tls.do_handshake(data)
                if consumed:
                    connection.recv(consumed)
                if answer := tls.pop_output():
                    await loop.sock_sendall(connection, answer)
                if tls.is_established:
                    return
                data = await _peek(connection, is_first=not data)
    except TimeoutError:
        raise NoAnswer(
            f"it did not complete the handshake within {HANDSHAKE_TIMEOUT_S:g} s" if data else SILENCE_REASON
        ) from None
    except HandshakeError:
        # Closing with unread data would reset the connection, and the peer would miss the TLS alert.
        with suppress(OSError):
            connection.recv(_READ_BYTES)
            connection.send(tls.pop_output())
        raise


def send_ready(connection: socket.socket, tls: TlsConnection) -> None:
    """Tell the peer that it may switch to this connection. Raises OSError."""
    connection.send(tls.encrypt(_READY))


async def wait_for_ready(connection: socket.socket, tls: TlsConnection) -> None:
    """Wait until the peer agrees to switch to this connection. Raises HandshakeError if it does not."""
    data = b""
    with suppress(TimeoutError, OSError, HostError):
        async with asyncio.timeout(HANDSHAKE_TIMEOUT_S):
            while not data and (
                received := await asyncio.get_running_loop().sock_recv(connection, _READ_BYTES)
            ):
                data = tls.decrypt(received)
    if data != _READY:
        raise HandshakeError("it did not accept the replacement connection")


async def _peek(connection: socket.socket, *, is_first: bool) -> bytes:
    """Wait for bytes, and return them without removing them. Raises HandshakeError if the connection ends."""
    loop = asyncio.get_running_loop()
    while True:
        try:
            data = connection.recv(_READ_BYTES, socket.MSG_PEEK)
        except (BlockingIOError, InterruptedError):
            readable: asyncio.Future[None] = loop.create_future()
            loop.add_reader(connection.fileno(), _wake, readable)
            try:
                await readable
            finally:
                # If the connection was closed meanwhile, another one may have its descriptor now.
                if connection.fileno() >= 0:
                    loop.remove_reader(connection.fileno())
            continue
        except ConnectionResetError:
            data = b""
        if data:
            return data
        raise HandshakeError(NO_TLS_REASON if is_first else "it closed the connection during the handshake")


def _wake(readable: asyncio.Future[None]) -> None:
    if not readable.done():
        readable.set_result(None)
