# SPDX-License-Identifier: GPL-3.0-or-later
"""Has NFS-Ganesha grant a free lock to the NFSv3 client that waits for it.

Since release 6, the server never asks the file system again for such a lock, and answers the client's retries
from its queue. It goes through that queue only when one of its own clients locks or unlocks the file. That
does not happen if the holder uses another node's NFSv4, or SMB. No setting changes this.

So shortly after each request that has to wait, the waker asks for the same lock as a client of this node's
server, and unlocks it at once. If the lock is free by then, the server grants it to the waiter. If not, the
server drops the waiter from its queue, so that the client's next try reaches the file system.

The waker cannot wait until the lock is free: TEST does not report the locks that only the file system has.

Source: nfs-ganesha 6.5 and 15.13, `state_lock`, `state_unlock` and `try_to_grant_lock` in
src/SAL/state_lock.c.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from ctdbpy.conditions import codes
from ctdbpy.conditions.condition import Condition
from ctdbpy.errors import CtdbpyError
from ctdbpy.net.rpc import oncrpc
from ctdbpy.runtime.node import Node
from ctdbpy.runtime.state import StateFile
from ctdbpy.servers.nfs.locking import waiters
from ctdbpy.servers.nfs.locking.capture import Capture
from ctdbpy.servers.nfs.locking.waiters import BLOCKED, GRACE, GRANTED, RANGE, Waiter, Waiters
from ctdbpy.servers.nfs.servers.base import LOCALHOST, NfsServer
from ctdbpy.servers.nfs.servers.ganesha import Ganesha
from ctdbpy.servers.nfs.servers.ganesha_waiters import QUEUEING_RELEASE
from ctdbpy.waiting import attempts, sleep_until
from ctdbpy.wire.xdr import XdrReader, opaque, uint

#: These limit the waker's CPU time, and the requests that it causes at the file system.
_ROUND_S, _PACKETS_MAX, _WAKES_MAX = 0.5, 2000, 25
_BUFFER_BYTES: Final = 1 << 20
_RETRY_S: Final = 5.0
#: The waker waits for a server whose storage hangs. An unlock on a new connection could overtake its lock.
_TIMEOUT_S: Final = 3600.0
#: A connection takes one of the few privileged ports for a minute after its end, so it is used again.
_IDLE_S: Final = 60.0
#: Linux's retries renew the report of a refusal.
_REPORT_S: Final = 120.0
_OWNER: Final = b"ctdb-nfs-waker"
_OWN_STATE: Final = 1

#: The lock that the waker may have, as the arguments of its unlock in hexadecimal. Its successor frees it.
_HELD: Final = StateFile("60.nfs/waker.held", str)
#: When the server has last refused the waker, on the monotonic clock.
_REFUSED_S: Final = StateFile("60.nfs/waker.refused", float)


class Waker:
    """server: returns the node's server, and the port of its lock manager.

    may_grant: whether the server may grant locks. During a hand-over, they may belong to a client that has
    not reclaimed them yet.
    """

    def __init__(
        self, node: Node, server: Callable[[], tuple[NfsServer, int]], may_grant: Callable[[], bool]
    ) -> None:
        self._node = node
        self._server = server
        self._may_grant = may_grant
        self._followed: tuple[NfsServer, int] | None = None
        self._waiters = Waiters()
        self._capture: Capture | None = None
        self._connection: oncrpc.Connection | None = None
        self._called_s = 0.0

    def serve_forever(self) -> None:
        """Wake waiters forever."""
        for _ in attempts(_ROUND_S):
            try:
                self.step(time.monotonic())
            except (CtdbpyError, OSError):
                self._disconnect()  # The health checks report a server that does not answer.
                sleep_until(time.monotonic() + _RETRY_S)

    def step(self, now_s: float) -> None:
        """Read the new messages, and wake the waiters that are due. Raises CtdbpyError and OSError."""
        self._follow_server()
        if self._capture is None:
            return
        for message in self._capture.read(_PACKETS_MAX):
            self._waiters.note(message, now_s)
        if held := _HELD.read(self._node):
            self._unlock(bytes.fromhex(held))
        for waiter in self._waiters.take_due(now_s, _WAKES_MAX):
            if self._may_grant():
                self._attend(waiter, now_s)
        if time.monotonic() - self._called_s > _IDLE_S:
            self._disconnect()

    def close(self) -> None:
        """Stop watching, and forget all waiters."""
        self._disconnect()
        if self._capture is not None:
            self._capture.close()
        self._capture, self._waiters = None, Waiters()

    def _follow_server(self) -> None:
        """Begin again for each new server, whose queue is empty."""
        server, port = self._server()
        if (server, port) == self._followed:
            return
        self.close()
        if isinstance(server, Ganesha) and server.major_version >= QUEUEING_RELEASE:
            profile = server.profile()
            if 3 in profile.versions and profile.has_lock_manager:
                self._capture = Capture(port, _BUFFER_BYTES)
        self._followed = (server, port)

    def _attend(self, waiter: Waiter, now_s: float) -> None:
        try:
            if not self._wake(waiter):
                return
        except oncrpc.RpcRefusedError:
            _REFUSED_S.write(self._node, now_s)
        self._waiters.forget(waiter)

    def _wake(self, waiter: Waiter) -> bool:
        """Lock and unlock: the server ignores an unlock alone. Returns False in a grace period."""
        lock = _lock_of(waiter)
        _HELD.write(self._node, lock.hex())
        waiting, without_reclaim = uint(True) + uint(waiter.is_exclusive), uint(False) + uint(_OWN_STATE)
        status = self._call(waiters.NM_LOCK, waiting + lock + without_reclaim).uint()
        if status in (GRANTED, BLOCKED):
            self._unlock(lock)
        else:
            _HELD.delete(self._node)
        return status != GRACE

    def _unlock(self, lock: bytes) -> None:
        """The server accepts this in a grace period, too. After an error, the next step repeats it."""
        with suppress(oncrpc.RpcRefusedError):  # The export has refused the lock, or is gone with its locks.
            self._call(waiters.UNLOCK, lock)
        _HELD.delete(self._node)

    def _call(self, procedure: int, arguments: bytes) -> XdrReader:
        if self._connection is None:
            server, port = self._server()
            address = server.profile().address or LOCALHOST
            service = oncrpc.RpcService("the lock manager", oncrpc.LOCK_MANAGER, waiters.VERSION, port)
            self._connection = oncrpc.Connection(address, service, source=address, timeout_s=_TIMEOUT_S)
        self._called_s = time.monotonic()
        result = self._connection.call(procedure, opaque(_OWNER) + arguments, oncrpc.unix_credential())
        result.opaque()  # The cookie.
        return result

    def _disconnect(self) -> None:
        if self._connection is not None:
            self._connection.close()
        self._connection = None


def conditions(node: Node) -> list[Condition]:
    """Report that a client waits in an export that does not admit the waker."""
    refused_s = _REFUSED_S.read(node)
    if refused_s is None or time.monotonic() - refused_s > _REPORT_S:
        return []
    condition = codes.NFS_WAITERS_SLEEP(
        version=3,
        problem="an NFSv3 client that waits for a lock may never get it: its export refuses this node",
        fix=f"admit root at {LOCALHOST} to that export, with the right to write",
    )
    return [condition]


def _lock_of(waiter: Waiter) -> bytes:
    """The waiter's range, with the waker as its owner."""
    owner = opaque(_OWNER) + uint(1)
    return opaque(b"localhost") + opaque(waiter.file) + owner + RANGE.pack(waiter.offset, waiter.length)
