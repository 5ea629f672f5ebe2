# SPDX-License-Identifier: GPL-3.0-or-later
"""A few libnfs connections to one RPC service, and the detection of outages.

A connection is kept as long as the server's TCP acknowledges it. A paused server would otherwise carry out
the calls of the old connection after newer calls of the new one.
"""

from __future__ import annotations

import errno
import itertools
import select
import socket
from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from typing import Any, Final, TypeVar

from ctdbpy.cache.core.model import User, failure
from ctdbpy.cache.shell.loop import Loop
from ctdbpy.cache.shell.native import ffi, lib
from ctdbpy.core.procedures import Promise

T = TypeVar("T")
_Send = Callable[..., int]

#: After this long without a reply, the WAN link counts as down.
OUTAGE_S: Final = 5.0
_CONNECT_TIMEOUT_S: Final = 3.0
_PING_S: Final = 1.0
#: A node that gives up its address still carries out the calls that it has. They must not overtake retries.
_SETTLE_S: Final = 1.0
#: If the server answers calls that are this much younger than an unanswered one, it has dropped that one.
_DROPPED_S: Final = 120.0
#: Large calls have connections of their own. Small calls would wait behind them, and after small calls the
#: server's TCP underestimates the WAN link.
BULK_CONNECTIONS: Final = 3
_SMALL_BYTES: Final = 128 << 10
_GROUPS_MAX: Final = 16
#: libnfs tells RPC errors only as text.
_REFUSALS: Final = {b"Program": errno.EOPNOTSUPP, b"Procedure": errno.EOPNOTSUPP, b"accepted": errno.EACCES}


@ffi.def_extern()  # type: ignore[untyped-decorator]
def on_reply(_rpc: object, status: int, data: object, handle: object) -> None:
    ffi.from_handle(handle)(status, data)


@dataclass(slots=True, eq=False)
class _Connection:
    rpc: Any
    fd: int
    heard_s: float
    is_bulk: bool
    is_up: bool = False
    answered_s: float = 0  # when the youngest answered call was sent
    load: int = 0
    calls: dict[Promise[Any], tuple[float, User, object]] = field(default_factory=dict)
    refused: list[tuple[Promise[Any], int]] = field(default_factory=list)


class RpcClient:
    def __init__(self, loop: Loop, addresses: list[str], port: int, program: tuple[int, int], count: int = 1):
        self._loop, self._program, self._addresses = loop, program, itertools.cycle(addresses)
        self.address, self.port, self.counters = addresses[0], port, Counter[str]()
        self._all: list[_Connection] = []
        self._heard_s, self._is_down, self._changed = loop.now_s, False, Promise[None]()
        self.close = loop.spawn("connections", self._keep(count)).cancel

    @property
    def is_up(self) -> bool:
        return any(each.is_up for each in self._all)

    def outage_s(self) -> float:
        return self._loop.now_s - self._heard_s if self._is_down else 0

    async def connected(self, who: User) -> None:
        while self._is_down or not self.is_up:
            if self._is_down and not who.waits:
                raise failure(errno.EHOSTDOWN)
            await self._changed

    async def call(
        self, who: User, send: _Send, args: object, decode: Callable[[Any], T], size: int = 0
    ) -> T:
        """Send a call once. `decode` gets libnfs's result, and `size` is about how many bytes it moves."""
        await self.connected(who)
        up, is_bulk = [each for each in self._all if each.is_up], size > _SMALL_BYTES
        connection = min(up, key=lambda each: (each.is_bulk != is_bulk, each.load))
        self.counters["calls"] += 1
        try:
            return await self._send(
                connection, who, lambda rpc, *cb: send(rpc, cb[0], args, cb[1]), decode, size + 300
            )
        except ConnectionResetError:
            self.counters["repeated_calls"] += 1
            await self._loop.sleep(_SETTLE_S)
            raise

    def _send(
        self, connection: _Connection, who: User, send: _Send, decode: Callable[[Any], T], size: int
    ) -> Promise[T]:
        def finish(status: int, data: Any) -> None:
            sent_s, connection.load = connection.calls.pop(reply)[0], connection.load - size
            if status:  # libnfs reports a broken connection in the same way as a refusal
                text = ffi.string(ffi.cast("char *", data)) if data else b""
                code = next((code for word, code in _REFUSALS.items() if word in text), errno.EIO)
                return connection.refused.append((reply, code))
            connection.is_up, connection.answered_s = True, max(connection.answered_s, sent_s)
            try:
                reply.resolve(decode(data))
            except Exception as error:  # cffi would swallow it
                reply.fail(error)

        reply, handle, groups = Promise[T](), ffi.new_handle(finish), who.groups[:_GROUPS_MAX]
        credentials = lib.libnfs_authunix_create(b"ctdbpy", who.uid, who.gid, len(groups), groups)
        lib.rpc_set_auth(connection.rpc, credentials)
        if send(connection.rpc, lib.on_reply, handle):
            raise failure(errno.ENAMETOOLONG)  # apart from a WRITE's data, libnfs encodes at most 4 KB
        if not connection.calls:
            connection.heard_s = self._loop.now_s
        connection.calls[reply], connection.load = (self._loop.now_s, who, handle), connection.load + size
        self._service(connection, select.POLLOUT if connection.is_up else 0)
        return reply

    def _service(self, connection: _Connection, events: int) -> None:
        if lib.rpc_service(connection.rpc, events) < 0:
            return self._drop(connection)
        while connection.refused:
            reply, code = connection.refused.pop()
            reply.fail(failure(code))
        if events & select.POLLIN:
            self._heard_s = connection.heard_s = self._loop.now_s
            self._is_down = False
        if self._changed.awaited and events:
            self._notify()
        connection.fd = lib.rpc_get_fd(connection.rpc)
        self._loop.watch(
            connection.fd, lib.rpc_which_events(connection.rpc), partial(self._service, connection)
        )

    def _drop(self, connection: _Connection) -> None:
        self._all.remove(connection)
        self._loop.unwatch(connection.fd)
        lib.rpc_destroy_context(connection.rpc)
        for reply, _code in connection.refused:
            reply.fail(failure(errno.ECONNRESET))

    def _notify(self) -> None:
        self._changed.resolve(None)
        self._changed = Promise()

    async def _keep(self, count: int) -> None:
        try:
            while True:
                self._check(self._loop.now_s)
                if not self._all:
                    self.address = next(self._addresses)
                for _ in range(count - len(self._all) if self.is_up or not self._all else 0):
                    self._connect()
                await self._loop.sleep(_PING_S / 4)
        finally:
            for each in list(self._all):
                self._drop(each)

    def _check(self, now_s: float) -> None:
        is_waiting = self._is_down or not self.is_up or any(each.calls for each in self._all)
        self._heard_s = self._heard_s if is_waiting else now_s
        self._is_down = now_s - self._heard_s > OUTAGE_S
        for each in list(self._all):
            silent_s, sent_s = now_s - each.heard_s, [call[0] for call in each.calls.values()]
            for reply in [reply for reply, call in each.calls.items() if self._is_down and not call[1].waits]:
                reply.fail(failure(errno.EHOSTDOWN))
            is_dropped = sent_s and each.answered_s - sent_s[0] > _DROPPED_S
            is_dead = sent_s and silent_s > OUTAGE_S and _is_dead(each.fd)
            is_quiet = now_s - max([each.heard_s, *sent_s]) > _PING_S
            if is_dropped or is_dead or (not each.is_up and silent_s > _CONNECT_TIMEOUT_S):
                self._drop(each)
            elif each.is_up and is_quiet and (sent_s or now_s - self._heard_s > _PING_S):
                self._send(each, User(), lambda c, *cb: lib.rpc_null_async(c, *self._program, *cb), bool, 0)
        self._notify()

    def _connect(self) -> None:
        def connect(rpc: object, *callback: object) -> int:
            return int(lib.rpc_connect_async(rpc, self.address.encode(), self.port, *callback))

        is_bulk = sum(each.is_bulk for each in self._all) < BULK_CONNECTIONS
        self._all.append(connection := _Connection(lib.rpc_init_context(), -1, self._loop.now_s, is_bulk))
        with suppress(OSError):  # without a route it times out; without BBR it is only slower
            self._send(connection, User(), connect, bool, 0)
            with socket.fromfd(connection.fd, socket.AF_INET, socket.SOCK_STREAM) as tcp:
                tcp.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                tcp.setsockopt(socket.IPPROTO_TCP, socket.TCP_CONGESTION, b"bbr")


def _is_dead(fd: int) -> bool:
    """True if TCP has retransmitted or probed twice without an acknowledgement. Source: struct tcp_info."""
    with socket.fromfd(fd, socket.AF_INET, socket.SOCK_STREAM) as tcp:
        return max(tcp.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, 4)[2:]) > 1
