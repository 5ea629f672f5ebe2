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
REQUESTS_MAX: Final = 10_000
#: The journal is compacted when it has this many lines.
_LINES_MAX: Final = 4 * REQUESTS_MAX


class RequestIdReused(ClientError):
    """A different request has already used this id."""


class NotStarted(ClientError):
    """Nothing has been done, so the same request may be sent again."""


class OutcomeUnknown(ClientError):
    """The request may or may not have taken effect."""


@dataclass(slots=True)
class _Request:
    """The state of one request. `running` resolves to its answer, and is None once it has finished."""

    digest: str
    running: asyncio.Future[bytes] | None = None
    answer: bytes = b""
    error: Exception | None = None


_Key = tuple[str, str]


class Deduplicator:
    """Deduplicates requests by sender and id. `journal` is a file that survives a restart."""

    def __init__(self, journal: Path) -> None:
        #: The oldest first.
        self._requests: dict[_Key, _Request] = {}
        #: All running requests, including those without an id.
        self._running: set[asyncio.Future[bytes]] = set()
        self._journal = _Journal(journal)
        for key, request in self._journal.read():
            self._requests.pop(key, None)
            if request is not None:
                self._requests[key] = request
        self._journal.replace(self._requests)

    async def run_once(
        self, sender: str, request_id: str, content: bytes, action: Callable[[], Awaitable[bytes]]
    ) -> bytes:
        """Run `action`. A retry gets the answer or error of the first attempt.

        The action continues if the caller is cancelled. A request without an id runs every time. `content` is
        the serialized request. Raises RequestIdReused if the id was used with different content.
        """
        key = (sender, request_id)
        digest = hashlib.sha256(content).hexdigest()
        request = self._requests.get(key) if request_id else None
        if request is None:
            request = _Request(digest, asyncio.get_running_loop().create_future())
            if request_id:
                self._requests[key] = request
                self._record(key, request)
            self._start(key, request, action)
        elif request.digest != digest:
            raise RequestIdReused(f"cannot use the request id '{request_id[:80]}': another request had it")
        if request.running is not None:
            return await asyncio.shield(request.running)
        if request.error is not None:
            raise request.error.with_traceback(None)
        return request.answer

    async def finish(self, timeout_s: float) -> None:
        """Wait until all running requests have finished, or the timeout expires."""
        if self._running:
            log.info("waiting for the end of %d changes", len(self._running))
            await asyncio.wait(self._running, timeout=timeout_s)

    # -- private --------------------------------------------------------------------------------------

    def _start(self, key: _Key, request: _Request, action: Callable[[], Awaitable[bytes]]) -> None:
        running = request.running
        assert running is not None
        self._running.add(running)
        # Retrieve the exception, or asyncio warns about it if the client has disconnected.
        running.add_done_callback(lambda done: done.cancelled() or done.exception())
        spawn(f"order {key[1][:80]}", self._execute(key, request, running, action))

    async def _execute(
        self,
        key: _Key,
        request: _Request,
        running: asyncio.Future[bytes],
        action: Callable[[], Awaitable[bytes]],
    ) -> None:
        try:
            request.answer = await action()
            running.set_result(request.answer)
        except Exception as error:
            request.error = error
            running.set_exception(error)
        request.running = None
        self._running.discard(running)
        if self._requests.get(key) is request:
            if isinstance(request.error, NotStarted):
                del self._requests[key]
            self._record(key, request)
            self._evict_old()

    def _evict_old(self) -> None:
        """Evict the oldest finished requests. Running ones stay, so that they cannot start twice."""
        excess = len(self._requests) - REQUESTS_MAX
        if excess > 0:
            for key in [key for key, request in self._requests.items() if request.running is None][:excess]:
                del self._requests[key]

    def _record(self, key: _Key, request: _Request) -> None:
        self._journal.add(key, request)
        if self._journal.lines > _LINES_MAX:
            self._journal.replace(self._requests)


class _Journal:
    """An append-only file with a JSON line for the start and for the result of each request."""

    def __init__(self, path: Path) -> None:
        self.lines = 0
        self._path = path
        self._is_writable = True

    def read(self) -> Iterator[tuple[_Key, _Request | None]]:
        """Replay the journal, oldest first. None marks a request that was rejected before it started."""
        with suppress(FileNotFoundError), self._path.open(encoding="utf-8", errors="replace") as file:
            for line in file:
                # The last line may be incomplete.
                with suppress(ValueError, TypeError):
                    sender, request_id, content, state, text = json.loads(line)
                    yield (sender, request_id), _parse_entry(content, state, text)

    def add(self, key: _Key, request: _Request) -> None:
        """Append the current state of a request."""
        self._write(lambda: self._append(_format_entry(key, request)))
        self.lines += 1

    def replace(self, requests: dict[_Key, _Request]) -> None:
        """Rewrite the journal with only these requests."""
        lines = [_format_entry(key, request) for key, request in requests.items()]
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


def _format_entry(key: _Key, request: _Request) -> str:
    state, text = "done", request.answer.hex()
    if request.running is not None:
        state, text = "begun", ""
    elif request.error is not None:
        state, text = "free" if isinstance(request.error, NotStarted) else "failed", str(request.error)
    return json.dumps([*key, request.digest, state, text]) + "\n"


def _parse_entry(content: str, state: str, text: str) -> _Request | None:
    match state:
        case "done":
            return _Request(content, answer=bytes.fromhex(text))
        case "failed":
            return _Request(content, error=ClientError(text))
        case "begun":
            why = "ctdbpy-api has ended meanwhile; look at the cluster, then send a new request if needed"
            return _Request(content, error=OutcomeUnknown(f"cannot tell whether this was carried out: {why}"))
        case _:
            return None
