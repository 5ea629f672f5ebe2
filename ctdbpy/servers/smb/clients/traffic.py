# SPDX-License-Identifier: GPL-3.0-or-later
"""The bytes that clients move, from the kernel's counters of their TCP connections."""

from __future__ import annotations

import socket
from collections import Counter
from collections.abc import Iterable, Mapping
from contextlib import closing, suppress
from dataclasses import dataclass, replace
from typing import Final

from ctdbpy.host.ip import connections
from ctdbpy.host.ip.connections import TcpSocket
from ctdbpy.host.ip.netlink import Netlink

PROTOCOLS: Final = {139: "SMB", 445: "SMB", 2049: "NFS", 3260: "iSCSI"}
_LOOPBACK: Final = (socket.inet_aton("127.0.0.1"), socket.inet_pton(socket.AF_INET6, "::1"))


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


@dataclass(frozen=True, slots=True)
class Reading:
    """What clients have moved since a meter's first reading, by protocol, and their present connections."""

    read_bytes: Counter[str]
    written_bytes: Counter[str]
    connections: int


class Meter:
    """Adds up the bytes of other hosts' connections, also of those that end between two readings.

    endings: call `count_ended` when it is readable. None if the kernel does not report such connections.
    """

    def __init__(self, protocols: Mapping[int, str] = PROTOCOLS) -> None:
        self._protocols = dict(protocols)
        self._read_bytes: Counter[str] = Counter()
        self._written_bytes: Counter[str] = Counter()
        #: By cookie, the sent and received bytes that are counted. None before the first reading.
        self._counted: dict[bytes, tuple[int, int]] | None = None
        #: The cookies that the last reading has missed. The kernel reports an ending a little later.
        self._gone: set[bytes] = set()
        self.endings: socket.socket | None = None
        with suppress(OSError):
            self.endings = connections.open_endings(protocols)

    def close(self) -> None:
        if self.endings is not None:
            self.endings.close()

    def read(self) -> Reading:
        """Raises OSError and HostError."""
        with closing(Netlink(connections.FAMILY)) as netlink:
            found = [each for port in self._protocols for each in connections.all_at(netlink, port)]
        present = {each.cookie: each for each in found if _is_remote(each)}
        if self._counted is None:
            self.count_ended()
            self._counted = {key: (each.sent_bytes, each.received_bytes) for key, each in present.items()}
        for each in present.values():
            self._count(each)
        self.count_ended()

        missing = self._counted.keys() - present.keys()
        for cookie in missing & self._gone:
            del self._counted[cookie]
        self._gone = missing - self._gone
        established = sum(each.is_established for each in present.values())
        return Reading(self._read_bytes.copy(), self._written_bytes.copy(), established)

    def count_ended(self) -> None:
        """Count the last bytes of the connections that have ended."""
        for each in connections.read_endings(self.endings) if self.endings else ():
            if self._counted is not None and _is_remote(each):
                self._count(each)
                del self._counted[each.cookie]

    def _count(self, connection: TcpSocket) -> None:
        assert self._counted is not None
        sent_before, received_before = self._counted.get(connection.cookie, (0, 0))
        # A socket in TIME_WAIT has no counters any more.
        sent = max(connection.sent_bytes, sent_before)
        received = max(connection.received_bytes, received_before)
        self._counted[connection.cookie] = sent, received
        protocol = self._protocols[connection.port]
        self._read_bytes[protocol] += sent - sent_before
        self._written_bytes[protocol] += received - received_before


def _is_remote(connection: TcpSocket) -> bool:
    """Health checks connect from the address that they check, or from the loopback address."""
    return connection.client != connection.address and connection.client not in _LOOPBACK
