# SPDX-License-Identifier: GPL-3.0-or-later
"""The bytes that clients move, from the kernel's counters of their TCP connections."""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import closing
from dataclasses import replace
from typing import Final

from ctdbpy.host.ip import connections
from ctdbpy.host.ip.connections import TcpSocket
from ctdbpy.host.ip.netlink import Netlink

PROTOCOLS: Final = {139: "SMB", 445: "SMB", 2049: "NFS", 3260: "iSCSI"}


def read_sockets() -> list[TcpSocket]:
    """This host's established connections. Raises OSError."""
    with closing(Netlink(connections.FAMILY)) as netlink:
        return [each for each in connections.all_sockets(netlink) if each.is_established]


def since(before: Iterable[TcpSocket], now: Iterable[TcpSocket]) -> list[TcpSocket]:
    """The sockets of `now`, each with only the bytes that it has moved since `before`."""
    known = {each.identity: each for each in before}
    return [
        replace(
            each,
            sent_bytes=each.sent_bytes - old.sent_bytes,
            received_bytes=each.received_bytes - old.received_bytes,
        )
        if (old := known.get(each.identity))
        else each
        for each in now
    ]
