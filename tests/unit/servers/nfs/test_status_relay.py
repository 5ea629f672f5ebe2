# SPDX-License-Identifier: GPL-3.0-or-later
"""UDP messages of the status monitor are forwarded to a lock manager that supports only TCP."""

from __future__ import annotations

import socket
import threading
import time
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import pytest

from ctdbpy.errors import ServiceError
from ctdbpy.net.rpc import oncrpc
from ctdbpy.net.rpc.oncrpc import RpcService
from ctdbpy.runtime.node import Node
from ctdbpy.servers.nfs.locking.status_relay import StatusRelay
from ctdbpy.servers.nfs.servers.base import NLM_SM_NOTIFY
from ctdbpy.wire.xdr import opaque, uint

LIMIT_S = 10.0
RESTARTED = opaque(b"192.0.2.9") + uint(3) + b"\0" * 16


class LockManager:
    """Answers calls by TCP and keeps them."""

    def __init__(self) -> None:
        self.heard: list[bytes] = []
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.port = self._listener.getsockname()[1]
        threading.Thread(target=self._serve, daemon=True).start()

    def _serve(self) -> None:
        with suppress(OSError):
            while True:
                connection, _sender = self._listener.accept()
                with connection:
                    call = oncrpc.read_record(connection, time.monotonic() + LIMIT_S)
                    self.heard.append(call)
                    connection.sendall(
                        oncrpc.record(oncrpc.encode_empty_reply(int.from_bytes(call[:4], "big")))
                    )

    def close(self) -> None:
        self._listener.shutdown(socket.SHUT_RDWR)
        self._listener.close()


@pytest.fixture
def lock_manager() -> Iterator[LockManager]:
    lock_manager = LockManager()
    yield lock_manager
    lock_manager.close()


@pytest.fixture
def relay(lock_manager: LockManager, tmp_path: Path) -> Iterator[StatusRelay]:
    options = {"CTDB_NFS_SERVER": "ganesha", "CTDB_NFS_LOCK_PORT": str(lock_manager.port)}
    relay = StatusRelay(Node(tmp_path, tmp_path, options))
    yield relay
    relay.close()


def test_a_clients_restart_is_forwarded(relay: StatusRelay, lock_manager: LockManager) -> None:
    thread = threading.Thread(target=relay.relay_call)
    thread.start()
    status_monitors = RpcService("nlockmgr", oncrpc.LOCK_MANAGER, 4, relay.port)
    oncrpc.call("127.0.0.1", status_monitors, NLM_SM_NOTIFY, RESTARTED, transport="udp", timeout_s=LIMIT_S)
    thread.join(LIMIT_S)
    assert [call[24:] for call in lock_manager.heard] == [b"\0" * 16 + RESTARTED]


@pytest.mark.parametrize("procedure", [2, 4])
def test_lock_requests_are_not_forwarded(
    relay: StatusRelay, lock_manager: LockManager, procedure: int
) -> None:
    """The lock manager would treat them as requests from this host."""
    call = oncrpc.encode_call(1, RpcService("", oncrpc.LOCK_MANAGER, 4), procedure, RESTARTED)
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as client:
        client.sendto(call, ("127.0.0.1", relay.port))
        relay.relay_call()
    assert lock_manager.heard == []


@pytest.mark.parametrize("size", [0, 3, 24, 30])
def test_a_call_that_ends_too_early_is_an_error(relay: StatusRelay, size: int) -> None:
    call = oncrpc.encode_call(1, RpcService("", oncrpc.LOCK_MANAGER, 4), NLM_SM_NOTIFY, RESTARTED)
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as client:
        client.sendto(call[:size], ("127.0.0.1", relay.port))
        with pytest.raises(ServiceError, match="it ends at byte"):
            relay.relay_call()
