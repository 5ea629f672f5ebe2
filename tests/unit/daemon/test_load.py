# SPDX-License-Identifier: GPL-3.0-or-later
"""Under constant load, the daemon's timers are still on time, and every client gets its answers."""

from __future__ import annotations

import select
import socket
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from ctdbpy.client.connection import Connection
from ctdbpy.wire import packets
from ctdbpy.wire.constants import CURRENT_NODE, CallFlag, CallId
from ctdbpy.wire.controls import Control
from tests.unit.daemon.conftest import LIMIT_S, Cluster, Daemon, cpu_wait_s

FLOODERS = 4


@contextmanager
def flood(daemon: Daemon, packet: packets.Packet) -> Iterator[None]:
    """Clients that send the same packet without a pause, and read all answers."""
    batch = packet.encode(padded=False) * 500
    over = threading.Event()

    def send(connection: socket.socket) -> None:
        try:
            while not over.is_set():
                connection.sendall(batch)
        except OSError:
            assert over.is_set()

    def drop(connection: socket.socket) -> None:
        try:
            while connection.recv(1 << 20):
                pass
        except ConnectionResetError:  # The daemon has closed the connection with requests unread.
            assert over.is_set()

    connections = [daemon.raw() for _ in range(FLOODERS)]
    threads = [
        threading.Thread(target=act, args=(connection,), daemon=True)
        for connection in connections
        for act in (send, drop)
    ]
    for thread in threads:
        thread.start()
    try:
        yield
    finally:
        over.set()
        for connection in connections:
            connection.shutdown(socket.SHUT_RDWR)
        for thread in threads:
            thread.join(LIMIT_S)
        for connection in connections:
            connection.close()


def own_time_s(daemon: Daemon) -> float:
    """A clock that stops while the daemon waits for a processor: that delay is the machine's doing."""
    return time.monotonic() - cpu_wait_s(daemon.pid)


def watchdog_gap_s(daemon: Daemon, manager: socket.socket) -> float:
    """Wait for the next watchdog message. Only the time in which it had certainly not arrived counts."""
    waited_s = cpu_wait_s(daemon.pid)
    began_s = empty_s = time.monotonic()
    while empty_s - began_s < LIMIT_S:
        now_s = time.monotonic()
        if not select.select([manager], [], [], 0.01)[0]:
            empty_s = now_s
        elif b"WATCHDOG=1" in manager.recv(4096):
            break
    return empty_s - began_s - (cpu_wait_s(daemon.pid) - waited_s)


def call(db_id: int) -> packets.Packet:
    """A call that the record engine answers at once."""
    return packets.ReqCall(0, 0, 0, 1, CallFlag.IMMEDIATE_MIGRATION, db_id, CallId.FETCH, 0, b"key", b"")


def message(connection: Connection) -> packets.Packet:
    """A message without a listener."""
    return packets.ReqMessage(0, connection.pnn, connection.pnn, 0, 0x4711, b"nobody")


@pytest.mark.release
def test_timers_are_on_time_while_packets_never_pause(make: Cluster, tmp_path: Path) -> None:
    address = tmp_path / "notify"
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
        manager.bind(str(address))
        manager.settimeout(LIMIT_S)
        daemon = make()[0].start(NOTIFY_SOCKET=str(address), WATCHDOG_USEC="200000")
        with daemon.connect() as connection:
            db_id = connection.attach("called.tdb")[0]
        with flood(daemon, call(db_id)):
            # Packets sent before the flood are still in the socket.
            for _ in range(40):
                assert watchdog_gap_s(daemon, manager) < 0.5


@pytest.mark.release
def test_every_client_is_answered_while_others_flood_the_daemon(daemon: Daemon) -> None:
    with daemon.connect() as connection:
        ping = packets.ReqControl(0, CURRENT_NODE, 0, 1, Control.PING, 0, 0, 0, b"")
        for packet in (message(connection), ping):
            with flood(daemon, packet):
                worst = 0.0
                for _ in range(20):
                    began_s = own_time_s(daemon)
                    assert connection.control(Control.PING).status >= 1
                    worst = max(worst, own_time_s(daemon) - began_s)
            assert worst < 2.0
