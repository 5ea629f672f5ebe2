# SPDX-License-Identifier: GPL-3.0-or-later
"""Tests whether forwarded lock traffic reaches the lock node, and whether its answers come back.

A forwarder connects to the lock manager, and its nftables rules make the packets look like those of a client.
Such a probe fails where clients do: if the network filters foreign addresses or clears DSCP, and if the lock
node's firewall drops them.
"""

from __future__ import annotations

import errno
import socket
from typing import Final

from ctdbpy.servers.nfs.locking.forwarding.routing import PROBE_MARK, QUERY_TTL, LockRouting

#: TCP repeats a lost first packet after a second.
_TIMEOUT_S: Final = 1.5


def blocked_versions(routing: LockRouting) -> list[int]:
    """The IP versions by which this node's clients cannot reach a lock node that is ready for them."""
    lock_node = routing.lock_node
    if lock_node is None or lock_node == routing.pnn:
        return []

    def connect(version: int, level: int, option: int, value: int) -> int:
        try:
            with socket.socket(socket.AF_INET if version == 4 else socket.AF_INET6) as connection:
                connection.settimeout(_TIMEOUT_S)
                connection.setsockopt(level, option, value)
                connection.bind((routing.address(routing.pnn, version), 0))
                return connection.connect_ex((routing.address(lock_node, version), routing.ports[0]))
        except OSError as error:
            return error.errno or errno.EIO

    def is_ready() -> bool:
        # The lock node's rules refuse this query. A node that is down or has given up the role does not,
        # and its silence says nothing about the network.
        return connect(4, socket.IPPROTO_IP, socket.IP_TTL, QUERY_TTL) == errno.ECONNREFUSED

    def is_answered(version: int) -> bool:
        return connect(version, socket.SOL_SOCKET, socket.SO_MARK, PROBE_MARK) in (0, errno.ECONNREFUSED)

    if not is_ready():
        return []
    blocked = [each for each in routing.versions if routing.public_of(each) and not is_answered(each)]
    return blocked if blocked and is_ready() else []
