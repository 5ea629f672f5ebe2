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
HELLO: Final = b"\x16\x03"
HANDSHAKE_S: Final = 1.0
SPEAKS_PLAINLY: Final = (
    "it does not answer with TLS: it has no cluster key, runs an older release or Samba's ctdbd, "
    "or its daemon hangs or is shutting down"
)

#: Sent by a node that accepts this connection as the replacement of its incoming one.
_READY: Final = b"\x01"
_READ_BYTES: Final = 1 << 16


async def shake_hands(connection: socket.socket, tls: TlsConnection) -> None:
    """Perform the handshake. Raises HandshakeError if the peer is not the expected node, and OSError."""
    loop = asyncio.get_running_loop()
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_RCVLOWAT, 1)
    data = b""
    try:
        async with asyncio.timeout(HANDSHAKE_S):
            while True:
                taken = tls.shake(data)
                if taken:
                    connection.recv(taken)
                if answer := tls.unsent():
                    await loop.sock_sendall(connection, answer)
                if tls.is_done:
                    return
                data = await _look(connection, is_first=not data)
    except TimeoutError:
        raise HandshakeError(
            f"it did not complete the handshake within {HANDSHAKE_S:g} s" if data else SPEAKS_PLAINLY
        ) from None
    except HandshakeError:
        # Closing with unread data would reset the connection, and the peer would miss the TLS alert.
        with suppress(OSError):
            connection.recv(_READ_BYTES)
            connection.send(tls.unsent())
        raise


def tell_ready(connection: socket.socket, tls: TlsConnection) -> None:
    """Tell the peer that it may switch to this connection. Raises OSError."""
    connection.send(tls.seal(_READY))


async def hear_ready(connection: socket.socket, tls: TlsConnection) -> None:
    """Wait until the peer agrees to switch to this connection. Raises HandshakeError if it does not."""
    data = b""
    with suppress(TimeoutError, OSError, HostError):
        async with asyncio.timeout(HANDSHAKE_S):
            while not data and (
                received := await asyncio.get_running_loop().sock_recv(connection, _READ_BYTES)
            ):
                data = tls.open(received)
    if data != _READY:
        raise HandshakeError("it did not accept the replacement connection")


async def _look(connection: socket.socket, *, is_first: bool) -> bytes:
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
        raise HandshakeError(SPEAKS_PLAINLY if is_first else "it closed the connection during the handshake")


def _wake(readable: asyncio.Future[None]) -> None:
    if not readable.done():
        readable.set_result(None)
