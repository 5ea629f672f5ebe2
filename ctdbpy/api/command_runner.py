# SPDX-License-Identifier: GPL-3.0-or-later
"""Runs commands for asyncio code, in threads and with a short-lived cache. Used by gRPC and the web UI.

    async with CommandRunner(socket) as runner:
        status = await runner.run(cluster.status, settle_s=0)
        print(status.verdict.text, [node.state for node in status.nodes])
        await runner.run(nodes.disable, node=2)
        async for event in runner.history.events(after=position):
            print(event.at, event.name, event.text)

The commands are the functions of `ctdbpy.admin.commands`, without their first argument. See there for
their answers and errors.
"""

from __future__ import annotations

import asyncio
import os
import time
from collections.abc import Callable, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextvars import ContextVar, copy_context
from dataclasses import dataclass
from typing import Any, Concatenate, Final, ParamSpec, Self, TypeVar, cast

from ctdbpy.admin.commands.answers import Answer, with_names
from ctdbpy.admin.commands.cluster import ClusterStatus
from ctdbpy.admin.commands.definition import Role
from ctdbpy.admin.commands.table import COMMANDS, ROLES
from ctdbpy.api.authorization import ROOT, Caller
from ctdbpy.api.event_stream import EventLog
from ctdbpy.api.idempotency import NotStarted
from ctdbpy.api.qualification import QualificationCache
from ctdbpy.client.authors import Author
from ctdbpy.client.connection import DEFAULT_SOCKET, Connection, NoDaemon, TimeUp
from ctdbpy.client.names import node_names
from ctdbpy.client.nodes import Cluster, Progress, silent
from ctdbpy.client.tasks import spawn
from ctdbpy.wire.controls import Control

P = ParamSpec("P")
R = TypeVar("R")

#: Identical queries within this time share one answer, so the daemon's load does not grow with the number of
#: callers.
CACHE_TTL_S: Final = 0.1
#: A healthy status stays cached for another period if it had this many hits and no event has arrived.
HOT_STATUS_HITS: Final = 5
HOT_STATUS_TTL_S: Final = 1.0
#: The limits of running queries and of queued queries.
_QUERIES_MAX: Final = 8
_WAITING_MAX: Final = 500
#: The queries of these services start processes on the nodes, and may hang with a file system. They have
#: their own threads and a shorter queue, so that the status is still answered.
_SLOW: Final = {
    each
    for service in ("Backups", "Clients", "Domain", "Exports", "Logs", "Luns", "Shares", "Snapshots", "Usage")
    for each in COMMANDS[service]
}
_SLOW_QUERIES_MAX: Final = 4
SLOW_WAITING_MAX: Final = 32
#: The limit of concurrent changes. Further ones are refused, not queued: a queued change could take effect
#: long after its client has timed out.
CHANGES_MAX: Final = 32

#: The caller of the current request. The daemons name it in the reasons for its changes.
CALLER: Final[ContextVar[Caller | None]] = ContextVar("caller", default=None)


class Overloaded(NotStarted):
    """Too many queries or changes are in progress."""


class NotConnected(NotStarted, NoDaemon):
    """The local daemon cannot be reached."""


@dataclass(slots=True)
class _CacheEntry:
    """A cached query. `position` is the event position at its start; `hits` counts the current period."""

    answer: asyncio.Future[Any]
    started_s: float
    position: str
    hits: int = 0
    result: object = None


class CommandRunner:
    """Runs queries and changes through the daemon of this node.

    timeout_s: How long to wait for an answer of a daemon. limit_s: For a change of the cluster, such as the
    end of a recovery.
    """

    def __init__(
        self,
        socket: str | os.PathLike[str] = DEFAULT_SOCKET,
        *,
        timeout_s: float = 10.0,
        limit_s: float = 120.0,
    ) -> None:
        self.socket = os.fspath(socket)
        self._timeout_s = timeout_s
        self._limit_s = limit_s
        self._query_pool = ThreadPoolExecutor(_QUERIES_MAX, "question")
        self._slow_pool = ThreadPoolExecutor(_SLOW_QUERIES_MAX, "slow query")
        self._slow_queries: set[asyncio.Future[Any]] = set()
        self._change_pool = ThreadPoolExecutor(CHANGES_MAX, "change")
        self._running_changes = 0
        self._qualification = QualificationCache()
        self._cache: dict[object, _CacheEntry] = {}
        #: The events of all nodes.
        self.history = EventLog(self.socket)
        self._collector: asyncio.Task[None] | None = None

    async def __aenter__(self) -> Self:
        self._collector = spawn("events of all nodes", self.history.run(), exit_on_failure)
        return self

    async def __aexit__(self, *_error: object) -> None:
        assert self._collector is not None
        self._collector.cancel()
        await asyncio.gather(self._collector, return_exceptions=True)
        for threads in (self._query_pool, self._slow_pool, self._change_pool):
            threads.shutdown(wait=False, cancel_futures=True)
        self._qualification.close()

    async def run(
        self, command: Callable[Concatenate[Cluster, P], R], *args: P.args, **kwargs: P.kwargs
    ) -> R:
        """Run a command, and return its answer with node names filled in. Raises CtdbpyError.

        If the caller is cancelled, a change that has started continues.
        """
        if ROLES.get(command, Role.VIEW) is not Role.VIEW:
            return await self._run_change(lambda: self._call(command, silent, *args, **kwargs))
        key = cache_key(command, args, kwargs)
        entry = self._cache.get(key)
        if entry is None:
            if len(self._cache) >= _WAITING_MAX:
                raise Overloaded(
                    f"cannot answer now: {_WAITING_MAX} other questions are waiting; ask again later"
                )
            future = self._start_query(command, lambda: self._call(command, silent, *args, **kwargs))
            entry = self._cache[key] = _CacheEntry(future, time.monotonic(), self.history.position)
            future.add_done_callback(lambda _done: self._store(key, entry))
        entry.hits += 1
        return cast(R, await asyncio.shield(entry.answer))

    def is_cached(self, key: object, answer: Answer) -> bool:
        """True if `answer` is still the cached answer for this key. That counts as a cache hit."""
        entry = self._cache.get(key)
        if entry is None or entry.result is not answer:
            return False
        entry.hits += 1
        return True

    async def run_uncached(
        self,
        command: Callable[..., R],
        *,
        on_progress: Progress = silent,
        pool: ThreadPoolExecutor | None = None,
        **arguments: object,
    ) -> R:
        """Like `run`, but bypasses the cache.

        on_progress: Called in the event loop with what the command waits for.
        pool: Other threads, for a query that may hang.
        """
        loop = asyncio.get_running_loop()

        def progress(what: str) -> None:
            loop.call_soon_threadsafe(on_progress, what)

        if ROLES.get(command, Role.VIEW) is not Role.VIEW:
            return await self._run_change(lambda: self._call(command, progress, **arguments))
        answer = loop.run_in_executor(
            pool or self._query_pool, lambda: self._call(command, progress, **arguments)
        )
        # Retrieve the exception, or asyncio warns about it if the caller was cancelled.
        answer.add_done_callback(lambda done: done.cancelled() or done.exception())
        return await asyncio.shield(answer)

    def _start_query(self, command: object, work: Callable[[], R]) -> asyncio.Future[R]:
        loop = asyncio.get_running_loop()
        if command not in _SLOW:
            return loop.run_in_executor(self._query_pool, work)
        if len(self._slow_queries) >= SLOW_WAITING_MAX:
            raise Overloaded(f"cannot answer now: {SLOW_WAITING_MAX} queries are waiting for the nodes")
        future = loop.run_in_executor(self._slow_pool, work)
        self._slow_queries.add(future)
        future.add_done_callback(self._slow_queries.discard)
        return future

    async def _run_change(self, work: Callable[[], R]) -> R:
        """Run a change in a thread. Raises Overloaded if too many are in progress."""
        if self._running_changes >= CHANGES_MAX:
            raise Overloaded(
                f"cannot begin: {CHANGES_MAX} changes are under way; try again when one has ended"
            )
        self._running_changes += 1
        change = asyncio.get_running_loop().run_in_executor(self._change_pool, copy_context().run, work)
        change.add_done_callback(self._on_change_done)
        return await asyncio.shield(change)

    def _on_change_done(self, done: asyncio.Future[Any]) -> None:
        self._running_changes -= 1
        # The change may have made cached answers stale.
        self._cache.clear()
        # Retrieve the exception, or asyncio warns about it if the caller was cancelled.
        if not done.cancelled():
            done.exception()

    def _store(self, key: object, entry: _CacheEntry) -> None:
        """Cache an answer for one period. Errors are not cached."""
        if entry.answer.cancelled() or entry.answer.exception() is not None:
            self._evict(key, entry)
        else:
            entry.hits, entry.result = 0, entry.answer.result()
            asyncio.get_running_loop().call_later(CACHE_TTL_S, self._expire, key, entry)

    def _expire(self, key: object, entry: _CacheEntry) -> None:
        answer = entry.result
        if (
            entry.hits >= HOT_STATUS_HITS
            and isinstance(answer, ClusterStatus)
            and answer.verdict.level == "OK"
            and entry.position == self.history.position
            and time.monotonic() + CACHE_TTL_S - entry.started_s <= HOT_STATUS_TTL_S
        ):
            self._store(key, entry)
        else:
            self._evict(key, entry)

    def _evict(self, key: object, entry: _CacheEntry) -> None:
        if self._cache.get(key) is entry:
            del self._cache[key]

    def _call(self, command: Callable[..., R], progress: Progress, *args: object, **arguments: object) -> R:
        try:
            connection = Connection(self.socket, timeout_s=self._timeout_s)
        except (NoDaemon, TimeUp) as error:
            raise NotConnected(str(error)) from None
        with connection:
            names = node_names(connection)
            cluster = Cluster(connection, limit_s=self._limit_s, progress=progress)
            if caller := CALLER.get():
                cluster.requester = caller.name
                origin = "" if caller.address == ROOT.address else f" at {caller.address}"
                connection.try_ask(Control.SET_REQUESTER, f"'{caller.name}'{origin} through the API")
                connection.author = Author(caller.name, caller.front_end + origin)
            answer = command(cluster, *args, **arguments)
        if isinstance(answer, ClusterStatus):
            answer = cast(R, self._qualification.add_to(answer))
        return cast(R, with_names(answer, names)) if isinstance(answer, Answer) else answer


def cache_key(command: object, args: tuple[object, ...], arguments: Mapping[str, object]) -> object:
    return command, args, tuple(sorted(arguments.items()))


def exit_on_failure(task: asyncio.Task[None]) -> None:
    """Done callback for tasks that run until cancelled. An exception is a bug, and stops the process."""
    if not task.cancelled() and (error := task.exception()) is not None:
        loop = task.get_loop()
        loop.call_exception_handler({"message": f"task '{task.get_name()}' has failed", "exception": error})
        loop.stop()
