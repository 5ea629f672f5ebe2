# SPDX-License-Identifier: GPL-3.0-or-later
"""Connects to another node, with or without TLS."""

from __future__ import annotations

import asyncio
import errno
import socket
from collections.abc import Sequence
from typing import Final

from ctdbpy.net.links.handshakes import perform_handshake
from ctdbpy.net.links.source_ports import bind_privileged
from ctdbpy.net.links.tls import HandshakeError, TlsConnection

CONNECT_TIMEOUT_S: Final = 1.0
#: Number of local ports to try. A port that was just used for a connection to the same node
#: cannot be used again yet.
PORT_ATTEMPTS: Final = 4


async def dial(own_address: str, address: str, port: int, *, defers_ack: bool = False) -> socket.socket:
    """Connect from this node's own address: other nodes recognise it by that. Raises OSError.

    defers_ack: delay the final ACK of the TCP handshake by up to 0.2 s, so that it is sent with the first
    data. Until then, the other node sees no connection.
    """
    for _ in range(PORT_ATTEMPTS - 1):
        try:
            return await _dial_once(own_address, address, port, defers_ack)
        except OSError as error:
            if error.errno != errno.EADDRNOTAVAIL:
                raise
    return await _dial_once(own_address, address, port, defers_ack)


async def _dial_once(own_address: str, address: str, port: int, defers_ack: bool) -> socket.socket:
    family = socket.AF_INET6 if ":" in address else socket.AF_INET
    connection = socket.socket(family, socket.SOCK_STREAM | socket.SOCK_CLOEXEC | socket.SOCK_NONBLOCK)
    try:
        bind_privileged(connection, own_address)
        if defers_ack:
            connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_QUICKACK, 0)
        async with asyncio.timeout(CONNECT_TIMEOUT_S):
            await asyncio.get_running_loop().sock_connect(connection, (address, port))
    except TimeoutError:
        connection.close()
        raise OSError(errno.ETIMEDOUT, "") from None
    except BaseException:
        connection.close()
        raise
    return connection


async def dial_tls(
    own: tuple[int, str],
    other: tuple[int, str],
    port: int,
    keys: Sequence[tuple[str, bytes]],
    *,
    is_replacement: bool = False,
) -> tuple[socket.socket, TlsConnection]:
    """Connect with the first of these keys that the other node has.

    own, other: (pnn, address) of the nodes. is_replacement: the connection will replace the outgoing one of
    an established link. Raises HandshakeError and OSError.
    """
    for number, key in enumerate(keys, start=1):
        connection = await dial(own[1], other[1], port)
        tls = TlsConnection([key], own[0], other[0], is_client=True, is_replacement=is_replacement)
        try:
            await perform_handshake(connection, tls)
            return connection, tls
        except HandshakeError as error:
            connection.close()
            if not error.is_key_unknown or number == len(keys):
                raise
        except BaseException:
            connection.close()
            raise
    raise HandshakeError("this node has no cluster key")
