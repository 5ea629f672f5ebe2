# SPDX-License-Identifier: GPL-3.0-or-later
"""The UDP socket for heartbeats. The daemon binds it, so that it outlives a guard that is restarted."""

from __future__ import annotations

import asyncio
import errno
import os
import socket
from typing import Final

from ctdbpy.errors import HostError

#: TC_PRIO_INTERACTIVE, which a busy NIC sends first.
PRIORITY: Final = 6
#: After a daemon exits, its guard keeps the port for a moment to notify the other nodes.
BIND_TIMEOUT_S: Final = 1.0
RETRY_S: Final = 0.01


async def bind_udp_socket(address: str, port: int) -> socket.socket:
    """Bind the node's private address. Raises HostError, but only after a second if the port is in use."""
    loop = asyncio.get_running_loop()
    until_s = loop.time() + BIND_TIMEOUT_S
    family = socket.AF_INET6 if ":" in address else socket.AF_INET
    udp = socket.socket(family, socket.SOCK_DGRAM | socket.SOCK_CLOEXEC | socket.SOCK_NONBLOCK)
    udp.setsockopt(socket.SOL_SOCKET, socket.SO_PRIORITY, PRIORITY)
    while True:
        try:
            udp.bind((address, port))
        except OSError as error:
            if error.errno == errno.EADDRINUSE and loop.time() < until_s:
                # The kernel does not report when a port becomes free, so try again.
                await asyncio.sleep(RETRY_S)
                continue
            udp.close()
            raise HostError(
                f"cannot receive heartbeats on UDP '{address}' port {port}: {os.strerror(error.errno or 0)}; "
                "stop the process that uses the port ('ss -ulpn' names it), or give the cluster another port"
            ) from error
        return udp
