# SPDX-License-Identifier: GPL-3.0-or-later
"""Hosts without the cluster key that connect with the address of a node, and impersonate that node.

Simulated links carry no TLS, so the real handshake is made here, between an intruder and a node that requires
secure links. Only if the node authenticates the intruder do the intruder's packets reach its record engine.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Final

from ctdbpy.errors import HostError
from ctdbpy.net.links.handshakes import TLS_PREFIX
from ctdbpy.net.links.tls import TlsConnection
from ctdbpy.wire import packets

#: Id and secret of the cluster key of all simulated nodes.
KEY: Final = ("00000001", bytes(range(32)))
#: A handshake takes one flight of the client more than this.
_FLIGHTS_MAX: Final = 3

#: Returns what a client sends next, after an answer of the node. b"": it hangs up.
Handshaker = Callable[[bytes], bytes]


def client_with_key(key: tuple[str, bytes], own: int, other: int) -> Handshaker:
    """A client that has this key, and claims to be node `own` towards node `other`."""
    tls = TlsConnection([key], own, other, is_client=True)

    def respond(answer: bytes) -> bytes:
        tls.do_handshake(answer)
        return tls.pop_output()

    return respond


def replaying_client(own: int, other: int) -> Handshaker:
    """A client without a key. It sends what node `own` once sent to node `other`."""
    recorded: list[bytes] = []
    node = client_with_key(KEY, own, other)

    def record(answer: bytes) -> bytes:
        recorded.append(node(answer))
        return recorded[-1]

    assert is_authenticated(other, own, record), "nodes with the key believe each other"
    flights = iter(recorded)
    return lambda _answer: next(flights, b"")


def all_intruders(source: int, target: int) -> Iterator[Handshaker]:
    """One of each kind, which claims to be node `source` towards node `target`."""
    yield lambda _answer: packets.ReqKeepalive(0, target, source, 0, 0x40011, 1).encode()
    yield client_with_key(("00000002", KEY[1]), source, target)
    yield client_with_key((KEY[0], bytes(32)), source, target)
    yield replaying_client(source, target)
    # What the node itself has sent comes back to it.
    yield replaying_client(target, source)


def is_authenticated(own: int, other: int, client: Handshaker) -> bool:
    """Whether node `own` authenticates a client as node `other`, as `net.links.node_links` does."""
    tls = TlsConnection([KEY], own, other, is_client=False)
    answer = b""
    for _ in range(_FLIGHTS_MAX):
        try:
            sent = client(answer)
            if not sent or not (answer or sent.startswith(TLS_PREFIX)):
                return False
            tls.do_handshake(sent)
        except HostError:
            return False
        if tls.is_established:
            return True
        answer = tls.pop_output()
    return False


def forged_migration(generation: int, source: int, target: int, db_id: int, key: bytes) -> bytes:
    """An intruder's packet: node `source` gives `target` a record, newer than all others."""
    return packets.ReqDmaster(generation, target, source, 1, db_id, 1 << 40, target, key, bytes(8)).encode()
