# SPDX-License-Identifier: GPL-3.0-or-later
"""Carries out each order once, however often its sender repeats the request.

What has begun and how it ended is also noted in a file below /run. So an order that is repeated after a
restart of `ctdbpy-api` does not act twice. A restart of the node removes the file.
"""

from __future__ import annotations

import asyncio
import hashlib
import json
import logging
import os
from collections.abc import Awaitable, Callable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from ctdbpy.client.tasks import spawn
from ctdbpy.errors import ClientError
from ctdbpy.host.files.atomic import replace_file

log = logging.getLogger("ctdbpy.api")

#: This many orders are remembered after their end. Their senders have given up long before the oldest is
#: forgotten.
ORDERS_MAX: Final = 10_000
#: The notes are written anew if there are this many.
_LINES_MAX: Final = 4 * ORDERS_MAX


class IdUsed(ClientError):
    """Another request had this id."""


class NotBegun(ClientError):
    """Nothing has been done, so the same request may be sent again."""


class Unsure(ClientError):
    """Whether the order has worked is not known."""


@dataclass(slots=True)
class _Order:
    """content: A hash of the request. running: Gets the answer; None after the end."""

    content: str
    running: asyncio.Future[bytes] | None = None
    answer: bytes = b""
    error: Exception | None = None


_Key = tuple[str, str]


class Once:
    """Orders by sender and request id. notes: The file that outlives this process."""

    def __init__(self, notes: Path | None = None) -> None:
        #: The oldest first.
        self._orders: dict[_Key, _Order] = {}
        #: All that are carried out, also those without an id.
        self._running: set[asyncio.Future[bytes]] = set()
        self._notes = None if notes is None else _Notes(notes)
        if self._notes is not None:
            for key, order in self._notes.read():
                self._orders.pop(key, None)
                if order is not None:
                    self._orders[key] = order
            self._write_anew()

    async def act(
        self, sender: str, request_id: str, content: bytes, deed: Callable[[], Awaitable[bytes]]
    ) -> bytes:
        """Carry out an order. A repeated order gets the answer, or the error, of the first one.

        If the caller is cancelled, the order goes on. An order without an id is carried out each time.
        content: The whole request. Raises IdUsed if the id came with another one.
        """
        key = (sender, request_id)
        mark = hashlib.sha256(content).hexdigest()
        order = self._orders.get(key) if request_id else None
        if order is None:
            order = _Order(mark, asyncio.get_running_loop().create_future())
            if request_id:
                self._orders[key] = order
                self._note(key, order)
            self._begin(key, order, deed)
        elif order.content != mark:
            raise IdUsed(f"cannot use the request id '{request_id[:80]}': another request had it")
        if order.running is not None:
            return await asyncio.shield(order.running)
        if order.error is not None:
            raise order.error.with_traceback(None)
        return order.answer

    async def finish(self, limit_s: float) -> None:
        """Wait until all running orders have ended, or time is up."""
        if self._running:
            log.info("waiting for the end of %d changes", len(self._running))
            await asyncio.wait(self._running, timeout=limit_s)

    # -- private --------------------------------------------------------------------------------------

    def _begin(self, key: _Key, order: _Order, deed: Callable[[], Awaitable[bytes]]) -> None:
        running = order.running
        assert running is not None
        self._running.add(running)
        # If its sender has gone, nobody else looks at an error.
        running.add_done_callback(lambda done: done.cancelled() or done.exception())
        spawn(f"order {key[1][:80]}", self._carry_out(key, order, running, deed), _nothing)

    async def _carry_out(
        self, key: _Key, order: _Order, running: asyncio.Future[bytes], deed: Callable[[], Awaitable[bytes]]
    ) -> None:
        try:
            order.answer = await deed()
            running.set_result(order.answer)
        except Exception as error:
            order.error = error
            running.set_exception(error)
        order.running = None
        self._running.discard(running)
        if self._orders.get(key) is order:
            if isinstance(order.error, NotBegun):
                del self._orders[key]
            self._note(key, order)
            self._forget_old()

    def _forget_old(self) -> None:
        """Forget the oldest orders that have ended. A running order must not begin a second time."""
        ended = len(self._orders) - ORDERS_MAX
        if ended > 0:
            for key in [key for key, order in self._orders.items() if order.running is None][:ended]:
                del self._orders[key]

    def _note(self, key: _Key, order: _Order) -> None:
        if self._notes is not None:
            self._notes.add(key, order)
            if self._notes.lines > _LINES_MAX:
                self._write_anew()

    def _write_anew(self) -> None:
        if self._notes is not None:
            self._notes.replace(self._orders)


class _Notes:
    """A line of JSON for each begin and each end of an order."""

    def __init__(self, path: Path) -> None:
        self.lines = 0
        self._path = path
        self._is_writable = True

    def read(self) -> Iterator[tuple[_Key, _Order | None]]:
        """What an earlier process has noted, the oldest first. None: the order has not begun after all."""
        with suppress(FileNotFoundError), self._path.open(encoding="utf-8", errors="replace") as file:
            for line in file:
                # The last line may be incomplete.
                with suppress(ValueError, TypeError):
                    sender, request_id, content, state, text = json.loads(line)
                    yield (sender, request_id), _noted(content, state, text)

    def add(self, key: _Key, order: _Order) -> None:
        """Note a begin or an end."""
        self._write(lambda: self._append(_line(key, order)))
        self.lines += 1

    def replace(self, orders: dict[_Key, _Order]) -> None:
        """Write only what is still of use."""
        lines = [_line(key, order) for key, order in orders.items()]
        self.lines = len(lines)
        self._write(lambda: replace_file(self._path, "".join(lines).encode(), 0o600))

    def _append(self, line: str) -> None:
        descriptor = os.open(self._path, os.O_WRONLY | os.O_APPEND | os.O_CREAT, 0o600)
        try:
            os.write(descriptor, line.encode())
        finally:
            os.close(descriptor)

    def _write(self, write: Callable[[], None]) -> None:
        try:
            write()
        except OSError as error:
            if self._is_writable:
                log.warning("orders are not noted: cannot write '%s': %s", self._path, error.strerror)
            self._is_writable = False
        else:
            self._is_writable = True


def _line(key: _Key, order: _Order) -> str:
    state, text = "done", order.answer.hex()
    if order.running is not None:
        state, text = "begun", ""
    elif order.error is not None:
        state, text = "free" if isinstance(order.error, NotBegun) else "failed", str(order.error)
    return json.dumps([*key, order.content, state, text]) + "\n"


def _noted(content: str, state: str, text: str) -> _Order | None:
    match state:
        case "done":
            return _Order(content, answer=bytes.fromhex(text))
        case "failed":
            return _Order(content, error=ClientError(text))
        case "begun":
            why = "ctdbpy-api has ended meanwhile; look at the cluster, then send a new request if needed"
            return _Order(content, error=Unsure(f"cannot tell whether this was carried out: {why}"))
        case _:
            return None


def _nothing(_task: asyncio.Task[None]) -> None:
    """The answer has the result."""
