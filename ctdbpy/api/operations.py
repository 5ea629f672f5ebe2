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
from dataclasses import dataclass
from typing import Any, Concatenate, Final, ParamSpec, Self, TypeVar, cast

from ctdbpy.admin.commands.answers import Answer, with_names
from ctdbpy.admin.commands.cluster import ClusterStatus
from ctdbpy.admin.commands.table import ROLES, Role
from ctdbpy.api.event_stream import History
from ctdbpy.api.idempotency import NotBegun
from ctdbpy.api.qualification import LastRun
from ctdbpy.client.connection import DEFAULT_SOCKET, Connection, NoDaemon, TimeUp
from ctdbpy.client.names import node_names
from ctdbpy.client.nodes import Cluster, Progress, silent
from ctdbpy.client.tasks import spawn
from ctdbpy.errors import ClientError

P = ParamSpec("P")
R = TypeVar("R", bound=Answer)

#: Identical queries within this time share one answer, so the daemon's load does not grow with the number of
#: callers.
FRESH_S: Final = 0.1
#: A healthy status stays cached for another period if it had this many hits and no event has arrived.
POPULAR_CALLS: Final = 5
POPULAR_S: Final = 1.0
#: The limits of running queries and of queued queries.
_QUESTIONS_MAX: Final = 8
_WAITING_MAX: Final = 500
#: The limit of concurrent changes. Further ones are refused, not queued: a queued change could take effect
#: long after its client has timed out.
CHANGES_MAX: Final = 32


class Busy(NotBegun):
    """Too many queries or changes are in progress."""


class NotConnected(NotBegun, NoDaemon):
    """The local daemon cannot be reached."""


@dataclass(slots=True)
class _Shared:
    """A cached query. `position` is the event position at its start; `hits` counts the current period."""

    answer: asyncio.Future[Any]
    asked_s: float
    position: str
    calls: int = 0
    kept: Answer | None = None


class Operations:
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
        self._socket = os.fspath(socket)
        self._timeout_s = timeout_s
        self._limit_s = limit_s
        self._questions = ThreadPoolExecutor(_QUESTIONS_MAX, "question")
        self._changes = ThreadPoolExecutor(CHANGES_MAX, "change")
        self._changing = 0
        self._last_run = LastRun()
        self._answers: dict[object, _Shared] = {}
        self._history: History | None = None
        self._collecting: asyncio.Task[None] | None = None

    async def __aenter__(self) -> Self:
        self._history = History(self._socket)
        self._collecting = spawn("events of all nodes", self._history.run(), fail_loudly)
        return self

    async def __aexit__(self, *_error: object) -> None:
        assert self._collecting is not None
        self._collecting.cancel()
        await asyncio.gather(self._collecting, return_exceptions=True)
        for threads in (self._questions, self._changes):
            threads.shutdown(wait=False, cancel_futures=True)
        self._last_run.close()

    async def run(
        self, command: Callable[Concatenate[Cluster, P], R], *args: P.args, **kwargs: P.kwargs
    ) -> R:
        """Run a command, and return its answer with node names filled in. Raises CtdbpyError.

        If the caller is cancelled, a change that has started continues.
        """
        if ROLES.get(command, Role.VIEW) is not Role.VIEW:
            return await self._change(lambda: self._call(command, silent, *args, **kwargs))
        loop = asyncio.get_running_loop()
        key = question_of(command, args, kwargs)
        shared = self._answers.get(key)
        if shared is None:
            if len(self._answers) >= _WAITING_MAX:
                raise Busy(f"cannot answer now: {_WAITING_MAX} other questions are waiting; ask again later")
            future = loop.run_in_executor(
                self._questions, lambda: self._call(command, silent, *args, **kwargs)
            )
            shared = self._answers[key] = _Shared(future, time.monotonic(), self.history.position)
            future.add_done_callback(lambda _done: self._keep(key, shared))
        shared.calls += 1
        return cast(R, await asyncio.shield(shared.answer))

    def shares(self, question: object, answer: Answer) -> bool:
        """True if `answer` is still the cached answer for this key. That counts as a cache hit."""
        shared = self._answers.get(question)
        if shared is None or shared.kept is not answer:
            return False
        shared.calls += 1
        return True

    async def call(
        self,
        command: Callable[..., R],
        *,
        on_progress: Progress = silent,
        **facts: object,
    ) -> R:
        """Like `run`, but bypasses the cache.

        on_progress: Called in the event loop with what the command waits for.
        """
        loop = asyncio.get_running_loop()

        def progress(what: str) -> None:
            loop.call_soon_threadsafe(on_progress, what)

        if ROLES.get(command, Role.VIEW) is not Role.VIEW:
            return await self._change(lambda: self._call(command, progress, **facts))
        answer = loop.run_in_executor(self._questions, lambda: self._call(command, progress, **facts))
        # Retrieve the exception, or asyncio warns about it if the caller was cancelled.
        answer.add_done_callback(lambda done: done.cancelled() or done.exception())
        return await asyncio.shield(answer)

    async def _change(self, work: Callable[[], R]) -> R:
        """Run a change in a thread. Raises Overloaded if too many are in progress."""
        if self._changing >= CHANGES_MAX:
            raise Busy(f"cannot begin: {CHANGES_MAX} changes are under way; try again when one has ended")
        self._changing += 1
        change = asyncio.get_running_loop().run_in_executor(self._changes, work)
        change.add_done_callback(self._changed)
        return await asyncio.shield(change)

    def _changed(self, done: asyncio.Future[Any]) -> None:
        self._changing -= 1
        # The change may have made cached answers stale.
        self._answers.clear()
        # Retrieve the exception, or asyncio warns about it if the caller was cancelled.
        if not done.cancelled():
            done.exception()

    def _keep(self, key: object, shared: _Shared) -> None:
        """Cache an answer for one period. Errors are not cached."""
        if shared.answer.cancelled() or shared.answer.exception() is not None:
            self._forget(key, shared)
        else:
            shared.calls, shared.kept = 0, shared.answer.result()
            asyncio.get_running_loop().call_later(FRESH_S, self._expire, key, shared)

    def _expire(self, key: object, shared: _Shared) -> None:
        answer = shared.kept
        if (
            shared.calls >= POPULAR_CALLS
            and isinstance(answer, ClusterStatus)
            and answer.verdict.level == "OK"
            and shared.position == self.history.position
            and time.monotonic() + FRESH_S - shared.asked_s <= POPULAR_S
        ):
            self._keep(key, shared)
        else:
            self._forget(key, shared)

    def _forget(self, key: object, shared: _Shared) -> None:
        if self._answers.get(key) is shared:
            del self._answers[key]

    def _call(self, command: Callable[..., R], progress: Progress, *args: object, **facts: object) -> R:
        try:
            connection = Connection(self._socket, timeout_s=self._timeout_s)
        except (NoDaemon, TimeUp) as error:
            raise NotConnected(str(error)) from None
        with connection:
            names = node_names(connection)
            answer = command(Cluster(connection, limit_s=self._limit_s, progress=progress), *args, **facts)
        if isinstance(answer, ClusterStatus):
            answer = cast(R, self._last_run.add_to(answer))
        return with_names(answer, names)

    # -- events ---------------------------------------------------------------------------------------

    @property
    def history(self) -> History:
        """The events of all nodes."""
        if self._history is None:
            raise ClientError("cannot read events: the operations have not begun")
        return self._history


def question_of(command: object, args: tuple[object, ...], facts: Mapping[str, object]) -> object:
    """The cache key of a query."""
    return command, args, tuple(sorted(facts.items()))


def fail_loudly(task: asyncio.Task[None]) -> None:
    """Done callback for tasks that run until cancelled. An exception is a bug, and stops the process."""
    if not task.cancelled() and (error := task.exception()) is not None:
        loop = task.get_loop()
        loop.call_exception_handler({"message": f"task '{task.get_name()}' has failed", "exception": error})
        loop.stop()
