# SPDX-License-Identifier: GPL-3.0-or-later
"""Makes mutating requests idempotent: a request that is retried with the same id runs only once.

The start and result of each request are journaled in a file below /run, so this also holds across a restart
of `ctdbpy-api`. A reboot removes the file.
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

#: This many finished requests are remembered. Clients stop retrying long before the oldest is evicted.
ORDERS_MAX: Final = 10_000
#: The journal is compacted when it has this many lines.
_LINES_MAX: Final = 4 * ORDERS_MAX


class IdUsed(ClientError):
    """A different request has already used this id."""


class NotBegun(ClientError):
    """Nothing has been done, so the same request may be sent again."""


class Unsure(ClientError):
    """The request may or may not have taken effect."""


@dataclass(slots=True)
class _Order:
    """The state of one request. `running` resolves to its answer, and is None once it has finished."""

    content: str
    running: asyncio.Future[bytes] | None = None
    answer: bytes = b""
    error: Exception | None = None


_Key = tuple[str, str]


class Once:
    """Deduplicates requests by sender and id. `journal` is a file that survives a restart."""

    def __init__(self, notes: Path | None = None) -> None:
        #: The oldest first.
        self._orders: dict[_Key, _Order] = {}
        #: All running requests, including those without an id.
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
        """Run `action`. A retry gets the answer or error of the first attempt.

        The action continues if the caller is cancelled. A request without an id runs every time. `content` is
        the serialized request. Raises RequestIdReused if the id was used with different content.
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
        """Wait until all running requests have finished, or the timeout expires."""
        if self._running:
            log.info("waiting for the end of %d changes", len(self._running))
            await asyncio.wait(self._running, timeout=limit_s)

    # -- private --------------------------------------------------------------------------------------

    def _begin(self, key: _Key, order: _Order, deed: Callable[[], Awaitable[bytes]]) -> None:
        running = order.running
        assert running is not None
        self._running.add(running)
        # Retrieve the exception, or asyncio warns about it if the client has disconnected.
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
        """Evict the oldest finished requests. Running ones stay, so that they cannot start twice."""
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
    """An append-only file with a JSON line for the start and for the result of each request."""

    def __init__(self, path: Path) -> None:
        self.lines = 0
        self._path = path
        self._is_writable = True

    def read(self) -> Iterator[tuple[_Key, _Order | None]]:
        """Replay the journal, oldest first. None marks a request that was rejected before it started."""
        with suppress(FileNotFoundError), self._path.open(encoding="utf-8", errors="replace") as file:
            for line in file:
                # The last line may be incomplete.
                with suppress(ValueError, TypeError):
                    sender, request_id, content, state, text = json.loads(line)
                    yield (sender, request_id), _noted(content, state, text)

    def add(self, key: _Key, order: _Order) -> None:
        """Append the current state of a request."""
        self._write(lambda: self._append(_line(key, order)))
        self.lines += 1

    def replace(self, orders: dict[_Key, _Order]) -> None:
        """Rewrite the journal with only these requests."""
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
                log.warning(
                    "request ids are not journaled: cannot write '%s': %s", self._path, error.strerror
                )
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
    """The request's future carries the result."""
