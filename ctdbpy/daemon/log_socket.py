# SPDX-License-Identifier: GPL-3.0-or-later
"""The log socket: the node's other processes send their log records there (`host.logging.forwarding`)."""

from __future__ import annotations

import asyncio
import logging
import socket

from ctdbpy.errors import ProtocolError
from ctdbpy.host.logging import forwarding
from ctdbpy.host.unix_socket import BACKLOG

log = logging.getLogger(forwarding.FORWARDED)


async def serve(listener: socket.socket) -> asyncio.Server:
    """Log the records that arrive at a listening socket, until the returned server is closed."""
    server = await asyncio.get_running_loop().create_unix_server(_Sender, sock=listener, backlog=16)
    # asyncio accepts up to `backlog` connections in one turn of the loop. More have to fit in the queue.
    listener.listen(BACKLOG)
    return server


class _Sender(asyncio.Protocol):
    """One connection, which carries one record."""

    def __init__(self) -> None:
        self._received = b""

    def data_received(self, data: bytes) -> None:
        self._received += data[: forwarding.RECORD_BYTES_MAX - len(self._received)]

    def eof_received(self) -> None:
        if not self._received:
            return
        try:
            record = forwarding.decode(self._received)
        except ProtocolError as error:
            log.warning("%s", error)
            return
        if log.isEnabledFor(record.levelno):
            log.handle(record)
