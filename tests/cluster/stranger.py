# SPDX-License-Identifier: GPL-3.0-or-later
"""What a host without the cluster key, or an ordinary user of a node, can try against a node of the lab.

    python -m tests.cluster.stranger KIND TARGET SPEAKS_AS TIMES [--ordinary]

KIND is a name in KINDS. TARGET and SPEAKS_AS are nodes as `0=10.77.0.1`. It connects from the address of
SPEAKS_AS, which this host must have.
"""

from __future__ import annotations

import os
import socket
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack, suppress
from pathlib import Path

from ctdbpy.net.heartbeats.protocol import Heartbeats
from ctdbpy.net.links.tls import TlsConnection
from ctdbpy.wire import packets
from ctdbpy.wire.constants import ControlFlag
from ctdbpy.wire.controls import Control

PORT = 4379
NOBODY = 65534
NO_LEADER = 0xFFFFFFFF
#: The id of the lab's cluster key is public.
KEY_ID = "1ab1ab1a"

Node = tuple[int, str]


def connect(target: Node, own: Node) -> socket.socket:
    return socket.create_connection((target[1], PORT), timeout=10, source_address=(own[1], 0))


def say(first: bytes) -> Callable[[Node, Node, int], None]:
    """Connect, say this, and wait for the end, again and again."""

    def act(target: Node, own: Node, times: int) -> None:
        for _ in range(times):
            with suppress(OSError), connect(target, own) as link:
                link.sendall(first)

    return act


def command(target: Node, own: Node, times: int) -> None:
    """Give orders as a node would without a cluster key, and ask for a database."""
    orders = [
        packets.ReqControl(0, target[0], own[0], 1, opcode, 0, 0, ControlFlag(0), bytes(8)).encode()
        for opcode in (Control.GET_DBMAP, Control.SET_BAN_STATE, Control.FREEZE, Control.SHUTDOWN)
    ]
    hello = packets.ReqKeepalive(0, target[0], own[0], 0, 0x40011, 1).encode()
    for _ in range(times):
        with suppress(OSError), connect(target, own) as link:
            link.sendall(hello + b"".join(orders))
            link.settimeout(0.02)
            with suppress(TimeoutError):
                assert not link.recv(1), "it answered"


def shake(key_id: str) -> Callable[[Node, Node, int], None]:
    """Begin handshakes with a key that the cluster does not have."""

    def act(target: Node, own: Node, times: int) -> None:
        for _ in range(times):
            tls = TlsConnection([(key_id, bytes(32))], own[0], target[0], is_client=True)
            tls.do_handshake(b"")
            with suppress(OSError), connect(target, own) as link:
                link.sendall(tls.pop_output())
                link.recv(100)

    return act


def begin(target: Node, own: Node, times: int) -> None:
    """Begin handshakes and never finish one."""
    with ExitStack() as stack:
        for _ in range(times):
            tls = TlsConnection([(KEY_ID, bytes(32))], own[0], target[0], is_client=True)
            tls.do_handshake(b"")
            link = stack.enter_context(connect(target, own))
            with suppress(OSError):
                link.sendall(tls.pop_output()[:100])


def heartbeats(own: Node, target: Node, times: int) -> Iterator[bytes]:
    """Heartbeats that say that the daemon of `own` has ended: unsigned, and signed with other keys."""
    for keys in ((), ((1, bytes(32)),), ((int(KEY_ID, 16), bytes(32)),)):
        beats = Heartbeats(own[0], 1 + len(keys))
        beats.set_peers((target[0],))
        beats.set_keys(keys, bool(keys))
        beats.update(0, NO_LEADER, (target[0],), False, 1)
        for number in range(times):
            beats.tick(1 + 1_000_000 * number)
            yield from (data for _pnn, data in beats.pop_datagrams())
        beats.daemon_gone()
        beats.tick(1 + 1_000_000 * times)
        yield from (data for _pnn, data in beats.pop_datagrams())


def datagrams(target: Node, own: Node, times: int) -> None:
    """Send garbage and forged heartbeats."""
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sender:
        sender.bind((own[1], 0))
        for data in (b"GET / HTTP/1.0" * 9, *heartbeats(own, target, times)):
            sender.sendto(data, (target[1], PORT))


def look(_target: Node, _own: Node, _times: int) -> None:
    """Try to use the daemon of this host, and to read its files."""
    databases = Path("/var/lib/ctdb").glob("*/*.tdb*")
    for path in (Path("/run/ctdb/ctdbd.socket"), Path("/etc/ctdbpy/cluster.key"), *databases):
        try:
            if path.is_socket():
                socket.socket(socket.AF_UNIX).connect(str(path))
            else:
                path.read_bytes()
        except PermissionError:
            continue
        raise SystemExit(f"an ordinary user can use '{path}'")


KINDS: dict[str, Callable[[Node, Node, int], None]] = {
    "port check": say(b""),
    "web browser": say(b"GET / HTTP/1.0\r\n" * 9),
    "orders": command,
    "unknown key": shake("0000000f"),
    "wrong secret": shake(KEY_ID),
    "half handshake": begin,
    "datagrams": datagrams,
    "files": look,
}


def main(kind: str, target: str, own: str, times: str, *options: str) -> None:
    """Try one kind."""
    if "--ordinary" in options:
        os.setgroups([])
        os.setgid(NOBODY)
        os.setuid(NOBODY)
    nodes = [(int(pnn), address) for pnn, _, address in (each.partition("=") for each in (target, own))]
    KINDS[kind](nodes[0], nodes[1], int(times))


if __name__ == "__main__":
    main(*sys.argv[1:])
