# SPDX-License-Identifier: GPL-3.0-or-later
"""The API's client for programs without an event loop."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Awaitable, Callable, Iterator
from typing import Any, ClassVar, Concatenate, Self, TypeVar, cast

import grpc

from ctdbpy.admin.commands.databases import Record
from ctdbpy.admin.commands.reasons import Event
from ctdbpy.admin.remote.base_client import BaseClient
from ctdbpy.admin.remote.stubs import BlockingCaller, P, R
from ctdbpy.client.nodes import Cluster
from ctdbpy.wire.records import RecordHeader

_T = TypeVar("_T")


class Client(BaseClient[BlockingCaller], BlockingCaller):
    """The API of one cluster.

        with Client("nas1", "nas2") as client:
            print(client.cluster.status().verdict.text)

    All calls raise ApiError if they fail.
    """

    _grpc: ClassVar[Any] = grpc

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_error: object) -> None:
        self.close()

    def close(self) -> None:
        """Close all connections."""
        _run(self._close())

    def call(self, command: Callable[Concatenate[Cluster, P], R], *args: P.args, **kwargs: P.kwargs) -> R:
        """Run a command. If its host is lost, a query fails over to the next one; a change does not."""
        return cast(R, _run(self._call(command, args, kwargs)))

    def events(self, after: str | None = None, *, only_new: bool = False) -> Iterator[Event]:
        """Yield all retained events, then new ones as they happen.

        `after` is the `position` of the last event that the caller has received. If a node is lost, the
        stream resumes on the next host without gaps or duplicates.
        """
        return _iterate(self._events(after, only_new))

    def traverse(self, database: str) -> Iterator[Record]:
        """Yield all records of a database in the whole cluster."""
        return _iterate(self._traverse(database, with_headers=False))

    def traverse_with_headers(self, database: str) -> Iterator[tuple[Record, RecordHeader]]:
        """Like `traverse`, with the dmaster and rsn of each record."""
        return _iterate(self._traverse(database, with_headers=True))

    async def _wait(self, result: Any) -> Any:
        return result

    async def _read(self, stream: Any) -> Any:
        return next(stream, None)


def _run(awaitable: Awaitable[_T]) -> _T:
    """Run a coroutine that never suspends."""
    try:
        next(awaitable.__await__())
    except StopIteration as finished:
        return cast(_T, finished.value)
    raise AssertionError("the blocking client must not wait for an event loop")


def _iterate(items: AsyncGenerator[_T, None]) -> Iterator[_T]:
    try:
        while True:
            yield _run(anext(items))
    except StopAsyncIteration:
        return
    finally:
        _run(items.aclose())
