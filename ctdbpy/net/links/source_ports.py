# SPDX-License-Identifier: GPL-3.0-or-later
"""Source ports of node links: below 1024, which only a node's privileged processes can use."""

from __future__ import annotations

import errno
import random
import socket
from typing import Final

#: Only privileged processes can bind ports below this one.
PRIVILEGED_PORTS: Final = 1024
# The first port used, as in glibc's bindresvport. Well-known services have the ports below.
_FIRST: Final = 600
_TRIES: Final = 32


def bind_privileged(connection: socket.socket, address: str) -> None:
    """Bind to a free privileged port of `address`, or to any port if that fails or is not allowed.

    A service that starts later can still listen on that port, if it sets SO_REUSEADDR as servers usually do.
    Raises OSError if this host does not have the address.
    """
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    for port in random.sample(range(_FIRST, PRIVILEGED_PORTS), _TRIES):
        try:
            connection.bind((address, port))
            return
        except PermissionError:
            break
        except OSError as error:
            if error.errno != errno.EADDRINUSE:
                raise
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 0)
    connection.bind((address, 0))
