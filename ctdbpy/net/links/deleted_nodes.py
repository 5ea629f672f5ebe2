# SPDX-License-Identifier: GPL-3.0-or-later
"""Tells a deleted node that it is one.

A deleted node that starts with its old files connects to its former peers. These no longer know its address,
and refuse it. They then connect to it in turn, and name the deleted nodes. The core decides what follows
(`core.membership.deletions`).
"""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import Final

from ctdbpy.errors import ProtocolError
from ctdbpy.net.links.connector import CONNECT_TIMEOUT_S, dial
from ctdbpy.wire.cluster_keys import DELETIONS, ClusterKey
from ctdbpy.wire.deletions import SIZE_MAX, DeletionNotice

#: A host gets at most one notice in this time, and at most so many hosts get one.
INTERVAL_S: Final = 1.0
HOSTS_MAX: Final = 16


class DeletedNodes:
    """Sends and receives the notices.

    get_notice(): what this node has to say, None if no node is deleted.
    on_notice(pnn, notice): that node has sent one.
    """

    def __init__(
        self,
        own_address: str,
        port: int,
        *,
        get_notice: Callable[[], DeletionNotice | None],
        on_notice: Callable[[int, DeletionNotice], None],
        spawn: Callable[..., asyncio.Task[None]],
    ) -> None:
        self._own_address = own_address
        self._port = port
        self._get_notice = get_notice
        self._on_notice = on_notice
        self._spawn = spawn
        self._secrets: tuple[bytes, ...] = ()
        #: The addresses that are getting a notice, or have just got one.
        self._notified: set[str] = set()

    def set_keys(self, keys: Iterable[ClusterKey]) -> None:
        """Sign with the first of these keys, and accept all."""
        self._secrets = tuple(key.derive(DELETIONS) for key in keys)

    def notify(self, address: str) -> None:
        """A connection from this address was refused, because no node has it."""
        notice = self._get_notice()
        if notice is not None and address not in self._notified and len(self._notified) < HOSTS_MAX:
            self._notified.add(address)
            self._spawn(f"name the deleted nodes to {address}", self._send(address, notice))

    def receive(self, pnn: int, connection: socket.socket, *, needs_signature: bool) -> str:
        """Read the notice that has arrived on a connection. Returns why it is ignored, or ""."""
        secrets = self._secrets if needs_signature else None
        try:
            notice = DeletionNotice.unpack(connection.recv(SIZE_MAX), secrets, self._own_address)
        except (OSError, ProtocolError) as error:
            return str(error)
        self._on_notice(pnn, notice)
        return ""

    async def _send(self, address: str, notice: DeletionNotice) -> None:
        data = notice.pack(self._secrets[0] if self._secrets else None, address)
        # If this fails, the host gets another notice when it connects again.
        with suppress(OSError), await dial(self._own_address, address, self._port) as connection:
            async with asyncio.timeout(CONNECT_TIMEOUT_S):
                await asyncio.get_running_loop().sock_sendall(connection, data)
        await asyncio.sleep(INTERVAL_S)
        self._notified.discard(address)
