# SPDX-License-Identifier: GPL-3.0-or-later
"""Listens for node links. The address that can be bound determines this node's pnn."""

from __future__ import annotations

import os
import socket
from collections.abc import Callable
from typing import Final

from ctdbpy.errors import HostError

BACKLOG: Final = 128


def listen(address: str, port: int) -> socket.socket:
    """Listen for node links on a private address. Raises OSError."""
    family = socket.AF_INET6 if ":" in address else socket.AF_INET
    listener = socket.socket(family, socket.SOCK_STREAM | socket.SOCK_CLOEXEC | socket.SOCK_NONBLOCK)
    try:
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        listener.bind((address, port))
        listener.listen(BACKLOG)
    except OSError:
        listener.close()
        raise
    return listener


def listen_on_node_address(
    addresses: dict[int, str], port: int, node_address: str | None, is_local: Callable[[str], bool]
) -> tuple[int, socket.socket]:
    """Listen on the first node address that is local and free. Returns (pnn, listening socket).

    addresses: pnn -> address of the nodes that are not deleted. node_address: the configured address, if any.
    Raises HostError with the reason for each address.
    """
    errors = []
    for pnn, address in addresses.items():
        if node_address is not None and address != node_address:
            continue
        if not is_local(address):
            errors.append(f"'{address}': no interface of this host has it")
            continue
        try:
            return pnn, listen(address, port)
        except OSError as error:
            errors.append(f"'{address}': {os.strerror(error.errno or 0)}")
    raise HostError(
        f"cannot find this machine in the nodes file: no address can be listened on at port {port} "
        f"({'; '.join(errors) or 'no address listed'}); add this machine's private address, or stop the "
        "other daemon"
    )
