# SPDX-License-Identifier: GPL-3.0-or-later
"""Asks an arbiter whether it answers."""

from __future__ import annotations

import secrets
import socket
from contextlib import suppress
from typing import Final

from ctdbpy.errors import ClientError, ProtocolError
from ctdbpy.wire import arbiter as wire
from ctdbpy.wire.cluster_keys import ClusterKey

#: A probe is sent again after this time, so many times in all. The arbiter may still be starting.
_PROBE_WAIT_S: Final = 0.5
_PROBES: Final = 30


def probe(endpoint: str, key: ClusterKey) -> wire.VoteReply:
    """Send a request without a ticket, which changes nothing. Raises ClientError if no reply comes."""
    host, port = wire.split_endpoint(endpoint)
    request = wire.VoteRequest(secrets.randbits(64), 1, 0, 0, 0, 0, 0, 0, 0)
    datagram = wire.seal(key, wire.Kind.REQUEST, request.pack())
    with socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET, socket.SOCK_DGRAM) as udp:
        udp.settimeout(_PROBE_WAIT_S)
        for _ in range(_PROBES):
            with suppress(OSError, ProtocolError):
                udp.sendto(datagram, (host, port))
                body = wire.unseal(udp.recv(wire.DATAGRAM_BYTES_MAX), wire.Kind.REPLY, lambda _id: key)[1]
                return wire.VoteReply.unpack(body)
    raise ClientError(
        f"cannot reach the arbiter {endpoint}: check that 'ctdbpy-arbiter serve' runs there, and that "
        f"firewalls let UDP through to port {port}"
    )
